//! Translates regular expressions from the syntax of RE2/J, which Kafka uses for subscriptions, into the
//! syntax of the `regex` crate. Pure.
//!
//! The two syntaxes differ in character classes, braces, escapes and flags, so text replacement is not
//! enough. Topic names are ASCII and contain no line breaks. Each literal and class therefore becomes a set
//! of ASCII characters, and `i` is the only flag that matters.
//!
//! Invariant: the result matches whole names, and has no flags and no capturing groups.

mod classes;

use std::collections::BTreeSet;
use std::fmt::Write;

use self::classes::AsciiSet;

/// RE2's limit for the counts in `{n,m}`.
const REPEAT_MAX: u32 = 1_000;
/// Maximum nesting depth of groups. The `regex` crate allows 250 nesting levels, and one group uses up to
/// four of them.
const DEPTH_MAX: usize = 60;
/// Maximum length of a pattern. It limits the time for translation, which runs on the shard.
const PATTERN_BYTES_MAX: usize = 64 << 10;

type ParseResult<T> = Result<T, &'static str>;

/// Returns the pattern for the `regex` crate with Unicode off, or the reason why RE2 rejects it.
pub(super) fn translate(pattern: &str) -> ParseResult<String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err("it is longer than 64 KiB");
    }
    let mut parser = Parser { rest: pattern, out: "^(?:".to_owned(), ..Parser::default() };
    while let Some(c) = parser.next() {
        parser.step(c)?;
    }
    match parser.groups.is_empty() {
        true => Ok(parser.out + ")$"),
        false => Err("missing closing )"),
    }
}

#[derive(Default)]
struct Parser<'a> {
    rest: &'a str,
    out: String,
    ignores_case: bool,
    /// For each open group, its start position in `out` and the value of `ignores_case` before the group.
    groups: Vec<(usize, bool)>,
    capture_names: BTreeSet<&'a str>,
    /// Position in `out` of the item that an operator would repeat, and whether that item is already
    /// repeated.
    last_item: Option<(usize, bool)>,
    /// Whether a repetition operator is invalid at this position, for example directly after another
    /// operator.
    is_after_operator: bool,
}

impl<'a> Parser<'a> {
    fn next(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.rest = &self.rest[c.len_utf8()..];
        Some(c)
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Consumes input up to and including `end`, and returns the text before `end`.
    fn take_until(&mut self, end: &str) -> Option<&'a str> {
        let (before, after) = self.rest.split_once(end)?;
        self.rest = after;
        Some(before)
    }

    fn step(&mut self, c: char) -> ParseResult<()> {
        let was_after_operator = std::mem::take(&mut self.is_after_operator);
        match c {
            '(' => self.open_group()?,
            ')' => {
                let (start, ignores_case) = self.groups.pop().ok_or("unexpected )")?;
                self.out.push(')');
                (self.last_item, self.ignores_case) = (Some((start, false)), ignores_case);
            }
            '|' => {
                self.out.push('|');
                self.last_item = None;
            }
            '^' => self.push("(?:^)"),
            '$' => self.push("(?:$)"),
            '.' => self.push_set(AsciiSet::MAX),
            '[' => self.parse_class().map(|set| self.push_set(set))?,
            '*' | '+' | '?' => self.repeat(&c.to_string(), was_after_operator)?,
            '{' => match self.parse_repeat_counts()? {
                Some(counts) => self.repeat(&format!("{{{counts}}}"), was_after_operator)?,
                None => {
                    self.push_literal(c.into());
                    self.is_after_operator = true;
                }
            },
            '\\' => self.parse_escape()?,
            _ => self.push_literal(c.into()),
        }
        Ok(())
    }

    fn push(&mut self, item: &str) {
        self.last_item = Some((self.out.len(), false));
        self.out.push_str(item);
    }

    fn push_literal(&mut self, code: u32) {
        self.push_set(self.range(code, code));
    }

    fn push_set(&mut self, mut set: AsciiSet) {
        // Represent the empty set by a byte that no topic name contains.
        self.push(if set == 0 { r"[\xff" } else { "[" });
        while set != 0 {
            let low = set.trailing_zeros();
            let high = low + (set >> low).trailing_ones() - 1;
            _ = write!(self.out, r"\x{low:02x}-\x{high:02x}");
            set &= !classes::range(low, high);
        }
        self.out.push(']');
    }

    fn range(&self, low: u32, high: u32) -> AsciiSet {
        if self.ignores_case {
            classes::fold_case(classes::folding_range(low, high))
        } else {
            classes::range(low, high)
        }
    }

    /// Applies case folding and negation to a named class, in that order.
    fn apply_case_and_negation(&self, set: AsciiSet, is_negated: bool) -> AsciiSet {
        let set = if self.ignores_case { classes::fold_case(set) } else { set };
        if is_negated { !set } else { set }
    }

    fn repeat(&mut self, operator: &str, was_after_operator: bool) -> ParseResult<()> {
        if was_after_operator {
            return Err("invalid nested repetition operator");
        }
        let (start, is_repeated) = self.last_item.ok_or("missing argument to repetition operator")?;
        if is_repeated {
            self.out.insert_str(start, "(?:");
            self.out.push(')');
        }
        self.out.push_str(operator);
        // Drop the lazy modifier, which makes no difference when the whole name must match.
        self.eat("?");
        (self.last_item, self.is_after_operator) = (Some((start, true)), true);
        Ok(())
    }

    /// Parses `n}`, `n,}` or `n,m}` after `{`. If anything else follows, the brace is a literal.
    fn parse_repeat_counts(&mut self) -> ParseResult<Option<&'a str>> {
        let rest = self.rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == ',');
        let counts = &self.rest[..self.rest.len() - rest.len()];
        let number = |text: &str| {
            let is_number =
                !text.is_empty() && !text.contains(',') && (text == "0" || !text.starts_with('0'));
            is_number.then(|| text.parse().unwrap_or(u32::MAX))
        };
        let (low, high) = counts.split_once(',').unwrap_or((counts, ""));
        let high = if high.is_empty() { low } else { high };
        let (Some(low), Some(high), Some(rest)) = (number(low), number(high), rest.strip_prefix('}')) else {
            return Ok(None);
        };
        self.rest = rest;
        if low > high || high > REPEAT_MAX { Err("invalid repeat count") } else { Ok(Some(counts)) }
    }

    /// Parses what follows `(`: a group, or flags for the rest of the enclosing group.
    fn open_group(&mut self) -> ParseResult<()> {
        let outer_ignores_case = self.ignores_case;
        if self.eat("?P<") || self.eat("?<") {
            let is_name =
                |name: &&str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            let name = self.take_until(">").filter(is_name).ok_or("invalid named capture")?;
            if !self.capture_names.insert(name) {
                return Err("duplicate capture group name");
            }
        } else if self.eat("?") && !self.parse_flags()? {
            return Ok(());
        }
        if self.groups.len() == DEPTH_MAX {
            return Err("groups are nested too deeply");
        }
        self.groups.push((self.out.len(), outer_ignores_case));
        self.out.push_str("(?:");
        self.last_item = None;
        Ok(())
    }

    /// Parses the flags after `(?`. Returns whether a group follows them.
    fn parse_flags(&mut self) -> ParseResult<bool> {
        let (mut is_on, mut lacks_flag) = (true, false);
        loop {
            match self.next() {
                Some('i') => (self.ignores_case, lacks_flag) = (is_on, false),
                Some('m' | 's' | 'U') => lacks_flag = false,
                Some('-') if is_on => (is_on, lacks_flag) = (false, true),
                Some(end @ (':' | ')')) if !lacks_flag => return Ok(end == ':'),
                _ => return Err("invalid or unsupported Perl syntax"),
            }
        }
    }

    /// Parses an escape after `\`, outside a character class.
    fn parse_escape(&mut self) -> ParseResult<()> {
        if let Some(letter) = ["A", "z", "b", "B"].into_iter().find(|letter| self.eat(letter)) {
            self.push(&format!(r"(?:\{letter})"));
        } else if self.eat("Q") {
            let quoted = self.take_until(r"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
            quoted.chars().for_each(|c| self.push_literal(c.into()));
        } else if let Some(set) = self.parse_escaped_class()? {
            self.push_set(set);
        } else {
            self.parse_escaped_character().map(|code| self.push_literal(code))?;
        }
        Ok(())
    }

    /// Parses a class such as `\d` or `\p{…}` after `\`, if one follows.
    fn parse_escaped_class(&mut self) -> ParseResult<Option<AsciiSet>> {
        let Some(letter) = self.rest.chars().next() else { return Ok(None) };
        let is_negated = letter.is_ascii_uppercase();
        if let Some(set) = classes::perl(letter.to_ascii_lowercase()) {
            self.next();
            return Ok(Some(self.apply_case_and_negation(set, is_negated)));
        }
        if !self.eat("p") && !self.eat("P") {
            return Ok(None);
        }
        let name = if self.eat("{") {
            self.take_until("}").map(str::to_owned)
        } else {
            self.next().map(String::from)
        };
        let name = name.unwrap_or_default();
        let set = classes::unicode(name.strip_prefix('^').unwrap_or(&name))
            .ok_or("invalid character class range")?;
        Ok(Some(self.apply_case_and_negation(set, is_negated != name.starts_with('^'))))
    }

    /// Parses an escaped character after `\` and returns its code point.
    fn parse_escaped_character(&mut self) -> ParseResult<u32> {
        let octal = self.rest.bytes().take(3).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
        // A single digit other than 0 would be a backreference.
        if octal > 1 || self.rest.starts_with('0') {
            return self.parse_code_point(octal, 8);
        }
        match self.next().ok_or("trailing backslash at end of expression")? {
            'x' if self.eat("{") => {
                let code = self.parse_code_point(self.rest.find('}').unwrap_or(0), 16)?;
                self.next();
                Ok(code)
            }
            'x' => self.parse_code_point(2, 16),
            'a' => Ok(7),
            't' => Ok(9),
            'n' => Ok(10),
            'v' => Ok(11),
            'f' => Ok(12),
            'r' => Ok(13),
            c if c.is_ascii_alphanumeric() => Err("invalid escape sequence"),
            c => Ok(c.into()),
        }
    }

    /// Parses the next `digits` digits as a code point.
    fn parse_code_point(&mut self, digits: usize, radix: u32) -> ParseResult<u32> {
        let text = self.rest.get(..digits).filter(|text| text.chars().all(|c| c.is_digit(radix)));
        let code = text.and_then(|text| u32::from_str_radix(text, radix).ok());
        let code = code.filter(|code| *code <= char::MAX.into()).ok_or("invalid escape sequence")?;
        self.rest = &self.rest[digits..];
        Ok(code)
    }

    /// Parses a character class after `[`.
    fn parse_class(&mut self) -> ParseResult<AsciiSet> {
        let is_negated = self.eat("^");
        let mut set = self.parse_class_item()?;
        while !self.eat("]") {
            set |= self.parse_class_item()?;
        }
        Ok(if is_negated { !set } else { set })
    }

    fn parse_class_item(&mut self) -> ParseResult<AsciiSet> {
        let saved_rest = self.rest;
        if self.eat("[:")
            && let Some(name) = self.take_until(":]")
        {
            let set = classes::posix(name.strip_prefix('^').unwrap_or(name))
                .ok_or("invalid character class range")?;
            return Ok(self.apply_case_and_negation(set, name.starts_with('^')));
        }
        self.rest = saved_rest;
        if self.eat("\\")
            && let Some(set) = self.parse_escaped_class()?
        {
            return Ok(set);
        }
        self.rest = saved_rest;
        let low = self.parse_class_character()?;
        let high =
            if !self.rest.starts_with("-]") && self.eat("-") { self.parse_class_character()? } else { low };
        if high < low { Err("invalid character class range") } else { Ok(self.range(low, high)) }
    }

    fn parse_class_character(&mut self) -> ParseResult<u32> {
        match self.next().ok_or("missing closing ]")? {
            '\\' => self.parse_escaped_character(),
            c => Ok(c.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::group::modern::patterns::compile;

    /// Each row has a pattern, whether it is valid, a name that matches and a name that does not, according
    /// to RE2/J 1.8.
    #[test]
    fn patterns_match_as_in_re2j() {
        for row in include_str!("cases.tsv").lines() {
            let [pattern, valid, matched, unmatched] = row.split('\t').collect::<Vec<_>>()[..] else {
                panic!("the row must have four columns: {row}")
            };
            let compiled = compile(pattern);
            assert_eq!(compiled.is_ok(), valid == "yes", "{pattern}: {compiled:?}");
            if let Ok(regex) = compiled {
                assert!(regex.is_match(matched.as_bytes()), "{pattern} must match {matched}");
                assert!(!regex.is_match(unmatched.as_bytes()), "{pattern} must not match {unmatched}");
            }
        }
    }

    proptest! {
        #[test]
        fn translated_patterns_compile(pattern in r"[-a1é,:^$.*+?|(){}\[\]\\QEpxdi<>]{0,12}") {
            prop_assert_eq!(translate(&pattern).is_ok(), compile(&pattern).is_ok());
        }
    }
}
