//! Measures the cost of each way of writing to a partition file, in CPU seconds and wall-clock seconds per
//! GB.
//!
//! For each way, `cargo run --release -p chronik-wal --example write_cost -- DIR [MIB] [PIECE_KIB]` writes
//! MIB MiB to a file in DIR, in chunks, syncing every 64 MiB, and then reads the file through a memory
//! mapping. "own" is the CPU time of this process. "machine" is the CPU time of the whole machine during the
//! run (write-back and interrupts run in kernel threads), which is meaningful only on an idle machine. The
//! results are in the module documentation of `partition`.

#![allow(clippy::print_stdout, reason = "printing the measurements is the purpose of this example")]

use std::alloc::{Layout, alloc_zeroed};
use std::error::Error;
use std::fs::{File, OpenOptions};
use std::io::IoSlice;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Instant;

use rustix::fs::FallocateFlags;

type BoxResult<T> = Result<T, Box<dyn Error>>;

const SYNC_INTERVAL_BYTES: u64 = 64 << 20;
const SLICE_BYTES: usize = 16 << 10;
const RWF_DONTCACHE: i32 = 0x80;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// fallocate of each chunk, then pwritev through the page cache.
    Buffered,
    /// Like `Buffered`, but over pages that are already in the page cache.
    BufferedOverwrite,
    /// fallocate of each chunk, then pwritev with RWF_DONTCACHE.
    DontCache,
    /// Like `DontCache`, but the bytes after the last page boundary of each chunk go through the page cache.
    DontCacheSplit,
    /// fallocate of each chunk, a copy into an aligned buffer, one O_DIRECT write.
    Direct,
    /// Like `Direct`, but with one fallocate every 16 MiB.
    DirectPreallocated,
    /// O_DIRECT writes over blocks that were written before.
    DirectOverwrite,
}

fn alloc_aligned(len: usize) -> &'static mut [u8] {
    let layout = Layout::from_size_align(len, 4096).expect("a layout");
    // SAFETY: a fresh zeroed allocation of this length, never freed.
    unsafe { std::slice::from_raw_parts_mut(alloc_zeroed(layout), len) }
}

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

struct Measurement {
    started_at: Instant,
    cpu: (f64, f64),
}

impl Measurement {
    fn begin() -> BoxResult<Self> {
        Ok(Self { started_at: Instant::now(), cpu: cpu_seconds()? })
    }

    fn end(&self, label: &str, bytes: u64) -> BoxResult<()> {
        let wall = self.started_at.elapsed().as_secs_f64();
        let (process_cpu, machine) = cpu_seconds()?;
        let gigabytes = bytes as f64 / 1e9;
        println!(
            "{label:31} own {:6.3} s/GB   machine {:6.3} s/GB   wall {:6.3} s/GB",
            (process_cpu - self.cpu.0) / gigabytes,
            (machine - self.cpu.1) / gigabytes,
            wall / gigabytes
        );
        Ok(())
    }
}

fn write(
    path: &Path,
    method: Method,
    total: u64,
    chunk_bytes: usize,
    source: &[u8],
    buffer: &mut [u8],
) -> BoxResult<()> {
    let is_overwrite = matches!(method, Method::BufferedOverwrite | Method::DirectOverwrite);
    let direct = !matches!(
        method,
        Method::Buffered | Method::BufferedOverwrite | Method::DontCache | Method::DontCacheSplit
    );
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(!is_overwrite);
    if direct {
        options.custom_flags(libc::O_DIRECT);
    }
    let file = options.open(path)?;
    // Batches can end at any byte; only O_DIRECT requires whole blocks.
    let chunk_bytes = if direct { chunk_bytes } else { chunk_bytes - 1000 };
    let total = total / chunk_bytes as u64 * chunk_bytes as u64;
    let measurement = Measurement::begin()?;
    let (mut at, mut synced, mut reserved) = (0u64, 0u64, 0u64);
    while at < total {
        let from = (at % (source.len() - chunk_bytes) as u64) as usize;
        let bytes = &source[from..from + chunk_bytes];
        match method {
            Method::Buffered | Method::DontCache | Method::DontCacheSplit | Method::Direct => {
                rustix::fs::fallocate(&file, FallocateFlags::empty(), at, chunk_bytes as u64)?;
            }
            Method::DirectPreallocated if at + chunk_bytes as u64 > reserved => {
                rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, at, 16 << 20)?;
                reserved = at + (16 << 20);
            }
            _ => {}
        }
        if direct {
            for (to, from) in buffer.chunks_mut(SLICE_BYTES).zip(bytes.chunks(SLICE_BYTES)) {
                to.copy_from_slice(from);
            }
            write_all(&file, &[IoSlice::new(&buffer[..chunk_bytes])], at, 0)?;
        } else {
            let partial_page_bytes =
                if method == Method::DontCacheSplit { (at as usize + chunk_bytes) % 4096 } else { 0 };
            let (body, rest) = bytes.split_at(chunk_bytes - partial_page_bytes);
            let slices: Vec<IoSlice<'_>> = body.chunks(SLICE_BYTES).map(IoSlice::new).collect();
            let uses_dontcache = matches!(method, Method::DontCache | Method::DontCacheSplit);
            write_all(&file, &slices, at, if uses_dontcache { RWF_DONTCACHE } else { 0 })?;
            if !rest.is_empty() {
                write_all(&file, &[IoSlice::new(rest)], at + body.len() as u64, 0)?;
            }
        }
        at += chunk_bytes as u64;
        if at - synced >= SYNC_INTERVAL_BYTES {
            file.sync_data()?;
            synced = at;
        }
    }
    file.sync_data()?;
    measurement.end(&format!("{method:?}"), total)
}

fn write_all(file: &File, slices: &[IoSlice<'_>], at: u64, flags: i32) -> BoxResult<()> {
    let total: usize = slices.iter().map(|slice| slice.len()).sum();
    // SAFETY: IoSlice has the layout of iovec, and the slices live through the call.
    let written = unsafe {
        libc::pwritev2(file.as_raw_fd(), slices.as_ptr().cast(), slices.len() as i32, at.cast_signed(), flags)
    };
    match usize::try_from(written) {
        Ok(written) if written == total => Ok(()),
        Ok(written) => Err(format!("{written} of {total} bytes were written").into()),
        Err(_) => Err(std::io::Error::last_os_error().into()),
    }
}

/// Reads the file into one reused buffer, as a buffer pool would.
fn read_into(path: &Path, label: &str, total: u64, flags: (i32, i32), buffer: &mut [u8]) -> BoxResult<()> {
    let file = OpenOptions::new().read(true).custom_flags(flags.0).open(path)?;
    let measurement = Measurement::begin()?;
    let mut sum = 0u64;
    let mut at = 0;
    while at < total {
        let vector = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
        // SAFETY: the iovec points to a live buffer.
        let count =
            unsafe { libc::preadv2(file.as_raw_fd(), &raw const vector, 1, at.cast_signed(), flags.1) };
        let count = u64::try_from(count).map_err(|_| std::io::Error::last_os_error())?;
        sum = sum.wrapping_add(buffer.iter().step_by(64).map(|&byte| u64::from(byte)).sum());
        at += count;
    }
    measurement.end(label, total)?;
    std::hint::black_box(sum);
    Ok(())
}

/// Reads the file through a mapping, 1 MiB at a time. If `should_evict` is set, each chunk is unmapped after use and
/// dropped from the page cache.
fn read(path: &Path, label: &str, total: u64, should_evict: bool) -> BoxResult<()> {
    let file = File::open(path)?;
    let measurement = Measurement::begin()?;
    // SAFETY: nothing truncates the file meanwhile.
    let map = unsafe { memmap2::Mmap::map(&file)? };
    let mut sum = 0u64;
    for step in (0..total as usize).step_by(1 << 20) {
        map.advise_range(memmap2::Advice::PopulateRead, step, 1 << 20)?;
        if should_evict {
            let mut resident = [0u8; 256];
            // SAFETY: the step lies within the mapping, and the vector holds one byte per page.
            unsafe {
                libc::mincore(map.as_ptr().add(step).cast_mut().cast(), 1 << 20, resident.as_mut_ptr())
            };
            std::hint::black_box(resident);
        }
        sum = sum
            .wrapping_add(map[step..step + (1 << 20)].iter().step_by(64).map(|&byte| u64::from(byte)).sum());
        if should_evict {
            // SAFETY: this is a shared file mapping, so its pages are loaded again on access.
            unsafe { libc::madvise(map.as_ptr().add(step).cast_mut().cast(), 1 << 20, libc::MADV_DONTNEED) };
            // SAFETY: a call that takes no pointer.
            unsafe { libc::posix_fadvise(file.as_raw_fd(), step as i64, 1 << 20, libc::POSIX_FADV_DONTNEED) };
        }
    }
    measurement.end(label, total)?;
    std::hint::black_box(sum);
    Ok(())
}

fn main() -> BoxResult<()> {
    let mut arguments = std::env::args().skip(1);
    let directory = arguments.next().ok_or("usage: write_cost DIR [MIB] [PIECE_KIB]")?;
    let total = arguments.next().map_or(Ok(2048), |text| text.parse::<u64>())? << 20;
    let chunk_bytes = arguments.next().map_or(Ok(1024), |text| text.parse::<usize>())? << 10;
    let source = alloc_aligned(64 << 20);
    for (number, byte) in source.iter_mut().enumerate() {
        *byte = (number * 31 % 251) as u8;
    }
    let buffer = alloc_aligned(chunk_bytes);
    let path = Path::new(&directory).join("write_cost.data");
    let methods = [
        Method::Buffered,
        Method::BufferedOverwrite,
        Method::DontCache,
        Method::DontCacheSplit,
        Method::Direct,
        Method::DirectOverwrite,
        Method::DirectPreallocated,
    ];
    for method in methods {
        if method != Method::BufferedOverwrite && method != Method::DirectOverwrite {
            // In a virtual machine, freed pages are returned to the host after a delay, and reusing them
            // costs a page fault on the host.
            let _ = std::fs::remove_file(&path);
            std::thread::sleep(std::time::Duration::from_secs(5));
        }
        write(&path, method, total, chunk_bytes, source, buffer)?;
        // Round down to whole MiB, the chunk size of `read`.
        let total = std::fs::metadata(&path)?.len() >> 20 << 20;
        match method {
            Method::BufferedOverwrite => read(&path, "  mmap read, cached", total, false)?,
            Method::DirectOverwrite => {
                read_into(&path, "  O_DIRECT read", total, (libc::O_DIRECT, 0), buffer)?;
                read_into(&path, "  RWF_DONTCACHE read", total, (0, RWF_DONTCACHE), buffer)?;
                read(&path, "  mmap read, uncached, evicting", total, true)?;
                read(&path, "  mmap read, uncached", total, false)?;
                read_into(&path, "  pread, cached", total, (0, 0), buffer)?;
                read_into(&path, "  O_DIRECT read, cached", total, (libc::O_DIRECT, 0), buffer)?;
                read(&path, "  mmap read, cached", total, false)?;
            }
            _ => {}
        }
    }
    std::fs::remove_file(&path)?;
    Ok(())
}
