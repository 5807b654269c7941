//! The gate's own logic: its selection of ignored tests, which failed tests it repeats, and its check of exported items.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use chronik_tests::process::Process;
use chronik_tests::{paths, program};

/// Returns the ignored tests of this program. The selection treats those of the other programs alike.
fn ignored_tests() -> BTreeSet<String> {
    let mut command = Command::new(std::env::current_exe().unwrap());
    let list =
        program::run("the list of tests", command.args(["--list", "--ignored", "--skip", "on_demand_"]));
    list.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect()
}

fn select(all: &BTreeSet<String>, commit_number: u32, changed: &[&str]) -> BTreeSet<String> {
    let directory = paths::scratch("gate");
    let list = directory.path().join("tests.txt");
    fs::write(&list, String::from_iter(all.iter().map(|test| format!("{test}\n")))).unwrap();
    let mut command = Command::new(paths::repository().join(".ci/select"));
    let output = command
        .arg(commit_number.to_string())
        .args(changed)
        .stdin(File::open(list).unwrap())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn five_consecutive_commits_run_every_test_and_a_change_selects_its_subject() {
    let all = ignored_tests();
    assert!(all.len() > 100, "{all:?}");
    let selections = Vec::from_iter((1_003..1_008).map(|number| select(&all, number, &[])));
    assert_eq!(BTreeSet::from_iter(selections.iter().flatten().cloned()), all);
    for selection in &selections {
        assert!(selection.len() < all.len() / 3 && selection.contains("client_go::sarama_round_trips"));
    }

    let changed = ["core/docs/backup.md", "tests/tests/together/web_console/browser.rs", "README.md"];
    let prefixes = ["backup::", "web_console::"];
    let concerned = all.iter().filter(|test| prefixes.iter().any(|prefix| test.starts_with(prefix)));
    assert_eq!(select(&all, 1_003, &changed), selections[0].iter().chain(concerned).cloned().collect());

    let samples = [1_003, 1_008].map(|number| &select(&all, number, &["raft/src/lib.rs"]) - &selections[0]);
    assert_ne!(samples[0], samples[1]);
    for sample in samples {
        assert!(sample.len() == 40 && sample.iter().all(|test| test.starts_with("large_clusters::")));
    }

    let subjects = fs::read_to_string(paths::repository().join(".ci/subjects")).unwrap();
    for line in subjects.lines().filter(|line| !line.starts_with('#')) {
        let (subject, prefixes) = line.split_once(' ').unwrap();
        assert!(
            subject == "always" || paths::repository().join(subject).exists(),
            "{subject} does not exist"
        );
        for prefix in prefixes.split(' ') {
            let is_exclusive_suite =
                |suite| paths::repository().join(format!("tests/tests/exclusive/{suite}.rs")).exists();
            assert!(
                all.iter().any(|test| test.starts_with(prefix))
                    || prefix.strip_suffix("::").is_some_and(is_exclusive_suite),
                "no ignored test begins with {prefix}"
            );
        }
    }
}

const TIMED_OUT: &str =
    "     Running tests/together/main.rs (target/debug/build/chronik-tests/1/out/together-1)
test suite::slow ... FAILED

---- suite::slow stdout ----

thread 'suite::slow' (7) panicked at tests/src/process.rs:52:5:
timed out after 60s waiting for this condition: a leader is elected
--- log of node 1 ---
test result: FAILED. 3 passed; 1 failed
error: test failed, to rerun pass `-p chronik-tests --test together`
";

#[test]
fn a_failed_test_is_repeated_only_if_every_failure_is_a_timeout() {
    let directory = paths::scratch("timeouts");
    let repeated = |log: &str| {
        let path = directory.path().join("tests.log");
        fs::write(&path, log).unwrap();
        let mut command = Command::new(paths::repository().join(".ci/timeouts"));
        let output = command.stdin(File::open(path).unwrap()).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    };
    assert_eq!(repeated(TIMED_OUT).as_deref(), Some("together suite::slow\n"));
    let assertion = TIMED_OUT.replace("slow", "wrong").replace("timed out after", "assertion failed:");
    for (case, log) in [
        ("an assertion in another test", format!("{TIMED_OUT}{assertion}")),
        (
            "a panic in a server",
            TIMED_OUT.replace("--- log", "thread 'shard' panicked at a.rs:1:1:\n--- log"),
        ),
        ("a crash of a server", TIMED_OUT.replace("--- log", "a child process has crashed: node 1\n--- log")),
        ("a seed", TIMED_OUT.replace("together", "simulation")),
        ("a unit test", TIMED_OUT.replace("tests/together/main.rs", "unittests src/lib.rs")),
        ("a program that crashed", format!("{TIMED_OUT}error: test failed, to rerun pass `--lib`\n")),
        ("a test without output", format!("{TIMED_OUT}test suite::silent ... FAILED\n")),
        ("a failure in another format", TIMED_OUT.replace("test suite::slow ...", "suite::slow ---")),
        ("an error of Cargo", format!("{TIMED_OUT}error: failed to write a file\n")),
        ("no failed test", String::new()),
    ] {
        assert!(repeated(&log).is_none(), "{case}");
    }
}

#[test]
fn a_crash_of_a_child_differs_from_an_ordinary_failure() {
    let directory = paths::scratch("crashes");
    let cases = [
        ("kill -SEGV $$", true),
        ("echo panicked at; exit 101", true),
        ("exit 1", false),
        ("kill -KILL $$", false),
    ];
    for (number, (script, is_crash)) in cases.into_iter().enumerate() {
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(&directory);
        let mut child =
            Process::start("sh", &mut command, &directory.path().join(number.to_string())).unwrap();
        child.wait(Duration::from_secs(20)).unwrap();
        assert_eq!(child.crash().is_some(), is_crash, "{script}");
    }
}

#[test]
fn a_filter_that_matches_no_test_fails() {
    let directory = paths::scratch("filters");
    // Stands in for Cargo's list of tests, which has one test.
    let cargo = directory.path().join("cargo");
    let list = r#"case "$*" in *--exact*known* | *--list | *on_demand_ | *" suite") echo 'suite::known: test' ;; esac"#;
    program::run(
        "install",
        Command::new("sh").args(["-c", r#"echo "$0" >"$1"; chmod +x "$1""#, list]).arg(&cargo),
    );
    let names = |name: &str, text: &str| {
        fs::write(directory.path().join(name), text).unwrap();
        format!("tests/run-ignored --list --only {}", directory.path().join(name).display())
    };
    for (line, is_accepted) in [
        ("tests/require-tests suite known", true),
        ("tests/require-tests suite missing", false),
        ("tests/run-ignored --list suite", true),
        ("tests/run-ignored --list missing", false),
        (&names("known", "suite::known\n"), true),
        (&names("both", "suite::known\nsuite::missing\n"), false),
    ] {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("PATH={}:$PATH {line}", directory.path().display())]);
        let output = command.current_dir(paths::repository()).output().unwrap();
        assert_eq!(output.status.code(), Some(if is_accepted { 0 } else { 2 }), "{line}: {output:?}");
    }
}

/// Stands in for Cargo and the gate's other programs. The README's test command has a timeout, and exits with `STATUS`.
const STAND_IN: &str = r#"#!/bin/sh
echo "$CHRONIK_SERVER$CHRONIK_SEEDS$UPDATE_DOCS|$CHRONIK_TEST_PORTS" >>variables
case "$*" in
'test --workspace --locked --no-fail-fast')
    printf 'test suite::%s has been running for over 60 seconds\n' slow hung
    cat timed-out && exit "$STATUS" ;;
*--only*) echo 'test suite::hung ... ok' ;;
--list) echo suite::slow ;;
esac
"#;

#[test]
fn the_gate_ignores_leftover_variables_and_fails_if_cargo_dies_after_a_timeout() {
    let directory = paths::scratch("whole-gate");
    let prepare = r#"cp -r "$0/.ci" . && mkdir -p bin tests target/clippy && echo "$2" >timed-out &&
        for file in bin/cargo tests/run-ignored .ci/lint-scripts .ci/lint-dependencies; do
            echo "$1" >$file && chmod +x $file
        done"#;
    let mut command = Command::new("sh");
    command.args(["-c", prepare]).arg(paths::repository()).args([STAND_IN, TIMED_OUT]);
    program::run("prepare", command.current_dir(&directory));
    for (status, is_accepted) in [(101, true), (137, false)] {
        let variables = "CHRONIK_SERVER=other CHRONIK_SEEDS=0 UPDATE_DOCS=1 CHRONIK_TEST_PORTS=kept";
        let line = format!("PATH=$PWD/bin:$PATH CARGO_TARGET_DIR=target STATUS={status} {variables} .ci/run");
        let output = Command::new("sh").args(["-c", &line]).current_dir(&directory).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        let unfinished = Vec::from_iter(printed.lines().filter(|line| line.ends_with(" did not finish")));
        assert!(is_accepted || unfinished == ["test suite::hung did not finish"], "{printed}");
        let is_flaky = printed.contains("FLAKY");
        assert_eq!((output.status.success(), is_flaky), (is_accepted, is_accepted), "{output:?}");
    }
    let seen = fs::read_to_string(directory.path().join("variables")).unwrap();
    assert_eq!(BTreeSet::from_iter(seen.lines()), ["|kept"].into());
}

const RELEASED_SOURCE: &str = "
#[derive(Clone)]
pub struct Closed { pub count: u32 }
pub struct Open { pub count: u32, private: u8 }
pub enum Mode { Fast, Slow(u8) }
pub trait Sink { fn put(&self); }
impl Open { pub fn add(&mut self, amount: u32) -> Option<Mode> { None } }
impl Iterator for Open { type Item = i8; fn next(&mut self) -> Option<Self::Item> { None } }
pub trait Marker {}
impl Marker for i16 {}
pub fn check(order: std::cmp::Ordering) -> Result<(), std::io::Error> { Ok(()) }
pub struct Boxed<T = u64>(T);
impl<T> Boxed<T> { pub fn get(&self) {} }
pub enum Code { Low = 1 }
pub use inner::Twice;
pub mod inner { pub struct Twice; }
";

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn the_check_of_exports_fails_on_exactly_the_changes_that_break_a_program() {
    let directory = paths::scratch("exports");
    let check = |source: &str, first_argument: &str| {
        fs::write(directory.path().join("library.rs"), source).unwrap();
        let flags = "library.rs --crate-type lib --edition 2024 --out-dir doc -Zunstable-options --output-format json \
                     --document-hidden-items --document-private-items";
        let mut rustdoc = Command::new("rustdoc");
        program::run(
            "rustdoc",
            rustdoc.args(flags.split(' ')).env("RUSTC_BOOTSTRAP", "1").current_dir(&directory),
        );
        let mut shapes = Command::new("python3");
        shapes
            .arg("-B")
            .arg(paths::repository().join("tests/exports/shapes.py"))
            .args([first_argument, "doc"]);
        let output = shapes.current_dir(&directory).output().unwrap();
        assert!(output.stderr.is_empty(), "{output:?}");
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    };
    fs::write(directory.path().join("released.txt"), check(RELEASED_SOURCE, "--print").1).unwrap();
    for (old, new, problem) in [
        ("amount: u32", "amount: u64", Some("library::Open::add has changed")),
        ("Option<Mode>", "Option<Closed>", Some("library::Open::add has changed")),
        ("Fast,", "Fast, #[doc(hidden)] Idle,", Some("library::Mode has changed")),
        ("Slow(u8)", "Slow(u8, u8)", Some("library::Mode::Slow has changed")),
        ("count: u32 }", "count: u32, extra: u8 }", Some("library::Closed has changed")),
        ("pub count: u32,", "pub count: i32,", Some("library::Open.count has changed")),
        ("#[derive(Clone)]", "", Some("library::Closed has changed")),
        ("private: u8", "private: std::rc::Rc<u8>", Some("library::Open has changed")),
        ("fn put(&self);", "fn put(&self); fn end(&self);", Some("library::Sink has changed")),
        ("pub fn add", "fn add", Some("library::Open::add is released, but no longer exported")),
        ("pub trait Sink", "pub fn more() {} pub trait Sink", Some("library::more is new")),
        ("pub trait Sink", "#[doc(hidden)] pub fn more() {} pub trait Sink", None),
        ("io::Error", "fmt::Error", Some("library::check has changed")),
        ("cmp::Ordering", "sync::atomic::Ordering", Some("library::check has changed")),
        ("Item = i8", "Item = i64", Some("library::Open has changed")),
        ("impl Marker for i16 {}", "", Some("library::Marker has changed")),
        ("<T = u64>", "<T>", Some("library::Boxed has changed")),
        ("impl<T> Boxed", "impl<T: Copy> Boxed", Some("library::Boxed::get has changed")),
        ("impl<T> Boxed<T>", "impl Boxed<u8>", Some("library::Boxed::get has changed")),
        ("Low = 1", "Low = 2", Some("library::Code::Low has changed")),
        ("pub mod inner", "mod inner", Some("library::inner::Twice is released, but no longer exported")),
        ("pub mod inner", "pub use inner::Twice as Again; pub mod inner", Some("library::Again is new")),
        ("pub mod inner", "pub use std::fs::File; pub mod inner", Some("library::File is new")),
        ("amount: u32", "renamed: u32", None),
        ("private: u8", "private: u16, other: u8", None),
        ("pub enum Mode", "pub type Mode = Speed; #[doc(hidden)] pub enum Speed", None),
    ] {
        assert!(RELEASED_SOURCE.contains(old));
        let (has_passed, output) = check(&RELEASED_SOURCE.replace(old, new), "released.txt");
        assert!(
            has_passed == problem.is_none() && output.contains(problem.unwrap_or(" 0 problem")),
            "{new}: {output}"
        );
    }
}
