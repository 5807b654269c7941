//! The single reader for user-written text files: node files, properties, PEM, passwords, key sets and
//! scenarios.
//!
//! Invariant: a file has the same meaning with or without a byte order mark, in UTF-8 or UTF-16 (which
//! Windows PowerShell writes), and with LF, CRLF or CR line endings. If a file is in neither encoding, the
//! reader never guesses its encoding where a wrong guess could change a value.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::path::expand_home;

/// Maximum file size. Even certificate revocation lists grow to only a few megabytes, so a larger file must
/// have been specified by mistake.
pub const BYTES_MAX: u64 = 64 << 20;

/// The byte order mark in UTF-8.
pub const UTF8_BOM: &[u8] = b"\xEF\xBB\xBF";

/// The parts of a file in which invalid UTF-8 is decoded as Latin-1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Latin1 {
    /// Everywhere: the encoding of Java properties.
    Everywhere,
    /// In lines that begin with `#`.
    InComments,
    /// Nowhere.
    Nowhere,
}

/// Reads a text file and normalises its line endings to LF.
///
/// # Errors
/// A file system error, or an error that describes the problem with the text and its fix.
pub fn read(path: impl AsRef<Path>, latin1: Latin1) -> io::Result<String> {
    decode(&read_bytes(File::open(expand_home(path))?)?, latin1)
}

/// Reads at most [`BYTES_MAX`] bytes.
///
/// # Errors
/// If the reader fails or has more bytes than the limit.
pub fn read_bytes(file: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("it is larger than {} MiB", BYTES_MAX >> 20),
        ));
    }
    Ok(bytes)
}

/// Decodes a file's bytes and normalises the line endings to LF.
///
/// # Errors
/// An error that describes the problem with the text and its fix. The message never quotes the text, which
/// may be a secret.
pub fn decode(bytes: &[u8], latin1: Latin1) -> io::Result<String> {
    let text = match Utf16::from_bom(bytes) {
        Some(order) => order.decode(&bytes[2..])?,
        None => from_utf8(bytes.strip_prefix(UTF8_BOM).unwrap_or(bytes), latin1)?,
    };
    if text.starts_with("{\\rtf") {
        return Err(invalid("it is rich text (RTF); save it as plain text"));
    }
    if text.contains('\0') {
        return Err(invalid(
            "it contains NUL bytes, so it is binary or UTF-16 without a byte order mark; save it as UTF-8",
        ));
    }
    // Concatenating files that have a byte order mark (with `cat`) leaves a mark at the start of a line.
    Ok(text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n"))
}

fn from_utf8(bytes: &[u8], latin1: Latin1) -> io::Result<String> {
    let mut text = String::with_capacity(bytes.len());
    for (index, line) in bytes.split_inclusive(|byte| *byte == b'\n').enumerate() {
        let is_comment = latin1 == Latin1::InComments && line.trim_ascii_start().starts_with(b"#");
        match std::str::from_utf8(line) {
            Ok(line) => text.push_str(line),
            Err(_) if is_comment || latin1 == Latin1::Everywhere => {
                text.extend(line.iter().map(|byte| char::from(*byte)))
            }
            Err(_) => {
                return Err(invalid(format!("line {} is not UTF-8; save the file as UTF-8", index + 1)));
            }
        }
    }
    Ok(text)
}

/// The byte order of UTF-16 text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Utf16 {
    /// Little-endian, as written by Windows.
    LittleEndian,
    /// Big-endian.
    BigEndian,
}

impl Utf16 {
    /// Returns the byte order if `bytes` starts with a UTF-16 byte order mark.
    #[must_use]
    pub fn from_bom(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [0xFF, 0xFE, ..] => Some(Self::LittleEndian),
            [0xFE, 0xFF, ..] => Some(Self::BigEndian),
            _ => None,
        }
    }

    fn decode(self, bytes: &[u8]) -> io::Result<String> {
        let (pairs, rest) = bytes.as_chunks::<2>();
        let unit = if self == Self::LittleEndian { u16::from_le_bytes } else { u16::from_be_bytes };
        let text = char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>();
        let text = text.ok().filter(|_| rest.is_empty());
        text.ok_or_else(|| invalid("it begins as UTF-16 but is not valid UTF-16; save it as UTF-8"))
    }
}

fn invalid(problem: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem.into())
}

#[doc(hidden)]
pub use crate::former::file::*;

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# für alle 🙂\nname = \"Zoë\"\n";

    #[test]
    fn all_encodings_and_line_endings_give_the_same_text() {
        for ending in ["\n", "\r\n", "\r"] {
            let text = TEXT.replace('\n', ending);
            let text_with_bom = format!("\u{feff}{text}");
            let little: Vec<u8> = text_with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = text_with_bom.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.as_bytes(), text_with_bom.as_bytes(), &little, &big] {
                assert_eq!(decode(bytes, Latin1::Nowhere).unwrap(), TEXT, "{bytes:?}");
            }
        }
        let joined = format!("\u{feff}{TEXT}\u{feff}{TEXT}");
        assert_eq!(decode(joined.as_bytes(), Latin1::Nowhere).unwrap(), TEXT.repeat(2));
    }

    #[test]
    fn latin1_is_read_only_where_it_is_allowed() {
        let (comment, value) = (b"a=1\n # f\xfcr\n", b"# f\xfcr\na=Zo\xeb\n");
        assert_eq!(decode(comment, Latin1::InComments).unwrap(), "a=1\n # für\n");
        assert_eq!(decode(value, Latin1::Everywhere).unwrap(), "# für\na=Zoë\n");
        for (bytes, latin1) in [(&comment[..], Latin1::Nowhere), (value, Latin1::InComments)] {
            let error = decode(bytes, latin1).unwrap_err().to_string();
            assert_eq!(error, "line 2 is not UTF-8; save the file as UTF-8");
        }
    }

    #[test]
    fn errors_identify_files_that_are_not_plain_text() {
        for (bytes, problem) in [
            (&b"{\\rtf1\\ansi a=1}"[..], "rich text"),
            (b"a\0=\0", "NUL bytes"),
            (b"\xFF\xFEa\0b", "not valid UTF-16"),
            (b"\xFF\xFE\0\xD8a\0", "not valid UTF-16"),
        ] {
            assert!(
                decode(bytes, Latin1::Everywhere).unwrap_err().to_string().contains(problem),
                "{bytes:?}"
            );
        }
        assert_eq!(read_bytes(io::repeat(b'a')).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }
}
