//! `config import`: writes node files from the configuration of Apache Kafka's brokers, and reports what became of
//! each property. Runs on the main thread, and needs no cluster.
//!
//! Invariants: an existing file is never replaced. Only its owner can read a file that contains a password.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use chronik_core_cli::cluster::{Failure, Outcome, print_outcome, table};
use chronik_text::file::{self, Latin1};
use chronik_text::path::expand_home;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::config::cli::StartArgs;
use crate::config::server::import::{Import, import_cluster};
use crate::config::server::resolve_all;

/// The subcommands of `config`.
#[derive(Clone, Debug, Subcommand)]
pub enum ConfigCommand {
    /// Write node files from the configuration of Kafka's brokers. Exits with 1 if a property is not supported or
    /// a node file needs changes.
    Import(ImportArgs),
}

/// The flags of `config import`.
#[derive(Clone, Debug, Args)]
pub struct ImportArgs {
    /// A broker's server.properties or env file, or a Compose file.
    #[arg(value_name = "FILE")]
    pub properties: PathBuf,
    /// The files of the other brokers, and a JAAS file with users.
    #[arg(value_name = "MORE_FILES")]
    pub more_files: Vec<PathBuf>,
    /// The node file to create. With several brokers, each name gets the node id, as in node-1.toml.
    #[arg(long, value_name = "FILE", default_value = "node.toml")]
    pub out: PathBuf,
    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,
}

/// Runs a `config` command.
pub fn run(ConfigCommand::Import(args): &ConfigCommand) -> ExitCode {
    print_outcome(args.json, convert(args).map_err(Failure::Refused))
}

fn convert(args: &ImportArgs) -> Result<Outcome, String> {
    let files: Vec<PathBuf> =
        [&args.properties].into_iter().chain(&args.more_files).map(expand_home).collect();
    let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let read = |path: &Path| file::read(path, Latin1::Everywhere).map_err(|error| error.to_string());
    let out = expand_home(&args.out);
    let users_path = out.with_extension("users");
    let users_name = users_path.file_name().unwrap_or_default().to_string_lossy();
    let cluster = import_cluster(&files, &host_name, &variables.collect(), &read, &users_name)
        .map_err(|reason| format!("cannot import: {reason}"))?;
    let path_of = |id: &u32| match cluster.nodes.len() {
        1 => out.clone(),
        _ => out.with_file_name(format!("{}-{id}.toml", out.file_stem().unwrap_or_default().display())),
    };
    let nodes: Vec<(PathBuf, &Import)> = cluster.nodes.iter().map(|(id, node)| (path_of(id), node)).collect();
    let mut outputs: Vec<(&Path, &str)> =
        nodes.iter().map(|(path, node)| (&**path, &*node.node_file)).collect();
    outputs.extend((!cluster.users.is_empty()).then_some((&*users_path, &*cluster.users)));
    create_all(&outputs)?;

    let merged = |list: fn(&Import) -> &BTreeMap<String, String>| -> BTreeMap<&String, &String> {
        cluster.nodes.values().flat_map(list).collect()
    };
    let lists = [
        merged(|node| &node.converted),
        merged(|node| &node.without_effect),
        merged(|node| &node.unsupported),
    ];
    let (mut text, mut all_errors) = (String::new(), Vec::new());
    for (head, list) in
        [["CONVERTED", "TO"], ["NO EFFECT", "BECAUSE"], ["NOT SUPPORTED", "REMEDY"]].iter().zip(&lists)
    {
        let rows: Vec<_> = list.iter().map(|(name, what)| vec![(*name).clone(), (*what).clone()]).collect();
        text.extend((!rows.is_empty()).then(|| table(head, &rows) + "\n"));
    }
    text.extend(cluster.warnings.iter().map(|warning| format!("warning: {warning}\n")));
    text.extend(
        (!cluster.users.is_empty())
            .then(|| format!("wrote {}; keep it beside each node file\n", users_path.display())),
    );
    let names: Vec<String> = nodes.iter().map(|(path, _)| path.display().to_string()).collect();
    for (name, (_, node)) in names.iter().zip(&nodes) {
        let errors =
            resolve_all(Some((name, &node.node_file)), &BTreeMap::new(), &StartArgs::default()).err();
        let errors: Vec<String> = errors.iter().flatten().map(ToString::to_string).collect();
        text += &match errors.is_empty() {
            true => format!("wrote {name}; start the node with: chronik-server start --config {name}\n"),
            false => format!("wrote {name}, which needs these changes:\n{}\n", errors.join("\n")),
        };
        all_errors.extend(errors);
    }
    let [converted, without_effect, unsupported] = lists;
    let is_ok = unsupported.is_empty() && all_errors.is_empty();
    let json = json!({
        "node_file": names[0],
        "node_files": names,
        "converted": converted,
        "no_effect": without_effect,
        "unsupported": unsupported,
        "warnings": cluster.warnings,
        "errors": all_errors,
    });
    Ok(Outcome::new(text, json, is_ok))
}

/// Creates the files, unless one of them exists.
fn create_all(files: &[(&Path, &str)]) -> Result<(), String> {
    if let Some((path, _)) = files.iter().find(|(path, _)| path.symlink_metadata().is_ok()) {
        return Err(format!("{} exists already: remove it, or name another file with --out", path.display()));
    }
    files.iter().try_for_each(|(path, text)| {
        let mode = if text.contains("password") { 0o600 } else { 0o666 };
        let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
        file.and_then(|mut file| file.write_all(text.as_bytes()))
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    })
}
