//! Limits how many large batches the whole node holds decompressed. No shard's budget knows their size, or that of an
//! encoder's tables. Used only by helper threads. Internal.
//!
//! Invariants: a waiting thread holds no permit, and permits are granted in the order of the requests. Producers and
//! compaction have separate pools, so that neither waits for the other.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// The permits for validating and converting producers' batches.
pub static VALIDATION: Pool = Pool::unlimited();
/// The permits for compaction.
pub static COMPACTION: Pool = Pool::unlimited();

/// Sets the number of permits in each pool. Called once, before the shards start.
pub fn set_limit(count: usize) {
    for pool in [&VALIDATION, &COMPACTION] {
        let mut tickets = pool.tickets();
        tickets.granted_below = tickets.issued + count as u64;
    }
}

#[derive(Debug)]
struct Tickets {
    issued: u64,
    /// The tickets below this number have had their permit, or have it.
    granted_below: u64,
}

/// A number of permits.
#[derive(Debug)]
pub struct Pool {
    tickets: Mutex<Tickets>,
    granted: Condvar,
}

impl Pool {
    const fn unlimited() -> Self {
        Self {
            tickets: Mutex::new(Tickets { issued: 0, granted_below: u64::MAX / 2 }),
            granted: Condvar::new(),
        }
    }

    fn tickets(&self) -> MutexGuard<'_, Tickets> {
        self.tickets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks until a permit is free.
    #[must_use]
    pub fn wait(&'static self) -> Permit {
        let mut tickets = self.tickets();
        let own = tickets.issued;
        tickets.issued += 1;
        drop(self.granted.wait_while(tickets, |tickets| tickets.granted_below <= own));
        Permit(self)
    }
}

/// Allows one decompressed batch at a time, until it is dropped.
#[derive(Debug)]
pub struct Permit(&'static Pool);

impl Drop for Permit {
    fn drop(&mut self) {
        let mut tickets = self.0.tickets();
        tickets.granted_below += 1;
        if tickets.granted_below <= tickets.issued {
            self.0.granted.notify_all();
        }
    }
}
