//! ACL bindings, and filters that select them.
//!
//! Bindings are stored in the metadata log as JSON, so field names must not change. Call [`Binding::check`]
//! on every binding received from a client, because the metadata log and the set do not validate them.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Operation, PatternFilter, PatternType, Permission, ResourceType};

/// The wildcard: as a literal name it matches every name, and as a host every address.
pub const WILDCARD: &str = "*";

/// The only name that a resource of type CLUSTER has.
pub const CLUSTER_NAME: &str = "kafka-cluster";

/// Kafka's longest topic name, and so the longest useful prefix of one.
const TOPIC_BYTES_MAX: usize = 249;

/// Maximum length of all other names, including principals. Kafka's only limit is the 32,767 bytes of a
/// protocol string. The limit here is lower because every node keeps all bindings in memory, and even long
/// certificate names need only a few hundred bytes.
const NAME_BYTES_MAX: usize = 1_024;

/// One ACL entry. It allows or denies one operation on the matching resources, for a principal that connects
/// from a given host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Binding {
    /// The type of the resources.
    pub resource: ResourceType,
    /// How `name` is matched.
    pub pattern: PatternType,
    /// The resource name or prefix; a literal `*` matches every name.
    pub name: String,
    /// `User:alice`, or `User:*` for everybody.
    pub principal: String,
    /// The client's address, or `*` for any.
    pub host: String,
    /// The operation.
    pub operation: Operation,
    /// Whether the operation is allowed or denied.
    pub permission: Permission,
}

impl Binding {
    /// Validates the binding. Rejects bindings that Kafka rejects, and bindings that could never have an
    /// effect.
    ///
    /// # Errors
    /// The reason, as a sentence for the client.
    pub fn check(&self) -> Result<(), String> {
        self.check_name()?;
        check_principal(&self.principal)?;
        if self.host != WILDCARD && parse_ip_range(&self.host).is_none() {
            return Err("The host must be an IP address, a range such as 10.0.0.0/8, or '*'".into());
        }
        if !self.resource.supports(self.operation) {
            return Err(format!("Resources of type {} have no operation {}", self.resource, self.operation));
        }
        Ok(())
    }

    /// Whether the host is a range in CIDR notation.
    #[must_use]
    pub fn has_address_range(&self) -> bool {
        self.host.contains('/')
    }

    fn check_name(&self) -> Result<(), String> {
        let bytes_max = if self.resource == ResourceType::Topic { TOPIC_BYTES_MAX } else { NAME_BYTES_MAX };
        check_text("resource name", &self.name, bytes_max)?;
        if self.resource == ResourceType::Cluster && self.name != CLUSTER_NAME {
            return Err(format!("The only name of type CLUSTER is '{CLUSTER_NAME}'"));
        }
        // Kafka accepts this pattern, but it matches only names that start with a literal `*`. That is
        // dangerous for a DENY that was meant for every name.
        if self.pattern == PatternType::Prefixed && self.name == WILDCARD {
            return Err("The prefix '*' does not mean every name: use the literal '*'".into());
        }
        Ok(())
    }
}

impl fmt::Display for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resource, pattern, name, principal, host, operation, permission } = self;
        write!(f, "{permission} {operation} on {pattern} {resource} '{name}' for {principal} from {host}")
    }
}

/// A filter that selects bindings. A field that is `None` matches anything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// The type of the resources.
    pub resource: Option<ResourceType>,
    /// How `name` is matched.
    pub pattern: PatternFilter,
    /// The name to compare with the binding's name. With `Match`, it is a resource name, and selects the
    /// bindings that apply to that resource.
    pub name: Option<String>,
    /// The binding's exact principal: `User:alice` does not match `User:*`.
    pub principal: Option<String>,
    /// The binding's exact host: an address does not match `*`.
    pub host: Option<String>,
    /// The binding's exact operation: READ does not match ALL.
    pub operation: Option<Operation>,
    /// The permission.
    pub permission: Option<Permission>,
}

impl Filter {
    /// Returns whether the filter matches the binding.
    #[must_use]
    pub fn matches(&self, binding: &Binding) -> bool {
        self.resource.is_none_or(|resource| resource == binding.resource)
            && self.matches_pattern(binding.pattern)
            && self.name.as_deref().is_none_or(|name| self.matches_name(name, binding))
            && self.principal.as_ref().is_none_or(|principal| *principal == binding.principal)
            && self.host.as_deref().is_none_or(|host| is_same_host(host, &binding.host))
            && self.operation.is_none_or(|operation| operation == binding.operation)
            && self.permission.is_none_or(|permission| permission == binding.permission)
    }

    /// Returns whether the filter can match bindings of this pattern type.
    fn matches_pattern(&self, pattern: PatternType) -> bool {
        match self.pattern {
            PatternFilter::Any | PatternFilter::Match => true,
            PatternFilter::Literal => pattern == PatternType::Literal,
            PatternFilter::Prefixed => pattern == PatternType::Prefixed,
        }
    }

    fn matches_name(&self, name: &str, binding: &Binding) -> bool {
        match (self.pattern, binding.pattern) {
            (PatternFilter::Match, PatternType::Prefixed) => name.starts_with(&binding.name),
            (PatternFilter::Match, PatternType::Literal) => name == binding.name || binding.name == WILDCARD,
            _ => name == binding.name,
        }
    }
}

/// Checks that a principal has the form `Type:name`. Also used for `super_users` in a node's settings.
///
/// # Errors
/// The reason, as a sentence for the client.
pub fn check_principal(principal: &str) -> Result<(), String> {
    check_text("principal", principal, NAME_BYTES_MAX)?;
    match principal.split_once(':') {
        Some((kind, name)) if !kind.is_empty() && !name.is_empty() => Ok(()),
        _ => Err("The principal is not of the form Type:name, such as User:alice".into()),
    }
}

/// Parses a host as an IP address. An IPv4-mapped IPv6 address is converted to IPv4.
fn parse_ip(host: &str) -> Option<IpAddr> {
    host.parse::<IpAddr>().ok().map(|address| address.to_canonical())
}

/// Parses a host as one address or a range. A range of IPv4-mapped addresses is converted to IPv4.
pub(super) fn parse_ip_range(host: &str) -> Option<IpNet> {
    let Ok(range) = host.parse::<IpNet>() else { return parse_ip(host).map(IpNet::from) };
    match (range.addr(), range.addr().to_canonical()) {
        (IpAddr::V6(_), v4 @ IpAddr::V4(_)) => IpNet::new(v4, range.prefix_len().checked_sub(96)?).ok(),
        _ => Some(range),
    }
}

/// Compares hosts as addresses, because one address has several spellings: Java writes `0:0:0:0:0:0:0:1` for
/// `::1`.
fn is_same_host(one: &str, other: &str) -> bool {
    one == other || parse_ip(one).is_some_and(|first| parse_ip(other) == Some(first))
}

fn check_text(field_name: &str, text: &str, bytes_max: usize) -> Result<(), String> {
    if text.is_empty() {
        return Err(format!("The {field_name} is empty"));
    }
    if text.len() > bytes_max {
        return Err(format!("The {field_name} has {} bytes, the limit is {bytes_max}", text.len()));
    }
    // These texts appear in log lines, where a control character could forge a line.
    if text.chars().any(char::is_control) {
        return Err(format!("The {field_name} contains control characters"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binding() -> Binding {
        Binding {
            resource: ResourceType::TransactionalId,
            pattern: PatternType::Prefixed,
            name: "orders-".into(),
            principal: "User:alice".into(),
            host: "*".into(),
            operation: Operation::TwoPhaseCommit,
            permission: Permission::Allow,
        }
    }

    fn rejection(change: impl FnOnce(&mut Binding)) -> String {
        let mut changed = binding();
        change(&mut changed);
        changed.check().expect_err("must be refused")
    }

    #[test]
    fn json_format_in_the_metadata_log_is_stable() {
        let json = r#"{"resource":"transactional_id","pattern":"prefixed","name":"orders-","principal":"User:alice","host":"*","operation":"two_phase_commit","permission":"allow"}"#;
        assert_eq!(serde_json::to_string(&binding()).unwrap(), json);
        assert_eq!(serde_json::from_str::<Binding>(json).unwrap(), binding());
        let enums_json =
            serde_json::to_string(&(ResourceType::EVERY, Operation::EVERY, Permission::EVERY)).unwrap();
        assert_eq!(
            enums_json,
            r#"[["topic","group","cluster","transactional_id","delegation_token","user"],["all","read","write","create","delete","alter","describe","cluster_action","describe_configs","alter_configs","idempotent_write","create_tokens","describe_tokens","two_phase_commit"],["deny","allow"]]"#
        );
    }

    #[test]
    fn impossible_bindings_are_rejected() {
        assert_eq!(binding().check(), Ok(()));
        assert!(rejection(|b| b.name.clear()).contains("empty"));
        assert!(rejection(|b| b.name = "x".repeat(1_025)).contains("1025 bytes"));
        assert!(rejection(|b| b.name = "a\nb".into()).contains("control"));
        assert!(rejection(|b| b.name = "*".into()).contains("literal '*'"));
        for principal in ["", "alice", ":alice", "User:"] {
            assert!(rejection(|b| b.principal = principal.into()).contains("principal"), "{principal}");
        }
        for host in ["", "example.com", "10.0.0.0/33", "10.0.0/8", "10.0.0.1:9092", "10.0.0"] {
            assert!(rejection(|b| b.host = host.into()).contains("host"), "{host}");
        }
        assert!(rejection(|b| b.operation = Operation::Read).contains("no operation READ"));
    }

    #[test]
    fn names_depend_on_the_type() {
        let check_binding = |resource, name: &str| {
            let pattern = PatternType::Literal;
            Binding { resource, pattern, name: name.into(), operation: Operation::All, ..binding() }.check()
        };
        assert_eq!(check_binding(ResourceType::Topic, &"x".repeat(249)), Ok(()));
        assert!(check_binding(ResourceType::Topic, &"x".repeat(250)).is_err());
        assert_eq!(check_binding(ResourceType::Group, &"x".repeat(1_024)), Ok(()));
        assert_eq!(check_binding(ResourceType::Cluster, CLUSTER_NAME), Ok(()));
        assert!(check_binding(ResourceType::Cluster, "*").is_err());
        assert_eq!(check_binding(ResourceType::Topic, "*"), Ok(()));
    }

    fn matching_names(pattern: PatternFilter, name: &str) -> Vec<&'static str> {
        let literal = ["orders", "order", "*"].map(|name| (PatternType::Literal, name));
        let prefixed = ["orders", "order", "x"].map(|name| (PatternType::Prefixed, name));
        let name_filter = Filter {
            resource: None,
            pattern,
            name: Some(name.into()),
            principal: None,
            host: None,
            operation: None,
            permission: None,
        };
        let found = |(pattern, name): &(PatternType, &str)| {
            name_filter.matches(&Binding { pattern: *pattern, name: (*name).into(), ..binding() })
        };
        literal.into_iter().chain(prefixed).filter(found).map(|(_, name)| name).collect()
    }

    #[test]
    fn filters_match_by_binding_name_or_by_resource_name() {
        assert_eq!(matching_names(PatternFilter::Any, "orders"), ["orders", "orders"]);
        assert_eq!(matching_names(PatternFilter::Literal, "orders"), ["orders"]);
        assert_eq!(matching_names(PatternFilter::Prefixed, "order"), ["order"]);
        assert_eq!(matching_names(PatternFilter::Match, "orders"), ["orders", "*", "orders", "order"]);
        assert_eq!(matching_names(PatternFilter::Match, "order"), ["order", "*", "order"]);
        assert_eq!(matching_names(PatternFilter::Any, "*"), ["*"]);
    }

    #[test]
    fn filters_compare_hosts_as_addresses() {
        assert!(is_same_host("::1", "0:0:0:0:0:0:0:1"));
        assert!(is_same_host("::ffff:10.0.0.1", "10.0.0.1"));
        assert!(is_same_host("*", "*"));
        assert!(!is_same_host("*", "10.0.0.1"));
        assert!(!is_same_host("10.0.0.2", "10.0.0.1"));
    }
}
