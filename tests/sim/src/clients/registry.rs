//! Concurrent writers of the schema registry, and a producer of a topic that validates schema ids. Owned by the `World`.
//!
//! Each writer plans against whatever it has read of `_schemas`, however old that is.
//!
//! Checks (core/docs/safety.md, rule 38): no id is acknowledged for two schemas, and no copy of the topic would reuse one.
//! Versions have no gaps, and no acknowledged one is lost. Only valid batches are appended, in their order.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use chronik_core_metadata::names::SCHEMAS;
use chronik_core_metadata::requests::ControllerRequest;
use chronik_core_registry_state::api::{self, Cluster, Plan};
use chronik_core_registry_state::{State, Unrestricted, validation};
use chronik_core_shard::Event;
use chronik_core_shard::message::{
    Acks, HeaderTrust, ProduceItem, ProduceOutcome, ProduceSlice, Reply, Request,
};
use chronik_core_shard::partition::schema_ids::{AcceptedIds, SchemaCheck};
use chronik_net_codec::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_net_codec::messages::{CreateTopicsRequest, UpdateFeaturesRequest};
use chronik_net_codec::{ErrorCode, tags};
use chronik_tests::topics::str_bytes;
use chronik_wal::records::BatchBuilder;
use rand::Rng;
use serde_json::{Value, json};

use super::requests::fetch_item;
use super::{PendingRequest, Target};
use crate::checks::finish::full_fetch;
use crate::setup::WALL_START_MS;
use crate::world::World;

const VALIDATED: &str = "validated";
/// The subject that only grows, and the one that is deleted again and again.
const KEPT: &str = "validated-value";
const DELETED: &str = "deleted";

const WRITERS: usize = 3;
const CONNECTION: u64 = 21;
const TIMEOUT_MS: u32 = 3_000;
/// Registrations pause for every other period of this length, so that compaction can remove the newest id.
const PERIOD_US: u64 = 3_000_000;

/// A request of this module.
#[derive(Clone, Debug)]
pub enum RegistryRequest {
    SetUp,
    /// A fetch for one of the states, from an offset.
    Read(usize, i64),
    /// A change of a subject, with the API's response.
    Append(&'static str, Value),
    /// A batch, identified by its burst and its position in it.
    Produce {
        place: (u64, usize),
        is_valid: bool,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Registry {
    /// One for each writer, and one for the final read.
    states: [State; WRITERS + 1],
    /// The most advanced state so far.
    newest: State,
    is_fully_read: bool,
    /// The subject and the response of each acknowledged id.
    acknowledged: BTreeMap<i64, (&'static str, Value)>,
    offsets: BTreeMap<(u64, usize), i64>,
}

impl World {
    pub(crate) fn registry_step(&mut self) -> Result<(), String> {
        let Some(target) = self.set_up_registry().and_then(|()| self.partition_target(SCHEMAS, 0)) else {
            return Ok(());
        };
        let writer = self.rng.random_range(0..WRITERS);
        match self.rng.random_range(0..20) {
            0 => self.registry.states[writer] = State::default(),
            1 => return self.check_copy(writer),
            2..5 => self.produce_with_schema_ids(),
            5..11 => self.change_registry(writer, target),
            _ => (0..WRITERS).for_each(|writer| self.read_registry(writer, target)),
        }
        Ok(())
    }

    /// Returns `None` until the registry is on and the topics exist.
    fn set_up_registry(&mut self) -> Option<()> {
        let snapshot = self.random_snapshot()?;
        let create = |name: &str, configs: &[(&str, &str)]| {
            let config = |(name, value): &(&str, &str)| {
                CreatableTopicConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)))
            };
            let topic = CreatableTopic::default()
                .with_name(str_bytes(name).into())
                .with_num_partitions(1)
                .with_replication_factor(self.plan.replication_factor() as i16)
                .with_configs(configs.iter().map(config).collect());
            ControllerRequest::CreateTopics(CreateTopicsRequest::default().with_topics(vec![topic]))
        };
        let request = if !snapshot.registry.is_on() {
            let flag = tags::encode_draining_flag(snapshot.node.0, true);
            ControllerRequest::UpdateFeatures(
                UpdateFeaturesRequest::default().with_unknown_tagged_field(tags::REGISTRY, flag),
                1,
            )
        } else if snapshot.topic(SCHEMAS).is_none() {
            create(
                SCHEMAS,
                &[
                    ("cleanup.policy", "compact"),
                    ("segment.ms", "1000"),
                    ("min.cleanable.dirty.ratio", "0.01"),
                ],
            )
        } else if snapshot.topic(VALIDATED).is_none() {
            create(VALIDATED, &[("confluent.value.schema.validation", "true")])
        } else {
            return Some(());
        };
        let target = self.random_metadata_target().filter(|_| self.rng.random_bool(0.1))?;
        self.send_for_registry(
            target,
            RegistryRequest::SetUp,
            Request::Controller { request: Box::new(request), timeout_ms: TIMEOUT_MS },
        );
        None
    }

    fn send_for_registry(&mut self, target: Target, pending: RegistryRequest, request: Request) {
        self.send_request(
            target,
            Vec::new(),
            CONNECTION,
            PendingRequest::Registry(pending),
            TIMEOUT_MS.into(),
            request,
        );
    }

    fn send_batch(
        &mut self,
        target: Target,
        pending: RegistryRequest,
        records: BytesMut,
        header: HeaderTrust,
    ) {
        let items = vec![ProduceItem { group: target.group, records, header, transaction: None }];
        self.send_for_registry(
            target,
            pending,
            Request::Produce(ProduceSlice { acks: Acks::All, timeout_ms: TIMEOUT_MS, items }),
        );
    }

    fn read_registry(&mut self, reader: usize, target: Target) {
        let offset = self.registry.states[reader].offset();
        let request =
            Request::FetchFrom { slice: full_fetch(fetch_item(target.group, offset)), rack: "".into() };
        self.send_for_registry(target, RegistryRequest::Read(reader, offset), request);
    }

    /// Plans a request, whose body has a new schema and a config.
    fn plan_change(
        &self,
        writer: usize,
        cluster: &str,
        method: &str,
        target: &str,
    ) -> Option<(Value, BytesMut)> {
        let schema = json!({ "type": "int", "number": self.clients.next_call_id }).to_string();
        let body = json!({ "schema": schema, "compatibility": "FULL" }).to_string();
        let mut cluster = Cluster::new(cluster.into(), WALL_START_MS + (self.now_us() / 1_000) as i64);
        cluster.has_copied_topics = &*cluster.id == "copy";
        let request = api::Request::new(method, target, body.as_bytes()).ok()?;
        let Plan { body, change, .. } =
            api::plan(&self.registry.states[writer], &request, &Unrestricted, &cluster).ok()?;
        Some((body.parse().ok()?, change?.batch))
    }

    fn change_registry(&mut self, writer: usize, target: Target) {
        let subject = if self.rng.random_bool(0.4) { KEPT } else { DELETED };
        let (method, path) = match self.registry.states[writer].versions(DELETED).last() {
            _ if (self.now_us() / PERIOD_US).is_multiple_of(2) => {
                ("POST", format!("/subjects/{subject}/versions"))
            }
            Some(last) => ("DELETE", format!("/subjects/{DELETED}?permanent={}", last.is_deleted)),
            None => ("PUT", "/config".to_owned()),
        };
        if let Some((response, batch)) = self.plan_change(writer, "original", method, &path) {
            self.send_batch(target, RegistryRequest::Append(subject, response), batch, HeaderTrust::Registry);
        }
    }

    /// Treats a writer's state as what a restore or a failover has left of the topic.
    fn check_copy(&self, writer: usize) -> Result<(), String> {
        match self
            .plan_change(writer, "copy", "POST", "/subjects/new/versions")
            .and_then(|(response, _)| response["id"].as_i64())
        {
            Some(id) if self.registry.acknowledged.contains_key(&id) => {
                Err(format!("a copy of _schemas would reuse the id {id}"))
            }
            _ => Ok(()),
        }
    }

    fn produce_with_schema_ids(&mut self) {
        let Some(target) = self.partition_target(VALIDATED, 0) else { return };
        let burst = self.clients.next_call_id;
        for position in 0..4 {
            let valid_id =
                self.registry.newest.versions(KEPT).nth(self.rng.random_range(0..3)).map(|one| one.schema.id);
            let valid_id = valid_id.filter(|_| self.rng.random_bool(0.8));
            let value = [&[0][..], &valid_id.unwrap_or(i32::MAX).to_be_bytes()].concat();
            let mut builder = BatchBuilder::new();
            builder.push(WALL_START_MS + (self.now_us() / 1_000) as i64, None, Some(&value));
            let pending = RegistryRequest::Produce { place: (burst, position), is_valid: valid_id.is_some() };
            self.send_batch(target, pending, builder.build().expect("a small batch"), HeaderTrust::Claimed);
        }
    }

    /// Does the work of the registry's thread.
    pub(crate) fn check_schema_ids(&mut self, node: usize, shard: usize, check: SchemaCheck) {
        let mut accepted = AcceptedIds::new(check.rules, Arc::new(true.into()));
        let result = match self.rng.random_bool(0.1) {
            true => Err(ProduceOutcome::rejected(ErrorCode::RequestTimedOut)),
            false => validation::check(&self.registry.newest, &check, &mut accepted)
                .map_err(|rejection| rejection.outcome),
        };
        let event = Event::SchemaIdsChecked(check.finish(result.map(|()| Arc::new(accepted))));
        self.nodes[node].on_peer_connection_event(shard, 0, event, &mut self.rng);
    }

    pub(crate) fn check_registry_response(
        &mut self,
        request: RegistryRequest,
        reply: Reply,
    ) -> Result<(), String> {
        let registry = &mut self.registry;
        match (request, reply) {
            (RegistryRequest::Read(reader, from), Reply::Fetch(outcomes))
                if registry.states[reader].offset() == from =>
            {
                let (state, outcome) = (&mut registry.states[reader], &outcomes[0]);
                state.apply_batches(&outcome.records.concat()).map_err(|error| error.to_string())?;
                if state.skipped_count() > 0 {
                    return Err(format!("_schemas has invalid records: {:?}", state.warnings()));
                }
                if state.offset() > registry.newest.offset() {
                    registry.newest = state.clone();
                }
                registry.is_fully_read |= reader == WRITERS
                    && outcome.error == ErrorCode::None
                    && state.offset() >= outcome.high_watermark.0;
            }
            (RegistryRequest::Append(subject, response), Reply::Produce(outcomes))
                if outcomes[0].error == ErrorCode::None =>
            {
                let earlier = response["id"]
                    .as_i64()
                    .and_then(|id| registry.acknowledged.insert(id, (subject, response)));
                earlier.map_or(Ok(()), |(_, earlier)| Err(format!("a schema got the id of {earlier}")))?;
                self.count("registry changes");
            }
            (RegistryRequest::Produce { place, is_valid }, Reply::Produce(outcomes)) => {
                match outcomes[0].error {
                    ErrorCode::None if !is_valid => {
                        return Err("a batch with an unknown schema id was appended".into());
                    }
                    ErrorCode::None => {
                        registry.offsets.insert(place, outcomes[0].base_offset.0);
                        if !registry
                            .offsets
                            .range((place.0, 0)..(place.0 + 1, 0))
                            .map(|(_, offset)| offset)
                            .is_sorted()
                        {
                            return Err("a batch overtook one that waited for its schema ids".into());
                        }
                        self.count("validated batches");
                    }
                    // The registry is off while the only node that served it is not a member.
                    ErrorCode::InvalidRecord
                        if is_valid && !format!("{outcomes:?}").contains("bind.registry") =>
                    {
                        return Err(format!("a valid batch was rejected: {outcomes:?}"));
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Reads `_schemas` from its start. Returns whether it has been read and checked.
    pub(crate) fn poll_registry_check(&mut self) -> Result<bool, String> {
        if !self.registry.acknowledged.is_empty() && !self.registry.is_fully_read {
            self.partition_target(SCHEMAS, 0)
                .into_iter()
                .for_each(|target| self.read_registry(WRITERS, target));
            return Ok(false);
        }
        let state = &self.registry.states[WRITERS];
        for (id, (_, response)) in
            self.registry.acknowledged.iter().filter(|(_, (subject, _))| *subject == KEPT)
        {
            if !state.uses(*id as i32).any(|one| {
                response["version"] == one.number && response["schema"] == *one.schema.content.text
            }) {
                return Err(format!("an acknowledged schema is lost: {response}"));
            }
        }
        let has_no_gaps = state.versions(KEPT).zip(1..).all(|(version, number)| version.number == number);
        has_no_gaps.then_some(true).ok_or_else(|| "the versions of a subject have a gap".into())
    }
}
