//! Generates the manual's reference tables from the code.

use std::collections::BTreeMap;
use std::fs;

use chronik_core::cli::Invocation;
use chronik_core::config::definition::{ConfigDefinition, Support, UpdateMode};
use chronik_core::config::tables::{broker_configs, group_configs, topic_configs};
use chronik_net::codec::SUPPORTED;
use clap::{Arg, Command};

use super::collect_files;
use crate::paths;

/// Renders a Markdown table.
fn table<const COLUMNS: usize>(
    head: [&str; COLUMNS],
    rows: impl IntoIterator<Item = [String; COLUMNS]>,
) -> String {
    let mut text = format!("| {} |\n|{}\n", head.join(" | "), "---|".repeat(COLUMNS));
    for row in rows {
        let cells: Vec<String> = row.iter().map(|cell| cell.replace('|', "\\|").replace('\n', " ")).collect();
        text.push_str(&format!("| {} |\n", cells.join(" | ")));
    }
    text
}

/// Renders the table of supported Kafka APIs and their versions.
#[must_use]
pub fn apis() -> String {
    let rows = SUPPORTED.iter().map(|range| {
        let versions = match range.served_min == range.max {
            true => range.max.to_string(),
            false => format!("{} to {}", range.served_min, range.max),
        };
        [range.api.key().to_string(), range.api.name().to_owned(), versions]
    });
    table(["key", "API", "versions"], rows)
}

/// Formats the default value of a config for the manual.
fn format_default(definition: &ConfigDefinition) -> String {
    match definition.default {
        None => "none".to_owned(),
        Some("") => "empty".to_owned(),
        Some("9223372036854775807" | "2147483647") => "no limit".to_owned(),
        Some(text) => format!("`{text}`"),
    }
}

/// Renders the table of topic configs, including those that are accepted but ignored.
#[must_use]
pub fn topics() -> String {
    let accepted_configs = topic_configs().iter().filter(|config| config.support != Support::Unsupported);
    let rows = accepted_configs.map(|config| {
        [format!("`{}`", config.name), format_default(config), config.documentation.to_owned()]
    });
    table(["topic config", "default", "meaning"], rows)
}

/// Renders the table of group configs.
#[must_use]
pub fn groups() -> String {
    let rows = group_configs().iter().filter(|config| config.support != Support::Unsupported).map(|config| {
        [format!("`{}`", config.name), format_default(config), config.documentation.to_owned()]
    });
    table(["group config", "default", "meaning"], rows)
}

/// Renders the table of the broker configs that have an effect.
#[must_use]
pub fn brokers() -> String {
    let rows = broker_configs().iter().filter(|config| config.support == Support::Honoured).map(|config| {
        let change = match config.update_mode {
            UpdateMode::ReadOnly => "on restart",
            UpdateMode::PerBroker | UpdateMode::ClusterWide => "at runtime",
        };
        [
            format!("`{}`", config.name),
            format_default(config),
            change.to_owned(),
            config.documentation.to_owned(),
        ]
    });
    table(["broker config", "default", "can be changed", "meaning"], rows)
}

/// Renders the table of the Kafka broker configs that are replaced by a key in the node file.
#[must_use]
pub fn node_file_replacements() -> String {
    let rows = broker_configs().iter().filter_map(|config| match config.support {
        Support::Node(location) => Some([format!("`{}`", config.name), format!("`{location}`")]),
        _ => None,
    });
    table(["Kafka broker config", "node file key"], rows)
}

/// Renders the reference of all `chronik-server` commands and their flags.
#[must_use]
pub fn commands() -> String {
    let mut server = Invocation::command().bin_name("chronik-server");
    server.build();
    let mut text = String::new();
    for command in server.get_subcommands_mut().filter(|command| command.get_name() != "help") {
        render_command(command, 2, &mut text);
    }
    text
}

/// Renders one command and its subcommands. Flags shared by all subcommands are listed with the parent
/// command.
fn render_command(command: &mut Command, level: usize, text: &mut String) {
    let name =
        command.get_bin_name().unwrap_or(command.get_name()).trim_start_matches("chronik-server ").to_owned();
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    text.push_str(&format!("{} {name}\n\n{}\n\n", "#".repeat(level), with_full_stop(&about)));
    let is_parent_command = command.has_subcommands();
    if !is_parent_command {
        let usage = command.render_usage().to_string();
        text.push_str(&format!("```text\n{}\n```\n\n", usage.trim_start_matches("Usage: ").trim()));
    }
    let is_listed = |argument: &&Arg| {
        let is_help = matches!(argument.get_id().as_str(), "help" | "version");
        // Shared flags are listed with the parent command. A top-level command has no shared flags.
        let is_shared = argument.is_global_set() && !is_parent_command && level > 2;
        !is_help && !argument.is_hide_set() && !is_shared
    };
    let rows: Vec<[String; 2]> = command.get_arguments().filter(is_listed).map(argument_row).collect();
    if !rows.is_empty() {
        let head = if is_parent_command { "flag for all subcommands" } else { "argument" };
        text.push_str(&table([head, "meaning"], rows));
        text.push('\n');
    }
    if let Some(after_help) = command.get_after_long_help().or(command.get_after_help()) {
        text.push_str(&format!("```text\n{}\n```\n\n", after_help.to_string().trim()));
    }
    for subcommand in command.get_subcommands_mut().filter(|command| command.get_name() != "help") {
        render_command(subcommand, level + 1, text);
    }
}

fn argument_row(argument: &Arg) -> [String; 2] {
    let values: Vec<String> =
        argument.get_value_names().unwrap_or_default().iter().map(|name| format!("{name}")).collect();
    let value = values.join(" ");
    let takes_value = argument.get_action().takes_values();
    let flag = match (argument.get_short(), argument.get_long()) {
        (None, None) => value,
        (short, long) => {
            let short = short.map(|short| format!("-{short}"));
            let flags: Vec<String> = short.into_iter().chain(long.map(|long| format!("--{long}"))).collect();
            let value = if takes_value { format!(" {value}") } else { String::new() };
            format!("{}{value}", flags.join(", "))
        }
    };
    let mut description = with_full_stop(&argument.get_help().map(ToString::to_string).unwrap_or_default());
    let defaults: Vec<String> =
        argument.get_default_values().iter().map(|value| format!("`{}`", value.to_string_lossy())).collect();
    if takes_value && !defaults.is_empty() {
        description.push_str(&format!(" Default: {}.", defaults.join(", ")));
    }
    let possible: Vec<String> =
        argument.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
    if takes_value && !possible.is_empty() {
        description.push_str(&format!(" One of {}.", possible.join(", ")));
    }
    [format!("`{flag}`"), description]
}

/// Restores the full stop that clap removes from the end of short help text.
fn with_full_stop(text: &str) -> String {
    let text = text.trim();
    if text.is_empty() || text.ends_with(['.', ':', '`']) { text.to_owned() } else { format!("{text}.") }
}

/// Renders the table of the series in `/metrics`. The names and help texts are extracted from the source code
/// of the admin endpoint.
#[must_use]
pub fn metrics() -> String {
    let mut files = Vec::new();
    collect_files(&paths::repository().join("core/src/admin"), "rs", &mut files);
    files.extend(
        ["core/registry/src/lib.rs", "core/balancer/src/service.rs"]
            .map(|file| paths::repository().join(file)),
    );
    let mut series: BTreeMap<String, [String; 2]> = BTreeMap::new();
    for file in files.iter().filter(|file| !file.ends_with("tests.rs")) {
        let source = fs::read_to_string(file).expect("a source file can be read");
        let source = source.split("#[cfg(test)]").next().unwrap_or_default();
        // After splitting at double quotes, every second piece is a string literal.
        let pieces: Vec<&str> = source.split('"').collect();
        for index in (1..pieces.len().saturating_sub(2)).step_by(2) {
            let (name, between, help) = (pieces[index], pieces[index + 1].trim(), pieces[index + 2]);
            let is_series = name.starts_with("chronik_") || name.starts_with("process_");
            if !is_series || between != "," {
                continue;
            }
            let kind = match pieces[index - 1].trim_end().ends_with("histogram(") {
                true => "histogram",
                false if name.ends_with("_total") => "counter",
                false => "gauge",
            };
            // A long literal continues after a backslash, without the next line's indentation.
            let help: String = help.split("\\\n").map(str::trim_start).collect();
            series.insert(name.to_owned(), [kind.to_owned(), help]);
        }
    }
    table(
        ["series", "kind", "meaning"],
        series.into_iter().map(|(name, [kind, help])| [format!("`{name}`"), kind, help]),
    )
}
