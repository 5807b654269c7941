//! Writes the results of a run into a section of `bench/docs/results.md`.
//!
//! A section lies between the lines `<!-- NAME -->` and `<!-- end -->`. The text outside it is never changed.

use super::table::Table;
use crate::broker::server_binary;
use crate::paths;
use crate::program::run;
use std::path::PathBuf;
use std::process::Command;

const END: &str = "<!-- end -->";

fn path() -> PathBuf {
    paths::repository().join("bench/docs/results.md")
}

fn read() -> Result<String, String> {
    std::fs::read_to_string(path()).map_err(|error| format!("cannot read {}: {error}", path().display()))
}

/// Checks that the results can be published, so that a long run does not fail at its end.
///
/// # Errors
/// If the page has no section of this name, or the server is not the build of a commit.
pub fn check(section: &str) -> Result<(), String> {
    replace(&read()?, section, "")?;
    server_commit().map(drop)
}

fn server_commit() -> Result<String, String> {
    let version = run("chronik-server version", Command::new(server_binary()).arg("version"));
    commit_in(&version).map(str::to_owned)
}

/// Returns the commit in the output of `chronik-server version`.
fn commit_in(version: &str) -> Result<&str, String> {
    let commit = version.lines().find_map(|line| line.strip_prefix("commit: ")).unwrap_or("missing");
    match commit.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        true => Ok(commit),
        false => {
            Err(format!("--publish needs the build of a commit, but the server's commit is \"{commit}\""))
        }
    }
}

/// Replaces a section with the tables and the chart of a run, and names the run's commit and arguments.
///
/// # Errors
/// If the section is missing, or a file cannot be written.
pub fn publish(section: &str, arguments: &[String], table: &Table) -> Result<(), String> {
    let write = |path: PathBuf, text| {
        std::fs::write(&path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
    };
    let commit = server_commit()?;
    let mut text = format!(
        "Commit {commit}, `bench/compare {}`\n\n{}",
        arguments.join(" "),
        table.markdown_for_manual()
    );
    if let Some(svg) = table.chart.svg() {
        let (file, title) = (format!("{section}.svg"), table.chart.subject.title);
        write(path().with_file_name(&file), svg)?;
        text += &format!("\n![{title}]({file})\n");
    }
    write(path(), replace(&read()?, section, &text)?)
}

fn replace(page: &str, section: &str, text: &str) -> Result<String, String> {
    let start = format!("<!-- {section} -->");
    let missing = || format!("bench/docs/results.md has no such section: add the lines {start} and {END}");
    let (before, rest) = page.split_once(&start).ok_or_else(missing)?;
    let (_, after) = rest.split_once(END).filter(|(old, _)| !old.contains("<!--")).ok_or_else(missing)?;
    Ok(format!("{before}{start}\n\n{text}\n{END}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_build_of_a_commit_is_published() {
        let version = |commit| format!("chronik-server 0.2.0\ncommit: {commit}\nformat levels");
        assert_eq!(commit_in(&version("af2970e0")), Ok("af2970e0"));
        for commit in ["not recorded (test build)", "af2970e0 with local changes", "unknown"] {
            assert!(commit_in(&version(commit)).is_err_and(|error| error.contains(commit)));
        }
        assert!(commit_in("chronik-server 0.1.0").is_err());
    }

    #[test]
    fn only_the_named_section_is_replaced() {
        let page = "<!-- open -->\n<!-- a -->\nold\n<!-- end -->\ntext\n<!-- b -->\n<!-- end -->\n";
        assert_eq!(replace(page, "a", "new\n"), Ok(page.replace("old", "\nnew\n")));
        for section in ["c", "open", "end"] {
            assert!(replace(page, section, "").is_err(), "{section}");
        }
    }
}
