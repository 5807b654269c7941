//! `acl`: adds, lists and deletes ACLs, with the flags of `kafka-acls.sh`.

mod messages;
mod rules;

use std::collections::BTreeSet;
use std::process::ExitCode;

use chronik_net_client::client::Client;
use chronik_net_client::error::error_text;
use chronik_net_codec::ApiKey;
use chronik_security::acl::{Binding, Filter, PatternFilter};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsResponse,
};
use kafka_protocol::protocol::StrBytes;
use serde_json::json;

use super::args::{AclArgs, AclCommand};
use crate::cluster::change::print_progress;
use crate::cluster::{Failure, Outcome, access, print_outcome, table};

/// Runs one command.
pub fn run(args: &AclArgs) -> ExitCode {
    print_outcome(args.client.json, execute(args))
}

pub(super) fn execute(args: &AclArgs) -> Result<Outcome, Failure> {
    match &args.command {
        AclCommand::Add(rule) => {
            let bindings = rules::bindings(rule).map_err(Failure::Refused)?;
            add(&mut access::connect(&args.client)?.client, &bindings)
        }
        AclCommand::List { principal, resources } => {
            let filters = rules::list_filters(principal, resources);
            let bindings = find(&mut access::connect(&args.client)?.client, &filters)?;
            if bindings.is_empty() {
                print_progress("there is no matching ACL");
            }
            let text = if bindings.is_empty() { String::new() } else { format_bindings(&bindings) };
            Ok(Outcome::success(text, json!({ "acls": bindings })))
        }
        AclCommand::Delete { principal, rule } => {
            let filters = rules::delete_filters(principal, rule).map_err(Failure::Refused)?;
            delete(&mut access::connect(&args.client)?.client, &filters)
        }
    }
}

fn add(client: &mut Client, bindings: &[Binding]) -> Result<Outcome, Failure> {
    let request =
        CreateAclsRequest::default().with_creations(bindings.iter().map(messages::acl_creation).collect());
    let response: CreateAclsResponse = client.send(ApiKey::CreateAcls, &request)?;
    let (mut added, mut rejected) = (Vec::new(), Vec::new());
    for (binding, row) in bindings.iter().zip(&response.results) {
        match row.error_code {
            0 => added.push(binding.clone()),
            code => {
                let reason = error_with_remedy(code, row.error_message.as_ref());
                print_progress(&format!("not added: {binding}: {reason}"));
                rejected.push(json!({ "acl": binding, "reason": reason }));
            }
        }
    }
    let text = if added.is_empty() { String::new() } else { format_bindings(&added) };
    let is_ok = added.len() == bindings.len();
    Ok(Outcome { text, json: json!({ "added": added, "refused": rejected }), is_ok })
}

/// Returns the bindings that match any of the filters, without duplicates.
fn find(client: &mut Client, filters: &[Filter]) -> Result<Vec<Binding>, Failure> {
    let mut found = BTreeSet::new();
    for filter in filters {
        let response: DescribeAclsResponse =
            client.send(ApiKey::DescribeAcls, &messages::describe_request(filter))?;
        if response.error_code != 0 {
            let reason = error_with_remedy(response.error_code, response.error_message.as_ref());
            return Err(Failure::Refused(format!("cannot list ACLs: {reason}")));
        }
        found.extend(messages::bindings_from_response(&response).ok_or_else(unknown_code_error)?);
    }
    Ok(found.into_iter().collect())
}

/// Returns the number of ACLs for this principal, or 0 if they cannot be listed.
pub(super) fn count_for_principal(client: &mut Client, principal: &str) -> usize {
    let filter = Filter {
        resource: None,
        pattern: PatternFilter::Any,
        name: None,
        principal: Some(principal.to_owned()),
        host: None,
        operation: None,
        permission: None,
    };
    find(client, &[filter]).map_or(0, |found| found.len())
}

fn delete(client: &mut Client, filters: &[Filter]) -> Result<Outcome, Failure> {
    let request =
        DeleteAclsRequest::default().with_filters(filters.iter().map(messages::delete_filter).collect());
    let response: DeleteAclsResponse = client.send(ApiKey::DeleteAcls, &request)?;
    let mut deleted = BTreeSet::new();
    let mut rejected = Vec::new();
    for result in &response.filter_results {
        if result.error_code != 0 {
            rejected.push(error_with_remedy(result.error_code, result.error_message.as_ref()));
        }
        for row in &result.matching_acls {
            match row.error_code {
                0 => {
                    deleted.extend([messages::binding_from_deleted_acl(row).ok_or_else(unknown_code_error)?])
                }
                code => rejected.push(error_with_remedy(code, row.error_message.as_ref())),
            }
        }
    }
    let deleted: Vec<Binding> = deleted.into_iter().collect();
    rejected.dedup();
    rejected.iter().for_each(|reason| print_progress(&format!("some ACLs were not deleted: {reason}")));
    if deleted.is_empty() && rejected.is_empty() {
        return Err(Failure::Refused(
            "there is no matching ACL; chronik-server acl list shows all ACLs".to_owned(),
        ));
    }
    let text =
        if deleted.is_empty() { String::new() } else { format!("deleted:\n{}", format_bindings(&deleted)) };
    let is_ok = rejected.is_empty();
    Ok(Outcome { text, json: json!({ "deleted": deleted, "refused": rejected }), is_ok })
}

fn unknown_code_error() -> Failure {
    Failure::Refused("the cluster has ACLs of a kind that this version does not support".to_owned())
}

/// Formats an error, with its fix if one is known.
fn error_with_remedy(code: i16, message: Option<&StrBytes>) -> String {
    match ResponseError::try_from_code(code) {
        Some(ResponseError::SecurityDisabled) => {
            "ACLs are disabled: add [authorization] to the node files".to_owned()
        }
        Some(ResponseError::ClusterAuthorizationFailed) => {
            "this user is not authorized: changing ACLs requires Alter on the cluster, and listing them \
             requires Describe"
                .to_owned()
        }
        _ => error_text(code, message),
    }
}

fn format_bindings(bindings: &[Binding]) -> String {
    let row = |binding: &Binding| {
        let Binding { resource, pattern, name, principal, host, operation, permission } = binding;
        vec![
            principal.clone(),
            permission.to_string(),
            operation.to_string(),
            resource.to_string(),
            pattern.to_string(),
            name.clone(),
            host.clone(),
        ]
    };
    let rows: Vec<Vec<String>> = bindings.iter().map(row).collect();
    table(&["PRINCIPAL", "PERMISSION", "OPERATION", "RESOURCE", "PATTERN", "NAME", "HOST"], &rows)
}
