//! Output formats of a record: value, key and value, a template with fields, or JSON.

use std::io::{self, Write};
use std::str::FromStr;

use bytes::Bytes;
use chronik_text::terminal::printable_json;
use chronik_wal_format::records::Record;
use serde_json::{Value, json};

use crate::text::{bytes_to_json, unescape};

/// The output format of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Format(Vec<Part>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(Bytes),
    Key,
    Value,
    Headers,
    Topic,
    Partition,
    Offset,
    Timestamp,
    Json,
}

impl Format {
    /// One JSON object.
    pub(super) fn json() -> Self {
        Self(vec![Part::Json])
    }

    /// Whether the format already ends with this text.
    pub(super) fn ends_with(&self, text: &[u8]) -> bool {
        matches!(self.0.last(), Some(Part::Text(last)) if last.ends_with(text))
    }

    /// Writes one record. Keys and values are written unmodified, unless `decoded` has their JSON.
    pub(super) fn write(
        &self,
        out: &mut dyn Write,
        topic: &str,
        partition: i32,
        record: &Record<'_>,
        decoded: &[Option<String>; 2],
    ) -> io::Result<()> {
        let [key, value] = decoded.each_ref().map(|json| json.as_deref().map(printable_json));
        for part in &self.0 {
            match part {
                Part::Text(text) => out.write_all(text)?,
                Part::Key => {
                    out.write_all(key.as_deref().map(str::as_bytes).or(record.key).unwrap_or_default())?
                }
                Part::Value => {
                    out.write_all(value.as_deref().map(str::as_bytes).or(record.value).unwrap_or_default())?
                }
                Part::Headers => write_headers(out, record)?,
                Part::Topic => out.write_all(topic.as_bytes())?,
                Part::Partition => write!(out, "{partition}")?,
                Part::Offset => write!(out, "{}", record.offset)?,
                Part::Timestamp => write!(out, "{}", record.timestamp)?,
                Part::Json => {
                    out.write_all(record_json(topic, partition, record, decoded).as_bytes())?;
                }
            }
        }
        Ok(())
    }
}

impl FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "value" => return Ok(Self(vec![Part::Value])),
            "key-value" => return Ok(Self(vec![Part::Key, Part::Text("\t".into()), Part::Value])),
            "json" => return Ok(Self::json()),
            _ if !text.contains('%') => {
                return Err(
                    "must be value, key-value, json or a template with fields such as %k and %s".to_owned()
                );
            }
            _ => {}
        }
        let mut parts = Vec::new();
        let mut pieces = text.split('%');
        let first = pieces.next().unwrap_or_default();
        let mut literal_parts = vec![unescape(first)?];
        while let Some(piece) = pieces.next() {
            let Some(field) = piece.chars().next() else {
                // `%%`: the text after the second percent sign is literal.
                let rest =
                    pieces.next().ok_or("the format ends with a single %; write %% for a percent sign")?;
                literal_parts.extend(["%".into(), unescape(rest)?]);
                continue;
            };
            let part = match field {
                'k' => Part::Key,
                's' => Part::Value,
                'h' => Part::Headers,
                't' => Part::Topic,
                'p' => Part::Partition,
                'o' => Part::Offset,
                'T' => Part::Timestamp,
                other => {
                    return Err(format!("there is no field %{other}; the fields are %k %s %h %t %p %o %T"));
                }
            };
            parts.extend([Part::Text(literal_parts.concat().into()), part]);
            literal_parts = vec![unescape(&piece[field.len_utf8()..])?];
        }
        parts.push(Part::Text(literal_parts.concat().into()));
        parts.retain(|part| !matches!(part, Part::Text(text) if text.is_empty()));
        Ok(Self(parts))
    }
}

fn write_headers(out: &mut dyn Write, record: &Record<'_>) -> io::Result<()> {
    for (at, (name, value)) in record.headers.enumerate() {
        out.write_all(if at > 0 { b"," } else { b"" })?;
        out.write_all(name)?;
        out.write_all(b"=")?;
        out.write_all(value.unwrap_or_default())?;
    }
    Ok(())
}

/// Returns a record as one line of JSON. `decoded` has the JSON of its key and value, if they have a schema.
#[must_use]
pub fn record_json(
    topic: &str,
    partition: i32,
    record: &Record<'_>,
    decoded: &[Option<String>; 2],
) -> String {
    let header =
        |(name, value): (&[u8], Option<&[u8]>)| json!([bytes_to_json(Some(name)), bytes_to_json(value)]);
    let (headers, topic): (Value, Value) = (record.headers.map(header).collect(), topic.into());
    let part =
        |bytes, decoded: &Option<String>| decoded.clone().unwrap_or_else(|| bytes_to_json(bytes).to_string());
    let (key, value, Record { offset, timestamp, .. }) =
        (part(record.key, &decoded[0]), part(record.value, &decoded[1]), record);
    let line = format!(
        "{{\"headers\":{headers},\"key\":{key},\"offset\":{offset},\"partition\":{partition},\"timestamp\":{timestamp},\
         \"topic\":{topic},\"value\":{value}}}"
    );
    printable_json(&line).into_owned()
}

#[cfg(test)]
mod tests {
    use chronik_wal_format::compress::DecompressCaps;
    use chronik_wal_format::records::{BatchBuilder, Records};

    use super::*;

    fn format_sample_record(format: &str) -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        let headers: [(&[u8], Option<&[u8]>); 2] = [(b"a", Some(b"1")), (b"b", None)];
        builder.push_with_headers(7, Some(b"k"), Some(b"v\xff"), &headers);
        let batch = builder.build().unwrap();
        let records = Records::open(&batch, &DecompressCaps::default()).unwrap();
        let record = records.iter().next().unwrap().unwrap();
        let mut out = Vec::new();
        format.parse::<Format>().unwrap().write(&mut out, "t", 3, &record, &[None, None]).unwrap();
        out
    }

    #[test]
    fn formats_print_the_expected_fields() {
        assert_eq!(format_sample_record("value"), b"v\xff");
        assert_eq!(format_sample_record("key-value"), b"k\tv\xff");
        assert_eq!(
            format_sample_record(r"%t-%p@%o %T [%h]\t%k=%s 100%%k%%"),
            b"t-3@0 7 [a=1,b=]\tk=v\xff 100%k%"
        );
        let json: Value = serde_json::from_slice(&format_sample_record("json")).unwrap();
        let all = json!({
            "topic": "t", "partition": 3, "offset": 0, "timestamp": 7, "key": "k",
            "value": { "base64": "dv8=" }, "headers": [["a", "1"], ["b", null]]
        });
        assert_eq!(json, all);
    }

    #[test]
    fn invalid_format_error_explains_the_syntax() {
        for (wrong, reason) in
            [("values", "must be value"), ("%x", "no field %x"), ("50%", "single %"), (r"%k\", "backslash")]
        {
            let error = wrong.parse::<Format>().unwrap_err();
            assert!(error.contains(reason), "{wrong}: {error}");
        }
        assert!(r"%s\n".parse::<Format>().unwrap().ends_with(b"\n"));
    }

    #[test]
    fn json_escapes_control_characters_losslessly() {
        let text = "a\n\x1b[2J\x7f\u{9b}2J\u{202e}é";
        let bytes = Some(text.as_bytes());
        let mut builder = BatchBuilder::new();
        builder.push_with_headers(7, bytes, bytes, &[(text.as_bytes(), bytes)]);
        let batch = builder.build().unwrap();
        let records = Records::open(&batch, &DecompressCaps::default()).unwrap();
        let mut out = Vec::new();
        Format::json()
            .write(&mut out, "t", 0, &records.iter().next().unwrap().unwrap(), &[None, None])
            .unwrap();
        let line = String::from_utf8(out).unwrap();
        assert_eq!(chronik_text::terminal::printable(&line), line);
        let json: Value = serde_json::from_str(&line).unwrap();
        assert_eq!([&json["key"], &json["value"], &json["headers"][0][0]], [text; 3]);
    }
}
