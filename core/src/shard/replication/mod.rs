//! The replicas of a shard's groups: their messages, who leads, who is in sync, which members a group is to
//! have.
//!
//! Reading order: `messages.rs` (in from other nodes and out to them), `catch_up.rs` (entries that only the
//! files have), `in_sync.rs`, `membership.rs` (towards the placement in the metadata), `leader_transfer.rs`,
//! `balance.rs`, `throttle.rs`.
//!
//! What the controller has to do is returned to [`super::Shard`].

mod balance;
mod catch_up;
mod in_sync;
mod leader_transfer;
mod membership;
mod messages;
mod throttle;

use std::sync::Arc;

use chronik_wal::types::RaftGroupId;

pub(super) use self::messages::gone_among;
pub use self::throttle::Budgets;

use self::balance::Balance;
use self::catch_up::CatchUp;
use self::in_sync::Watch;
use self::leader_transfer::LeaderTransfers;
use self::membership::Membership;
use self::messages::EarlyMessages;
use self::throttle::Throttle;

/// What a shard keeps of its replicas beside their partitions.
pub(super) struct Replication {
    transfers: LeaderTransfers,
    balance: Balance,
    membership: Membership,
    catch_up: CatchUp,
    in_sync: Watch,
    throttle: Throttle,
    early: EarlyMessages,
    /// The newest group that the metadata have named, on whatever shard: ids grow, and those above are still
    /// to come.
    newest_group: RaftGroupId,
}

impl Replication {
    /// Nothing is under way yet.
    pub(super) fn new(budgets: Arc<Budgets>, newest_group: RaftGroupId) -> Self {
        Self {
            transfers: LeaderTransfers::default(),
            balance: Balance::default(),
            membership: Membership::default(),
            catch_up: CatchUp::default(),
            in_sync: Watch::default(),
            throttle: Throttle::new(budgets),
            early: EarlyMessages::new(),
            newest_group,
        }
    }
}
