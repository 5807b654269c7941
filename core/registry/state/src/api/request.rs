//! The path, the query and the body of a request.
//!
//! Invariant: the path is split before it is decoded, because a subject may contain `/` and `+`.

use std::borrow::Cow;

use chronik_wal_format::schema_id::SchemaId;
use percent_encoding::percent_decode_str;
use serde::de::{DeserializeOwned, IgnoredAny};
use uuid::Uuid;

use crate::error::{Code, Result};

/// The prefix with which a subject may name the default context.
pub(super) const DEFAULT_CONTEXT: &str = ":.:";

/// A request to the REST API.
#[derive(Debug)]
pub struct Request<'a> {
    pub(super) method: &'a str,
    path: Vec<Cow<'a, str>>,
    query: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    body: &'a [u8],
}

impl<'a> Request<'a> {
    /// Parses the target of a request: its path with any query.
    pub fn new(method: &'a str, target: &'a str, body: &'a [u8]) -> Result<Self> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let path = path.trim_start_matches('/');
        let segments = path.strip_prefix("contexts/./").unwrap_or(path).split_terminator('/');
        let decode = |segment| {
            percent_decode_str(segment)
                .decode_utf8()
                .map_err(|_| Code::BadRequest.error("The path is not UTF-8"))
        };
        Ok(Self {
            method: if method == "HEAD" { "GET" } else { method },
            path: segments.map(decode).collect::<Result<_>>()?,
            query: form_urlencoded::parse(query.as_bytes()).collect(),
            body: body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body),
        })
    }

    pub(super) fn segments(&self) -> Vec<&str> {
        self.path.iter().map(|segment| segment.trim_start_matches(DEFAULT_CONTEXT)).collect()
    }

    pub(super) fn schema_id(&self) -> Option<SchemaId> {
        match self.segments()[..] {
            ["schemas", "ids", id, ..] => id.parse().ok().map(SchemaId::Number),
            ["schemas", "guids", guid, ..] => {
                Uuid::try_parse(guid).ok().map(|guid| SchemaId::Guid(guid.into_bytes()))
            }
            _ => None,
        }
    }

    /// Returns the id, if the request is only for the schema with that id. Any state that has the id can serve it.
    #[must_use]
    pub fn immutable_id(&self) -> Option<SchemaId> {
        self.schema_id()
            .filter(|_| self.method == "GET" && self.path.get(3).is_none_or(|view| view == "schema"))
    }

    /// Returns whether the response needs the schema to be parsed.
    #[must_use]
    pub fn has_format(&self) -> bool {
        !self.parameter("format").is_empty()
    }

    /// Returns whether the response depends on the registry's contents.
    #[must_use]
    pub fn reads_state(&self) -> bool {
        matches!(self.segments()[..], ["subjects" | "schemas" | "compatibility" | "config" | "mode", ..])
    }

    /// Returns whether the request may be served from a state that is possibly out of date.
    #[must_use]
    pub fn accepts_stale_state(&self) -> bool {
        self.method == "GET"
            || (self.method == "POST" && self.path.first().is_some_and(|first| first == "subjects"))
    }

    /// Returns whether the method is DELETE.
    #[must_use]
    pub fn is_delete(&self) -> bool {
        self.method == "DELETE"
    }

    pub(super) fn parameters(&self, name: &str) -> impl Iterator<Item = &str> {
        self.query.iter().filter(move |(key, _)| key == name).map(|(_, value)| &**value)
    }

    pub(super) fn parameter(&self, name: &'static str) -> &str {
        self.parameters(name).next().unwrap_or_default()
    }

    pub(super) fn flag(&self, name: &'static str) -> bool {
        self.parameter(name).eq_ignore_ascii_case("true")
    }

    /// Returns a parameter, unless it is absent or negative.
    pub(super) fn count(&self, name: &'static str) -> Result<Option<usize>> {
        match self.parameter(name) {
            "" => Ok(None),
            text => match text.parse::<i64>() {
                Ok(number) => Ok(usize::try_from(number).ok()),
                Err(_) => {
                    Err(Code::BadRequest.error(format!("The parameter '{name}' must be a whole number")))
                }
            },
        }
    }

    /// Parses the body. JSON of the wrong shape gets `code`.
    pub(super) fn json<T: DeserializeOwned>(&self, code: Code) -> Result<T> {
        serde_json::from_slice(self.body).map_err(|error| {
            match serde_json::from_slice::<IgnoredAny>(self.body) {
                _ if self.body.is_empty() => Code::InvalidRequest.error("The request needs a JSON body"),
                Err(error) => Code::BadRequest.error(format!("The request body is not valid JSON: {error}")),
                Ok(_) => code.error(format!("The request body is invalid: {error}")),
            }
        })
    }
}
