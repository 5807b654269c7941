//! Forwards the slog output of raft-rs to tracing.
//!
//! Errors are logged as errors. Warnings are logged at debug level, because they do not name the Raft group
//! and because a failed peer connection causes hundreds of them (one per leader that lost its quorum).
//! Everything else, several lines per election, is dropped.

use slog::{Drain, Level, Logger, Never, OwnedKVList, Record};

/// Returns a logger for raft-rs that writes to tracing with the target `chronik_raft::raft_rs`.
pub(crate) fn raft_logger() -> Logger {
    Logger::root(TracingDrain, slog::o!())
}

struct TracingDrain;

impl Drain for TracingDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
        match record.level() {
            Level::Critical | Level::Error => {
                tracing::error!(target: "chronik_raft::raft_rs", "{}", record.msg());
            }
            Level::Warning => tracing::debug!(target: "chronik_raft::raft_rs", "{}", record.msg()),
            Level::Info | Level::Debug | Level::Trace => {}
        }
        Ok(())
    }

    fn is_enabled(&self, level: Level) -> bool {
        level.is_at_least(Level::Warning)
    }
}
