//! The frame around every page, and the parts that pages are built from. Pure.

use std::collections::BTreeSet;
use std::fmt::Display;

use maud::{DOCTYPE, Markup, html};

use super::format::count;
use super::login::User;
use super::page_request::PageError;
use super::params::Params;

pub(super) const READ_ONLY_NOTICE: &str = "This console is read-only (console.read_only).";

/// Number of rows on one page of a list.
const ROWS_PER_PAGE: usize = 50;

/// The entries of the navigation: path, name, and the outline of the icon.
const SECTIONS: [(&str, &str, &str); 9] = [
    ("/", "Cluster", "M2 10h3l2.5-6 5 12 2.5-6h3"),
    ("/topics", "Topics", "M10 3l7 3.5-7 3.5-7-3.5zM3 10l7 3.5 7-3.5M3 13.5l7 3.5 7-3.5"),
    (
        "/groups",
        "Groups",
        "M7.5 9a2.75 2.75 0 100-5.5 2.75 2.75 0 000 5.5zM2.5 16.5c0-3 2-4.5 5-4.5s5 1.5 5 4.5M13 3.8a2.7 2.7 0 010 5M15 12.5c1.6.6 2.5 2 2.5 4",
    ),
    ("/schemas", "Schemas", "M7 3C3 3 6.5 10 3 10c3.5 0 0 7 4 7M13 3c4 0 .5 7 4 7-3.5 0 0 7-4 7"),
    ("/transactions", "Transactions", "M3 7h13l-3-3M17 13H4l3 3"),
    ("/security", "Users and ACLs", "M10 2.5l6 2v5c0 4-2.5 6.5-6 8-3.5-1.5-6-4-6-8v-5zM7.5 10l2 2 3-4"),
    ("/balancer", "Balancer", "M10 3v14M7 17h6M5 5h10M5 5l-3 7h6zM15 5l-3 7h6z"),
    ("/mirrors", "Mirrors", "M7 7h10v10H7zM13 7V3H3v10h4"),
    ("/tiering", "Tiered storage", "M6 15.5a3.5 3.5 0 01-.6-6.95 4.8 4.8 0 019.4.5A3.25 3.25 0 0114.5 15.5z"),
];

/// The content of a page.
pub(super) struct Page {
    title: String,
    /// The line with the heading, and any tabs.
    head: Markup,
    body: Markup,
}

impl Page {
    /// Creates a page. `actions` is shown next to the heading, and `subheader` under it.
    pub(super) fn new(title: &str, actions: &Markup, subheader: &Markup, body: Markup) -> Self {
        let head = html! { header.heading { h1 { (title) } div.actions { (actions) } } (subheader) };
        Self { title: title.to_owned(), head, body }
    }

    /// Creates a page that has only a title above its body.
    pub(super) fn with_title(title: &str, body: Markup) -> Self {
        Self::new(title, &html! {}, &html! {}, body)
    }

    /// Creates the page that is shown when the requested one has failed.
    pub(super) fn failed() -> Self {
        Self::with_title("This page cannot be shown", html! {})
    }
}

/// The surroundings of a page.
pub(super) struct PageChrome<'a> {
    /// The path of the navigation entry that is current.
    pub(super) section: &'a str,
    pub(super) user: &'a User,
    pub(super) token: &'a str,
    pub(super) node: i32,
    pub(super) is_read_only: bool,
    pub(super) warnings: &'a BTreeSet<String>,
    pub(super) failure: Option<&'a PageError>,
}

impl PageChrome<'_> {
    pub(super) fn render(&self, page: &Page) -> Markup {
        let body = html! {
            div.app {
                aside.side {
                    a.brand href="/" { (brand()) }
                    nav aria-label="Sections" {
                        @for (path, name, outline) in SECTIONS {
                            a href=(path) aria-current=[(path == self.section).then_some("page")] {
                                svg viewBox="0 0 20 20" aria-hidden="true" { path d=(outline) {} }
                                (name)
                            }
                        }
                    }
                    div.account {
                        span.user { (self.user.identity.principal) }
                        span { "Node " (self.node) @if self.is_read_only { " · read-only" } }
                        @if self.user.session.is_some() {
                            form method="post" action="/logout" {
                                input type="hidden" name="token" value=(self.token);
                                button { "Log out" }
                            }
                        }
                    }
                }
                main {
                    (page.head)
                    div #warnings {
                        @if let Some(failure) = self.failure { p.banner.bad role="alert" { (failure.text) } }
                        @for warning in self.warnings { p.banner.warn { (warning) } }
                    }
                    (page.body)
                }
            }
        };
        document(&page.title, &body)
    }
}

/// Returns a page without navigation, for a visitor who is not known yet.
pub(super) fn bare_page(title: &str, content: &Markup) -> Markup {
    document(title, &html! { main.bare { div.brand { (brand()) } section.card { (content) } } })
}

/// Returns the content of an error page without navigation.
pub(super) fn error_content(error: &PageError) -> Markup {
    html! { h1 { "Error " (error.status) } p { (error.text) } }
}

fn brand() -> Markup {
    html! { img src="/assets/icon.svg" alt="" width="26" height="26"; "chronik" }
}

fn document(title: &str, body: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · chronik" }
                link rel="icon" href="/assets/icon.svg";
                link rel="stylesheet" href="/assets/console.css";
                script src="/assets/console.js" defer {}
            }
            body { (body) }
        }
    }
}

/// Returns a table that scrolls sideways on a narrow screen. A column whose name starts with `#` holds numbers.
pub(super) fn table(label: &str, columns: &[&str], rows: &Markup) -> Markup {
    html! {
        div.table tabindex="0" role="region" aria-label=(label) {
            table {
                thead { tr { @for column in columns {
                    th.num[column.starts_with('#')] scope="col" { (column.trim_start_matches('#')) }
                } } }
                tbody { (rows) }
            }
        }
    }
}

/// Returns a row of statistics, each with its name.
pub(super) fn stat_row(stats: &[(&str, &dyn maud::Render)]) -> Markup {
    html! { dl.figures { @for (name, value) in stats { div { dt { (name) } dd { (value.render()) } } } } }
}

/// Returns the placeholder of a list without rows.
pub(super) fn empty(title: &str, hint: &Markup) -> Markup {
    html! { section.card.empty { h2 { (title) } p { (hint) } } }
}

/// The meaning of a badge's colour.
#[derive(Clone, Copy)]
pub(super) enum BadgeStyle {
    Good,
    Warn,
    Bad,
    Plain,
}

pub(super) fn badge(style: BadgeStyle, text: impl Display) -> Markup {
    let class = ["good", "warn", "bad", "plain"][style as usize];
    html! { span class={ "badge " (class) } { (text.to_string()) } }
}

/// Returns the confirmation of a change.
pub(super) fn success_notice(text: &str) -> Markup {
    html! { p.banner.good role="status" { (text) } }
}

/// Returns tabs with these links and names.
pub(super) fn tabs(tabs: &[(String, &str)], current: &str) -> Markup {
    html! {
        nav.tabs aria-label="Tabs" {
            @for (link, name) in tabs { a href=(link) aria-current=[(*name == current).then_some("page")] { (name) } }
        }
    }
}

/// Returns a menu with these values and names.
pub(super) fn select_menu(params: &Params, name: &str, options: &[(&str, &str)]) -> Markup {
    html! {
        select name=(name) {
            @for (value, text) in options { option value=(value) selected[params.get(name) == *value] { (text) } }
        }
    }
}

/// Returns the menu for the order of a list, which is the parameter `sort`.
pub(super) fn sort_menu(params: &Params, options: &[(&str, &str)]) -> Markup {
    html! { label { span.hidden { "Order" } (select_menu(params, "sort", options)) } }
}

/// Returns the form that filters a list by the parameter `q`, with further fields.
pub(super) fn filter_form(params: &Params, label: &str, extra_fields: &Markup) -> Markup {
    html! {
        form.toolbar role="search" {
            input.grow type="search" name="q" value=(params.get("q")) placeholder=(label) aria-label=(label);
            (extra_fields)
            button { "Filter" }
        }
    }
}

/// Returns the test for the filter of a list, which ignores case.
pub(super) fn name_matcher(params: &Params) -> impl Fn(&str) -> bool + use<> {
    let query = params.get("q").trim().to_lowercase();
    move |name| query.is_empty() || name.to_lowercase().contains(&query)
}

/// Keeps the rows of the requested page, and returns the links to the other pages. The links keep the parameters in
/// `preserved_params`.
pub(super) fn paginate<T>(rows: &mut Vec<T>, params: &Params, preserved_params: &[&str]) -> Markup {
    let (total, last_page) = (rows.len(), rows.len().div_ceil(ROWS_PER_PAGE).max(1));
    let page = params.get("page").parse().unwrap_or(1).clamp(1, last_page);
    let skipped = (page - 1) * ROWS_PER_PAGE;
    rows.truncate(skipped + ROWS_PER_PAGE);
    rows.drain(..skipped);
    let link = |page: usize| params.link(preserved_params, &[("page", &page.to_string())]);
    html! {
        @if last_page > 1 {
            div.pager {
                span { (count(skipped + 1)) "–" (count(skipped + rows.len())) " of " (count(total)) }
                @if page > 1 { a.button href=(link(page - 1)) rel="prev" { "Previous" } }
                @if page < last_page { a.button href=(link(page + 1)) rel="next" { "Next" } }
            }
        }
    }
}
