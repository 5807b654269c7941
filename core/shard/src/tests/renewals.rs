//! Tests of heartbeats in stable consumer groups. These heartbeats ("renewals") are answered between shard
//! steps.

use std::sync::Arc;

use chronik_core_coordinator::modern::FastHeartbeat;
use chronik_core_coordinator::{GroupResponse, RequestKind};
use chronik_net_codec::modern::{ConsumerHeartbeat, ModernRequest, ModernResponse};
use chronik_wal::types::RaftGroupId;

use super::groups::{cluster_with_offsets_topic, request, rig_with_offsets_topic, setup};
use super::*;
use crate::Event;
use crate::message::{Reply, Request};

/// A group is stable after two heartbeat intervals without a change.
const STABLE_MS: u64 = 10_000;
const SESSION_MS: u64 = 45_000;

fn heartbeat(group: &str, member_epoch: i32) -> ModernRequest {
    let joins = member_epoch == 0;
    ModernRequest::ConsumerGroupHeartbeat(ConsumerHeartbeat {
        group_id: group.into(),
        member_id: "a".into(),
        member_epoch,
        rebalance_timeout_ms: if joins { 1_000 } else { -1 },
        topic_names: joins.then(|| vec![TOPIC.into()]),
        owned: joins.then(Vec::new),
        ..Default::default()
    })
}

fn heartbeat_request(partition: RaftGroupId, group: &str, epoch: i32) -> Request {
    request(partition, 1, RequestKind::Modern(Arc::new(heartbeat(group, epoch)), None))
}

fn epoch_in(reply: Reply) -> i32 {
    let Reply::Group(response) = reply else { panic!("{reply:?}") };
    match *response {
        GroupResponse::Modern(ModernResponse::ConsumerGroupHeartbeat(result)) if result.fault.is_none() => {
            result.member_epoch
        }
        other => panic!("{other:?}"),
    }
}

/// Returns whether a heartbeat sent `after_ms` after the shard's last step is answered without a step.
fn try_fast_heartbeat(rig: &mut Rig, partition: RaftGroupId, epoch: i32, after_ms: u64) -> bool {
    let heartbeat = heartbeat("g", epoch);
    let renewal = FastHeartbeat::of(&heartbeat, "client", "/127.0.0.1").unwrap();
    rig.shard.try_fast_heartbeat(partition, &renewal, rig.now.mono_ms + after_ms).is_some()
}

fn stable_group() -> (Rig, RaftGroupId, i32) {
    let (mut rig, partition) = rig_with_offsets_topic(setup());
    let epoch = epoch_in(rig.call(heartbeat_request(partition, "g", 0)));
    rig.advance(STABLE_MS);
    rig.call(heartbeat_request(partition, "g", epoch));
    assert!(try_fast_heartbeat(&mut rig, partition, epoch, 0));
    (rig, partition, epoch)
}

#[test]
fn fast_heartbeats_keep_a_session_alive_and_it_expires_without_them() {
    let (mut rig, partition, epoch) = stable_group();
    for (silent_ms, is_member) in
        [(SESSION_MS - 1_000, true), (SESSION_MS - 1_000, true), (SESSION_MS + 1_000, false)]
    {
        rig.advance(silent_ms);
        assert_eq!(try_fast_heartbeat(&mut rig, partition, epoch, 0), is_member);
    }
}

#[test]
fn pending_append_new_metadata_and_shutdown_each_require_a_step() {
    let changes: [fn(&mut Rig, RaftGroupId); 3] = [
        |rig, partition| {
            rig.hold_wal_writes = true;
            rig.send(heartbeat_request(partition, "other", 0));
        },
        |rig, _| _ = rig.create_topic("another", 1, &[]),
        |rig, _| rig.handle(Event::Stop),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let (mut rig, partition, epoch) = stable_group();
        change(&mut rig, partition);
        rig.run_until_idle();
        assert!(!try_fast_heartbeat(&mut rig, partition, epoch, 0), "{number}");
    }
}

#[test]
fn only_a_leader_with_recent_quorum_contact_serves_fast_heartbeats() {
    let (mut cluster, partition) = cluster_with_offsets_topic();
    let leader = cluster.wait_for_leader(partition);
    let epoch = epoch_in(cluster.call(leader, heartbeat_request(partition, "g", 0)));
    cluster.advance(STABLE_MS);
    assert_eq!(epoch_in(cluster.call(leader, heartbeat_request(partition, "g", epoch))), epoch);
    for node in cluster.node_ids() {
        assert_eq!(try_fast_heartbeat(&mut cluster[node], partition, epoch, 0), node == leader);
    }
    assert!(
        !try_fast_heartbeat(&mut cluster[leader], partition, epoch, 310),
        "a suspended leader has no recent quorum contact"
    );
    cluster.isolate(leader);
    cluster.advance(310);
    assert!(
        !try_fast_heartbeat(&mut cluster[leader], partition, epoch, 0),
        "an isolated leader has no recent quorum contact"
    );
}
