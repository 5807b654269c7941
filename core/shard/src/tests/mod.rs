//! Tests of a whole shard on a simulated disk. Each test sends requests, checks replies, and controls time
//! and crashes.

mod acks;
mod caching;
mod cluster;
mod cluster_rig;
mod compaction;
mod contact;
mod controller;
mod doubt;
mod elections;
mod failover;
mod fetch;
mod fitness;
mod followers;
mod formation;
mod groups;
mod handover;
mod hold;
mod limits;
mod making;
mod membership;
mod memory;
mod offsets;
mod opening;
mod pinned;
mod produce;
mod producers;
mod read_ahead;
mod recency;
mod recycle;
mod renewals;
mod repair;
mod requests;
mod resets;
mod rig;
mod shares;
mod stop;
mod throttle;
mod tiering;
mod topics;
mod upgrade;
mod watermarks;
mod write_behind;

pub(super) use cluster_rig::*;
pub(super) use requests::*;
pub(super) use rig::*;
