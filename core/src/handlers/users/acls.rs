//! DescribeAcls, CreateAcls and DeleteAcls, versions 1 to 3.
//!
//! Runs on the connection's shard. DescribeAcls reads the metadata snapshot. Changes go to the active
//! controller. The response is sent only after this node has applied the change too, because tools read the
//! ACLs back immediately.
//!
//! Invariant: a node without `[authorization]` in its node file rejects all three APIs, so that nobody relies
//! on ACLs that are not enforced.

use std::rc::Rc;

use chronik_net::codec::messages::create_acls_response::AclCreationResult;
use chronik_net::codec::messages::delete_acls_response::DeleteAclsFilterResult;
use chronik_net::codec::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use chronik_net::codec::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};
use chronik_net::codec::{Request, Response, StrBytes};
use chronik_security::acl::{AclSet, Binding};
use kafka_protocol::ResponseError;

use crate::handlers::cluster::metadata_changes::{ALTER_TIMEOUT_MS, send_to_controller};
use crate::handlers::context::HandlerContext;
use crate::metadata::controller::acls::parse_describe_filter;
use crate::shard::controller::{ControllerReply, ControllerRequest};

/// Handles the three ACL APIs. Returns `None` for any other request.
pub(crate) async fn handle(context: &Rc<HandlerContext>, request: Request) -> Option<Response> {
    let is_disabled = context.security.authorization.is_none();
    let disabled_error = ResponseError::SecurityDisabled;
    Some(match request {
        Request::DescribeAcls(_) if is_disabled => Response::DescribeAcls(describe_error(
            disabled_error,
            "No Authorizer is configured on the broker",
        )),
        Request::CreateAcls(request) if is_disabled => {
            Response::CreateAcls(create_error(&request, disabled_error, "No Authorizer is configured."))
        }
        Request::DeleteAcls(request) if is_disabled => {
            Response::DeleteAcls(delete_error(&request, disabled_error, "No Authorizer is configured."))
        }
        Request::DescribeAcls(request) => {
            Response::DescribeAcls(describe(&context.router.snapshot().security.acls, &request))
        }
        Request::CreateAcls(request) => Response::CreateAcls(
            match send_to_controller(
                context,
                ControllerRequest::CreateAcls(request.clone()),
                ALTER_TIMEOUT_MS,
            )
            .await
            {
                ControllerReply::CreateAcls(response) => response,
                ControllerReply::Refused(code, reason) => create_error(&request, code, &reason),
                _ => create_error(&request, ResponseError::NotController, NO_CONTROLLER_MESSAGE),
            },
        ),
        Request::DeleteAcls(request) => Response::DeleteAcls(
            match send_to_controller(
                context,
                ControllerRequest::DeleteAcls(request.clone()),
                ALTER_TIMEOUT_MS,
            )
            .await
            {
                ControllerReply::DeleteAcls(response) => response,
                ControllerReply::Refused(code, reason) => delete_error(&request, code, &reason),
                _ => delete_error(&request, ResponseError::NotController, NO_CONTROLLER_MESSAGE),
            },
        ),
        _ => return None,
    })
}

/// Error message for clients while there is no active controller.
pub(crate) const NO_CONTROLLER_MESSAGE: &str = "There is no active controller at the moment.";

/// Lists the bindings that match the filter, grouped by resource pattern.
fn describe(acls: &AclSet, request: &DescribeAclsRequest) -> DescribeAclsResponse {
    let filter = match parse_describe_filter(request) {
        Ok(filter) => filter,
        Err(reason) => return describe_error(ResponseError::InvalidRequest, &reason),
    };
    let mut resources: Vec<DescribeAclsResource> = Vec::new();
    let mut last = None;
    // Bindings with the same resource pattern are adjacent.
    for binding in acls.find(&filter) {
        let entry = AclDescription::default()
            .with_principal(text(&binding.principal))
            .with_host(text(&binding.host))
            .with_operation(binding.operation.code())
            .with_permission_type(binding.permission.code());
        match resources
            .last_mut()
            .filter(|_| last.as_ref().is_some_and(|last| is_same_resource_pattern(last, &binding)))
        {
            Some(resource) => resource.acls.push(entry),
            None => resources.push(
                DescribeAclsResource::default()
                    .with_resource_type(binding.resource.code())
                    .with_resource_name(text(&binding.name))
                    .with_pattern_type(binding.pattern.code())
                    .with_acls(vec![entry]),
            ),
        }
        last = Some(binding);
    }
    DescribeAclsResponse::default().with_error_message(None).with_resources(resources)
}

fn is_same_resource_pattern(one: &Binding, other: &Binding) -> bool {
    (one.resource, one.pattern, &one.name) == (other.resource, other.pattern, &other.name)
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Builds a DescribeAcls error response.
pub(crate) fn describe_error(code: ResponseError, reason: &str) -> DescribeAclsResponse {
    DescribeAclsResponse::default().with_error_code(code.code()).with_error_message(Some(text(reason)))
}

/// Builds a CreateAcls response in which every binding has the given error.
pub(crate) fn create_error(
    request: &CreateAclsRequest,
    code: ResponseError,
    reason: &str,
) -> CreateAclsResponse {
    let row =
        AclCreationResult::default().with_error_code(code.code()).with_error_message(Some(text(reason)));
    CreateAclsResponse::default().with_results(vec![row; request.creations.len()])
}

/// Builds a DeleteAcls response in which every filter has the given error.
pub(crate) fn delete_error(
    request: &DeleteAclsRequest,
    code: ResponseError,
    reason: &str,
) -> DeleteAclsResponse {
    let row =
        DeleteAclsFilterResult::default().with_error_code(code.code()).with_error_message(Some(text(reason)));
    DeleteAclsResponse::default().with_filter_results(vec![row; request.filters.len()])
}

#[cfg(test)]
mod tests {
    use chronik_security::acl::{Operation, PatternFilter, PatternType, Permission, ResourceType};

    use super::*;

    fn binding(resource: ResourceType, name: &str, operation: Operation) -> Binding {
        Binding {
            resource,
            pattern: PatternType::Literal,
            name: name.into(),
            principal: "User:alice".into(),
            host: "*".into(),
            operation,
            permission: Permission::Allow,
        }
    }

    /// Returns the type, name and operations of each resource in the response.
    fn describe_rows(resource_type: i8, name: Option<&str>) -> Vec<(i8, String, Vec<i8>)> {
        let acls = AclSet::from_iter([
            binding(ResourceType::Topic, "a", Operation::Read),
            binding(ResourceType::Topic, "a", Operation::Write),
            binding(ResourceType::Topic, "b", Operation::Read),
            binding(ResourceType::Group, "a", Operation::Read),
        ]);
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(resource_type)
            .with_resource_name_filter(name.map(text))
            .with_pattern_type_filter(PatternFilter::Match.code())
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(1)
            .with_permission_type(1);
        let response = describe(&acls, &request);
        assert_eq!(response.error_code, 0);
        let row = |resource: &DescribeAclsResource| {
            let operations = resource.acls.iter().map(|entry| entry.operation).collect();
            (resource.resource_type, resource.resource_name.to_string(), operations)
        };
        response.resources.iter().map(row).collect()
    }

    #[test]
    fn bindings_are_listed_by_their_pattern() {
        let (a, b) = ((2, "a".to_owned(), vec![3, 4]), (2, "b".to_owned(), vec![3]));
        let group = (3, "a".to_owned(), vec![3]);
        assert_eq!(describe_rows(1, None), [a.clone(), b.clone(), group.clone()]);
        assert_eq!(describe_rows(2, None), [a.clone(), b]);
        assert_eq!(describe_rows(1, Some("a")), [a, group]);
    }

    #[test]
    fn rejects_filter_with_unknown_resource_type() {
        let request =
            DescribeAclsRequest::default().with_resource_type_filter(99).with_pattern_type_filter(3);
        let response = describe(&AclSet::default(), &request);
        assert_eq!(response.error_code, ResponseError::InvalidRequest.code());
        assert!(response.error_message.is_some_and(|reason| reason.contains("99")));
    }

    #[test]
    fn rejected_change_has_an_error_for_each_entry() {
        let creation = CreateAclsRequest::default().with_creations(vec![Default::default(); 3]);
        let rejected = create_error(&creation, ResponseError::SecurityDisabled, "off");
        assert_eq!(rejected.results.iter().map(|row| row.error_code).collect::<Vec<_>>(), [54; 3]);
        let deletion = DeleteAclsRequest::default().with_filters(vec![Default::default(); 2]);
        let rejected = delete_error(&deletion, ResponseError::SecurityDisabled, "off");
        assert_eq!(rejected.filter_results.iter().map(|row| row.error_code).collect::<Vec<_>>(), [54; 2]);
    }
}
