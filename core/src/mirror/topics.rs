//! Finds the source's topics that match the patterns, and creates or updates their mirrors. Also copies the
//! ACLs. Runs on the sync thread of the active controller's node.
//!
//! Invariant: nothing is deleted here because the source has deleted it, except ACLs that this code created.

use std::collections::{BTreeMap, BTreeSet};

use chronik_net::codec::messages::DescribeAclsResponse;
use chronik_net::codec::messages::create_acls_request::AclCreation;
use chronik_net::codec::{ApiKey, ErrorCode};
use chronik_net_client::error::said;
use chronik_net_client::requests::all_acls;
use chronik_security::acl::{Binding, Permission};

use super::Source;
use super::source::{Bound, Configs, Listing, SourceClient};
use crate::config::topic::{MESSAGE_BYTES_MAX, check_topic_config};
use crate::metadata::controller::mirrors::{MirrorRequest, SourceTopic};
use crate::metadata::controller::{REQUEST_PARTITIONS_MAX, acls};
use crate::metadata::mirror::{Link, TopicId, compile, is_reserved};
use crate::metadata::snapshot::Snapshot;

/// The configs whose values in effect are copied. They decide which records exist, and which are accepted.
pub(super) const COPIED_CONFIGS: [&str; 8] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// Maximum number of topics in one change.
const TOPICS_PER_CHANGE: usize = 100;

/// The result of a search.
#[derive(Default)]
pub(super) struct Found {
    /// The topics to mirror, each with all its configs at the source.
    pub(super) topics: Vec<(SourceTopic, Configs)>,
    /// The matching topics that cannot be mirrored, each with the reason.
    pub(super) skipped: BTreeMap<String, String>,
}

/// Returns the source's metadata, unless another cluster than the recorded one responds.
pub(super) fn list(
    client: &mut SourceClient,
    link: &Link,
    topics: Option<&BTreeSet<&str>>,
) -> Result<Listing, String> {
    let listing = client.list(topics)?;
    match listing.cluster_id == link.cluster_id {
        true => Ok(listing),
        false => {
            Err(format!("the source was the cluster {}, but is now {}", link.cluster_id, listing.cluster_id))
        }
    }
}

/// Returns the source's topics that match a pattern or are being copied.
pub(super) fn search(
    source: &str,
    client: &mut SourceClient,
    listing: &Listing,
    snapshot: &Snapshot,
    patterns: &BTreeSet<String>,
) -> Result<Found, String> {
    let (patterns, mut found, mut names) = (compile(patterns)?, Found::default(), Vec::new());
    for (name, listed) in listing.topics.iter().filter(|(name, _)| !is_reserved(name)) {
        let here = snapshot.topic(name).map(|view| snapshot.mirrors.topics.get(&view.id));
        let obstacle = match (here, listed) {
            (Some(Some(mirror)), _) if mirror.source == source && !mirror.phase.is_copying() => continue,
            (Some(Some(mirror)), Ok(_)) if mirror.source == source => None,
            _ if !patterns.is_match(name) => continue,
            (_, Ok(listed)) if listed.is_internal => continue,
            (_, Err(error)) => Some(format!("the source responds with {}", error.name())),
            (Some(_), _) => Some("this cluster already has a topic of that name".to_owned()),
            (None, Ok(listed)) => (listed.leaders.len() > REQUEST_PARTITIONS_MAX)
                .then(|| format!("it has more than {REQUEST_PARTITIONS_MAX} partitions")),
        };
        match obstacle {
            Some(why) => drop(found.skipped.insert(name.clone(), why)),
            None => names.push(name.as_str()),
        }
    }
    let mut all_configs = client.configs(&names)?;
    for (name, listed) in names.into_iter().filter_map(|name| Some((name, listing.topic(name)?))) {
        let configs =
            all_configs.remove(name).unwrap_or_else(|| Err("the source sends no configs".to_owned()));
        match configs.and_then(|configs| Ok((copied(&configs)?, configs))) {
            Ok((copied, configs)) => {
                let (name, id, partitions) = (name.to_owned(), TopicId(listed.id), listed.leaders.len());
                found.topics.push((
                    SourceTopic { name, id, partitions, configs: copied, starts: Vec::new() },
                    configs,
                ));
            }
            Err(why) => drop(found.skipped.insert(name.to_owned(), why)),
        }
    }
    Ok(found)
}

/// Returns the configs that the mirror gets, in this cluster's spelling.
fn copied(configs: &Configs) -> Result<BTreeMap<String, String>, String> {
    let mut copied = BTreeMap::new();
    for (name, (value, _)) in configs.iter().filter(|(name, _)| COPIED_CONFIGS.contains(&name.as_str())) {
        let value = match (name.as_str(), value.parse::<i64>()) {
            ("max.message.bytes", Ok(bytes)) => bytes.min(MESSAGE_BYTES_MAX.into()).to_string(),
            _ => value.clone(),
        };
        copied.insert(name.clone(), check_topic_config(name, &value).map_err(|error| error.to_string())?);
    }
    Ok(copied)
}

/// Creates the missing mirrors, and updates the configs and partition counts of the others.
pub(super) fn follow(
    source: &Source,
    client: &mut SourceClient,
    snapshot: &Snapshot,
    link: &Link,
) -> Result<(), String> {
    let listing = list(client, link, None)?;
    let Found { topics, mut skipped } = search(&source.name, client, &listing, snapshot, &link.topics)?;
    let differs = |topic: &SourceTopic| {
        snapshot.topic(&topic.name).is_none_or(|view| {
            view.partitions.len() < topic.partitions
                || topic.configs.iter().any(|(name, value)| view.overrides.get(name) != Some(value))
        })
    };
    let mut topics: Vec<SourceTopic> = topics.into_iter().map(|(topic, _)| topic).filter(differs).collect();
    for topic in topics.iter_mut().filter(|topic| link.from_latest && snapshot.topic(&topic.name).is_none()) {
        let partitions = (0..).take(topic.partitions).map(|index| (topic.name.clone(), index));
        topic.starts = client.offsets(&listing, partitions, Bound::LastStable).into_values().collect();
        if topic.starts.len() != topic.partitions {
            return Err(format!("the source does not report the end of topic {}", topic.name));
        }
    }
    let change = |topics: &[SourceTopic], is_last| {
        let (name, revision) = (source.name.clone(), link.revision);
        source.local.change(&MirrorRequest::Follow {
            source: name,
            revision,
            topics: topics.to_vec(),
            is_last,
        })
    };
    // A rejected change is repeated topic by topic, so that one topic cannot hold back the others.
    for topic in topics.chunks(TOPICS_PER_CHANGE).filter(|some| change(some, false).is_err()).flatten() {
        skipped.extend(change(std::slice::from_ref(topic), false).err().map(|why| (topic.name.clone(), why)));
    }
    if link.from_latest {
        change(&[], true)?;
    }
    let report = &mut source.board().report;
    for (topic, why) in skipped.iter().filter(|(topic, why)| report.skipped.get(*topic) != Some(why)) {
        tracing::warn!(source = source.name, topic, why, "a topic cannot be mirrored");
    }
    (report.searched, report.skipped) = (link.revision, skipped);
    Ok(())
}

/// The ACLs of a source.
#[derive(Default)]
pub(super) struct SourceAcls {
    pub(super) bindings: BTreeSet<Binding>,
    /// The ALLOW rules that this cluster cannot store.
    pub(super) left_out: Vec<String>,
}

/// Reads the source's ACLs. Fails if a DENY rule cannot be stored here, because the other rules alone would
/// allow too much.
pub(super) fn read_acls(client: &mut SourceClient) -> Result<SourceAcls, String> {
    let response: DescribeAclsResponse = client.ask_any(ApiKey::DescribeAcls, &all_acls())?;
    if !matches!(ErrorCode::from_wire(response.error_code), ErrorCode::None | ErrorCode::SecurityDisabled) {
        return Err(format!("DescribeAcls fails with {}", said(response.error_code, None)));
    }
    let mut found = SourceAcls::default();
    for (resource, acl) in
        response.resources.iter().flat_map(|one| one.acls.iter().map(move |acl| (one, acl)))
    {
        let creation = AclCreation::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
            .with_resource_pattern_type(resource.pattern_type)
            .with_principal(acl.principal.clone())
            .with_host(acl.host.clone())
            .with_operation(acl.operation)
            .with_permission_type(acl.permission_type);
        let binding = match acl.principal.starts_with("RedpandaRole:") {
            true => Err("roles do not exist here".to_owned()),
            false => acls::binding(&creation),
        };
        let rule = format!("rule for {} on {}", acl.principal.as_str(), resource.resource_name.as_str());
        match binding {
            Ok(binding) => drop(found.bindings.insert(binding)),
            Err(why) if acl.permission_type == Permission::Allow.code() => {
                found.left_out.push(format!("ALLOW {rule}: {why}"))
            }
            Err(why) => return Err(format!("no ACL is copied, because the DENY {rule} cannot be: {why}")),
        }
    }
    Ok(found)
}

/// Makes the ACLs that were copied from a source equal to those that it has now.
pub(super) fn copy_acls(source: &Source, client: &mut SourceClient, link: &Link) -> Result<(), String> {
    list(client, link, Some(&BTreeSet::new()))?;
    let (SourceAcls { bindings, .. }, snapshot) = (read_acls(client)?, source.local.snapshot());
    let is_current = bindings.iter().all(|binding| snapshot.security.acls.contains(binding))
        && snapshot.mirrors.acls.get(&source.name).is_none_or(|own| own.is_subset(&bindings));
    if is_current {
        Ok(())
    } else {
        source.local.change(&MirrorRequest::Acls { source: source.name.clone(), bindings })
    }
}
