//! The client's error type, and the text of Kafka error codes.

use std::io;

use chronik_net_codec::ErrorCode;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

/// The reason why an operation of the client failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No node responds. Holds the error of the last attempt.
    #[error("no node of the cluster can be reached (last: {0})")]
    Unreachable(String),
    /// The settings are invalid, the cluster rejected the operation, or its state does not allow it.
    #[error("{0}")]
    Refused(String),
    /// The operation did not complete within its timeout.
    #[error("{0}")]
    NotInTime(String),
    /// A fetched batch is corrupt or cannot be decompressed.
    #[error("{topic}-{partition} has an unreadable batch: {why}")]
    UnreadableBatch {
        /// The batch's topic.
        topic: String,
        /// The batch's partition.
        partition: i32,
        /// The defect, with the batch's offset if it is known.
        why: String,
    },
    /// The caller's record callback failed.
    #[error(transparent)]
    Callback(io::Error),
}

/// Returns Kafka's name for an error code.
pub fn error_name(code: i16) -> String {
    ErrorCode::from_code(code).map_or_else(|| format!("error {code}"), |known| known.name().to_owned())
}

/// Formats an error as its name, followed by the broker's message if there is one.
pub fn error_text(code: i16, message: Option<&StrBytes>) -> String {
    use ResponseError::{
        ClusterAuthorizationFailed, GroupAuthorizationFailed, TopicAuthorizationFailed,
        TransactionalIdAuthorizationFailed,
    };
    let name = error_name(code);
    match (message.filter(|message| !message.is_empty()), ResponseError::try_from_code(code)) {
        (Some(message), _) => format!("{name}: {}", message.as_str()),
        (
            None,
            Some(
                ClusterAuthorizationFailed
                | GroupAuthorizationFailed
                | TopicAuthorizationFailed
                | TransactionalIdAuthorizationFailed,
            ),
        ) => format!("{name}: no ACL allows this operation for this user"),
        (None, _) => name,
    }
}

#[doc(hidden)]
pub use crate::former::error::*;
