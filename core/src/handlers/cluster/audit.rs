//! Audit log lines for changes made by clients: topics, configs, cluster membership, ACLs, users and quotas.
//!
//! A line is built from the request and from the per-entry results in its response, so that only changes that
//! took effect are logged. Runs on the connection's shard, for admin requests only.
//!
//! Invariants:
//! - No value that could be a secret is logged. For a config, only the name is logged, and for a password,
//!   only the user and the mechanism.
//! - Names supplied by clients are quoted, so that they cannot be mistaken for another part of the audit log.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::IpAddr;

use chronik_core_health::recovery::{PartitionRecovery, RecoveryAction, RecoveryRequest};
use chronik_net::codec::messages::create_acls_request::AclCreation;
use chronik_net::codec::messages::delete_acls_response::DeleteAclsMatchingAcl;
use chronik_net::codec::messages::{
    AlterClientQuotasRequest, AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, TopicName,
    UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use chronik_net::codec::modern::{ModernRequest, ModernResponse};
use chronik_net::codec::{Request, Response, tags};
use chronik_net_client::connection::{CLIENT_ID, TUNNEL_CLIENT_ID};
use chronik_security::principal::Principal;
use chronik_security::sasl::Mechanism;
use kafka_protocol::ResponseError;

use crate::handlers::context::Connection;
use crate::metadata::controller::acls::binding;
use crate::metadata::controller::configs::{RESOURCE_BROKER, RESOURCE_TOPIC};
use crate::security::audit::Audit;

/// Maximum number of items per log line. Further items go on additional lines, so that a large request does
/// not produce an equally long line.
const ITEMS_PER_LINE_MAX: usize = 50;

/// Maximum length of a change to the mirrors in the log.
const MIRROR_CHANGE_BYTES_MAX: usize = 4_096;

/// A change that a client has requested.
pub(crate) struct RequestedChange {
    principal: Principal,
    client_ip: IpAddr,
    request: Request,
}

impl RequestedChange {
    /// Captures what is needed to log the changes of a request. Returns `None` if the request makes no
    /// audited change.
    #[must_use]
    pub(crate) fn new(connection: &Connection, client_id: &str, request: &Request) -> Option<Self> {
        if !is_change(request) && !is_offset_reset(client_id, request) {
            return None;
        }
        let identity = connection.client.identity();
        let principal = identity.map_or_else(Principal::anonymous, |identity| identity.principal.clone());
        Some(Self { principal, client_ip: connection.peer.ip(), request: request.clone() })
    }

    /// Writes the changes that took effect to the audit log.
    pub(crate) fn audit(&self, audit: &Audit, response: &Response) {
        let (action, items) = applied_changes(&self.request, response);
        for items in items.chunks(ITEMS_PER_LINE_MAX) {
            audit.log_change(
                &self.principal,
                self.client_ip,
                &format_args!("{action}: {}", items.join(", ")),
            );
        }
    }
}

fn is_change(request: &Request) -> bool {
    match request {
        Request::CreateTopics(request) => !request.validate_only,
        Request::CreatePartitions(request) => !request.validate_only,
        Request::AlterConfigs(request) => !request.validate_only,
        Request::IncrementalAlterConfigs(request) => !request.validate_only,
        Request::AlterClientQuotas(request) => !request.validate_only,
        // chronik's own changes have no dry run.
        Request::UpdateFeatures(request) => {
            !request.validate_only
                || [tags::RESTORE, tags::MIRROR, tags::RECOVERY]
                    .iter()
                    .any(|tag| request.unknown_tagged_fields.contains_key(tag))
        }
        Request::ElectLeaders(request) => request.election_type == super::elections::UNCLEAN,
        Request::DeleteTopics(_)
        | Request::DeleteGroups(_)
        | Request::AlterPartitionReassignments(_)
        | Request::CreateAcls(_)
        | Request::DeleteAcls(_)
        | Request::AlterUserScramCredentials(_)
        | Request::UnregisterBroker(_)
        | Request::AddRaftVoter(_)
        | Request::RemoveRaftVoter(_) => true,
        _ => false,
    }
}

/// A consumer that assigns its own partitions commits in the same way, so only admin clients count.
fn is_offset_reset(client_id: &str, request: &Request) -> bool {
    match request {
        Request::OffsetCommit(request) => {
            request.member_id.is_empty()
                && ([CLIENT_ID, TUNNEL_CLIENT_ID].contains(&client_id)
                    || client_id.starts_with("adminclient"))
        }
        Request::Modern(request) => matches!(**request, ModernRequest::AlterShareGroupOffsets(_)),
        _ => false,
    }
}

/// Returns the action and the items that it was applied to.
fn applied_changes(request: &Request, response: &Response) -> (&'static str, Vec<String>) {
    match (request, response) {
        (_, Response::CreateTopics(response)) => {
            let rows = response.topics.iter().map(|row| (row.error_code, quoted(&row.name)));
            ("topics created", applied_items(rows))
        }
        (_, Response::DeleteTopics(response)) => {
            let name = |name: &Option<TopicName>| name.as_ref().map_or_else(String::new, |name| quoted(name));
            let rows = response.responses.iter().map(|row| (row.error_code, name(&row.name)));
            ("topics deleted", applied_items(rows))
        }
        (_, Response::CreatePartitions(response)) => {
            let rows = response.results.iter().map(|row| (row.error_code, quoted(&row.name)));
            ("partitions added to topics", applied_items(rows))
        }
        (_, Response::AlterPartitionReassignments(response)) => {
            let rows = response.responses.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter().filter(|row| is_applied(row.error_code));
                partitions
                    .map(|row| (row.error_code, format!("{} {}", quoted(&topic.name), row.partition_index)))
            });
            ("partitions reassigned", applied_items(rows.filter(|_| response.error_code == 0)))
        }
        (_, Response::ElectLeaders(response)) => {
            let rows = response.replica_election_results.iter().flat_map(|topic| {
                let partitions = topic.partition_result.iter().filter(|row| is_applied(row.error_code));
                partitions
                    .map(|row| (row.error_code, format!("{} {}", quoted(&topic.topic), row.partition_id)))
            });
            ("partitions recovered", applied_items(rows))
        }
        (Request::UpdateFeatures(request), Response::UpdateFeatures(response))
            if request.unknown_tagged_fields.contains_key(&tags::RECOVERY) =>
        {
            ("partitions recovered", recovered_partitions(request, response).unwrap_or_default())
        }
        (Request::AlterConfigs(request), Response::AlterConfigs(response)) => {
            let rows = request.resources.iter().zip(&response.responses).map(|(resource, row)| {
                let names = resource.configs.iter().map(|config| &*config.name);
                (row.error_code, format_configs(resource.resource_type, &resource.resource_name, names))
            });
            ("configs replaced", applied_items(rows))
        }
        (Request::IncrementalAlterConfigs(request), Response::IncrementalAlterConfigs(response)) => {
            let rows = request.resources.iter().zip(&response.responses).map(|(resource, row)| {
                let names = resource.configs.iter().map(|config| &*config.name);
                (row.error_code, format_configs(resource.resource_type, &resource.resource_name, names))
            });
            ("configs changed", applied_items(rows))
        }
        _ => group_changes(request, response),
    }
}

fn recovered_partitions(
    request: &UpdateFeaturesRequest,
    response: &UpdateFeaturesResponse,
) -> Option<Vec<String>> {
    let request: RecoveryRequest =
        serde_json::from_slice(request.unknown_tagged_fields.get(&tags::RECOVERY)?).ok()?;
    let results: Vec<PartitionRecovery> =
        serde_json::from_slice(response.unknown_tagged_fields.get(&tags::RECOVERY)?).ok()?;
    let is_recovered = |one: &&PartitionRecovery| {
        request.accepts_loss && !matches!(one.action, RecoveryAction::Blocked | RecoveryAction::Deferred)
    };
    let item = |one: &PartitionRecovery| {
        format!("{} {} at offset {}", quoted(&one.topic), one.partition, one.end_offset)
    };
    Some(applied_items(results.iter().filter(is_recovered).map(|one| (response.error_code, item(one)))))
}

fn group_changes(request: &Request, response: &Response) -> (&'static str, Vec<String>) {
    let position = |group: &str, topic: &str, partition: i32| {
        format!("group {} {} {partition}", quoted(group), quoted(topic))
    };
    match (request, response) {
        (_, Response::DeleteGroups(response)) => (
            "groups deleted",
            applied_items(response.results.iter().map(|row| (row.error_code, quoted(&row.group_id)))),
        ),
        (Request::OffsetCommit(request), Response::OffsetCommit(response)) => {
            let rows = request.topics.iter().zip(&response.topics).flat_map(|(topic, results)| {
                let name =
                    if topic.name.is_empty() { topic.topic_id.to_string() } else { topic.name.to_string() };
                let partitions = topic.partitions.iter().zip(&results.partitions);
                partitions.filter(|(_, row)| is_applied(row.error_code)).map(move |(one, row)| {
                    (
                        row.error_code,
                        format!(
                            "{} to {}",
                            position(&request.group_id, &name, one.partition_index),
                            one.committed_offset
                        ),
                    )
                })
            });
            ("offsets reset", applied_items(rows))
        }
        (Request::Modern(request), Response::Modern(ModernResponse::AlterShareGroupOffsets(response))) => {
            let groups = request.groups().into_iter().filter(|_| response.fault.is_none());
            ("offsets reset", groups.map(|group| format!("share group {}", quoted(&group))).collect())
        }
        _ => security_changes(request, response),
    }
}

fn security_changes(request: &Request, response: &Response) -> (&'static str, Vec<String>) {
    match (request, response) {
        (Request::CreateAcls(request), Response::CreateAcls(response)) => {
            let rows = request.creations.iter().zip(&response.results);
            (
                "ACLs created",
                applied_items(rows.map(|(creation, row)| (row.error_code, format_acl(creation)))),
            )
        }
        (_, Response::DeleteAcls(response)) => {
            let rows = response.filter_results.iter().flat_map(|filter| &filter.matching_acls);
            ("ACLs deleted", applied_items(rows.map(|row| (row.error_code, format_acl(&as_creation(row))))))
        }
        (Request::AlterUserScramCredentials(request), Response::AlterUserScramCredentials(response)) => {
            ("passwords changed", password_changes(request, response))
        }
        (Request::AlterClientQuotas(request), Response::AlterClientQuotas(response)) => {
            let codes = response.entries.iter().map(|row| row.error_code);
            ("quotas changed", applied_items(codes.zip(quota_changes(request))))
        }
        _ => membership_changes(request, response),
    }
}

fn membership_changes(request: &Request, response: &Response) -> (&'static str, Vec<String>) {
    let one = |code, action: String| applied_items([(code, action)].into_iter());
    match (request, response) {
        (Request::UnregisterBroker(request), Response::UnregisterBroker(response)) => {
            ("broker removed", one(response.error_code, request.broker_id.0.to_string()))
        }
        (Request::AddRaftVoter(request), Response::AddRaftVoter(response)) => {
            ("voter added", one(response.error_code, request.voter_id.to_string()))
        }
        (Request::RemoveRaftVoter(request), Response::RemoveRaftVoter(response)) => {
            ("voter removed", one(response.error_code, request.voter_id.to_string()))
        }
        (Request::UpdateFeatures(request), Response::UpdateFeatures(response))
            if request.unknown_tagged_fields.contains_key(&tags::RESTORE) =>
        {
            (
                "metadata restored",
                applied_items([(response.error_code, "a step of cluster restore".to_owned())].into_iter()),
            )
        }
        (Request::UpdateFeatures(request), Response::UpdateFeatures(response))
            if request.unknown_tagged_fields.contains_key(&tags::MIRROR) =>
        {
            let json = &request.unknown_tagged_fields[&tags::MIRROR];
            let change = String::from_utf8_lossy(&json[..json.len().min(MIRROR_CHANGE_BYTES_MAX)]);
            (
                "mirrors changed",
                one(response.error_code, chronik_text::terminal::printable(&change).into_owned()),
            )
        }
        (Request::UpdateFeatures(request), Response::UpdateFeatures(response)) => {
            let updates = request.feature_updates.iter();
            let rows = updates.map(|one| {
                (response.error_code, format!("{} {}", quoted(&one.feature), one.max_version_level))
            });
            ("features changed", applied_items(rows))
        }
        _ => ("", Vec::new()),
    }
}

/// Takes items with their error codes and returns the items whose change took effect.
fn applied_items(rows: impl Iterator<Item = (i16, String)>) -> Vec<String> {
    const REQUEST_TIMED_OUT: i16 = 7;
    debug_assert_eq!(REQUEST_TIMED_OUT, ResponseError::RequestTimedOut.code());
    let reported = rows.filter_map(|(code, action)| match code {
        0 => Some(action),
        // The change is applied despite the timeout.
        REQUEST_TIMED_OUT => Some(format!("{action} (still pending when the response was sent)")),
        _ => None,
    });
    reported.collect()
}

/// Returns whether [`applied_items`] keeps a row. Other rows may have names of 32 KiB, which are slow to format many times.
fn is_applied(code: i16) -> bool {
    code == 0 || code == ResponseError::RequestTimedOut.code()
}

fn quoted(name: &str) -> String {
    format!("{name:?}")
}

fn format_configs<'a>(resource_type: i8, resource: &str, names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<String> = names.map(quoted).collect();
    let names = names.join(" ");
    match (resource_type, resource) {
        (RESOURCE_TOPIC, name) => format!("topic {name:?} ({names})"),
        (RESOURCE_BROKER, "") => format!("all brokers ({names})"),
        (RESOURCE_BROKER, name) => format!("broker {name:?} ({names})"),
        (resource_type, name) => format!("resource {resource_type} {name:?} ({names})"),
    }
}

/// Formats an ACL without quoting it. An accepted ACL has been validated, so its text cannot be mistaken for
/// another log line.
fn format_acl(creation: &AclCreation) -> String {
    binding(creation).map_or_else(|reason| reason, |binding| binding.to_string())
}

fn as_creation(row: &DeleteAclsMatchingAcl) -> AclCreation {
    AclCreation::default()
        .with_resource_type(row.resource_type)
        .with_resource_name(row.resource_name.clone())
        .with_resource_pattern_type(row.pattern_type)
        .with_principal(row.principal.clone())
        .with_host(row.host.clone())
        .with_operation(row.operation)
        .with_permission_type(row.permission_type)
}

fn password_changes(
    request: &AlterUserScramCredentialsRequest,
    response: &AlterUserScramCredentialsResponse,
) -> Vec<String> {
    let codes: BTreeMap<&str, i16> =
        response.results.iter().map(|row| (&*row.user, row.error_code)).collect();
    let row = |user: &str, mechanism: i8, action: &str| {
        let known = Mechanism::ALL.into_iter().find(|known| known.code() == Some(mechanism));
        codes
            .get(user)
            .map(|code| (*code, format!("{user:?} {} {action}", known.map_or("", Mechanism::name))))
    };
    let deleted = request.deletions.iter().filter_map(|one| row(&one.name, one.mechanism, "deleted"));
    let set = request.upsertions.iter().filter_map(|one| row(&one.name, one.mechanism, "set"));
    applied_items(deleted.chain(set))
}

fn quota_changes(request: &AlterClientQuotasRequest) -> impl Iterator<Item = String> {
    request.entries.iter().map(|entry| {
        let mut text = String::new();
        for part in &entry.entity {
            let name = part.entity_name.as_deref().map_or_else(|| "<default>".to_owned(), quoted);
            _ = write!(text, "{} {name} ", part.entity_type);
        }
        let ops = entry.ops.iter().map(|op| match op.remove {
            true => format!("no {}", op.key),
            false => format!("{}={}", op.key, op.value),
        });
        text + &format!("({})", ops.collect::<Vec<_>>().join(" "))
    })
}

#[cfg(test)]
mod tests {
    use chronik_net::codec::StrBytes;
    use chronik_net::codec::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
    use chronik_net::codec::messages::alter_client_quotas_response::EntryData as AlteredEntry;
    use chronik_net::codec::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
    use chronik_net::codec::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
    use chronik_net::codec::messages::create_topics_response::CreatableTopicResult;
    use chronik_net::codec::messages::incremental_alter_configs_request::{
        AlterConfigsResource, AlterableConfig,
    };
    use chronik_net::codec::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
    use chronik_net::codec::messages::{
        AlterClientQuotasResponse, CreateTopicsRequest, CreateTopicsResponse, IncrementalAlterConfigsRequest,
        IncrementalAlterConfigsResponse,
    };

    use super::*;

    fn text(text: &str) -> StrBytes {
        StrBytes::from_string(text.to_owned())
    }

    #[test]
    fn logs_only_changes_that_took_effect() {
        let row = |name, code| {
            CreatableTopicResult::default().with_name(TopicName(text(name))).with_error_code(code)
        };
        let response =
            CreateTopicsResponse::default().with_topics(vec![row("a", 0), row("b", 36), row("c", 7)]);
        let request = Request::CreateTopics(CreateTopicsRequest::default());
        let (action, items) = applied_changes(&request, &Response::CreateTopics(response));
        assert_eq!(action, "topics created");
        assert_eq!(items, [r#""a""#, r#""c" (still pending when the response was sent)"#]);
        assert!(is_change(&request));
        assert!(!is_change(&Request::CreateTopics(CreateTopicsRequest::default().with_validate_only(true))));
    }

    #[test]
    fn logs_config_names_and_users_but_no_secrets() {
        let config =
            AlterableConfig::default().with_name(text("x.password")).with_value(Some(text("secret")));
        let resource = AlterConfigsResource::default().with_resource_type(4).with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let response = IncrementalAlterConfigsResponse::default()
            .with_responses(vec![AlterConfigsResourceResponse::default()]);
        let reported = applied_changes(
            &Request::IncrementalAlterConfigs(request),
            &Response::IncrementalAlterConfigs(response),
        );
        assert_eq!(reported, ("configs changed", vec![r#"all brokers ("x.password")"#.to_owned()]));

        let set = |user| {
            ScramCredentialUpsertion::default()
                .with_name(text(user))
                .with_mechanism(2)
                .with_salted_password(b"secret".as_slice().into())
        };
        let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![set("a\n"), set("b")]);
        let row = |user, code| {
            AlterUserScramCredentialsResult::default().with_user(text(user)).with_error_code(code)
        };
        let response =
            AlterUserScramCredentialsResponse::default().with_results(vec![row("a\n", 0), row("b", 93)]);
        let reported = applied_changes(
            &Request::AlterUserScramCredentials(request),
            &Response::AlterUserScramCredentials(response),
        );
        assert_eq!(reported, ("passwords changed", vec![r#""a\n" SCRAM-SHA-512 set"#.to_owned()]));
    }

    #[test]
    fn logs_quotas_with_their_entity() {
        let part = |kind, name: Option<&str>| {
            EntityData::default().with_entity_type(text(kind)).with_entity_name(name.map(text))
        };
        let entry = EntryData::default()
            .with_entity(vec![part("user", Some("a")), part("client-id", None)])
            .with_ops(vec![OpData::default().with_key(text("rate")).with_value(1.5)]);
        let request =
            Request::AlterClientQuotas(AlterClientQuotasRequest::default().with_entries(vec![entry]));
        let response = AlterClientQuotasResponse::default().with_entries(vec![AlteredEntry::default()]);
        let reported = applied_changes(&request, &Response::AlterClientQuotas(response));
        assert_eq!(reported.1, [r#"user "a" client-id <default> (rate=1.5)"#]);
    }
}
