//! Tests of a whole shard on a simulated disk. Each test sends requests, checks replies, and controls time
//! and crashes.

mod acks;
mod caching;
mod cluster;
mod cluster_rig;
mod compaction;
mod controller;
mod creation;
mod elections;
mod failover;
mod fetch;
mod fitness;
mod followers;
mod formation;
mod freshness;
mod full_wal;
mod groups;
mod leader_transfer;
mod limits;
mod membership;
mod memory;
mod offsets;
mod produce;
mod producers;
mod quorum_check;
mod read_ahead;
mod recycle;
mod renewals;
mod repair;
mod requests;
mod resets;
mod rig;
mod sequence_errors;
mod shares;
mod stop;
mod throttle;
mod tiering;
mod topics;
mod transfer_proposals;
mod upgrade;
mod validation;
mod watermarks;
mod write_behind;

pub(super) use cluster_rig::*;
pub(super) use requests::*;
pub(super) use rig::*;
