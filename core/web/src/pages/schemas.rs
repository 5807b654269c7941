//! The subjects of the schema registry, and the versions of one with their differences. These pages change nothing.

use std::sync::Arc;

use chronik_core_registry_state::{Permissions, State, Version};
use chronik_core_schema::indented;
use maud::{Markup, html};

use crate::diff;
use crate::format::count_with_noun;
use crate::layout::{BadgeStyle, Page, badge, empty, filter_form, name_matcher, paginate, stat_row, table};
use crate::page_request::{PageError, PageRequest};
use crate::params::subject_link;

fn state(page_request: &PageRequest<'_>) -> Result<Option<Arc<State>>, PageError> {
    page_request
        .tunnel
        .node
        .schemas
        .state(true)
        .transpose()
        .map_err(|error| PageError::new(503, format!("{}.", error.message)))
}

/// Returns the latest live version, or else the latest one.
fn latest<'a>(versions: &[&'a Version]) -> Option<&'a Version> {
    versions.iter().copied().max_by_key(|version| !version.is_deleted)
}

fn deleted_badge(version: &Version) -> Markup {
    html! { @if version.is_deleted { " " (badge(BadgeStyle::Warn, "Deleted")) } }
}

pub(super) fn list(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let Some(state) = state(page_request)? else {
        let hint = html! { "To store schemas and decode records, start a node with " code { "--registry 127.0.0.1:8081" } "." };
        return Ok(Page::with_title("Schemas", empty("The schema registry is off", &hint)));
    };
    let (params, acls): (_, &dyn Permissions) = (&page_request.params, &page_request.subject_acls);
    let (matches, shows_deleted) = (name_matcher(params), params.has("deleted"));
    let versions: Vec<&Version> =
        state.with_prefix("").filter(|version| shows_deleted || !version.is_deleted).collect();
    let subjects = versions.chunk_by(|one, other| one.subject == other.subject).filter_map(latest);
    let mut subjects: Vec<_> =
        subjects.filter(|one| matches(&one.subject) && acls.sees_subject(&one.subject)).collect();
    let actions = html! { span.muted { (count_with_noun(subjects.len(), "subject")) } };
    let pager = paginate(&mut subjects, params, &["q", "deleted"]);
    let rows = html! {
        @for one in &subjects { tr {
            td.name { a href=(subject_link(&one.subject, one.number)) { bdi { (*one.subject) } } (deleted_badge(one)) }
            td { (one.schema.content.format.name()) }
            td { (state.level(&one.subject)) }
            td.num { (one.number) }
            td.num { (one.schema.id) }
        } }
    };
    let checkbox = html! { label.check { input type="checkbox" name="deleted" checked[shows_deleted]; "Deleted subjects" } };
    let body = html! {
        (filter_form(params, "Subject", &checkbox))
        @if subjects.is_empty() {
            (empty("No subjects found", &html! { "A producer's serializer registers its schema, and so does " code { "chronik-server schema register" } "." }))
        } @else {
            (table("Subjects", &["Subject", "Type", "Compatibility", "#Latest version", "#Id"], &rows)) (pager)
        }
    };
    Ok(Page::new("Schemas", &actions, &html! {}, body))
}

pub(super) fn subject(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let (params, acls): (_, &dyn Permissions) = (&page_request.params, &page_request.subject_acls);
    let (state, name) = (state(page_request)?.unwrap_or_default(), params.get("name"));
    if !acls.sees_subject(name) {
        return Err(PageError::new(403, "This subject needs DESCRIBE permission on its topic."));
    }
    let versions: Vec<&Version> = state.versions(name).collect();
    let latest =
        latest(&versions).ok_or_else(|| PageError::new(404, format!("There is no subject '{name}'.")))?;
    let selected = |parameter| {
        let find = |number| {
            state
                .version(name, number)
                .ok_or_else(|| PageError::new(404, format!("The subject has no version {number}.")))
        };
        params.number(parameter, 1, i32::MAX)?.map(find).transpose()
    };
    let (shown, compared) = (selected("version")?.unwrap_or(latest), selected("compare")?);
    let options = |selected: Option<&Version>| {
        html! {
            @for one in versions.iter().rev() {
                option value=(one.number) selected[selected.is_some_and(|selected| selected.number == one.number)] {
                    "Version " (one.number) @if one.is_deleted { " (deleted)" }
                }
            }
        }
    };
    let (content, text) = (&shown.schema.content, full_text(shown));
    let body = html! {
        (stat_row(&[("Type", &content.format.name()), ("Id", &shown.schema.id), ("Compatibility", &state.level(name)), ("Mode", &state.mode(name))]))
        form.toolbar {
            input type="hidden" name="name" value=(name);
            label { "Version" select name="version" { (options(Some(shown))) } }
            label { "Changes since" select name="compare" { option value="" { "None" } (options(compared)) } }
            button { "Show" }
        }
        section.card.detail {
            h2 { "Version " (shown.number) (deleted_badge(shown)) }
            pre { @match compared {
                None => (text),
                Some(old) => @for (mark, line) in diff::lines(&full_text(old), &text) {
                    @match mark { '+' => ins { "+ " (line) }, '-' => del { "- " (line) }, _ => { "  " (line) "\n" } }
                },
            } }
            @for one in &content.references {
                p { "References " a href=(subject_link(&one.subject, one.version)) { bdi { (one.subject) } ", version " (one.version) } }
            }
        }
    };
    Ok(Page::with_title(name, body))
}

/// Returns everything in which two versions can differ.
fn full_text(version: &Version) -> String {
    let content = &version.schema.content;
    let references = content
        .references
        .iter()
        .map(|one| format!("\n// {}: {}, version {}", one.name, one.subject, one.version));
    let extras = content.named_extras().map(|(name, json)| format!("\n// {name}\n{}", indented(json)));
    [indented(&content.text)].into_iter().chain(references).chain(extras).collect()
}
