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

/// Checks that the page has a section, so that a long run does not fail at its end.
///
/// # Errors
/// If it has none of this name.
pub fn check(section: &str) -> Result<(), String> {
    replace(&read()?, section, "").map(drop)
}

/// Replaces a section with the tables and the chart of a run, and names the run's commit and arguments.
///
/// # Errors
/// If the section is missing, or a file cannot be written.
pub fn publish(section: &str, arguments: &[String], table: &Table) -> Result<(), String> {
    let write = |path: PathBuf, text| {
        std::fs::write(&path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
    };
    let version = run("chronik-server version", Command::new(server_binary()).arg("version"));
    let commit = version.split_whitespace().skip_while(|word| !word.contains("commit")).nth(1);
    let commit = commit.ok_or("chronik-server version names no commit")?;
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
    fn only_the_named_section_is_replaced() {
        let page = "<!-- open -->\n<!-- a -->\nold\n<!-- end -->\ntext\n<!-- b -->\n<!-- end -->\n";
        assert_eq!(replace(page, "a", "new\n"), Ok(page.replace("old", "\nnew\n")));
        for section in ["c", "open", "end"] {
            assert!(replace(page, section, "").is_err(), "{section}");
        }
    }
}
