//! `config import`: writes a node file from Apache Kafka's `server.properties`, and reports what became of each
//! property. Runs on the main thread, and needs no cluster.
//!
//! Invariant: an existing file is never replaced.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use chronik_core_cli::cluster_command::{Failure, Outcome, table, tell};
use chronik_text::file::{self, Latin1};
use chronik_text::path::expand_home;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::config::cli::StartArgs;
use crate::config::server::import::{Import, import};
use crate::config::server::resolve_all;

/// The subcommands of `config`.
#[derive(Clone, Debug, Subcommand)]
pub enum ConfigCommand {
    /// Write a node file from a Kafka broker's server.properties. Exits with 1 if a property is not supported or
    /// the node file needs changes.
    Import(ImportArgs),
}

/// The flags of `config import`.
#[derive(Clone, Debug, Args)]
pub struct ImportArgs {
    /// The broker's server.properties.
    #[arg(value_name = "FILE")]
    pub properties: PathBuf,
    /// The node file to create.
    #[arg(long, value_name = "FILE", default_value = "node.toml")]
    pub out: PathBuf,
    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,
}

/// Runs a `config` command.
#[must_use]
pub fn run(ConfigCommand::Import(args): &ConfigCommand) -> ExitCode {
    tell(args.json, convert(args).map_err(Failure::Refused))
}

fn convert(args: &ImportArgs) -> Result<Outcome, String> {
    let (from, out) = (expand_home(&args.properties), expand_home(&args.out));
    let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let text = file::read(&from, Latin1::Everywhere).map_err(|error| error.to_string());
    let imported = text.and_then(|text| import(&text, &host_name));
    let Import { node_file, converted, without_effect, unsupported } =
        imported.map_err(|why| format!("cannot import {}: {why}", from.display()))?;
    let name = out.display().to_string();
    std::fs::File::create_new(&out).and_then(|mut file| file.write_all(node_file.as_bytes())).map_err(
        |error| match error.kind() {
            std::io::ErrorKind::AlreadyExists => {
                format!("{name} exists already: remove it, or name another file with --out")
            }
            _ => format!("cannot write {name}: {error}"),
        },
    )?;
    let errors = resolve_all(Some((&name, &node_file)), &BTreeMap::new(), &StartArgs::default())
        .err()
        .unwrap_or_default();
    let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
    let mut text = String::new();
    for (head, list) in [
        (["CONVERTED", "TO"], &converted),
        (["NO EFFECT", "BECAUSE"], &without_effect),
        (["NOT SUPPORTED", "REMEDY"], &unsupported),
    ] {
        let rows: Vec<_> = list.iter().map(|(name, what)| vec![name.clone(), what.clone()]).collect();
        text.extend((!rows.is_empty()).then(|| table(&head, &rows) + "\n"));
    }
    text += &match errors.is_empty() {
        true => format!("wrote {name}; start the node with: chronik-server start --config {name}\n"),
        false => format!("wrote {name}, which needs these changes:\n{}\n", errors.join("\n")),
    };
    let is_well = unsupported.is_empty() && errors.is_empty();
    let json = json!({ "node_file": name, "converted": converted, "no_effect": without_effect, "unsupported": unsupported, "errors": errors });
    Ok(Outcome::new(text, json, is_well))
}
