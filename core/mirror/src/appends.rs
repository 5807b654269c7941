//! The appends of one fetcher that the shards have not replied to. Owned by the fetcher's thread.
//!
//! A shard replies once for all partitions of an append. If that takes long, the append becomes *overdue*: its
//! committed partitions continue, and the others are not fetched until the reply arrives.
//!
//! Invariant: the number of overdue appends is bounded. At the limit, the fetcher waits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use chronik_core_shard::message::{
    Acks, HeaderTrust, MirrorQuery, ProduceItem, ProduceSlice, Reply, Request,
};
use chronik_net_codec::ErrorCode;
use chronik_wal::types::{KafkaOffset, RaftGroupId, ShardId, Term};

use super::local::{LocalShards, PendingReply, TIMEOUT_MS};

/// Time that a fetcher waits for its appends before they are overdue.
const OVERDUE_AFTER: Duration = Duration::from_millis(250);

/// The end offset that a partition has committed, or the first error of its batches.
pub(super) type AppendResult = (RaftGroupId, Result<KafkaOffset, ErrorCode>);

/// The batches that one shard is committing.
struct Append {
    /// The partition of each batch, in the order of the request.
    batch_partitions: Vec<RaftGroupId>,
    /// The term and the new end offset of each partition that has no result yet.
    pending_partitions: BTreeMap<RaftGroupId, (Term, KafkaOffset)>,
    reply: PendingReply,
}

impl Append {
    fn finish(&mut self, reply: Reply, results: &mut Vec<AppendResult>) {
        let outcomes = if let Reply::Produce(outcomes) = reply { outcomes } else { Vec::new() };
        for (index, group) in self.batch_partitions.iter().enumerate() {
            let error = outcomes.get(index).map_or(ErrorCode::NotLeaderOrFollower, |outcome| outcome.error);
            if error != ErrorCode::None && self.pending_partitions.remove(group).is_some() {
                results.push((*group, Err(error)));
            }
        }
        results.extend(self.pending_partitions.iter().map(|(group, (_, end))| (*group, Ok(*end))));
    }

    fn take_committed(&mut self, local: &LocalShards, results: &mut Vec<AppendResult>) {
        let queries =
            self.pending_partitions.keys().map(|group| MirrorQuery { group: *group, source_start: None });
        for (group, position) in local.positions(queries) {
            let (term, end) = self.pending_partitions[&group];
            if position.term == term && position.high_watermark >= end {
                self.pending_partitions.remove(&group);
                results.push((group, Ok(end)));
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Appends {
    in_flight: Vec<Append>,
    overdue: Vec<Append>,
}

impl Appends {
    /// Sends each partition's batches to its shard.
    pub(super) fn send(
        &mut self,
        local: &LocalShards,
        partitions: impl Iterator<Item = (RaftGroupId, Term, Vec<BytesMut>)>,
    ) {
        let mut by_shard: BTreeMap<ShardId, (Vec<ProduceItem>, BTreeMap<_, _>)> = BTreeMap::new();
        for (group, term, batches) in partitions {
            let Some(last) = batches.last() else { continue };
            let end = chronik_wal::batch::peek(last).expect("a converted batch").next_offset();
            let (items, pending_partitions) = by_shard.entry(local.owning_shard(group)).or_default();
            pending_partitions.insert(group, (term, end));
            items.extend(batches.into_iter().map(|records| ProduceItem {
                group,
                records,
                header: HeaderTrust::Mirrored(term),
                transaction: None,
            }));
        }
        for (shard, (items, pending_partitions)) in by_shard {
            let batches = items.iter().map(|item| item.group).collect();
            let request = Request::Produce(ProduceSlice { acks: Acks::All, timeout_ms: TIMEOUT_MS, items });
            self.in_flight.push(Append {
                batch_partitions: batches,
                pending_partitions,
                reply: local.send(shard, request),
            });
        }
    }

    /// Returns the partitions that must not be fetched now.
    pub(super) fn overdue_partitions(&self) -> BTreeSet<RaftGroupId> {
        self.overdue.iter().flat_map(|append| append.pending_partitions.keys().copied()).collect()
    }

    /// Waits until each append in flight has its reply or is overdue.
    pub(super) fn wait_until_overdue(&mut self, local: &LocalShards) -> Vec<AppendResult> {
        let (mut results, deadline) = (Vec::new(), Instant::now() + OVERDUE_AFTER);
        self.overdue.retain_mut(|append| {
            append.reply.poll().map(|reply| append.finish(reply, &mut results)).is_none()
        });
        for mut append in std::mem::take(&mut self.in_flight) {
            // A fetch overlaps a commit, so a delayed partition is in two appends.
            let reply = match self.overdue.len() < 2 * local.shards.len() {
                true => append.reply.wait_until(deadline),
                false => Some(append.reply.wait()),
            };
            match reply {
                Some(reply) => append.finish(reply, &mut results),
                None => {
                    append.take_committed(local, &mut results);
                    self.overdue.push(append);
                }
            }
        }
        results
    }

    /// Waits for every reply.
    pub(super) fn wait_for_all(&mut self) -> Vec<AppendResult> {
        let mut results = Vec::new();
        for mut append in self.overdue.drain(..).chain(self.in_flight.drain(..)) {
            append.finish(append.reply.wait(), &mut results);
        }
        results
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use arc_swap::ArcSwap;
    use chronik_wal::records::BatchBuilder;
    use chronik_wal::types::NodeId;

    use super::*;
    use crate::local::ShardSender;
    use chronik_core_config::layers::ConfigMap;
    use chronik_core_metadata::snapshot::SnapshotBuilder;
    use chronik_core_shard::message::{MirrorPosition, ProduceOutcome};

    impl ShardSender for mpsc::Sender<mpsc::Sender<Reply>> {
        fn send(&self, _: Request, reply: mpsc::Sender<Reply>, _: Duration) {
            mpsc::Sender::send(self, reply).unwrap();
        }
    }

    #[test]
    fn a_partition_that_cannot_commit_delays_no_other() {
        let (sender, requests) = mpsc::channel::<mpsc::Sender<Reply>>();
        let snapshot = SnapshotBuilder::new(NodeId(1), 1, ConfigMap::new()).current().clone();
        let snapshot = Arc::new(ArcSwap::from_pointee(snapshot));
        let local = LocalShards::new(vec![Box::new(sender)], snapshot, 0);
        let next_reply_sender = move || requests.recv().unwrap();
        let groups @ [committed, stuck, re_elected] = [1, 2, 3].map(RaftGroupId);
        let batch = || {
            let mut builder = BatchBuilder::new();
            builder.push(0, None, Some(b"value"));
            builder.build().unwrap()
        };
        let mut appends = Appends::default();
        appends.send(&local, groups.into_iter().map(|group| (group, Term(1), vec![batch()])));
        let produce_reply_sender = next_reply_sender();
        let shard = std::thread::spawn(move || {
            let positions = [(1, 1), (1, 0), (2, 1)].map(|(term, high_watermark)| {
                let [log_start, high_watermark, log_end] = [0, high_watermark, 1].map(KafkaOffset);
                Some(MirrorPosition { term: Term(term), log_start, high_watermark, log_end })
            });
            next_reply_sender().send(Reply::MirrorPositions(positions.into())).unwrap();
        });
        assert_eq!(appends.wait_until_overdue(&local), [(committed, Ok(KafkaOffset(1)))]);
        shard.join().unwrap();
        assert_eq!(appends.wait_until_overdue(&local), []);
        assert_eq!(appends.overdue_partitions(), [stuck, re_elected].into());

        let errors = [ErrorCode::None, ErrorCode::RequestTimedOut, ErrorCode::NotLeaderOrFollower];
        produce_reply_sender.send(Reply::Produce(errors.map(ProduceOutcome::rejected).into())).unwrap();
        assert_eq!(
            appends.wait_until_overdue(&local),
            [(stuck, Err(errors[1])), (re_elected, Err(errors[2]))]
        );
        assert!(appends.overdue_partitions().is_empty());
    }
}
