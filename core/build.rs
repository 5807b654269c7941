//! Passes the commit that is being built to `chronik-server version`.
//!
//! Debug builds do not record it, because every commit would then recompile this crate and its tests.

use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn checked_out_commit() -> Option<String> {
    // Fails if these sources were only unpacked inside some other repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    // HEAD changes with the branch, its reflog with every commit.
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        if std::path::Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=GIT_COMMIT");
    let given = std::env::var("GIT_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.unwrap_or_else(|| match std::env::var("PROFILE").as_deref() {
        Ok("debug") => "not recorded (debug build)".to_owned(),
        _ => checked_out_commit().unwrap_or_else(|| "unknown (not built from a Git checkout)".to_owned()),
    });
    println!("cargo::rustc-env=BUILD_COMMIT={commit}");
}
