//! `schema`: lists, shows, registers, checks and deletes schemas. Works with any registry that has Confluent's API.

mod args;
pub(crate) mod client;

use std::process::ExitCode;

use chronik_core_schema::{Format, indented};
use chronik_text::file::{self, Latin1};
use chronik_text::terminal::{printable, printable_json};
use serde_json::{Value, json};

pub use self::args::SchemaArgs;
use self::args::{SchemaCommand, SchemaFile};
use self::client::{RegistryClient, escaped};
use crate::cluster::change::print_progress;
use crate::cluster::{Failure, Outcome, access, print_outcome, table};

/// Runs one command.
pub fn run(args: &SchemaArgs) -> ExitCode {
    print_outcome(args.client.json, execute(args))
}

fn execute(args: &SchemaArgs) -> Result<Outcome, Failure> {
    let client = &RegistryClient::new(args.registry.as_deref(), &access::from_args(&args.client)?)?;
    match &args.command {
        SchemaCommand::List { subject: None, deleted } => list_subjects(client, *deleted),
        SchemaCommand::List { subject: Some(subject), deleted } => list_versions(client, subject, *deleted),
        SchemaCommand::Show { id: Some(id), .. } => show(client, &format!("/schemas/ids/{id}")),
        SchemaCommand::Show { subject, version, .. } => {
            let subject = segment(subject.as_deref().unwrap_or_default())?;
            show(
                client,
                &format!(
                    "/subjects/{subject}/versions/{}?deleted={}",
                    segment(version)?,
                    version != "latest"
                ),
            )
        }
        SchemaCommand::Register(file) => register(client, file),
        SchemaCommand::Check(file) => check(client, file),
        SchemaCommand::Compatibility { subject, set } => {
            compatibility(client, subject.as_deref(), set.as_deref())
        }
        SchemaCommand::Delete { subject, version, permanent } => {
            delete(client, subject, *version, *permanent)
        }
    }
}

/// An empty segment would address something else, such as the global config.
fn segment(text: &str) -> Result<String, Failure> {
    if text.is_empty() {
        Err(Failure::Refused("the subject or version is empty".into()))
    } else {
        Ok(escaped(text))
    }
}

/// Returns each string of an array as a line.
fn lines(strings: &Value, indent: &str) -> String {
    let strings = strings.as_array().into_iter().flatten().filter_map(Value::as_str);
    strings.map(|text| format!("{indent}{}\n", printable(text))).collect()
}

fn list_subjects(client: &RegistryClient, deleted: bool) -> Result<Outcome, Failure> {
    let subjects = client.get(&format!("/subjects?deleted={deleted}"))?;
    if subjects == json!([]) {
        print_progress(
            "there is no subject yet; producers register them, and so does: chronik-server schema register",
        );
    }
    Ok(Outcome::success(lines(&subjects, ""), json!({ "subjects": subjects })))
}

fn list_versions(client: &RegistryClient, subject: &str, deleted: bool) -> Result<Outcome, Failure> {
    let (path, mut rows, mut versions) =
        (format!("/subjects/{}/versions", segment(subject)?), Vec::new(), Vec::new());
    for number in client.get(&format!("{path}?deleted={deleted}"))?.as_array().into_iter().flatten() {
        let version = client.get(&format!("{path}/{number}?deleted={deleted}"))?;
        let (schema_type, state) = (
            version["schemaType"].as_str().unwrap_or("AVRO"),
            if version["deleted"] == true { "deleted" } else { "live" },
        );
        rows.push(vec![
            number.to_string(),
            version["id"].to_string(),
            schema_type.to_owned(),
            state.to_owned(),
        ]);
        versions.push(version);
    }
    Ok(Outcome::success(table(&["VERSION", "ID", "TYPE", "STATE"], &rows), json!({ "versions": versions })))
}

fn show(client: &RegistryClient, path: &str) -> Result<Outcome, Failure> {
    let schema = client.get(path)?;
    // The output must stay a valid schema, so control characters get an escape that JSON and Protobuf share.
    let text = indented(schema["schema"].as_str().unwrap_or_default()).replace('\t', "  ");
    Ok(Outcome::success(text.lines().map(|line| format!("{}\n", printable_json(line))).collect(), schema))
}

fn request_body(args: &SchemaFile) -> Result<Value, Failure> {
    let text = match args.file.to_str() {
        Some("-") => {
            file::read_bytes(std::io::stdin()).and_then(|bytes| file::decode(&bytes, Latin1::Nowhere))
        }
        _ => file::read(&args.file, Latin1::Nowhere),
    };
    let text =
        text.map_err(|error| Failure::Refused(format!("cannot read {}: {error}", args.file.display())))?;
    if serde_json::from_str(&text)
        .is_ok_and(|json: Value| json["schema"].is_string() && json["type"].is_null())
    {
        let file = args.file.display();
        return Err(Failure::Refused(format!(
            "{file} is a message of the REST API; pass only the text of its field \"schema\""
        )));
    }
    let extension = args.file.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let format = args
        .schema_type
        .as_deref()
        .and_then(Format::from_name)
        .unwrap_or_else(|| guess_format(&extension, &text));
    Ok(json!({ "schema": text, "schemaType": format.name(), "references": args.reference }))
}

fn guess_format(extension: &str, text: &str) -> Format {
    let json: Value = serde_json::from_str(text).unwrap_or_default();
    match (extension, json["type"].as_str()) {
        ("proto", _) => Format::Protobuf,
        ("avsc" | "avro", _) | (_, Some("record" | "enum" | "fixed" | "map")) => Format::Avro,
        ("json", _) | (_, Some("object")) => Format::Json,
        _ if json["$schema"].is_string() => Format::Json,
        _ if text.trim_start().starts_with(['{', '[', '"']) => Format::Avro,
        _ => Format::Protobuf,
    }
}

fn register(client: &RegistryClient, args: &SchemaFile) -> Result<Outcome, Failure> {
    let path = format!("/subjects/{}/versions?normalize={}", segment(&args.subject)?, args.normalize);
    let body = request_body(args)?;
    let response = client.send("POST", &path, Some(&body))?;
    let version =
        response["version"].as_i64().map(|number| format!(" as version {number}")).unwrap_or_default();
    let text = format!(
        "subject {} has the {} schema{version}, with the id {}\n",
        printable(&args.subject),
        body["schemaType"].as_str().unwrap_or_default(),
        response["id"]
    );
    Ok(Outcome::success(
        text,
        json!({ "subject": args.subject, "version": response["version"], "id": response["id"] }),
    ))
}

fn check(client: &RegistryClient, args: &SchemaFile) -> Result<Outcome, Failure> {
    let (versions, subject) =
        (format!("/subjects/{}/versions", segment(&args.subject)?), printable(&args.subject));
    let path = format!("/compatibility{versions}?verbose=true&normalize={}", args.normalize);
    let body = request_body(args)?;
    let response = client.send("POST", &path, Some(&body))?;
    let is_compatible = response["is_compatible"] == true;
    if !is_compatible
        && let Ok(known) = client.send("POST", &format!("/subjects/{}", segment(&args.subject)?), Some(&body))
    {
        print_progress(&format!(
            "this is the older version {}, so registering it would change nothing",
            known["version"]
        ));
    }
    let text = match is_compatible {
        true if client.get(&versions).is_err_and(|error| error.code == 40401) => {
            format!("the schema is valid; there is no subject {subject} to compare it with\n")
        }
        true => format!("the schema is compatible with subject {subject}\n"),
        false => format!(
            "the schema is incompatible with subject {subject}:\n{}",
            lines(&response["messages"], "  ")
        ),
    };
    Ok(Outcome::new(text, response, is_compatible))
}

fn compatibility(
    client: &RegistryClient,
    subject: Option<&str>,
    level: Option<&str>,
) -> Result<Outcome, Failure> {
    let path = subject
        .map(segment)
        .transpose()?
        .map_or("/config".to_owned(), |subject| format!("/config/{subject}"));
    if let Some(level) = level {
        client.send("PUT", &path, Some(&json!({ "compatibility": level.to_ascii_uppercase() })))?;
    }
    if let Some(subject) = subject
        && client
            .get(&format!("/subjects/{}/versions", escaped(subject)))
            .is_err_and(|error| error.code == 40401)
    {
        print_progress(&format!("there is no subject {subject} yet"));
    }
    let config = client.get(&format!("{path}?defaultToGlobal=true"))?;
    Ok(Outcome::success(format!("{}\n", config["compatibilityLevel"].as_str().unwrap_or_default()), config))
}

fn delete(
    client: &RegistryClient,
    subject: &str,
    version: Option<u32>,
    permanent: bool,
) -> Result<Outcome, Failure> {
    let suffix = version.map(|number| format!("/versions/{number}")).unwrap_or_default();
    let what = version.map(|number| format!("version {number} of ")).unwrap_or_default()
        + "subject "
        + &printable(subject);
    let deleted = client.send(
        "DELETE",
        &format!("/subjects/{}{suffix}?permanent={permanent}", segment(subject)?),
        None,
    );
    let deleted = deleted.map_err(|error| match error.code {
        40404 | 40406 => Failure::Refused(format!("{what} is already soft-deleted; --permanent removes it")),
        40405 | 40407 => Failure::Refused(format!("{what} must be deleted without --permanent first")),
        _ => error.into(),
    })?;
    let versions = if deleted.is_array() { deleted } else { json!([deleted]) };
    let text = format!("{what} is {}\n", if permanent { "permanently deleted" } else { "soft-deleted" });
    Ok(Outcome::success(text, json!({ "subject": subject, "versions": versions, "permanent": permanent })))
}
