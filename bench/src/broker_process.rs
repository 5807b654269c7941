//! Reads the version of a local broker and the file system of its data from `/proc`. A value that cannot be
//! determined is omitted, never guessed.
//!
//! Apache Kafka's version is taken from the names of its jars. For a broker that is not a Java program, this
//! module runs the broker's executable a second time, for at most [`VERSION_TIMEOUT`], with arguments that do
//! not start a server. This happens after the measurement, so it does not affect the results.

use std::fs;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use wait_timeout::ChildExt;

use crate::mounts::file_system_of;

/// Maximum time that a broker's executable may take to print its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum length of a version line in characters. Longer lines are not treated as a version.
const VERSION_CHARS_MAX: usize = 120;
/// Number of standard streams. The search for a data file skips these descriptors, because a server log that
/// is redirected to one of them does not show where the data is stored.
const STANDARD_STREAMS: u32 = 3;

/// Information about a broker process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerProcess {
    /// Name and version of the broker, such as `chronik-server 0.1.0` or `Apache Kafka 4.3.1`.
    pub version: Option<String>,
    /// Type of the file system that holds the broker's data, such as `ext4`.
    pub file_system: Option<String>,
}

impl BrokerProcess {
    /// Reads the information about process `pid`.
    pub fn read(pid: u32) -> Self {
        let proc_path = |name: &str| PathBuf::from(format!("/proc/{pid}/{name}"));
        let command_line = arguments(&fs::read(proc_path("cmdline")).unwrap_or_default());
        let descriptors = open_files(&proc_path("fd"));
        let is_java = fs::read_link(proc_path("exe")).is_ok_and(|path| path.ends_with("java"));
        let version = match is_java {
            true => {
                let paths = descriptors.iter().filter_map(|(_, path)| path.to_str());
                kafka_version(command_line.iter().flat_map(|text| text.split(':')).chain(paths))
            }
            false => version_of_executable(&proc_path("exe")),
        };
        let directory =
            data_directory(&command_line).and_then(|path| absolute_path(&proc_path("cwd"), Path::new(path)));
        // The process may have its own mount namespace, so its paths are resolved against its own mounts.
        let mounts = fs::read_to_string(proc_path("mountinfo")).unwrap_or_default();
        let file_system =
            data_file(&descriptors, directory.as_deref()).and_then(|path| file_system_of(&mounts, path));
        Self { version, file_system }
    }
}

fn arguments(command_line: &[u8]) -> Vec<String> {
    let parts = command_line.split(|byte| *byte == 0).filter(|part| !part.is_empty());
    parts.map(|part| String::from_utf8_lossy(part).into_owned()).collect()
}

fn open_files(directory: &Path) -> Vec<(u32, PathBuf)> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    let link = |entry: fs::DirEntry| {
        Some((entry.file_name().to_str()?.parse().ok()?, fs::read_link(entry.path()).ok()?))
    };
    let mut files: Vec<_> = entries.flatten().filter_map(link).collect();
    files.sort();
    files
}

fn absolute_path(working_directory_link: &Path, path: &Path) -> Option<PathBuf> {
    // Joining an absolute path gives that path.
    Some(fs::read_link(working_directory_link).ok()?.join(path))
}

/// Returns the value of `--data-dir`, a flag of chronik and some other brokers.
fn data_directory(command_line: &[String]) -> Option<&str> {
    let mut rest = command_line.iter();
    while let Some(argument) = rest.next() {
        match argument.strip_prefix("--data-dir") {
            Some("") => return rest.next().map(String::as_str),
            Some(value) if value.starts_with('=') => return Some(&value[1..]),
            _ => {}
        }
    }
    None
}

/// Picks an open file that holds the broker's data. Prefers a file in the data directory, then a file named
/// like a segment, then any other `.log` or `.wal` file.
fn data_file<'a>(descriptors: &'a [(u32, PathBuf)], data_directory: Option<&Path>) -> Option<&'a Path> {
    let files =
        || descriptors.iter().filter(|(number, _)| *number >= STANDARD_STREAMS).map(|(_, path)| &**path);
    let in_directory = |path: &&Path| data_directory.is_some_and(|directory| path.starts_with(directory));
    let has_data_extension = |path: &&Path| {
        let file_extension = path.extension().and_then(|file_extension| file_extension.to_str());
        path.is_absolute() && matches!(file_extension, Some("log" | "wal"))
    };
    let is_segment_file = |path: &&Path| {
        let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        has_data_extension(path) && stem.len() == 20 && stem.bytes().all(|byte| byte.is_ascii_digit())
    };
    files()
        .find(in_directory)
        .or_else(|| files().find(is_segment_file))
        .or_else(|| files().find(has_data_extension))
}

/// Extracts Apache Kafka's version from the names of its jars: `kafka_2.13-4.3.1.jar` (which includes the
/// Scala version) or `kafka-server-4.3.1.jar`.
fn kafka_version<'a>(paths: impl Iterator<Item = &'a str>) -> Option<String> {
    let version = |path: &'a str| {
        let name = path.rsplit('/').next()?.strip_suffix(".jar")?;
        let version = match name.strip_prefix("kafka_") {
            Some(rest) => rest.split_once('-')?.1,
            None => name.strip_prefix("kafka-server-")?,
        };
        let is_version = version.starts_with(|first: char| first.is_ascii_digit());
        (is_version && !version.ends_with("-test") && !version.ends_with("-sources")).then_some(version)
    };
    paths.filter_map(version).next().map(|version| format!("Apache Kafka {version}"))
}

fn version_of_executable(executable: &Path) -> Option<String> {
    match run_for_output(executable, "--version")? {
        Output { success: true, output, .. } => version_line(&output),
        // chronik-server has a `version` subcommand instead of the flag. Try the subcommand only on programs
        // that have subcommands, because other programs might treat the word `version` as a file name.
        Output { errors, .. } if has_subcommands(&errors) => {
            let response = run_for_output(executable, "version")?;
            version_line(&response.output).filter(|_| response.success)
        }
        Output { .. } => None,
    }
}

struct Output {
    success: bool,
    output: String,
    errors: String,
}

/// Runs an executable with one argument, empty standard input and a timeout.
fn run_for_output(executable: &Path, argument: &str) -> Option<Output> {
    let mut command = Command::new(executable);
    command.arg0("chronik-server").arg(argument).current_dir("/");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().ok()?;
    let Ok(Some(status)) = child.wait_timeout(VERSION_TIMEOUT) else {
        // The process may already have exited, in which case there is nothing to kill.
        let _ = child.kill();
        let _ = child.wait();
        return None;
    };
    let (mut output, mut errors) = (String::new(), String::new());
    child.stdout.take()?.take(4096).read_to_string(&mut output).ok()?;
    child.stderr.take()?.take(4096).read_to_string(&mut errors).ok()?;
    Some(Output { success: status.success(), output, errors })
}

/// Returns whether the error message about `--version` comes from a program that has subcommands.
fn has_subcommands(errors: &str) -> bool {
    errors.contains("unexpected argument '--version'") && errors.contains("COMMAND")
}

/// Returns the first line of `output` if it looks like a version.
fn version_line(output: &str) -> Option<String> {
    let line = output.lines().map(str::trim).find(|line| !line.is_empty())?;
    let is_version_line =
        line.chars().count() <= VERSION_CHARS_MAX && line.contains(|c: char| c.is_ascii_digit());
    is_version_line.then(|| line.to_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn split_arguments(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    fn open(files: &[(u32, &str)]) -> Vec<(u32, PathBuf)> {
        files.iter().map(|(number, path)| (*number, PathBuf::from(path))).collect()
    }

    #[test]
    fn reads_kafka_version_from_jar_names() {
        let version = |paths: &[&str]| kafka_version(paths.iter().copied());
        let old = ["/l/kafka-clients-4.3.1.jar", "/l/kafka_2.13-3.9.0.jar"];
        assert_eq!(version(&old).as_deref(), Some("Apache Kafka 3.9.0"));
        let new = ["/l/kafka-server-common-4.3.1.jar", "/l/kafka-server-4.3.1.jar"];
        assert_eq!(version(&new).as_deref(), Some("Apache Kafka 4.3.1"));
        assert_eq!(version(&["/l/kafka_2.13-4.3.1-test.jar", "/l/*", "-Xmx1g"]), None);
    }

    #[test]
    fn reads_data_directory_from_command_line() {
        assert_eq!(data_directory(&split_arguments("x start --data-dir /d -v")), Some("/d"));
        assert_eq!(data_directory(&split_arguments("x --data-dir=d")), Some("d"));
        assert_eq!(data_directory(&split_arguments("x --data-directory d")), None);
        assert_eq!(data_directory(&split_arguments("x --data-dir")), None);
    }

    #[test]
    fn prefers_data_files_to_server_logs() {
        let segment = "/k/t-0/00000000000000000000.log";
        let files = open(&[(1, "/var/broker.log"), (7, "/k/server.log"), (9, segment), (11, "/d/1/x")]);
        assert_eq!(data_file(&files, None), Some(Path::new(segment)));
        assert_eq!(data_file(&files, Some(Path::new("/d"))), Some(Path::new("/d/1/x")));
        assert_eq!(data_file(&files, Some(Path::new("/e"))), Some(Path::new(segment)));
        let other = open(&[(2, "/var/broker.log"), (3, "socket:[1]"), (5, "/k/0000.wal")]);
        assert_eq!(data_file(&other, None), Some(Path::new("/k/0000.wal")));
        assert_eq!(data_file(&open(&[(1, "/var/broker.log"), (4, "anon.log")]), None), None);
    }

    #[test]
    fn tries_version_subcommand_only_on_programs_with_subcommands() {
        assert!(has_subcommands("error: unexpected argument '--version' found\n\nUsage: x [COMMAND]\n"));
        assert!(!has_subcommands("error: Unrecognized option: 'version'"));
        assert!(!has_subcommands("error: unexpected argument '--version' found\n\nUsage: x [FILE]\n"));
    }

    #[test]
    fn a_version_is_a_short_line_with_a_number() {
        assert_eq!(version_line("\nchronik-server 0.1.0\nmore\n").as_deref(), Some("chronik-server 0.1.0"));
        assert_eq!(version_line("usage: try again\n"), None);
        assert_eq!(version_line(&"1".repeat(500)), None);
        assert_eq!(version_line(""), None);
    }

    #[test]
    fn an_executable_is_run_for_its_version() {
        let version = version_of_executable(Path::new("/bin/bash")).expect("bash is installed");
        assert!(version.contains("bash"), "{version}");
        assert_eq!(version_of_executable(Path::new("/nowhere/broker")), None);
    }

    #[test]
    fn gives_no_version_if_the_executable_does_not_exit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("broker");
        fs::write(&path, "#!/bin/sh\nexec sleep 600\n").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(version_of_executable(&path), None);
    }

    #[test]
    fn missing_process_has_no_version_or_file_system() {
        assert_eq!(BrokerProcess::read(u32::MAX), BrokerProcess::default());
    }
}
