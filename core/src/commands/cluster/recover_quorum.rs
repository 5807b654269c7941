//! `cluster recover-quorum --unsafe`: shows what is at stake, asks for confirmation, and runs the recovery, which is in
//! `node/repair/recover/quorum.rs`. Internal.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use chronik_core_cli::cluster::print_outcome;
use chronik_text::path::expand_home;
use chronik_wal::disk::OsDisk;
use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use serde_json::json;

use super::recover::confirm;
use super::{Failure, Outcome};
use crate::node::repair::recover::quorum::QuorumRecovery;
use crate::node::repair::{RepairError, lock};

/// Make one stopped node the only voter of the metadata quorum, and keep all nodes and partitions. Use this after a majority
/// of the voters is lost.
#[derive(Clone, Debug, Args)]
pub struct RecoverQuorumArgs {
    /// Accept the loss of the metadata changes that this node has not received.
    #[arg(long = "unsafe", required = true)]
    accept_unsafe: bool,
    /// The data directory of the node with the newest metadata log. The node must be stopped.
    #[arg(long, value_name = "DIR", value_parser = PathBufValueParser::new().map(expand_home))]
    data_dir: PathBuf,
    /// Do not ask for a typed confirmation.
    #[arg(long)]
    yes: bool,
}

/// Runs the command.
pub fn run(args: &RecoverQuorumArgs, as_json: bool) -> ExitCode {
    print_outcome(as_json, recover(args))
}

fn recover(args: &RecoverQuorumArgs) -> Result<Outcome, Failure> {
    let rejected = |error: RepairError| Failure::Refused(error.to_string());
    let _locks = lock(&args.data_dir).map_err(rejected)?;
    let recovery =
        QuorumRecovery::plan(&OsDisk, &args.data_dir).map_err(|error| Failure::Refused(error.to_string()))?;
    let (node, (term, index)) = (recovery.node(), recovery.metadata_end);
    let voters = Vec::from_iter(recovery.voters.iter().map(|voter| voter.0));
    // The warning always goes to standard error, even with --yes.
    let _ = write!(
        io::stderr(),
        "metadata log: leader epoch {term}, last entry {index}\n\
         WARNING: node {node} is about to replace the voters {voters:?} of the metadata quorum.\n\
         - If a majority of them can return, start those nodes instead. Otherwise make sure that the lost ones stay off.\n\
         - Changes of topics, replicas, users and ACLs after that entry are LOST. Confirm only on ONE node, whose metadata \
         log is the newest: it has the highest leader epoch, and then ends last.\n\
         - This cannot be undone. If the voters return after all, this node needs an empty data directory.\n"
    );
    if !recovery.older_nodes.is_empty() {
        let _ = writeln!(
            io::stderr(),
            "- The nodes {:?} last ran version 0.1.0. Upgrade them before you start them, or they DELETE the replicas that this \
             node does not know of.",
            Vec::from_iter(recovery.older_nodes.iter().map(|node| node.0))
        );
    }
    if !args.yes && !confirm(&format!("node {node} takes over"), &mut io::stdin().lock())? {
        return Err(Failure::Refused("nothing was changed".to_owned()));
    }
    recovery.execute().map_err(rejected)?;
    let text = format!(
        "node {node} is now the only voter: start it with its node file, and it chooses further voters by itself; then \
         run `cluster health`\n"
    );
    Ok(Outcome::success(text, json!({ "node": node.0, "former_voters": voters })))
}
