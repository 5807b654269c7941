//! Creates ACLs over a raw connection.

use chronik_net::codec::ApiKey;
use chronik_security::acl::{Operation, PatternType, Permission, ResourceType};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::{CreateAclsRequest, CreateAclsResponse};

use crate::topics::str_bytes;
use crate::wire::Connection;

/// Broker configs that enable the authorizer and allow everyone to access resources that have no ACL.
pub const ALLOW_IF_NO_ACL_CONFIGS: [(&str, &str); 2] = [
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("allow.everyone.if.no.acl.found", "true"),
];

/// Returns an ACL for a literal resource name and a user on any host.
#[must_use]
pub fn binding(
    resource: ResourceType,
    name: &str,
    user: &str,
    operation: Operation,
    permission: Permission,
) -> AclCreation {
    AclCreation::default()
        .with_resource_type(resource.code())
        .with_resource_name(str_bytes(name))
        .with_resource_pattern_type(PatternType::Literal.code())
        .with_principal(str_bytes(&format!("User:{user}")))
        .with_host(str_bytes("*"))
        .with_operation(operation.code())
        .with_permission_type(permission.code())
}

/// Sends one CreateAcls request, without retrying.
///
/// # Errors
/// Returns the response if any ACL was rejected.
pub fn create(connection: &mut Connection, bindings: &[AclCreation]) -> Result<(), CreateAclsResponse> {
    let request = CreateAclsRequest::default().with_creations(bindings.to_vec());
    let response: CreateAclsResponse =
        connection.request(ApiKey::CreateAcls, 3, &request).expect("a response");
    if response.results.iter().all(|result| result.error_code == 0) { Ok(()) } else { Err(response) }
}
