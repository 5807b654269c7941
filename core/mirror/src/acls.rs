//! Copies a source's ACLs. Runs on the sync thread of the active controller's node.
//!
//! Invariants: only ACLs that a mirror has created are deleted. An application keeps its ACLs once one of its topics is
//! promoted, because its team will then revoke them at the source.

use std::collections::BTreeSet;

use chronik_core_metadata::controller::acls;
use chronik_core_metadata::controller::mirrors::MirrorRequest;
use chronik_core_metadata::mirror::{Phase, SourceSettings};
use chronik_net_client::error::error_text;
use chronik_net_client::requests::all_acls;
use chronik_net_codec::messages::DescribeAclsResponse;
use chronik_net_codec::messages::create_acls_request::AclCreation;
use chronik_net_codec::{ApiKey, ErrorCode};
use chronik_security::acl::{AclSet, Binding, PatternType, Permission, ResourceType, WILDCARD};

use super::source::SourceClient;
use super::{Source, topics};

const WILDCARD_PRINCIPAL: &str = "User:*";

/// The error of [`read`] if the source denies the request.
pub(super) const DESCRIBE_DENIED_ERROR: &str = "the source's ACLs do not allow DESCRIBE on the cluster";

/// The ACLs of a source.
#[derive(Default)]
pub(super) struct SourceAcls {
    pub(super) bindings: BTreeSet<Binding>,
    /// The ALLOW rules that this cluster cannot store.
    pub(super) skipped: Vec<String>,
}

/// Reads the source's ACLs. Fails if a DENY rule cannot be stored here, because the other rules alone would
/// allow too much.
pub(super) fn read(client: &mut SourceClient) -> Result<SourceAcls, String> {
    let response: DescribeAclsResponse = client.send_to_any(ApiKey::DescribeAcls, &all_acls())?;
    match ErrorCode::from_wire(response.error_code) {
        ErrorCode::None | ErrorCode::SecurityDisabled => {}
        ErrorCode::ClusterAuthorizationFailed => return Err(DESCRIBE_DENIED_ERROR.to_owned()),
        _ => return Err(format!("DescribeAcls fails with {}", error_text(response.error_code, None))),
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
            Err(reason) if acl.permission_type == Permission::Allow.code() => {
                found.skipped.push(format!("ALLOW {rule}: {reason}"))
            }
            Err(reason) => {
                return Err(format!("no ACL is copied, because the DENY {rule} cannot be: {reason}"));
            }
        }
    }
    Ok(found)
}

/// Makes the ACLs that were copied from a source equal to those that it has now, except for moved applications.
pub(super) fn copy(
    source: &Source,
    client: &mut SourceClient,
    settings: &SourceSettings,
) -> Result<(), String> {
    topics::fetch_verified_metadata(client, settings, Some(&BTreeSet::new()))?;
    // ORDER: the snapshot is taken last, so it has every promotion that preceded a change at the source.
    let (SourceAcls { bindings: source_acls, .. }, snapshot) = (read(client)?, source.local.snapshot());
    let promoted_topics =
        snapshot.mirrors.topics_of(&source.name).filter(|(_, topic)| topic.phase == Phase::Promoted);
    let promoted_topics =
        promoted_topics.filter_map(|(id, _)| Some(&*snapshot.topic_by_id(id)?.name)).collect();
    let (local_acls, none) = (&snapshot.security.acls, BTreeSet::new());
    let copied = snapshot.mirrors.acls.get(&source.name).unwrap_or(&none);
    let bindings = desired_acls(&source_acls, copied, local_acls, &promoted_topics);
    source.shared_status().report.acl_changes_ignored = bindings.symmetric_difference(&source_acls).count();
    if bindings.iter().all(|binding| local_acls.contains(binding)) && copied.is_subset(&bindings) {
        return Ok(());
    }
    source.local.change_mirrors(&MirrorRequest::Acls { source: source.name.clone(), bindings })
}

/// Returns the ACLs that this cluster should have on behalf of the source. Pure.
fn desired_acls(
    source_acls: &BTreeSet<Binding>,
    copied: &BTreeSet<Binding>,
    local_acls: &AclSet,
    promoted_topics: &BTreeSet<&str>,
) -> BTreeSet<Binding> {
    let covers_promoted = |binding: &Binding| {
        let name = binding.name.as_str();
        binding.resource == ResourceType::Topic
            && match binding.pattern {
                PatternType::Prefixed => {
                    promoted_topics.range(name..).next().is_some_and(|topic| topic.starts_with(name))
                }
                _ => promoted_topics.contains(name) || (name == WILDCARD && !promoted_topics.is_empty()),
            }
    };
    let allowed = local_acls
        .iter()
        .filter(|binding| binding.permission == Permission::Allow && covers_promoted(binding));
    let migrated_principals: BTreeSet<&str> = allowed.map(|binding| binding.principal.as_str()).collect();
    // The groups and transactional ids of a moved application cannot be told from its principal's others.
    let belongs_to_migrated_app = |binding: &Binding| {
        let is_for_all = binding.principal == WILDCARD_PRINCIPAL && !promoted_topics.is_empty();
        binding.resource != ResourceType::Topic
            && (is_for_all
                || migrated_principals.contains(&*binding.principal)
                || migrated_principals.contains(WILDCARD_PRINCIPAL))
    };
    let retained_acls = copied.iter().filter(|binding| {
        local_acls.contains(binding) && (covers_promoted(binding) || belongs_to_migrated_app(binding))
    });
    // A new ALLOW rule with a pattern may be meant for a topic that is still to be moved.
    let synced_acls = source_acls.iter().filter(|binding| match binding.permission {
        _ if local_acls.contains(binding) => true,
        Permission::Allow => {
            !(binding.pattern == PatternType::Literal && binding.name != WILDCARD && covers_promoted(binding))
        }
        _ => !covers_promoted(binding) && !belongs_to_migrated_app(binding),
    });
    retained_acls.chain(synced_acls).cloned().collect()
}

#[cfg(test)]
mod tests {
    use chronik_security::acl::Operation;

    use super::*;

    /// Parses rules such as `+shop:topic:ord.`, in which a final dot marks a prefix.
    fn rules(text: &str) -> BTreeSet<Binding> {
        let rule = |word: &str| {
            let [user, resource, name] = word[1..].split(':').collect::<Vec<_>>()[..] else {
                panic!("{word}")
            };
            Binding {
                resource: if resource == "topic" { ResourceType::Topic } else { ResourceType::Group },
                pattern: if name.ends_with('.') { PatternType::Prefixed } else { PatternType::Literal },
                name: name.trim_end_matches('.').to_owned(),
                principal: format!("User:{user}"),
                host: "*".to_owned(),
                operation: Operation::Read,
                permission: if word.starts_with('+') { Permission::Allow } else { Permission::Deny },
            }
        };
        text.split_whitespace().map(rule).collect()
    }

    #[test]
    fn a_moved_application_keeps_its_acls_while_those_of_others_follow_the_source() {
        let moved = "+shop:topic:orders +shop:group:g +audit:topic:ord. +all:topic:* +*:group:shared";
        let copied = rules(&format!("{moved} +shop:topic:later +other:topic:later +other:group:h"));
        let mut local_acls = AclSet::default();
        copied.iter().for_each(|binding| _ = local_acls.insert(binding.clone()));
        let followed = "+new:topic:later -other:group:h +shop:group:second +new:topic:o. +new:topic:*";
        let source_acls = rules(&format!("{followed} -shop:topic:orders -shop:group:g +new:topic:orders"));
        assert_eq!(
            desired_acls(&source_acls, &copied, &local_acls, &["orders"].into()),
            rules(&format!("{moved} {followed}"))
        );
        assert_eq!(desired_acls(&source_acls, &copied, &local_acls, &[].into()), source_acls);
    }
}
