//! A randomized simulation. Clients join, sync, heartbeat, leave, commit and crash, while appends stall or
//! fail and the coordinator fails over. Each seed gives a deterministic run.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::super::timers::TimerKey;
use super::*;
use crate::group::classic::{Group, State};

const GROUP: &str = "g";
const CLIENT_COUNT: usize = 5;
const STEP_COUNT: usize = 500;
/// Longer than any timeout of the run: session 10 s, rebalance 60 s, first join 5 min.
const SETTLE_TIME_MS: u64 = 1_000_000;

/// The stage of a client.
#[derive(Clone, Debug, Default)]
enum Stage {
    #[default]
    Unjoined,
    Joining(CallId),
    Joined(JoinGroupResponse),
    Syncing(CallId, i32),
    Stable(i32),
}

#[derive(Default)]
struct Client {
    instance_id: Option<String>,
    member_id: String,
    stage: Stage,
}

struct Simulation {
    harness: Harness,
    random: SmallRng,
    clients: Vec<Client>,
    /// The calls of outstanding commits, by offset. Each commit uses a higher offset.
    commits: BTreeMap<i64, CallId>,
    next_offset: i64,
    acknowledged_offset: i64,
    /// The (generation, member) pairs that leaders have assigned.
    assigned: BTreeSet<(i32, String)>,
    /// The leaders reported to members, by group incarnation and generation. A static member's id may change
    /// within a generation.
    leaders: BTreeMap<(u64, i32), BTreeSet<String>>,
    /// A counter that separates the periods in which generation numbers are unique. It is incremented on a
    /// coordinator failover, and when the group is removed and its generations restart.
    incarnation: u64,
    failover_count: u64,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let client = |index: usize| Client {
            instance_id: (index < 2).then(|| format!("instance{index}")),
            ..Client::default()
        };
        let mut harness = Harness::new();
        harness.is_stalled = true;
        Self {
            harness,
            random: SmallRng::seed_from_u64(seed),
            clients: (0..CLIENT_COUNT).map(client).collect(),
            commits: BTreeMap::new(),
            next_offset: 0,
            acknowledged_offset: -1,
            assigned: BTreeSet::new(),
            leaders: BTreeMap::new(),
            incarnation: 0,
            failover_count: 0,
        }
    }

    fn step(&mut self) {
        match self.random.random_range(0..100) {
            0..55 => {
                let index = self.random.random_range(0..CLIENT_COUNT);
                self.step_client(index);
            }
            55..80 => {
                self.harness.commit_one();
            }
            80..82 if !self.harness.in_flight.is_empty() => {
                // A rejected append is never written, and no later append is in the partition log yet.
                self.harness.fail_one(AppendError::NotEnoughReplicas);
            }
            82..97 => {
                let by_ms = self.random.random_range(0..3_000);
                self.harness.advance(by_ms);
            }
            97 => self.fail_over(),
            _ => {
                let index = self.random.random_range(0..CLIENT_COUNT);
                self.crash(index);
            }
        }
        self.process_responses();
        if !self.harness.coordinator.groups.contains_key(GROUP) {
            self.incarnation += 1;
        }
        check_invariants(&self.harness.coordinator);
        let fetched = self.harness.fetch_offset(GROUP);
        assert!(
            fetched >= self.acknowledged_offset,
            "the acknowledged offset {} was lost",
            self.acknowledged_offset
        );
        // Replaying the whole log is the slow part, so do it only occasionally.
        if self.random.random_bool(0.1) {
            self.check_replay();
        }
    }

    /// Fails over to a new coordinator. The first few appends in flight reach the partition log, but the
    /// waiting clients do not learn that.
    fn fail_over(&mut self) {
        let surviving_count = self.random.random_range(0..=self.harness.in_flight.len());
        for (_, records) in self.harness.in_flight.drain(..surviving_count) {
            self.harness.log.extend(records);
        }
        self.harness.fail_over();
        self.incarnation += 1;
        self.failover_count += 1;
    }

    /// Resets a client's state. A static client keeps its instance id.
    fn crash(&mut self, index: usize) {
        let instance_id = self.clients[index].instance_id.clone();
        self.clients[index] = Client { instance_id, ..Client::default() };
    }

    fn step_client(&mut self, index: usize) {
        let member_id = self.clients[index].member_id.clone();
        match self.clients[index].stage.clone() {
            Stage::Unjoined => {
                let mut body = join_body(GROUP, &member_id);
                body.group_instance_id = self.clients[index].instance_id.as_deref().map(text);
                let version = if self.random.random_bool(0.2) { 3 } else { 9 };
                let version = if body.group_instance_id.is_some() { 9 } else { version };
                let call = self.harness.send(version, RequestKind::JoinGroup(body));
                self.clients[index].stage = Stage::Joining(call);
            }
            Stage::Joined(response) => {
                let members = &response.members;
                let assigned: Vec<_> = members.iter().map(|m| m.member_id.to_string()).collect();
                let bytes: Vec<_> =
                    assigned.iter().map(|id| format!("{} {id}", response.generation_id)).collect();
                let assignments: Vec<_> =
                    assigned.iter().zip(&bytes).map(|(id, bytes)| (id.as_str(), bytes.as_bytes())).collect();
                self.assigned.extend(assigned.iter().map(|id| (response.generation_id, id.clone())));
                let request = sync_request(GROUP, &member_id, response.generation_id, &assignments);
                let call = self.harness.send(5, request);
                self.clients[index].stage = Stage::Syncing(call, response.generation_id);
            }
            Stage::Stable(generation) => self.step_member(index, &member_id, generation),
            Stage::Joining(_) | Stage::Syncing(..) => {}
        }
    }

    fn step_member(&mut self, index: usize, member_id: &str, generation: i32) {
        match self.random.random_range(0..10) {
            0 => {
                self.harness.send(5, leave_request(GROUP, &[(member_id, None)]));
                self.crash(index);
            }
            1..5 => {
                self.next_offset += 1;
                let request = member_commit(GROUP, member_id, generation, self.next_offset);
                let call = self.harness.send(9, request);
                self.commits.insert(self.next_offset, call);
            }
            _ => match self.harness.heartbeat(GROUP, member_id, generation) {
                0 => {}
                27 | 22 => self.clients[index].stage = Stage::Unjoined,
                25 | 82 => self.crash(index),
                other => panic!("unexpected Heartbeat error code {other}"),
            },
        }
    }

    /// Processes the responses that have arrived.
    fn process_responses(&mut self) {
        for index in 0..CLIENT_COUNT {
            match self.clients[index].stage {
                Stage::Joining(call) => {
                    if let Some(response) = self.harness.response_to(call) {
                        self.on_join_response(index, join_response(Some(response)));
                    }
                }
                Stage::Syncing(call, generation) => {
                    if let Some(response) = self.harness.response_to(call) {
                        self.on_sync_response(index, generation, &sync_response(Some(response)));
                    }
                }
                _ => {}
            }
        }
        let responded: Vec<(i64, CallId)> = self
            .commits
            .iter()
            .filter(|(_, call)| self.harness.replies.contains_key(call))
            .map(|(offset, call)| (*offset, *call))
            .collect();
        for (offset, call) in responded {
            self.commits.remove(&offset);
            if commit_code(self.harness.response_to(call)) == 0 {
                self.acknowledged_offset = self.acknowledged_offset.max(offset);
            }
        }
    }

    fn on_join_response(&mut self, index: usize, response: JoinGroupResponse) {
        match response.error_code {
            0 => {
                self.clients[index].member_id = response.member_id.to_string();
                let reported = self.leaders.entry((self.incarnation, response.generation_id)).or_default();
                reported.insert(response.leader.to_string());
                // A static leader may rejoin with a different id, but no other member takes over within a
                // generation.
                let identity =
                    |id: &String| id.strip_prefix("instance").map_or(id.clone(), |id| id[..1].into());
                let identities: BTreeSet<String> = reported.iter().map(identity).collect();
                assert_eq!(identities.len(), 1, "two leaders in a generation: {reported:?}");
                let stage = if response.skip_assignment {
                    Stage::Stable(response.generation_id)
                } else {
                    Stage::Joined(response)
                };
                self.clients[index].stage = stage;
            }
            79 => {
                self.clients[index].member_id = response.member_id.to_string();
                self.clients[index].stage = Stage::Unjoined;
            }
            14 | 15 | 16 | 27 => self.clients[index].stage = Stage::Unjoined,
            25 | 82 => self.crash(index),
            other => panic!("unexpected JoinGroup error code {other}"),
        }
    }

    fn on_sync_response(&mut self, index: usize, generation: i32, response: &SyncGroupResponse) {
        match response.error_code {
            0 => {
                let assignment = std::str::from_utf8(&response.assignment).unwrap();
                let (assigned_generation, member_id) =
                    assignment.split_once(' ').expect("every member must get an assignment");
                let assigned_generation: i32 = assigned_generation.parse().unwrap();
                let is_static = self.clients[index].instance_id.is_some();
                assert_eq!(
                    assigned_generation, generation,
                    "the member got an assignment of another generation"
                );
                assert!(
                    is_static || member_id == self.clients[index].member_id,
                    "the member got another member's assignment"
                );
                assert!(
                    self.assigned.contains(&(assigned_generation, member_id.to_owned())),
                    "no leader sent this assignment"
                );
                self.clients[index].stage = Stage::Stable(generation);
            }
            15 | 16 | 22 | 27 => self.clients[index].stage = Stage::Unjoined,
            25 | 82 => self.crash(index),
            other => panic!("unexpected SyncGroup error code {other}"),
        }
    }

    /// Checks that the committed state matches a replay of the partition log.
    fn check_replay(&mut self) {
        let mut replayed = coordinator(&self.harness.config, 0);
        load(&mut replayed, &self.harness.log);
        let expected: Vec<_> = replayed.committed_offsets().collect();
        assert!(
            self.harness.coordinator.committed_offsets().eq(expected),
            "the state differs from the partition log"
        );
        assert!(self.harness.fetch_offset(GROUP) <= self.next_offset);
    }

    /// Commits everything and advances the clock, then checks that every call has a response and all groups
    /// are empty.
    fn finish(&mut self) {
        self.harness.commit_all();
        self.harness.is_stalled = false;
        self.harness.advance(SETTLE_TIME_MS);
        self.process_responses();
        assert!(
            self.harness.pending_call_versions.is_empty(),
            "calls without a response: {:?}",
            self.harness.pending_call_versions
        );
        if let Some(group) = self.harness.coordinator.groups.get(GROUP) {
            assert_eq!((group.state, group.members.len(), group.pending_members.len()), (State::Empty, 0, 0));
        }
        self.check_replay();
        assert!(self.harness.fetch_offset(GROUP) >= self.acknowledged_offset);
        // A restart gives the same groups and offsets.
        let before: Vec<Record> = self.harness.coordinator.live_records().collect();
        self.harness.fail_over();
        let after: Vec<Record> = self.harness.coordinator.live_records().collect();
        let bytes =
            |records: Vec<Record>| -> Vec<_> { records.into_iter().map(|r| (r.key, r.value)).collect() };
        assert_eq!(bytes(before), bytes(after));
    }
}

/// Checks the invariants of every group.
fn check_invariants(coordinator: &GroupCoordinator) {
    for group in coordinator.groups.values() {
        let is_scheduled = |key| coordinator.timers.is_scheduled(&key);
        let session =
            |member_id: &Name| TimerKey::Session { group: group.id.clone(), member_id: member_id.clone() };
        check_members(group);
        for member in group.members.values() {
            assert!(
                member.is_exempt_from_timeout() || is_scheduled(session(&member.id)),
                "no session timer for {member:?}"
            );
        }
        for member_id in &group.pending_members {
            assert!(is_scheduled(session(member_id)), "no session timer for pending member {member_id}");
        }
        match group.state {
            State::Empty | State::Dead => assert!(group.members.is_empty()),
            State::PreparingRebalance => assert!(is_scheduled(TimerKey::Join(group.id.clone()))),
            State::CompletingRebalance | State::Stable => {
                assert!(!group.members.is_empty());
                let has_sync_timer = is_scheduled(TimerKey::Sync(group.id.clone()));
                assert!(group.pending_sync.is_empty() || has_sync_timer, "no timer for the sync phase");
            }
        }
    }
}

fn check_members(group: &Group) {
    assert!(group.pending_sync.iter().all(|member_id| group.members.contains_key(member_id)));
    assert!(group.pending_members.iter().all(|member_id| !group.members.contains_key(member_id)));
    match &group.leader {
        Some(leader) => assert!(group.members.contains_key(leader), "the leader must be a member"),
        None => assert!(group.members.is_empty(), "a group with members must have a leader"),
    }
    let mut instances = BTreeSet::new();
    for member in group.members.values() {
        if let Some(instance_id) = &member.group_instance_id {
            assert!(instances.insert(instance_id), "an instance id must belong to only one member");
            assert_eq!(group.static_member_id(instance_id), Some(&member.id));
        }
        if group.state == State::Stable {
            assert!(group.protocol.as_deref().is_some_and(|protocol| member.supports(protocol)));
        }
        assert!(group.state == State::CompletingRebalance || member.awaiting_sync.is_none());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn random_clients_never_break_a_group(seed in any::<u64>()) {
        let mut simulation = Simulation::new(seed);
        for _ in 0..STEP_COUNT {
            simulation.step();
        }
        simulation.finish();
    }
}

#[test]
fn the_simulation_covers_rebalances_commits_and_failovers() {
    let (mut generations, mut acknowledged, mut failover_count) = (0, 0, 0);
    for seed in 0..20 {
        let mut simulation = Simulation::new(seed);
        for _ in 0..STEP_COUNT {
            simulation.step();
        }
        generations += simulation.leaders.len();
        acknowledged += usize::from(simulation.acknowledged_offset > 0);
        failover_count += simulation.failover_count;
    }
    assert!(generations > 60, "{generations} generations");
    assert!(acknowledged > 10, "{acknowledged} runs with an acknowledged commit");
    assert!(failover_count > 40, "{failover_count} failovers");
}
