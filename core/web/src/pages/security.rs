//! The lists of users and ACLs. The console does not change them.

use chronik_net_client::requests::all_acls;
use chronik_net_codec::messages::{
    DescribeAclsResponse, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use chronik_net_codec::{ApiKey, ErrorCode};
use chronik_security::acl::{Operation, PatternType, Permission, ResourceType};
use maud::{Markup, html};

use crate::format::{UNKNOWN, count, count_with_noun};
use crate::layout::{BadgeStyle, Page, badge, empty, filter_form, name_matcher, paginate, table, tabs};
use crate::page_request::{PageError, PageRequest};
use crate::params::link;

fn security_page(tab: &str, count_label: &str, body: Markup) -> Page {
    let links = [("/security".to_owned(), "Users"), ("/security/acls".to_owned(), "ACLs")];
    Page::new("Users and ACLs", &html! { span.muted { (count_label) } }, &tabs(&links, tab), body)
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
        } }
    };
    let body = html! {
        (filter_form(&page_request.params, "User name", &html! {}))
        @if users.is_empty() {
            (empty("No users found", &html! { "Users with a password are listed here. " code { "chronik-server security init" } " sets up a cluster with users and ACLs." }))
        } @else {
            (table("Users", &["User", "Credentials", "ACLs"], &rows)) (pager)
        }
    };
    Ok(security_page("Users", &count_label, body))
}

pub(super) fn acls(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let response: DescribeAclsResponse = page_request.send(ApiKey::DescribeAcls, &all_acls())?;
    if response.error_code == ErrorCode::SecurityDisabled.code() {
        let hint = html! { "Every client may do everything. The table " code { "[authorization]" } " in the node file turns ACLs on." };
        return Ok(security_page("ACLs", "", empty("ACLs are off", &hint)));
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
        } }
    };
    let body = html! {
        (filter_form(&page_request.params, "Principal or resource name", &html! {}))
        @if acls.is_empty() {
            (empty("No ACLs found", &html! { "Super users need none. " code { "chronik-server acl" } " grants permissions to other users." }))
        } @else {
            (table("ACLs", &["Principal", "Permission", "Operation", "Resource type", "Resource", "Host"], &rows)) (pager)
        }
    };
    Ok(security_page("ACLs", &count_label, body))
}
