//! Parses the manual for tests: every Markdown page of the repository, with its links, headings, shell blocks
//! and tables.
//!
//! A table generated from the code is placed between `<!-- table: NAME -->` and `<!-- end -->`.
//! [`Page::assert_table`] compares it with the code, or rewrites it if `UPDATE_DOCS=1` is set in the environment.

use std::fs;
use std::path::{Path, PathBuf};

use crate::paths;

mod examples;
pub mod tables;

/// Directories that contain none of our pages.
const SKIPPED_DIRECTORIES: [&str; 3] = ["target", "node_modules", "chronik-data"];

/// A page of the manual.
#[derive(Debug, Clone)]
pub struct Page {
    /// The page's path, relative to the repository root.
    pub path: String,
    /// The page's Markdown text.
    pub text: String,
}

/// Reads every Markdown page of the repository.
#[must_use]
pub fn pages() -> Vec<Page> {
    let mut found = Vec::new();
    collect_files(&paths::repository(), "md", &mut found);
    found.iter().map(|path| Page::read(path)).collect()
}

/// Collects the files under `directory` that have the extension `wanted_extension`, in sorted order. Skips hidden
/// directories.
pub fn collect_files(directory: &Path, wanted_extension: &str, found: &mut Vec<PathBuf>) {
    let entries = fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("a readable directory").path()).collect();
    paths.sort();
    for path in paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            if !name.starts_with('.') && !SKIPPED_DIRECTORIES.contains(&name.as_str()) {
                collect_files(&path, wanted_extension, found);
            }
        } else if path.extension().is_some_and(|extension| extension == wanted_extension) {
            found.push(path);
        }
    }
}

impl Page {
    fn read(path: &Path) -> Self {
        let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let path = path.strip_prefix(paths::repository()).expect("a page of the repository");
        Self { path: path.to_string_lossy().into_owned(), text }
    }

    /// Reads the page at `path`, relative to the repository root.
    #[must_use]
    pub fn load(path: &str) -> Self {
        Self::read(&paths::repository().join(path))
    }

    /// Returns the lines outside code blocks, each with its line number.
    fn prose_lines(&self) -> impl Iterator<Item = (usize, &str)> {
        let mut in_code = false;
        (1..).zip(self.text.lines()).filter(move |(_, line)| {
            let is_fence = line.trim_start().starts_with("```");
            in_code ^= is_fence;
            !in_code && !is_fence
        })
    }

    /// Returns the contents of the code blocks in `language`.
    #[must_use]
    pub fn blocks(&self, language: &str) -> Vec<&str> {
        let fence = format!("```{language}\n");
        self.text.split(&fence).skip(1).filter_map(|rest| rest.split("```").next()).collect()
    }

    /// Returns the commands of each shell block, with comments removed and continuation lines joined.
    #[must_use]
    pub fn commands(&self) -> Vec<Vec<String>> {
        let commands = |block: &&str| {
            let joined = block.replace("\\\n", " ");
            let lines = joined.lines().filter(|line| !line.trim_start().starts_with('#'));
            let lines = lines.map(|line| line.split(" #").next().unwrap_or_default().trim().to_owned());
            lines.filter(|line| !line.is_empty()).collect()
        };
        self.blocks("sh").iter().map(commands).collect()
    }

    /// Returns the link targets, each with its line number.
    #[must_use]
    pub fn links(&self) -> Vec<(usize, String)> {
        let mut links = Vec::new();
        for (number, line) in self.prose_lines() {
            // After splitting at backticks, every second piece is inline code, which is skipped.
            let text: String = line.split('`').step_by(2).collect::<Vec<_>>().join("`");
            let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            links.extend(targets.map(|target| (number, target.to_owned())));
        }
        links
    }

    /// Returns the anchors of the headings.
    #[must_use]
    pub fn anchors(&self) -> Vec<String> {
        let headings = self.prose_lines().filter_map(|(_, line)| {
            line.starts_with('#').then(|| line.trim_start_matches('#').strip_prefix(' ')).flatten()
        });
        let is_anchor_char = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
        headings
            .map(|text| {
                text.to_lowercase().chars().filter(is_anchor_char).collect::<String>().replace(' ', "-")
            })
            .collect()
    }

    /// Returns the cells of the first table after the line that starts with `line`, without the header row.
    #[must_use]
    pub fn rows_after(&self, line: &str) -> Vec<Vec<String>> {
        let below = self
            .text
            .lines()
            .skip_while(|text| !text.starts_with(line))
            .skip_while(|text| !text.starts_with('|'));
        let rows = below.take_while(|text| text.starts_with('|')).skip(2);
        rows.map(|row| row.trim_matches('|').split(" | ").map(|cell| cell.trim().to_owned()).collect())
            .collect()
    }

    /// Asserts that the generated table `name` equals `table`, or rewrites it if `UPDATE_DOCS` is set.
    pub fn assert_table(&mut self, name: &str, table: &str) {
        let (begin, end) = (format!("<!-- table: {name} -->\n"), "<!-- end -->");
        let start = self.text.find(&begin).unwrap_or_else(|| panic!("{} has no table {name}", self.path))
            + begin.len();
        let length = self.text[start..].find(end).expect("the table has an end marker");
        if self.text[start..start + length] == *table {
            return;
        }
        if std::env::var_os("UPDATE_DOCS").is_none() {
            let stale = self.text[start..start + length]
                .lines()
                .find(|line| !table.contains(line))
                .unwrap_or("(nothing)");
            let missing = table.lines().find(|line| !self.text.contains(line)).unwrap_or("(nothing)");
            panic!(
                "the table {name} in {} does not match the code.\nstale:   {stale}\nmissing: {missing}\nRun \
                 `UPDATE_DOCS=1 cargo test -p chronik-tests --test together documents` to update it.",
                self.path
            );
        }
        self.text.replace_range(start..start + length, table);
        fs::write(paths::repository().join(&self.path), &self.text).expect("the page can be written");
    }
}

/// Splits a shell command into words and removes the quotes. Performs no expansions.
#[must_use]
pub fn split_shell_words(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    let (mut word, mut quote) = (None::<String>, None);
    for c in command.chars() {
        match (c, quote) {
            (_, Some(open)) if c == open => quote = None,
            ('\'' | '"', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (' ', None) => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}
