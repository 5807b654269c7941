//! The output of `cluster restore`: what was restored, how old each part is, and what is gone. Pure.

use std::fmt::Write as _;
use std::ops::Range;

use chronik_core_cli::cluster::{Outcome, table};
use chronik_net::rt::clock;
use chronik_text::size::human_size;
use chronik_wal::tiered::{ObjectList, RestorePoint};
use chronik_wal::types::KafkaOffset;
use serde_json::{Value, json};

use super::plan::{Plan, TopicKind, TopicPlan, is_complete};
use crate::commands::store::bucket::Bucket;
use crate::config::cli::RestoreArgs;
use crate::metadata::controller::restore::RestoreItem;

/// The losses of every restore.
const NEVER_RESTORED: [&str; 3] = [
    "records that were not uploaded yet; a transaction may therefore be restored in only some of its partitions",
    "open transactions and the state of producers; restart the producers",
    "the members of groups, the positions of share groups, and delegation tokens",
];

/// Describes the time since `wall_ms`.
pub(super) fn age(now_ms: i64, wall_ms: i64) -> String {
    format!("{} ago", duration(now_ms.saturating_sub(wall_ms)))
}

fn duration(ms: i64) -> String {
    match ms.max(0) / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

fn newest_record_ms(point: &RestorePoint) -> Option<i64> {
    Some(point.list.as_ref()?.rows().last()?.retention_timestamp)
}

fn bytes(point: &RestorePoint) -> u64 {
    point.list.as_ref().map_or(0, ObjectList::listed_bytes)
}

impl TopicKind {
    fn name(self) -> &'static str {
        match self {
            Self::Tiered => "tiered",
            Self::Compacted => "compacted",
            Self::Local => "not uploaded",
        }
    }
}

impl TopicPlan {
    fn row(&self, now_ms: i64) -> Vec<String> {
        let offsets: i64 = self
            .restore_points
            .iter()
            .map(|point| point.end().0 - point.log_start.0)
            .fold(0, i64::saturating_add);
        let newest = self.restore_points.iter().filter_map(newest_record_ms).max();
        vec![
            self.item.name.clone(),
            self.kind.name().to_owned(),
            self.restore_points.len().to_string(),
            offsets.to_string(),
            human_size(self.restore_points.iter().map(bytes).sum()),
            newest.map_or_else(|| "-".to_owned(), |wall_ms| age(now_ms, wall_ms)),
        ]
    }

    fn json(&self) -> Value {
        let partition = |(index, point): (usize, &RestorePoint)| {
            json!({
                "partition": index, "first_offset": point.log_start.0, "end_offset": point.end().0,
                "bytes": bytes(point), "newest_record_ms": newest_record_ms(point)
            })
        };
        let partitions: Vec<Value> = self.restore_points.iter().enumerate().map(partition).collect();
        json!({ "topic": self.item.name, "kind": self.kind.name(), "replicas": self.item.replicas, "partitions": partitions })
    }

    /// Returns a line for each range of offsets that the store should have, but that cannot be restored.
    fn problems(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (index, point) in self.restore_points.iter().enumerate() {
            let mut add = |offsets: &Range<KafkaOffset>, description: &str| {
                lines.push(format!(
                    "{}-{index}: offsets {} to {} {description}",
                    self.item.name,
                    offsets.start,
                    offsets.end.plus(-1)
                ));
            };
            for gap in &point.missing {
                let description = if gap.start >= point.end() {
                    "were uploaded, but are missing from the store".to_owned()
                } else if gap.end <= point.log_start {
                    format!(
                        "are missing from the store or corrupt, so the partition begins at {}",
                        point.log_start
                    )
                } else {
                    "are missing from the store; consumers stop there until DeleteRecords skips them"
                        .to_owned()
                };
                add(gap, &description);
            }
            point.skipped.iter().for_each(|offsets| {
                add(offsets, "are left out, because one of their objects is missing or corrupt")
            });
        }
        lines
    }
}

/// Returns what the operator should know about a topic, although nothing is wrong with it.
fn topic_notes(topic: &TopicPlan, has_saved_defaults: bool, now_ms: i64) -> Vec<String> {
    let (name, mut notes) = (&topic.item.name, Vec::new());
    if !topic.inherited_defaults.is_empty() {
        let configs: Vec<_> =
            topic.inherited_defaults.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let reason = if has_saved_defaults {
            "this cluster has other defaults than the lost one"
        } else {
            "the backup does not say what the lost cluster's defaults were"
        };
        notes.push(format!(
            "{name} gets {}, because {reason}; `topic alter` changes that",
            configs.join(" and ")
        ));
    }
    let is_expired =
        |newest_ms: &i64| topic.retention_ms.is_some_and(|ms| now_ms.saturating_sub(*newest_ms) > ms);
    let expired = topic.restore_points.iter().filter_map(newest_record_ms).filter(is_expired).count();
    if expired > 0 {
        notes.push(format!(
            "{name}: all records of {expired} partitions are older than its retention.ms, and expire at the \
             next retention check unless `topic alter` raises it"
        ));
    }
    let incomplete_transaction_count: usize =
        topic.item.state.partitions.iter().map(|start| start.cut_transactions().len()).sum();
    notes.extend((incomplete_transaction_count > 0).then(|| {
        format!("{name}: {incomplete_transaction_count} transactions were uploaded only in part, and are restored as aborted")
    }));
    if topic.kind == TopicKind::Compacted && !topic.restore_points.iter().all(is_complete) {
        notes.push(format!("{name} is incomplete, so its old objects are never deleted"));
    }
    notes
}

fn notes(plan: &Plan, now_ms: i64) -> Vec<String> {
    let topics =
        plan.topics.iter().flat_map(|topic| topic_notes(topic, !plan.source.defaults.is_empty(), now_ms));
    let groups = plan.groups.iter().filter(|group| group.is_transactional).map(|group| {
        format!(
            "group {} may have committed offsets in transactions whose output was not uploaded; compare it \
             with the newest records of its output topics, and rewind it with `group reset` before it starts",
            group.id
        )
    });
    let successors = plan.source.successors.iter().map(|successor| {
        format!(
            "cluster {successor} was restored from the same objects; what it has uploaded since is not restored, \
             and --take-over stops its uploads"
        )
    });
    topics.chain(groups).chain(successors).collect()
}

fn losses(plan: &Plan) -> Vec<String> {
    let mut lost: Vec<String> = NEVER_RESTORED.map(str::to_owned).into();
    let local = plan.topics.iter().filter(|topic| topic.kind == TopicKind::Local).count();
    lost.extend((local > 0).then(|| {
        format!("all records of the {local} topics that were not uploaded; they begin again at offset 0")
    }));
    let under_replicated_count =
        plan.topics.iter().filter(|topic| topic.item.replicas < topic.old_replication_factor).count();
    lost.extend((under_replicated_count > 0).then(|| {
        format!(
            "some replicas of {under_replicated_count} topics, because this cluster has fewer nodes than they had replicas"
        )
    }));
    lost
}

pub(super) fn report(bucket: &Bucket, plan: &Plan, args: &RestoreArgs, grace_ms: i64) -> Outcome {
    let (source, now_ms) = (&plan.source, clock::wall_ms());
    let security = RestoreItem::security_of(&source.state);
    let count = |predicate: fn(&RestoreItem) -> bool| security.iter().filter(|item| predicate(item)).count();
    let users = count(|item| matches!(item, RestoreItem::User(_)));
    let (acls, quotas) = (
        count(|item| matches!(item, RestoreItem::Acl(_))),
        count(|item| matches!(item, RestoreItem::Quotas(..))),
    );
    let clamped_offset_count: usize = plan.groups.iter().map(|group| group.clamped_offset_count).sum();
    let rejected = plan.groups.iter().filter_map(|group| {
        Some(format!(
            "the offsets of group {} are not restored: {}; then run the command again",
            group.id,
            group.rejection.as_ref()?
        ))
    });
    let problems: Vec<String> = source
        .backup_errors
        .iter()
        .cloned()
        .chain(plan.topics.iter().flat_map(TopicPlan::problems))
        .chain(rejected)
        .collect();
    let (lost, notes) = (losses(plan), notes(plan, now_ms));
    let transactional: Vec<_> =
        plan.groups.iter().filter(|group| group.is_transactional).map(|group| &group.id).collect();

    let verb = if args.dry_run { "would restore" } else { "restored" };
    let mut text = format!(
        "{verb} cluster {} from {} into cluster {}\n",
        source.cluster_id, bucket.node_store.url, bucket.node_store.cluster_id
    );
    let (topics, saved) = (plan.topics.len(), age(now_ms, source.wall_ms));
    let _ = writeln!(
        text,
        "metadata, saved {saved}: {topics} topics, {users} users, {acls} ACLs, {quotas} quotas"
    );
    let _ = match plan.offsets_wall_ms.map(|wall_ms| age(now_ms, wall_ms)) {
        Some(saved) => writeln!(
            text,
            "offsets, saved {saved}: {} groups, {clamped_offset_count} offsets lowered to the end of their partition",
            plan.groups.len()
        ),
        None => writeln!(text, "offsets: none were saved"),
    };
    let rows: Vec<_> = plan.topics.iter().map(|topic| topic.row(now_ms)).collect();
    text += &table(&["TOPIC", "KIND", "PARTITIONS", "OFFSETS", "SIZE", "NEWEST RECORD"], &rows);
    lost.iter().for_each(|line| _ = writeln!(text, "gone: {line}"));
    notes.iter().for_each(|line| _ = writeln!(text, "note: {line}"));
    problems.iter().for_each(|line| _ = writeln!(text, "problem: {line}"));
    text += &match args.take_over {
        true => format!(
            "the old objects {} to this cluster, which deletes none of them for {}; until then, \
             another new cluster can be restored with --from {}/{}\n",
            if args.dry_run { "would belong" } else { "now belong" },
            duration(grace_ms),
            bucket.node_store.url,
            source.cluster_id
        ),
        false => {
            "the old objects are only read, and never deleted (--take-over would change that)\n".to_owned()
        }
    };
    let json = json!({
        "from_cluster_id": source.cluster_id, "cluster_id": bucket.node_store.cluster_id, "dry_run": args.dry_run,
        "taken_over": args.take_over, "metadata_saved_ms": source.wall_ms, "offsets_saved_ms": plan.offsets_wall_ms,
        "topics": plan.topics.iter().map(TopicPlan::json).collect::<Vec<_>>(), "groups": plan.groups.len(),
        "offsets_lowered": clamped_offset_count, "users": users, "acls": acls, "quotas": quotas, "gone": lost, "problems": problems,
        "notes": notes, "transactional_groups": transactional, "grace_ms": grace_ms });
    Outcome::new(text, json, problems.is_empty())
}
