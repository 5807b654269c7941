//! The selection of ignored tests in `.ci/run`: it runs what a change concerns, and a rotating share of the rest.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::Command;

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

    let changed = ["core/mirror/src/lib.rs", "tests/tests/together/web_console/browser.rs", "README.md"];
    let concerned =
        all.iter().filter(|test| test.starts_with("mirror_") || test.starts_with("web_console::"));
    assert_eq!(select(&all, 1_003, &changed), selections[0].iter().chain(concerned).cloned().collect());

    let subjects = fs::read_to_string(paths::repository().join(".ci/subjects")).unwrap();
    for line in subjects.lines().filter(|line| !line.starts_with('#')) {
        let (subject, prefixes) = line.split_once(' ').unwrap();
        assert!(
            subject == "always" || paths::repository().join(subject).exists(),
            "{subject} does not exist"
        );
        for prefix in prefixes.split(' ') {
            assert!(all.iter().any(|test| test.starts_with(prefix)), "no ignored test begins with {prefix}");
        }
    }
}
