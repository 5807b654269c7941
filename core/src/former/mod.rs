//! Paths that earlier releases exported, kept for existing callers. Only re-exports and wrappers; `lib.rs` and the
//! named modules mount them.
//!
//! Invariant: chronik's own code does not use these paths. `tests/tests/together/first_exports.rs` lists them.

use chronik_net::rt::event::OneShotReceiver;
use chronik_wal::types::ShardId;

use crate::shard::message::{Call, Reply, Request};

pub(crate) mod handlers;
pub(crate) mod names;

pub(crate) mod config {
    /// The flags of the command line.
    pub mod cli {
        pub use chronik_core_config::cli::*;

        #[doc(hidden)]
        pub use crate::cli::{Cli, Command};
    }
}

pub mod peers {
    pub use crate::runtime::peers::{PeerNetwork, Peers};
}

pub(crate) mod shard {
    pub mod pace {
        pub use crate::runtime::step_budget::StepBudget as Pace;
    }

    pub mod pump {
        pub use crate::runtime::pump::{
            MailboxItem as Mail, Pump, ShutdownProgress as Remaining, now, run_mailbox as take_mail,
        };
    }

    pub mod router {
        pub use crate::runtime::router::{ReplyCallback as Then, Router};
    }
}

pub mod partition {
    pub use chronik_core_shard::partition::{sequence_gaps as gaps, *};
}

#[doc(hidden)]
impl crate::runtime::router::Router {
    pub fn ask(&self, shard: ShardId, request: Request) -> (Call, OneShotReceiver<Reply>) {
        self.request(shard, request)
    }

    pub fn ask_then(&self, shard: ShardId, request: Request, then: shard::router::Then) -> Call {
        self.request_with_callback(shard, request, then)
    }

    pub fn tell(&self, shard: ShardId, request: Request) {
        self.notify(shard, request);
    }
}
