//! Makes text from clients safe to print. Group ids, client ids and principals may contain anything.
//!
//! Invariant: the result has no character that moves the cursor, starts an escape sequence or reorders text.

use std::borrow::Cow;

/// Returns the text on one line, with control characters written as escapes such as `\n` and `\u{1b}`.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    escape(text, is_control)
}

/// Like [`printable`], but keeps line breaks. For output whose parts were already escaped individually.
#[must_use]
pub fn printable_lines(text: &str) -> Cow<'_, str> {
    escape(text, |c| c != '\n' && is_control(c))
}

/// Escapes control characters in JSON as `\uXXXX`, without changing its meaning. This is needed because JSON
/// allows some control characters to appear unescaped in strings.
#[must_use]
pub fn printable_json(json: &str) -> Cow<'_, str> {
    replace(json, |c| c > '~' && is_control(c), |c| format!("\\u{:04x}", u32::from(c)))
}

fn escape(text: &str, is_unsafe: impl Fn(char) -> bool) -> Cow<'_, str> {
    replace(text, is_unsafe, |c| c.escape_default().to_string())
}

fn replace(text: &str, is_unsafe: impl Fn(char) -> bool, escaped: impl Fn(char) -> String) -> Cow<'_, str> {
    if !text.chars().any(&is_unsafe) {
        return Cow::Borrowed(text);
    }
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) { safe.push_str(&escaped(c)) } else { safe.push(c) }
    }
    Cow::Owned(safe)
}

/// C0 and C1 controls, line and paragraph separators, and the controls of bidirectional text.
fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_other_text_stays() {
        assert_eq!(printable("Zoë's \"group\" 日本 a\\b"), "Zoë's \"group\" 日本 a\\b");
        assert_eq!(printable("a\nb\r\t\x1b[2J\x7f\u{9b}\u{202e}"), r"a\nb\r\t\u{1b}[2J\u{7f}\u{9b}\u{202e}");
        assert_eq!(printable_lines("a\nb\r\x07"), "a\nb\\r\\u{7}");
        assert_eq!(printable_json("{\n \"a\": \"é\u{9b}\u{2028}\"}"), "{\n \"a\": \"é\\u009b\\u2028\"}");
    }
}
