//! Blocking requests to the leader of `_schemas` and to the active controller. Each call makes one attempt.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use chronik_core_metadata::names::SCHEMAS;
use chronik_core_metadata::registry::is_usable;
use chronik_core_metadata::snapshot::{Snapshot, TopicView};
use chronik_core_registry_state::{ApiError, Code};
use chronik_core_shard::controller::{ControllerReply, ControllerRequest};
use chronik_core_shard::message::{Reply, Request};
use chronik_core_web::relay::{RelayCall, RelayRequest};
use chronik_net_codec::messages::UpdateFeaturesRequest;
use chronik_net_codec::{ErrorCode, tags};
use uuid::Uuid;

use crate::Shards;
use crate::relayed::{APPEND_TIMEOUT_MS, LogRequest, LogResponse};

/// Time within which another node must respond, in addition to any wait that the request allows.
const TIMEOUT_MS: u32 = 2_000;

/// Interval at which a waiting call checks whether the leader has changed.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Returns `_schemas` with the id of its present history. After a recovery, each node therefore reads it again, and its
/// leader rejects changes that were planned against the earlier history.
pub(crate) fn schemas(snapshot: &Snapshot) -> Option<Arc<TopicView>> {
    let topic = snapshot.topic(SCHEMAS)?;
    Some(Arc::new(TopicView { id: snapshot.registry.log_id(topic.id), ..TopicView::clone(topic) }))
}

pub(crate) struct Log {
    pub(crate) shards: Box<dyn Shards>,
    pub(crate) snapshot: Arc<ArcSwap<Snapshot>>,
}

fn no_controller() -> ApiError {
    Code::NoLeader.error("The active controller does not respond")
}

impl Log {
    fn send_to_controller(&self, request: ControllerRequest, timeout_ms: u32) -> Option<ControllerReply> {
        let ((reply, replies), timeout) =
            (mpsc::channel(), Duration::from_millis((timeout_ms + TIMEOUT_MS).into()));
        self.shards.send_to_first(
            Request::Controller { request: Box::new(request), timeout_ms },
            reply,
            timeout,
        );
        if let Reply::Controller(reply) = replies.recv_timeout(timeout).ok()? { Some(*reply) } else { None }
    }

    /// Records in the metadata whether this node serves the registry, unless that is already there.
    pub(crate) fn announce(&self, is_served: bool) -> Result<(), ApiError> {
        let node = self.snapshot.load().node;
        let is_recorded = || self.snapshot.load().registry.is_served_by(node) == is_served;
        if is_recorded() {
            return Ok(());
        }
        let flag = tags::encode_draining_flag(node.0, is_served);
        let request = UpdateFeaturesRequest::default().with_unknown_tagged_field(tags::REGISTRY, flag);
        self.send_to_controller(ControllerRequest::UpdateFeatures(request, 1), TIMEOUT_MS);
        // An older controller ignores the field, and reports success.
        match is_recorded() || self.snapshot.load().registry.is_on() {
            true => Ok(()),
            false => Err(Code::Unavailable
                .error("The registry starts once every node of the cluster has been upgraded and is up")),
        }
    }

    /// Returns `_schemas`, or `None` if the active controller confirms that it does not exist.
    pub(crate) fn topic(&self) -> Result<Option<Arc<TopicView>>, ApiError> {
        if self.snapshot.load().topic(SCHEMAS).is_none() {
            let reply = self.send_to_controller(ControllerRequest::READ_BARRIER, TIMEOUT_MS);
            let Some(ControllerReply::AutoCreate(_)) = reply else { return Err(no_controller()) };
        }
        match schemas(&self.snapshot.load()) {
            Some(topic) if !is_usable(&topic.overrides, topic.partitions.len()) => Err(Code::Storage
                .error("The topic _schemas must have one partition and the config cleanup.policy=compact")),
            topic => Ok(topic),
        }
    }

    pub(crate) fn create_topic(&self) -> Result<(), ApiError> {
        let request = ControllerRequest::AutoCreate(vec![SCHEMAS.to_owned()]);
        let Some(ControllerReply::AutoCreate(failures)) = self.send_to_controller(request, APPEND_TIMEOUT_MS)
        else {
            return Err(no_controller());
        };
        match failures.first().and_then(|(_, error)| ErrorCode::from_code(error.code())) {
            None => Ok(()),
            Some(ErrorCode::UnknownTopicOrPartition) => Err(Code::NotPermitted.error(
                "The registry is read-only, because a mirror's --topic pattern matches _schemas. If the source has no \
                 such topic, create it with one partition and cleanup.policy=compact",
            )),
            Some(error) => Err(Code::Storage.error(format!("The topic _schemas cannot be created: {}", error.name()))),
        }
    }

    /// Returns a response without an error, or with OFFSET_OUT_OF_RANGE.
    pub(crate) fn call(&self, topic: Uuid, request: LogRequest<'_>) -> Result<LogResponse, ApiError> {
        let response = self.exchange(topic, request)?;
        let failure = |code: Code| {
            Err(code.error(format!("The leader of _schemas has responded with {}", response.error.name())))
        };
        match response.error {
            ErrorCode::None | ErrorCode::OffsetOutOfRange => Ok(response),
            ErrorCode::PolicyViolation => Err(Code::NotPermitted.error(
                "The registry is read-only while _schemas is a mirror topic. Run `chronik-server mirror promote _schemas`",
            )),
            ErrorCode::RequestTimedOut => failure(Code::Timeout),
            ErrorCode::KafkaStorageError | ErrorCode::NotEnoughReplicas => failure(Code::Storage),
            _ => failure(Code::NoLeader),
        }
    }

    fn exchange(&self, topic: Uuid, request: LogRequest<'_>) -> Result<LogResponse, ApiError> {
        let current_leader = || self.snapshot.load().topic(SCHEMAS)?.partition(0)?.leader;
        let no_leader = || Code::NoLeader.error("The topic _schemas has no leader");
        let leader = current_leader().ok_or_else(no_leader)?;
        let failed = |reason: &str| {
            Code::ForwardingFailed.error(format!("Node {} leads _schemas, but {reason}", leader.node))
        };
        let wait_ms = match request {
            LogRequest::Offset(_) => 0,
            LogRequest::Read { wait_ms, .. } => wait_ms,
            LogRequest::Append(_) => APPEND_TIMEOUT_MS,
        };
        let deadline = Instant::now() + Duration::from_millis((wait_ms + TIMEOUT_MS).into());
        let request = RelayRequest::internal(request.encode(topic));
        let (reply, results) = mpsc::channel();
        self.shards.relay(RelayCall { node: leader.node, request, reply });
        loop {
            return match results.recv_timeout(LEADER_CHECK_INTERVAL) {
                Ok(Ok(response)) => {
                    LogResponse::decode(&response).ok_or_else(|| failed("its response is invalid"))
                }
                Ok(Err(reason)) => Err(failed(&reason)),
                Err(mpsc::RecvTimeoutError::Disconnected) => {
                    Err(failed("this node is overloaded or stopping"))
                }
                Err(_) if current_leader() != Some(leader) => Err(no_leader()),
                Err(_) if Instant::now() >= deadline => {
                    Err(Code::Timeout.error("The leader of _schemas does not respond"))
                }
                Err(_) => continue,
            };
        }
    }
}
