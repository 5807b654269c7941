//! Reads the node file (TOML) and flattens it into dotted keys, recording the line number of each key.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::settings::Settings;
use super::{Origin, ServerConfigError};
use crate::suggest::nearest;

/// Reads the node file into the settings. Returns the errors of the values that it has left out, or fails if it is not TOML.
pub(super) fn read(
    path: &str,
    text: &str,
    settings: &mut Settings,
) -> Result<Vec<ServerConfigError>, ServerConfigError> {
    let source = Source { path, text };
    if super::import::is_server_properties(text) {
        let problem = format!(
            "this looks like Apache Kafka's server.properties, but a node file is TOML with Kafka's configs under \
             [kafka]; convert it with: chronik-server config import {path}"
        );
        return Err(source.error(0, problem));
    }
    let table = DeTable::parse(text).map_err(|error| {
        let byte_offset = error.span().map_or(0, |span| span.start);
        let mut problem = error.message().lines().collect::<Vec<_>>().join(", ");
        if let Some(key) = key_of_unquoted_value(text, byte_offset) {
            problem = format!("the value of {key} must be quoted unless it is a number ({problem})");
        }
        source.error(byte_offset, problem)
    })?;
    Ok(source.read_table("", table.get_ref(), settings))
}

/// Returns the key if a syntax error is in a value that starts like a number, such as a range, a size or an address.
fn key_of_unquoted_value(text: &str, error_offset: usize) -> Option<&str> {
    let (key, value_start) = text.get(..error_offset)?.rsplit('\n').next()?.split_once('=')?;
    let value = text[error_offset - value_start.len()..].trim_start_matches([' ', '\t']);
    value.starts_with(|first: char| first.is_ascii_digit()).then(|| key.trim())
}

struct Source<'a> {
    path: &'a str,
    text: &'a str,
}

impl Source<'_> {
    fn origin(&self, byte_offset: usize) -> Origin {
        let before = self.text.get(..byte_offset).unwrap_or(self.text);
        Origin::File(self.path.to_owned(), before.matches('\n').count() + 1)
    }

    fn error(&self, byte_offset: usize, problem: String) -> ServerConfigError {
        ServerConfigError { origin: self.origin(byte_offset), problem }
    }

    fn read_table(
        &self,
        prefix: &str,
        table: &DeTable<'_>,
        settings: &mut Settings,
    ) -> Vec<ServerConfigError> {
        let mut errors = Vec::new();
        for (name, value) in table.iter() {
            let name_text: &str = name.get_ref();
            let byte_offset = name.span().start;
            let key = if prefix.is_empty() { name_text.to_owned() } else { format!("{prefix}.{name_text}") };
            match value.get_ref() {
                DeValue::Table(inner) => {
                    // An empty table enables ACLs, so a misspelling of its name must be reported as an unknown key.
                    if key == "authorization"
                        || (inner.is_empty() && nearest(&key, ["authorization"]).is_some())
                    {
                        settings.put(&key, "", self.origin(byte_offset));
                    }
                    errors.extend(self.read_table(&key, inner, settings));
                }
                DeValue::Array(items) if key == "peers" => {
                    errors.extend(items.iter().filter_map(|item| self.read_peer(item, settings).err()));
                }
                scalar => match scalar_text(scalar, separator(&key)) {
                    Ok(text) => settings.put(key, text, self.origin(byte_offset)),
                    Err(value_kind) => {
                        errors.push(self.error(byte_offset, format!("{key} must not be {value_kind}")))
                    }
                },
            }
        }
        errors
    }

    /// Adds one `[[peers]]` table to the settings, under the keys `peers.ID.…`.
    fn read_peer(
        &self,
        item: &Spanned<DeValue<'_>>,
        settings: &mut Settings,
    ) -> Result<(), ServerConfigError> {
        let byte_offset = item.span().start;
        let Some(table) = item.get_ref().as_table() else {
            return Err(self.error(byte_offset, "peers must be a list of tables: [[peers]]".to_owned()));
        };
        let id = table.iter().find(|(name, _)| &**name.get_ref() == "id").map(|(_, value)| value);
        let id = id.and_then(|value| scalar_text(value.get_ref(), ",").ok());
        let Some(id) = id else {
            return Err(self.error(byte_offset, "this peer has no id: add id = N".to_owned()));
        };
        if settings.values.contains_key(&format!("peers.{id}.kafka")) {
            return Err(self.error(byte_offset, format!("two peers have the id {id}")));
        }
        for (name, value) in table.iter().filter(|(name, _)| &**name.get_ref() != "id") {
            let text = scalar_text(value.get_ref(), ",").map_err(|value_kind| {
                self.error(byte_offset, format!("{} of a peer must not be {value_kind}", name.get_ref()))
            })?;
            settings.put(format!("peers.{id}.{}", name.get_ref()), text, self.origin(name.span().start));
        }
        Ok(())
    }
}

/// Returns the list separator that Kafka uses for this key. Super users are separated by semicolons, because
/// certificate subjects contain commas.
fn separator(key: &str) -> &'static str {
    if matches!(key, "authorization.super_users" | "kafka.super.users") { ";" } else { "," }
}

/// Converts a value to text. Numbers are kept as written, and the elements of a list are joined by
/// `separator`.
fn scalar_text(value: &DeValue<'_>, separator: &str) -> Result<String, &'static str> {
    match value {
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => Ok(number.as_str().replace(['_', '+'], "")),
        DeValue::Integer(_) => Err("a non-decimal number"),
        DeValue::Float(number) => Ok(number.as_str().replace(['_', '+'], "")),
        DeValue::Boolean(flag) => Ok(flag.to_string()),
        DeValue::Array(items) => {
            let texts: Result<Vec<String>, _> =
                items.iter().map(|item| scalar_text(item.get_ref(), separator)).collect();
            Ok(texts?.join(separator))
        }
        DeValue::Datetime(_) => Err("a date"),
        DeValue::Table(_) => Err("a table"),
    }
}
