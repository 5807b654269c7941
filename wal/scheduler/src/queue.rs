//! The order in which waiting threads get the disk. Pure; owned by the scheduler's state.
//!
//! Invariant: while both wait, reads and writes get equal time. Equal turns would starve reads, because removing a
//! directory or syncing a file takes as long as dozens of reads.

use std::collections::VecDeque;

/// One kind is ahead by at most this much, so that time in which the other did not wait is soon forgotten.
const LEAD_US_MAX: i64 = 20_000;

/// What a permit is for. Every operation that changes the disk is a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Data comes from the disk.
    Read,
    /// Anything else.
    Write,
}

/// The waiters, in the order of their arrival.
#[derive(Debug)]
pub(super) struct WaitQueue<T> {
    waiters: VecDeque<(Access, T)>,
    /// The disk time of reads minus that of writes.
    read_lead_us: i64,
}

impl<T> WaitQueue<T> {
    pub(super) fn new() -> Self {
        Self { waiters: VecDeque::new(), read_lead_us: 0 }
    }

    pub(super) fn push(&mut self, access: Access, waiter: T) {
        self.waiters.push_back((access, waiter));
    }

    /// Returns the waiter whose turn it is.
    pub(super) fn first(&self) -> Option<&T> {
        self.waiters.get(self.first_index()).map(|(_, waiter)| waiter)
    }

    pub(super) fn remove_first(&mut self) -> Option<(Access, T)> {
        self.waiters.remove(self.first_index())
    }

    /// Counts the time of an operation, including the pause after it.
    pub(super) fn charge(&mut self, access: Access, time_us: u64) {
        let lead_us = match access {
            Access::Read => self.read_lead_us.saturating_add_unsigned(time_us),
            Access::Write => self.read_lead_us.saturating_sub_unsigned(time_us),
        };
        self.read_lead_us = lead_us.clamp(-LEAD_US_MAX, LEAD_US_MAX);
    }

    fn first_index(&self) -> usize {
        let behind = if self.read_lead_us < 0 { Access::Read } else { Access::Write };
        self.waiters.iter().position(|(access, _)| *access == behind).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_get_equal_time_whatever_their_cost_and_number() {
        for (read_us, write_us) in [(500, 15_000), (15_000, 500), (500, 500)] {
            for (readers, writers) in [(1, 1), (1, 8), (8, 1)] {
                let threads =
                    [vec![(Access::Read, read_us); readers], vec![(Access::Write, write_us); writers]]
                        .concat();
                let (mut queue, mut used_us) = (WaitQueue::new(), vec![0; threads.len()]);
                // An hour of reads alone does not count against them.
                queue.charge(Access::Read, 3_600_000_000);
                threads.iter().enumerate().for_each(|(thread, (access, _))| queue.push(*access, thread));
                while used_us.iter().sum::<u64>() < 1_000_000 {
                    let thread = *queue.first().unwrap();
                    let (access, time_us) = threads[thread];
                    queue.remove_first();
                    queue.charge(access, time_us);
                    queue.push(access, thread);
                    used_us[thread] += time_us;
                }
                for kind in [&used_us[..readers], &used_us[readers..]] {
                    let least_us = 450_000 / kind.len() as u64;
                    assert!(kind.iter().all(|time_us| *time_us >= least_us), "{threads:?}: {used_us:?}");
                }
            }
        }
    }
}
