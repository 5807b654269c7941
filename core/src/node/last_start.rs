//! The file `last-start`, from which peers learn whether a data directory is an older copy of the registered one
//! (core/docs/safety.md, rule 8; `net/src/peer/start_id.rs`). Runs on the main thread at startup. Blocking.
//!
//! ```text
//! version=1
//! number=<decimal>
//! token=<decimal>
//! checksum=<CRC-32C of the lines above, hexadecimal>
//! ```
//! Invariants: a start's id is durable before any peer sees it. The file never stops a node: if it is lost, that start is not
//! checked, and if it cannot be written, the previous start is repeated.

use std::path::Path;

use chronik_net::peer::start_id::StartId;
use chronik_wal::disk::{Disk, read_file, replace_file};
use chronik_wal::identity::Identity;
use uuid::Uuid;

use crate::metadata::snapshot::Snapshot;

const FILE_NAME: &str = "last-start";
const FILE_BYTES_MAX: usize = 256;

/// What the directory's own metadata says about its last start.
#[derive(Clone, Copy, Debug)]
enum History {
    /// It is new, or has not been registered by a release that numbers starts.
    Unnumbered,
    Registered(StartId),
    /// It belongs to a cluster, but its metadata is corrupt or lacks its registration.
    Unknown,
}

fn encode(start: StartId) -> String {
    let (number, token) = start.parts();
    let lines = format!("version=1\nnumber={number}\ntoken={token}\n");
    format!("{lines}checksum={:08x}\n", crc32c::crc32c(lines.as_bytes()))
}

fn decode(bytes: &[u8]) -> Option<StartId> {
    let text = std::str::from_utf8(bytes).ok()?;
    let value = |key| text.lines().find_map(|line| line.strip_prefix(key)?.parse().ok());
    StartId::new(value("number=")?, value("token=")?).filter(|start| encode(*start) == text)
}

/// Records a start, and returns the incarnation id of this process.
pub(super) fn begin(disk: &dyn Disk, data_dir: &Path, identity: &Identity, snapshot: &Snapshot) -> Uuid {
    let directory = Uuid::from_bytes(identity.directory);
    let history = match snapshot.brokers.get(&identity.node).filter(|own| own.directory == directory) {
        Some(own) => {
            StartId::of_registration(own.incarnation).map_or(History::Unnumbered, History::Registered)
        }
        None if identity.cluster_id.is_none() => History::Unnumbered,
        None => History::Unknown,
    };
    StartId::incarnation(record(disk, &data_dir.join(FILE_NAME), history), rand::random())
}

fn record(disk: &dyn Disk, path: &Path, history: History) -> Option<StartId> {
    let stored = read_file(disk, path, FILE_BYTES_MAX).ok().and_then(|bytes| decode(&bytes));
    let (previous, is_certain) = match (stored, history) {
        (Some(stored), History::Registered(registered)) if stored == registered => (Some(stored), true),
        // The cluster may have registered this start without the directory learning of it.
        (Some(stored), _) => return Some(stored),
        (None, History::Unnumbered) => (None, true),
        (None, History::Registered(registered)) => (Some(registered), false),
        (None, History::Unknown) => return None,
    };
    let start = StartId::after(previous, rand::random());
    if let Err(error) = replace_file(disk, path, encode(start).as_bytes()) {
        let path = path.display();
        tracing::warn!(%path, %error, "cannot record this start, so the cluster would accept a copy from just before it");
        return stored;
    }
    is_certain.then_some(start)
}

#[cfg(test)]
mod tests {
    use chronik_wal::disk::SimDisk;
    use chronik_wal::disk::sim::SimFaults;

    use super::*;

    #[test]
    fn a_start_is_repeated_until_it_is_registered() {
        let disk = SimDisk::new(1);
        let start = |history| record(&disk, Path::new(FILE_NAME), history);
        let first = start(History::Unnumbered).unwrap();
        assert_eq!([start(History::Unnumbered), start(History::Unknown)], [Some(first); 2]);
        let second = start(History::Registered(first)).unwrap();
        assert_eq!((first.parts().0, second.parts().0), (1, 2));
        let of_another_copy = StartId::new(2, second.parts().1 ^ 1).unwrap();
        for registered in [first, of_another_copy] {
            assert_eq!(start(History::Registered(registered)), Some(second));
        }
    }

    #[test]
    fn a_corrupt_file_leaves_one_start_unchecked_and_a_full_disk_repeats_the_last() {
        let disk = SimDisk::new(1);
        let start = |history| record(&disk, Path::new(FILE_NAME), history);
        assert_eq!(start(History::Unknown), None);
        let first = start(History::Unnumbered).unwrap();
        disk.flip_bit(Path::new(FILE_NAME), "version=1\nnumber=".len() as u64, 1);
        assert_eq!(start(History::Registered(first)), None);
        let second = start(History::Unnumbered).unwrap();
        assert_eq!(second.parts().0, 2);
        disk.set_faults(SimFaults { capacity: Some(disk.used_bytes()), ..SimFaults::default() });
        assert_eq!(start(History::Registered(second)), Some(second));
    }

    #[test]
    fn the_first_format_is_read() {
        let fixture = include_bytes!("../../../tests/fixtures/94b9e10.last-start");
        assert_eq!(decode(fixture), StartId::new(7, 654_321));
    }
}
