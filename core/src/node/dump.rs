//! `log dump`: prints every WAL segment and partition log segment under a path.
//!
//! Read-only; runs on the main thread. A file that cannot be read completely is reported, and the dump
//! continues with the next file.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use chronik_wal::disk::{Disk, OsDisk};
use chronik_wal::partition::dump_log;
use chronik_wal::records::Detail;
use chronik_wal::recovery::{dump_segment, is_segment};
use chronik_wal::write_cache::{cache_path, dump_cache};

/// Prints the dump to standard output. It is not an error if the reader closes the pipe early, as `head`
/// does.
///
/// # Errors
/// One line for each file that could not be read.
pub fn to_stdout(path: &Path, detail: Detail) -> Result<(), String> {
    let mut out = Output { out: BufWriter::new(io::stdout().lock()), is_closed: false };
    let outcome = dump(&OsDisk, path, detail, &mut out)
        .and_then(|()| out.flush().map_err(|error| format!("cannot write to standard output: {error}")));
    if out.is_closed { Ok(()) } else { outcome }
}

/// Dumps a file, or every segment below a directory.
fn dump(disk: &dyn Disk, path: &Path, detail: Detail, out: &mut Output<impl Write>) -> Result<(), String> {
    if disk.exists(path).is_ok_and(|exists| !exists) {
        return Err(format!("{} does not exist", path.display()));
    }
    let Ok(_) = disk.list_dir(path) else { return dump_file(disk, path, detail, out) };
    let mut files = Vec::new();
    collect_segments(disk, path, &mut files)?;
    if files.is_empty() {
        return Err(format!("{} contains no segment files (*.log or *.wal)", path.display()));
    }
    let mut failed = Vec::new();
    for file in files {
        let result = writeln!(out, "{}:", file.display()).map_err(|error| error.to_string());
        if let Err(reason) = result.and_then(|()| dump_file(disk, &file, detail, out)) {
            if out.is_closed {
                return Ok(());
            }
            failed.push(reason);
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(failed.join("\n")) }
}

fn dump_file(disk: &dyn Disk, path: &Path, detail: Detail, out: &mut dyn Write) -> Result<(), String> {
    if path.parent().is_some_and(|directory| cache_path(directory) == path) {
        return dump_cache(disk, path, detail, out).map_err(|error| format!("{}: {error}", path.display()));
    }
    match is_segment(disk, path) {
        true => dump_segment(disk, path, detail, out).map_err(|error| error.to_string()),
        false => dump_log(disk, path, detail, out).map_err(|error| error.to_string()),
    }
}

/// Collects the segments below a directory, sorted by name.
fn collect_segments(disk: &dyn Disk, directory: &Path, files: &mut Vec<PathBuf>) -> Result<(), String> {
    let entries = disk.list_dir(directory);
    let mut entries = entries.map_err(|error| format!("{}: {error}", directory.display()))?;
    entries.sort();
    for entry in entries {
        let path = directory.join(&entry.name);
        if entry.is_dir {
            collect_segments(disk, &path, files)?;
        } else if entry.name.ends_with(".log") || is_segment(disk, &path) {
            files.push(path);
        }
    }
    Ok(())
}

/// A writer that remembers whether the pipe was closed. The functions above return errors as strings, which
/// lose the error kind.
struct Output<W> {
    out: W,
    is_closed: bool,
}

impl<W> Output<W> {
    fn record_broken_pipe<T>(&mut self, outcome: io::Result<T>) -> io::Result<T> {
        self.is_closed |= outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::BrokenPipe);
        outcome
    }
}

impl<W: Write> Write for Output<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes);
        self.record_broken_pipe(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        let flushed = self.out.flush();
        self.record_broken_pipe(flushed)
    }
}
