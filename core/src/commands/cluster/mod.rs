//! `chronik-server cluster …`: joins the commands of `chronik-core-cli`, which are Kafka clients, with
//! [`recover`] and `recover_quorum`, which work on the files of a stopped node, and with `restore`.

pub mod recover;
#[doc(hidden)]
pub mod recover_quorum;

use std::process::ExitCode;

use chronik_core_cli::cluster::Outcome;
pub use chronik_core_cli::cluster::{Failure, plan, view};

use crate::config::cli::ClusterArgs;

/// Runs one command.
pub fn run(args: &ClusterArgs) -> ExitCode {
    chronik_core_cli::cluster::run(args, recover::command, crate::commands::store::restore::run)
}
