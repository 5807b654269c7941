//! The lists of users and ACLs.

use chronik_net_client::requests::all_acls;
use chronik_net_codec::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use chronik_net_codec::messages::{
    DescribeAclsResponse, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use chronik_net_codec::{ApiKey, ErrorCode};
use chronik_security::acl::{Operation, PatternType, Permission, ResourceType};
use maud::{Markup, html};

use super::security_forms::ACL_PARAMS;
use crate::format::{UNKNOWN, count, count_with_noun};
use crate::layout::{
    BadgeStyle, Page, badge, empty, filter_form, name_matcher, paginate, success_notice, table, tabs,
};
use crate::page_request::{PageError, PageRequest};
use crate::params::link;

fn security_page(page_request: &PageRequest<'_>, tab: &str, count_label: &str, body: Markup) -> Page {
    let links = [("/security".to_owned(), "Users"), ("/security/acls".to_owned(), "ACLs")];
    let (noun, form) =
        if tab == "Users" { ("user", "/security/new-user") } else { ("ACL", "/security/new-acl") };
    let actions = html! {
        span.muted { (count_label) }
        @if !page_request.is_read_only && !count_label.is_empty() { a.button.primary href=(form) { "Create " (noun) } }
    };
    let change = ["created", "deleted"].into_iter().find(|change| page_request.params.has(change));
    let body = html! { @if let Some(change) = change { (success_notice(&format!("The {noun} was {change}."))) } (body) };
    Page::new("Users and ACLs", &actions, &tabs(&links, tab), body)
}

/// Returns the names of the columns, without the last one on a read-only console.
fn columns<'a>(page_request: &PageRequest<'_>, all: &'a [&'a str]) -> &'a [&'a str] {
    &all[..all.len() - usize::from(page_request.is_read_only)]
}

fn delete_link(resource: &DescribeAclsResource, acl: &AclDescription) -> Option<String> {
    let values = [
        acl.principal.as_str(),
        Permission::from_code(acl.permission_type)?.name(),
        Operation::from_code(acl.operation)?.name(),
        ResourceType::from_code(resource.resource_type)?.name(),
        PatternType::from_code(resource.pattern_type)?.name(),
        resource.resource_name.as_str(),
        acl.host.as_str(),
    ];
    Some(link("/security/delete-acl", &ACL_PARAMS.into_iter().zip(values).collect::<Vec<_>>()))
}

pub(super) fn users(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    let response: DescribeUserScramCredentialsResponse =
        page_request.send(ApiKey::DescribeUserScramCredentials, &request)?;
    PageError::check(response.error_code, response.error_message.as_ref())?;
    let (mut users, matches) = (response.results, name_matcher(&page_request.params));
    users.retain(|user| matches(&user.user));
    let count_label = count_with_noun(users.len(), "user");
    let pager = paginate(&mut users, &page_request.params, &["q"]);
    let rows = html! {
        @for user in &users { tr {
            td.name { bdi { (user.user.as_str()) } }
            td { @for credential in &user.credential_infos { div {
                (badge(BadgeStyle::Plain, if credential.mechanism == 1 { "SCRAM-SHA-256" } else { "SCRAM-SHA-512" }))
                " " span.muted { (count(credential.iterations)) " iterations" }
            } } }
            td { a href=(link("/security/acls", &[("q", &format!("User:{}", user.user.as_str()))])) { "Show ACLs" } }
            @if !page_request.is_read_only { td { a href=(link("/security/delete-user", &[("user", &user.user)])) { "Delete" } } }
        } }
    };
    let body = html! {
        (filter_form(&page_request.params, "User name", &html! {}))
        @if users.is_empty() {
            (empty("No users found", &html! { "Users with a password are listed here. " code { "chronik-server security init" } " sets up a cluster with users and ACLs." }))
        } @else {
            (table("Users", columns(page_request, &["User", "Credentials", "ACLs", "Change"]), &rows)) (pager)
        }
    };
    Ok(security_page(page_request, "Users", &count_label, body))
}

pub(super) fn acls(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let response: DescribeAclsResponse = page_request.send(ApiKey::DescribeAcls, &all_acls())?;
    if response.error_code == ErrorCode::SecurityDisabled.code() {
        let hint = html! { "Every client may do everything. The table " code { "[authorization]" } " in the node file turns ACLs on." };
        return Ok(security_page(page_request, "ACLs", "", empty("ACLs are off", &hint)));
    }
    PageError::check(response.error_code, response.error_message.as_ref())?;
    let matches = name_matcher(&page_request.params);
    let bindings =
        response.resources.iter().flat_map(|resource| resource.acls.iter().map(move |acl| (resource, acl)));
    let mut acls: Vec<_> = bindings
        .filter(|(resource, acl)| matches(&acl.principal) || matches(&resource.resource_name))
        .collect();
    acls.sort_by_key(|(_, acl)| &acl.principal);
    let count_label = count_with_noun(acls.len(), "ACL");
    let pager = paginate(&mut acls, &page_request.params, &["q"]);
    let rows = html! {
        @for (resource, acl) in &acls { tr {
            td.name { bdi { (acl.principal.as_str()) } }
            td { @if acl.permission_type == Permission::Allow.code() { (badge(BadgeStyle::Good, "Allow")) } @else { (badge(BadgeStyle::Bad, "Deny")) } }
            td { (Operation::from_code(acl.operation).map_or(UNKNOWN, Operation::name)) }
            td { (ResourceType::from_code(resource.resource_type).map_or(UNKNOWN, ResourceType::name)) }
            td.wrap {
                code { bdi { (resource.resource_name.as_str()) } }
                @if resource.pattern_type == PatternType::Prefixed.code() { " " (badge(BadgeStyle::Plain, "Prefix")) }
            }
            td { code { (acl.host.as_str()) } }
            @if !page_request.is_read_only { td { a href=[delete_link(resource, acl)] { "Delete" } } }
        } }
    };
    let body = html! {
        (filter_form(&page_request.params, "Principal or resource name", &html! {}))
        @if acls.is_empty() {
            (empty("No ACLs found", &html! { "Super users need none. " code { "chronik-server acl" } " grants permissions to other users." }))
        } @else {
            (table("ACLs", columns(page_request, &["Principal", "Permission", "Operation", "Resource type", "Resource", "Host", "Change"]), &rows)) (pager)
        }
    };
    Ok(security_page(page_request, "ACLs", &count_label, body))
}
