//! Modern groups, which use server-side assignment: consumer groups (KIP-848), share groups (KIP-932) and
//! streams groups (KIP-1071). A [`GroupCoordinator`] hosts them alongside its classic groups, and a group id
//! belongs to at most one group.
//!
//! All three kinds share one state machine. A change of members or topics increments the *group epoch*, and a
//! *target assignment* is computed for that epoch. Each member moves towards its part of the target
//! assignment, one step per heartbeat, and its member epoch then advances to the epoch of the target.
//! Partitions and streams tasks are both called *units* in this module.
//!
//! # Files, in reading order
//! 1. `settings`, `member`, `group`: the state. `reconcile`: one member's next step. `target`, `assignors/`:
//!    the target assignment.
//! 2. `membership`: heartbeat handling. `fast_heartbeat`: the fast path for a stable group. `records`,
//!    `log`: persistence.
//! 3. `consumer`, `patterns`, `classic`, `migration`: consumer groups. `streams`, `topology`: streams groups.
//!    `share`, `share_requests`: share groups.
//! 4. `commits`, `describe`: offsets and admin requests.
//!
//! # Invariants
//! - A partition or active task has at most one owner. It is reassigned only after its owner has confirmed
//!   the revocation or has left the group. Members of share groups own nothing.
//! - All changes from one event are written as one batch. The in-memory state is updated before that batch is
//!   committed, so a response is sent only after all earlier changes are committed (core/docs/safety.md, rule
//!   31).

pub mod assignors;
mod classic;
mod commits;
mod consumer;
mod describe;
mod fast_heartbeat;
mod group;
mod log;
mod member;
mod membership;
mod migration;
mod patterns;
mod re2;
mod reconcile;
mod records;
mod settings;
mod share;
mod share_requests;
mod streams;
mod target;
mod topology;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use chronik_net_codec::modern::{ModernRequest, ModernResponse};
use chronik_net_codec::{ApiError, ErrorCode, Wire};

pub use self::fast_heartbeat::FastHeartbeat;
use self::group::ModernGroup;
pub use self::settings::{
    AutoOffsetReset, DEAD_LETTERS_LEVEL, DeadLetterSettings, Kind, Limits, Settings, ShareSettings,
};
use self::share_requests::ShareCoordinatorRequests;
use super::classic::member::Waiter;
use crate::{AppendToken, GroupCoordinator, GroupResponse, Name};

/// Determines which topics a client is authorized to see.
pub trait TopicVisibility: std::fmt::Debug + Send + Sync {
    /// Whether the client may describe this topic.
    fn sees(&self, topic: &str) -> bool;
}

/// The modern groups of one coordinator.
#[derive(Default)]
pub(crate) struct ModernGroups {
    groups: BTreeMap<Name, Box<ModernGroup>>,
    /// The committed value of each record key of the modern groups.
    committed_records: BTreeMap<Bytes, Bytes>,
    /// The most recent append for any modern group.
    last_append: Option<AppendToken>,
    /// A counter that is incremented on each change of the cluster metadata. A group rechecks its topics if
    /// it last checked them at an older version.
    pub(crate) topics_version: u64,
    share_requests: ShareCoordinatorRequests,
    /// The last group checked by the expiry scan in progress.
    expiry_cursor: Option<Name>,
    /// The group and the text of each subscription pattern that has topic names left to check.
    unfinished_patterns: VecDeque<(Name, Name)>,
    /// The start of the last step in matching them, until the pause after it is scheduled.
    pattern_step_started_ms: Option<u64>,
}

/// The client that sent a request.
pub(crate) struct Sender<'a> {
    pub(crate) waiter: Waiter,
    pub(crate) client_id: &'a str,
    pub(crate) client_host: &'a str,
    /// `None` if the client may see every topic.
    pub(crate) visible_topics: Option<Arc<dyn TopicVisibility>>,
}

impl ModernGroups {
    /// Whether a modern group with this id exists.
    pub(crate) fn contains(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }
}

impl GroupCoordinator {
    /// Handles a request for a consumer, share or streams group.
    pub(crate) fn handle_modern(&mut self, sender: &Sender<'_>, request: &ModernRequest) {
        use {ModernRequest as Request, ModernResponse as Response};
        let waiter = sender.waiter;
        let fast_heartbeat = FastHeartbeat::of(request, sender.client_id, sender.client_host);
        if let Some(response) = fast_heartbeat
            .and_then(|fast_heartbeat| self.try_fast_heartbeat(&fast_heartbeat, self.clock.now_ms))
        {
            return self.reply(waiter, GroupResponse::Modern(response));
        }
        let response = match request {
            Request::ConsumerGroupHeartbeat(heartbeat) => {
                self.consumer_heartbeat(sender, heartbeat).map(Response::ConsumerGroupHeartbeat)
            }
            Request::ShareGroupHeartbeat(heartbeat) => {
                self.share_heartbeat(sender, heartbeat).map(Response::ShareGroupHeartbeat)
            }
            Request::StreamsGroupHeartbeat(heartbeat) => {
                self.streams_heartbeat(sender, heartbeat).map(Response::StreamsGroupHeartbeat)
            }
            Request::ConsumerGroupDescribe(_) => self
                .single_group(Kind::Consumer, request)
                .map(|group| group.describe_consumers(&*self.topics)),
            Request::ShareGroupDescribe(_) => self
                .single_group(Kind::Share, request)
                .map(|group| group.describe_share_members(&*self.topics)),
            Request::StreamsGroupDescribe(requested) => {
                self.single_group(Kind::Streams, request).map(|group| group.describe_streams(requested))
            }
            // Kafka's response without a plugin. Clients send this request only if a heartbeat asks for it.
            Request::StreamsGroupTopologyDescriptionUpdate(_) => Err(ApiError::new(
                ErrorCode::UnsupportedVersion,
                "The broker has no streams group topology description plugin configured.",
            )),
            Request::DescribeShareGroupOffsets(requested) => {
                return self.describe_share_group_offsets(waiter, requested);
            }
            Request::AlterShareGroupOffsets(requested) => {
                match self.alter_share_group_offsets(waiter, requested) {
                    Ok(()) => return,
                    Err(error) => Err(error),
                }
            }
            Request::DeleteShareGroupOffsets(requested) => {
                match self.delete_share_group_offsets(waiter, requested) {
                    Ok(()) => return,
                    Err(error) => Err(error),
                }
            }
            // These requests go to partition leaders, not to the coordinator.
            Request::ShareFetch(_) | Request::ShareAcknowledge(_) => Err(ErrorCode::InvalidRequest.into()),
        };
        let response = response.unwrap_or_else(|error| request.rejected(error));
        self.reply_when_committed(waiter, GroupResponse::Modern(response));
    }

    /// Returns the group that a request refers to. The request handler has already split multi-group
    /// requests, so there is only one.
    fn single_group(&self, kind: Kind, request: &ModernRequest) -> Result<&ModernGroup, ApiError> {
        let id = request.groups().pop().filter(|id| !id.is_empty()).ok_or(ErrorCode::InvalidGroupId)?;
        let group = self.modern.groups.get(&id).filter(|group| group.kind == kind);
        group.map(Box::as_ref).ok_or_else(|| self.not_found(kind, &id))
    }

    /// Returns GROUP_ID_NOT_FOUND with Kafka's exact message, which Kafka's tools match on.
    fn not_found(&self, kind: Kind, id: &str) -> ApiError {
        let reason = match self.modern.contains(id) || self.groups.contains_key(id) {
            true => format!("Group {id} is not a {} group.", kind.name()),
            false => format!("Group {id} not found."),
        };
        ApiError::new(ErrorCode::GroupIdNotFound, reason)
    }
}

/// Returns INVALID_REQUEST with the message `reason` unless `is_ok` is true.
fn require(is_ok: bool, reason: &str) -> Result<(), ApiError> {
    if is_ok { Ok(()) } else { Err(ApiError::new(ErrorCode::InvalidRequest, reason)) }
}

/// Rejects member metadata that is too large for Kafka's coordinator to store.
fn check_metadata_size(value: Option<&impl Wire>) -> Result<(), ApiError> {
    let fits = value.is_none_or(|value| value.to_versioned(0).is_ok_and(|bytes| bytes.len() <= 1 << 20));
    require(fits, "A member's subscription, topology and client tags must not exceed 1 MiB each.")
}

/// Whether a field is present but empty or only whitespace.
fn is_blank(text: Option<&Name>) -> bool {
    text.is_some_and(|text| text.trim().is_empty())
}

#[doc(hidden)]
pub use crate::former::group_modern::*;
