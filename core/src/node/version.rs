//! The output of `chronik-server version`: the commit that the program was built from, and the format levels
//! (versions of the peer protocol and of each stored format) that it can read.
//!
//! The first line is the program's name and version number, as for `--version`.

use std::fmt::Write as _;

use chronik_net::peer::handshake;
use chronik_wal::levels::FORMAT_LEVELS;
use chronik_wal::recovery::MARK_LEVEL;
use chronik_wal::shared_wal;

use crate::metadata::{command, image};

/// Returns the name, the lowest level and the highest level of each format.
fn levels() -> impl Iterator<Item = (&'static str, u32, u32)> {
    let peers = ("peer protocol", handshake::VERSION_MIN.into(), handshake::VERSION_MAX.into());
    let metadata = [("metadata record", command::FORMAT_VERSION), ("metadata image", image::IMAGE_VERSION)];
    let stored = FORMAT_LEVELS
        .into_iter()
        .chain(metadata)
        .chain([("WAL mark", MARK_LEVEL.into()), ("shared WAL", shared_wal::LEVEL)]);
    std::iter::once(peers).chain(stored.map(|(name, highest)| (name, 1, highest)))
}

/// Returns the lines that `chronik-server version` prints.
#[must_use]
pub fn text() -> String {
    let (version, commit) = (env!("CARGO_PKG_VERSION"), env!("BUILD_COMMIT"));
    let mut text =
        format!("chronik-server {version}\ncommit: {commit}\nformat levels that this build reads:\n");
    for (name, lowest, highest) in levels() {
        let range = if lowest == highest { highest.to_string() } else { format!("{lowest} to {highest}") };
        writeln!(text, "  {name:<19}{range}").expect("writing to a string succeeds");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = include_str!("../../docs/upgrade.md");

    #[test]
    fn the_last_version_on_the_page_is_this_one_and_has_these_levels() {
        let header = PAGE.lines().find(|line| line.starts_with("| format | 0.1.0 |")).unwrap();
        assert!(header.ends_with(concat!("| ", env!("CARGO_PKG_VERSION"), " |")), "{header}");
        let listed = rows("## Versions").into_iter().map(|row| (row[0], row[row.len() - 2].parse().unwrap()));
        let levels = levels().map(|(name, _, highest)| (name, highest));
        assert_eq!(Vec::from_iter(listed), Vec::from_iter(levels), "a new level needs a new version");
    }

    /// Returns the rows of the first table after `heading`, as trimmed cells.
    fn rows(heading: &str) -> Vec<Vec<&str>> {
        let lines = PAGE.split_once(heading).unwrap().1.lines().skip_while(|line| !line.starts_with('|'));
        let rows = lines.take_while(|line| line.starts_with('|')).skip(2);
        rows.map(|row| row.split('|').skip(1).map(str::trim).collect()).collect()
    }

    #[test]
    fn the_upgrade_page_lists_exactly_the_levels_of_this_build() {
        let peers = rows("### Peer protocol").into_iter().map(|row| ("peer protocol", row[0]));
        let mut name = "";
        let stored = rows("### Stored formats").into_iter().map(|row| {
            if !row[0].is_empty() {
                name = row[0].split(" (").next().unwrap();
            }
            (name, row[1])
        });
        let mut listed: Vec<(&str, u32)> =
            peers.chain(stored).map(|(name, level)| (name, level.parse().unwrap())).collect();
        let mut supported: Vec<(&str, u32)> =
            levels().flat_map(|(name, lowest, highest)| (lowest..=highest).map(move |n| (name, n))).collect();
        listed.sort_unstable();
        supported.sort_unstable();
        assert_eq!(listed, supported);
    }

    #[test]
    fn the_first_line_is_the_version_and_the_levels_follow() {
        let text = text();
        assert!(
            text.starts_with(concat!("chronik-server ", env!("CARGO_PKG_VERSION"), "\ncommit: ")),
            "{text}"
        );
        assert!(text.contains("\n  WAL segment        1 to ") && text.contains("\n  segment index      1\n"));
    }
}
