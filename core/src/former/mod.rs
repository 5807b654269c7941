//! Paths that earlier releases exported, kept for existing callers. Only re-exports; `lib.rs` and the named modules
//! put them in their places.
//!
//! Invariant: chronik's own code does not use these paths. `tests/tests/together/first_exports.rs` lists them.

pub(crate) mod handlers;

pub(crate) mod config {
    /// The flags of the command line.
    pub mod cli {
        pub use chronik_core_config::cli::*;

        #[doc(hidden)]
        pub use crate::cli::{Cli, Command};
    }
}

pub mod peers {
    pub use crate::runtime::links::{PeerNetwork, Peers};
}

pub(crate) mod shard {
    pub mod pace {
        pub use crate::runtime::pace::Pace;
    }

    pub mod pump {
        pub use crate::runtime::pump::{MailboxItem as Mail, Pump, Remaining, now, run_mailbox as take_mail};
    }

    pub mod router {
        pub use crate::runtime::router::{Router, Then};
    }
}

pub mod partition {
    pub use chronik_core_shard::partition::{sequence_gaps as gaps, *};
}
