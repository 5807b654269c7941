//! The `mirror` commands. They are Kafka clients of this cluster only; the nodes talk to the source. They run
//! on the main thread.
//!
//! ```text
//! args.rs      the flags
//! cluster.rs   the requests: status of all nodes, changes, jobs
//! start.rs     check, start, alter
//! status.rs    status
//! promote.rs   promote, failover
//! consumers.rs what promote knows of the source's consumers
//! verify.rs    verify
//! ```

pub mod args;
mod cluster;
mod consumers;
mod promote;
mod start;
mod status;
mod verify;

use std::process::ExitCode;

use chronik_core_cli::cluster::{Failure, Outcome, print_outcome};
use chronik_core_metadata::controller::mirrors::MirrorRequest;
use chronik_core_metadata::mirror::Phase;
use serde_json::json;

use self::args::{MirrorArgs, MirrorCommand, Topics};
use self::cluster::ClusterClient;

/// Runs a `mirror` command.
pub fn run(args: &MirrorArgs) -> ExitCode {
    let outcome = ClusterClient::new(args).and_then(|mut cluster| match &args.command {
        MirrorCommand::Check(selection) => start::check(&mut cluster, selection),
        MirrorCommand::Start(start) => start::start(&mut cluster, start),
        MirrorCommand::Alter(alter) => start::alter(&mut cluster, alter),
        MirrorCommand::Status(status) => status::run(&mut cluster, status),
        MirrorCommand::Pause(topics) => set_phase(&mut cluster, topics, Phase::Paused),
        MirrorCommand::Resume(topics) => set_phase(&mut cluster, topics, Phase::Following),
        MirrorCommand::Promote(topics) => promote::promote(&mut cluster, topics),
        MirrorCommand::Failover(topics) => promote::failover(&mut cluster, topics),
        MirrorCommand::Verify(topics) => verify::run(&mut cluster, topics),
        MirrorCommand::Stop { source } => {
            cluster.send_change(&MirrorRequest::Stop { source: source.clone() })?;
            let text =
                format!("source {source} is no longer used; remove [mirrors.{source}] from the node files\n");
            Ok(Outcome::success(text, json!({ "stopped": source })))
        }
    });
    print_outcome(args.client.json, outcome)
}

fn set_phase(cluster: &mut ClusterClient, topics: &Topics, phase: Phase) -> Result<Outcome, Failure> {
    let view = cluster.view()?;
    let mut selected = view.select(&topics.topics)?;
    selected.retain(|_, topic| !topics.all || topic.mirror.phase != Phase::Promoted);
    cluster.send_change(&MirrorRequest::Enter {
        topics: selected.values().map(|topic| topic.id).collect(),
        phase,
    })?;
    let text = selected.keys().map(|name| format!("{name} is {}\n", phase.name())).collect();
    Ok(Outcome::success(text, json!({ "topics": selected.keys().collect::<Vec<_>>(), "state": phase })))
}

/// Returns a count with its noun, which gets an "s" unless the count is 1.
fn pluralize(count: impl TryInto<u64>, noun: &str) -> String {
    let count = count.try_into().unwrap_or(0);
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
