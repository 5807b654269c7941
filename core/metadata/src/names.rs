//! Topic names: Kafka's naming rules, internal topics and name collisions.

pub use chronik_net_codec::CLUSTER_METADATA;

use thiserror::Error;

/// The topic of committed offsets.
pub const CONSUMER_OFFSETS: &str = chronik_net_codec::CONSUMER_OFFSETS;
/// The topic of transaction state.
pub const TRANSACTION_STATE: &str = "__transaction_state";
/// The topic of share group state.
pub const SHARE_STATE: &str = "__share_group_state";
/// The topic of the schema registry. It is not internal, so it is compacted, mirrored and restored like any other.
pub const SCHEMAS: &str = "_schemas";
/// Kafka's limit: the name, a dash and the partition index must fit in a file name of 255 bytes.
pub const NAME_LENGTH_MAX: usize = 249;

/// The reason a topic name is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NameError {
    /// The name is empty.
    #[error("Topic name is invalid: the empty string is not allowed")]
    Empty,
    /// "." or "..".
    #[error("Topic name is invalid: '.' and '..' are not allowed")]
    Dots,
    /// The name is longer than [`NAME_LENGTH_MAX`].
    #[error("Topic name is invalid: the length of '{0}' is longer than the max allowed length 249")]
    TooLong(String),
    /// The name contains an illegal character.
    #[error(
        "Topic name is invalid: '{0}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
    )]
    Characters(String),
}

/// Checks a name as `org.apache.kafka.common.internals.Topic.validate` does.
///
/// # Errors
/// See [`NameError`].
pub fn check_topic_name(name: &str) -> Result<(), NameError> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    if name.is_empty() {
        return Err(NameError::Empty);
    }
    if name == "." || name == ".." {
        return Err(NameError::Dots);
    }
    if name.len() > NAME_LENGTH_MAX {
        return Err(NameError::TooLong(name.chars().take(NAME_LENGTH_MAX).collect()));
    }
    if !name.bytes().all(allowed) {
        return Err(NameError::Characters(name.to_owned()));
    }
    Ok(())
}

/// Whether the broker itself keeps state in the topic.
#[must_use]
pub fn is_internal(name: &str) -> bool {
    matches!(name, CONSUMER_OFFSETS | TRANSACTION_STATE | SHARE_STATE)
}

/// Returns the name with '.' replaced by '_', or `None` if it contains neither character. Topics with the
/// same key collide in metric names.
#[must_use]
pub fn collision_key(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_kafkas_rules() {
        let long = "a".repeat(249);
        for good in ["a", "A.b_c-9", "...", "__consumer_offsets", long.as_str()] {
            assert_eq!(check_topic_name(good), Ok(()), "{good}");
        }
        let longer = "a".repeat(250);
        for bad in ["", ".", "..", "a/b", "a b", "ä", "a\0", longer.as_str()] {
            assert!(check_topic_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn dots_and_underscores_collide() {
        assert_eq!(collision_key("a.b"), collision_key("a_b"));
        assert_eq!(collision_key("ab"), None);
    }
}
