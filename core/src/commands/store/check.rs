//! `store check`: compares each partition's object list with its directory in the store.
//!
//! ORDER: the lists are read before the directories, so every listed object must be there unless it has
//! expired meanwhile. A partition with a problem is therefore checked a second time.
//!
//! Invariant: only [`Audit::orphans`] in the cluster's own directory are ever deleted, and only on request.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use chronik_core_cli::cluster::view::View;
use chronik_core_cli::cluster::{Failure, Outcome, access, table};
use chronik_core_cli::store_view::StoreView;
use chronik_text::size::human_size;
use chronik_wal::tiered::{Audit, Directory, ObjectKey, ObjectList, Row, StoreRequest, layout};
use chronik_wal::types::KafkaOffset;
use serde_json::json;

use super::bucket::{Bucket, PartitionDirectory};
use super::workers;
use crate::config::cli::{CheckArgs, ClientArgs};
use crate::metadata::store::RestoredTopic;

/// Maximum number of problems and of notes in the text output. The JSON output has all of them.
const LINES_MAX: usize = 100;

/// A partition's topic and index.
type TopicPartition = (String, i32);

/// The result for one partition.
#[derive(Debug, Default)]
struct PartitionFindings {
    objects: u64,
    bytes: u64,
    orphans: u64,
    problems: Vec<String>,
    notes: Vec<String>,
}

pub(super) fn run(client: &ClientArgs, args: &CheckArgs) -> Result<Outcome, Failure> {
    let mut brokers = access::connect(client)?;
    let view = StoreView::read(&mut brokers, None)?;
    let bucket = Bucket::open(&view, &args.store)?;
    if args.delete_orphans
        && let Some(warning) =
            view.warnings().iter().find(|warning| warning.contains("may not change the store"))
    {
        return Err(Failure::Refused(format!("--delete-orphans is not allowed: {warning}")));
    }
    args.topics.iter().try_for_each(|topic| brokers.leaders(topic).map(drop))?;
    let all =
        View::read(&mut brokers.client)?.partitions.into_iter().filter(|partition| !partition.is_internal);
    let wanted = all.filter(|partition| args.topics.is_empty() || args.topics.contains(&partition.topic));
    let names: Vec<TopicPartition> = wanted.map(|partition| (partition.topic, partition.index)).collect();
    let check_all = |activity, view: &StoreView, names: &[TopicPartition]| {
        workers::for_each(activity, names, || (), |(), name| check_partition(&bucket, view, name, args))
    };
    let mut findings = check_all("checking partitions", &view, &names)?;
    let indexes_to_recheck: Vec<usize> =
        (0..names.len()).filter(|index| !findings[*index].problems.is_empty()).collect();
    // A partition may have been changing its leader.
    std::thread::sleep(std::time::Duration::from_secs((!indexes_to_recheck.is_empty()).into()));
    let view = StoreView::read(&mut brokers, None)?;
    let rechecked_findings = check_all(
        "checking again",
        &view,
        &indexes_to_recheck.iter().map(|index| names[*index].clone()).collect::<Vec<_>>(),
    )?;
    for (index, finding) in indexes_to_recheck.into_iter().zip(rechecked_findings) {
        let deleted = if args.delete_orphans { findings[index].orphans } else { 0 };
        findings[index] = PartitionFindings { orphans: finding.orphans + deleted, ..finding };
    }
    let mut notes = view.warnings();
    if args.topics.is_empty() {
        notes.extend(unknown_directories(&bucket, &view)?);
    }
    Ok(report(&bucket, args, &names, &findings, notes))
}

fn check_partition(
    bucket: &Bucket,
    view: &StoreView,
    name: &TopicPartition,
    args: &CheckArgs,
) -> Result<PartitionFindings, Failure> {
    let problem = |text: String| PartitionFindings { problems: vec![text], ..PartitionFindings::default() };
    let Some((topic, state)) = view.topics.get(&name.0).zip(view.partitions.get(name)) else {
        return Ok(problem(
            "not checked, because no node with an object store leads and serves it".to_owned(),
        ));
    };
    let list = match ObjectList::from_bytes(&state.list) {
        Ok(Some(list)) => list,
        Ok(None) => return Ok(PartitionFindings::default()),
        Err(error) => return Ok(problem(format!("its object list cannot be read: {error}"))),
    };
    let origins = topic.origins.iter().cloned().flat_map(serde_json::from_value).collect();
    let restored = RestoredTopic { origins, partitions: Vec::new() };
    let (cluster, directory) =
        (&bucket.node_store.cluster_id, Directory { topic_id: topic.id, partition: name.1 });
    let partition_directory = PartitionDirectory { bucket, cluster, directory, restored: Some(&restored) };
    let (listing, log_start) = (partition_directory.list()?.0, KafkaOffset(state.log_start));
    let mut audit =
        Audit::of(&list, log_start, &listing, &mut |key, size| partition_directory.footer(key, size))?;
    // The directories of earlier clusters may have objects of a cluster that is still running.
    audit.orphans.retain(|key| partition_directory.cluster_of(key) == cluster);
    audit.newer.retain(|key| partition_directory.cluster_of(key) == cluster && key.next > list.end());
    let mut finding = PartitionFindings {
        objects: audit.present.len() as u64,
        bytes: audit.present.iter().map(Row::object_bytes).sum(),
        orphans: audit.orphans.len() as u64,
        ..PartitionFindings::default()
    };
    let describe = |key: &ObjectKey, problem_text: &str| {
        let local_copy_note = if key.from.max(log_start) >= list.local_start() {
            "; the records are still on disk"
        } else {
            ""
        };
        format!(
            "offsets {} to {}: {} {problem_text}{local_copy_note}",
            key.from,
            key.next.plus(-1),
            partition_directory.path(key)
        )
    };
    for key in &audit.lost {
        let problem_text =
            if listing.objects.contains_key(key) { "has the wrong size" } else { "is missing" };
        finding.problems.push(describe(key, problem_text));
    }
    for run in &audit.unreadable {
        finding.problems.push(format!(
            "offsets {} to {}: the footer that lists their objects cannot be read",
            run.start,
            run.end.plus(-1)
        ));
    }
    // An orphan is deleted only after the listed copy of its offsets has been verified.
    let replaces_orphan = |row: &Row| {
        args.delete_orphans && audit.orphans.iter().any(|key| key.from < row.next() && row.from < key.next)
    };
    for row in audit.present.iter().filter(|row| args.read || replaces_orphan(row)) {
        if !partition_directory.is_intact(&row.key, row.object_bytes())? {
            finding.problems.push(describe(&row.key, "is corrupt"));
        }
    }
    if let Some(next) = audit.newer.iter().map(|key| key.next).max() {
        finding.notes.push(format!(
            "{} objects up to offset {} are beyond its list: uploads in progress, or records that a repair has removed from the log",
            audit.newer.len(),
            next.plus(-1)
        ));
    }
    for key in audit.orphans.iter().filter(|_| args.delete_orphans) {
        // An orphan may hold the same records as an object that is lost.
        if finding.problems.is_empty() {
            bucket.execute(&StoreRequest::Delete(partition_directory.path(key)))?;
        } else {
            finding.orphans -= 1;
            finding.notes.push(format!(
                "the orphan {} is kept until the problems are fixed",
                partition_directory.path(key)
            ));
        }
    }
    Ok(finding)
}

/// Returns a note for each directory of the cluster that belongs to no topic.
fn unknown_directories(bucket: &Bucket, view: &StoreView) -> Result<Vec<String>, Failure> {
    let cluster = &bucket.node_store.cluster_id;
    let mut known: BTreeSet<String> = view.topics.values().map(|topic| layout::topic(topic.id)).collect();
    known.extend(view.nodes.values().flatten().flat_map(|store| store.deleted.iter().cloned()));
    known.extend([layout::METADATA, layout::OFFSETS].map(str::to_owned));
    let unknown = bucket.directories(cluster)?.into_iter().filter(|name| !known.contains(name));
    Ok(unknown
        .map(|name| {
            format!("{cluster}/{name} belongs to no topic that the running nodes have; it is never deleted")
        })
        .collect())
}

fn report(
    bucket: &Bucket,
    args: &CheckArgs,
    names: &[TopicPartition],
    findings: &[PartitionFindings],
    mut notes: Vec<String>,
) -> Outcome {
    let (mut rows, mut topics, mut problems) = (Vec::new(), Vec::new(), Vec::new());
    let all: Vec<_> = names.iter().zip(findings).collect();
    for topic_findings in all.chunk_by(|(one, _), (next, _)| one.0 == next.0) {
        let topic = &topic_findings[0].0.0;
        for ((_, index), finding) in topic_findings {
            problems.extend(finding.problems.iter().map(|problem| format!("{topic}-{index}: {problem}")));
            notes.extend(finding.notes.iter().map(|note| format!("{topic}-{index}: {note}")));
        }
        let sum = |partition_findings: fn(&PartitionFindings) -> u64| {
            topic_findings.iter().map(|(_, finding)| partition_findings(finding)).sum::<u64>()
        };
        let (objects, bytes, orphans) = (
            sum(|partition_findings| partition_findings.objects),
            sum(|partition_findings| partition_findings.bytes),
            sum(|partition_findings| partition_findings.orphans),
        );
        let problem_count = sum(|partition_findings| partition_findings.problems.len() as u64);
        if objects + orphans + problem_count > 0 {
            rows.push(vec![
                topic.clone(),
                objects.to_string(),
                human_size(bytes),
                orphans.to_string(),
                problem_count.to_string(),
            ]);
            topics.push(json!({ "topic": topic, "objects": objects, "bytes": bytes, "orphans": orphans, "problems": problem_count }));
        }
    }
    let mut text = format!("store {}, cluster {}\n", bucket.node_store.url, bucket.node_store.cluster_id);
    let orphans = if args.delete_orphans { "ORPHANS DELETED" } else { "ORPHANS" };
    text += &table(&["TOPIC", "OBJECTS", "SIZE", orphans, "PROBLEMS"], &rows);
    for (kind, lines) in [("note", &notes), ("problem", &problems)] {
        lines.iter().take(LINES_MAX).for_each(|line| _ = writeln!(text, "{kind}: {line}"));
    }
    text += &match problems.len() {
        0 => "every object that the cluster needs is in the store\n".to_owned(),
        count => format!(
            "{count} problems; restore the objects from a copy of the bucket, or skip their offsets with DeleteRecords\n"
        ),
    };
    let json = json!({
        "store": bucket.node_store.url, "cluster_id": bucket.node_store.cluster_id, "topics": topics,
        "orphans_deleted": args.delete_orphans, "problems": problems, "notes": notes
    });
    Outcome::new(text, json, problems.is_empty())
}
