//! The `/metrics` series for Raft and peer connections. There are a few series per shard or peer node, and
//! none per Raft group.

use std::collections::BTreeMap;

use chronik_raft::driver::DriverCounters;

use super::NodeView;
use super::collector::Families;
use super::inspect::Replies;
use super::prometheus::{Family, add_per_shard, add_per_shard_report, label};
use crate::shard::report::{IncomingReport, LinkReport};

type CounterGetter = fn(&DriverCounters) -> u64;
type PeerConnectionValue = fn(&LinkReport) -> u64;

/// Adds the Raft metrics, summed per shard. One series per Raft group would be too many.
pub(super) fn raft(families: &mut Families, view: &NodeView, replies: &Replies) {
    let counters: [Family<CounterGetter>; 6] = [
        (
            "chronik_raft_elections_total",
            "Elections started on this node because the leader's node became unreachable.",
            |c| c.elections_begun,
        ),
        ("chronik_raft_messages_in_total", "Raft messages from other nodes that were processed.", |c| {
            c.messages_stepped
        }),
        ("chronik_raft_messages_dropped_total", "Raft messages from other nodes that were dropped.", |c| {
            c.dropped_unknown_group + c.dropped_kind + c.dropped_malformed + c.dropped_refused
        }),
        (
            "chronik_raft_appends_throttled_total",
            "Appends from leaders on other nodes that were not fully accepted for lack of memory or WAL \
             space. The leader resends them.",
            |c| c.appends_cut,
        ),
        ("chronik_raft_rests_total", "Times that a Raft group became quiescent.", |c| c.rests),
        ("chronik_raft_wakes_total", "Times that a quiescent Raft group was woken.", |c| c.wakes),
    ];
    for (name, help, counter) in counters {
        families.counter(name, help);
        add_per_shard_report(families, replies, |totals| counter(&totals.raft));
    }
    families.counter(
        "chronik_catch_up_bytes_total",
        "Partition log bytes read from files for lagging followers.",
    );
    add_per_shard(families, view, |metrics| &metrics.catch_up_bytes);
    if let Some(metadata) = super::cluster::metadata_report(replies) {
        let raft = &metadata.raft;
        families
            .gauge("chronik_metadata_log_end_offset", "Index of the last entry in this node's metadata log.")
            .set(vec![], raft.last.0);
        families
            .gauge(
                "chronik_metadata_committed",
                "Index of the last metadata log entry that this node knows to be committed.",
            )
            .set(vec![], raft.commit.0);
        families
            .gauge("chronik_metadata_applied", "Index of the last metadata log entry applied on this node.")
            .set(vec![], raft.applied.0);
        families
            .gauge("chronik_metadata_epoch", "Raft term of the metadata quorum.")
            .set(vec![], raft.term.0);
    }
}

/// Adds the peer connection metrics, per peer node and summed over all shards.
pub(super) fn peer_connections(families: &mut Families, replies: &Replies) {
    let mut by_node: BTreeMap<i32, Vec<&LinkReport>> = BTreeMap::new();
    for link in replies.reports.iter().flat_map(|report| &report.links) {
        by_node.entry(link.node.0).or_default().push(link);
    }
    let gauges: [Family<PeerConnectionValue>; 2] = [
        ("chronik_links_up", "Established connections from this node's shards to the peer node.", |l| {
            u64::from(l.is_up)
        }),
        ("chronik_link_waiting_bytes", "Bytes waiting to be sent to the peer node.", |l| l.waiting.1 as u64),
    ];
    for (name, help, value_of) in gauges {
        families.gauge(name, help);
        for (node, links) in &by_node {
            families.set(label("peer", node), links.iter().map(|link| value_of(link)).sum::<u64>());
        }
    }
    let counters: [Family<PeerConnectionValue>; 3] = [
        ("chronik_link_frames_out_total", "Frames sent to the peer node.", |l| l.sent_frames),
        (
            "chronik_link_frames_dropped_total",
            "Frames for the peer node that were not sent or were lost in transit.",
            |l| l.dropped_frames,
        ),
        ("chronik_link_connections_total", "Connections established to the peer node.", |l| l.connections),
    ];
    for (name, help, value_of) in counters {
        families.counter(name, help);
        for (node, links) in &by_node {
            families.set(label("peer", node), links.iter().map(|link| value_of(link)).sum::<u64>());
        }
    }
    let sum = |value_of: fn(&IncomingReport) -> u64| -> u64 {
        replies.reports.iter().map(|report| value_of(&report.incoming)).sum()
    };
    families
        .counter("chronik_link_frames_in_total", "Frames received from other nodes.")
        .set(vec![], sum(|incoming| incoming.frames));
    families
        .counter(
            "chronik_link_frames_in_dropped_total",
            "Frames from other nodes that were dropped because this node could not use them.",
        )
        .set(vec![], sum(|incoming| incoming.dropped_frames));
    families
        .counter(
            "chronik_link_frames_unsent_total",
            "Frames for other nodes that were dropped because there was no peer connection.",
        )
        .set(vec![], sum(|incoming| incoming.unsent_frames));
}
