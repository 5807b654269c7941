//! `cluster recover-partitions`: revives partitions that have lost their majority (core/docs/gone-for-good.md).
//! Internal.
//!
//! The active controller decides and acts. This command says what may be lost, and waits for the leaders.
//! Invariants: nothing is changed without `--accept-loss`. With it, every planned loss is shown, even if the request fails.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use chronik_core_config::cli::ClientArgs;
use chronik_core_health::recovery::{PartitionRecovery, RecoveryAction, RecoveryRequest, RecoveryRun};
use chronik_net_client::client::{Client, Deadline};
use chronik_net_client::error::error_text;
use chronik_net_codec::{ApiKey, CONSUMER_OFFSETS, tags};
use clap::{ArgGroup, Args};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use serde_json::json;

use super::checked_view::CheckedView;
use super::view::Partition;
use super::{Failure, Outcome, access, print_outcome, print_progress, status, table};

/// Longest timeout of one request, in milliseconds.
const REQUEST_TIMEOUT_MS: i32 = 20_000;

/// Time for which a request is repeated while the cluster has no active controller.
const RETRY_TIME: Duration = Duration::from_secs(30);

/// Time that a partition which needs no recovery has to elect a leader, before the command fails.
const ELECTION_TIME: Duration = Duration::from_secs(5);

/// Time for which a partition that is getting its replicas back must keep a leader. A new voter on a slow link can cost the
/// leader its quorum, and Metadata shows that only after 1.5 s.
const STABLE_TIME: Duration = Duration::from_secs(2);

/// What else the loss of records means for an internal topic.
const INTERNAL_TOPICS: [(&str, &str); 4] = [
    (CONSUMER_OFFSETS, "groups may resume from earlier offsets, or from where auto.offset.reset says"),
    ("__transaction_state", "transactional producers must restart, and their open transactions may hang"),
    (
        "__share_group_state",
        "share groups may get records again, or resume where share.auto.offset.reset says",
    ),
    ("_schemas", "register the lost schemas again under their old ids, before any new one"),
];

/// Bring back partitions that have permanently lost the majority of their replicas.
///
/// Each partition continues from its most complete surviving copy, and gets its other replicas back. Records that only
/// the lost replicas had are lost. A partition that can elect a leader is changed only if it waits for older records
/// from a node in --dead-nodes, or with --use-survivor. Exit status: 0 if no selected
/// partition is left without a leader, or for a dry run; otherwise 1.
#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("selection").required(true).multiple(true))]
pub struct RecoverPartitionsArgs {
    /// Recover the partitions of this topic. May be repeated.
    #[arg(long, value_name = "TOPIC", group = "selection")]
    topic: Vec<String>,
    /// Recover only these partitions of the topics, separated by commas.
    #[arg(long, value_name = "PARTITIONS", value_delimiter = ',', requires = "topic")]
    partition: Vec<i32>,
    /// Recover the partitions that had replicas on these nodes, whose disks are permanently lost. Separate the ids by
    /// commas.
    #[arg(long, value_name = "NODES", value_delimiter = ',', group = "selection")]
    dead_nodes: Vec<i32>,
    /// Only show what would be recovered, and what may be lost.
    #[arg(long, conflicts_with = "accept_loss")]
    dry_run: bool,
    /// Carry out the recovery, although acknowledged records may be lost.
    #[arg(long)]
    accept_loss: bool,
    /// Also start those partitions empty whose records only the object store may have. Their objects are deleted later,
    /// even if a restored cluster still reads them.
    #[arg(long)]
    discard_objects: bool,
    /// If the copy that an earlier recovery has chosen reports segment_unrepairable, continue from an intact survivor instead.
    /// This gives up the later records of the chosen copy, including those acknowledged since that recovery.
    #[arg(long, requires = "topic")]
    use_survivor: bool,
}

impl RecoverPartitionsArgs {
    fn request(&self) -> RecoveryRequest {
        let indexes: Vec<Option<i32>> = if self.partition.is_empty() {
            vec![None]
        } else {
            self.partition.iter().copied().map(Some).collect()
        };
        let partitions =
            self.topic.iter().flat_map(|topic| indexes.iter().map(move |index| (topic.clone(), *index)));
        RecoveryRequest {
            partitions: partitions.collect(),
            dead_nodes: self.dead_nodes.clone(),
            accepts_loss: self.accept_loss,
            discards_objects: self.discard_objects,
            replaces_unrepairable_copy: self.use_survivor,
            is_unclean_election: false,
            repaired: Vec::new(),
        }
    }

    /// Returns whether the command fails if this partition has no leader. One that an earlier run has recovered has no
    /// replica on a dead node any more. Clients see it only as a move, until it has all its replicas again.
    fn covers(&self, partition: &Partition) -> bool {
        let has_dead_node = partition.replicas.iter().any(|node| self.dead_nodes.contains(node));
        (self.topic.is_empty() || self.topic.contains(&partition.topic))
            && (self.partition.is_empty() || self.partition.contains(&partition.index))
            && (self.dead_nodes.is_empty() || has_dead_node || partition.is_reassigning())
    }
}

/// Runs the command.
pub fn run(args: &RecoverPartitionsArgs, client: &ClientArgs, timeout_secs: u64) -> ExitCode {
    print_outcome(client.json, recover(args, client, timeout_secs))
}

fn recover(args: &RecoverPartitionsArgs, client: &ClientArgs, timeout_secs: u64) -> Result<Outcome, Failure> {
    let (settings, deadline) = super::start_timeout(access::from_args(client)?, timeout_secs);
    let mut client = access::connect_with(&settings)?;
    let (mut run, mut error) = (RecoveryRun::new(args.request()), None);
    let preview = RecoveryRequest { accepts_loss: false, ..args.request() };
    let mut planned = if args.accept_loss { send(&mut client, &preview)? } else { Vec::new() };
    planned.retain(has_loss);
    while let Some(request) = run.next_request().filter(|_| error.is_none()) {
        match send(&mut client, &request) {
            Ok(results) => run.on_response(results),
            Err(failure) if run.results.is_empty() && planned.is_empty() => return Err(failure),
            Err(failure) => error = Some(failure.to_string()),
        }
    }
    // An attempt whose response was lost may have taken effect. Its retry then finds nothing to do, or is rejected.
    let confirmed = BTreeSet::from_iter(run.results.iter().map(name));
    planned.retain(|result| !confirmed.contains(&name(result)));
    let unconfirmed = if error.is_some() { planned.clone() } else { Vec::new() };
    if !planned.is_empty() {
        let count = planned.len();
        print_progress(&format!(
            "{count} partition(s) are listed as planned, because no response has their result"
        ));
    }
    run.results.extend(planned);
    run.results.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    if args.accept_loss && error.is_none() {
        error =
            wait_for_leaders(&mut client, &run.results, deadline).err().map(|failure| failure.to_string());
    }
    let mut leaderless = Vec::new();
    if error.is_none() {
        match watch_leaders(args, &mut client, &run.results) {
            Ok(names) => leaderless = names,
            Err(failure) if !args.accept_loss || run.results.is_empty() => return Err(failure),
            Err(failure) => error = Some(failure.to_string()),
        }
    }
    Ok(outcome(args, (&run.results, &unconfirmed), &leaderless, error))
}

/// Returns the partitions that get no stable leader, although no result says that they stay offline. The controller leaves
/// out those whose replicas are up, even if they cannot reach each other.
fn watch_leaders(
    args: &RecoverPartitionsArgs,
    client: &mut Client,
    results: &[PartitionRecovery],
) -> Result<Vec<String>, Failure> {
    let deadline = client.access().request_deadline();
    let must_lead: BTreeMap<String, bool> =
        results.iter().map(|result| (name(result), args.accept_loss && is_recovered(result))).collect();
    let (election_deadline, mut stable_at) = (deadline.at_most(ELECTION_TIME), None);
    let mut warning = None;
    loop {
        let checked = CheckedView::read(client)?;
        if warning.is_none() {
            warning = checked.hidden_warning().inspect(|text| super::print_warning(text));
        }
        let mut view = checked.view;
        view.partitions.retain(|one| must_lead.get(&one.name()).copied().unwrap_or_else(|| args.covers(one)));
        let is_refilling = args.accept_loss && view.reassigning().next().is_some();
        let mut leaderless: BTreeSet<String> = view.offline().map(Partition::name).collect();
        // The leader of a partition that has just been recovered may reject clients until it has read the object store.
        view.partitions.retain(|one| !must_lead.contains_key(&one.name()));
        let view = status::without_former_leaders(view, client.access(), |_| true);
        super::check_not_overdue(client.access())?;
        leaderless.extend(view.offline().map(Partition::name));
        let until = match (leaderless.is_empty(), is_refilling) {
            (true, false) => return Ok(Vec::new()),
            (true, true) => *stable_at.get_or_insert_with(|| deadline.at_most(STABLE_TIME)),
            (false, _) => {
                stable_at = None;
                election_deadline
            }
        };
        if args.dry_run || !until.wait_for_next_poll() {
            return Ok(leaderless.into_iter().collect());
        }
    }
}

fn send(client: &mut Client, request: &RecoveryRequest) -> Result<Vec<PartitionRecovery>, Failure> {
    let deadline = client.access().request_deadline();
    let json = serde_json::to_vec(request).map_err(|error| Failure::Refused(error.to_string()))?;
    let mut request = UpdateFeaturesRequest::default().with_unknown_tagged_field(tags::RECOVERY, json.into());
    let retry_deadline = deadline.at_most(RETRY_TIME);
    loop {
        request.timeout_ms = deadline.request_timeout_ms(REQUEST_TIMEOUT_MS);
        let response: UpdateFeaturesResponse = client.send(ApiKey::UpdateFeatures, &request)?;
        let reason = error_text(response.error_code, response.error_message.as_ref());
        return Err(Failure::Refused(match ResponseError::try_from_code(response.error_code) {
            None => match response
                .unknown_tagged_fields
                .get(&tags::RECOVERY)
                .map(|json| serde_json::from_slice(json))
            {
                Some(Ok(results)) => return Ok(results),
                _ => {
                    "the cluster runs a version that cannot recover partitions: upgrade its nodes".to_owned()
                }
            },
            Some(error) if error.is_retriable() && retry_deadline.wait_for_next_poll() => {
                client.prefer_current_node()?;
                continue;
            }
            Some(error) if error.is_retriable() => format!(
                "the active controller is busy, or there is none ({reason}); if `cluster status` shows that a majority of \
                 the voters is up, run the command again, and otherwise start them or see core/docs/gone-for-good.md"
            ),
            Some(_) => reason,
        }));
    }
}

fn wait_for_leaders(
    client: &mut Client,
    results: &[PartitionRecovery],
    deadline: Deadline,
) -> Result<(), Failure> {
    let mut pending: Vec<&PartitionRecovery> = results.iter().filter(|result| is_recovered(result)).collect();
    if !pending.is_empty() {
        print_progress(&format!("waiting for the leaders of {} partition(s)", pending.len()));
    }
    while let Some(first) = pending.first().map(|result| name(result)) {
        if !deadline.wait_for_next_poll() {
            let count = pending.len();
            return Err(Failure::NotInTime(format!(
                "{count} partition(s) have no leader yet, including {first}; timed out (--timeout), run the command again"
            )));
        }
        let CheckedView { view, is_current: true, hidden_replicas } = CheckedView::read(client)? else {
            continue;
        };
        pending.retain(|result| {
            let key = (&result.topic, result.partition);
            let found = view.partitions.binary_search_by(|one| (&one.topic, one.index).cmp(&key));
            if found.is_err() && hidden_replicas.as_ref().is_none_or(|counts| !counts.is_empty()) {
                super::print_warning(&format!(
                    "the leader of {} was not checked, because this user may not describe its topic",
                    name(result)
                ));
            }
            // The ISR is empty until the recovered replica leads.
            found.map(|at| &view.partitions[at]).is_ok_and(|partition| {
                partition.leader.is_none_or(|leader| !partition.in_sync.contains(&leader))
            })
        });
    }
    Ok(())
}

fn is_recovered(result: &PartitionRecovery) -> bool {
    result.reason.is_none()
}

/// Returns whether `--accept-loss` gives up replicas of the partition, even if it then stays offline.
fn has_loss(result: &PartitionRecovery) -> bool {
    is_recovered(result) || result.action == RecoveryAction::AwaitsRepair
}

fn continues_from_copy(result: &PartitionRecovery) -> bool {
    matches!(result.action, RecoveryAction::KeepCopy | RecoveryAction::AwaitsRepair)
}

fn name(result: &PartitionRecovery) -> String {
    format!("{}-{}", result.topic, result.partition)
}

fn row(result: &PartitionRecovery) -> Vec<String> {
    let list = |nodes: &[i32]| Vec::from_iter(nodes.iter().map(i32::to_string)).join(",");
    let (start, end) = (result.start_offset, result.end_offset);
    let (kept, lost) = match result.action {
        RecoveryAction::KeepCopy if result.may_lack_oldest && start > 0 => (
            format!("offsets {start}..{end}"),
            format!("any records before offset {start}, and from offset {end} on"),
        ),
        RecoveryAction::KeepCopy => {
            (format!("offsets {start}..{end}"), format!("any records from offset {end} on"))
        }
        RecoveryAction::KeepRepaired if start == 0 => {
            ("offsets from 0 on".to_owned(), "any records in a corrupt segment".to_owned())
        }
        RecoveryAction::KeepRepaired => (
            format!("offsets from {start} on"),
            format!("any records before offset {start}, or in a corrupt segment"),
        ),
        RecoveryAction::AwaitsRepair => (
            "what `log repair` keeps".to_owned(),
            "UP TO ALL RECORDS: those that `log repair` lists, and any that this copy never had".to_owned(),
        ),
        _ => ("nothing".to_owned(), "ALL RECORDS".to_owned()),
    };
    let lost = match result.committed_offset {
        committed if result.action == RecoveryAction::KeepCopy && committed < end => {
            format!(
                "{lost}; also from offset {committed} on, where this copy's records may never have been acknowledged"
            )
        }
        _ => lost,
    };
    let lost = match result.is_compacted {
        true => format!("{lost}; also ALL OLDER VALUES of their keys, which compaction may have removed"),
        false => lost,
    };
    let lost = match continues_from_copy(result) && result.predates_recovery {
        true => format!("ALL RECORDS SINCE THE EARLIER RECOVERY, and {lost}"),
        false => lost,
    };
    let older_nodes = list(&result.older_nodes);
    let lost = match older_nodes.is_empty() {
        true => lost,
        false => format!("{lost}; also any that node(s) {older_nodes} acknowledge AFTER THE RECOVERY"),
    };
    vec![
        name(result),
        list(result.node.as_slice()),
        kept,
        lost,
        list(&result.abandoned_nodes),
        list(&result.replicas),
    ]
}

/// Returns one warning for each node of an older version that is given up.
fn older_node_warnings(affected: &[&PartitionRecovery]) -> Vec<String> {
    let nodes = BTreeSet::from_iter(affected.iter().flat_map(|result| &result.older_nodes));
    let warning = |node: &i32| {
        format!(
            "node {node} runs an older version. If it is only paused or cut off, it can acknowledge records for its \
             partitions after the recovery, which are then lost: power it off first, and do not resume it"
        )
    };
    nodes.into_iter().map(warning).collect()
}

/// Formats the results, of which the `unconfirmed` ones are only plans, because the request has failed.
fn outcome(
    args: &RecoverPartitionsArgs,
    (results, unconfirmed): (&[PartitionRecovery], &[PartitionRecovery]),
    leaderless: &[String],
    error: Option<String>,
) -> Outcome {
    let (recovered, blocked): (Vec<_>, Vec<_>) = results.iter().partition(|result| is_recovered(result));
    let affected = Vec::from_iter(results.iter().filter(|result| has_loss(result)));
    let mut warnings = older_node_warnings(&affected);
    let mut text = String::new();
    if !affected.is_empty() {
        let header = ["PARTITION", "CONTINUES ON", "KEEPS", "MAY LOSE", "GIVES UP NODES", "NEW REPLICAS"];
        text = table(&header, &Vec::from_iter(affected.iter().copied().map(row)));
    }
    if affected.iter().any(|result| result.action != RecoveryAction::KeepRepaired) {
        warnings.push(
            "new records get the offsets of lost ones, so a group that had read further must be reset"
                .to_owned(),
        );
        warnings.push(
            "switch off the nodes that are given up: one that is only cut off or paused may still accept records"
                .to_owned(),
        );
        warnings.push(
            "a transaction whose marker is lost hangs: find it with `kafka-transactions find-hanging`, and abort it \
             before its producer continues"
                .to_owned(),
        );
    }
    for result in affected.iter().filter(|result| result.action != RecoveryAction::KeepRepaired) {
        warnings.extend(result.nodes_with_earlier_files.iter().map(|node| {
            format!(
                "node {node} keeps an earlier copy of {} in a directory that ends in .replaced-stray; it may have more \
                 records, which `log dump --records` reads",
                name(result)
            )
        }));
    }
    for result in recovered.iter().filter(|result| result.action != RecoveryAction::KeepRepaired) {
        warnings.extend(result.nodes_with_corrupt_copies.iter().map(|node| {
            format!(
                "node {node} has a corrupt copy of {}, which may have more records, and whose files are kept in a directory that ends in \
                 .replaced-stray. To use it instead, first put its files back, or stop the nodes with intact copies and name them \
                 in --dead-nodes too",
                name(result)
            )
        }));
    }
    let older_values = recovered
        .iter()
        .flat_map(|result| result.nodes_with_older_values.iter().map(move |node| (&result.topic, node)));
    warnings.extend(BTreeSet::from_iter(older_values).into_iter().map(|(topic, node)| {
        format!(
            "node {node} may have older values of {topic} that the chosen copy lacks. Its files are kept in directories that \
             end in .replaced-stray, until you delete them; `log dump --records` reads them. To continue from them instead, first stop \
             the chosen node and name it in --dead-nodes too"
        )
    }));
    let stored = affected.iter().filter(|result| result.may_have_objects && continues_from_copy(result));
    warnings.extend(BTreeSet::from_iter(stored.map(|result| &result.topic)).into_iter().map(|topic| {
        format!(
            "the object store may have more records of {topic} than the surviving copies, and a recovery gives them up. To \
             save them, first run `cluster restore` in another cluster, and read them from there"
        )
    }));
    let is_affected = |topic: &str| affected.iter().any(|result| result.topic == topic);
    let internal = INTERNAL_TOPICS.iter().filter(|(topic, _)| is_affected(topic));
    warnings.extend(internal.map(|(topic, effect)| format!("{topic}: {effect}")));
    warnings.extend(leaderless.first().map(|first| {
        format!(
            "{} partition(s) have no leader, including {first}. If this lasts, their replicas may be unable to reach each \
             other, or be far behind: `cluster health` names the cause",
            leaderless.len()
        )
    }));
    warnings.iter().for_each(|warning| _ = writeln!(text, "warning: {warning}"));
    for result in &blocked {
        _ = writeln!(
            text,
            "{} stays offline: {}",
            name(result),
            result.reason.as_deref().unwrap_or_default()
        );
    }
    let (counts, unconfirmed_count) = (format!("{} partition(s)", affected.len()), unconfirmed.len());
    let recovered_count = recovered.len() - unconfirmed.iter().filter(|result| is_recovered(result)).count();
    let summary = match (&error, args.accept_loss) {
        (Some(error), _) if unconfirmed_count > 0 => format!(
            "it is unknown whether {unconfirmed_count} of these {counts} were recovered, or still will be: {error}. A node \
             that has recovered one logs \"recovered a partition\"; for those that stay offline, run the command again"
        ),
        (Some(error), _) => format!("the recovery of {counts} has begun, but is not complete: {error}"),
        _ if !leaderless.is_empty() && (args.accept_loss || results.is_empty()) => format!(
            "recovered {recovered_count} partition(s), but {} have no leader, although enough of their replicas \
             counted as up; if a node has just failed, run the command again",
            leaderless.len()
        ),
        _ if results.is_empty() => {
            "nothing to recover: every selected partition has a leader, or can elect one".to_owned()
        }
        _ if affected.is_empty() => "no partition was recovered".to_owned(),
        (None, true) if recovered.len() < affected.len() => format!(
            "the loss is accepted for {counts}, of which {} cannot continue before `log repair` has been run",
            affected.len() - recovered.len()
        ),
        (None, true) => {
            format!("recovered {counts}; `cluster health` shows when they have all their replicas again")
        }
        (None, false) => {
            format!("nothing was changed; to recover {counts}, run the command with --accept-loss")
        }
    };
    _ = writeln!(text, "{summary}");
    let is_done = blocked.is_empty() && leaderless.is_empty() && (args.accept_loss || results.is_empty());
    let is_ok = error.is_none() && (args.dry_run || is_done);
    let mut json = json!({
        "dry_run": !args.accept_loss,
        "recovered": if args.accept_loss { recovered_count } else { 0 },
        "unconfirmed": unconfirmed_count,
        "blocked": blocked.len(),
        "partitions": results,
        "warnings": warnings,
    });
    if !is_ok {
        json["error"] = match blocked.len() {
            0 => summary.into(),
            count => format!("{count} partition(s) stay offline; {summary}").into(),
        };
    }
    Outcome::new(text, json, is_ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loss_on_a_node_of_an_older_version_is_shown() {
        let args = RecoverPartitionsArgs {
            topic: Vec::new(),
            partition: Vec::new(),
            dead_nodes: vec![4, 5],
            dry_run: true,
            accept_loss: false,
            discard_objects: false,
            use_survivor: false,
        };
        for older_nodes in [vec![5], Vec::new()] {
            let result = json!({
                "topic": "t", "partition": 0, "action": "keep_copy", "node": 3, "start_offset": 0, "end_offset": 0,
                "abandoned_nodes": [4, 5], "older_nodes": older_nodes, "replicas": [3, 1, 2],
            });
            let results: [PartitionRecovery; 1] = [serde_json::from_value(result).unwrap()];
            let Outcome { text, json, .. } = outcome(&args, (&results, &[]), &[], None);
            let is_expected = !older_nodes.is_empty();
            assert_eq!(text.contains("node(s) 5 acknowledge AFTER THE RECOVERY"), is_expected, "{text}");
            for part in ["node 5 runs an older version", "power it off first"] {
                assert_eq!(text.contains(part), is_expected, "{text}");
                assert_eq!(json["warnings"].to_string().contains(part), is_expected, "{json}");
            }
            assert_eq!(json["partitions"][0]["older_nodes"], json!(older_nodes));
        }
    }

    #[test]
    fn a_repeated_command_covers_the_partitions_that_are_getting_their_replicas_back() {
        let args = RecoverPartitionsArgs {
            topic: Vec::new(),
            partition: Vec::new(),
            dead_nodes: vec![4, 5],
            dry_run: false,
            accept_loss: true,
            discard_objects: false,
            use_survivor: false,
        };
        let partition = |replicas, adding| Partition { replicas, adding, ..Partition::default() };
        assert!(args.covers(&partition(vec![3, 4], Vec::new())));
        assert!(args.covers(&partition(vec![3, 1], vec![1])));
        assert!(!args.covers(&partition(vec![3, 1], Vec::new())));
    }

    #[test]
    fn only_a_dry_run_succeeds_while_a_partition_has_no_leader() {
        for (dry_run, accept_loss) in [(true, false), (false, false), (false, true)] {
            let args = RecoverPartitionsArgs {
                topic: vec!["t".to_owned()],
                partition: Vec::new(),
                dead_nodes: Vec::new(),
                dry_run,
                accept_loss,
                discard_objects: false,
                use_survivor: false,
            };
            assert!(outcome(&args, (&[], &[]), &[], None).is_ok);
            assert_eq!(outcome(&args, (&[], &[]), &["t-0".to_owned()], None).is_ok, dry_run);
        }
    }

    #[test]
    fn the_loss_of_a_partition_that_awaits_a_repair_is_shown() {
        let result = json!({
            "topic": "__consumer_offsets", "partition": 0, "action": "awaits_repair", "node": 3,
            "start_offset": 0, "end_offset": 0, "abandoned_nodes": [4, 5], "replicas": [3, 1, 2],
            "nodes_with_corrupt_copies": [3], "reason": "its only copy is corrupt",
        });
        let results: [PartitionRecovery; 1] = [serde_json::from_value(result).unwrap()];
        for (accept_loss, summary) in [(false, "to recover 1 partition"), (true, "the loss is accepted")] {
            let args = RecoverPartitionsArgs {
                topic: Vec::new(),
                partition: Vec::new(),
                dead_nodes: vec![4, 5],
                dry_run: !accept_loss,
                accept_loss,
                discard_objects: false,
                use_survivor: false,
            };
            let Outcome { text, is_ok, .. } = outcome(&args, (&results, &[]), &[], None);
            for part in ["UP TO ALL RECORDS", "switch off", "groups may resume", "stays offline", summary] {
                assert!(text.contains(part), "{part}: {text}");
            }
            assert!(!text.contains("To use it instead"), "{text}");
            assert_eq!(is_ok, args.dry_run);

            let failed = outcome(&args, (&results, &results), &[], Some("node 4 is up".to_owned()));
            for part in ["UP TO ALL RECORDS", "it is unknown whether 1 of these 1", "node 4 is up"] {
                assert!(failed.text.contains(part), "{part}: {}", failed.text);
            }
            assert!(!failed.is_ok && failed.json["recovered"] == 0 && failed.json["unconfirmed"] == 1);
        }
    }
}
