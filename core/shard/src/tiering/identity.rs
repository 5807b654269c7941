//! Checks that this node's store is its cluster's store, and that no restored cluster has taken it over. Runs
//! on every shard; the active controller also writes the identity object, once.
//!
//! Invariant: a shard uploads and sweeps only after it has found the identity object. A node that is
//! configured with another bucket, or whose shared directory is not mounted, therefore writes nothing there.

use chronik_core_metadata::command::TIERING_IDENTIFIED;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::tiered::{StoreError, StoreRequest, layout};
use chronik_wal::types::RaftGroupId;

use super::{RETRY_MS, Task};
use crate::context::ShardContext;
use crate::remote::StoreOwner;

/// Interval between checks once the identity object has been found.
const CHECK_EVERY_MS: u64 = 60_000;

/// A request of the check.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Write,
    FindTakeOver,
    FindIdentity,
}

/// The result of the latest check.
#[derive(Debug, Default)]
pub(super) struct Identity {
    is_found: bool,
    /// Why this shard must not write, if the store has answered.
    pub(super) obstacle: Option<&'static str>,
    /// Whether this shard has written the identity object.
    pub(super) is_written: bool,
    /// The time of the next check; `u64::MAX` during one.
    next_at_ms: u64,
}

impl Identity {
    /// Returns whether this shard may upload and sweep.
    pub(super) fn may_write(&self) -> bool {
        self.is_found || is_planted(Bug::UploadsToAnyStore)
    }

    pub(super) fn proceed(&mut self, context: &mut ShardContext) {
        if self.next_at_ms > context.now.mono_ms {
            return;
        }
        match context.snapshot.tiering_level {
            0 => {}
            TIERING_IDENTIFIED.. => self.send(context, Step::FindTakeOver),
            _ if !self.is_written && context.led(RaftGroupId::METADATA).is_ok() => {
                self.send(context, Step::Write)
            }
            _ => {}
        }
    }

    fn send(&mut self, context: &mut ShardContext, step: Step) {
        let request = match step {
            Step::Write => {
                StoreRequest::Put(context.own_path(layout::IDENTITY), vec![layout::IDENTITY_TEXT.into()])
            }
            Step::FindTakeOver => StoreRequest::Head(context.own_path(layout::TAKEN_OVER)),
            Step::FindIdentity => StoreRequest::Head(context.own_path(layout::IDENTITY)),
        };
        self.next_at_ms = u64::MAX;
        context.ask_store(StoreOwner::Task(RaftGroupId::METADATA, Task::Identity(step)), request);
    }

    pub(super) fn request_done(
        &mut self,
        context: &mut ShardContext,
        step: Step,
        result: Result<(), StoreError>,
    ) {
        let now_ms = context.now.mono_ms;
        self.next_at_ms = now_ms + RETRY_MS;
        self.obstacle = match (step, result) {
            (Step::FindTakeOver, Err(StoreError::NotFound)) => return self.send(context, Step::FindIdentity),
            (Step::FindTakeOver, Ok(())) => {
                self.next_at_ms = now_ms + CHECK_EVERY_MS;
                Some("a restored cluster has taken over this cluster's objects; stop this cluster")
            }
            (Step::FindIdentity, Err(StoreError::NotFound)) => Some(
                "this cluster's identity object is not in the store; check that store.url names the same \
                 bucket or shared directory on every node",
            ),
            (Step::FindIdentity, Ok(())) => {
                self.next_at_ms = now_ms + CHECK_EVERY_MS;
                None
            }
            (Step::Write, Ok(())) => {
                (self.is_written, self.next_at_ms) = (true, 0);
                return;
            }
            (_, Err(error)) => {
                return context.store_failed(RaftGroupId::METADATA, "access the store", &error);
            }
        };
        self.is_found = self.obstacle.is_none();
        if let Some(why) = self.obstacle {
            context.store_failed(RaftGroupId::METADATA, "upload", &StoreError::Failed(why.to_owned()));
        }
    }
}
