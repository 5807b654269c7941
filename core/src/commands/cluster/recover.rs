//! `cluster recover --unsafe`: shows what will be lost, asks for confirmation, and runs the recovery. The
//! recovery itself is in `node/repair/recover/mod.rs`.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};

use chronik_wal::disk::OsDisk;
use serde_json::json;

use super::{Failure, Outcome};
use crate::config::cli::RecoverArgs;
use crate::metadata::controller::uuid_base64;
use crate::node::repair::recover::{KeptLog, KeptLogs, RecoverySummary, plan};
use crate::node::repair::{RepairError, lock};

const STORE_NOTE: &str = "the node will only read the object store, because the original cluster may still need its \
                          objects; if that cluster is gone, run `chronik-server store take-over` to resume uploads\n";

/// Runs the command.
///
/// # Errors
/// If the recovery is not possible or not confirmed.
pub(super) fn command(args: &RecoverArgs) -> Result<Outcome, Failure> {
    let rejected = |error: RepairError| Failure::Refused(error.to_string());
    let _locks = lock(&args.data_dir).map_err(rejected)?;
    let disk = OsDisk;
    let recovery = plan(&disk, &args.data_dir).map_err(rejected)?;
    // The warning always goes to standard error, even with --yes.
    let (lagging, logs) = (recovery.lagging().to_vec(), recovery.logs().clone());
    // The list can be long, so it precedes the warning.
    let _ = write!(io::stderr(), "{}{}", list_logs(&logs), warning(recovery.summary(), &lagging));
    let _ = write!(io::stderr(), "{}", transactions_warning(&logs));
    if let Some(wal_dir) = recovery.wal_dir() {
        let _ = writeln!(io::stderr(), "- The node's WAL in {} is rewritten too.", wal_dir.display());
    }
    if recovery.uses_store() {
        let _ = writeln!(
            io::stderr(),
            "- The object store may have more records of tiered and compacted topics than this node, and `store take-over` \
             gives them up. To save them, first run `cluster restore` in another cluster, without --take-over, and read them \
             from there."
        );
    }
    if !args.yes && !prompt_for_confirmation(recovery.summary(), &mut io::stdin().lock())? {
        return Err(Failure::Refused("nothing was changed".to_owned()));
    }
    let store_note = if recovery.uses_store() { STORE_NOTE } else { "" };
    let summary = recovery.execute().map_err(rejected)?;
    let json = json(&summary, &lagging, &logs, !store_note.is_empty());
    Ok(Outcome::success(summarize(&summary) + store_note, json))
}

/// Prints one line for each partition, so that the lists of two nodes can be compared with `diff`.
fn list_logs(logs: &KeptLogs) -> String {
    let line = |KeptLog { partition, topic_id, leader_epoch, offsets, .. }: &KeptLog| {
        format!(
            "{partition}: leader epoch {leader_epoch}, offsets {offsets:?}, topic id {}\n",
            uuid_base64(topic_id)
        )
    };
    let (term, index) = logs.metadata_end;
    String::from_iter(logs.partitions.iter().map(line))
        + &format!("metadata log: leader epoch {term}, last entry {index}\n")
}

fn transactions_warning(logs: &KeptLogs) -> String {
    let open = Vec::from_iter(
        logs.partitions
            .iter()
            .filter_map(|log| Some(format!("{} from offset {}", log.partition, log.open_from?))),
    );
    if open.is_empty() {
        return String::new();
    }
    format!(
        "- Transactions are OPEN in {}. The node may ABORT them even if they were committed, and read_committed consumers \
         then skip their records. `consume --from OFFSET` still prints them. Others may hang: find those with \
         `kafka-transactions find-hanging`.\n",
        open.join(", ")
    )
}

/// Lists partitions with the name of each topic only once, as in `orders-0,2; users-1`.
fn list_by_topic(partitions: &[String]) -> String {
    let mut by_topic = BTreeMap::<&str, Vec<&str>>::new();
    for (topic, index) in partitions.iter().filter_map(|name| name.rsplit_once('-')) {
        by_topic.entry(topic).or_default().push(index);
    }
    Vec::from_iter(by_topic.iter().map(|(topic, indexes)| format!("{topic}-{}", indexes.join(","))))
        .join("; ")
}

fn warning(summary: &RecoverySummary, lagging: &[String]) -> String {
    let node = summary.node;
    let others: Vec<String> = summary.others.iter().map(ToString::to_string).collect();
    let mut text = format!(
        "WARNING: node {node} is about to continue ALONE as cluster {}.\n- The nodes [{}] are abandoned. \
         Every record stored only on them is LOST, acknowledged or not.\n- Their data directories must \
         never be used again: nodes started with them would form a second cluster with the same id. Save \
         the records that only they have (core/docs/gone-for-good.md), move the directories aside, and add the \
         nodes again as new nodes (cluster add).\n- {} partition(s) continue on this node with one replica \
         each; restore their replication factor with `topic alter NAME --replicas 3` once the nodes are added.\n",
        summary.cluster_id,
        others.join(", "),
        summary.kept
    );
    text.push_str("- If other nodes still have their disks, `cluster recover-quorum` keeps them and their partitions.\n");
    text.push_str(
        "- A stopped node cannot tell whether its replicas are BEHIND. Run this command on each remaining node without \
         confirming, and compare the lists above: the newest copy of a log has the highest leader epoch, and then ends \
         last.\n",
    );
    text.push_str(
        "- If the other nodes still form a cluster, start this one WITHOUT its node file: on its Raft port, it \
         keeps empty nodes from joining that cluster.\n- Without its node file, start it with \
         `--kafka-config log.retention.ms=-1`, because the default retention DELETES records that are older than seven days.\n",
    );
    if !summary.elsewhere.is_empty() {
        let named = list_by_topic(&summary.elsewhere);
        text.push_str(&format!(
            "- {} partition(s) have NO replica on this node: {named}. Those of coordinators start empty, so \
             groups may lose their offsets. The others stay offline until they are deleted, or until `cluster \
             recover-partitions` starts them empty.\n",
            summary.elsewhere.len()
        ));
    }
    if !lagging.is_empty() {
        text.push_str(&format!(
            "- {} partition(s) were still being moved here or recovered, and may be NOT IN SYNC: {}. \
             Any number of their records may be missing, and another node may have them.\n",
            lagging.len(),
            list_by_topic(lagging)
        ));
    }
    for (partition, reason) in &summary.damaged {
        text.push_str(&format!("- {partition} is also corrupt or incomplete on this node: {reason}\n"));
    }
    text
}

/// Returns the phrase that the user must type to confirm.
fn confirmation_phrase(summary: &RecoverySummary) -> String {
    format!("node {} goes on alone", summary.node)
}

fn prompt_for_confirmation(summary: &RecoverySummary, input: &mut dyn BufRead) -> Result<bool, Failure> {
    confirm(&confirmation_phrase(summary), input)
}

/// Asks the user to type a phrase, and returns whether they have.
pub(super) fn confirm(expected_phrase: &str, input: &mut dyn BufRead) -> Result<bool, Failure> {
    let mut err = io::stderr();
    write!(err, "Type '{expected_phrase}' to confirm: ")?;
    err.flush()?;
    let mut typed = String::new();
    input.read_line(&mut typed)?;
    Ok(typed.trim() == expected_phrase)
}

fn summarize(summary: &RecoverySummary) -> String {
    format!(
        "node {} is now the only node, with {} partition(s): start it, and move aside the data directories of \
         the other nodes before they rejoin; their `peers` must list this node\n",
        summary.node, summary.kept
    )
}

fn json(
    summary: &RecoverySummary,
    lagging: &[String],
    logs: &KeptLogs,
    is_store_read_only: bool,
) -> serde_json::Value {
    json!({
        "node": summary.node.0,
        "cluster_id": summary.cluster_id,
        "given_up": summary.others.iter().map(|node| node.0).collect::<Vec<_>>(),
        "partitions_kept": summary.kept,
        "store_read_only": is_store_read_only,
        "partitions_without_a_replica": summary.elsewhere,
        "partitions_not_in_sync": lagging,
        "logs": Vec::from_iter(logs.partitions.iter().map(|log| json!({
            "partition": log.partition,
            "topic_id": uuid_base64(&log.topic_id),
            "leader_epoch": log.leader_epoch,
            "start_offset": log.offsets.start,
            "end_offset": log.offsets.end,
            "open_transactions_from": log.open_from,
        }))),
        "damaged": summary.damaged.iter().map(|(partition, _)| partition).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use chronik_wal::types::NodeId;

    use super::*;

    fn summary_with_two_lost_nodes() -> RecoverySummary {
        RecoverySummary {
            node: NodeId(1),
            cluster_id: "cid".to_owned(),
            others: vec![NodeId(2), NodeId(3)],
            kept: 5,
            elsewhere: vec!["t-4".to_owned()],
            damaged: vec![("t-0".to_owned(), "a flipped bit".to_owned())],
        }
    }

    #[test]
    fn warning_lists_everything_that_is_lost() {
        let text = warning(&summary_with_two_lost_nodes(), &["t-1".to_owned(), "t-2".to_owned()]);
        assert!(text.contains("2 partition(s) were still being moved") && text.contains("t-1,2."), "{text}");
        assert!(text.contains("--kafka-config log.retention.ms=-1"), "{text}");
        for part in
            ["ALONE", "[2, 3] are abandoned", "LOST", "NO replica on this node", "t-4", "a flipped bit"]
        {
            assert!(text.contains(part), "{part} is missing in\n{text}");
        }
    }

    #[test]
    fn only_the_whole_phrase_confirms() {
        let summary = summary_with_two_lost_nodes();
        assert!(prompt_for_confirmation(&summary, &mut &b"node 1 goes on alone\n"[..]).unwrap());
        for typed in ["yes\n", "node 2 goes on alone\n", "", "node 1 goes on\n"] {
            assert!(!prompt_for_confirmation(&summary, &mut typed.as_bytes()).unwrap(), "{typed}");
        }
    }
}
