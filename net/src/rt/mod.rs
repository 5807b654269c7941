//! The runtime that shards run on. This is the only part of the crate that uses io_uring and glommio.
//!
//! Reading order:
//! - [`executor`] starts the shards, and `event_loop` runs them.
//! - [`disk`] performs their file writes.
//! - [`mailbox`] is the only way to send a message to a shard.
//! - [`wakeup_timer`] limits the delay of a wake-up.
//! - [`event`] wakes tasks within a shard.
//! - [`helper`] runs blocking work on other threads.
//! - [`writev`] sends without copying.
//! - [`clock`] reads the clocks.
//! - [`rate_limit`] rate-limits warnings.
//! - [`preflight`] checks system requirements before start-up.
//! - [`signal`] requests a clean shutdown, and [`panics`] aborts the process on a panic.

pub mod clock;
pub mod disk;
pub mod event;
mod event_loop;
pub mod executor;
pub mod helper;
pub mod mailbox;
pub mod panics;
pub mod preflight;
mod registered;
pub(crate) mod scratch;
pub mod signal;
#[doc(hidden)]
pub mod skips;
pub(crate) mod socket;
pub mod transport;
pub mod wakeup_timer;
pub mod writev;

pub use chronik_text::rate_limit;

/// The former path of [`rate_limit`].
#[doc(hidden)]
pub mod seldom {
    pub use super::rate_limit::LogRateLimit as Seldom;
}

#[doc(hidden)]
pub use crate::former::rt::*;
