//! Locations of the files that tests read and write. A location never changes once it is set.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The parent of this process's scratch directories. Set only if they are kept separate from those of other
/// processes.
static PROCESS_SCRATCH: OnceLock<PathBuf> = OnceLock::new();

/// Root of the repository.
#[must_use]
pub fn repository() -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests.parent().expect("tests/ is in the repository").to_path_buf()
}

/// Returns the directory that caches client toolchains and libraries between runs. Git ignores it.
#[must_use]
pub fn clients_directory() -> PathBuf {
    let directory =
        std::env::var_os("CHRONIK_CLIENTS_DIR").map_or_else(|| repository().join(".clients"), PathBuf::from);
    ensure_directory(directory)
}

/// Returns the source directory of the client programs written in `language`.
#[must_use]
pub fn client_source(language: &str) -> PathBuf {
    repository().join("tests/clients").join(language)
}

/// Returns the build directory of this binary's profile, such as `target/debug`.
#[must_use]
pub fn profile_directory() -> PathBuf {
    let executable = executable();
    let directory = profile_of_test_binary(&executable).or(executable.parent());
    directory.expect("a binary is in a directory").to_path_buf()
}

/// Returns whether Cargo has built this binary as a test, and not as a program.
#[must_use]
pub fn is_test_binary() -> bool {
    profile_of_test_binary(&executable()).is_some()
}

fn executable() -> PathBuf {
    std::env::current_exe().expect("the test knows its own path")
}

/// Cargo puts a program into `PROFILE`, and a test into `PROFILE/build/PACKAGE/HASH/out`.
fn profile_of_test_binary(executable: &Path) -> Option<&Path> {
    let build = executable.ancestors().nth(4)?;
    build
        .parent()
        .filter(|_| build.ends_with("build") && executable.parent().is_some_and(|out| out.ends_with("out")))
}

/// Creates an empty directory for one test, which is removed when dropped. It is under the target directory
/// because `/tmp` may be a tmpfs, which does not support direct I/O.
#[must_use]
pub fn scratch(name: &str) -> tempfile::TempDir {
    let parent = ensure_directory(PROCESS_SCRATCH.get().cloned().unwrap_or_else(shared_scratch));
    tempfile::Builder::new()
        .prefix(&format!("{name}-"))
        .tempdir_in(parent)
        .expect("a scratch directory can be created")
}

/// Puts all later scratch directories of this process under a directory called `name`, and returns its path.
/// A program that does not unwind on panic runs no destructors, and can remove this one directory instead.
#[must_use]
pub fn set_process_scratch(name: &str) -> &'static Path {
    PROCESS_SCRATCH.get_or_init(|| shared_scratch().join(name))
}

fn shared_scratch() -> PathBuf {
    profile_directory().parent().expect("a profile is in the target directory").join("scratch")
}

fn ensure_directory(directory: PathBuf) -> PathBuf {
    std::fs::create_dir_all(&directory)
        .unwrap_or_else(|error| panic!("cannot create {}: {error}", directory.display()));
    directory
}
