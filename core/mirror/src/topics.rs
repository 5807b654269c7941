//! Finds the source's topics that match the patterns, and creates or updates their mirrors. Runs on the sync thread
//! of the active controller's node.
//!
//! Invariant: nothing is deleted here because the source has deleted it.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_config::schema_validation::{is_strategy, is_switch};
use chronik_core_config::topic::{MESSAGE_BYTES_MAX, check_topic_config};
use chronik_core_metadata::controller::REQUEST_PARTITIONS_MAX;
use chronik_core_metadata::controller::mirrors::{MirrorRequest, SourceTopic};
use chronik_core_metadata::mirror::{SYNCED_CONFIGS, SourceSettings, TopicId, compile, is_reserved};
use chronik_core_metadata::snapshot::Snapshot;

use super::Source;
use super::source::{Configs, OffsetSpec, SourceClient, SourceMetadata};

/// The configs that a new mirror gets if its source topic sets them. They decide when records expire after the
/// promotion.
const INITIAL_CONFIGS: [&str; 2] = ["segment.bytes", "segment.ms"];

/// Schema id validation is copied too, unless it would reject every record because the registry is off.
fn is_initial(config: &str, snapshot: &Snapshot) -> bool {
    INITIAL_CONFIGS.contains(&config)
        || (snapshot.registry.is_on() && (is_switch(config) || is_strategy(config)))
}

/// Maximum number of topics in one change.
const TOPICS_PER_CHANGE: usize = 100;

/// The result of a search.
#[derive(Default)]
pub(super) struct DiscoveredTopics {
    /// The topics to mirror, each with all its configs at the source.
    pub(super) topics: Vec<(SourceTopic, Configs)>,
    /// The matching topics that cannot be mirrored, each with the reason.
    pub(super) skipped: BTreeMap<String, String>,
}

/// Returns the source's metadata, unless another cluster than the recorded one responds.
pub(super) fn fetch_verified_metadata(
    client: &mut SourceClient,
    settings: &SourceSettings,
    topics: Option<&BTreeSet<&str>>,
) -> Result<SourceMetadata, String> {
    let source_metadata = client.fetch_metadata(topics)?;
    check_cluster_id(settings, &source_metadata.cluster_id).map(|()| source_metadata)
}

pub(super) fn check_cluster_id(settings: &SourceSettings, cluster_id: &str) -> Result<(), String> {
    match cluster_id == settings.cluster_id {
        true => Ok(()),
        false => Err(format!("the source was the cluster {}, but is now {cluster_id}", settings.cluster_id)),
    }
}

/// Returns the source's topics that match a pattern or are being copied.
pub(super) fn discover_topics(
    source: &str,
    client: &mut SourceClient,
    source_metadata: &SourceMetadata,
    snapshot: &Snapshot,
    patterns: &BTreeSet<String>,
) -> Result<DiscoveredTopics, String> {
    let (patterns, mut found, mut names) = (compile(patterns)?, DiscoveredTopics::default(), Vec::new());
    for (name, topic_metadata) in source_metadata.topics.iter().filter(|(name, _)| !is_reserved(name)) {
        let local_topic = snapshot.topic(name).map(|view| snapshot.mirrors.topics.get(&view.id));
        let own_mirror = local_topic.flatten().filter(|mirror| mirror.source == source);
        if !own_mirror.map_or_else(|| patterns.is_match(name), |mirror| mirror.phase.is_copying()) {
            continue;
        }
        let blocked_reason = match (local_topic, topic_metadata) {
            (_, Ok(_)) if own_mirror.is_some() => None,
            (_, Ok(topic_metadata)) if topic_metadata.is_internal => continue,
            (_, Err(error)) => Some(format!("the source responds with {}", error.name())),
            (Some(_), _) => Some("this cluster already has a topic of that name".to_owned()),
            (None, Ok(topic_metadata)) => (topic_metadata.leaders.len() > REQUEST_PARTITIONS_MAX)
                .then(|| format!("it has more than {REQUEST_PARTITIONS_MAX} partitions")),
        };
        match blocked_reason {
            Some(reason) => drop(found.skipped.insert(name.clone(), reason)),
            None => names.push(name.as_str()),
        }
    }
    let mut all_configs = client.describe_topic_configs(&names)?;
    for (name, topic_metadata) in
        names.into_iter().filter_map(|name| Some((name, source_metadata.topic(name)?)))
    {
        let configs =
            all_configs.remove(name).unwrap_or_else(|| Err("the source sends no configs".to_owned()));
        match configs.and_then(|configs| Ok((mirror_configs(&configs)?, configs))) {
            Ok((mut copied, configs)) => {
                let initial = configs
                    .keys()
                    .map(String::as_str)
                    .filter(|config| is_initial(config, snapshot))
                    .filter_map(|config| {
                        let (value, _) =
                            configs.get(config).filter(|(_, is_topic_override)| *is_topic_override)?;
                        Some((config.to_owned(), check_topic_config(config, value).ok()?))
                    });
                copied.extend(initial.filter(|_| snapshot.topic(name).is_none()));
                let (name, id, partitions) =
                    (name.to_owned(), TopicId(topic_metadata.id), topic_metadata.leaders.len());
                found.topics.push((
                    SourceTopic { name, id, partitions, configs: copied, starts: Vec::new() },
                    configs,
                ));
            }
            Err(reason) => drop(found.skipped.insert(name.to_owned(), reason)),
        }
    }
    Ok(found)
}

/// Returns the configs that the mirror gets, in this cluster's spelling.
fn mirror_configs(configs: &Configs) -> Result<BTreeMap<String, String>, String> {
    let mut copied = BTreeMap::new();
    for (name, (value, _)) in configs.iter().filter(|(name, _)| SYNCED_CONFIGS.contains(&name.as_str())) {
        let value = match (name.as_str(), value.parse::<i64>()) {
            ("max.message.bytes", Ok(bytes)) => bytes.min(MESSAGE_BYTES_MAX.into()).to_string(),
            _ => value.clone(),
        };
        copied.insert(name.clone(), check_topic_config(name, &value).map_err(|error| error.to_string())?);
    }
    Ok(copied)
}

/// Creates the missing mirrors, and updates the configs and partition counts of the others.
pub(super) fn sync_topics(
    source: &Source,
    client: &mut SourceClient,
    snapshot: &Snapshot,
    settings: &SourceSettings,
) -> Result<(), String> {
    let source_metadata = fetch_verified_metadata(client, settings, None)?;
    let DiscoveredTopics { topics, mut skipped } =
        discover_topics(&source.name, client, &source_metadata, snapshot, &settings.topics)?;
    let differs = |topic: &SourceTopic| {
        snapshot.topic(&topic.name).is_none_or(|view| {
            view.partitions.len() < topic.partitions
                || topic.configs.iter().any(|(name, value)| view.overrides.get(name) != Some(value))
        })
    };
    let mut topics: Vec<SourceTopic> = topics.into_iter().map(|(topic, _)| topic).filter(differs).collect();
    for topic in
        topics.iter_mut().filter(|topic| settings.from_latest && snapshot.topic(&topic.name).is_none())
    {
        let partitions = (0..).take(topic.partitions).map(|index| (topic.name.clone(), index));
        topic.starts =
            client.list_offsets(&source_metadata, partitions, OffsetSpec::LastStable).into_values().collect();
        if topic.starts.len() != topic.partitions {
            return Err(format!("the source does not report the end of topic {}", topic.name));
        }
    }
    let change = |topics: &[SourceTopic], is_last| {
        let (name, revision) = (source.name.clone(), settings.revision);
        source.local.change_mirrors(&MirrorRequest::Follow {
            source: name,
            revision,
            topics: topics.to_vec(),
            is_last,
        })
    };
    // A rejected change is repeated topic by topic, so that one topic cannot hold back the others.
    for topic in topics.chunks(TOPICS_PER_CHANGE).filter(|chunk| change(chunk, false).is_err()).flatten() {
        skipped.extend(
            change(std::slice::from_ref(topic), false).err().map(|reason| (topic.name.clone(), reason)),
        );
    }
    if settings.from_latest {
        change(&[], true)?;
    }
    let report = &mut source.shared_status().report;
    for (topic, reason) in skipped.iter().filter(|(topic, reason)| report.skipped.get(*topic) != Some(reason))
    {
        tracing::warn!(source = source.name, topic, why = reason, "a topic cannot be mirrored");
    }
    (report.searched, report.skipped) = (settings.revision, skipped);
    Ok(())
}
