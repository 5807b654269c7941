//! `cluster restore`: fills an empty cluster from the directory that a lost cluster has left in the store.
//!
//! ```text
//! source.rs   finds the lost cluster, and reads its backups of metadata and offsets
//! plan.rs     finds the records of each partition
//! this file   sends the plan to the cluster
//! report.rs   the output
//! ```
//! No record is downloaded here. Tiered partitions keep their objects where they are, and the leaders of
//! compacted partitions copy theirs to disk.
//!
//! ORDER: broker configs, topics, offsets, and then users and ACLs, which may restrict this command's own user.
//!
//! Invariant: every step skips what the cluster already has, so an interrupted restore can be run again.

mod plan;
mod report;
mod source;

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_core_cli::cluster_command::view::View;
use chronik_core_cli::cluster_command::{Failure, Outcome, access};
use chronik_core_cli::store_view::StoreView;
use chronik_net::codec::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use chronik_net::codec::{ApiKey, StrBytes, tags};
use chronik_net_client::brokers::Brokers;
use chronik_net_client::client::Deadline;
use chronik_net_client::coordinator::Coordinator;
use chronik_net_client::error::said;
use chronik_wal::tiered::{StoreRequest, layout};
use kafka_protocol::ResponseError;

use self::plan::{GroupPlan, Plan};
use self::source::Source;
use super::bucket::{Bucket, store_of};
use super::workers;
use crate::config::cli::{ClusterArgs, RestoreArgs};
use crate::metadata::controller::restore::RestoreItem;

/// Size above which a step takes no further items. It keeps a step far below the limits of one change.
const STEP_BYTES: usize = 128 << 10;

/// Maximum number of offsets in one commit.
const COMMIT_OFFSETS_MAX: usize = 5_000;

/// Time for which the command waits for a cluster that has just started to reach its store.
const IDENTITY_WAIT: Duration = Duration::from_secs(10);

/// Time that the active controller has for one step.
const STEP_TIMEOUT_MS: i32 = 30_000;

pub(crate) fn run(cluster: &ClusterArgs, args: &RestoreArgs) -> Result<Outcome, Failure> {
    let access = access::of(&cluster.client)?;
    let mut brokers = Brokers::new(access.clone());
    let (mut stores, started) = (StoreView::read(&mut brokers, Some(&[]))?, Deadline::after(IDENTITY_WAIT));
    while !store_of(&stores)?.is_identified && stores.warnings().is_empty() && started.pause() {
        stores = StoreView::read(&mut brokers, Some(&[]))?;
    }
    if let Some((node, _)) = stores.nodes.iter().find(|(_, store)| store.is_none()) {
        return Err(Failure::Refused(format!(
            "node {node} has no object store: start every node with store.url"
        )));
    }
    let bucket = Bucket::open(&stores, &args.store)?;
    let source = Source::find(&bucket, &args.from)?;
    let view = View::read(&mut brokers.client)?;
    if let Some(other) =
        view.partitions.iter().find(|one| !one.is_internal && source.state.topic(&one.topic).is_none())
    {
        let topic = &other.topic;
        return Err(Failure::Refused(format!(
            "the cluster is not empty: it has the topic {topic}; restore into a new cluster"
        )));
    }
    let mut plan = Plan::new(&bucket, source, view.nodes.len(), args.take_over)?;
    if args.dry_run {
        return Ok(report::report(&bucket, &plan, args));
    }
    let deadline = Deadline::after(Duration::from_secs(cluster.timeout));
    send(&mut brokers, "restoring configs", RestoreItem::settings_of(&plan.source.state), deadline)?;
    let topics = plan.topics.iter().map(|topic| RestoreItem::Topic(topic.item.clone())).collect();
    send(&mut brokers, "creating topics", topics, deadline)?;
    // ORDER: after the topics, so that the old cluster stays untouched if this one rejects them.
    if args.take_over {
        let marker = format!("{}/{}", plan.source.cluster_id, layout::TAKEN_OVER);
        bucket.execute(&StoreRequest::Put(marker, vec![bucket.cluster.cluster_id.clone().into()]))?;
    }
    let refusals = workers::for_each(
        "committing the offsets of groups",
        &plan.groups,
        || Brokers::new(access.clone()),
        commit,
    )?;
    plan.groups.iter_mut().zip(refusals).for_each(|(group, refusal)| group.refusal = refusal);
    wait_until_served(&mut brokers, &plan, deadline)?;
    send(
        &mut brokers,
        "restoring users, quotas and ACLs",
        RestoreItem::security_of(&plan.source.state),
        deadline,
    )?;
    Ok(report::report(&bucket, &plan, args))
}

/// Sends items to the active controller, in steps.
fn send(
    brokers: &mut Brokers,
    activity: &str,
    items: Vec<RestoreItem>,
    deadline: Deadline,
) -> Result<(), Failure> {
    let bar = workers::progress_bar(activity, items.len());
    let encode = |item: RestoreItem| serde_json::to_string(&item).expect("an item is plain data");
    let mut items = items.into_iter().map(encode).peekable();
    while let Some(mut step) = items.next() {
        let mut count = 1;
        while let Some(next) = items.next_if(|next| step.len() + next.len() <= STEP_BYTES) {
            (step, count) = (step + "," + &next, count + 1);
        }
        let request = UpdateFeaturesRequest::default()
            .with_timeout_ms(STEP_TIMEOUT_MS)
            .with_unknown_tagged_field(tags::RESTORE, format!("[{step}]").into());
        loop {
            let response: UpdateFeaturesResponse = brokers.client.ask(ApiKey::UpdateFeatures, &request)?;
            match ResponseError::try_from_code(response.error_code) {
                None => break,
                Some(error) if error.is_retriable() && deadline.pause() => {}
                Some(_) => {
                    return Err(Failure::Refused(format!(
                        "{activity}: {}",
                        said(response.error_code, response.error_message.as_ref())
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
fn commit(brokers: &mut Brokers, group: &GroupPlan) -> Result<Option<String>, Failure> {
    let mut coordinator = Coordinator::new(&group.id);
    let known: BTreeSet<_> =
        coordinator.committed(brokers)?.into_iter().map(|(partition, _)| partition).collect();
    let new: Vec<_> =
        group.offsets.iter().filter(|(partition, ..)| !known.contains(partition)).cloned().collect();
    for offsets in new.chunks(COMMIT_OFFSETS_MAX) {
        match coordinator.commit_with_metadata(brokers, (&StrBytes::default(), -1), offsets)? {
            None => {}
            Some(ResponseError::UnknownMemberId) => {
                return Ok(Some("it already has members; stop them".to_owned()));
            }
            Some(error) => return Ok(Some(said(error.code(), None))),
        }
    }
    Ok(None)
}

/// Waits until every partition has a leader that serves it.
fn wait_until_served(brokers: &mut Brokers, plan: &Plan, deadline: Deadline) -> Result<(), Failure> {
    let count = plan.topics.iter().map(|topic| topic.points.len()).sum();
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
        if !deadline.pause() {
            let reasons: String = view.warnings().iter().map(|warning| format!("; {warning}")).collect();
            return Err(Failure::NotInTime(format!(
                "{} partitions are not served yet, and users and ACLs are not restored; run the command again to continue{reasons}",
                count - served
            )));
        }
    }
}
