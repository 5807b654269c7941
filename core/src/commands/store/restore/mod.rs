//! `cluster restore`: fills an empty cluster from the directory that a lost cluster has left in the store.
//!
//! ```text
//! source.rs   finds the lost cluster, and reads its backups of metadata and offsets
//! plan.rs     finds the records of each partition, with `transactions.rs`, and their configs, with `defaults.rs`
//! this file   sends the plan to the cluster
//! report.rs   the output
//! ```
//! Tiered partitions keep their objects where they are, and the leaders of
//! compacted partitions copy theirs to disk.
//!
//! ORDER: broker configs, topics, offsets, and then users and ACLs, which may restrict this command's own user.
//!
//! Invariant: every step skips what the cluster already has, so an interrupted restore can be run again.

mod defaults;
mod plan;
mod report;
mod source;
mod transactions;

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_core_cli::cluster::view::View;
use chronik_core_cli::cluster::{Failure, Outcome, access};
use chronik_core_cli::store_view::StoreView;
use chronik_net::codec::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use chronik_net::codec::{ApiKey, StrBytes, tags};
use chronik_net::rt::clock;
use chronik_net_client::brokers::Brokers;
use chronik_net_client::client::Deadline;
use chronik_net_client::coordinator::Coordinator;
use chronik_net_client::error::error_text;
use chronik_wal::tiered::{Backup, StoreRequest, layout};
use kafka_protocol::ResponseError;

use self::plan::{GroupPlan, Plan};
use self::source::ClusterBackup;
use super::bucket::{Bucket, store_of};
use super::workers;
use crate::config::cli::{ClusterArgs, RestoreArgs};
use crate::config::tiering::RESTORE_GRACE;
use crate::metadata::controller::restore::RestoreItem;

/// Size above which a step takes no further items. It keeps a step far below the limits of one change.
const CHUNK_BYTES_MAX: usize = 128 << 10;

/// Maximum number of offsets in one commit.
const COMMIT_OFFSETS_MAX: usize = 5_000;

/// Time for which the command waits for a cluster that has just started to reach its store.
const IDENTITY_WAIT: Duration = Duration::from_secs(10);

/// Time that the active controller has for one step.
const CHUNK_TIMEOUT_MS: i32 = 30_000;

pub(crate) fn run(cluster: &ClusterArgs, args: &RestoreArgs) -> Result<Outcome, Failure> {
    let mut brokers = access::connect(&cluster.client)?;
    let access = brokers.access.clone();
    let (mut store_view, identity_deadline) =
        (StoreView::read(&mut brokers, Some(&[]))?, Deadline::after(IDENTITY_WAIT));
    while !store_of(&store_view)?.is_identified
        && store_view.warnings().is_empty()
        && identity_deadline.wait_for_next_poll()
    {
        store_view = StoreView::read(&mut brokers, Some(&[]))?;
    }
    if let Some((node, _)) = store_view.nodes.iter().find(|(_, store)| store.is_none()) {
        return Err(Failure::Refused(format!(
            "node {node} has no object store: start every node with store.url"
        )));
    }
    let bucket = Bucket::open(&store_view, &args.store)?;
    let source = ClusterBackup::find(&bucket, &args.from)?;
    let view = View::read(&mut brokers.client)?;
    if let Some(other) =
        view.partitions.iter().find(|one| !one.is_internal && source.state.topic(&one.topic).is_none())
    {
        let topic = &other.topic;
        return Err(Failure::Refused(format!(
            "the cluster is not empty: it has the topic {topic}; restore into a new cluster"
        )));
    }
    let new_cluster = own_backup(&bucket)?;
    let mut plan = Plan::new(&bucket, source, &new_cluster, view.nodes.len(), args.take_over)?;
    let has_grace_period_config =
        |cluster: &ClusterBackup| cluster.state.cluster_configs().contains_key(RESTORE_GRACE);
    let grace_ms = if has_grace_period_config(&plan.source) && !has_grace_period_config(&new_cluster) {
        &plan.source
    } else {
        &new_cluster
    }
    .numeric_config(RESTORE_GRACE);
    if args.dry_run {
        return Ok(report::report(&bucket, &plan, args, grace_ms));
    }
    let deadline = Deadline::after(Duration::from_secs(cluster.timeout));
    // ORDER: before the topics, whose leaders could otherwise delete objects at once.
    let has_topics = view.partitions.iter().any(|partition| !partition.is_internal);
    if !has_topics {
        set_restore_time(&bucket, i64::MAX)?;
    }
    send_restore_items(
        &mut brokers,
        "restoring configs",
        RestoreItem::settings_of(&plan.source.state),
        deadline,
    )?;
    let topics = plan.topics.iter().map(|topic| RestoreItem::Topic(topic.item.clone())).collect();
    send_restore_items(&mut brokers, "creating topics", topics, deadline)?;
    // ORDER: after the topics, so that the old cluster stays untouched if this one rejects them.
    if args.take_over {
        for cluster in plan.source.successors.iter().rev().chain([&plan.source.cluster_id]) {
            let marker = format!("{cluster}/{}", layout::TAKEN_OVER);
            bucket.execute(&StoreRequest::Put(marker, vec![bucket.node_store.cluster_id.clone().into()]))?;
        }
    }
    let rejections = workers::for_each(
        "committing the offsets of groups",
        &plan.groups,
        || Brokers::new(access.clone()),
        |brokers, group| {
            Ok(commit_offsets(brokers, group).unwrap_or_else(|failure| Some(failure.to_string())))
        },
    )?;
    plan.groups.iter_mut().zip(rejections).for_each(|(group, rejection)| group.rejection = rejection);
    // No client of a secured cluster works without its user, so one partition must not hold the users up.
    let served = wait_until_served(&mut brokers, &plan, deadline);
    send_restore_items(
        &mut brokers,
        "restoring users, quotas and ACLs",
        RestoreItem::security_of(&plan.source.state),
        Deadline::after(Duration::from_secs(cluster.timeout)),
    )?;
    served?;
    set_restore_time(&bucket, clock::wall_ms())?;
    Ok(report::report(&bucket, &plan, args, grace_ms))
}

/// Reads the new cluster's own backup, which has its defaults.
fn own_backup(bucket: &Bucket) -> Result<ClusterBackup, Failure> {
    let deadline = Deadline::after(IDENTITY_WAIT);
    loop {
        if let Some(new_cluster) = ClusterBackup::read(bucket, &bucket.node_store.cluster_id)? {
            return Ok(new_cluster);
        }
        if !deadline.wait_for_next_poll() {
            return Err(bucket.store_error("the new cluster cannot upload to it; `cluster health` says why"));
        }
    }
}

/// Sets the time from which the grace period counts.
fn set_restore_time(bucket: &Bucket, wall_ms: i64) -> Result<(), Failure> {
    let path = format!("{}/{}", bucket.node_store.cluster_id, layout::RESTORED);
    bucket.execute(&StoreRequest::Put(path, vec![Backup { wall_ms, parts: Vec::new() }.encode()])).map(drop)
}

/// Sends items to the active controller, in steps.
fn send_restore_items(
    brokers: &mut Brokers,
    activity: &str,
    items: Vec<RestoreItem>,
    deadline: Deadline,
) -> Result<(), Failure> {
    let bar = workers::progress_bar(activity, items.len());
    let encode = |item: RestoreItem| serde_json::to_string(&item).expect("an item is plain data");
    let mut items = items.into_iter().map(encode).peekable();
    while let Some(mut chunk) = items.next() {
        let mut count = 1;
        while let Some(next) = items.next_if(|next| chunk.len() + next.len() <= CHUNK_BYTES_MAX) {
            (chunk, count) = (chunk + "," + &next, count + 1);
        }
        let request = UpdateFeaturesRequest::default()
            .with_timeout_ms(CHUNK_TIMEOUT_MS)
            .with_unknown_tagged_field(tags::RESTORE, format!("[{chunk}]").into());
        loop {
            let response: UpdateFeaturesResponse = brokers.client.send(ApiKey::UpdateFeatures, &request)?;
            match ResponseError::try_from_code(response.error_code) {
                None => break,
                Some(error) if error.is_retriable() && deadline.wait_for_next_poll() => {}
                Some(_) => {
                    return Err(Failure::Refused(format!(
                        "{activity}: {}",
                        error_text(response.error_code, response.error_message.as_ref())
                    )));
                }
            }
        }
        bar.inc(count);
    }
    bar.finish_and_clear();
    Ok(())
}

/// Commits a group's offsets, except those that it has committed here. Returns the coordinator's refusal.
fn commit_offsets(brokers: &mut Brokers, group: &GroupPlan) -> Result<Option<String>, Failure> {
    let mut coordinator = Coordinator::new(&group.id);
    let committed_partitions: BTreeSet<_> =
        coordinator.committed(brokers)?.into_iter().map(|(partition, _)| partition).collect();
    let missing_offsets: Vec<_> = group
        .offsets
        .iter()
        .filter(|(partition, ..)| !committed_partitions.contains(partition))
        .cloned()
        .collect();
    for offsets in missing_offsets.chunks(COMMIT_OFFSETS_MAX) {
        match coordinator.commit_with_metadata(brokers, (&StrBytes::default(), -1), offsets)? {
            None => {}
            Some(ResponseError::UnknownMemberId) => {
                return Ok(Some("it already has members; stop them".to_owned()));
            }
            Some(error) => return Ok(Some(error_text(error.code(), None))),
        }
    }
    Ok(None)
}

/// Waits until every partition has a leader that serves it.
fn wait_until_served(brokers: &mut Brokers, plan: &Plan, deadline: Deadline) -> Result<(), Failure> {
    let count = plan.topics.iter().map(|topic| topic.restore_points.len()).sum();
    let bar = workers::progress_bar("waiting for the partitions", count);
    loop {
        let view = StoreView::read(brokers, None)?;
        let served = view
            .partitions
            .keys()
            .filter(|(topic, _)| plan.topics.binary_search_by(|one| one.item.name.cmp(topic)).is_ok())
            .count();
        bar.set_position(served as u64);
        if served >= count {
            bar.finish_and_clear();
            return Ok(());
        }
        if !deadline.wait_for_next_poll() {
            let reasons: String = view.warnings().iter().map(|warning| format!("; {warning}")).collect();
            return Err(Failure::NotInTime(format!(
                "{} partitions are not served yet; everything else is restored; run the command again to \
                 wait for them{reasons}",
                count - served
            )));
        }
    }
}
