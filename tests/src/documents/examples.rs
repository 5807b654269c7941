//! Compares the output that a page shows with the real one. An example is a `text` block that begins with
//! `$ chronik-server ARGUMENTS`. Numbers, units, ids and the order of the lines may differ between runs.

use std::ops::Range;

use super::Page;
use crate::paths;

/// Length from which a word is taken for an id or a path.
const ID_LENGTH_MIN: usize = 22;

fn stable_words(line: &str) -> Vec<&str> {
    let is_unit = |word: &str| ["B", "KiB", "MiB", "ms", "s"].contains(&word.trim_end_matches("/s"));
    let is_stable =
        |word: &&str| word.len() < ID_LENGTH_MIN && !word.contains(char::is_numeric) && !is_unit(word);
    line.split([' ', ',', ':']).filter(|word| !word.is_empty()).filter(is_stable).collect()
}

impl Page {
    fn example(&self, arguments: &str) -> Range<usize> {
        let opening = format!("```text\n$ chronik-server {arguments}\n");
        let start =
            self.text.find(&opening).unwrap_or_else(|| panic!("{} has no example of {arguments}", self.path));
        let start = start + opening.len();
        start..start + self.text[start..].find("```").expect("the block ends")
    }

    /// Returns whether `output` has every line that the page shows for a command. With `UPDATE_DOCS`, writes it to the page.
    ///
    /// # Panics
    /// If the page has no example of that command.
    pub fn shows_output(&mut self, arguments: &str, output: &str) -> bool {
        let example = self.example(arguments);
        if std::env::var_os("UPDATE_DOCS").is_some() {
            self.text.replace_range(example, output);
            std::fs::write(paths::repository().join(&self.path), &self.text)
                .expect("the page can be written");
            return true;
        }
        let real = Vec::from_iter(output.lines().map(stable_words));
        !example.is_empty() && self.text[example].lines().all(|line| real.contains(&stable_words(line)))
    }
}
