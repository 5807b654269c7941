//! The forms that create and delete users and ACLs.
//!
//! Invariants: a password is never shown again. A deletion names exactly one ACL, and never a wildcard.

use chronik_core_cli::security;
use chronik_net_codec::ApiKey;
use chronik_net_codec::messages::create_acls_request::AclCreation;
use chronik_net_codec::messages::delete_acls_request::DeleteAclsFilter;
use chronik_net_codec::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
};
use chronik_security::acl::{CLUSTER_NAME, Operation, PatternType, Permission, ResourceType};
use maud::{Markup, html};

use crate::layout::Page;
use crate::page_request::{PageError, PageRequest};
use crate::params::Params;

/// The parameters that describe an ACL.
pub(super) const ACL_PARAMS: [&str; 7] =
    ["principal", "permission", "operation", "type", "pattern", "resource", "host"];

fn form_page(page_request: &PageRequest<'_>, title: &str, fields: &Markup) -> Result<Page, PageError> {
    Ok(Page::with_title(title, html! { section.card.narrow { (page_request.form("", fields)) } }))
}

fn check_accepts_passwords(page_request: &PageRequest<'_>) -> Result<(), PageError> {
    match page_request.accepts_passwords {
        true => Ok(()),
        false => Err(PageError::new(
            403,
            "Setting a password needs tls.console = true, or users.set_without_tls = true.",
        )),
    }
}

pub(super) fn add_user_page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    check_accepts_passwords(page_request)?;
    let fields = html! {
        label { "User name" input name="user" value=(page_request.params.get("user")) required autofocus autocomplete="off" spellcheck="false"; }
        label { span { "Password " small { "for SCRAM-SHA-512" } } input type="password" name="password" required autocomplete="new-password"; }
        button.primary { "Create user" }
    };
    form_page(page_request, "Create a user", &fields)
}

pub(super) fn add_user(page_request: &mut PageRequest<'_>) -> Result<String, PageError> {
    check_accepts_passwords(page_request)?;
    let params = &page_request.params;
    security::add_user(&mut page_request.brokers.client, params.get("user").trim(), params.get("password"))?;
    Ok("/security?created=1".to_owned())
}

pub(super) fn delete_user_page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let fields = html! {
        p { "This deletes the passwords of " b { bdi { (page_request.params.get("user")) } } ", and ends that user's sessions. The user's ACLs stay." }
        label { "Type the user's name to confirm" input name="confirm" autocomplete="off" spellcheck="false"; }
        button.danger { "Delete user" }
    };
    form_page(page_request, "Delete a user", &fields)
}

pub(super) fn delete_user(page_request: &mut PageRequest<'_>) -> Result<String, PageError> {
    let name = page_request.params.get("user");
    page_request.check_confirmation(name)?;
    if name == page_request.tunnel.user {
        return Err(PageError::new(400, "You cannot delete the user that you are logged in as."));
    }
    security::delete_user(&mut page_request.brokers.client, name)?;
    Ok("/security?deleted=1".to_owned())
}

pub(super) fn add_acl_page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let params = &page_request.params;
    let value = |name, default| if params.has(name) { params.get(name) } else { default };
    let menu = |name, default, options: Vec<&str>| {
        html! {
            select name=(name) { @for one in options { option selected[one == value(name, default)] { (one) } } }
        }
    };
    let fields = html! {
        label { "Principal" input name="principal" value=(value("principal", "User:")) required autofocus spellcheck="false"; }
        div.pair {
            label { "Permission" (menu("permission", Permission::Allow.name(), Permission::EVERY.iter().map(|one| one.name()).collect())) }
            label { "Operation" (menu("operation", Operation::Read.name(), Operation::EVERY.iter().map(|one| one.name()).collect())) }
        }
        div.pair {
            label { "Resource type" (menu("type", ResourceType::Topic.name(), ResourceType::EVERY.iter().map(|one| one.name()).collect())) }
            label { "Pattern" (menu("pattern", PatternType::Literal.name(), PatternType::EVERY.iter().map(|one| one.name()).collect())) }
        }
        label { span { "Resource " small { "a name, a prefix or *; empty for the cluster" } } input name="resource" value=(params.get("resource")) spellcheck="false"; }
        label { "Host" input name="host" value=(value("host", "*")) required spellcheck="false"; }
        button.primary { "Create ACL" }
    };
    form_page(page_request, "Create an ACL", &fields)
}

/// Reads an ACL from the parameters. `clean` is applied to its texts.
fn acl(params: &Params, clean: fn(&str) -> &str) -> Result<AclCreation, PageError> {
    let [principal, permission, operation, resource_type, pattern, name, host] =
        ACL_PARAMS.map(|name| clean(params.get(name)));
    let parse = || {
        let resource_type = ResourceType::parse(resource_type)?;
        let name =
            if resource_type == ResourceType::Cluster && name.is_empty() { CLUSTER_NAME } else { name };
        Some(
            AclCreation::default()
                .with_principal(principal.to_owned().into())
                .with_permission_type(Permission::parse(permission)?.code())
                .with_operation(Operation::parse(operation)?.code())
                .with_resource_type(resource_type.code())
                .with_resource_pattern_type(PatternType::parse(pattern)?.code())
                .with_resource_name(name.to_owned().into())
                .with_host(host.to_owned().into()),
        )
    };
    parse()
        .ok_or_else(|| PageError::new(400, "The permission, operation, resource type or pattern is unknown."))
}

pub(super) fn add_acl(page_request: &mut PageRequest<'_>) -> Result<String, PageError> {
    let acl = acl(&page_request.params, str::trim)?;
    if acl.principal.strip_prefix("User:").is_none_or(|name| name.is_empty() || name.starts_with(' ')) {
        return Err(PageError::new(400, "The principal must look like User:alice."));
    }
    if acl.resource_type == ResourceType::Topic.code() && acl.resource_name.contains([',', ' ']) {
        return Err(PageError::new(400, "An ACL names one topic or prefix. Create one for each."));
    }
    let response: CreateAclsResponse =
        page_request.send(ApiKey::CreateAcls, &CreateAclsRequest::default().with_creations(vec![acl]))?;
    response
        .results
        .iter()
        .try_for_each(|row| PageError::check(row.error_code, row.error_message.as_ref()))?;
    Ok("/security/acls?created=1".to_owned())
}

pub(super) fn delete_acl_page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    acl(&page_request.params, |text| text)?;
    let fields = html! {
        dl.headers { @for name in ACL_PARAMS { dt { (name) } dd { bdi { (page_request.params.get(name)) } } } }
        button.danger { "Delete ACL" }
    };
    form_page(page_request, "Delete an ACL", &fields)
}

pub(super) fn delete_acl(page_request: &mut PageRequest<'_>) -> Result<String, PageError> {
    let acl = acl(&page_request.params, |text| text)?;
    let filter = DeleteAclsFilter::default()
        .with_principal_filter(Some(acl.principal))
        .with_permission_type(acl.permission_type)
        .with_operation(acl.operation)
        .with_resource_type_filter(acl.resource_type)
        .with_pattern_type_filter(acl.resource_pattern_type)
        .with_resource_name_filter(Some(acl.resource_name))
        .with_host_filter(Some(acl.host));
    let mut response: DeleteAclsResponse =
        page_request.send(ApiKey::DeleteAcls, &DeleteAclsRequest::default().with_filters(vec![filter]))?;
    let result = response.filter_results.pop().unwrap_or_default();
    PageError::check(result.error_code, result.error_message.as_ref())?;
    let deleted = result.matching_acls.first().ok_or_else(|| PageError::new(404, "There is no such ACL."))?;
    PageError::check(deleted.error_code, deleted.error_message.as_ref())?;
    Ok("/security/acls?deleted=1".to_owned())
}
