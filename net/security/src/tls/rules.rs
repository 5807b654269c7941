//! Kafka's `ssl.principal.mapping.rules`, which map a certificate's subject to a shorter name.
//!
//! A rule is either `RULE:pattern/replacement/`, optionally followed by `L` or `U` for lower or upper case,
//! or `DEFAULT` for the unchanged subject. Rules are separated by commas, and the first rule whose pattern
//! matches the whole subject applies. As in Kafka, the subject is then searched for the pattern from left to
//! right, and every match is replaced.

use regex::{Captures, Regex, RegexBuilder};

/// Maximum size of a compiled pattern. Rules come from a trusted operator, so this only guards against
/// mistakes.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Rules in the order in which they are tried.
#[derive(Clone, Debug)]
pub struct MappingRules {
    rules: Vec<Rule>,
}

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Pattern { whole: Regex, part: Regex, replacement: Vec<ReplacementPart>, case: Case },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    Unchanged,
    Lower,
    Upper,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum ReplacementPart {
    Text(String),
    Group(usize),
}

impl Default for MappingRules {
    /// Uses the subject unchanged.
    fn default() -> Self {
        Self { rules: vec![Rule::Default] }
    }
}

impl MappingRules {
    /// Parses rules in Kafka's syntax. The error says which part is invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut rules = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let after = if let Some(after) = rest.strip_prefix("RULE:") {
                let (rule, after) = parse_pattern_rule(after)?;
                rules.push(rule);
                after
            } else if let Some(after) = rest.strip_prefix("DEFAULT") {
                rules.push(Rule::Default);
                after
            } else {
                rest
            };
            let after = after.trim_start();
            rest = match after.strip_prefix(',') {
                Some(next) => next.trim_start(),
                None if after.is_empty() => after,
                None => {
                    return Err(format!("expected DEFAULT or RULE:pattern/replacement/[L|U] at '{after}'"));
                }
            };
        }
        if rules.is_empty() {
            return Err(
                "there are no rules, so every certificate would be rejected; write DEFAULT".to_owned()
            );
        }
        Ok(Self { rules })
    }

    /// Returns the name from the first matching rule, or `None` if no rule matches or the result is blank.
    #[must_use]
    pub fn apply(&self, name: &str) -> Option<String> {
        self.rules.iter().find_map(|rule| rule.apply(name)).filter(|name| !name.trim().is_empty())
    }
}

impl Rule {
    fn apply(&self, name: &str) -> Option<String> {
        let Self::Pattern { whole, part, replacement, case } = self else { return Some(name.to_owned()) };
        if !whole.is_match(name) {
            return None;
        }
        let replaced = replace_all(part, name, replacement);
        Some(match case {
            Case::Unchanged => replaced,
            Case::Lower => replaced.to_lowercase(),
            Case::Upper => replaced.to_uppercase(),
        })
    }
}

/// Works like Java's `replaceAll`. Unlike the regex crate, it also matches the empty string directly after a
/// match, so `.*` is replaced twice.
fn replace_all(pattern: &Regex, name: &str, replacement: &[ReplacementPart]) -> String {
    let mut replaced = String::new();
    let (mut copied_until, mut search_start) = (0, 0);
    while let Some(captures) = pattern.captures_at(name, search_start) {
        let (start, end) =
            captures.get(0).map_or((search_start, search_start), |all| (all.start(), all.end()));
        replaced.push_str(&name[copied_until..start]);
        replacement.iter().for_each(|piece| piece.write(&captures, &mut replaced));
        copied_until = end;
        // Advance past an empty match, so that it does not match again.
        let step = if start == end { name[end..].chars().next().map_or(1, char::len_utf8) } else { 0 };
        search_start = end + step;
        if search_start > name.len() {
            break;
        }
    }
    replaced.push_str(&name[copied_until..]);
    replaced
}

impl ReplacementPart {
    fn write(&self, captures: &Captures<'_>, output: &mut String) {
        match self {
            Self::Text(text) => output.push_str(text),
            Self::Group(group) => output.push_str(captures.get(*group).map_or("", |part| part.as_str())),
        }
    }
}

/// Parses the rule after `RULE:`, and returns it with the remaining text.
fn parse_pattern_rule(text: &str) -> Result<(Rule, &str), String> {
    let missing_slash_error = || format!("RULE:{text} lacks a '/': write RULE:pattern/replacement/");
    let (pattern, rest) = split_at_slash(text).ok_or_else(missing_slash_error)?;
    let (replacement, rest) = split_at_slash(rest).ok_or_else(missing_slash_error)?;
    let (case, rest) = match rest.as_bytes().first() {
        Some(b'L') => (Case::Lower, &rest[1..]),
        Some(b'U') => (Case::Upper, &rest[1..]),
        _ => (Case::Unchanged, rest),
    };
    let translated_pattern = ascii_classes(pattern);
    let part = compile(&translated_pattern, pattern)?;
    let whole = compile(&format!(r"\A(?:{translated_pattern})\z"), pattern)?;
    let replacement = parse_replacement(replacement, part.captures_len() - 1)?;
    Ok((Rule::Pattern { whole, part, replacement, case }, rest))
}

/// Splits at the first slash that has no backslash before it.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    let slash = text.find(|c| {
        let is_end = c == '/' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    })?;
    Some((&text[..slash], &text[slash + 1..]))
}

fn compile(translated_pattern: &str, original_pattern: &str) -> Result<Regex, String> {
    RegexBuilder::new(translated_pattern).size_limit(PATTERN_BYTES_MAX).build().map_err(|error| {
        // The last line of the regex crate's message has the reason; the earlier lines point to the position.
        let text = error.to_string();
        let reason = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!("the pattern '{original_pattern}' is invalid or unsupported: {reason}")
    })
}

/// Restricts `\d`, `\w` and `\s` to ASCII, as in Java. Matching more would accept names that Kafka rejects.
fn ascii_classes(pattern: &str) -> String {
    let mut translated_pattern = String::with_capacity(pattern.len());
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            translated_pattern.push(c);
            continue;
        }
        match chars.next() {
            Some('d') => translated_pattern.push_str("[0-9]"),
            Some('D') => translated_pattern.push_str("[^0-9]"),
            Some('w') => translated_pattern.push_str("[0-9A-Za-z_]"),
            Some('W') => translated_pattern.push_str("[^0-9A-Za-z_]"),
            Some('s') => translated_pattern.push_str(r"[\t\n\x0B\f\r ]"),
            Some('S') => translated_pattern.push_str(r"[^\t\n\x0B\f\r ]"),
            Some(other) => translated_pattern.extend(['\\', other]),
            None => translated_pattern.push('\\'),
        }
    }
    translated_pattern
}

/// Splits a replacement at group references such as `$1`. As in Kafka, if the number is above the pattern's
/// group count, digits are dropped from its end until it names a group. If it never does, the reference is
/// literal text.
fn parse_replacement(replacement: &str, groups: usize) -> Result<Vec<ReplacementPart>, String> {
    let mut pieces = Vec::new();
    let mut text = String::new();
    let mut rest = replacement;
    while let Some(c) = rest.chars().next() {
        rest = &rest[c.len_utf8()..];
        match c {
            '\\' => {
                let Some(escaped) = rest.chars().next() else {
                    return Err(format!("the replacement '{replacement}' ends with a single backslash"));
                };
                text.push(escaped);
                rest = &rest[escaped.len_utf8()..];
            }
            '$' => {
                let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
                if digits == 0 {
                    return Err(format!(
                        "in the replacement '{replacement}' write $1 for a group and \\$ for a dollar sign"
                    ));
                }
                let group_reference = (1..=digits).rev().find_map(|length| {
                    let group = rest[..length].parse::<usize>().ok()?;
                    (group <= groups).then_some((group, length))
                });
                match group_reference {
                    Some((group, length)) => {
                        pieces.push(ReplacementPart::Text(std::mem::take(&mut text)));
                        pieces.push(ReplacementPart::Group(group));
                        rest = &rest[length..];
                    }
                    None if groups == 0 => {
                        return Err(format!(
                            "the replacement '{replacement}' needs a group: ( ) in the pattern"
                        ));
                    }
                    None => text.push('$'),
                }
            }
            c => text.push(c),
        }
    }
    pieces.push(ReplacementPart::Text(text));
    Ok(pieces)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(rules: &str, name: &str) -> Option<String> {
        MappingRules::parse(rules).unwrap().apply(name)
    }

    /// The expected names are those that Kafka 4.3.1 produces.
    #[test]
    fn mapped_names_match_kafka() {
        let duke = "CN=Duke,OU=ServiceUsers,O=Org,C=US";
        for (rules, subject, expected) in [
            ("RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/,DEFAULT", duke, Some("Duke")),
            ("RULE:^CN=(.*?),OU=(.*?),O=(.*?),C=(.*?)$/$1@$2/L", duke, Some("duke@serviceusers")),
            ("RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/U , DEFAULT", "C=US,cn=a.b", Some("A.B")),
            ("RULE:OU=x/y/,\n DEFAULT", duke, Some(duke)),
            ("RULE:CN=(\\w+),.*/$1/", "CN=Jörg,O=x", None),
            ("RULE:.*/x/", "abc", Some("xx")),
            ("RULE:a*/x/", "abc", None),
            ("RULE:(.)*/$1L/U", "abc", Some("CLL")),
            ("RULE:(.*)x?/$1@$4/", "abc", Some("abc@$4@$4")),
            ("RULE:^(.*)$/$12/", "abc", Some("abc2")),
            ("RULE:^a\\/(.*)$/\\$\\/$1/", "a/b", Some("$/b")),
            ("DEFAULT", "", None),
            ("RULE:^CN=([^,]*).*$/$1/,DEFAULT", "CN=,O=x", None),
        ] {
            assert_eq!(name(rules, subject).as_deref(), expected, "{rules} on {subject}");
        }
    }

    #[test]
    fn invalid_rules_are_rejected_at_startup() {
        for (rules, reason) in [
            ("", "write DEFAULT"),
            ("default", "expected DEFAULT or RULE:pattern/replacement/[L|U] at 'default'"),
            ("DEFAULT RULE:a/b/", "at 'RULE:a/b/'"),
            ("RULE:a/b", "lacks a '/'"),
            ("RULE:a/b/X", "at 'X'"),
            ("RULE:CN=(?!x)(.*)/$1/", "look-around"),
            ("RULE:(a)\\1/$1/", "backreferences are not supported"),
            ("RULE:a/$1/", "needs a group"),
            ("RULE:(a)/${1}/", "write $1 for a group"),
        ] {
            let error = MappingRules::parse(rules).unwrap_err();
            assert!(error.contains(reason), "{error}");
            assert!(!error.contains('\n'), "{error}");
        }
    }

    proptest! {
        #[test]
        fn parser_never_panics(rules in "(RULE:|DEFAULT|[a(.*)ö$1\\\\/,LU ]){0,12}", subject in "\\PC{0,20}") {
            if let Ok(rules) = MappingRules::parse(&rules) {
                let _ = rules.apply(&subject);
            }
        }
    }
}
