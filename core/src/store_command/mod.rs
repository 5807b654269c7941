//! `store check` and `cluster restore`: the commands that read the object store themselves, and are Kafka
//! clients of the cluster as well. They run on the main thread and on a few workers; no shard is involved.
//!
//! ```text
//! bucket.rs    blocking access to the store that the cluster names
//! workers.rs   runs many small requests in parallel, with a progress bar
//! check.rs     compares each partition's list with its directory
//! restore/     copies a lost cluster's metadata and offsets into an empty cluster
//! ```

mod bucket;
mod check;
pub(crate) mod restore;
mod workers;

use std::process::ExitCode;

use chronik_core_cli::cluster_command::tell;

use crate::config::cli::{StoreArgs, StoreCommand};

/// Runs a `store` command.
#[must_use]
pub fn run(args: &StoreArgs) -> ExitCode {
    let StoreCommand::Check(check) = &args.command;
    tell(args.client.json, check::run(&args.client, check))
}
