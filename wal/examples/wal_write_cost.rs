//! Measures the cost of a WAL write in three variants: a write and an fdatasync on io_uring, one O_DSYNC
//! write on io_uring, and a write and an fdatasync on a blocking thread.
//!
//! `cargo run --release -p chronik-wal --example wal_write_cost -- DIR [WRITES]` issues WRITES writes, one at a
//! time. Like the WAL, it overwrites blocks that were written before. "own" is the CPU time of this process,
//! including io-wq threads; "machine" is the CPU time of the whole machine during the run. The results are in
//! the module documentation of `disk::uring`.

#![allow(clippy::print_stdout, reason = "printing the measurements is the purpose of this example")]

use std::error::Error;
use std::os::fd::{FromRawFd, IntoRawFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Instant;

use chronik_wal::disk::AlignedBuffer;
use glommio::io::{BufferedFile, OpenOptions};
use glommio::{LocalExecutorBuilder, Placement};

type BoxResult<T> = Result<T, Box<dyn Error>>;

const FILE_BYTES: u64 = 64 << 20;

/// Returns the CPU time of this process and the busy time of the machine, both in seconds.
fn cpu_seconds() -> BoxResult<(f64, f64)> {
    // SAFETY: an all-zero rusage is a valid value to be written over.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is to a live rusage.
    unsafe { libc::getrusage(libc::RUSAGE_SELF, &raw mut usage) };
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    let stat = std::fs::read_to_string("/proc/stat")?;
    let line = stat.lines().next().unwrap_or_default();
    let ticks: Vec<f64> = line.split_whitespace().skip(1).filter_map(|field| field.parse().ok()).collect();
    let busy = ticks.iter().take(8).sum::<f64>() - ticks[3] - ticks[4];
    Ok((seconds(usage.ru_utime) + seconds(usage.ru_stime), busy / 100.0))
}

/// Measures the time and CPU that a series of writes takes.
struct Meter {
    started_at: Instant,
    cpu_at_start: (f64, f64),
    max_latency_seconds: f64,
}

impl Meter {
    fn new() -> BoxResult<Self> {
        Ok(Self { started_at: Instant::now(), cpu_at_start: cpu_seconds()?, max_latency_seconds: 0.0 })
    }

    fn record(&mut self, started_at: Instant) {
        self.max_latency_seconds = self.max_latency_seconds.max(started_at.elapsed().as_secs_f64());
    }

    fn print(self, write_bytes: usize, label: &str, count: u64) -> BoxResult<()> {
        let wall = self.started_at.elapsed().as_secs_f64();
        let after = cpu_seconds()?;
        let micros = 1e6 / count as f64;
        println!(
            "{:5} KiB {label:24} own {:6.1} us   machine {:6.1} us   wall {:6.1} us per write, worst {:.1} ms",
            write_bytes >> 10,
            (after.0 - self.cpu_at_start.0) * micros,
            (after.1 - self.cpu_at_start.1) * micros,
            wall * micros,
            self.max_latency_seconds * 1e3,
        );
        Ok(())
    }
}

async fn measure_uring_writes(path: &Path, dsync: bool, write_bytes: usize, count: u64) -> BoxResult<()> {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    if dsync {
        options.custom_flags(libc::O_DSYNC);
    }
    let file = options.dma_open(path).await?;
    let mut buffer = Rc::new(file.alloc_dma_buffer(write_bytes));
    let mut meter = Meter::new()?;
    for number in 0..count {
        if let Some(buffer) = Rc::get_mut(&mut buffer) {
            buffer.as_bytes_mut().fill(number as u8);
        }
        let write_started_at = Instant::now();
        let written = file.write_rc_at(buffer.clone(), number * write_bytes as u64 % FILE_BYTES).await?;
        if written != write_bytes {
            return Err("a short write".into());
        }
        if !dsync {
            file.fdatasync().await?;
        }
        meter.record(write_started_at);
    }
    meter.print(write_bytes, if dsync { "O_DSYNC" } else { "write, fdatasync" }, count)?;
    file.close().await?;
    Ok(())
}

/// Measures writes on a blocking thread. A channel wakes the thread, which signals completion through an
/// eventfd that the shard reads.
async fn measure_thread_writes(path: &Path, write_bytes: usize, count: u64) -> BoxResult<()> {
    let file = std::fs::OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(path)?;
    let eventfd = rustix::event::eventfd(0, rustix::event::EventfdFlags::CLOEXEC)?;
    let notifier = eventfd.try_clone()?;
    // SAFETY: the descriptor has no other owner.
    let eventfd = unsafe { BufferedFile::from_raw_fd(eventfd.into_raw_fd()) };
    let (sender, receiver) = std::sync::mpsc::sync_channel::<u64>(1);
    let writer = std::thread::spawn(move || -> std::io::Result<()> {
        let mut buffer = AlignedBuffer::new(write_bytes)?;
        while let Ok(number) = receiver.recv() {
            buffer.as_mut_bytes().fill(number as u8);
            file.write_all_at(buffer.as_bytes(), number * write_bytes as u64 % FILE_BYTES)?;
            file.sync_data()?;
            rustix::io::write(&notifier, &1_u64.to_ne_bytes())?;
        }
        Ok(())
    });
    let mut meter = Meter::new()?;
    for number in 0..count {
        let write_started_at = Instant::now();
        sender.send(number)?;
        eventfd.read_at(0, 8).await?;
        meter.record(write_started_at);
    }
    meter.print(write_bytes, "write, fdatasync, thread", count)?;
    drop(sender);
    writer.join().map_err(|_| "the thread panicked")??;
    eventfd.close().await?;
    Ok(())
}

fn main() -> BoxResult<()> {
    let mut arguments = std::env::args().skip(1);
    let directory = PathBuf::from(arguments.next().ok_or("usage: wal_write_cost DIR [WRITES]")?);
    let count = arguments.next().map_or(Ok(5000), |text| text.parse::<u64>())?;
    let path = directory.join("wal_write_cost.data");
    std::fs::write(&path, vec![0; FILE_BYTES as usize])?;
    std::fs::File::open(&path)?.sync_all()?;
    let executor_path = path.clone();
    let executor = LocalExecutorBuilder::new(Placement::Unbound).spawn(move || async move {
        for (write_bytes, count) in [(4 << 10, count), (64 << 10, count / 4), (1 << 20, count / 20)] {
            for dsync in [false, true, false, true] {
                if let Err(error) = measure_uring_writes(&executor_path, dsync, write_bytes, count).await {
                    println!("{error}");
                }
            }
            if let Err(error) = measure_thread_writes(&executor_path, write_bytes, count).await {
                println!("{error}");
            }
        }
    })?;
    executor.join()?;
    std::fs::remove_file(&path)?;
    Ok(())
}
