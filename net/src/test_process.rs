//! Runs a unit test alone in a child process. A test needs that if it changes the whole process, or if it closes a listening
//! socket: a child that another test spawns holds a copy of every socket until it calls exec.

use std::process::Command;

const CHILD: &str = "CHRONIK_TEST_ISOLATED_CHILD";

/// Returns `true` in the child. Otherwise runs the calling test in a child, asserts that it passes, and returns `false`.
pub(crate) fn in_child() -> bool {
    if std::env::var_os(CHILD).is_some() {
        return true;
    }
    let test = std::thread::current().name().expect("the thread of a test has its name").to_owned();
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--exact", &test, "--nocapture"]).env(CHILD, "1").output().unwrap();
    let [printed, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}{errors}");
    false
}
