//! Converts bindings and filters to and from Kafka's messages, which use numeric codes.

use chronik_security::acl::{Binding, Filter, Operation, PatternType, Permission, ResourceType};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::DeleteAclsMatchingAcl;
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};
use kafka_protocol::protocol::StrBytes;

/// The filter code that matches any value.
const ANY: i8 = 1;

pub(super) fn acl_creation(binding: &Binding) -> AclCreation {
    AclCreation::default()
        .with_resource_type(binding.resource.code())
        .with_resource_name(to_str_bytes(&binding.name))
        .with_resource_pattern_type(binding.pattern.code())
        .with_principal(to_str_bytes(&binding.principal))
        .with_host(to_str_bytes(&binding.host))
        .with_operation(binding.operation.code())
        .with_permission_type(binding.permission.code())
}

pub(super) fn describe_request(filter: &Filter) -> DescribeAclsRequest {
    DescribeAclsRequest::default()
        .with_resource_type_filter(filter.resource.map_or(ANY, ResourceType::code))
        .with_resource_name_filter(filter.name.as_deref().map(to_str_bytes))
        .with_pattern_type_filter(filter.pattern.code())
        .with_principal_filter(filter.principal.as_deref().map(to_str_bytes))
        .with_host_filter(filter.host.as_deref().map(to_str_bytes))
        .with_operation(filter.operation.map_or(ANY, Operation::code))
        .with_permission_type(filter.permission.map_or(ANY, Permission::code))
}

pub(super) fn delete_filter(filter: &Filter) -> DeleteAclsFilter {
    DeleteAclsFilter::default()
        .with_resource_type_filter(filter.resource.map_or(ANY, ResourceType::code))
        .with_resource_name_filter(filter.name.as_deref().map(to_str_bytes))
        .with_pattern_type_filter(filter.pattern.code())
        .with_principal_filter(filter.principal.as_deref().map(to_str_bytes))
        .with_host_filter(filter.host.as_deref().map(to_str_bytes))
        .with_operation(filter.operation.map_or(ANY, Operation::code))
        .with_permission_type(filter.permission.map_or(ANY, Permission::code))
}

/// Returns all bindings of a response, or `None` if one has an unknown code.
pub(super) fn bindings_from_response(response: &DescribeAclsResponse) -> Option<Vec<Binding>> {
    let rows =
        response.resources.iter().flat_map(|resource| resource.acls.iter().map(move |acl| (resource, acl)));
    let binding = |(resource, acl): (&DescribeAclsResource, &AclDescription)| {
        Some(Binding {
            resource: ResourceType::from_code(resource.resource_type)?,
            pattern: PatternType::from_code(resource.pattern_type)?,
            name: resource.resource_name.to_string(),
            principal: acl.principal.to_string(),
            host: acl.host.to_string(),
            operation: Operation::from_code(acl.operation)?,
            permission: Permission::from_code(acl.permission_type)?,
        })
    };
    rows.map(binding).collect()
}

/// Returns a deleted binding, or `None` if it has an unknown code.
pub(super) fn binding_from_deleted_acl(row: &DeleteAclsMatchingAcl) -> Option<Binding> {
    Some(Binding {
        resource: ResourceType::from_code(row.resource_type)?,
        pattern: PatternType::from_code(row.pattern_type)?,
        name: row.resource_name.to_string(),
        principal: row.principal.to_string(),
        host: row.host.to_string(),
        operation: Operation::from_code(row.operation)?,
        permission: Permission::from_code(row.permission_type)?,
    })
}

fn to_str_bytes(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}
