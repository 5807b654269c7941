//! The command line of `schema`.

use std::path::PathBuf;

use chronik_core_config::cli::ClientArgs;
use chronik_text::path::expand_home;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

/// `schema`.
#[derive(Clone, Debug, Args)]
pub struct SchemaArgs {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    /// URL of the schema registry. Default: schema.registry.url from --command-config, otherwise port 8081 of the
    /// bootstrap host.
    #[arg(long, global = true, value_name = "URL")]
    pub(super) registry: Option<String>,
    #[command(subcommand)]
    pub(super) command: SchemaCommand,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum SchemaCommand {
    /// List all subjects, or the versions of one.
    List {
        /// The subject, such as orders-value.
        subject: Option<String>,
        /// Include soft-deleted subjects or versions.
        #[arg(long)]
        deleted: bool,
    },
    /// Print a schema.
    #[command(after_help = "Example: chronik-server schema show orders-value --version 2")]
    Show {
        /// The subject.
        #[arg(required_unless_present = "id")]
        subject: Option<String>,
        /// The version of the subject.
        #[arg(long, value_name = "N", default_value = "latest")]
        version: String,
        /// Print the schema with this id.
        #[arg(long, value_name = "N", conflicts_with_all = ["subject", "version"])]
        id: Option<u32>,
    },
    /// Register a schema as the next version of a subject, unless the subject already has it.
    #[command(after_help = "Example: chronik-server schema register orders-value order.avsc")]
    Register(SchemaFile),
    /// Check that a schema is compatible with a subject, without registering it.
    ///
    /// Exit status: 0 if it is compatible, otherwise 1.
    #[command(after_help = "Example: chronik-server schema check orders-value order.avsc")]
    Check(SchemaFile),
    /// Show or set the compatibility level.
    #[command(after_help = "Example: chronik-server schema compatibility orders-value --set FULL_TRANSITIVE")]
    Compatibility {
        /// The subject. Default: the level of all subjects that have none of their own.
        subject: Option<String>,
        /// The new level: NONE, or BACKWARD, FORWARD or FULL with or without _TRANSITIVE.
        #[arg(long, value_name = "LEVEL")]
        set: Option<String>,
    },
    /// Soft-delete a subject or one version. Its records stay readable.
    #[command(after_help = "Example: chronik-server schema delete orders-value --version 1")]
    Delete {
        /// The subject.
        subject: String,
        /// Delete only this version.
        #[arg(long, value_name = "N")]
        version: Option<u32>,
        /// Remove a subject or version that is already soft-deleted. Its records can then no longer be decoded.
        #[arg(long)]
        permanent: bool,
    },
}

#[derive(Clone, Debug, Args)]
pub(super) struct SchemaFile {
    /// The subject, such as orders-value.
    pub(super) subject: String,
    /// The file with the schema, or - for standard input.
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub(super) file: PathBuf,
    /// The schema type. Default: from the file's extension and contents.
    #[arg(long = "type", value_name = "TYPE", ignore_case = true, value_parser = ["avro", "protobuf", "json"])]
    pub(super) schema_type: Option<String>,
    /// A registered schema that this one uses. NAME is the Avro type, the import path or the $ref. Default version:
    /// the latest. May be repeated.
    #[arg(long, value_name = "NAME=SUBJECT[:VERSION]", value_parser = reference)]
    pub(super) reference: Vec<Value>,
    /// Ignore the order of properties, imports and options.
    #[arg(long)]
    pub(super) normalize: bool,
}

fn reference(text: &str) -> Result<Value, &'static str> {
    let (name, target) = text.split_once('=').ok_or("must look like money.proto=money:1")?;
    let numbered =
        target.rsplit_once(':').and_then(|(subject, version)| Some((subject, version.parse().ok()?)));
    let (subject, version): (_, i32) = numbered.unwrap_or((target.trim_end_matches(":latest"), -1));
    Ok(json!({ "name": name, "subject": subject, "version": version }))
}
