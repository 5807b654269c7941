//! Passes the commit that is being built to `chronik-server version`.
//!
//! Recording another commit recompiles this crate and repeats the link-time optimisation. So debug builds record none,
//! and `release` records it only when a source has changed. `dist` always has the current commit.

use std::collections::BTreeSet;
use std::env;
use std::path::Path;
use std::process::Command;

/// The sources and manifests of the server, as pathspecs relative to this directory.
const SOURCES: [&str; 6] =
    ["*src/*", "../net/*src/*", "../raft/src/*", "../wal/*src/*", "../*Cargo.toml", "../Cargo.lock"];

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn checked_out_commit() -> Option<String> {
    // Fails if these sources were only unpacked inside some other repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    let files = git(&[&["ls-files", "--"], &SOURCES[..]].concat())?;
    let mut watched: BTreeSet<String> = files.lines().map(str::to_owned).collect();
    // Cargo names the profile only in the output path, as the parent of its directory `build`.
    let output = env::var_os("OUT_DIR")?;
    if Path::new(&output).ancestors().find(|path| path.ends_with("build"))?.ends_with("dist/build") {
        // HEAD changes with the branch, its reflog with every commit.
        watched.extend([
            git(&["rev-parse", "--git-path", "HEAD"])?,
            git(&["rev-parse", "--git-path", "logs/HEAD"])?,
        ]);
    }
    for path in watched.iter().filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }
    let commit = git(&["rev-parse", "--short=12", "HEAD"])?;
    let is_unchanged = git(&[&["diff", "--quiet", "HEAD", "--"], &SOURCES[..]].concat()).is_some();
    Some(if is_unchanged { commit } else { format!("{commit} with local changes") })
}

fn main() {
    println!("cargo::rerun-if-env-changed=GIT_COMMIT");
    let commit_from_env = env::var("GIT_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = commit_from_env.unwrap_or_else(|| match env::var("PROFILE").as_deref() {
        Ok("debug") => "not recorded (debug build)".to_owned(),
        _ => checked_out_commit().unwrap_or_else(|| "unknown (not built from a Git checkout)".to_owned()),
    });
    println!("cargo::rustc-env=BUILD_COMMIT={commit}");
}
