//! Groups whose work the coordinator assigns: consumer groups (KIP-848), share groups (KIP-932) and streams groups
//! (KIP-1071). Part of a [`GroupCoordinator`], beside its classic groups; a name is that of one group at most.
//!
//! All three kinds are one machine. A change of members or topics raises the *group epoch*; for it a *target* is
//! computed; each member is moved to its part of that by its own heartbeats, and so reaches that epoch.
//!
//! # Files, in reading order
//! 1. `settings`, `member`, `group`: the state. `reconcile`: one member's next step. `target`, `assignors/`.
//! 2. `membership`: what a heartbeat does; `renewal`: one at rest. `records`, `log`: how it becomes durable.
//! 3. `consumer`, `patterns`, `classic`, `migration`; `streams`, `topology`; `share`, `errands`: the kinds.
//! 4. `commits`, `describe`: offsets, and what administrators see.
//!
//! # Invariants
//! - A partition or an active task has one owner at most: it is handed on once its owner has said that it is rid of
//!   it, or is no member any more. Members of share groups own nothing.
//! - What one event changes is one batch. The state runs ahead of the log, and no answer leaves before all that was
//!   decided until then is committed (core/docs/safety.md, rule 31).

pub mod assignors;
mod classic;
mod commits;
mod consumer;
mod describe;
mod errands;
mod group;
mod log;
mod member;
mod membership;
mod migration;
mod patterns;
mod re2;
mod reconcile;
mod records;
mod renewal;
mod settings;
mod share;
mod streams;
mod target;
mod topology;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_net::codec::modern::{ModernRequest, ModernResponse};
use chronik_net::codec::{ErrorCode, Fault, Wire};

pub use self::renewal::Renewal;
pub use self::settings::{Kind, Limits, Settings, ShareSettings, StartAt};

use self::errands::Errands;
use self::group::ModernGroup;
use super::member::Waiter;
use super::{AppendToken, GroupCoordinator, GroupResponse, Name};

/// Which topics a client may know of.
pub trait TopicSight: std::fmt::Debug + Send + Sync {
    /// Whether it may describe this one.
    fn sees(&self, topic: &str) -> bool;
}

/// The modern groups of one coordinator.
#[derive(Default)]
pub(super) struct ModernGroups {
    groups: BTreeMap<Name, Box<ModernGroup>>,
    /// The committed value of each of their keys.
    stored: BTreeMap<Bytes, Bytes>,
    /// The newest append of any of them.
    last_append: Option<AppendToken>,
    /// Counts the changes of the metadata; a group looks at its topics again when it has missed one.
    pub(super) topics_version: u64,
    errands: Errands,
    /// The last group that the running search for expired offsets has looked at.
    expiry_cursor: Option<Name>,
}

/// Who has sent a request.
pub(super) struct Sender<'a> {
    pub(super) waiter: Waiter,
    pub(super) client_id: &'a str,
    pub(super) client_host: &'a str,
    /// None where it sees every topic.
    pub(super) sight: Option<Arc<dyn TopicSight>>,
}

impl ModernGroups {
    /// Whether a group of this name is one of them.
    pub(super) fn has(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }
}

impl GroupCoordinator {
    /// Takes a request of one of the three kinds.
    pub(super) fn handle_modern(&mut self, sender: &Sender<'_>, request: &ModernRequest) {
        use {ModernRequest as Ask, ModernResponse as Answer};
        let waiter = sender.waiter;
        let renewal = Renewal::of(request, sender.client_id, sender.client_host);
        if let Some(response) = renewal.and_then(|renewal| self.renew(&renewal, self.clock.now_ms)) {
            return self.reply(waiter, GroupResponse::Modern(response));
        }
        let response = match request {
            Ask::ConsumerGroupHeartbeat(beat) => {
                self.consumer_heartbeat(sender, beat).map(Answer::ConsumerGroupHeartbeat)
            }
            Ask::ShareGroupHeartbeat(beat) => {
                self.share_heartbeat(sender, beat).map(Answer::ShareGroupHeartbeat)
            }
            Ask::StreamsGroupHeartbeat(beat) => {
                self.streams_heartbeat(sender, beat).map(Answer::StreamsGroupHeartbeat)
            }
            Ask::ConsumerGroupDescribe(_) => {
                self.sole(Kind::Consumer, request).map(|group| group.describe_consumers(&*self.topics))
            }
            Ask::ShareGroupDescribe(_) => {
                self.sole(Kind::Share, request).map(|group| group.describe_sharers(&*self.topics))
            }
            Ask::StreamsGroupDescribe(_) => {
                self.sole(Kind::Streams, request).map(ModernGroup::describe_streams)
            }
            Ask::DescribeShareGroupOffsets(asked) => return self.describe_starts(waiter, asked),
            Ask::AlterShareGroupOffsets(asked) => match self.alter_starts(waiter, asked) {
                Ok(()) => return,
                Err(fault) => Err(fault),
            },
            Ask::DeleteShareGroupOffsets(asked) => match self.delete_starts(waiter, asked) {
                Ok(()) => return,
                Err(fault) => Err(fault),
            },
            // These are for the leaders of partitions.
            Ask::ShareFetch(_) | Ask::ShareAcknowledge(_) => Err(ErrorCode::InvalidRequest.into()),
        };
        let response = response.unwrap_or_else(|fault| request.refused(fault));
        self.reply_when_committed(waiter, GroupResponse::Modern(response));
    }

    /// The group that a request is about: the handler asks for one at a time.
    fn sole(&self, kind: Kind, request: &ModernRequest) -> Result<&ModernGroup, Fault> {
        let id = request.groups().pop().filter(|id| !id.is_empty()).ok_or(ErrorCode::InvalidGroupId)?;
        let group = self.modern.groups.get(&id).filter(|group| group.kind == kind);
        group.map(Box::as_ref).ok_or_else(|| self.not_found(kind, &id))
    }

    /// Kafka's words: its tools look for them.
    fn not_found(&self, kind: Kind, id: &str) -> Fault {
        let why = match self.modern.has(id) || self.groups.contains_key(id) {
            true => format!("Group {id} is not a {} group.", kind.name()),
            false => format!("Group {id} not found."),
        };
        Fault::new(ErrorCode::GroupIdNotFound, why)
    }
}

/// Refuses a request for this reason unless all is well.
fn require(is_well: bool, why: &str) -> Result<(), Fault> {
    if is_well { Ok(()) } else { Err(Fault::new(ErrorCode::InvalidRequest, why)) }
}

/// Refuses what a member says of itself where it is more than Kafka's coordinator would store.
fn require_small(said: Option<&impl Wire>) -> Result<(), Fault> {
    let fits = said.is_none_or(|said| said.to_versioned(0).is_ok_and(|bytes| bytes.len() <= 1 << 20));
    require(fits, "A member's subscription, topology and tags may take 1 MiB each.")
}

/// Whether a field is there and says nothing.
fn is_blank(text: Option<&Name>) -> bool {
    text.is_some_and(|text| text.trim().is_empty())
}
