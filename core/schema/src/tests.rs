//! Tests of the three schema types through the crate's public API. The suite `registry::references` also compares
//! them with Java's Avro, `protoc` and Python's `jsonschema`.

mod avro;
mod json_schema;
mod limits;
mod protobuf;

use crate::{Budget, Format, Result, Schema};

fn try_parse(format: Format, text: &str) -> Result<Schema> {
    Schema::parse(format, text, &[], &Budget::default())
}

#[track_caller]
fn parse(format: Format, text: &str) -> Schema {
    try_parse(format, text).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

/// Returns the reasons why `new` cannot read `old`, one on each line.
fn findings(format: Format, old: &str, new: &str) -> String {
    let found = parse(format, new).check_reads(&parse(format, old), &Budget::default()).unwrap();
    found.iter().map(|one| format!("{one}\n")).collect()
}

/// Asserts that the findings of each change contain a text, or that there are none if the text is empty.
#[track_caller]
fn assert_changes(format: Format, wrap: fn(&str) -> String, changes: &[(&str, &str, &str)]) {
    let wrong = changes.iter().filter_map(|(old, new, expected)| {
        let found = findings(format, &wrap(old), &wrap(new));
        (found.is_empty() != expected.is_empty() || !found.contains(expected))
            .then(|| format!("{old} -> {new}: {found}\n"))
    });
    let wrong: String = wrong.collect();
    assert!(wrong.is_empty(), "{wrong}");
}

#[track_caller]
fn assert_invalid(format: Format, cases: &[(&str, &str)]) {
    let wrong = cases.iter().filter_map(|(text, expected)| match try_parse(format, text) {
        Err(error) if error.to_string().contains(expected) => None,
        result => Some(format!("{text:.200}: {:?}\n", result.err())),
    });
    let wrong: String = wrong.collect();
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn a_bom_and_crlf_change_nothing() {
    for (format, text) in [
        (Format::Avro, "{\n\"type\": \"array\",\n\"items\": \"int\"\n}\n"),
        (Format::Json, "{\n\"type\": \"array\"\n}\n"),
        (Format::Protobuf, "syntax = \"proto3\"; // comment\nmessage M {\n}\n"),
    ] {
        let saved = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        assert_eq!(parse(format, &saved).text(false), parse(format, text).text(false));
    }
}
