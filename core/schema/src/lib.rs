//! Avro, Protobuf and JSON Schema: parsers, printers, compatibility checks and record decoders. Pure. Runs on the
//! threads of the registry and the console, and in commands, but never on a shard.
//!
//! The parsers are our own. `protox` limits neither its recursion nor its work, and rejects editions and undeclared
//! options. `apache-avro` differs from Java's Avro in both compatibility and printed text.
//!
//! Invariant: no input causes a panic. Every recursion has a depth limit, and all work counts against a [`Budget`].

#![warn(unreachable_pub)]

/// Returns early with an [`Error`].
macro_rules! bail {
    ($($argument:tt)*) => { return Err($crate::Error(format!($($argument)*))) };
}

mod avro;
mod json;
mod json_schema;
mod output;
mod protobuf;

// Only for the features that it enables in other dependencies.
use chronik_features as _;

use std::cell::Cell;
use std::fmt;

use self::output::Output;

/// Maximum nesting of the types in a schema.
const NESTING_MAX: usize = 64;
/// Maximum depth to which a check or a decoder follows named types, which may be recursive.
const RECURSION_MAX: usize = 128;
/// Maximum length of a full name. Each nested name repeats it.
const NAME_BYTES_MAX: usize = 1_024;
/// Maximum size of a printed schema.
const TEXT_BYTES_MAX: usize = 4 << 20;
/// Maximum number of incompatibilities that one check reports.
const FINDINGS_MAX: usize = 10;

/// The reason why a schema or a record is invalid, as a sentence without a full stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

type Result<T> = std::result::Result<T, Error>;

/// The work that one operation may still do. A step is about one token, or one comparison.
#[derive(Debug)]
pub struct Budget(Cell<usize>);

impl Default for Budget {
    /// Allows a few tenths of a second.
    fn default() -> Self {
        Self(Cell::new(1_000_000))
    }
}

impl Budget {
    fn spend(&self, steps: usize) -> Result<()> {
        let left = self.0.get().checked_sub(steps);
        self.0.set(left.unwrap_or(0));
        left.map(drop).ok_or_else(|| Error("the schema is too complex; split it into smaller ones".into()))
    }

    /// Spends the steps for copying or comparing a text.
    fn spend_on(&self, text: &str) -> Result<()> {
        self.spend(1 + text.len() / 32)
    }
}

/// A schema language.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// Apache Avro.
    #[default]
    Avro,
    /// Protocol Buffers.
    Protobuf,
    /// JSON Schema.
    Json,
}

impl Format {
    /// All formats.
    pub const ALL: &[Self] = &[Self::Json, Self::Protobuf, Self::Avro];

    /// Returns the registry's `schemaType`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Protobuf => "PROTOBUF",
            Self::Json => "JSON",
        }
    }

    /// Parses a `schemaType`, in any case.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|format| format.name().eq_ignore_ascii_case(name))
    }
}

/// A change that keeps a reader from reading a writer's records.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Incompatibility {
    /// The name of the rule.
    pub rule: &'static str,
    /// The field or keyword.
    pub path: String,
    /// What is wrong.
    pub reason: String,
}

impl Incompatibility {
    fn new(rule: &'static str, path: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { rule, path: path.into(), reason: reason.into() }
    }
}

impl fmt::Display for Incompatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at '{}': {}", self.rule, self.path, self.reason)
    }
}

/// A valid schema, with the types of its references.
pub struct Schema(Parsed);

enum Parsed {
    Avro(avro::Schema),
    Protobuf(Box<protobuf::Schema>),
    Json(json_schema::Schema),
}

impl Schema {
    /// Parses a schema. `references` has the name and text of every direct and indirect reference, each after those
    /// that it uses. A Protobuf schema may also be a `FileDescriptorProto` in base64.
    pub fn parse(format: Format, text: &str, references: &[(&str, &str)], budget: &Budget) -> Result<Self> {
        if text.trim_start_matches('\u{feff}').trim().is_empty() {
            bail!("the schema is empty");
        }
        Ok(Self(match format {
            Format::Avro => Parsed::Avro(avro::Schema::parse(text, references, budget)?),
            Format::Protobuf => Parsed::Protobuf(protobuf::Schema::parse(text, references, budget)?.into()),
            Format::Json => Parsed::Json(json_schema::Schema::parse(text, references, budget)?),
        }))
    }

    /// Returns the text that a registry stores.
    pub fn text(&self, normalize: bool) -> Result<String> {
        match &self.0 {
            Parsed::Avro(schema) => schema.print(normalize, false),
            Parsed::Protobuf(schema) => schema.print(normalize),
            Parsed::Json(schema) => Ok(schema.print(normalize)),
        }
    }

    /// Returns bytes that are equal for two schemas of one format if they count as the same schema.
    pub fn canonical_form(&self, normalize: bool) -> Result<Vec<u8>> {
        match &self.0 {
            Parsed::Protobuf(schema) => schema.canonical_form(normalize),
            _ => self.text(normalize).map(String::into_bytes),
        }
    }

    /// Returns the text for the registry's `format` parameter, or `None` if that does not apply to this schema:
    /// `serialized` is a Protobuf descriptor in base64, and `resolved` an Avro schema with its references inlined.
    pub fn formatted(&self, format: &str) -> Result<Option<String>> {
        match (&self.0, format) {
            (Parsed::Protobuf(schema), "serialized") => Ok(Some(schema.serialized())),
            (Parsed::Avro(schema), "resolved") => schema.print(false, true).map(Some),
            _ => Ok(None),
        }
    }

    /// Checks that the defaults of an Avro schema match their types. [`Self::parse`] does not, because other
    /// registries hold many schemas that fail this check.
    pub fn check_defaults(&self, budget: &Budget) -> Result<()> {
        match &self.0 {
            Parsed::Avro(schema) => schema.check_defaults(budget),
            _ => Ok(()),
        }
    }

    /// Returns the first reasons why this schema cannot read the records of `writer`.
    pub fn check_reads(&self, writer: &Self, budget: &Budget) -> Result<Vec<Incompatibility>> {
        let mut found = match (&self.0, &writer.0) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => avro::check(reader, writer, budget)?,
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => protobuf::check(reader, writer, budget)?,
            (Parsed::Json(reader), Parsed::Json(writer)) => json_schema::check(reader, writer, budget)?,
            _ => vec![Incompatibility::new("SCHEMA_TYPE_CHANGED", "schemaType", "the schema types differ")],
        };
        found.truncate(FINDINGS_MAX);
        Ok(found)
    }

    /// Returns the names that the record name strategies may use. `indexes` begins with Protobuf's message indexes.
    #[must_use]
    pub fn record_names(&self, mut indexes: &[u8]) -> Vec<String> {
        match &self.0 {
            Parsed::Avro(schema) => Vec::from_iter(schema.record_name().map(str::to_owned)),
            Parsed::Protobuf(schema) => schema.messages_at(&mut indexes),
            Parsed::Json(schema) => Vec::from_iter(schema.title().map(str::to_owned)),
        }
    }

    /// Decodes a payload to one line of JSON, of about `bytes_max` at most. Protobuf's message indexes begin the
    /// payload, unless a record header has supplied `indexes`.
    pub fn decode(&self, indexes: Option<&[u8]>, mut payload: &[u8], bytes_max: usize) -> Result<String> {
        let mut output = Output::new(bytes_max);
        match &self.0 {
            Parsed::Avro(schema) => avro::decode(schema, payload, &mut output)?,
            Parsed::Protobuf(schema) => {
                let messages = match indexes {
                    Some(mut indexes) => schema.messages_at(&mut indexes),
                    None => schema.messages_at(&mut payload),
                };
                match &messages[..] {
                    [] => bail!("the message indexes name no message of the Protobuf schema"),
                    [message] => schema.decode(message, payload, &mut output)?,
                    _ => bail!(
                        "the message indexes name {}, depending on the serializer",
                        messages.join(" or ")
                    ),
                }
            }
            Parsed::Json(_) => output.raw(&json::Json::from_slice(payload)?.to_string())?,
        }
        Ok(output.finish())
    }
}

/// Returns a schema's text for people: JSON is indented, and any other text stays as it is.
#[must_use]
pub fn indented(text: &str) -> String {
    json::Json::from_slice(text.as_bytes()).map_or_else(|_| text.to_owned(), |json| format!("{json:#}"))
}

/// Adds the name of a reference to its error.
fn in_reference<T>(name: &str, result: Result<T>) -> Result<T> {
    result.map_err(|error| Error(format!("in the reference '{name}': {error}")))
}

/// Returns an error with the line and column of a byte position.
fn error_at(text: &str, position: usize, reason: &str) -> Error {
    let before = String::from_utf8_lossy(&text.as_bytes()[..position.min(text.len())]);
    let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
    Error(format!("line {}, column {column}: {reason}", before.matches('\n').count() + 1))
}

/// Returns the text after any whitespace and, if `has_comments`, after any `//` and `/* */` comments.
fn skip_blanks(mut text: &str, has_comments: bool) -> &str {
    loop {
        text = text.trim_ascii_start();
        text = match text.as_bytes() {
            [b'/', b'/', ..] if has_comments => text.split_once(['\n', '\r']).map_or("", |(_, rest)| rest),
            [b'/', b'*', ..] if has_comments => match text[2..].split_once("*/") {
                Some((_, rest)) => rest,
                None => return text,
            },
            _ => return text,
        };
    }
}

#[cfg(test)]
mod tests;
