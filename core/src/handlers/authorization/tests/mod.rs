//! Tests every API without its required permissions, with exactly those permissions, and with the same
//! permissions on another resource.

mod requests;
mod rules;

use std::collections::BTreeSet;
use std::net::IpAddr;

use chronik_net::codec::messages::create_topics_response::CreatableTopicResult;
use chronik_net::codec::messages::delete_topics_request::DeleteTopicState;
use chronik_net::codec::messages::describe_transactions_response::{TopicData, TransactionState};
use chronik_net::codec::messages::list_groups_response::ListedGroup;
use chronik_net::codec::messages::list_transactions_response::TransactionState as ListedTransaction;
use chronik_net::codec::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponseTopics,
};
use chronik_net::codec::messages::{
    CreateTopicsResponse, DeleteTopicsRequest, DescribeTransactionsResponse, GroupId, InitProducerIdRequest,
    ListGroupsResponse, ListTransactionsResponse, OffsetFetchResponse, TopicName, TransactionalId,
};
use chronik_net::codec::{RequestHeader, SUPPORTED, encode_response};
use chronik_security::acl::{AclSet, AuthorizerConfig, Binding, CLUSTER_NAME, PatternType, Permission};
use chronik_security::principal::Principal;
use regex::Regex;

use self::requests::text;
use self::rules::{APIS_WITHOUT_RULE, EACH_RESOURCE, RequiredPermission, Rule, rules};
use super::*;
use crate::config::server::security::AuthorizationConfig;
use crate::handlers::tests::MetadataFixture;
use crate::metadata::security::SecurityState;
use crate::security::NodeSecurity;
use crate::security::identity::Identity;

type GrantedPermission<'a> = (Operation, ResourceType, &'a str);

/// Returns a client with exactly these permissions.
fn client(permissions: &[GrantedPermission<'_>]) -> Access {
    client_with_enforcement(true, permissions)
}

fn client_with_enforcement(enforce: bool, permissions: &[GrantedPermission<'_>]) -> Access {
    let binding = |(operation, resource, name): &GrantedPermission<'_>| Binding {
        resource: *resource,
        pattern: PatternType::Literal,
        name: (*name).to_owned(),
        principal: "User:alice".into(),
        host: "*".into(),
        operation: *operation,
        permission: Permission::Allow,
    };
    let state =
        SecurityState { acls: permissions.iter().map(binding).collect::<AclSet>(), ..Default::default() };
    let authorization = AuthorizationConfig { rules: AuthorizerConfig::default(), enforce };
    let security = NodeSecurity::new([].into(), Some(authorization), None);
    let alice = Identity::of_certificate(Principal::user("alice"), None);
    Access::new(&security, &state, &alice, IpAddr::from([10, 0, 0, 1]), "test")
}

/// Returns a client with the permissions in `required`, for a request that names `resource_names`.
fn client_with(required: &[RequiredPermission], resource_names: &[&'static str]) -> Access {
    let permissions = required.iter().flat_map(|(operation, resource, name, _)| {
        let names = if *name == EACH_RESOURCE { resource_names.to_vec() } else { vec![*name] };
        names.into_iter().map(|name| (*operation, *resource, name))
    });
    client(&permissions.collect::<Vec<_>>())
}

fn fixture_with_topics() -> MetadataFixture {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(7, "mine", 1);
    fixture.create_topic(8, "theirs", 1);
    fixture
}

/// Returns the error codes in a response.
fn errors(response: &Response) -> BTreeSet<i16> {
    let code = Regex::new(r"error_code: (-?\d+)").unwrap();
    let debug_text = format!("{response:?}");
    let codes = code.captures_iter(&debug_text).map(|found| found[1].parse().unwrap());
    codes.filter(|code| *code != 0).collect()
}

fn encoded(rule: &Rule, version: i16, response: Response) -> Vec<u8> {
    let header = RequestHeader { api: rule.api, api_version: version, correlation_id: 1, client_id: None };
    let frame =
        encode_response(&header, response).unwrap_or_else(|error| panic!("{}: {error}", rule.api.name()));
    frame.into_slices().concat()
}

/// Runs `check` for each rule, in each version that the rule covers.
fn for_each_rule(check: impl Fn(&Rule, i16)) {
    for rule in rules() {
        let served = rule.api.versions();
        for version in served.served_min.max(rule.versions.0)..=served.max.min(rule.versions.1) {
            check(&rule, version);
        }
    }
}

#[test]
fn every_api_has_a_rule() {
    let apis_with_rule: BTreeSet<&str> = rules().iter().map(|rule| rule.api.name()).collect();
    let others = APIS_WITHOUT_RULE.iter().map(|api| api.name());
    let all: BTreeSet<&str> = SUPPORTED.iter().map(|range| range.api.name()).collect();
    assert_eq!(apis_with_rule.iter().copied().chain(others).collect::<BTreeSet<_>>(), all);
    assert_eq!(apis_with_rule.len() + APIS_WITHOUT_RULE.len(), all.len(), "an API is in both lists");
}

#[test]
fn required_permissions_are_sufficient() {
    let fixture = fixture_with_topics();
    for_each_rule(|rule, version| {
        let access = client_with(rule.required, &["mine"]);
        let request = (rule.build)(version, &["mine"]);
        match authorize_request(&access, fixture.builder.current(), version, request.clone()) {
            AuthorizationResult::Allowed(allowed) => assert_eq!(allowed, request),
            other => panic!("{} {version}: {other:?}", rule.api.name()),
        }
    });
}

/// Tests each required permission when it is missing, and when it is granted on another resource. The
/// response must have the error for that permission, and must not depend on which resources exist.
#[test]
fn each_missing_permission_gives_its_error() {
    let (fixture, empty) = (fixture_with_topics(), MetadataFixture::new());
    for_each_rule(|rule, version| {
        for (missing, (operation, resource, name, code)) in rule.required.iter().enumerate() {
            let mut others = rule.required.to_vec();
            others.remove(missing);
            let lacking_client = client_with(&others, &["mine"]);
            let mut misdirected_permissions = others.clone();
            if *name != CLUSTER_NAME {
                misdirected_permissions.push((*operation, *resource, "elsewhere", 0));
            }
            for access in [lacking_client, client_with(&misdirected_permissions, &["mine"])] {
                let case = format!("{} {version} without {operation} on {resource}", rule.api.name());
                let rejection = |fixture: &MetadataFixture| {
                    let request = (rule.build)(version, &["mine"]);
                    match authorize_request(&access, fixture.builder.current(), version, request) {
                        AuthorizationResult::Denied(Some(response)) => response,
                        AuthorizationResult::PartlyAllowed(allowed_request, response) => {
                            assert!(
                                !format!("{allowed_request:?}").contains("mine"),
                                "{case}: {allowed_request:?}"
                            );
                            response
                        }
                        other => panic!("{case}: {other:?}"),
                    }
                };
                let response = rejection(&fixture);
                assert_eq!(errors(&response), BTreeSet::from([*code]), "{case}: {response:?}");
                let bytes = encoded(rule, version, response);
                let is_by_id =
                    version >= 10 || format!("{:?}", (rule.build)(version, &["mine"])).contains("000007");
                if !is_by_id {
                    assert_eq!(
                        bytes,
                        encoded(rule, version, rejection(&empty)),
                        "{case}: the response reveals what exists"
                    );
                }
            }
        }
    });
}

/// If a request names two resources and the client may use only one, the handler receives only the allowed
/// resource, and the response has rows for both.
#[test]
fn partly_authorized_request_continues_with_its_allowed_part() {
    let fixture = fixture_with_topics();
    for_each_rule(|rule, version| {
        let authorize = |access: &Access, parts: &[&str]| {
            authorize_request(access, fixture.builder.current(), version, (rule.build)(version, parts))
        };
        if !rule.required.iter().any(|(_, _, name, _)| *name == EACH_RESOURCE) {
            return;
        }
        let access = client_with(rule.required, &["mine"]);
        let AuthorizationResult::PartlyAllowed(request, rejected) = authorize(&access, &["mine", "theirs"])
        else {
            // These requests have a single key, or are atomic.
            assert!(
                matches!(rule.api.name(), "FindCoordinator" | "AddPartitionsToTxn"),
                "{}",
                rule.api.name()
            );
            return;
        };
        assert_eq!(request, (rule.build)(version, &["mine"]), "{}", rule.api.name());
        // Use the response for a client without permissions in place of the handler's response.
        let unauthorized = client_with(&rule.required[..rule.required.len() - 1], &[]);
        let (AuthorizationResult::Denied(Some(response)) | AuthorizationResult::PartlyAllowed(_, response)) =
            authorize(&unauthorized, &["mine"])
        else {
            panic!("{}", rule.api.name());
        };
        let both = merge_response(&Access::default(), response, Some(rejected));
        let (AuthorizationResult::Denied(Some(expected)) | AuthorizationResult::PartlyAllowed(_, expected)) =
            authorize(&unauthorized, &["mine", "theirs"])
        else {
            panic!("{}", rule.api.name());
        };
        assert_eq!(both, expected);
    });
}

/// Covers both disabled ACLs and ACLs that are not enforced.
#[test]
fn everything_is_allowed_unless_acls_are_enforced() {
    let fixture = fixture_with_topics();
    for access in [Access::default(), client_with_enforcement(false, &[])] {
        for_each_rule(|rule, version| {
            let request = (rule.build)(version, &["mine", "theirs"]);
            let result = authorize_request(&access, fixture.builder.current(), version, request.clone());
            assert!(
                matches!(result, AuthorizationResult::Allowed(allowed) if allowed == request),
                "{}",
                rule.api.name()
            );
        });
    }
}

/// Java producers are idempotent by default.
#[test]
fn a_producer_that_may_write_to_one_topic_gets_its_id() {
    let authorize = |permissions: &[GrantedPermission<'_>]| {
        let request = Request::InitProducerId(InitProducerIdRequest::default().with_transactional_id(None));
        authorize_request(&client(permissions), MetadataFixture::new().builder.current(), 5, request)
    };
    assert!(matches!(
        authorize(&[(Operation::Write, ResourceType::Topic, "mine")]),
        AuthorizationResult::Allowed(_)
    ));
    assert!(matches!(
        authorize(&[(Operation::Read, ResourceType::Topic, "mine")]),
        AuthorizationResult::Denied(_)
    ));
}

#[test]
fn delete_topics_errors_reveal_only_what_the_client_may_describe() {
    let fixture = fixture_with_topics();
    let rows = |permissions: &[GrantedPermission<'_>], request: Request| match authorize_request(
        &client(permissions),
        fixture.builder.current(),
        6,
        request,
    ) {
        AuthorizationResult::Denied(Some(Response::DeleteTopics(response))) => {
            let row = response.responses.into_iter().next().unwrap();
            (row.error_code, row.name.map(|name| name.to_string()))
        }
        other => panic!("{other:?}"),
    };
    let delete_request = |name: Option<&str>, id: u128| {
        let topic = DeleteTopicState::default()
            .with_name(name.map(|name| TopicName(text(name))))
            .with_topic_id(Uuid::from_u128(id));
        Request::DeleteTopics(DeleteTopicsRequest::default().with_topics(vec![topic]))
    };
    let describe_all_topics = [(Operation::Describe, ResourceType::Topic, "*")];
    let name = |name: &str| Some(name.to_owned());
    assert_eq!(rows(&[], delete_request(None, 7)), (29, None));
    assert_eq!(rows(&describe_all_topics, delete_request(None, 7)), (29, name("mine")));
    assert_eq!(rows(&[], delete_request(None, 99)), (100, None));
    assert_eq!(rows(&[], delete_request(Some("no"), 0)), (29, name("no")));
    assert_eq!(rows(&describe_all_topics, delete_request(Some("no"), 0)), (3, name("no")));
    assert_eq!(rows(&describe_all_topics, delete_request(Some("mine"), 0)), (29, name("mine")));
}

#[test]
fn listings_omit_what_the_client_may_not_describe() {
    let shown = |permissions: &[GrantedPermission<'_>], response: Response| {
        let shown = format!("{:?}", merge_response(&client(permissions), response, None));
        ["mine", "theirs"].map(|name| shown.contains(name))
    };
    let group = |name| ListedGroup::default().with_group_id(GroupId(text(name)));
    let groups = || {
        Response::ListGroups(ListGroupsResponse::default().with_groups(vec![group("mine"), group("theirs")]))
    };
    let describe = Operation::Describe;
    assert_eq!(shown(&[(describe, ResourceType::Group, "mine")], groups()), [true, false]);
    assert_eq!(shown(&[(describe, ResourceType::Cluster, CLUSTER_NAME)], groups()), [true, true]);
    assert_eq!(shown(&[], groups()), [false, false]);

    let row = |name| ListedTransaction::default().with_transactional_id(TransactionalId(text(name)));
    let listed =
        ListTransactionsResponse::default().with_transaction_states(vec![row("mine"), row("theirs")]);
    let permission = [(describe, ResourceType::TransactionalId, "mine")];
    assert_eq!(shown(&permission, Response::ListTransactions(listed)), [true, false]);

    let topic = |name| TopicData::default().with_topic(TopicName(text(name)));
    let state = TransactionState::default().with_topics(vec![topic("mine"), topic("theirs")]);
    let described = DescribeTransactionsResponse::default().with_transaction_states(vec![state]);
    let permission = [(describe, ResourceType::Topic, "mine")];
    assert_eq!(shown(&permission, Response::DescribeTransactions(described)), [true, false]);

    let topic = |name| OffsetFetchResponseTopics::default().with_name(TopicName(text(name)));
    let group = OffsetFetchResponseGroup::default().with_topics(vec![topic("mine"), topic("theirs")]);
    let fetched = Response::OffsetFetch(OffsetFetchResponse::default().with_groups(vec![group]));
    assert_eq!(shown(&permission, fetched), [true, false]);
}

#[test]
fn configs_of_a_new_topic_need_describe_configs() {
    let created = |permission| {
        let row = CreatableTopicResult::default().with_name(TopicName(text("mine"))).with_num_partitions(4);
        let response = Response::CreateTopics(CreateTopicsResponse::default().with_topics(vec![row]));
        match merge_response(&client(&[(permission, ResourceType::Topic, "mine")]), response, None) {
            Response::CreateTopics(response) => {
                (response.topics[0].topic_config_error_code, response.topics[0].num_partitions)
            }
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(created(Operation::DescribeConfigs), (0, 4));
    assert_eq!(created(Operation::Create), (29, -1));
}
