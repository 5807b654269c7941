//! Plans ACL changes and parses ACLs from Kafka's messages.

use std::collections::BTreeSet;

use chronik_security::acl::{
    Binding, Filter, Operation, PatternFilter, PatternType, Permission, ResourceType,
};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
};
use kafka_protocol::protocol::StrBytes;

use super::{AdminResponse, Controller, EntryError, Plan, PlanContext};
use crate::command::Command;

/// Maximum number of ACL bindings in a cluster. Every node keeps all of them in memory, with an index.
pub const BINDINGS_MAX: usize = 100_000;

/// The code for "any" in ACL filters.
const ANY: i8 = 1;

/// The error message used while users, ACLs and quotas cannot be changed yet.
pub const SECURITY_UNSUPPORTED_MESSAGE: &str =
    "Users, ACLs and quotas can be changed once every node of the cluster has been upgraded and is up.";

/// Checks that every node can enforce a binding. An older node would ignore a DENY for a range.
pub(super) fn check_supported(state: &crate::state::MetadataState, binding: &Binding) -> Result<(), String> {
    match binding.has_address_range() && state.feature_level(crate::command::KAFKA_4_4) == 0 {
        true => {
            Err("A host can be a range once every node of the cluster has been upgraded and is up".to_owned())
        }
        false => Ok(()),
    }
}

/// Number of bindings that the response to a DeleteAcls lists again for later filters, after which no more filters are applied.
const REPEATED_BINDINGS_MAX: usize = 10_000;

impl Controller {
    /// Plans CreateAcls. Creating an existing binding is not an error.
    pub fn plan_create_acls(
        &mut self,
        request: &CreateAclsRequest,
        context: &PlanContext<'_>,
    ) -> Plan<CreateAclsResponse> {
        let mut added = Vec::new();
        let existing_acls = self.speculative.security().acls.clone();
        let mut results = Vec::with_capacity(request.creations.len());
        for creation in &request.creations {
            let binding = self.require_security_feature().and_then(|()| {
                binding(creation).map_err(|reason| EntryError::new(ResponseError::InvalidRequest, reason))
            });
            let binding = binding.and_then(|binding| match check_supported(&self.speculative, &binding) {
                Ok(()) => Ok(binding),
                Err(reason) => Err(EntryError::new(ResponseError::InvalidRequest, reason)),
            });
            let binding =
                binding.and_then(|binding| match existing_acls.len() + added.len() < BINDINGS_MAX {
                    true => Ok(binding),
                    false => {
                        let reason = format!(
                            "The limit of {BINDINGS_MAX} ACLs has been reached: use prefixed patterns"
                        );
                        Err(EntryError::new(ResponseError::PolicyViolation, reason))
                    }
                });
            let row = AclCreationResult::default();
            results.push(match binding {
                Ok(binding) => {
                    added.extend(Some(binding).filter(|binding| !existing_acls.contains(binding)));
                    row.with_error_message(None)
                }
                Err(EntryError { code, message }) => {
                    row.with_error_code(code.code()).with_error_message(Some(StrBytes::from_string(message)))
                }
            });
        }
        let response = CreateAclsResponse::default().with_results(results);
        self.finish_acls(Vec::new(), added, response, context)
    }

    /// Plans DeleteAcls. The result for each filter lists the bindings that it removed.
    pub fn plan_delete_acls(
        &mut self,
        request: &DeleteAclsRequest,
        context: &PlanContext<'_>,
    ) -> Plan<DeleteAclsResponse> {
        let mut removed = BTreeSet::new();
        let existing_acls = self.speculative.security().acls.clone();
        let mut results = Vec::with_capacity(request.filters.len());
        let mut listed_count = 0;
        for requested in &request.filters {
            let found = self.require_security_feature().and_then(|()| {
                if listed_count - removed.len() > REPEATED_BINDINGS_MAX {
                    let reason = "The earlier filters of this request overlap too much: send this one in another request.";
                    return Err(EntryError::new(ResponseError::PolicyViolation, reason.to_owned()));
                }
                let filter = filter(requested)
                    .map_err(|reason| EntryError::new(ResponseError::InvalidRequest, reason))?;
                Ok(existing_acls.find(&filter))
            });
            let row = DeleteAclsFilterResult::default();
            results.push(match found {
                Ok(found) => {
                    let rows = found.iter().map(matching_row).collect();
                    listed_count += found.len();
                    removed.extend(found);
                    row.with_error_message(None).with_matching_acls(rows)
                }
                Err(EntryError { code, message }) => {
                    row.with_error_code(code.code()).with_error_message(Some(StrBytes::from_string(message)))
                }
            });
        }
        let response = DeleteAclsResponse::default().with_filter_results(results);
        self.finish_acls(removed.into_iter().collect(), Vec::new(), response, context)
    }

    fn finish_acls<R>(
        &mut self,
        removed: Vec<Binding>,
        added: Vec<Binding>,
        response: R,
        context: &PlanContext<'_>,
    ) -> Plan<R> {
        let mut commands = Vec::new();
        let changes_nothing = removed.is_empty() && added.is_empty();
        if !changes_nothing && !self.is_retry(context) {
            commands.push(Command::ChangeAcls { removed, added });
        }
        self.finish_request(commands, response, Vec::new(), context.request)
    }

    /// Fails while some node would be unable to read security commands in the metadata log.
    pub(super) fn require_security_feature(&self) -> Result<(), EntryError> {
        match self.speculative.supports_security() {
            true => Ok(()),
            false => Err(EntryError::new(ResponseError::UnsupportedVersion, SECURITY_UNSUPPORTED_MESSAGE)),
        }
    }
}

/// Parses and validates the binding in a CreateAcls request.
///
/// # Errors
/// A message that describes the invalid field.
pub fn binding(creation: &AclCreation) -> Result<Binding, String> {
    let unknown = |what: &str, code: i8| format!("Unknown {what}: {code}");
    let binding = Binding {
        resource: ResourceType::from_code(creation.resource_type)
            .ok_or_else(|| unknown("resource type", creation.resource_type))?,
        pattern: PatternType::from_code(creation.resource_pattern_type)
            .ok_or_else(|| unknown("pattern type", creation.resource_pattern_type))?,
        name: creation.resource_name.to_string(),
        principal: creation.principal.to_string(),
        host: creation.host.to_string(),
        operation: Operation::from_code(creation.operation)
            .ok_or_else(|| unknown("operation", creation.operation))?,
        permission: Permission::from_code(creation.permission_type)
            .ok_or_else(|| unknown("permission type", creation.permission_type))?,
    };
    binding.check()?;
    Ok(binding)
}

/// Parses a filter of a DeleteAcls request.
///
/// # Errors
/// A message that names the unknown code.
pub fn filter(requested: &DeleteAclsFilter) -> Result<Filter, String> {
    let text = |text: &Option<StrBytes>| text.as_ref().map(ToString::to_string);
    Ok(Filter {
        resource: parse_unless_any(requested.resource_type_filter, ResourceType::from_code, "resource type")?,
        pattern: PatternFilter::from_code(requested.pattern_type_filter)
            .ok_or_else(|| format!("Unknown pattern type: {}", requested.pattern_type_filter))?,
        name: text(&requested.resource_name_filter),
        principal: text(&requested.principal_filter),
        host: text(&requested.host_filter),
        operation: parse_unless_any(requested.operation, Operation::from_code, "operation")?,
        permission: parse_unless_any(requested.permission_type, Permission::from_code, "permission type")?,
    })
}

/// Parses the filter of a DescribeAcls request.
///
/// # Errors
/// The same as [`filter`].
pub fn parse_describe_filter(request: &DescribeAclsRequest) -> Result<Filter, String> {
    filter(
        &DeleteAclsFilter::default()
            .with_resource_type_filter(request.resource_type_filter)
            .with_resource_name_filter(request.resource_name_filter.clone())
            .with_pattern_type_filter(request.pattern_type_filter)
            .with_principal_filter(request.principal_filter.clone())
            .with_host_filter(request.host_filter.clone())
            .with_operation(request.operation)
            .with_permission_type(request.permission_type),
    )
}

fn parse_unless_any<T>(code: i8, read: impl Fn(i8) -> Option<T>, what: &str) -> Result<Option<T>, String> {
    if code == ANY {
        return Ok(None);
    }
    read(code).map(Some).ok_or_else(|| format!("Unknown {what}: {code}"))
}

fn matching_row(binding: &Binding) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(binding.resource.code())
        .with_resource_name(StrBytes::from_string(binding.name.clone()))
        .with_pattern_type(binding.pattern.code())
        .with_principal(StrBytes::from_string(binding.principal.clone()))
        .with_host(StrBytes::from_string(binding.host.clone()))
        .with_operation(binding.operation.code())
        .with_permission_type(binding.permission.code())
}

impl AdminResponse for CreateAclsResponse {
    fn fail(&mut self, code: ResponseError) {
        for row in self.results.iter_mut().filter(|row| row.error_code == 0) {
            row.error_code = code.code();
            row.error_message = Some(StrBytes::from_string(code.to_string()));
        }
    }
}

impl AdminResponse for DeleteAclsResponse {
    fn fail(&mut self, code: ResponseError) {
        for row in self.filter_results.iter_mut().filter(|row| row.error_code == 0) {
            row.error_code = code.code();
            row.error_message = Some(StrBytes::from_string(code.to_string()));
            row.matching_acls.clear();
        }
    }
}

#[doc(hidden)]
pub use crate::former::controller_acls::*;
