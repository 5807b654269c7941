//! Requests from the mirror threads to this node's shards. Each call blocks its thread, up to a timeout.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bytes::Bytes;
use chronik_core_metadata::controller::mirrors::MirrorRequest;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_shard::controller::{ControllerReply, ControllerRequest};
use chronik_core_shard::message::{
    FetchItem, FetchSlice, Isolation, MirrorPosition, MirrorQuery, Reply, Request,
};
use chronik_net_client::error::error_text;
use chronik_net_codec::messages::UpdateFeaturesRequest;
use chronik_net_codec::{ErrorCode, tags};
use chronik_wal::identity::shard_of;
use chronik_wal::types::{KafkaOffset, LeaderEpoch, RaftGroupId, ShardId};

use super::FetchBudget;

/// Timeout of a request within the cluster.
pub(super) const TIMEOUT_MS: u32 = 10_000;

/// Time to wait for a shard's reply. Shards reply sooner, because every request has a deadline.
const REPLY_TIMEOUT: Duration = Duration::from_secs(40);

/// Passes requests to one shard.
pub trait ShardSender: Send + Sync {
    /// Queues a request, and waits up to `timeout` for space in the queue. Drops `reply` if it gives up.
    fn send(&self, request: Request, reply: mpsc::Sender<Reply>, timeout: Duration);
}

/// The shards of this node.
pub struct LocalShards {
    pub(crate) shards: Vec<Box<dyn ShardSender>>,
    pub(crate) snapshot: Arc<ArcSwap<Snapshot>>,
    pub(crate) budget: FetchBudget,
}

/// A request whose reply has not been taken yet.
pub(super) struct PendingReply(mpsc::Receiver<Reply>);

impl PendingReply {
    pub(super) fn wait(&self) -> Reply {
        self.0.recv_timeout(REPLY_TIMEOUT).unwrap_or(Reply::Unavailable)
    }

    /// Returns the reply if it has arrived.
    pub(super) fn poll(&self) -> Option<Reply> {
        self.wait_until(Instant::now())
    }

    pub(super) fn wait_until(&self, deadline: Instant) -> Option<Reply> {
        match self.0.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Err(mpsc::RecvTimeoutError::Timeout) => None,
            reply => Some(reply.unwrap_or(Reply::Unavailable)),
        }
    }
}

impl LocalShards {
    /// Creates the handle from one sender per shard. All fetchers together hold at most `fetch_bytes`.
    #[must_use]
    pub fn new(
        shards: Vec<Box<dyn ShardSender>>,
        snapshot: Arc<ArcSwap<Snapshot>>,
        fetch_bytes: usize,
    ) -> Self {
        Self { shards, snapshot, budget: FetchBudget::new(fetch_bytes) }
    }

    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.load_full()
    }

    pub(super) fn owning_shard(&self, group: RaftGroupId) -> ShardId {
        shard_of(group, self.shards.len() as u16)
    }

    /// Sends a request. Requests of one thread reach a shard in order.
    pub(super) fn send(&self, shard: ShardId, request: Request) -> PendingReply {
        let (sender, receiver) = mpsc::channel();
        self.shards[usize::from(shard.0)].send(request, sender, REPLY_TIMEOUT);
        PendingReply(receiver)
    }

    /// Returns the positions of those partitions that this node leads.
    pub(super) fn positions(
        &self,
        queries: impl Iterator<Item = MirrorQuery>,
    ) -> BTreeMap<RaftGroupId, MirrorPosition> {
        let mut by_shard: BTreeMap<ShardId, Vec<MirrorQuery>> = BTreeMap::new();
        queries.for_each(|query| by_shard.entry(self.owning_shard(query.group)).or_default().push(query));
        let mut found = BTreeMap::new();
        for (shard, queries) in by_shard {
            if let Reply::MirrorPositions(positions) =
                self.send(shard, Request::MirrorPositions(queries.clone())).wait()
            {
                found
                    .extend(queries.iter().zip(positions).filter_map(|(query, at)| Some((query.group, at?))));
            }
        }
        found
    }

    /// Starts to read whole batches from `offset` on: at least one if there is any, and otherwise up to `max_bytes`.
    /// Pass the reply to [`records_in`].
    pub(super) fn start_read(&self, group: RaftGroupId, offset: KafkaOffset, max_bytes: u32) -> PendingReply {
        let unknown = LeaderEpoch::UNKNOWN;
        let slice = FetchSlice {
            min_bytes: 1,
            max_bytes,
            max_wait_ms: TIMEOUT_MS,
            isolation: Isolation::ReadUncommitted,
            items: vec![FetchItem {
                group,
                offset,
                max_bytes,
                current_epoch: unknown,
                last_fetched_epoch: unknown,
            }],
            elsewhere: None,
        };
        // This form of the request never waits at a gap at the end of the log.
        self.send(self.owning_shard(group), Request::FetchFrom { slice, rack: "".into() })
    }

    pub(super) fn send_to_controller(&self, request: ControllerRequest) -> Option<ControllerReply> {
        let request = Request::Controller { request: Box::new(request), timeout_ms: TIMEOUT_MS };
        match self.send(ShardId(0), request).wait() {
            Reply::Controller(reply) => Some(*reply),
            _ => None,
        }
    }

    /// Returns a snapshot with every change that was committed before this call, or `None` if the active
    /// controller cannot be reached.
    pub(super) fn caught_up_snapshot(&self) -> Option<Arc<Snapshot>> {
        let reply = self.send_to_controller(ControllerRequest::READ_BARRIER)?;
        matches!(reply, ControllerReply::AutoCreate(_)).then(|| self.snapshot())
    }

    /// Changes the mirrors' metadata.
    pub(super) fn change_mirrors(&self, request: &MirrorRequest) -> Result<(), String> {
        match self
            .send_to_controller(ControllerRequest::UpdateFeatures(to_update_features_request(request), 1))
        {
            Some(ControllerReply::UpdateFeatures(response)) => {
                match (response.error_code, response.error_message) {
                    (0, _) => Ok(()),
                    (_, Some(message)) => Err(message.to_string()),
                    (code, None) => Err(error_text(code, None)),
                }
            }
            _ => Err("the active controller does not respond".to_owned()),
        }
    }
}

/// Returns the batches in the reply to [`LocalShards::start_read`].
pub(super) fn records_in(reply: Reply) -> Result<Vec<Bytes>, ErrorCode> {
    let Reply::Fetch(mut outcomes) = reply else { return Err(ErrorCode::NotLeaderOrFollower) };
    match outcomes.pop().ok_or(ErrorCode::UnknownServerError)? {
        outcome if outcome.error == ErrorCode::None => Ok(outcome.records),
        outcome => Err(outcome.error),
    }
}

/// Returns the Kafka request that carries a change to the mirrors.
pub(crate) fn to_update_features_request(request: &MirrorRequest) -> UpdateFeaturesRequest {
    let json = serde_json::to_vec(request).expect("a request is plain data");
    UpdateFeaturesRequest::default()
        .with_timeout_ms(TIMEOUT_MS.cast_signed())
        .with_unknown_tagged_field(tags::MIRROR, json.into())
}
