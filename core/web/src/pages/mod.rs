//! The pages of the console, and the table that maps paths to them. A form posts to the path of its own page.

mod balancer;
mod cluster;
mod configs;
mod group;
mod groups;
mod mirrors;
mod records;
mod schemas;
mod security;
mod security_forms;
mod send;
mod tiering;
mod topic;
mod topics;
mod transactions;

use chronik_core_metadata::names::check_topic_name;

use super::layout::Page;
use super::page_request::{Action, PageError, PageRequest};

/// Renders a page.
type Render = fn(&mut PageRequest<'_>) -> Result<Page, PageError>;

/// The handlers of a path.
pub(super) struct Route<'a> {
    /// The path of the navigation entry that the page belongs to.
    pub(super) section: &'static str,
    /// The topic in the path, if any.
    pub(super) topic: &'a str,
    pub(super) page: Render,
    pub(super) action: Option<Action>,
}

pub(super) fn route(path: &str) -> Route<'_> {
    let in_topics = path.strip_prefix("/topics/").map(|rest| rest.split_once('/').unwrap_or((rest, "")));
    let (topic, tab) = in_topics.filter(|(topic, _)| check_topic_name(topic).is_ok()).unzip();
    let (section, page, action): (_, Render, Option<Action>) = match (path, tab) {
        ("/", _) => ("/", cluster::page, None),
        ("/topics", _) => ("/topics", topics::list, None),
        ("/new-topic", _) => ("/topics", topics::create_page, Some(topics::create)),
        (_, Some("")) => ("/topics", records::list, None),
        (_, Some("record")) => ("/topics", records::record_page, None),
        (_, Some("send")) => ("/topics", send::page, Some(send::send)),
        (_, Some("partitions")) => ("/topics", topic::partitions, Some(topic::add_partitions)),
        (_, Some("configs")) => ("/topics", configs::page, Some(configs::alter_config)),
        (_, Some("groups")) => ("/topics", groups::topic_groups_page, None),
        (_, Some("delete")) => ("/topics", topic::delete_page, Some(topic::delete)),
        ("/groups", _) => ("/groups", groups::list, None),
        ("/group", _) => ("/groups", group::page, None),
        ("/group/reset", _) => ("/groups", group::reset_page, Some(group::reset)),
        ("/group/delete", _) => ("/groups", group::delete_page, Some(group::delete)),
        ("/transactions", _) => ("/transactions", transactions::page, None),
        ("/security", _) => ("/security", security::users, None),
        ("/security/acls", _) => ("/security", security::acls, None),
        ("/security/new-user", _) => {
            ("/security", security_forms::add_user_page, Some(security_forms::add_user))
        }
        ("/security/delete-user", _) => {
            ("/security", security_forms::delete_user_page, Some(security_forms::delete_user))
        }
        ("/security/new-acl", _) => {
            ("/security", security_forms::add_acl_page, Some(security_forms::add_acl))
        }
        ("/security/delete-acl", _) => {
            ("/security", security_forms::delete_acl_page, Some(security_forms::delete_acl))
        }
        ("/schemas", _) => ("/schemas", schemas::list, None),
        ("/subject", _) => ("/schemas", schemas::subject, None),
        ("/node", _) => ("/", configs::page, Some(configs::alter_config)),
        ("/balancer", _) => ("/balancer", balancer::page, None),
        ("/mirrors", _) => ("/mirrors", mirrors::page, None),
        ("/tiering", _) => ("/tiering", tiering::page, None),
        _ => ("", |_| Err(PageError::new(404, "There is no page at this address.")), None),
    };
    Route { section, topic: topic.unwrap_or_default(), page, action }
}
