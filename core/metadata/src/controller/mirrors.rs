//! Plans the changes to mirrors. Pure; part of the controller.
//!
//! A request arrives as JSON in a tagged field of UpdateFeatures, so it needs ALTER permission on the cluster.
//! It comes from a `mirror` command or from a node's mirror threads.
//!
//! Invariants: a request takes effect as a whole or not at all. Only a topic that is created here becomes a
//! mirror, and no request changes the state of a promoted topic.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_config::definition::ConfigError;
use chronik_core_config::layers::ConfigMap;
use chronik_core_config::tiering;
use chronik_core_config::topic::{check_consistency, check_topic_config};
use chronik_security::acl::Binding;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::acls::{self, BINDINGS_MAX};
use super::placer::{Draft, Placer};
use super::{Controller, Plan, PlanContext, REQUEST_PARTITIONS_MAX};
use crate::command::{Command, ConfigScope, MIRRORS};
use crate::mirror::{MirrorChange, MirrorTopic, Phase, SourceSettings, TopicId, compile, is_reserved};
use crate::names::check_topic_name;
use crate::state::{MetadataState, Topic};

/// Maximum number of sources.
pub const SOURCES_MAX: usize = 16;

/// A topic as its source has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceTopic {
    /// The topic name.
    pub name: String,
    /// The topic's id at the source.
    pub id: TopicId,
    /// Number of partitions.
    pub partitions: usize,
    /// The configs that are copied.
    pub configs: ConfigMap,
    /// See [`MirrorTopic::starts`].
    pub starts: Vec<i64>,
}

/// A change to the mirrors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum MirrorRequest {
    /// Adds patterns to a source, and sets its options.
    Start { source: String, link: SourceSettings },
    /// Stops copying new topics, group offsets and ACLs from a source.
    Close { source: String },
    /// Forgets a source whose topics are all promoted or deleted.
    Stop { source: String },
    /// Creates or updates mirror topics. `is_last` marks the end of a search.
    Follow { source: String, revision: u64, topics: Vec<SourceTopic>, is_last: bool },
    /// Copies the ACLs that a source has now.
    Acls { source: String, bindings: BTreeSet<Binding> },
    /// Pauses, resumes or drains topics.
    Enter { topics: Vec<TopicId>, phase: Phase },
    /// Opens topics for writes, each with the ends of its partitions. Unless forced, they must be draining.
    Promote { topics: Vec<(TopicId, Vec<i64>)>, is_forced: bool },
    /// Stops copying a topic because of its source.
    Fail { topic: TopicId, why: String },
    /// Sets [`MirrorTopic::may_lack_tombstones`].
    FellBehind { topic: TopicId },
    /// Replaces a source's patterns and options, unless they have changed since the revision in `link`.
    Alter { source: String, link: SourceSettings },
}

impl Controller {
    /// Plans the [`MirrorRequest`] in `json`. `check_supported` means that every node is known to support mirrors.
    pub fn plan_mirrors(
        &mut self,
        json: &[u8],
        is_supported: bool,
        context: &mut PlanContext<'_>,
    ) -> Plan<Result<(), String>> {
        if self.is_retry(context) {
            return self.finish(Vec::new(), Ok(()), Vec::new());
        }
        let mut draft = self.draft(context.snapshot);
        let request =
            serde_json::from_slice(json).map_err(|error| format!("the request cannot be decoded: {error}"));
        match request.and_then(|request| commands_for(&request, is_supported, &mut draft, context)) {
            Ok(commands) => self.finish_request(commands, Ok(()), Vec::new(), context.request),
            Err(reason) => self.finish(Vec::new(), Err(reason), Vec::new()),
        }
    }
}

fn commands_for(
    request: &MirrorRequest,
    is_supported: bool,
    draft: &mut Draft,
    context: &mut PlanContext<'_>,
) -> Result<Vec<Command>, String> {
    let state = &draft.state;
    match request {
        MirrorRequest::Start { source, link: settings } => start(state, source, settings, is_supported),
        MirrorRequest::Alter { source, link: settings } => alter(state, source, settings),
        MirrorRequest::Close { source } => {
            let SourceSettings { cluster_id, rate, revision, mut groups, .. } =
                source_settings(state, source)?.clone();
            // A topic that was found during the promotion still needs its offsets.
            if state.mirrors().topics_of(source).all(|(_, one)| one.phase == Phase::Promoted) {
                groups.clear();
            }
            Ok(vec![set_source_command(
                source,
                Some(SourceSettings {
                    cluster_id,
                    rate,
                    groups,
                    revision: revision + 1,
                    ..SourceSettings::default()
                }),
            )])
        }
        MirrorRequest::Stop { source } => {
            source_settings(state, source)?;
            let mut mirrors =
                state.mirrors().topics_of(source).filter(|(_, one)| one.phase != Phase::Promoted);
            match mirrors.find_map(|(id, _)| state.topic_by_id(id)) {
                Some(topic) => {
                    Err(format!("topic {} still mirrors {source}: promote or delete it first", topic.name))
                }
                None => Ok(vec![set_source_command(source, None)]),
            }
        }
        MirrorRequest::Follow { source, revision, topics, is_last } => {
            let settings = source_settings(state, source)?.clone();
            if settings.revision != *revision {
                return Err(format!("the settings of source {source} have changed"));
            }
            let mut commands = create_or_update_topics(draft, source, topics, context)?;
            if *is_last && settings.from_latest {
                commands.push(set_source_command(
                    source,
                    Some(SourceSettings { from_latest: false, ..settings }),
                ));
            }
            Ok(commands)
        }
        MirrorRequest::Acls { source, bindings } => copy_acls(state, source, bindings),
        MirrorRequest::Enter { topics, phase } => {
            update_mirror_topics(state, topics, |_, _, topic| match phase {
                _ if topic.phase == Phase::Promoted => Err("is already promoted".to_owned()),
                Phase::Draining if topic.phase == Phase::Failed => Err("has failed".to_owned()),
                Phase::Failed | Phase::Promoted => Err(format!("cannot be set to {}", phase.name())),
                _ => Ok(MirrorTopic { phase: *phase, failure: None, ..topic }),
            })
        }
        MirrorRequest::Promote { topics, is_forced } => {
            let ends: BTreeMap<TopicId, &Vec<i64>> = topics.iter().map(|(id, ends)| (*id, ends)).collect();
            update_mirror_topics(state, ends.keys(), |id, partitions, topic| match topic.phase {
                Phase::Promoted => Ok(topic),
                phase if !is_forced && phase != Phase::Draining => Err(format!("is {} now", phase.name())),
                _ if !is_forced && ends[&id].len() != partitions => Err("has new partitions".to_owned()),
                _ => Ok(MirrorTopic {
                    phase: Phase::Promoted,
                    failure: None,
                    ends: ends[&id].clone(),
                    ..topic
                }),
            })
        }
        MirrorRequest::Fail { topic, why: reason } => update_mirror_topics(state, [topic], |_, _, topic| {
            let failed = MirrorTopic { phase: Phase::Failed, failure: Some(reason.clone()), ..topic.clone() };
            Ok(if topic.phase.is_copying() { failed } else { topic })
        }),
        MirrorRequest::FellBehind { topic } => update_mirror_topics(state, [topic], |_, _, topic| {
            Ok(MirrorTopic { may_lack_tombstones: true, ..topic })
        }),
    }
}

fn source_settings<'a>(state: &'a MetadataState, source: &str) -> Result<&'a SourceSettings, String> {
    state
        .mirrors()
        .links
        .get(source)
        .ok_or_else(|| format!("nothing is mirrored from a source named {source}"))
}

fn set_source_command(source: &str, settings: Option<SourceSettings>) -> Command {
    Command::ChangeMirrors { change: MirrorChange::Link { source: source.to_owned(), link: settings } }
}

fn start(
    state: &MetadataState,
    source: &str,
    new_settings: &SourceSettings,
    is_supported: bool,
) -> Result<Vec<Command>, String> {
    let (sources, is_first_mirror) = (&state.mirrors().links, state.feature_level(MIRRORS) == 0);
    if is_first_mirror && !(is_supported && state.supports_compaction()) {
        return Err(
            "topics can be mirrored once every node of the cluster has been upgraded and is up".to_owned()
        );
    }
    if state.cluster_id().is_some_and(|own| **own == new_settings.cluster_id) {
        return Err(format!("source {source} is this cluster itself"));
    }
    let mut settings = match sources.get(source) {
        Some(settings) if settings.cluster_id != new_settings.cluster_id => {
            return Err(format!(
                "source {source} was the cluster {}, but is now {}: correct its address, or run `mirror stop \
                 {source}` first",
                settings.cluster_id, new_settings.cluster_id
            ));
        }
        Some(settings) => settings.clone(),
        None if sources.len() >= SOURCES_MAX => {
            return Err(format!("a cluster may have {SOURCES_MAX} sources"));
        }
        None => SourceSettings { cluster_id: new_settings.cluster_id.clone(), ..SourceSettings::default() },
    };
    settings.topics.extend(new_settings.topics.iter().cloned());
    settings.groups.extend(new_settings.groups.iter().cloned());
    compile(&settings.topics).and(compile(&settings.groups))?;
    settings.copies_acls |= new_settings.copies_acls;
    settings.rate = new_settings.rate.or(settings.rate).filter(|rate| *rate > 0);
    (settings.from_latest, settings.revision) = (new_settings.from_latest, settings.revision + 1);
    let feature = is_first_mirror.then(|| Command::SetFeature { name: MIRRORS.to_owned(), level: 1 });
    Ok(feature.into_iter().chain([set_source_command(source, Some(settings))]).collect())
}

fn alter(state: &MetadataState, source: &str, new_settings: &SourceSettings) -> Result<Vec<Command>, String> {
    let SourceSettings { cluster_id, revision, from_latest, .. } = source_settings(state, source)?.clone();
    if revision != new_settings.revision {
        return Err(format!("the settings of source {source} have changed; run the command again"));
    }
    compile(&new_settings.topics).and(compile(&new_settings.groups))?;
    let rate = new_settings.rate.filter(|rate| *rate > 0);
    Ok(vec![set_source_command(
        source,
        Some(SourceSettings {
            cluster_id,
            revision: revision + 1,
            from_latest,
            rate,
            ..new_settings.clone()
        }),
    )])
}

/// Applies `change` to each topic, which is given with its id and its partition count.
fn update_mirror_topics<'a>(
    state: &MetadataState,
    ids: impl IntoIterator<Item = &'a TopicId>,
    change: impl Fn(TopicId, usize, MirrorTopic) -> Result<MirrorTopic, String>,
) -> Result<Vec<Command>, String> {
    let mut commands = Vec::new();
    for id in ids {
        let Some((topic, before)) = state.topic_by_id(&id.0).zip(state.mirrors().topics.get(&id.0)) else {
            return Err(format!("there is no mirror topic with the id {}", id.0));
        };
        let after = change(*id, topic.partitions.len(), (**before).clone())
            .map_err(|reason| format!("topic {} {reason}", topic.name))?;
        if after != **before {
            commands.push(Command::ChangeMirrors { change: MirrorChange::Topic { id: *id, topic: after } });
        }
    }
    Ok(commands)
}

fn create_or_update_topics(
    draft: &mut Draft,
    source: &str,
    topics: &[SourceTopic],
    context: &mut PlanContext<'_>,
) -> Result<Vec<Command>, String> {
    if topics.iter().map(|topic| topic.partitions).fold(0, usize::saturating_add) > REQUEST_PARTITIONS_MAX {
        return Err(format!("a mirror topic may have at most {REQUEST_PARTITIONS_MAX} partitions"));
    }
    let mut commands = Vec::new();
    for topic in topics {
        let planned = match draft.state.topic(&topic.name) {
            Some(existing) => update(draft, source, existing, topic, context)?,
            None => create(draft, source, topic, context)?,
        };
        planned.iter().for_each(|command| draft.apply(command));
        commands.extend(planned);
    }
    Ok(commands)
}

/// Returns `current` with the source's configs, after the checks that a client's change would get.
fn merged_configs(
    current: &ConfigMap,
    topic: &SourceTopic,
    state: &MetadataState,
    context: &PlanContext<'_>,
) -> Result<ConfigMap, ConfigError> {
    let (mut merged, layers) = (current.clone(), &context.snapshot.layers);
    for (name, value) in &topic.configs {
        merged.insert(name.clone(), check_topic_config(name, value)?);
    }
    check_consistency(&merged)?;
    tiering::check_change(current, &merged, layers, super::tiering_blocked_reason(state, layers))?;
    Ok(merged)
}

fn create(
    draft: &Draft,
    source: &str,
    topic: &SourceTopic,
    context: &mut PlanContext<'_>,
) -> Result<Vec<Command>, String> {
    let name = &topic.name;
    check_topic_name(name).map_err(|error| error.to_string())?;
    if let Some(other) = draft.state.colliding_topic(name) {
        return Err(format!("its name collides with the topic {other} of this cluster"));
    }
    if is_reserved(name) || topic.partitions == 0 {
        return Err("it is internal or has no partitions".to_owned());
    }
    let configs = merged_configs(&ConfigMap::new(), topic, &draft.state, context)
        .map_err(|reason| reason.to_string())?;
    let replicas = usize::try_from(draft.default_replication_factor(context.snapshot)).unwrap_or(1).max(1);
    let assignments =
        Placer::new(draft, context.snapshot, None).assign_automatically(topic.partitions, replicas);
    let partitions = assignments.map_err(|error| error.message)?;
    let id: Uuid = (context.random)();
    let mirror = MirrorTopic {
        source: source.to_owned(),
        source_topic_id: topic.id,
        starts: topic.starts.clone(),
        ..MirrorTopic::default()
    };
    // ORDER: both commands are in one batch, so no node ever sees the topic open for writes.
    Ok(vec![
        Command::ChangeMirrors { change: MirrorChange::Topic { id: TopicId(id), topic: mirror } },
        Command::CreateTopic { id, name: name.clone(), configs, partitions },
    ])
}

fn update(
    draft: &Draft,
    source: &str,
    existing: &Topic,
    topic: &SourceTopic,
    context: &PlanContext<'_>,
) -> Result<Vec<Command>, String> {
    let (id, count) = (existing.id, existing.partitions.len());
    // A source has no topic ids before Kafka 2.8, and may be upgraded.
    let is_replaced = |before: TopicId| !before.0.is_nil() && !topic.id.0.is_nil() && before != topic.id;
    match draft.state.mirrors().topics.get(&id).filter(|mirror| mirror.source == source) {
        None => return Err("this cluster already has a topic of that name".to_owned()),
        Some(mirror) if !mirror.phase.is_copying() || is_replaced(mirror.source_topic_id) => {
            return Ok(Vec::new());
        }
        Some(_) => {}
    }
    let mut commands = Vec::new();
    let merged = merged_configs(&existing.configs, topic, &draft.state, context)
        .map_err(|reason| reason.to_string())?;
    let changed = merged.into_iter().filter(|(name, value)| existing.configs.get(name) != Some(value));
    let changes: BTreeMap<_, _> = changed.map(|(name, value)| (name, Some(value))).collect();
    if !changes.is_empty() {
        commands.push(Command::ChangeConfigs { scope: ConfigScope::Topic(id), changes });
    }
    if topic.partitions > count {
        let replicas = draft.state.replication_factor(existing);
        let assignments = Placer::new(draft, context.snapshot, Some(existing))
            .assign_automatically(topic.partitions - count, replicas);
        let (first, partitions) =
            (i32::try_from(count).unwrap_or(i32::MAX), assignments.map_err(|error| error.message)?);
        commands.push(Command::AddPartitions { id, first, partitions });
    }
    Ok(commands)
}

fn copy_acls(
    state: &MetadataState,
    source: &str,
    source_acls: &BTreeSet<Binding>,
) -> Result<Vec<Command>, String> {
    if !source_settings(state, source)?.copies_acls {
        return Err(format!("the ACLs of source {source} are not being copied"));
    }
    source_acls
        .iter()
        .try_for_each(|binding| binding.check().and_then(|()| acls::check_supported(state, binding)))?;
    let (existing_acls, copied_acls) = (&state.security().acls, state.mirrors().acls.get(source));
    let added: Vec<Binding> =
        source_acls.iter().filter(|binding| !existing_acls.contains(binding)).cloned().collect();
    let removed: Vec<Binding> = copied_acls
        .into_iter()
        .flat_map(|copied_acls| copied_acls.difference(source_acls))
        .cloned()
        .collect();
    if existing_acls.len() + added.len() > BINDINGS_MAX {
        return Err(format!("this cluster would have more than {BINDINGS_MAX} ACLs"));
    }
    if added.is_empty() && removed.is_empty() {
        return Ok(Vec::new());
    }
    let change =
        MirrorChange::Acls { source: source.to_owned(), added: added.clone(), removed: removed.clone() };
    Ok(vec![Command::ChangeAcls { removed, added }, Command::ChangeMirrors { change }])
}
