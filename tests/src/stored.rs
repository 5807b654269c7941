//! Data directories written by earlier versions of chronik, archived in `tests/fixtures/`. Each archive is
//! named after the commit that introduced the storage formats that it contains.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::broker::{Broker, Options};
use crate::cluster::Cluster;
use crate::program::run;

/// Name of the data directory inside an archive.
const DATA_DIR_NAME: &str = "chronik-data";

fn archive_path(commit: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/{commit}.tar.gz"))
}

/// Returns options under which no stored data expires, regardless of when the test runs.
#[must_use]
pub fn options() -> Options {
    let options = Options::default().shards(1).kafka("log.retention.ms", "-1");
    options.kafka("offsets.retention.minutes", &i32::MAX.to_string())
}

/// Unpacks the data directory written by `commit` under `directory`, and returns its path.
#[must_use]
pub fn unpack(commit: &str, directory: &Path) -> PathBuf {
    run("tar", Command::new("tar").arg("-xzf").arg(archive_path(commit)).arg("-C").arg(directory));
    directory.join(DATA_DIR_NAME)
}

/// Starts a broker on an unpacked copy of the data directory written by `commit`.
#[must_use]
pub fn start_broker(commit: &str, directory: &Path) -> Broker {
    Broker::start_with(commit, options().data_dir(&unpack(commit, directory)))
}

/// Kills the broker and archives its data directory as the fixture for `commit`.
pub fn save_fixture(commit: &str, mut broker: Broker) {
    broker.kill();
    archive(commit, &broker.data_dir());
}

/// Archives the data directory of a broker that is not running as the fixture for `commit`.
pub fn archive(commit: &str, data: &Path) {
    let (parent, name) =
        (data.parent().expect("the data directory has a parent"), data.file_name().expect("a name"));
    let rename = format!("s/^{}/{DATA_DIR_NAME}/", name.to_string_lossy());
    let mut tar = Command::new("tar");
    tar.arg("-czf").arg(archive_path(commit)).arg("--transform").arg(rename).arg("-C").arg(parent).arg(name);
    run("tar", &mut tar);
}

/// Kills the nodes and archives their data directories, to be unpacked in the directory of another cluster.
pub fn save_cluster_fixture(commit: &str, mut cluster: Cluster) {
    cluster.running_ids().into_iter().for_each(|id| cluster.kill(id));
    let mut tar = Command::new("tar");
    tar.arg("-czf").arg(archive_path(commit)).arg("-C").arg(cluster.directory());
    run("tar", tar.args(cluster.ids().iter().map(|id| format!("node{id}/data"))));
}
