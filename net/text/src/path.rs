//! Expands `~` in user-supplied paths. A shell expands `~` only at the start of a word, so it does not expand
//! `--file=~/x`. In a configuration file, nothing else expands it at all.

use std::path::{Path, PathBuf};

/// Replaces a leading `~` with the home directory. If a path that begins with a literal `~` exists, the `~`
/// is not expanded. This is because older versions created a directory named `~` when the data directory
/// began with `~`.
#[must_use]
pub fn expand_home(path: impl AsRef<Path>) -> PathBuf {
    expand(path.as_ref(), std::env::home_dir().as_deref())
}

fn expand(path: &Path, home: Option<&Path>) -> PathBuf {
    match (path.strip_prefix("~"), home) {
        (Ok(rest), Some(home)) if !path.exists() => home.components().chain(rest.components()).collect(),
        _ => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leading_tilde_component_is_the_home_directory() {
        for (input, expected) in [
            ("~", "/home/me"),
            ("~/certs/ca.pem", "/home/me/certs/ca.pem"),
            ("~other/ca.pem", "~other/ca.pem"),
            ("certs/~/ca.pem", "certs/~/ca.pem"),
            ("/~/ca.pem", "/~/ca.pem"),
        ] {
            assert_eq!(expand(Path::new(input), Some(Path::new("/home/me"))), Path::new(expected));
        }
        assert_eq!(expand(Path::new("~/ca.pem"), None), Path::new("~/ca.pem"));
    }
}
