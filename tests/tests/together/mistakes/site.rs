//! A stopped cluster with saved data directories, from which each case starts.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use chronik_net::codec::ErrorCode;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::find_bytes;
use chronik_tests::process::poll_until;
use chronik_tests::records::read_from;
use chronik_tests::store::files_below;
use chronik_tests::topics::create_replicated;
use chronik_tests::wire::Connection;

use super::table::{copy, read_prefix, resolve};

/// Number of records in each of the two partitions of `t`. The last two are normally only in the WAL.
pub(super) const RECORDS: i64 = 14;

fn label(partition: i32, offset: i64) -> String {
    format!("record {offset} of partition {partition};")
}

fn value(partition: i32, offset: i64) -> String {
    format!("{:.<2000}", label(partition, offset))
}

pub(super) struct Fixture {
    pub(super) cluster: Cluster,
}

impl Fixture {
    /// Creates the data, and saves the copies `older` and `original`.
    pub(super) fn new(nodes: usize) -> Self {
        // Without these capabilities, file modes bind this thread's child processes even if they run as root.
        for capability in [1, 2] {
            // SAFETY: prctl takes only integers here.
            unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability, 0, 0, 0) };
        }
        let settings = vec![format!("replication_factor = {nodes}")];
        let options =
            Options { settings, ..Options::default().without_leader_rebalance().shards(&vec![2; nodes]) };
        let mut fixture = Self { cluster: Cluster::start_with("mistakes", options) };
        fixture.cluster.allow_in_log("ERROR");
        create_replicated(&mut fixture.cluster.connect(1), "t", 2, &[("segment.ms", "400")]);
        // Enough metadata to be written to its own files.
        create_replicated(&mut fixture.cluster.connect(1), "other", 6, &[]);
        // Each start begins a WAL segment, so the first records end up only in the partitions' files.
        for offset in 0..RECORDS {
            (0..2).for_each(|partition| {
                assert_eq!(fixture.cluster.produce("t", partition, &[&value(partition, offset)]).1, offset)
            });
            if offset % 2 == 1 {
                std::thread::sleep(Duration::from_millis(500));
                fixture.stop();
                match offset {
                    9 => fixture.save("older"),
                    13 => break,
                    _ => {}
                }
                fixture.cluster.start_all();
            }
        }
        fixture.save("original");
        fixture
    }

    pub(super) fn saved_dir(&self, name: &str, id: i32) -> PathBuf {
        self.cluster.directory().join(format!("{name}{id}"))
    }

    fn save(&self, name: &str) {
        self.cluster
            .ids()
            .into_iter()
            .for_each(|id| copy(&self.cluster.data_dir(id), &self.saved_dir(name, id)));
    }

    pub(super) fn path(&self, id: i32, target: &str) -> PathBuf {
        resolve(&self.cluster.data_dir(id), target)
    }

    /// Kills the nodes, and gives them their original data.
    pub(super) fn reset(&mut self) {
        self.kill();
        self.cluster
            .ids()
            .into_iter()
            .for_each(|id| copy(&self.saved_dir("original", id), &self.cluster.data_dir(id)));
    }

    pub(super) fn spawn(&mut self) {
        self.cluster.ids().into_iter().for_each(|id| self.cluster.spawn(id));
    }

    pub(super) fn running(&mut self) -> Vec<i32> {
        self.cluster.ids().into_iter().filter(|id| !self.cluster.has_exited(*id)).collect()
    }

    pub(super) fn kill(&mut self) {
        self.running().into_iter().for_each(|id| self.cluster.kill(id));
    }

    pub(super) fn stop(&mut self) {
        self.running().into_iter().for_each(|id| _ = self.cluster.stop(id));
    }

    /// Returns the offsets of a partition that are in some node's files with this extension.
    pub(super) fn offsets_on_disk(&self, extension: &str) -> BTreeSet<(i32, i64)> {
        let files = self.cluster.ids().into_iter().flat_map(|id| files_below(&self.cluster.data_dir(id)));
        let mut found = BTreeSet::new();
        for bytes in files
            .filter(|path| path.extension().is_some_and(|file_extension| file_extension == extension))
            .flat_map(|path| read_prefix(&path))
        {
            let all = (0..2).flat_map(|partition| (0..RECORDS).map(move |offset| (partition, offset)));
            found.extend(all.filter(|(partition, offset)| {
                find_bytes(&bytes, label(*partition, *offset).as_bytes()).is_some()
            }));
        }
        found
    }

    /// Returns the end offset up to which a node serves a partition from offset `from`. Panics on a wrong record.
    pub(super) fn served_end_offset(&mut self, partition: i32, from: i64) -> Option<i64> {
        self.running().into_iter().find_map(|id| {
            let mut connection =
                Connection::try_open_with_timeout(&self.cluster.address(id), Duration::from_secs(2)).ok()?;
            connection
                .fetch("t", partition, from, 0)
                .ok()
                .filter(|response| response.error == ErrorCode::None)?;
            let records = read_from(&mut connection, "t", partition, from);
            assert!(
                !records.as_ref().is_err_and(|error| ["CRC", "expected", "decode"]
                    .iter()
                    .any(|word| error.to_string().contains(word))),
                "{records:?}"
            );
            let records = records.ok()?;
            assert!(
                records.iter().all(|record| record.value == value(partition, record.offset).as_bytes()),
                "a wrong record is served"
            );
            Some(from + records.len() as i64)
        })
    }

    /// Waits until both partitions are served, or no node runs. Returns their end offsets.
    pub(super) fn wait_served(&mut self, timeout: Duration) -> [Option<i64>; 2] {
        let mut end_offsets = [None; 2];
        poll_until(timeout, || {
            std::thread::sleep(Duration::from_millis(50));
            end_offsets = [0, 1].map(|partition| {
                end_offsets[partition as usize].or_else(|| self.served_end_offset(partition, 0))
            });
            !end_offsets.contains(&None) || self.running().is_empty()
        });
        end_offsets
    }

    pub(super) fn assert_all_served(&mut self) {
        assert_eq!(self.wait_served(FORMATION_TIMEOUT), [Some(RECORDS); 2], "{}", self.cluster.describe());
    }
}
