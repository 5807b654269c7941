//! What a shard remembers between two fetches of each of its connections. Pure.
//!
//! A fetch takes its connection's state and returns it when the response is complete. State may be lost at any
//! time: the next fetch then reads all its partitions.
//!
//! Invariant: the kept states have at most [`PARTITIONS_MAX`] partitions in total.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use chronik_net::rt::skips::Skips;
use chronik_wal::types::ShardId;

use crate::handlers::data::fetch_session::PARTITIONS_MAX;
use crate::metadata::snapshot::Snapshot;
use crate::shard::clients::FetchWatch;
use crate::shard::message::Isolation;

/// A state starts over once it has this many partitions more than twice those of its largest request.
const STALE_PARTITIONS_MAX: usize = 1_024;

/// A request of a fetch session, with everything that applies to all its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SessionPosition {
    pub(super) id: i32,
    pub(super) epoch: i32,
    pub(super) isolation: Isolation,
    pub(super) acl_version: u64,
}

/// The state of one connection.
#[derive(Debug, Default)]
pub(super) struct ConnectionWatch {
    pub(super) partitions: FetchWatch,
    /// The only request that may skip the idle partitions of its session.
    pub(super) expected_position: Option<SessionPosition>,
    /// The session's slots that were not idle at the last response.
    pub(super) active_slots: Vec<u64>,
    /// Up to two of the shards that own the partitions, which tells whether one owns them all.
    pub(super) owner_shards: Vec<ShardId>,
    /// The record of the waits for further marks.
    pub(super) skips: Skips,
    /// `None` for a Fetch version without racks.
    pub(super) rack: Option<Arc<str>>,
    /// The metadata from which the replicas near the rack were chosen.
    replica_selection_snapshot: Weak<Snapshot>,
    request_partitions_max: usize,
}

/// The states of a shard's connections, by connection id.
#[derive(Debug, Default)]
pub(crate) struct FetchWatches {
    /// `None` while a fetch has the state.
    by_connection: BTreeMap<u64, Option<Box<ConnectionWatch>>>,
    partition_count: usize,
}

impl FetchWatches {
    /// Takes the state for a fetch of `partition_count` partitions.
    pub(super) fn take(
        &mut self,
        connection: u64,
        rack: Option<&str>,
        snapshot: &Arc<Snapshot>,
        partition_count: usize,
    ) -> Box<ConnectionWatch> {
        let cached = self.by_connection.insert(connection, None).flatten();
        self.partition_count -= cached.as_ref().map_or(0, |watch| watch.partitions.partition_count());
        let is_rack_aware =
            rack.is_some_and(|rack| !rack.is_empty()) && snapshot.config.rack_aware_replica_selector;
        let usable = cached.filter(|watch| {
            watch.rack.as_deref() == rack
                && (!is_rack_aware || watch.replica_selection_snapshot.as_ptr() == Arc::as_ptr(snapshot))
                && watch.partitions.partition_count()
                    <= 2 * watch.request_partitions_max + STALE_PARTITIONS_MAX
        });
        let mut watch = usable.unwrap_or_else(|| {
            let (rack, selected_from) = (rack.map(Arc::from), Arc::downgrade(snapshot));
            Box::new(ConnectionWatch {
                rack,
                replica_selection_snapshot: selected_from,
                ..ConnectionWatch::default()
            })
        });
        watch.request_partitions_max = watch.request_partitions_max.max(partition_count);
        watch
    }

    /// Keeps a state, unless its connection has left or the limit is reached.
    pub(super) fn put(&mut self, connection: u64, watch: Box<ConnectionWatch>) {
        let total = self.partition_count + watch.partitions.partition_count();
        if let Some(slot @ None) = self.by_connection.get_mut(&connection).filter(|_| total <= PARTITIONS_MAX)
        {
            (*slot, self.partition_count) = (Some(watch), total);
        }
    }

    /// Drops the state of a connection that closes or moves to another shard.
    pub(crate) fn remove(&mut self, connection: u64) {
        let cached = self.by_connection.remove(&connection).flatten();
        self.partition_count -= cached.map_or(0, |watch| watch.partitions.partition_count());
    }
}
