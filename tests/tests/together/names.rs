//! Rejects identifiers with retired words, so that the code keeps using Kafka's, Raft's and Rust's terms.
//!
//! A name that a release has exported may still be used, but no variable, function or type may be defined with it.

use std::collections::BTreeSet;
use std::fs;

use chronik_tests::documents::collect_files;
use chronik_tests::paths;

/// The retired words, and what to write instead.
const RETIRED_WORDS: [(&str, &str); 16] = [
    ("answer answers answered answering unanswered", "response, reply or completion"),
    ("ask asks asked asking asker question questions wish", "request"),
    ("told said heard", "reported, output or received"),
    ("damage damaged", "corruption or corrupt"),
    ("sound", "valid"),
    ("mend", "repair"),
    ("judge judged verdict", "authorize, validate or decision"),
    ("placed placing ground", "direct write"),
    ("room", "capacity or free_bytes"),
    ("keeper keepers", "reloader"),
    ("rights", "ACLs or permissions"),
    ("figures", "stats"),
    ("resting", "quiescent"),
    ("recency survey", "freshness"),
    ("stranger strangers", "unauthenticated"),
    ("greeting door signpost mail", "handshake, listener, local_admin or message"),
];

/// Names that cannot change: a required method of an exported trait, and another product's name.
const EXEMPT_NAMES: [&str; 2] = ["is_stranger", "ZooKeeper"];

const DEFINITION_KEYWORDS: [&str; 9] =
    ["let", "mut", "fn", "struct", "enum", "trait", "type", "const", "mod"];

/// Returns the identifiers and keywords of Rust source, without those in comments and literals.
fn identifiers(source: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let (mut found, mut rest) = (Vec::new(), source);
    while let Some(first) = rest.chars().next() {
        let hashes = rest.strip_prefix("br").or(rest.strip_prefix('r')).and_then(|raw| {
            let count = raw.find(|c| c != '#')?;
            raw[count..].starts_with('"').then_some(&raw[..count])
        });
        let length = if let Some(hashes) = hashes {
            let start = rest.find('"').expect("the opening quote") + 1;
            start + rest[start..].find(&format!("\"{hashes}")).expect("the closing quote") + 1
        } else if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if let Some(quote) = ["'\"'", "'\\\"'"].iter().find(|quote| rest.starts_with(**quote)) {
            quote.len()
        } else if first == '"' {
            let mut end = 1;
            while rest.as_bytes()[end] != b'"' {
                end += if rest.as_bytes()[end] == b'\\' { 2 } else { 1 };
            }
            end + 1
        } else if is_word(first) {
            let end = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
            found.push(&rest[..end]);
            end
        } else {
            first.len_utf8()
        };
        rest = &rest[length..];
    }
    found
}

/// Returns the replacement for the first retired word of an identifier.
fn replacement(identifier: &str) -> Option<&'static str> {
    let (mut snake_case, mut previous) = (String::new(), '_');
    for letter in identifier.chars() {
        if letter.is_uppercase() && previous.is_lowercase() {
            snake_case.push('_');
        }
        snake_case.push(letter.to_ascii_lowercase());
        previous = letter;
    }
    let find_retired =
        |word| RETIRED_WORDS.iter().find(|(retired, _)| retired.split(' ').any(|one| one == word));
    snake_case.split('_').find_map(find_retired).map(|(_, replacement)| *replacement)
}

/// Returns the offending identifiers of one file.
fn offenders<'a>(source: &'a str, exported: &BTreeSet<&str>) -> BTreeSet<&'a str> {
    let names = identifiers(source);
    let defined: BTreeSet<_> =
        names.windows(2).filter(|pair| DEFINITION_KEYWORDS.contains(&pair[0])).map(|pair| pair[1]).collect();
    let distinct: BTreeSet<_> = names.into_iter().collect();
    let is_allowed =
        |name: &str| EXEMPT_NAMES.contains(&name) || exported.contains(name) && !defined.contains(name);
    distinct.into_iter().filter(|name| !is_allowed(name) && replacement(name).is_some()).collect()
}

#[test]
fn retired_words_are_found_only_in_identifiers() {
    let source = r##"let told = ("\" asked", '"', r#"" heard"#); // room
        fn has_room(_: FetchAnswer) { task.background(report.damaged, DAMAGE_MAX) }"##;
    let exported = BTreeSet::from(["told", "damaged"]);
    assert_eq!(
        offenders(source, &exported),
        BTreeSet::from(["DAMAGE_MAX", "FetchAnswer", "has_room", "told"])
    );
}

#[test]
fn no_identifier_has_a_retired_word() {
    let exports =
        fs::read_to_string(paths::repository().join("tests/tests/together/first_exports.rs")).unwrap();
    let exported = identifiers(&exports).into_iter().collect();
    let mut files = Vec::new();
    collect_files(&paths::repository(), "rs", &mut files);
    files.retain(|path| {
        !path.iter().any(|part| part == "former" || part == "former.rs" || part == "first_exports.rs")
    });
    assert!(files.len() > 1_000, "only {} source files were found", files.len());
    let mut problems = Vec::new();
    for path in files {
        for name in offenders(&fs::read_to_string(&path).unwrap(), &exported) {
            problems.push(format!("{}: {name}: use {}", path.display(), replacement(name).unwrap()));
        }
    }
    assert!(problems.is_empty(), "identifiers with retired words:\n{}", problems.join("\n"));
}
