//! Replication for a shard's Raft groups: messages, leadership, ISRs and membership.
//!
//! Reading order: `messages.rs` (messages to and from other nodes), `catch_up.rs` (entries that are only in
//! files), `in_sync.rs`, `membership.rs` (reassignment), `paired_changes.rs`, `removals.rs`, `late_requests.rs`, `log_starts.rs`,
//! `leader_transfer.rs`, `balance.rs`, `throttle.rs`, `congestion.rs`, `rivals.rs`.
//!
//! Requests for the controller are returned to [`super::Shard`].

mod balance;
pub(crate) mod catch_up;
mod congestion;
pub(crate) mod in_sync;
mod late_requests;
pub(crate) mod leader_transfer;
mod log_starts;
pub(crate) mod membership;
mod messages;
mod paired_changes;
mod removals;
mod rivals;
mod throttle;
mod urgency;

use std::sync::Arc;

use chronik_wal::types::RaftGroupId;

use self::balance::LeaderBalancer;
use self::catch_up::CatchUp;
use self::in_sync::IsrChecks;
use self::leader_transfer::LeaderTransfers;
pub(crate) use self::log_starts::LogStarts;
pub(crate) use self::membership::LeaderContact;
use self::membership::Membership;
use self::messages::EarlyMessages;
pub(super) use self::messages::replaced_replicas;
use self::rivals::Rivals;
use self::throttle::Throttle;
pub use self::throttle::{Budget, Budgets};

/// A shard's replication state that is not stored in its partitions.
pub(super) struct Replication {
    transfers: LeaderTransfers,
    balance: LeaderBalancer,
    membership: Membership,
    catch_up: CatchUp,
    in_sync: IsrChecks,
    throttle: Throttle,
    rivals: Rivals,
    early_messages: EarlyMessages,
    /// The highest Raft group id seen in the metadata, on any shard. Ids only increase, so a higher id
    /// belongs to a Raft group that is not known yet.
    newest_group: RaftGroupId,
}

impl Replication {
    /// Creates the state with no operation in progress.
    pub(super) fn new(budgets: Arc<Budgets>, newest_group: RaftGroupId) -> Self {
        Self {
            transfers: LeaderTransfers::default(),
            balance: LeaderBalancer::default(),
            membership: Membership::default(),
            catch_up: CatchUp::default(),
            in_sync: IsrChecks::default(),
            throttle: Throttle::new(budgets),
            rivals: Rivals::default(),
            early_messages: EarlyMessages::new(),
            newest_group,
        }
    }
}
