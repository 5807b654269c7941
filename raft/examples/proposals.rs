//! Measures the driver's cost per proposal, from `propose` until the entry is returned as committed. The WAL
//! is a stub that only counts its records.
//!
//! Run with `cargo run --release -p chronik-raft --example proposals`. Prints the time per proposal in
//! microseconds on one core, for one Raft group and for a thousand, and for several numbers of proposals per
//! shard step. Also prints the memory used by an idle group.

#![allow(clippy::print_stdout)]

use std::time::Instant;

use bytes::Bytes;
use chronik_raft::driver::{Driver, DriverConfig, DriverOutput, NewGroup, Proposal};
use chronik_wal::entry::{EntryKind, GroupState, LogEntry, LogSink};
use chronik_wal::types::{PeerId, RaftGroupId, RaftIndex, WalWriteNumber};

/// Payload of a batch: a 256-byte record with its header.
const BATCH_BYTES: usize = 61 + 270;

/// Proposals measured in each run.
const PROPOSALS: usize = 300_000;

#[derive(Default)]
struct CountingSink {
    write_number: u64,
    entries: u64,
    states: u64,
}

impl LogSink for CountingSink {
    fn put_entry(&mut self, _group: RaftGroupId, _commit: RaftIndex, _entry: &LogEntry) {
        self.entries += 1;
    }
    fn put_state(&mut self, _group: RaftGroupId, _state: &GroupState) {
        self.states += 1;
    }
    fn put_removed(&mut self, _group: RaftGroupId) {}
    fn filling_turn(&self) -> WalWriteNumber {
        WalWriteNumber(self.write_number + 1)
    }
}

fn batch(base: i64) -> Bytes {
    let mut data = vec![0u8; BATCH_BYTES];
    data[0..8].copy_from_slice(&base.to_be_bytes());
    data[8..12].copy_from_slice(&i32::try_from(BATCH_BYTES - 12).unwrap_or(0).to_be_bytes());
    data[12..16].copy_from_slice(&1i32.to_be_bytes());
    data[16] = 2;
    data.into()
}

fn step(driver: &mut Driver, sink: &mut CountingSink, out: &mut DriverOutput) -> usize {
    let mut committed = 0;
    for _ in 0..2 {
        loop {
            let has_more = driver.run_ready(sink, out);
            committed += out.committed.iter().map(|group| group.entries.len()).sum::<usize>();
            let applied: Vec<_> = out
                .committed
                .iter()
                .filter_map(|c| c.entries.last().map(|last| (c.group, last.index)))
                .collect();
            out.clear();
            for (group, index) in applied {
                driver.release(group, index);
            }
            if !has_more {
                break;
            }
        }
        sink.write_number += 1;
        driver.on_durable(WalWriteNumber(sink.write_number));
    }
    committed
}

fn measure(groups: u64, proposals_per_step: usize) {
    let mut driver = Driver::new(DriverConfig { tail_budget_bytes: 8 << 20, ..DriverConfig::default() });
    let (mut sink, mut out) = (CountingSink::default(), DriverOutput::default());
    for group in 1..=groups {
        let new_group = NewGroup {
            group: RaftGroupId(group),
            peer: PeerId(1),
            voters: vec![PeerId(1)],
            configuration_index: RaftIndex(0),
            snapshot_data: Bytes::new(),
        };
        driver.create_group(new_group, &mut sink).expect("a new group");
    }
    for _ in 0..4 {
        step(&mut driver, &mut sink, &mut out);
    }
    let rounds = PROPOSALS / proposals_per_step;
    let mut next_offsets = vec![0i64; usize::try_from(groups).unwrap_or(0) + 1];
    let (mut committed, mut group, mut elapsed) = (0, 0u64, std::time::Duration::ZERO);
    for _ in 0..rounds {
        let proposals: Vec<_> = (0..proposals_per_step)
            .map(|_| {
                group = group % groups + 1;
                let slot = usize::try_from(group).unwrap_or(0);
                next_offsets[slot] += 1;
                (RaftGroupId(group), batch(next_offsets[slot] - 1))
            })
            .collect();
        let start = Instant::now();
        for (group, data) in proposals {
            driver
                .propose(group, Proposal { kind: EntryKind::Batch, data })
                .expect("the leader accepts the proposal");
        }
        committed += step(&mut driver, &mut sink, &mut out);
        elapsed += start.elapsed();
    }
    let micros = elapsed.as_secs_f64() * 1e6 / (rounds * proposals_per_step) as f64;
    println!(
        "{groups:5} groups, {proposals_per_step:5} proposals per step: {micros:6.3} us per proposal ({committed} \
         committed)"
    );
}

fn main() {
    for (groups, proposals_per_step) in
        [(1, 1), (1, 16), (1, 128), (1, 1024), (1000, 1), (1000, 128), (1000, 1000)]
    {
        measure(groups, proposals_per_step);
    }
    let before = resident_bytes();
    let mut driver = Driver::new(DriverConfig::default());
    let (mut sink, mut out) = (CountingSink::default(), DriverOutput::default());
    for group in 1..=3000 {
        let new_group = NewGroup {
            group: RaftGroupId(group),
            peer: PeerId(1),
            voters: vec![PeerId(1)],
            configuration_index: RaftIndex(0),
            snapshot_data: Bytes::new(),
        };
        driver.create_group(new_group, &mut sink).expect("a new group");
    }
    for _ in 0..8 {
        step(&mut driver, &mut sink, &mut out);
    }
    println!("3000 idle groups: {} bytes resident each", resident_bytes().saturating_sub(before) / 3000);
}

/// Returns the resident memory of this process in bytes.
fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).unwrap_or(0) * 4096
}
