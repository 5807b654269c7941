//! Authorization of config requests. Topic and group configs need a permission on that resource; all others
//! need one on the cluster.

use chronik_net::codec::messages::alter_configs_response::AlterConfigsResourceResponse;
use chronik_net::codec::messages::describe_configs_response::DescribeConfigsResult;
use chronik_net::codec::messages::incremental_alter_configs_response::AlterConfigsResourceResponse as IncrementalRow;
use chronik_net::codec::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use chronik_net::codec::{Request, Response, StrBytes};
use chronik_security::acl::Operation;
use kafka_protocol::ResponseError;

use super::{AuthorizationResult, RequestAuthorizer, message, take_denied};
use crate::handlers::cluster::configs::RESOURCE_BROKER_LOGGER;
use crate::metadata::controller::configs::{
    RESOURCE_BROKER, RESOURCE_CLIENT_METRICS, RESOURCE_GROUP, RESOURCE_TOPIC,
};

impl RequestAuthorizer<'_> {
    /// Returns whether the client may perform `operation` on the configs of a resource.
    fn allows_config_resource(&self, operation: Operation, resource_type: i8, name: &str) -> bool {
        match resource_type {
            RESOURCE_TOPIC => self.allows_topic(operation, name),
            RESOURCE_GROUP => self.allows_group(operation, name),
            RESOURCE_BROKER | RESOURCE_BROKER_LOGGER | RESOURCE_CLIENT_METRICS => {
                self.access.is_authorized_on_cluster(operation)
            }
            // The handler rejects unknown resource types.
            _ => true,
        }
    }

    pub(super) fn describe_configs(&self, mut request: DescribeConfigsRequest) -> AuthorizationResult {
        let denied = take_denied(&mut request.resources, |resource| {
            self.allows_config_resource(
                Operation::DescribeConfigs,
                resource.resource_type,
                &resource.resource_name,
            )
        });
        let rows = denied.iter().map(|resource| {
            let (code, message) = denial_code_and_message(resource.resource_type);
            DescribeConfigsResult::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
                .with_error_code(code)
                .with_error_message(message)
        });
        let denied_response = DescribeConfigsResponse::default().with_results(rows.collect());
        AuthorizationResult::from_counts(
            (request.resources.len(), Request::DescribeConfigs(request)),
            (denied.len(), Response::DescribeConfigs(denied_response)),
        )
    }

    pub(super) fn alter_configs(&self, mut request: AlterConfigsRequest) -> AuthorizationResult {
        let denied = take_denied(&mut request.resources, |resource| {
            self.allows_config_resource(
                Operation::AlterConfigs,
                resource.resource_type,
                &resource.resource_name,
            )
        });
        let rows = denied.iter().map(|resource| {
            let (code, message) = denial_code_and_message(resource.resource_type);
            AlterConfigsResourceResponse::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
                .with_error_code(code)
                .with_error_message(message)
        });
        let denied_response = AlterConfigsResponse::default().with_responses(rows.collect());
        AuthorizationResult::from_counts(
            (request.resources.len(), Request::AlterConfigs(request)),
            (denied.len(), Response::AlterConfigs(denied_response)),
        )
    }

    pub(super) fn alter_configs_incrementally(
        &self,
        mut request: IncrementalAlterConfigsRequest,
    ) -> AuthorizationResult {
        let denied = take_denied(&mut request.resources, |resource| {
            self.allows_config_resource(
                Operation::AlterConfigs,
                resource.resource_type,
                &resource.resource_name,
            )
        });
        let rows = denied.iter().map(|resource| {
            let (code, message) = denial_code_and_message(resource.resource_type);
            IncrementalRow::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
                .with_error_code(code)
                .with_error_message(message)
        });
        let denied_response = IncrementalAlterConfigsResponse::default().with_responses(rows.collect());
        AuthorizationResult::from_counts(
            (request.resources.len(), Request::IncrementalAlterConfigs(request)),
            (denied.len(), Response::IncrementalAlterConfigs(denied_response)),
        )
    }
}

fn denial_code_and_message(resource_type: i8) -> (i16, Option<StrBytes>) {
    let code = match resource_type {
        RESOURCE_TOPIC => ResponseError::TopicAuthorizationFailed,
        RESOURCE_GROUP => ResponseError::GroupAuthorizationFailed,
        _ => ResponseError::ClusterAuthorizationFailed,
    };
    (code.code(), message(code))
}
