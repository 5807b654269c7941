//! Parses one line of `produce --from-json` into a record. Pure.
//!
//! Invariant: a line is either stored exactly or rejected. Numbers, objects and arrays are stored verbatim.
//! No field is dropped, except those that describe the record's origin.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chronik_net_client::producer::Record;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// Fields that `consume --json` prints and that are ignored for a new record.
const IGNORED_FIELDS: [&str; 3] = ["topic", "partition", "offset"];

/// The members of an object, in order and with their duplicates.
struct Members<'a>(Vec<(String, &'a RawValue)>);

/// Parses a line into a record. If the line has no timestamp, `now_ms` is used.
pub(super) fn from_json(line: &[u8], now_ms: i64) -> Result<Record, String> {
    serde_json::from_slice::<IgnoredAny>(line).map_err(|error| format!("invalid JSON: {error}"))?;
    let Members(fields) = serde_json::from_slice(line).map_err(|_| "not a JSON object")?;
    if !fields.iter().any(|(name, _)| name == "value") {
        return Err("the object has no \"value\"".to_owned());
    }
    let mut record = Record { timestamp: now_ms, ..Record::default() };
    for (index, (name, raw)) in fields.iter().enumerate() {
        if fields[..index].iter().any(|(earlier, _)| earlier == name) {
            return Err(format!("the object has {name:?} twice"));
        }
        match name.as_str() {
            "key" => record.key = bytes(raw)?,
            "value" => record.value = bytes(raw)?,
            "headers" => record.headers = headers(raw)?,
            "timestamp" => record.timestamp = timestamp(raw)?.unwrap_or(now_ms),
            name if IGNORED_FIELDS.contains(&name) => {}
            _ => {
                return Err(format!(
                    "unknown field {name:?}: a record has key, value, headers and timestamp"
                ));
            }
        }
    }
    Ok(record)
}

/// Returns the text of a string, the bytes of `{"base64": …}`, `None` for null, and any other value verbatim.
fn bytes(raw: &RawValue) -> Result<Option<Bytes>, String> {
    let text = raw.get();
    if text.starts_with('"') {
        return serde_json::from_str::<String>(text)
            .map(|text| Some(text.into()))
            .map_err(|error| format!("invalid string: {error}"));
    }
    if let Ok(Members(members)) = serde_json::from_str(text)
        && let [(name, encoded)] = &members[..]
        && name == "base64"
    {
        let encoded: String = serde_json::from_str(encoded.get()).map_err(|_| "base64 must be a string")?;
        return STANDARD
            .decode(encoded)
            .map(|bytes| Some(bytes.into()))
            .map_err(|error| format!("base64: {error}"));
    }
    Ok((text != "null").then(|| Bytes::copy_from_slice(text.as_bytes())))
}

/// Parses the headers, given as a list of `[name, value]` pairs or as an object.
fn headers(raw: &RawValue) -> Result<Vec<(Bytes, Option<Bytes>)>, String> {
    if let Ok(Members(members)) = serde_json::from_str(raw.get()) {
        return members.into_iter().map(|(name, value)| Ok((name.into(), bytes(value)?))).collect();
    }
    let error_message = "headers must be a list of [name, value], or an object";
    let pairs: Option<Vec<(&RawValue, &RawValue)>> =
        serde_json::from_str(raw.get()).map_err(|_| error_message)?;
    let header = |(name, value)| Ok((bytes(name)?.ok_or("a header's name must not be null")?, bytes(value)?));
    pairs.into_iter().flatten().map(header).collect()
}

/// Parses a timestamp in Unix milliseconds, given as a number or a string. In Kafka, −1 means no timestamp.
fn timestamp(raw: &RawValue) -> Result<Option<i64>, String> {
    let text = raw.get();
    let number = text.trim_matches('"').parse().ok().filter(|ms| *ms >= -1);
    match number.is_some() || text == "null" {
        true => Ok(number),
        false => Err(format!("timestamp {text} is not a whole number of milliseconds since 1970")),
    }
}

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::bytes_to_json;

    fn record(line: &str) -> Record {
        from_json(line.as_bytes(), 77).unwrap_or_else(|reason| panic!("{line}: {reason}"))
    }

    #[test]
    fn json_lines_keep_all_their_fields() {
        let read = record(
            r#"{"topic":"t","key":null,"value":{"base64":"/w=="},"timestamp":5,"headers":[["a","b"],["c",null]]}"#,
        );
        assert_eq!((read.timestamp, read.key, read.value.unwrap()), (5, None, b"\xff"[..].into()));
        assert_eq!(read.headers, [("a".into(), Some("b".into())), ("c".into(), None)]);
        let read = record(r#"{"key":1.10,"value":{"z":12345678901234567890123, "a":1e400},"timestamp":"9"}"#);
        assert_eq!((read.key.unwrap(), read.timestamp), ("1.10".into(), 9));
        assert_eq!(read.value.unwrap(), r#"{"z":12345678901234567890123, "a":1e400}"#);
        let read = record(r#"{"value":"v","headers":{"b":"1","a":2,"b":null},"timestamp":null}"#);
        assert_eq!(
            read.headers,
            [("b".into(), Some("1".into())), ("a".into(), Some("2".into())), ("b".into(), None)]
        );
        assert_eq!(read.timestamp, 77);
    }

    #[test]
    fn a_line_is_rejected_rather_than_changed() {
        for (line, reason) in [
            ("{", "invalid JSON"),
            ("5", "not a JSON object"),
            ("{}", "no \"value\""),
            (r#"{"value":1,"value":2}"#, "twice"),
            (r#"{"value":1,"Key":"k"}"#, "unknown field \"Key\""),
            (r#"{"value":1,"headers":["a"]}"#, "headers must be"),
            (r#"{"value":1,"headers":"a=b"}"#, "headers must be"),
            (r#"{"value":1,"headers":[[null,"b"]]}"#, "must not be null"),
            (r#"{"value":1,"timestamp":1.5}"#, "not a whole number"),
            (r#"{"value":1,"timestamp":"2024-01-01T00:00:00Z"}"#, "not a whole number"),
            (r#"{"value":{"base64":"?"}}"#, "base64"),
            (r#"{"value":"\ud800"}"#, "invalid string"),
        ] {
            let error = from_json(line.as_bytes(), 0).unwrap_err();
            assert!(error.contains(reason), "{line}: {error}");
        }
    }

    #[test]
    fn any_bytes_survive_json() {
        for bytes in [None, Some(&b""[..]), Some("tüt\n\"".as_bytes()), Some(&[0, 159, 146, 150])] {
            assert_eq!(record(&format!(r#"{{"value":{}}}"#, bytes_to_json(bytes))).value.as_deref(), bytes);
        }
    }
}
