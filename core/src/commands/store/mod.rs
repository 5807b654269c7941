//! `store check` and `cluster restore`: the commands that read the object store themselves, and are Kafka
//! clients of the cluster as well. They run on the main thread and on a few workers; no shard is involved.
//!
//! ```text
//! bucket.rs    blocking access to the store that the cluster names
//! workers.rs   runs many small requests in parallel, with a progress bar
//! check.rs     compares each partition's list with its directory
//! take_over.rs lets a recovered cluster change the store again
//! restore/     copies a lost cluster's metadata and offsets into an empty cluster
//! ```

mod bucket;
mod check;
pub(crate) mod restore;
mod take_over;
mod workers;

use std::process::ExitCode;

use chronik_core_cli::cluster::print_outcome;

use crate::config::cli::{StoreArgs, StoreCommand};

/// Runs a `store` command.
pub fn run(args: &StoreArgs) -> ExitCode {
    let outcome = match &args.command {
        StoreCommand::Check(check) => check::run(&args.client, check),
        StoreCommand::TakeOver => take_over::run(&args.client),
    };
    print_outcome(args.client.json, outcome)
}
