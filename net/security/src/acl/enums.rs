//! The enums used in ACLs, with Kafka's codes and names.
//!
//! Invariant: the codes and JSON names are used in the metadata log and on the wire, so they never change.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Defines an enum whose variants have a wire code and a name in Kafka's tools.
macro_rules! acl_enum {
    ($(#[$about:meta])* $name:ident { $($(#[$doc:meta])* $value:ident = $code:literal $word:literal,)+ }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum $name { $($(#[$doc])* $value,)+ }

        impl $name {
            /// Every value, in the order of the codes.
            pub const EVERY: &'static [Self] = &[$(Self::$value,)+];

            /// The code on the wire.
            #[must_use]
            pub const fn code(self) -> i8 {
                match self { $(Self::$value => $code,)+ }
            }

            /// Returns the value for a wire code, or `None` if the code is unknown.
            #[must_use]
            pub const fn from_code(code: i8) -> Option<Self> {
                match code { $($code => Some(Self::$value),)+ _ => None }
            }

            /// Returns Kafka's name for the value, as Kafka's tools print it.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$value => $word,)+ }
            }

            /// Parses a name case-insensitively, with or without underscores, as Kafka's tools do.
            #[must_use]
            pub fn parse(text: &str) -> Option<Self> {
                Self::EVERY.iter().copied().find(|value| matches_name(value.name(), text))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

acl_enum! {
    /// The type of resource that an ACL applies to.
    ResourceType {
        /// A topic.
        Topic = 2 "TOPIC",
        /// A consumer, share or streams group.
        Group = 3 "GROUP",
        /// The cluster itself.
        Cluster = 4 "CLUSTER",
        /// A transactional id.
        TransactionalId = 5 "TRANSACTIONAL_ID",
        /// A delegation token.
        DelegationToken = 6 "DELEGATION_TOKEN",
        /// A user for whom delegation tokens are created.
        User = 7 "USER",
    }
}

acl_enum! {
    /// How a binding's name is matched.
    PatternType {
        /// The exact name, or every name if it is `*`.
        Literal = 3 "LITERAL",
        /// All names that start with the binding's name.
        Prefixed = 4 "PREFIXED",
    }
}

acl_enum! {
    /// How a filter's name is matched.
    PatternFilter {
        /// Bindings of either pattern type with exactly this name.
        Any = 1 "ANY",
        /// Bindings that apply to the resource of this name.
        Match = 2 "MATCH",
        /// Literal bindings with exactly this name.
        Literal = 3 "LITERAL",
        /// Prefixed bindings with exactly this name.
        Prefixed = 4 "PREFIXED",
    }
}

acl_enum! {
    /// An operation on a resource.
    Operation {
        /// Every operation.
        All = 2 "ALL",
        /// Read records, or participate in a group.
        Read = 3 "READ",
        /// Write records.
        Write = 4 "WRITE",
        /// Create topics.
        Create = 5 "CREATE",
        /// Delete topics, records or groups.
        Delete = 6 "DELETE",
        /// Change partitions, users, access control lists.
        Alter = 7 "ALTER",
        /// See that a resource exists, and its state.
        Describe = 8 "DESCRIBE",
        /// Operations that only brokers perform.
        ClusterAction = 9 "CLUSTER_ACTION",
        /// See configs.
        DescribeConfigs = 10 "DESCRIBE_CONFIGS",
        /// Change configs.
        AlterConfigs = 11 "ALTER_CONFIGS",
        /// Write idempotently to any topic that the principal may write to.
        IdempotentWrite = 12 "IDEMPOTENT_WRITE",
        /// Create delegation tokens for another user.
        CreateTokens = 13 "CREATE_TOKENS",
        /// See another user's delegation tokens.
        DescribeTokens = 14 "DESCRIBE_TOKENS",
        /// Leave a transaction prepared for an external coordinator.
        TwoPhaseCommit = 15 "TWO_PHASE_COMMIT",
    }
}

acl_enum! {
    /// Whether a binding allows or denies its operation.
    Permission {
        /// Denies the operation, overriding any ALLOW.
        Deny = 2 "DENY",
        /// Allows the operation.
        Allow = 3 "ALLOW",
    }
}

impl ResourceType {
    /// Returns the operations that are reported in `authorized_operations` for this type.
    #[must_use]
    pub const fn operations(self) -> &'static [Operation] {
        use Operation::{
            Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, Describe, DescribeConfigs,
            DescribeTokens, IdempotentWrite, Read, TwoPhaseCommit, Write,
        };
        match self {
            Self::Topic => &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs],
            Self::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Cluster => {
                &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite]
            }
            Self::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            Self::DelegationToken => &[Describe],
            Self::User => &[CreateTokens, DescribeTokens],
        }
    }

    /// Whether a binding for this type may name the operation.
    #[must_use]
    pub fn supports(self, operation: Operation) -> bool {
        // Kafka does not report DELETE among the cluster's operations, but a principal with DELETE on the
        // cluster may delete any topic.
        let deletes_topics = self == Self::Cluster && operation == Operation::Delete;
        operation == Operation::All || deletes_topics || self.operations().contains(&operation)
    }
}

impl Operation {
    /// The operation's bit in `authorized_operations`.
    #[must_use]
    pub const fn bit(self) -> i32 {
        1 << self.code()
    }
}

/// Returns whether `text` is an accepted spelling of `name`: `DESCRIBE_CONFIGS`, `DescribeConfigs`,
/// `describeconfigs`.
fn matches_name(name: &str, text: &str) -> bool {
    let letters = name.bytes().filter(|byte| *byte != b'_');
    text.eq_ignore_ascii_case(name) || text.bytes().map(|byte| byte.to_ascii_uppercase()).eq(letters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_and_names_round_trip() {
        for operation in Operation::EVERY {
            assert_eq!(Operation::from_code(operation.code()), Some(*operation));
            assert_eq!(Operation::parse(operation.name()), Some(*operation));
        }
        for resource in ResourceType::EVERY {
            assert_eq!(ResourceType::from_code(resource.code()), Some(*resource));
            assert_eq!(ResourceType::parse(&resource.name().to_lowercase()), Some(*resource));
        }
        assert_eq!(
            Operation::EVERY.iter().map(|o| o.code()).collect::<Vec<_>>(),
            (2..=15).collect::<Vec<_>>()
        );
        assert_eq!(
            ResourceType::EVERY.iter().map(|r| r.code()).collect::<Vec<_>>(),
            (2..=7).collect::<Vec<_>>()
        );
        for unknown in [-1, 0, 1, 16, 127] {
            assert_eq!(Operation::from_code(unknown), None);
        }
        assert_eq!((PatternType::Literal.code(), PatternType::Prefixed.code()), (3, 4));
        assert_eq!((Permission::Deny.code(), Permission::Allow.code()), (2, 3));
        assert_eq!((PatternFilter::Any.code(), PatternFilter::Match.code()), (1, 2));
    }

    #[test]
    fn names_are_parsed_as_in_kafka_tools() {
        for text in ["DESCRIBE_CONFIGS", "DescribeConfigs", "describeconfigs", "describe_configs"] {
            assert_eq!(Operation::parse(text), Some(Operation::DescribeConfigs), "{text}");
        }
        for text in ["", "ANY", "DESCRIBE__CONFIGS", " READ", "READ_", "R\u{e9}ad"] {
            assert_eq!(Operation::parse(text), None, "{text}");
        }
        assert_eq!(ResourceType::parse("TransactionalId"), Some(ResourceType::TransactionalId));
        assert_eq!(PatternFilter::parse("match"), Some(PatternFilter::Match));
    }

    #[test]
    fn supported_operations_match_kafka() {
        let operation_bits =
            |resource: ResourceType| resource.operations().iter().map(|o| o.bit()).sum::<i32>();
        assert_eq!(
            ResourceType::EVERY.iter().map(|r| operation_bits(*r)).collect::<Vec<_>>(),
            [3576, 3400, 8096, 33040, 256, 24576]
        );
    }
}
