//! Transaction markers: the partition leader writes a commit or abort marker at the request of the
//! transaction coordinator or of `kafka-transactions.sh abort`.
//!
//! A marker is an ordinary batch, and is acknowledged when its entry is applied. If the coordinator retries
//! while the marker is in flight, the retry waits for the same entry.

use std::collections::BTreeMap;

use chronik_core_coordinator::transaction::ProducerIdAndEpoch;
use chronik_net_codec::ErrorCode;
use chronik_raft::driver::Proposal;
use chronik_wal::batch;
use chronik_wal::entry::EntryKind;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::producer_state::MarkerRejection;
use chronik_wal::types::{NodeId, RaftGroupId};

use super::ClientRequests;
use crate::context::ShardContext;
use crate::message::{Call, MarkerItem, PeerMessage, Reply, TransactionMessage};
use crate::partition::{Partition, Waiter, WaiterKind};

/// The requester of a marker.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MarkerRequester {
    /// The coordinator of the transaction.
    Coordinator {
        /// Its node.
        node: NodeId,
        /// Its partition.
        group: RaftGroupId,
        /// An opaque value to return in the response.
        token: u64,
    },
    /// A client, with the number of its request and the marker's index in that request.
    Client { request: u64, index: usize },
}

#[derive(Debug)]
struct InFlightMarker {
    item: MarkerItem,
    requesters: Vec<MarkerRequester>,
}

/// A client request in which some markers have no outcome yet.
#[derive(Debug)]
struct MarkerRequest {
    call: Call,
    outcomes: Vec<Option<ErrorCode>>,
}

/// The markers in flight.
#[derive(Debug, Default)]
pub(super) struct Markers {
    /// Proposed markers, by partition, producer id and marker number.
    in_flight: BTreeMap<(RaftGroupId, i64, u64), InFlightMarker>,
    requests: BTreeMap<u64, MarkerRequest>,
}

impl ClientRequests {
    /// Handles a client's request to write markers.
    pub(crate) fn write_markers(&mut self, context: &mut ShardContext, call: Call, items: &[MarkerItem]) {
        if self.is_full(context) {
            return context.reply(call, Reply::Unavailable);
        }
        let request = context.allocate_number();
        self.markers.requests.insert(request, MarkerRequest { call, outcomes: vec![None; items.len()] });
        for (index, item) in items.iter().enumerate() {
            self.write_marker(context, *item, MarkerRequester::Client { request, index });
        }
        if items.is_empty() {
            self.markers.requests.remove(&request);
            context.reply(call, Reply::Markers(Vec::new()));
        }
    }

    /// Writes a marker, and answers the requester when it is committed.
    pub(crate) fn write_marker(
        &mut self,
        context: &mut ShardContext,
        item: MarkerItem,
        requester: MarkerRequester,
    ) {
        let (group, producer_id) = (item.group, item.producer.id);
        let producer_range = (group, producer_id, 0)..=(group, producer_id, u64::MAX);
        let mut producer_range = self.markers.in_flight.range_mut(producer_range);
        if let Some((_, in_flight_marker)) =
            producer_range.find(|(_, in_flight_marker)| in_flight_marker.item == item)
        {
            return in_flight_marker.requesters.push(requester);
        }
        // A marker would take an offset of the source. It is needed only if the producer has written here,
        // which means that the topic is promoted and this node's metadata is stale.
        let is_unused = |(partition, _): (&Partition, _)| !partition.producers.is_in_transaction(producer_id);
        if context.is_mirror(group) && context.leader_partition(group).is_ok_and(is_unused) {
            return self.respond_to_marker(context, requester, ErrorCode::None);
        }
        match self.propose_marker(context, item) {
            Ok(_) if is_planted(Bug::MarkerNotAwaited) => {
                self.respond_to_marker(context, requester, ErrorCode::None)
            }
            Ok(number) => {
                let in_flight_marker = InFlightMarker { item, requesters: vec![requester] };
                self.markers.in_flight.insert((group, producer_id, number), in_flight_marker);
            }
            Err(error) => self.respond_to_marker(context, requester, error),
        }
    }

    /// Aborts a producer's earlier transaction if a recovery has lost its marker (core/docs/safety.md, rule 27). Called when
    /// its next transaction has been verified.
    pub(super) fn abort_unended_transaction(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        id: i64,
    ) -> Result<(), ErrorCode> {
        let (partition, _) = context.leader_partition(group)?;
        let Some((epoch, marker)) = partition.producers.missing_marker(id) else { return Ok(()) };
        tracing::warn!(
            topic = &*partition.name.topic,
            partition = partition.name.index,
            producer_id = id,
            "aborting a transaction whose marker was lost, because its producer has begun the next one"
        );
        // With version 2, the verification of that epoch stays valid.
        let item = MarkerItem { group, producer: ProducerIdAndEpoch { id, epoch }, marker, version: 2 };
        self.propose_marker(context, item).map(drop)
    }

    fn propose_marker(&mut self, context: &mut ShardContext, item: MarkerItem) -> Result<u64, ErrorCode> {
        let MarkerItem { group, producer, mut marker, version } = item;
        let (partition, term) = context.leader_partition(group)?;
        let checked = partition.producers.check_marker(producer.id, producer.epoch, marker, version);
        checked.map_err(|rejection| match rejection {
            MarkerRejection::InvalidEpoch => ErrorCode::InvalidProducerEpoch,
            MarkerRejection::CoordinatorFenced => ErrorCode::TransactionCoordinatorFenced,
        })?;
        // The open records are then those of an earlier transaction, which may have been aborted (rule 27).
        marker.commits &= !partition.producers.is_open_before(producer.id, producer.epoch, version);
        let mut data = marker.batch(producer.id, producer.epoch, context.now.wall_ms);
        let is_full =
            !context.has_capacity(data.len() as u64) || context.is_proposal_blocked(group, data.len());
        if is_full || !context.is_serving() {
            return Err(ErrorCode::NotEnoughReplicas);
        }
        let offset = context.driver.log_end_offset(group).unwrap_or_default();
        batch::assign(&mut data, offset, term.leader_epoch());
        let info = batch::peek(&data).map_err(|_| ErrorCode::UnknownServerError)?;
        let proposal = Proposal { kind: EntryKind::Batch, data: data.freeze() };
        let proposed = context.driver.propose(group, proposal);
        let (index, term) = proposed.map_err(|_| ErrorCode::NotLeaderOrFollower)?;
        context.memory.proposed_bytes += info.size_bytes as u64;
        if let Some(partition) = context.partitions.get_mut(&group) {
            partition.producers.propose_marker(&info, marker, version, index, term);
        }
        let number = context.allocate_number();
        context.wait_until_applied(
            group,
            Waiter { index, term, who: WaiterKind::Marker { producer_id: producer.id, number } },
        );
        Ok(number)
    }

    /// Called when a marker is committed or is known to be lost.
    pub(crate) fn on_marker_completed(
        &mut self,
        context: &mut ShardContext,
        (group, producer_id, number): (RaftGroupId, i64, u64),
        is_applied: bool,
    ) {
        let Some(in_flight_marker) = self.markers.in_flight.remove(&(group, producer_id, number)) else {
            return;
        };
        let error = if is_applied { ErrorCode::None } else { ErrorCode::NotLeaderOrFollower };
        in_flight_marker
            .requesters
            .into_iter()
            .for_each(|requester| self.respond_to_marker(context, requester, error));
    }

    fn respond_to_marker(
        &mut self,
        context: &mut ShardContext,
        requester: MarkerRequester,
        error: ErrorCode,
    ) {
        match requester {
            MarkerRequester::Coordinator { node, group, token } => {
                let message = TransactionMessage::Ended { token, error };
                context.send_to_node(node, PeerMessage::Transaction { group, message });
            }
            MarkerRequester::Client { request, index } => {
                let Some(pending) = self.markers.requests.get_mut(&request) else { return };
                pending.outcomes[index] = Some(error);
                let outcomes: Option<Vec<ErrorCode>> = pending.outcomes.iter().copied().collect();
                if let Some(outcomes) = outcomes {
                    let call = pending.call;
                    self.markers.requests.remove(&request);
                    context.reply(call, Reply::Markers(outcomes));
                }
            }
        }
    }
}
