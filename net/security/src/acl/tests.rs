//! Tests of authorization decisions, against examples and against a naive scan that implements the rules
//! directly.

use std::net::IpAddr;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::principal::Principal;

const NAMES: [&str; 6] = ["a", "ab", "abc", "abd", "b", "b\u{e9}"];
const PRINCIPALS: [&str; 4] = ["User:alice", "User:bob", "User:*", "Group:alice"];
const HOSTS: [&str; 5] = ["*", "10.0.0.1", "::ffff:10.0.0.1", "10.0.0.2", "::1"];
const TYPES: [ResourceType; 2] = [ResourceType::Topic, ResourceType::Group];

fn binding(permission: Permission, operation: Operation, pattern: PatternType, name: &str) -> Binding {
    let (principal, host) = ("User:alice".into(), "*".into());
    Binding {
        resource: ResourceType::Topic,
        pattern,
        name: name.into(),
        principal,
        host,
        operation,
        permission,
    }
}

fn address(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// Returns whether the bindings allow `User:alice` to perform `operation` on the topic.
fn is_alice_allowed(bindings: &[Binding], operation: Operation, topic: &str) -> bool {
    let authorizer = Authorizer::new(&bindings.iter().cloned().collect(), &AuthorizerConfig::default());
    authorizer.allows(&Principal::user("alice"), address("10.0.0.1"), operation, ResourceType::Topic, topic)
}

#[test]
fn deny_beats_allow_whatever_the_patterns() {
    let patterns =
        [(PatternType::Literal, "orders"), (PatternType::Prefixed, "ord"), (PatternType::Literal, "*")];
    for (allow_pattern, allow_name) in patterns {
        let allow = binding(Permission::Allow, Operation::Read, allow_pattern, allow_name);
        assert!(is_alice_allowed(std::slice::from_ref(&allow), Operation::Read, "orders"));
        for (deny_pattern, deny_name) in patterns {
            for operation in [Operation::Read, Operation::All] {
                let deny = binding(Permission::Deny, operation, deny_pattern, deny_name);
                assert!(!is_alice_allowed(&[allow.clone(), deny], Operation::Read, "orders"));
            }
        }
    }
}

#[test]
fn only_allow_implies_other_operations() {
    let all_topics = |permission, operation| binding(permission, operation, PatternType::Literal, "*");
    let allow_all = all_topics(Permission::Allow, Operation::All);
    for operation in [Operation::Read, Operation::Write, Operation::Delete, Operation::Alter] {
        assert!(is_alice_allowed(&[all_topics(Permission::Allow, operation)], Operation::Describe, "t"));
        let bindings = [allow_all.clone(), all_topics(Permission::Deny, operation)];
        assert!(!is_alice_allowed(&bindings, operation, "t"));
        assert!(is_alice_allowed(&bindings, Operation::Describe, "t"));
    }
    assert!(!is_alice_allowed(&[all_topics(Permission::Allow, Operation::Create)], Operation::Describe, "t"));
    assert!(!is_alice_allowed(&[all_topics(Permission::Allow, Operation::Describe)], Operation::Read, "t"));
    assert!(is_alice_allowed(
        &[all_topics(Permission::Allow, Operation::AlterConfigs)],
        Operation::DescribeConfigs,
        "t"
    ));
}

#[test]
fn stale_acls_allow_only_super_users() {
    let rules =
        AuthorizerConfig { super_users: vec!["User:root".into()], allow_everyone_if_no_acl_found: true };
    let authorizer = Authorizer::super_users_only(&rules);
    let decide = |user: &str| {
        let (principal, client_ip) = (Principal::user(user), address("10.0.0.1"));
        let topic = ResourceType::Topic;
        let decision = authorizer.decide(&principal, client_ip, Operation::Read, topic, "t");
        assert_eq!(authorizer.allows(&principal, client_ip, Operation::Read, topic, "t"), decision.allowed);
        assert_eq!(
            authorizer.allows_by_resource_type(&principal, client_ip, Operation::Read, topic),
            decision.allowed
        );
        assert_eq!(
            authorizer.authorized_operations(&principal, client_ip, topic, "t") != 0,
            decision.allowed
        );
        (decision.allowed, decision.by)
    };
    assert_eq!((decide("root"), decide("alice")), ((true, Reason::SuperUser), (false, Reason::Outdated)));
}

#[test]
fn super_users_may_do_what_is_denied() {
    let deny = binding(Permission::Deny, Operation::All, PatternType::Literal, "*");
    let set: AclSet = [Binding { principal: "User:*".into(), ..deny }].into_iter().collect();
    let super_users = vec![" User:admin".into(), "Group:alice".into()];
    let authorizer = Authorizer::new(&set, &AuthorizerConfig { super_users, ..AuthorizerConfig::default() });
    let client_ip = address("10.0.0.1");
    let [admin, alice] = ["admin", "alice"].map(Principal::user);
    let (operation, resource) = (Operation::Write, ResourceType::Topic);
    assert_eq!(authorizer.decide(&admin, client_ip, operation, resource, "t").by, Reason::SuperUser);
    assert!(authorizer.allows_by_resource_type(&admin, client_ip, operation, resource));
    assert_eq!(authorizer.authorized_operations(&admin, client_ip, ResourceType::Group, "g"), 3400);
    assert!(!authorizer.allows(&alice, client_ip, operation, resource, "t"));
    assert!(!authorizer.allows_by_resource_type(&alice, client_ip, operation, resource));
    assert_eq!(authorizer.authorized_operations(&alice, client_ip, resource, "t"), 0);
}

#[test]
fn hosts_are_addresses() {
    let allow = binding(Permission::Allow, Operation::Read, PatternType::Literal, "t");
    let decide = |host: &str, client_ip: &str| {
        let set = [Binding { host: host.into(), ..allow.clone() }].into_iter().collect();
        let authorizer = Authorizer::new(&set, &AuthorizerConfig::default());
        authorizer.allows(
            &Principal::user("alice"),
            address(client_ip),
            Operation::Read,
            ResourceType::Topic,
            "t",
        )
    };
    for (host, client_ip) in [
        ("10.0.0.1", "10.0.0.1"),
        ("10.0.0.1", "::ffff:10.0.0.1"),
        ("::ffff:10.0.0.1", "10.0.0.1"),
        ("0:0:0:0:0:0:0:1", "::1"),
        ("*", "::1"),
    ] {
        assert!(decide(host, client_ip), "{host} from {client_ip}");
    }
    for (host, client_ip) in [("10.0.0.1", "10.0.0.2"), ("127.0.0.1", "::1"), ("localhost", "127.0.0.1")] {
        assert!(!decide(host, client_ip), "{host} from {client_ip}");
    }
}

#[test]
fn allow_everyone_applies_only_to_resources_without_acls() {
    let prefix_binding = binding(Permission::Allow, Operation::Read, PatternType::Prefixed, "bob.");
    let set: AclSet = [Binding { principal: "User:bob".into(), ..prefix_binding }].into_iter().collect();
    let allow_everyone_rules =
        AuthorizerConfig { allow_everyone_if_no_acl_found: true, ..AuthorizerConfig::default() };
    let reason = |rules, topic| {
        let (alice, client_ip) = (Principal::user("alice"), address("10.0.0.1"));
        Authorizer::new(&set, rules).decide(&alice, client_ip, Operation::Read, ResourceType::Topic, topic).by
    };
    assert_eq!(reason(&allow_everyone_rules, "other"), Reason::OpenName);
    assert_eq!(reason(&allow_everyone_rules, "bob.x"), Reason::NoBinding);
    assert_eq!(reason(&AuthorizerConfig::default(), "other"), Reason::NoBinding);
}

#[test]
fn reason_displays_the_matching_binding() {
    let deny = binding(Permission::Deny, Operation::Read, PatternType::Prefixed, "app.");
    let authorizer = Authorizer::new(&[deny].into_iter().collect(), &AuthorizerConfig::default());
    let (alice, client_ip) = (Principal::user("alice"), address("10.0.0.1"));
    let decision = authorizer.decide(&alice, client_ip, Operation::Read, ResourceType::Topic, "app.x");
    assert!(!decision.allowed);
    assert_eq!(decision.by.to_string(), "DENY READ on PREFIXED TOPIC 'app.' for User:alice from *");
}

#[test]
fn copies_of_a_set_do_not_change_each_other() {
    let deny = binding(Permission::Deny, Operation::Read, PatternType::Literal, "t");
    let mut set = AclSet::default();
    assert!(set.insert(deny.clone()));
    assert!(!set.insert(deny.clone()));
    let before = set.clone();
    assert!(set.remove(&deny));
    assert!(!set.remove(&deny));
    assert_eq!((before.len(), set.len()), (1, 0));
    assert_eq!(set, AclSet::default());
    let json = serde_json::to_string(&before).unwrap();
    assert!(json.starts_with(r#"[{"resource":"topic","#));
    assert_eq!(serde_json::from_str::<AclSet>(&json).unwrap(), before);
}

#[test]
fn authorizer_is_unaffected_by_later_changes_to_the_set() {
    let allow = binding(Permission::Allow, Operation::Read, PatternType::Literal, "t");
    let deny = Binding { permission: Permission::Deny, ..allow.clone() };
    let (alice, client_ip) = (Principal::user("alice"), address("10.0.0.1"));
    let authorizer = |set: &AclSet| Authorizer::new(set, &AuthorizerConfig::default());
    let decide = |acl_authorizer: &Authorizer| {
        acl_authorizer.allows(&alice, client_ip, Operation::Read, ResourceType::Topic, "t")
    };
    let mut set: AclSet = [allow].into_iter().collect();
    let before = authorizer(&set);
    set.insert(deny.clone());
    let denied = authorizer(&set);
    set.remove(&deny);
    assert_eq!([decide(&before), decide(&denied), decide(&authorizer(&set))], [true, false, true]);
}

/// A reference implementation that scans all bindings.
struct NaiveAuthorizer<'a> {
    bindings: &'a [Binding],
    user: &'a str,
    client_ip: IpAddr,
    allow_everyone_if_no_acl_found: bool,
}

impl NaiveAuthorizer<'_> {
    fn allows(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        let matches_name = |b: &&Binding| {
            let by_name = match b.pattern {
                PatternType::Literal => b.name == "*" || b.name == name,
                PatternType::Prefixed => name.starts_with(&b.name),
            };
            b.resource == resource && by_name
        };
        let matching: Vec<_> = self.bindings.iter().filter(matches_name).collect();
        if matching.is_empty() {
            return self.allow_everyone_if_no_acl_found;
        }
        let matches_client = |b: &&&Binding| {
            let by_host = b.host == "*" || address(&b.host).to_canonical() == self.client_ip.to_canonical();
            by_host && (b.principal == "User:*" || b.principal == format!("User:{}", self.user))
        };
        let applicable: Vec<_> = matching.iter().filter(matches_client).collect();
        let has_rule = |permission, covers: &dyn Fn(Operation) -> bool| {
            applicable.iter().any(|b| b.permission == permission && covers(b.operation))
        };
        let same = |o| o == operation || o == Operation::All;
        let implies = |o| match operation {
            Operation::Describe => {
                matches!(o, Operation::Read | Operation::Write | Operation::Delete | Operation::Alter)
            }
            Operation::DescribeConfigs => o == Operation::AlterConfigs,
            _ => false,
        };
        !has_rule(Permission::Deny, &same) && has_rule(Permission::Allow, &|o| same(o) || implies(o))
    }

    /// Tries every name in `NAMES`, and also names that contain a `z`. No pattern contains a `z`, so only
    /// prefixes and `*` match those names.
    fn allows_by_resource_type(&self, operation: Operation, resource: ResourceType) -> bool {
        let longer = NAMES.map(|name| format!("{name}z"));
        let names = NAMES.into_iter().chain(longer.iter().map(String::as_str)).chain(["z"]);
        names.into_iter().any(|name| self.allows(operation, resource, name))
    }
}

fn bindings() -> impl Strategy<Value = Binding> {
    let literal = select(NAMES.to_vec()).prop_map(|name| (PatternType::Literal, name));
    let prefixed = select(NAMES.to_vec()).prop_map(|name| (PatternType::Prefixed, name));
    let pattern = prop_oneof![4 => literal, 4 => prefixed, 1 => Just((PatternType::Literal, "*"))];
    let client = (select(PRINCIPALS.to_vec()), select(HOSTS.to_vec()));
    let access = (select(Operation::EVERY), select(Permission::EVERY));
    (select(TYPES.to_vec()), pattern, client, access).prop_map(
        |(resource, (pattern, name), (principal, host), (operation, permission))| Binding {
            resource,
            pattern,
            name: name.into(),
            principal: principal.into(),
            host: host.into(),
            operation,
            permission,
        },
    )
}

fn filters() -> impl Strategy<Value = Filter> {
    let pattern = select(PatternFilter::EVERY);
    let name = proptest::option::of(select([&NAMES[..], &["*", "abcz"]].concat()));
    (proptest::option::of(select(TYPES.to_vec())), pattern, name, proptest::option::of(bindings())).prop_map(
        |(resource, pattern, name, template)| Filter {
            resource,
            pattern,
            name: name.map(Into::into),
            principal: template.as_ref().map(|b| b.principal.clone()),
            host: template.map(|b| b.host),
            operation: None,
            permission: None,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn decisions_are_those_of_a_scan(
        changes in vec((bindings(), any::<proptest::sample::Index>(), 0..3), 1..30),
        open in any::<bool>(),
        user in select(vec!["alice", "bob", "carol"]),
        from in select(vec!["10.0.0.1", "::ffff:10.0.0.1", "::1"]),
        filter in filters(),
    ) {
        let mut set = AclSet::default();
        let mut naive: Vec<Binding> = Vec::new();
        for (binding, old, kind) in changes {
            // One change in three removes a binding.
            if kind == 0 && !naive.is_empty() {
                let gone = naive.remove(old.index(naive.len()));
                prop_assert!(set.remove(&gone));
            } else {
                let new = !naive.contains(&binding);
                prop_assert_eq!(set.insert(binding.clone()), new);
                if new {
                    naive.push(binding);
                }
            }
        }
        naive.sort();
        prop_assert_eq!(set.len(), naive.len());
        prop_assert_eq!(set.iter().cloned().collect::<Vec<_>>(), naive.clone());
        prop_assert_eq!(&set, &naive.iter().rev().cloned().collect());
        let expected: Vec<_> = naive.iter().filter(|binding| filter.matches(binding)).cloned().collect();
        prop_assert_eq!(set.find(&filter), expected);

        let rules = AuthorizerConfig { allow_everyone_if_no_acl_found: open, ..AuthorizerConfig::default() };
        let authorizer = Authorizer::new(&set, &rules);
        let (who, from) = (Principal::user(user), address(from));
        let scan = NaiveAuthorizer { bindings: &naive, user, client_ip: from, allow_everyone_if_no_acl_found: open };
        for resource in TYPES {
            for name in NAMES.into_iter().chain(["abcz", "z", "", "b\u{ea}"]) {
                let mut reported = 0;
                for operation in Operation::EVERY.iter().copied() {
                    let expected = scan.allows(operation, resource, name);
                    prop_assert_eq!(authorizer.allows(&who, from, operation, resource, name), expected);
                    prop_assert_eq!(authorizer.decide(&who, from, operation, resource, name).allowed, expected);
                    if expected && resource.operations().contains(&operation) {
                        reported |= operation.bit();
                    }
                }
                prop_assert_eq!(authorizer.authorized_operations(&who, from, resource, name), reported);
            }
            for operation in Operation::EVERY.iter().copied() {
                let expected = scan.allows_by_resource_type(operation, resource);
                prop_assert_eq!(authorizer.allows_by_resource_type(&who, from, operation, resource), expected);
            }
        }
    }
}

#[test]
fn a_range_of_hosts_covers_exactly_its_addresses() {
    let host_binding = |host: &str, permission| Binding {
        resource: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: "orders".into(),
        principal: "User:alice".into(),
        host: host.into(),
        operation: Operation::Read,
        permission,
    };
    let decide = |bindings: &[Binding]| is_alice_allowed(bindings, Operation::Read, "orders");
    for host in ["10.0.0.0/8", "10.0.0.77/24", "10.0.0.1/32", "0.0.0.0/0", "::ffff:10.0.0.0/120"] {
        assert_eq!(host_binding(host, Permission::Allow).check(), Ok(()));
        assert!(decide(&[host_binding(host, Permission::Allow)]), "{host}");
        assert!(
            !decide(&[host_binding("*", Permission::Allow), host_binding(host, Permission::Deny)]),
            "{host}"
        );
    }
    for host in ["10.0.0.2/31", "11.0.0.0/8", "::/0"] {
        assert!(!decide(&[host_binding(host, Permission::Allow)]), "{host}");
    }
}
