//! Plans the steps of `cluster restore`, which copies a lost cluster's metadata into this cluster. Pure.
//!
//! A step arrives as JSON in a tagged field of UpdateFeatures, so it needs ALTER permission on the cluster.
//! Its configs are validated like those of any other request.
//!
//! Invariant: a step never replaces anything that this cluster already has. An interrupted restore can
//! therefore be run again, and the users of the new cluster keep their passwords.

use std::collections::BTreeMap;

use chronik_core_config::broker::check_dynamic;
use chronik_core_config::definition::ConfigError;
use chronik_core_config::group::check_group_config;
use chronik_core_config::layers::{BrokerLayers, ConfigMap};
use chronik_core_config::topic::check_topic_config;
use chronik_security::acl::Binding;
use chronik_security::quota::{Entity, Filter, QuotaSet};
use chronik_security::sasl::Credential;
use chronik_wal_format::types::NodeId;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::features::{needs_client_metrics, needs_kafka_4_4};
use super::placer::{Draft, Placer};
use super::{Controller, Plan, REQUEST_PARTITIONS_MAX};
use crate::client_metrics;
use crate::command::{CLIENT_METRICS, Command, ConfigScope, KAFKA_4_4, TIERING, uuid_text};
use crate::names::{CLUSTER_METADATA, check_topic_name, is_internal};
use crate::security::UserKey;
use crate::snapshot::Snapshot;
use crate::state::MetadataState;
use crate::store::{RestoredTopic, StoreChange};

/// Number of producer ids that are skipped, because the lost cluster may have allocated more after its last
/// backup. Its producers may still be running.
pub(crate) const PRODUCER_IDS_SKIPPED: i64 = 1 << 32;

/// The highest term at which a topic may be restored. Terms are Kafka's leader epochs, which have 31 bits.
const TERM_MAX: u64 = 1 << 30;

/// A topic of the lost cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TopicToRestore {
    /// The topic id, which stays the same.
    #[serde(with = "uuid_text")]
    pub id: Uuid,
    /// The topic name.
    pub name: String,
    /// The topic's config overrides.
    pub configs: ConfigMap,
    /// Number of replicas of each partition.
    pub replicas: usize,
    /// The partitions and their objects.
    pub state: RestoredTopic,
}

/// One item of a lost cluster's metadata.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreItem {
    /// The first producer id that the lost cluster had not allocated.
    ProducerIds(i64),
    /// The dynamic configs of all brokers, of one broker, of a group or of a client metrics subscription.
    Configs(ConfigScope, ConfigMap),
    /// A topic.
    Topic(TopicToRestore),
    /// An ACL.
    Acl(Binding),
    /// A user's credentials.
    User(Vec<(UserKey, Credential)>),
    /// The quotas of an entity.
    Quotas(Entity, BTreeMap<String, f64>),
}

impl RestoreItem {
    /// Decodes the items of one step.
    ///
    /// # Errors
    /// If `json` is not an array of items.
    pub fn decode_all(json: &[u8]) -> Result<Vec<Self>, serde_json::Error> {
        serde_json::from_slice(json)
    }

    /// Returns the configs and producer ids of a lost cluster. They must be restored before its topics, whose
    /// retention may depend on them.
    #[must_use]
    pub fn settings_of(state: &MetadataState) -> Vec<Self> {
        let brokers = state.broker_configs.iter().map(|(node, map)| (ConfigScope::Broker(*node), map));
        let groups = state.group_configs.iter().map(|(id, map)| (ConfigScope::Group(id.clone()), map));
        let subscriptions =
            state.subscriptions.iter().map(|(name, map)| (ConfigScope::ClientMetrics(name.clone()), map));
        let all = [(ConfigScope::Cluster, &state.cluster_configs)]
            .into_iter()
            .chain(brokers)
            .chain(groups)
            .chain(subscriptions);
        let configs =
            all.filter(|(_, map)| !map.is_empty()).map(|(scope, map)| Self::Configs(scope, (**map).clone()));
        configs.chain([Self::ProducerIds(state.next_producer_id)]).collect()
    }

    /// Returns the users, quotas and ACLs of a lost cluster.
    #[must_use]
    pub fn security_of(state: &MetadataState) -> Vec<Self> {
        let security = state.security();
        let credentials: Vec<_> =
            security.credentials.iter().map(|(key, one)| (key.clone(), one.clone())).collect();
        let users =
            credentials.chunk_by(|one, next| one.0.user == next.0.user).map(|all| Self::User(all.to_vec()));
        let quotas = security.quotas.describe(&Filter::default()).into_iter();
        let quotas = quotas.map(|(entity, quotas)| Self::Quotas(entity, quotas));
        users.chain(quotas).chain(security.acls.iter().cloned().map(Self::Acl)).collect()
    }
}

impl Controller {
    /// Plans one step. If an item is invalid, nothing is planned and the response says why.
    pub fn plan_restore(&mut self, items: &[RestoreItem], snapshot: &Snapshot) -> Plan<Result<(), String>> {
        let mut draft = self.draft(snapshot);
        let planned = check_step(items, &draft.state).and_then(|()| {
            let mut commands = Vec::new();
            for item in items {
                for command in commands_for(item, &draft, snapshot)? {
                    draft.apply(&command);
                    commands.push(command);
                }
            }
            Ok(commands)
        });
        match planned {
            Ok(commands) => self.finish(commands, Ok(()), Vec::new()),
            Err(reason) => self.finish(Vec::new(), Err(reason), Vec::new()),
        }
    }
}

fn check_step(items: &[RestoreItem], state: &MetadataState) -> Result<(), String> {
    let partitions = |item: &RestoreItem| match item {
        RestoreItem::Topic(topic) => topic.state.partitions.len(),
        _ => 0,
    };
    if state.feature_level(TIERING) == 0 {
        return Err("the cluster has no object store: set store.url on every node".to_owned());
    }
    // One topic is always accepted, because it may have grown beyond the limit with CreatePartitions.
    if items.len() > 1 && items.iter().map(partitions).sum::<usize>() > REQUEST_PARTITIONS_MAX {
        return Err(format!("one request may restore at most {REQUEST_PARTITIONS_MAX} partitions"));
    }
    Ok(())
}

fn commands_for(item: &RestoreItem, draft: &Draft, snapshot: &Snapshot) -> Result<Vec<Command>, String> {
    let commands = unchecked_commands(item, draft, snapshot)?;
    let lacks = |feature, needs: fn(&Command) -> bool| {
        draft.state.feature_level(feature) == 0 && commands.iter().any(needs)
    };
    if lacks(KAFKA_4_4, needs_kafka_4_4) || lacks(CLIENT_METRICS, needs_client_metrics) {
        return Err("the backup can be restored once every node of the cluster has been upgraded and is up"
            .to_owned());
    }
    Ok(commands)
}

fn unchecked_commands(
    item: &RestoreItem,
    draft: &Draft,
    snapshot: &Snapshot,
) -> Result<Vec<Command>, String> {
    let (state, security) = (&draft.state, draft.state.security());
    Ok(match item {
        RestoreItem::ProducerIds(next) => {
            let first = next.saturating_add(PRODUCER_IDS_SKIPPED).min(i64::MAX / 2);
            let command = Command::AllocateProducerIds { node: NodeId(-1), first, count: 1 };
            Vec::from_iter((first >= state.next_producer_id()).then_some(command))
        }
        RestoreItem::Configs(scope, configs) => {
            let changes = new_configs(scope, configs, state, &snapshot.layers)?;
            Vec::from_iter(
                (!changes.is_empty()).then(|| Command::ChangeConfigs { scope: scope.clone(), changes }),
            )
        }
        RestoreItem::Topic(topic) => topic_commands(topic, draft, snapshot)
            .map_err(|reason| format!("topic {}: {reason}", topic.name))?,
        RestoreItem::Acl(binding) if security.acls.contains(binding) => Vec::new(),
        RestoreItem::Acl(binding) => {
            vec![Command::ChangeAcls { removed: Vec::new(), added: vec![binding.clone()] }]
        }
        RestoreItem::User(credentials) if credentials.iter().any(|(key, _)| security.has_user(&key.user)) => {
            Vec::new()
        }
        RestoreItem::User(credentials) => credentials
            .iter()
            .map(|(key, credential)| Command::SetCredential {
                key: key.clone(),
                credential: Some(credential.clone()),
            })
            .collect(),
        RestoreItem::Quotas(entity, _) if security.quotas.contains(entity) => Vec::new(),
        RestoreItem::Quotas(entity, quotas) => {
            let changes: Vec<_> = quotas.iter().map(|(name, limit)| (name.clone(), Some(*limit))).collect();
            QuotaSet::check(entity, &changes)?;
            vec![Command::ChangeQuotas { entity: entity.clone(), changes }]
        }
    })
}

/// Returns the configs that this cluster does not have yet.
fn new_configs(
    scope: &ConfigScope,
    configs: &ConfigMap,
    state: &MetadataState,
    layers: &BrokerLayers,
) -> Result<BTreeMap<String, Option<String>>, String> {
    let current = match scope {
        ConfigScope::Cluster => Some(&**state.cluster_configs()),
        ConfigScope::Broker(node) if state.brokers().contains_key(node) => {
            Some(state.broker_configs_ref(*node))
        }
        ConfigScope::Group(id) => state.group_configs.get(id).map(|configs| &**configs),
        // The configs of a subscription belong together, so an existing one is not extended.
        ConfigScope::ClientMetrics(name) if !state.subscriptions.contains_key(name) => {
            client_metrics::check_new(name, state.subscriptions.len()).map_err(|reason| reason.message)?;
            None
        }
        ConfigScope::Broker(_) | ConfigScope::Topic(_) | ConfigScope::ClientMetrics(_) => {
            return Ok(BTreeMap::new());
        }
    };
    let check = |(name, value): (&String, &String)| {
        let value = match scope {
            ConfigScope::Group(_) => {
                check_group_config(name, value, layers).map_err(|reason| reason.to_string())
            }
            ConfigScope::ClientMetrics(_) => {
                client_metrics::check(name, value).map_err(|reason| reason.message)
            }
            _ => check_dynamic(name, value, *scope == ConfigScope::Cluster)
                .map_err(|reason| reason.to_string()),
        };
        Ok((name.clone(), Some(value?)))
    };
    configs.iter().filter(|(name, _)| current.is_none_or(|set| !set.contains_key(*name))).map(check).collect()
}

fn topic_commands(
    topic: &TopicToRestore,
    draft: &Draft,
    snapshot: &Snapshot,
) -> Result<Vec<Command>, String> {
    let (TopicToRestore { id, name, .. }, state) = (topic, &draft.state);
    let source =
        |topic: &RestoredTopic| topic.origins.last().map(|last| (last.cluster.clone(), last.is_owned));
    match state.store().restored.get(id) {
        Some(restored_topic) if source(restored_topic) == source(&topic.state) => return Ok(Vec::new()),
        Some(_) => return Err("it was already restored, with another --from or --take-over".to_owned()),
        // Its directory would be deleted, with the objects that are uploaded from now on.
        None if state.store().deleted.contains_key(id) => {
            return Err("it was restored and then deleted; restore into a new cluster".to_owned());
        }
        None => {}
    }
    if state.topic(name).or(state.topic_by_id(id)).is_some() || state.colliding_topic(name).is_some() {
        return Err("this cluster already has a topic of that name; delete it first".to_owned());
    }
    check_topic_name(name).map_err(|error| error.to_string())?;
    let is_cluster_id = |text: &str| {
        (1..=64).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let RestoredTopic { origins, partitions } = &topic.state;
    let is_valid =
        origins.iter().all(|one| is_cluster_id(&one.cluster) && (1..TERM_MAX).contains(&one.below_term.0))
            && !origins.is_empty()
            && !partitions.is_empty()
            && topic.replicas > 0;
    if !is_valid || id.is_nil() || is_internal(name) || name == CLUSTER_METADATA {
        return Err("its description is invalid".to_owned());
    }
    let check = |(name, value): (&String, &String)| Ok((name.clone(), check_topic_config(name, value)?));
    let configs = topic
        .configs
        .iter()
        .map(check)
        .collect::<Result<_, ConfigError>>()
        .map_err(|reason| reason.to_string())?;
    let assignments =
        Placer::new(draft, snapshot, None).assign_automatically(partitions.len(), topic.replicas);
    Ok(vec![
        Command::ChangeStore { change: StoreChange::Restored { id: *id, topic: topic.state.clone() } },
        Command::CreateTopic {
            id: *id,
            name: name.clone(),
            configs,
            partitions: assignments.map_err(|error| error.message)?,
        },
    ])
}

#[cfg(test)]
mod tests;
