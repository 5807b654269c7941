//! Checks the manual:
//!
//! - Its generated tables match the code. `UPDATE_DOCS=1` rewrites the tables.
//! - Its links resolve.
//! - Its example commands are accepted by the programs that they run.
//! - Every section that is cited in a source comment exists.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use chronik_core::cli::Invocation;
use chronik_core::config::cli::{
    CONFIG_VARIABLE, KAFKA_CONFIG_VARIABLE, LISTENERS_VARIABLE, PEERS_VARIABLE, SETTINGS, StartArgs,
};
use chronik_core::config::server::resolve;
use chronik_net::codec::SUPPORTED;
use chronik_tests::documents::{Page, collect_files, pages, split_shell_words, tables};
use chronik_tests::paths;

/// Number of rules in `core/docs/safety.md`.
const RULES: usize = 41;

fn sources() -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
    collect_files(&paths::repository(), "rs", &mut files);
    files.into_iter().map(|path| (path.clone(), fs::read_to_string(path).expect("a source file"))).collect()
}

#[test]
fn every_link_resolves() {
    let mut broken_links = Vec::new();
    for page in pages() {
        let directory =
            paths::repository().join(&page.path).parent().expect("a page is in a directory").to_owned();
        for (line, link) in page.links() {
            if link.contains("://") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target =
                if file.is_empty() { paths::repository().join(&page.path) } else { directory.join(file) };
            let exists = match (target.exists(), anchor) {
                (exists, "") => exists,
                (false, _) => false,
                (true, anchor) => {
                    let path = target.canonicalize().expect("the link target exists");
                    let path =
                        path.strip_prefix(paths::repository().canonicalize().expect("the repository exists"));
                    let path = path.expect("within the repository").to_string_lossy().into_owned();
                    Page::load(&path).anchors().iter().any(|name| name == anchor)
                }
            };
            if !exists {
                broken_links.push(format!("{}:{line}: {link}", page.path));
            }
        }
    }
    assert!(broken_links.is_empty(), "broken links:\n{}", broken_links.join("\n"));
}

#[test]
fn every_safety_rule_names_tests_that_exist() {
    let page = Page::load("core/docs/safety.md");
    let mut rules = page.text.split("\n### Rule ").skip(1);
    // Searching only the lines that can declare a name is much faster.
    let sources: String = sources().into_iter().map(|(_, text)| text).collect();
    let declares = |line: &&str| line.contains("fn ") || line.contains("mod ") || !line.trim().contains(' ');
    let sources: String = sources.split_inclusive('\n').filter(declares).collect();
    for number in 1..=RULES {
        let rule = rules.next().unwrap_or_else(|| panic!("rule {number} is missing"));
        assert!(rule.starts_with(&format!("{number}: ")), "rule {number} is out of sequence");
        let (_, tests) =
            rule.split_once("\nTests: ").unwrap_or_else(|| panic!("rule {number} does not list its tests"));
        for name in tests.split('`').skip(1).step_by(2) {
            let last = name.rsplit("::").next().unwrap_or(name);
            let exists = match last.ends_with(".rs") {
                true => paths::repository().join(last).exists() || paths::repository().join(name).exists(),
                false => [
                    format!("fn {last}("),
                    format!("mod {last};"),
                    format!("mod {last} {{"),
                    format!("    {last},\n"),
                ]
                .iter()
                .any(|form| sources.contains(form.as_str())),
            };
            assert!(exists || last.contains('.'), "rule {number}: there is no {name}");
        }
    }
    assert_eq!(rules.next(), None, "the page has more than {RULES} rules");
}

#[test]
fn every_toml_block_is_a_node_file() {
    for page in pages().iter().filter(|page| page.path.starts_with("core/docs")) {
        for block in page.blocks("toml") {
            let read = resolve(Some((&page.path, block)), &BTreeMap::new(), &StartArgs::default());
            read.unwrap_or_else(|error| panic!("{error}\n{block}"));
        }
    }
}

/// Returns the code spans of a table cell, without their backticks.
fn code_spans(cell: &str) -> Vec<String> {
    cell.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

#[test]
fn documented_settings_match_the_code() {
    let page = Page::load("core/docs/configuration.md");
    let mut documented: BTreeSet<[String; 3]> = BTreeSet::new();
    for row in page.rows_after("## Settings of a node") {
        documented
            .insert([0, 1, 2].map(|column| code_spans(&row[column]).into_iter().next().unwrap_or_default()));
    }
    let lists = [
        ["listeners.NAME.bind", "--listener", LISTENERS_VARIABLE],
        ["peers", "--peer", PEERS_VARIABLE],
        ["kafka.\"NAME\"", "--kafka-config", KAFKA_CONFIG_VARIABLE],
        ["", "--config", CONFIG_VARIABLE],
    ];
    let single = SETTINGS.iter().map(|setting| [setting.key, setting.flag, setting.variable]);
    let known: BTreeSet<[String; 3]> = single.chain(lists).map(|names| names.map(str::to_owned)).collect();
    assert_eq!(documented, known, "the table of settings must match the lists in config/cli.rs");
}

/// Environment variables that are used only between test programs, and are therefore not documented.
const INTERNAL_VARIABLES: [&str; 3] = ["CHRONIK_NODE_MODULES", "CHRONIK_STRESS", "CHRONIK_TEST_REPLICAS"];

#[test]
fn documented_test_variables_match_the_code() {
    let documented: BTreeSet<String> = Page::load("tests/README.md")
        .rows_after("| variable |")
        .iter()
        .flat_map(|row| code_spans(&row[0]))
        .collect();
    let is_test_path = |path: &Path| path.components().any(|part| part.as_os_str() == "tests");
    let mut read = BTreeSet::from(["UPDATE_DOCS".to_owned()]);
    for (_, source) in sources().iter().filter(|(path, _)| is_test_path(path)) {
        let texts = source.split("\"CHRONIK_").skip(1).filter_map(|rest| rest.split('"').next());
        let names = texts.filter(|text| {
            !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_')
        });
        read.extend(names.map(|name| format!("CHRONIK_{name}")));
    }
    let node_variables: BTreeSet<&str> = SETTINGS.iter().map(|setting| setting.variable).collect();
    let is_node_variable = |name: &str| {
        let lists = [LISTENERS_VARIABLE, PEERS_VARIABLE, KAFKA_CONFIG_VARIABLE, CONFIG_VARIABLE];
        node_variables.contains(name) || lists.contains(&name)
    };
    read.retain(|name| {
        !is_node_variable(name) && !INTERNAL_VARIABLES.contains(&name.as_str()) && !name.ends_with("_CHILD")
    });
    assert_eq!(documented, read, "the table of variables must list exactly those that the tests read");
}

/// `tests/run-ignored` selects tests by name, and readers go by the reason that `cargo test` prints.
#[test]
fn ignored_tests_say_how_they_are_run() {
    let suites = paths::repository().join("tests/tests");
    for (path, source) in sources().iter().filter(|(path, _)| path.starts_with(&suites)) {
        for test in source.split("\n#[ignore").skip(1) {
            let (reason, rest) = test.split_once("fn ").expect("a function follows");
            let on_demand = rest.starts_with("on_demand_");
            assert_ne!(reason.contains("run tests/run-ignored"), on_demand, "{}: {reason}", path.display());
        }
    }
}

#[test]
fn generated_tables_match_the_code() {
    let mut configuration = Page::load("core/docs/configuration.md");
    configuration.assert_table("topics", &tables::topics());
    configuration.assert_table("groups", &tables::groups());
    configuration.assert_table("brokers", &tables::brokers());
    configuration.assert_table("elsewhere", &tables::node_file_replacements());
    Page::load("core/docs/commands.md").assert_table("commands", &tables::commands());
    Page::load("core/docs/monitoring.md").assert_table("metrics", &tables::metrics());
    let mut protocol = Page::load("core/docs/protocol.md");
    protocol.assert_table("apis", &tables::apis());
    let missing = protocol.rows_after("## Unsupported APIs");
    let is_listed_unsupported =
        |name: &str| missing.iter().any(|row| row[1].split(", ").any(|api| api == name));
    let wrongly_listed: Vec<&str> =
        SUPPORTED.iter().map(|range| range.api.name()).filter(|name| is_listed_unsupported(name)).collect();
    assert!(wrongly_listed.is_empty(), "the page lists supported APIs as missing: {wrongly_listed:?}");
}

/// Third-party programs and shell keywords. The manual may show their commands, but this test does not check their arguments.
const THIRD_PARTY_PROGRAMS: &[&str] = &[
    "apt",
    "base64",
    "cd",
    "chromium",
    "cp",
    "curl",
    "docker",
    "done",
    "dpkg-deb",
    "echo",
    "export",
    "find",
    "for",
    "git",
    "head",
    "helm",
    "install",
    "kcat",
    "keytool",
    "kubectl",
    "mkdir",
    "mv",
    "openssl",
    "pidof",
    "podman",
    "prometheus",
    "promtool",
    "rm",
    "scp",
    "sed",
    "seq",
    "ssh",
    "sudo",
    "systemctl",
    "tail",
    "tar",
];

/// Returns the Kafka scripts that `works-with.md` lists as tested.
fn kafka_scripts() -> Vec<String> {
    let page = Page::load("core/docs/works-with.md");
    code_spans(&page.text.replace('\n', " ")).into_iter().filter(|code| code.ends_with(".sh")).collect()
}

#[test]
fn every_shell_command_is_accepted_by_its_program() {
    let scripts = kafka_scripts();
    for page in pages() {
        for block in page.blocks("sh") {
            let parsed = Command::new("sh").args(["-n", "-c", block]).output().expect("sh starts");
            assert!(
                parsed.status.success(),
                "{}: {}\n{block}",
                page.path,
                String::from_utf8_lossy(&parsed.stderr)
            );
        }
        for line in page.commands().concat() {
            for command in line.split(" | ").flat_map(|part| part.split(" && ")) {
                let problem = problem(&split_shell_words(command.trim_end_matches('&').trim()), &scripts);
                assert_eq!(problem, None, "{}: {line}", page.path);
            }
        }
    }
}

/// Returns the problem with a command, if there is one.
fn problem(words: &[String], scripts: &[String]) -> Option<String> {
    let is_env_assignment = |word: &&String| {
        word.split_once('=')
            .is_some_and(|(name, _)| name.bytes().all(|b| b.is_ascii_alphabetic() || b == b'_'))
    };
    let words: Vec<&str> = words.iter().skip_while(is_env_assignment).map(String::as_str).collect();
    // Words after a redirection are for the shell.
    let end = words.iter().position(|word| matches!(*word, ">" | "<" | ">>" | "2>"));
    let words = &words[..end.unwrap_or(words.len())];
    let (program, arguments) = words.split_first()?;
    match *program {
        "chronik-server" | "target/release/chronik-server" => {
            Invocation::parse(words.iter().map(Into::into)).err().map(|error| error.to_string())
        }
        // The manual's chronik-bench commands are checked by chronik-bench's own tests.
        "chronik-bench" => None,
        "cargo" => cargo_problem(arguments),
        program if program.contains('/') => {
            (!paths::repository().join(program).exists()).then(|| format!("there is no {program}"))
        }
        program if scripts.iter().any(|script| script == program) => None,
        program => (!THIRD_PARTY_PROGRAMS.contains(&program)).then(|| format!("{program} is not known")),
    }
}

/// Returns an error message if a cargo command refers to a package, binary or test suite that does not exist.
fn cargo_problem(arguments: &[&str]) -> Option<String> {
    let cargo_arguments = arguments.split(|argument| *argument == "--").next()?;
    let (repository, mut manifests) = (paths::repository(), Vec::new());
    collect_files(&repository, "toml", &mut manifests);
    let manifests: String =
        manifests.iter().map(|path| fs::read_to_string(path).expect("a manifest")).collect();
    cargo_arguments.windows(2).find_map(|pair| {
        let exists = match pair[0] {
            "-p" | "--package" => manifests.contains(&format!("name = \"{}\"", pair[1])),
            "--bin" => {
                let file = format!("src/bin/{}.rs", pair[1]);
                manifests.contains(&format!("name = \"{}\"", pair[1]))
                    || ["core", "tests"].iter().any(|folder| repository.join(folder).join(&file).exists())
            }
            "--test" => {
                let suite = repository.join("tests/tests").join(pair[1]);
                suite.with_extension("rs").exists() || suite.join("main.rs").exists()
            }
            _ => true,
        };
        (!exists).then(|| format!("there is no {}", pair[1]))
    })
}

/// Joins the comments of a source file into one text, because a citation may continue on the next line.
fn comments(source: &str) -> String {
    let texts = source.lines().filter_map(|line| line.trim_start().strip_prefix("//"));
    texts.map(|text| text.trim_start_matches(['/', '!']).trim()).collect::<Vec<_>>().join(" ")
}

#[test]
fn manual_sections_cited_in_comments_exist() {
    let anchors = Page::load("core/docs/design.md").anchors();
    for (path, source) in
        sources().iter().filter(|(path, _)| !path.ends_with("tests/tests/together/documents.rs"))
    {
        let (path, text) = (path.display(), comments(source));
        for old in ["SAFETY.md", "DESIGN.md", "protocol notes"] {
            assert!(!text.contains(old), "{path} cites {old}: the pages are in core/docs");
        }
        for cited in text.split("core/docs/safety.md, ").skip(1) {
            let numbers = cited.split([')', ';', ':', '.']).next().unwrap_or_default();
            let numbers = numbers.split(|c: char| !c.is_ascii_digit());
            let numbers: Vec<usize> = numbers.filter_map(|number| number.parse().ok()).collect();
            let exists = !numbers.is_empty() && numbers.iter().all(|number| (1..=RULES).contains(number));
            assert!(exists, "{path} cites safety rules {numbers:?}, which do not all exist");
        }
        for cited in text.split("core/docs/design.md, ").skip(1) {
            let name = cited.split([')', ';', ':', '.', ',']).next().unwrap_or_default().to_lowercase();
            // For "decisions 1 and 2", check the first one.
            let wanted = name
                .replace("decisions", "decision")
                .split(" and ")
                .next()
                .unwrap_or_default()
                .replace(' ', "-");
            assert!(
                anchors.iter().any(|anchor| anchor.starts_with(&wanted)),
                "{path} cites {name}, which is not a section of core/docs/design.md"
            );
        }
    }
}
