//! Parts of requests that several callers build. Pure.

use kafka_protocol::messages::{DescribeAclsRequest, MetadataRequest, TopicName};
use kafka_protocol::protocol::StrBytes;

/// Converts a topic name to the type that requests use.
#[must_use]
pub fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}

/// Returns a Metadata request for all topics.
#[must_use]
pub fn all_topics() -> MetadataRequest {
    MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false)
}

/// Returns a DescribeAcls request for all ACLs.
#[must_use]
pub fn all_acls() -> DescribeAclsRequest {
    const ANY: i8 = 1;
    DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY)
}
