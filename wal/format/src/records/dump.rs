//! Prints records as human-readable lines.

use std::io::{self, Write};

use super::Records;
use crate::compress::DecompressCaps;

/// The level of detail of a dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// A line for each batch.
    Batches,
    /// A line for each batch, followed by a line for each of its records.
    Records,
}

/// Writes one line per record of a batch: offset, timestamp, key, value and headers. Unreadable records are
/// reported in a line as well.
///
/// # Errors
/// If writing to `out` fails.
pub fn write_records(batch: &[u8], out: &mut dyn Write) -> io::Result<()> {
    let records = match Records::open(batch, &DecompressCaps::default()) {
        Ok(records) => records,
        Err(error) => return writeln!(out, "    records that cannot be read: {error}"),
    };
    for record in &records {
        let record = match record {
            Ok(record) => record,
            Err(error) => return writeln!(out, "    records that cannot be read: {error}"),
        };
        let (key, value) = (quoted(record.key), redact_scram_keys(quoted(record.value)));
        write!(out, "    offset {} timestamp {} key {key} value {value}", record.offset, record.timestamp)?;
        for (name, value) in record.headers {
            write!(out, " header {}={}", quoted(Some(name)), quoted(value))?;
        }
        writeln!(out)?;
    }
    Ok(())
}

/// Redacts a quoted value if it is a metadata log command that stores a SCRAM credential. The fields that end
/// in `_key` are hidden, because the password could be guessed from them and dumps are often shared. The
/// command is recognized by its content rather than by the file's path, because the file may have been copied
/// anywhere.
fn redact_scram_keys(value: String) -> String {
    const SECRET_PREFIX: &str = r#"_key\":\""#;
    if !value.starts_with(r#""{\"version\":"#) || !value.contains(r#"\"stored_key\":"#) {
        return value;
    }
    let mut parts = value.split(SECRET_PREFIX);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |all, part| all + SECRET_PREFIX + "[hidden]" + part.trim_start_matches(|c| c != '\\'))
}

/// Quotes a value. In UTF-8 text, control characters are escaped; in other data, all non-ASCII bytes are too.
fn quoted(bytes: Option<&[u8]>) -> String {
    match bytes.map(|bytes| (bytes, std::str::from_utf8(bytes))) {
        None => "null".to_owned(),
        Some((_, Ok(text))) => format!("{text:?}"),
        Some((bytes, Err(_))) => format!("\"{}\"", bytes.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compress::{Compression, CompressionLevels};
    use crate::records::BatchBuilder;

    #[test]
    fn each_record_is_one_line_regardless_of_its_bytes() {
        let mut builder = BatchBuilder::new().compression(Compression::Zstd, CompressionLevels::default());
        builder.push(7, None, Some("zwei\nZeilen ü".as_bytes()));
        builder.push_with_headers(8, Some(b"k"), None, &[(b"h", Some(b"\xff"))]);
        let mut batch = builder.build().unwrap();
        let mut out = Vec::new();
        write_records(&batch, &mut out).unwrap();
        let expected = "    offset 0 timestamp 7 key null value \"zwei\\nZeilen ü\"\n    \
                    offset 1 timestamp 8 key \"k\" value null header \"h\"=\"\\xff\"\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
        batch.truncate(80);
        let mut out = Vec::new();
        write_records(&batch, &mut out).unwrap();
        assert!(out.starts_with(b"    records that cannot be read: "));
    }
}
