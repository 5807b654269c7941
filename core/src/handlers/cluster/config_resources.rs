//! ListConfigResources, versions 0 and 1: lists the resources that DescribeConfigs can describe. Version 0
//! was called ListClientMetricsResources, and lists only client metrics subscriptions.
//!
//! Only groups that have their own configs are listed.

use std::collections::BTreeSet;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use kafka_protocol::protocol::StrBytes;

use super::configs::RESOURCE_BROKER_LOGGER;
use crate::metadata::controller::configs::{
    RESOURCE_BROKER, RESOURCE_CLIENT_METRICS, RESOURCE_GROUP, RESOURCE_TOPIC,
};
use crate::metadata::snapshot::Snapshot;

/// Handles a ListConfigResources request received on `listener`.
#[must_use]
pub(crate) fn list_config_resources(
    snapshot: &Snapshot,
    request: &ListConfigResourcesRequest,
    version: i16,
    listener: &str,
) -> ListConfigResourcesResponse {
    let supported_types: &[i8] = match version {
        0 => &[RESOURCE_CLIENT_METRICS],
        _ => &[
            RESOURCE_GROUP,
            RESOURCE_CLIENT_METRICS,
            RESOURCE_BROKER_LOGGER,
            RESOURCE_BROKER,
            RESOURCE_TOPIC,
        ],
    };
    let requested: BTreeSet<i8> = request.resource_types.iter().copied().collect();
    if requested.iter().any(|kind| !supported_types.contains(kind)) {
        return ListConfigResourcesResponse::default()
            .with_error_code(ResponseError::UnsupportedVersion.code());
    }
    let wanted = supported_types.iter().filter(|kind| requested.is_empty() || requested.contains(kind));
    let resources = wanted.flat_map(|kind| {
        let row = |name| ConfigResource::default().with_resource_name(name).with_resource_type(*kind);
        names(snapshot, *kind, listener).into_iter().map(row)
    });
    ListConfigResourcesResponse::default().with_config_resources(resources.collect())
}

fn names(snapshot: &Snapshot, kind: i8, listener: &str) -> Vec<StrBytes> {
    match kind {
        RESOURCE_TOPIC => {
            snapshot.topics.values().map(|topic| StrBytes::from_string(topic.name.to_string())).collect()
        }
        RESOURCE_BROKER | RESOURCE_BROKER_LOGGER => {
            snapshot.reachable(listener).map(|(node, ..)| StrBytes::from_string(node.0.to_string())).collect()
        }
        RESOURCE_GROUP => snapshot.groups.configs.keys().cloned().map(StrBytes::from_string).collect(),
        RESOURCE_CLIENT_METRICS => {
            snapshot.subscriptions.configs.keys().cloned().map(StrBytes::from_string).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::tests::{LISTENER, MetadataFixture};

    /// Returns the type and name of each listed resource, or the error code.
    fn list(version: i16, kinds: &[i8], listener: &str) -> Result<Vec<(i8, String)>, i16> {
        let mut fixture = MetadataFixture::new();
        fixture.create_topic(7, "t", 2);
        fixture.create_topic(8, "__consumer_offsets", 1);
        let request = ListConfigResourcesRequest::default().with_resource_types(kinds.to_vec());
        let response = list_config_resources(fixture.builder.current(), &request, version, listener);
        if response.error_code != 0 {
            assert_eq!(response.config_resources, []);
            return Err(response.error_code);
        }
        let rows = response.config_resources.iter();
        Ok(rows.map(|row| (row.resource_type, row.resource_name.to_string())).collect())
    }

    /// The expected results, and their order, are those of Kafka 4.3.1.
    #[test]
    fn resources_are_listed_as_by_kafka() {
        let rows =
            |kind, names: &[&str]| names.iter().map(|name| (kind, (*name).to_owned())).collect::<Vec<_>>();
        let topics = rows(2, &["__consumer_offsets", "t"]);
        assert_eq!(list(1, &[2], LISTENER), Ok(topics.clone()));
        assert_eq!(list(1, &[2, 2], LISTENER), Ok(topics.clone()));
        assert_eq!(list(1, &[4], LISTENER), Ok(rows(4, &["1", "2", "3"])));
        assert_eq!(list(1, &[4], "INTERNAL"), Ok(rows(4, &["1", "2"])));
        assert_eq!(list(1, &[16], LISTENER), Ok(Vec::new()));
        assert_eq!(list(1, &[32], LISTENER), Ok(Vec::new()));
        let all = [rows(8, &["1", "2", "3"]), rows(4, &["1", "2", "3"]), topics].concat();
        assert_eq!(list(1, &[], LISTENER), Ok(all));
        assert_eq!(list(0, &[], LISTENER), Ok(Vec::new()));
    }

    #[test]
    fn rejects_unsupported_resource_types() {
        for kinds in [&[0][..], &[3], &[2, 99]] {
            assert_eq!(list(1, kinds, LISTENER), Err(ResponseError::UnsupportedVersion.code()));
        }
    }
}
