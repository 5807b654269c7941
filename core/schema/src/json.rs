//! A JSON tree that keeps the order of keys and the digits of numbers. The features of `serde_json` that do so would
//! affect the whole workspace.
//!
//! Invariant: a parsed tree is at most [`DEPTH_MAX`] deep, so code may walk it recursively.

use std::fmt::{self, Write};

use indexmap::IndexMap;

use crate::{Budget, Error, NESTING_MAX, Result, error_at, skip_blanks};

/// An optional Avro record within another takes four levels.
const DEPTH_MAX: usize = 4 * NESTING_MAX + 4;
/// Levels that are indented. Deeper ones would multiply the size of a text.
const INDENTED_LEVELS_MAX: usize = 24;

pub(crate) type Object = IndexMap<String, Json>;

/// A JSON value. `{}` prints it without whitespace, and `{:#}` with indentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    Number(String),
    String(String),
    Array(Vec<Json>),
    Object(Box<Object>),
}

impl Json {
    /// Parses one JSON value in UTF-8.
    pub(crate) fn from_slice(bytes: &[u8]) -> Result<Self> {
        let Ok(text) = std::str::from_utf8(bytes) else { bail!("the text is not UTF-8") };
        Self::parse(text, false, &Budget::default())
    }

    pub(crate) fn parse(text: &str, has_comments: bool, budget: &Budget) -> Result<Self> {
        budget.spend_on(text)?;
        let text = text.trim_start_matches('\u{feff}');
        let mut parser = Parser { text, rest: text, has_comments, budget };
        let value = parser.value(0)?;
        match parser.peek() {
            None => Ok(value),
            Some(_) => Err(parser.error("text follows the JSON value")),
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.as_object()?.get(key)
    }

    pub(crate) fn as_object(&self) -> Option<&Object> {
        if let Self::Object(members) = self { Some(members) } else { None }
    }

    pub(crate) fn as_array(&self) -> Option<&[Self]> {
        if let Self::Array(items) = self { Some(items) } else { None }
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    pub(crate) fn as_number<N: std::str::FromStr>(&self) -> Option<N> {
        if let Self::Number(text) = self { text.parse().ok() } else { None }
    }

    /// Returns the strings of an array that has nothing else.
    pub(crate) fn as_strings(&self) -> Option<Vec<&str>> {
        self.as_array()?.iter().map(Self::as_str).collect()
    }

    /// Calls `change` on this value and on every value within it.
    pub(crate) fn visit_mut(&mut self, change: &dyn Fn(&mut Self)) {
        change(self);
        match self {
            Self::Array(items) => items.iter_mut().for_each(|item| item.visit_mut(change)),
            Self::Object(members) => members.values_mut().for_each(|value| value.visit_mut(change)),
            _ => {}
        }
    }

    /// Returns a copy in which the keys of all objects are sorted.
    pub(crate) fn sorted(&self) -> Self {
        let mut sorted = self.clone();
        sorted.visit_mut(&|value| {
            if let Self::Object(members) = value {
                members.sort_unstable_keys();
            }
        });
        sorted
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, level: usize) -> fmt::Result {
        let (brackets, members): (_, Vec<(Option<&String>, &Self)>) = match self {
            Self::Null => return f.write_str("null"),
            Self::Bool(value) => return write!(f, "{value}"),
            Self::Number(text) => return f.write_str(text),
            Self::String(text) => return f.write_str(&quote(text)),
            Self::Array(items) => (['[', ']'], items.iter().map(|item| (None, item)).collect()),
            Self::Object(members) => {
                (['{', '}'], members.iter().map(|(key, value)| (Some(key), value)).collect())
            }
        };
        let is_indented = f.alternate() && level < INDENTED_LEVELS_MAX && !members.is_empty();
        f.write_char(brackets[0])?;
        for (index, (key, value)) in members.into_iter().enumerate() {
            f.write_str(if index == 0 { "" } else { "," })?;
            if is_indented {
                write!(f, "\n{}", "  ".repeat(level + 1))?;
            }
            if let Some(key) = key {
                f.write_str(&quote(key))?;
                f.write_str(if is_indented { ": " } else { ":" })?;
            }
            value.write(f, level + 1)?;
        }
        if is_indented {
            write!(f, "\n{}", "  ".repeat(level))?;
        }
        f.write_char(brackets[1])
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, 0)
    }
}

/// Returns a text as a JSON string.
pub(crate) fn quote(text: &str) -> String {
    serde_json::to_string(text).unwrap_or_default()
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    has_comments: bool,
    budget: &'a Budget,
}

impl Parser<'_> {
    fn error(&self, reason: &str) -> Error {
        error_at(self.text, self.text.len() - self.rest.len(), reason)
    }

    fn peek(&mut self) -> Option<u8> {
        self.rest = skip_blanks(self.rest, self.has_comments);
        self.rest.as_bytes().first().copied()
    }

    fn accept(&mut self, token: &str) -> bool {
        self.peek();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn value(&mut self, depth: usize) -> Result<Json> {
        self.budget.spend(2)?;
        match self.peek() {
            Some(b'[' | b'{') if depth >= DEPTH_MAX => Err(self.error("the JSON is nested too deeply")),
            Some(b'"') => self.string().map(Json::String),
            Some(b'-' | b'0'..=b'9') => self.number(),
            _ if self.accept("{") => {
                let mut members = Box::<Object>::default();
                while self.has_next("}", members.is_empty())? {
                    let key = self.string()?;
                    if !self.accept(":") {
                        return Err(self.error("expected ':'"));
                    }
                    members.insert(key, self.value(depth + 1)?);
                }
                Ok(Json::Object(members))
            }
            _ if self.accept("[") => {
                let mut items = Vec::new();
                while self.has_next("]", items.is_empty())? {
                    items.push(self.value(depth + 1)?);
                }
                Ok(Json::Array(items))
            }
            _ if self.accept("null") => Ok(Json::Null),
            _ if self.accept("true") => Ok(Json::Bool(true)),
            _ if self.accept("false") => Ok(Json::Bool(false)),
            _ => Err(self.error("expected a JSON value")),
        }
    }

    fn has_next(&mut self, end: &str, is_first: bool) -> Result<bool> {
        match self.accept(end) {
            true => Ok(false),
            false if is_first || self.accept(",") => Ok(true),
            false => Err(self.error(&format!("expected ',' or '{end}'"))),
        }
    }

    fn string(&mut self) -> Result<String> {
        self.peek();
        let mut strings = serde_json::Deserializer::from_str(self.rest).into_iter::<String>();
        let Some(Ok(text)) = strings.next() else {
            return Err(self.error("expected a valid string in double quotes"));
        };
        self.rest = &self.rest[strings.byte_offset()..];
        Ok(text)
    }

    fn number(&mut self) -> Result<Json> {
        let length = self.rest.bytes().take_while(|byte| b"0123456789+-.eE".contains(byte)).count();
        let (text, rest) = self.rest.split_at(length);
        if length > crate::NAME_BYTES_MAX
            || serde_json::from_str::<&serde_json::value::RawValue>(text).is_err()
        {
            return Err(self.error("the number is invalid"));
        }
        self.rest = rest;
        Ok(Json::Number(text.to_owned()))
    }
}
