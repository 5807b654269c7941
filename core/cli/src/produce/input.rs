//! Converts the input to records: a separate thread splits it at the delimiter, and each line is parsed
//! according to the flags.
//!
//! Without `--delimiter` the input is text: lines end with LF, CRLF or CR as in Kafka's console producer, and
//! a byte order mark is stripped from the first record. With `--delimiter`, every byte between two delimiters
//! is stored.

use std::io::{self, BufRead, BufReader, Read};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::SystemTime;

use bytes::Bytes;
use chronik_net_client::producer::Record;
use chronik_net_codec::FRAME_BYTES_MAX_DEFAULT;
use chronik_text::file::{UTF8_BOM, Utf16};

use super::json::from_json;
use crate::args::ProduceArgs;

/// Maximum record size. A larger record would not fit in any request.
const RECORD_BYTES_MAX: usize = FRAME_BYTES_MAX_DEFAULT;
/// Lines are passed on in chunks of up to this size, so that one request carries many.
const CHUNK_BYTES: usize = 512 << 10;
/// Maximum number of chunks read ahead.
const CHUNKS_MAX: usize = 2;

/// A piece of the input between two delimiters.
pub(super) struct Line {
    /// Its number, from 1.
    pub(super) number: u64,
    /// Its bytes without the delimiter, or why it cannot be a record.
    pub(super) bytes: Result<Bytes, String>,
}

/// Reads lines on a separate thread. All available lines are passed on immediately, without waiting for more.
pub(super) fn read_ahead(
    input: Box<dyn Read + Send>,
    delimiter: Option<Bytes>,
) -> Receiver<io::Result<Vec<Line>>> {
    let (sender, receiver) = sync_channel(CHUNKS_MAX);
    thread::spawn(move || {
        let mut splitter = LineSplitter::new(input, delimiter);
        loop {
            let chunk = splitter.next_chunk();
            let is_last = !chunk.as_ref().is_ok_and(|chunk| !chunk.is_empty());
            let is_empty = chunk.as_ref().is_ok_and(Vec::is_empty);
            // If the receiver is gone, the command has finished.
            if is_empty || sender.send(chunk).is_err() || is_last {
                return;
            }
        }
    });
    receiver
}

struct LineSplitter<R> {
    input: BufReader<R>,
    delimiter: Bytes,
    is_text: bool,
    /// Whether the previous line ended with CR. If so, an LF that follows is part of the same line ending.
    is_after_cr: bool,
    line_number: u64,
}

impl<R: Read> LineSplitter<R> {
    fn new(input: R, delimiter: Option<Bytes>) -> Self {
        let (is_text, delimiter) = (delimiter.is_none(), delimiter.unwrap_or(Bytes::from_static(b"\n")));
        Self {
            input: BufReader::with_capacity(CHUNK_BYTES, input),
            delimiter,
            is_text,
            is_after_cr: false,
            line_number: 0,
        }
    }

    /// Returns the next line and any further lines already buffered. Empty at the end of the input.
    fn next_chunk(&mut self) -> io::Result<Vec<Line>> {
        let mut lines = Vec::new();
        let mut bytes = 0;
        while bytes < CHUNK_BYTES && (lines.is_empty() || self.has_whole_line()) {
            let Some(line) = self.read_line()? else { break };
            bytes += line.bytes.as_ref().map_or(0, Bytes::len);
            lines.push(line);
        }
        Ok(lines)
    }

    fn has_whole_line(&self) -> bool {
        let buffer = self.input.buffer();
        self.find_line_end(buffer.strip_prefix(b"\n").filter(|_| self.is_after_cr).unwrap_or(buffer))
            .is_some()
    }

    /// The position of the first byte that may end a line.
    fn find_line_end(&self, buffer: &[u8]) -> Option<usize> {
        let last = *self.delimiter.last()?;
        buffer.iter().position(|byte| *byte == last || (self.is_text && *byte == b'\r'))
    }

    /// Reads one line. The last line needs no delimiter.
    fn read_line(&mut self) -> io::Result<Option<Line>> {
        let mut line = Vec::new();
        let (mut is_too_long, mut has_delimiter) = (false, false);
        loop {
            let buffer = match self.input.fill_buf() {
                Ok(_) => self.input.buffer(),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            if buffer.is_empty() {
                if line.is_empty() {
                    return Ok(None);
                }
                break;
            }
            if std::mem::take(&mut self.is_after_cr) && buffer[0] == b'\n' {
                self.input.consume(1);
                continue;
            }
            let end = self.find_line_end(buffer);
            let consumed_bytes = end.map_or(buffer.len(), |end| end + 1);
            line.extend_from_slice(&buffer[..consumed_bytes]);
            self.input.consume(consumed_bytes);
            self.is_after_cr = self.is_text && line.ends_with(b"\r");
            if end.is_some() && (self.is_after_cr || line.ends_with(&self.delimiter)) {
                line.truncate(line.len() - self.delimiter.len());
                has_delimiter = true;
                break;
            }
            if line.len() > RECORD_BYTES_MAX {
                // The line is too long, but its end must still be found. Keep only the last bytes, which may
                // be the start of the delimiter.
                is_too_long = true;
                line.drain(..line.len() - self.delimiter.len());
            }
        }
        if self.is_text && self.line_number == 0 {
            if Utf16::from_bom(&line).is_some() {
                let problem = "it is UTF-16; convert it with iconv -f UTF-16 -t UTF-8, or pass --delimiter to store \
                     its bytes unchanged";
                return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
            }
            if line.starts_with(UTF8_BOM) {
                line.drain(..UTF8_BOM.len());
                if line.is_empty() && !has_delimiter {
                    return Ok(None);
                }
            }
        }
        self.line_number += 1;
        let bytes = match is_too_long || line.len() > RECORD_BYTES_MAX {
            true => Err(format!("longer than {} MiB, the maximum request size", RECORD_BYTES_MAX >> 20)),
            false => Ok(line.into()),
        };
        Ok(Some(Line { number: self.line_number, bytes }))
    }
}

/// The settings for parsing a line into a record.
pub(super) struct RecordParser {
    key_separator: Option<Bytes>,
    null: Option<Bytes>,
    headers: Vec<(Bytes, Option<Bytes>)>,
    from_json: bool,
}

impl RecordParser {
    pub(super) fn from_args(args: &ProduceArgs) -> Self {
        let header = |(name, value): &(String, String)| (name.clone().into(), Some(value.clone().into()));
        Self {
            key_separator: args.key_separator.clone().filter(|separator| !separator.is_empty()),
            null: args.null.clone(),
            headers: args.header.iter().map(header).collect(),
            from_json: args.from_json,
        }
    }

    /// Whether a line is to be skipped: a blank line in JSON input.
    pub(super) fn is_blank(&self, line: &[u8]) -> bool {
        self.from_json && line.trim_ascii().is_empty()
    }

    /// Parses a line into a record. The timestamp is the current time unless the line specifies one.
    pub(super) fn parse(&self, line: Bytes) -> Result<Record, String> {
        let mut record = match self.from_json {
            true => from_json(&line, now_ms())?,
            false => self.parse_key_value(line)?,
        };
        record.headers.extend(self.headers.iter().cloned());
        Ok(record)
    }

    fn parse_key_value(&self, line: Bytes) -> Result<Record, String> {
        let (key, value) = match &self.key_separator {
            None => (None, line),
            Some(separator) => {
                let at = line.windows(separator.len()).position(|window| window == separator);
                let at = at.ok_or_else(|| {
                    format!("no '{}' between key and value", String::from_utf8_lossy(separator))
                })?;
                (Some(line.slice(..at)), line.slice(at + separator.len()..))
            }
        };
        let unless_null = |bytes: Bytes| Some(bytes).filter(|bytes| self.null.as_ref() != Some(bytes));
        Ok(Record {
            timestamp: now_ms(),
            key: key.and_then(unless_null),
            value: unless_null(value),
            headers: Vec::new(),
        })
    }
}

fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(input: &[u8], delimiter: &'static [u8]) -> Vec<Bytes> {
        split_lines(input, Some(Bytes::from_static(delimiter)))
    }

    #[test]
    fn accepts_any_line_ending_and_a_byte_order_mark() {
        for byte_order_mark in ["", "\u{feff}"] {
            for ending in ["\n", "\r\n", "\r"] {
                let text = format!("{byte_order_mark}k:v{ending}{ending}k:NULL{ending}");
                assert_eq!(split_lines(text.as_bytes(), None), ["k:v", "", "k:NULL"], "{text:?}");
                // A pipe may split CRLF and the byte order mark across reads.
                let (first, second) = text.as_bytes().split_at(text.len() - 1);
                let (start, first) = first.split_at(1);
                assert_eq!(
                    split_lines(start.chain(first).chain(second), None),
                    ["k:v", "", "k:NULL"],
                    "{text:?}"
                );
            }
            assert_eq!(split_lines(byte_order_mark.as_bytes(), None), Vec::<Bytes>::new());
        }
        assert_eq!(
            lines("\u{feff}a\r\n".as_bytes(), b"\n"),
            ["\u{feff}a\r"],
            "with --delimiter every byte stays"
        );
        let error = LineSplitter::new(&b"\xff\xfea\0\r\0\n\0"[..], None).next_chunk().err().unwrap();
        assert!(error.to_string().starts_with("it is UTF-16"), "{error}");
    }

    fn split_lines(input: impl Read, delimiter: Option<Bytes>) -> Vec<Bytes> {
        let mut splitter = LineSplitter::new(input, delimiter);
        let mut lines = Vec::new();
        loop {
            let chunk = splitter.next_chunk().unwrap();
            if chunk.is_empty() {
                return lines;
            }
            for line in chunk {
                assert_eq!(line.number, lines.len() as u64 + 1);
                lines.push(line.bytes.unwrap());
            }
        }
    }

    #[test]
    fn input_is_split_losslessly_at_the_delimiter() {
        assert_eq!(lines(b"", b"\n"), Vec::<Bytes>::new());
        assert_eq!(lines(b"a\n\nb\r\n\xff", b"\n"), [&b"a"[..], b"", b"b\r", b"\xff"]);
        assert_eq!(lines(b"a\nb\0", b"\0"), [&b"a\nb"[..]]);
        assert_eq!(lines(b"a-b--c", b"--"), [&b"a-b"[..], b"c"]);
        assert_eq!(lines(b"all\nof it\n", b""), [&b"all\nof it\n"[..]]);
        let long = vec![b'x'; 2 * CHUNK_BYTES];
        assert_eq!(lines(&[&long[..], b"\ny"].concat(), b"\n"), [&long[..], b"y"]);
    }

    fn parser(key_separator: Option<&'static [u8]>, null: Option<&'static [u8]>) -> RecordParser {
        RecordParser {
            key_separator: key_separator.map(Bytes::from_static),
            null: null.map(Bytes::from_static),
            headers: vec![(Bytes::from_static(b"h"), Some(Bytes::from_static(b"1")))],
            from_json: false,
        }
    }

    #[test]
    fn a_line_is_key_and_value_where_a_separator_is_given() {
        let record = parser(Some(b": "), Some(b"NULL")).parse(Bytes::from_static(b"k: v: w")).unwrap();
        assert_eq!((record.key.unwrap(), record.value.unwrap()), ("k".into(), "v: w".into()));
        assert_eq!(record.headers.len(), 1);
        let record = parser(Some(b":"), Some(b"NULL")).parse(Bytes::from_static(b"k:NULL")).unwrap();
        assert_eq!(record.value, None);
        let rejected = parser(Some(b":"), None).parse(Bytes::from_static(b"kv"));
        assert_eq!(rejected.unwrap_err(), "no ':' between key and value");
        assert_eq!(parser(None, None).parse(Bytes::from_static(b"k:v")).unwrap().key, None);
    }
}
