//! Shows records: as text, as indented JSON, or as a hex dump. Pure.
//!
//! JSON is indented token by token and never converted, so numbers keep their digits and keys their order.

use std::fmt::Write as _;

use maud::{Markup, html};
use serde::de::IgnoredAny;

use super::scan::{FieldPrefix, Hit, integer};
use crate::format::{UNKNOWN, count, size, time};
use crate::params::{link, subject_link, topic_link};

/// Number of characters in the one-line preview of a key or value.
const PREVIEW_CHARS: usize = 160;
/// Nesting depth beyond which JSON is shown as plain text, because its indentation would dwarf it.
const JSON_DEPTH_MAX: usize = 16;
const HEX_LINE_BYTES: usize = 16;

/// The way in which keys and values are shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// JSON, text or hex, whichever fits first.
    Auto,
    Text,
    Hex,
}

impl Encoding {
    /// The values and names of the parameter `as`.
    pub(crate) const OPTIONS: [(&str, &str); 4] =
        [("", "Automatic"), ("integer", "Integer keys"), ("text", "Text"), ("hex", "Hex")];

    pub(crate) fn parse(value: &str) -> Self {
        match value {
            "text" => Self::Text,
            "hex" => Self::Hex,
            _ => Self::Auto,
        }
    }

    /// Returns a field as text, or `None` if it is to be shown as hex.
    fn text(self, field: &FieldPrefix) -> Option<String> {
        let is_printable = |c: char| !c.is_control() || "\t\r\n".contains(c);
        let is_text = match std::str::from_utf8(&field.bytes) {
            Ok(_) => true,
            // The cut may fall inside a character.
            Err(error) => error.error_len().is_none() && field.bytes.len() < field.full_length,
        };
        let text = String::from_utf8_lossy(&field.bytes);
        let is_shown_as_text = field.schema.is_some()
            || self == Self::Text
            || (self == Self::Auto && is_text && text.chars().all(is_printable));
        is_shown_as_text.then(|| text.replace(|c| !is_printable(c), "\u{fffd}"))
    }
}

/// Returns the rows of a list of records. Each row expands to the record's details.
pub(crate) fn rows(topic: &str, hits: &[Hit], encoding: Encoding) -> Markup {
    html! {
        @for hit in hits {
            @let (partition, offset) = (hit.partition.to_string(), hit.offsets.start.to_string());
            details.record {
                summary {
                    span.time { (time(hit.timestamp)) }
                    span.partition { (partition) }
                    span.offset { (offset) }
                    @if let Some(reason) = &hit.unreadable {
                        span.key {} span.value.unreadable { (reason) }
                    } @else {
                        span.key { (preview(hit.key.as_ref(), encoding)) }
                        span.value { (preview(hit.value.as_ref(), encoding)) }
                    }
                }
                div.detail {
                    (details(hit, encoding))
                    a href=(link(&topic_link(topic, "/record"), &[("partition", &partition), ("offset", &offset)])) {
                        "Open this record"
                    }
                }
            }
        }
    }
}

/// Returns a record's value, key and headers.
pub(crate) fn details(hit: &Hit, encoding: Encoding) -> Markup {
    let codec =
        ["uncompressed", "gzip", "snappy", "lz4", "zstd"].get(usize::from(hit.codec)).unwrap_or(&UNKNOWN);
    html! {
        p.muted {
            "Partition " (hit.partition) " · offset " (hit.offsets.start) " · " (time(hit.timestamp)) " UTC · " (codec)
            @if hit.is_transactional { " · part of a transaction" }
        }
        @if let Some(reason) = &hit.unreadable {
            p.banner.warn {
                (reason) " It holds the offsets up to " (hit.offsets.end - 1) ". Try " code { "chronik-server consume" } "."
            }
        } @else {
            @if hit.key.is_some() { (block("Key", hit.key.as_ref(), encoding)) }
            (block("Value", hit.value.as_ref(), encoding))
        }
        @if hit.header_count > 0 {
            h2 { "Headers" small {
                @if hit.headers.len() < hit.header_count { "the first " (hit.headers.len()) " of " } (count(hit.header_count))
            } }
            dl.headers { @for (name, value) in &hit.headers {
                dt { (inline(Some(name), Encoding::Auto, usize::MAX)) }
                dd { (inline(value.as_ref(), encoding, usize::MAX)) }
            } }
        }
    }
}

fn preview(field: Option<&FieldPrefix>, encoding: Encoding) -> Markup {
    inline(field, encoding, PREVIEW_CHARS)
}

fn inline(field: Option<&FieldPrefix>, encoding: Encoding, chars_max: usize) -> Markup {
    let Some(field) = field else { return html! { i.muted { "null" } } };
    let text = encoding.text(field).unwrap_or_else(|| hex(&field.bytes[..field.bytes.len().min(chars_max)]));
    let preview_text: String = text.chars().take(chars_max).collect();
    let number =
        integer(&field.bytes).filter(|_| encoding == Encoding::Auto && encoding.text(field).is_none());
    html! {
        @if let Some(number) = number { (number) " · " }
        @if field.full_length == 0 { i.muted { "empty" } }
        bdi { (preview_text) } @if preview_text.len() < text.len() || field.bytes.len() < field.full_length { "…" }
    }
}

fn block(name: &str, field: Option<&FieldPrefix>, encoding: Encoding) -> Markup {
    let Some(field) = field else { return html! { h2 { (name) small { "null (a tombstone)" } } } };
    let (is_truncated, text) = (field.bytes.len() < field.full_length, encoding.text(field));
    let json = text.as_deref().filter(|_| encoding == Encoding::Auto && !is_truncated).and_then(json);
    html! {
        h2 { (name) small { @if is_truncated { "the first " (size(field.bytes.len())) " of " } (size(field.full_length)) } }
        @if let Some(schema) = &field.schema { p.muted {
            "Decoded with schema " (schema.id)
            @if let Some((subject, version)) = &schema.version { ": " a href=(subject_link(subject, *version)) { bdi { (**subject) } ", version " (version) } }
        } }
        @if let Some(number) = integer(&field.bytes).filter(|_| text.is_none() && !is_truncated) { p.muted { "As an integer: " (number) } }
        @match (json, text) {
            (Some(json), _) => pre { (json) },
            // HTML drops a line break that directly follows the tag.
            (None, Some(text)) => pre { "\n" (text) },
            (None, None) => pre.hex tabindex="0" { (hex_dump(&field.bytes)) },
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    let mut text = bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x} ");
        text
    });
    text.pop();
    text
}

fn hex_dump(bytes: &[u8]) -> String {
    let mut dump = String::new();
    for (number, line) in bytes.chunks(HEX_LINE_BYTES).enumerate() {
        let text: String =
            line.iter().map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' }).collect();
        let _ = writeln!(dump, "{:04x}  {:<47}  {text}", number * HEX_LINE_BYTES, hex(line));
    }
    dump
}

/// Returns a JSON object or array with indentation and colours, or `None` for any other text.
fn json(text: &str) -> Option<Markup> {
    let mut rest = text.trim_start();
    if !rest.starts_with(['{', '[']) || serde_json::from_str::<IgnoredAny>(text).is_err() {
        return None;
    }
    let (mut tokens, mut depth) = (Vec::new(), 0);
    let line = |depth: usize| format!("\n{}", "  ".repeat(depth));
    while !rest.is_empty() {
        let (token, after) = rest.split_at_checked(token_bytes(rest))?;
        rest = after.trim_start();
        tokens.push(match token {
            "{" | "[" if rest.starts_with(['}', ']']) => {
                let (close, after) = rest.split_at_checked(1)?;
                rest = after.trim_start();
                (None, format!("{token}{close}"))
            }
            "{" | "[" if depth == JSON_DEPTH_MAX => return None,
            "{" | "[" => {
                depth += 1;
                (None, format!("{token}{}", line(depth)))
            }
            "}" | "]" => {
                depth = depth.checked_sub(1)?;
                (None, format!("{}{token}", line(depth)))
            }
            "," => (None, format!(",{}", line(depth))),
            ":" => (None, ": ".to_owned()),
            _ if rest.starts_with(':') => (Some("k"), token.to_owned()),
            _ => (Some(if token.starts_with('"') { "s" } else { "n" }), token.to_owned()),
        });
    }
    Some(html! {
        @for (class, token) in tokens { @if let Some(class) = class { span class=(class) { (token) } } @else { (token) } }
    })
}

/// Returns the length of the first token of valid JSON.
fn token_bytes(json: &str) -> usize {
    let mut is_escaped = false;
    let ends_string = |c: char| {
        let ends = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        ends
    };
    match json.strip_prefix('"') {
        Some(string) => string.find(ends_string).map_or(json.len(), |end| end + 2),
        None => json.find(|c: char| "{}[],:".contains(c) || c.is_whitespace()).unwrap_or(json.len()).max(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rendered(bytes: &[u8], bytes_max: usize) -> String {
        block("Value", Some(&FieldPrefix::new(bytes, bytes_max)), Encoding::Auto).into_string()
    }

    #[test]
    fn json_is_indented_without_changing_its_tokens() {
        let markup =
            json(r#" {"b":9223372036854775807,"a\"\\" : [ ] ,"c":[1.10,"<é>,:"]} "#).unwrap().into_string();
        let text = regex::Regex::new("<[^>]*>").unwrap().replace_all(&markup, "").replace("&quot;", "\"");
        let expected = "{\n  \"b\": 9223372036854775807,\n  \"a\\\"\\\\\": [],\n  \"c\": [\n    1.10,\n    \"&lt;é&gt;,:\"\n  ]\n}";
        assert_eq!(text, expected);
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        assert!([&deep, "{\"a\":", "12", "{} x"].into_iter().all(|text| json(text).is_none()));
    }

    #[test]
    fn bytes_that_are_no_text_are_shown_as_hex() {
        assert!(
            rendered(b"a\xff<", 9).contains("0000  61 ff 3c") && rendered(b"a\xff<", 9).contains("a.&lt;")
        );
        assert!(rendered(b"\0\x01", 9).contains("00 01"));
        let truncated = rendered("aé".as_bytes(), 2);
        assert!(truncated.contains("the first 2 B of 3 B") && !truncated.contains("hex"), "{truncated}");
    }
}
