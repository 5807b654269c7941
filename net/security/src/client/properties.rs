//! The syntax of Java properties files, as `java.util.Properties` reads them.
//!
//! This parser differs from Java's in two ways: the text is UTF-8 rather than Latin-1, and a leading byte
//! order mark is skipped rather than made part of the first key. ASCII text is read identically.

use super::PropertiesError;

/// Maximum file size, which exceeds that of any real file, even with embedded certificates.
const TEXT_BYTES_MAX: usize = 1024 * 1024;

/// The separator characters. Java includes the form feed, but no other white space.
const WHITESPACE: [char; 3] = [' ', '\t', '\x0c'];

/// One key with its value. It has no `Debug`: the value may be a password.
pub(super) struct Property {
    /// The 1-based line where the property starts.
    pub line: Option<usize>,
    pub key: String,
    pub value: String,
}

/// Returns all properties in the order of the text, including repeated keys.
pub(super) fn read(text: &str) -> Result<Vec<Property>, PropertiesError> {
    if text.len() > TEXT_BYTES_MAX {
        let problem = format!("the properties are longer than {TEXT_BYTES_MAX} bytes");
        return Err(PropertiesError::new(None, problem, "specify a client properties file"));
    }
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut properties = Vec::new();
    let mut logical_line = String::new();
    let mut start_line = 0;
    for (index, physical_line) in physical_lines(text).enumerate() {
        let physical_line = physical_line.trim_start_matches(WHITESPACE);
        if logical_line.is_empty() {
            if physical_line.is_empty() || physical_line.starts_with(['#', '!']) {
                continue;
            }
            start_line = index + 1;
        }
        let backslashes = physical_line.len() - physical_line.trim_end_matches('\\').len();
        if backslashes % 2 == 1 {
            logical_line.push_str(&physical_line[..physical_line.len() - 1]);
            continue;
        }
        logical_line.push_str(physical_line);
        properties.push(parse_property(start_line, &logical_line)?);
        logical_line.clear();
    }
    if !logical_line.is_empty() {
        properties.push(parse_property(start_line, &logical_line)?);
    }
    Ok(properties)
}

/// Splits text into physical lines, accepting LF, CR and CRLF.
fn physical_lines(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest?;
        let Some((line, after)) = text.split_once(['\r', '\n']) else {
            rest = None;
            return Some(text);
        };
        let is_crlf = text[line.len()..].starts_with("\r\n");
        rest = Some(if is_crlf { &after[1..] } else { after });
        Some(line)
    })
}

/// Splits a logical line into key and value. The key ends at the first unescaped `=`, `:` or blank.
fn parse_property(line: usize, logical_line: &str) -> Result<Property, PropertiesError> {
    let mut escaped = false;
    let end = logical_line.find(|c: char| {
        let is_separator = !escaped && (c == '=' || c == ':' || WHITESPACE.contains(&c));
        escaped = !escaped && c == '\\';
        is_separator
    });
    let (key, rest) = logical_line.split_at(end.unwrap_or(logical_line.len()));
    let rest = rest.trim_start_matches(WHITESPACE);
    let value = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(WHITESPACE);
    let unescape_or_error = |text| {
        unescape(text).ok_or_else(|| {
            PropertiesError::new(
                Some(line),
                "\\u is not followed by the four hexadecimal digits of a character",
                "write \\\\ for a backslash",
            )
        })
    };
    Ok(Property { line: Some(line), key: unescape_or_error(key)?, value: unescape_or_error(value)? })
}

/// Resolves escapes. Java strings are UTF-16, so two `\u` escapes may form one character.
fn unescape(text: &str) -> Option<String> {
    if !text.contains('\\') {
        return Some(text.to_owned());
    }
    let mut units = Vec::with_capacity(text.len());
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        let literal = if c == '\\' { rest.next()? } else { c };
        match (c, literal) {
            ('\\', 'u') => {
                let digits =
                    rest.as_str().get(..4).filter(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()))?;
                units.push(u16::from_str_radix(digits, 16).ok()?);
                rest = rest.as_str()[4..].chars();
            }
            ('\\', 't') => units.push(u16::from(b'\t')),
            ('\\', 'n') => units.push(u16::from(b'\n')),
            ('\\', 'r') => units.push(u16::from(b'\r')),
            ('\\', 'f') => units.push(0x0c),
            (_, literal) => units.extend_from_slice(literal.encode_utf16(&mut [0; 2])),
        }
    }
    String::from_utf16(&units).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pairs(text: &str) -> Vec<(String, String)> {
        let Ok(properties) = read(text) else { panic!("refused") };
        properties.into_iter().map(|property| (property.key, property.value)).collect()
    }

    fn single_pair(text: &str) -> (String, String) {
        let mut pairs = pairs(text);
        assert_eq!(pairs.len(), 1, "{pairs:?}");
        pairs.remove(0)
    }

    fn pair(key: &str, value: &str) -> (String, String) {
        (key.to_owned(), value.to_owned())
    }

    #[test]
    fn all_separators() {
        for text in
            ["a=b", "a:b", "a b", " a = b", "a\t:\tb", "a  \x0c b", "\u{feff}a=b\r\n", "a=b\r", "\\a=b"]
        {
            assert_eq!(single_pair(text), pair("a", "b"), "{text:?}");
        }
        assert_eq!(single_pair("a==b"), pair("a", "=b"));
        assert_eq!(single_pair("a = : b"), pair("a", ": b"));
        assert_eq!(single_pair("a=b  "), pair("a", "b  "));
        assert_eq!(single_pair("a"), pair("a", ""));
        assert_eq!(single_pair("=b"), pair("", "b"));
        assert_eq!(single_pair("a\\=\\:\\ b=c"), pair("a=: b", "c"));
    }

    #[test]
    fn comments_and_continuations() {
        let text = "# one\n  ! two \\\r\na=1, \\\r\n   2, \\\n\t# 3\n\nb=\\\n\nc=x\\\\\nd=y\\";
        let expected = [pair("a", "1, 2, # 3"), pair("b", ""), pair("c", "x\\"), pair("d", "y")];
        assert_eq!(pairs(text), expected);
    }

    #[test]
    fn lines_are_counted_as_an_editor_does() {
        let Ok(properties) = read("\r\n# x\r\na=1\\\r\n2\r\n\r\nb=3") else { panic!("refused") };
        let lines: Vec<_> = properties.iter().map(|property| property.line).collect();
        assert_eq!(lines, [Some(3), Some(6)]);
    }

    #[test]
    fn escapes() {
        assert_eq!(single_pair(r"a=\t\n\r\f\q\u00e4\uD83D\uDE00").1, "\t\n\r\x0cqä😀");
        for bad in [r"a=\u12", r"a=\u12g4", r"a=\u+123", r"a=\uD83D", r"a=\u12ä4"] {
            let Err(error) = read(bad) else { panic!("{bad} was accepted") };
            assert_eq!(error.line, Some(1));
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "([a-b=: \\\\\r\n#!\\x{0c}uä]|\\\\u00e4){0,40}") {
            let _ = read(&text);
        }

        #[test]
        fn escaped_text_round_trips(key in "\\PC{1,10}", value in "\\PC{0,20}") {
            let escape = |text: &str| text.encode_utf16().map(|unit| format!("\\u{unit:04x}")).collect::<String>();
            prop_assert_eq!(single_pair(&format!("{}={}", escape(&key), escape(&value))), (key, value));
        }
    }
}
