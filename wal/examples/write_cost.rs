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

type Outcome<T> = Result<T, Box<dyn Error>>;

const SYNC_EVERY: u64 = 64 << 20;
const SLICE: usize = 16 << 10;
const RWF_DONTCACHE: i32 = 0x80;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// fallocate of each chunk, then pwritev through the page cache.
    Buffered,
    /// Like `Buffered`, but over pages that are already in the page cache.
    BufferedAgain,
    /// fallocate of each chunk, then pwritev with RWF_DONTCACHE.
    DontCache,
    /// Like `DontCache`, but the bytes after the last page boundary of each chunk go through the page cache.
    DontCacheSplit,
    /// fallocate of each chunk, a copy into an aligned buffer, one O_DIRECT write.
    Direct,
    /// Like `Direct`, but with one fallocate every 16 MiB.
    DirectAhead,
    /// O_DIRECT writes over blocks that were written before.
    DirectAgain,
}

fn aligned(len: usize) -> &'static mut [u8] {
    let layout = Layout::from_size_align(len, 4096).expect("a layout");
    // SAFETY: a fresh zeroed allocation of this length, never freed.
    unsafe { std::slice::from_raw_parts_mut(alloc_zeroed(layout), len) }
}

/// Returns the CPU time of this process and the busy time of the machine, both in seconds.
fn cpu() -> Outcome<(f64, f64)> {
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

struct Run {
    started_at: Instant,
    cpu: (f64, f64),
}

impl Run {
    fn begin() -> Outcome<Self> {
        Ok(Self { started_at: Instant::now(), cpu: cpu()? })
    }

    fn end(&self, what: &str, bytes: u64) -> Outcome<()> {
        let wall = self.started_at.elapsed().as_secs_f64();
        let (own, machine) = cpu()?;
        let giga = bytes as f64 / 1e9;
        println!(
            "{what:31} own {:6.3} s/GB   machine {:6.3} s/GB   wall {:6.3} s/GB",
            (own - self.cpu.0) / giga,
            (machine - self.cpu.1) / giga,
            wall / giga
        );
        Ok(())
    }
}

fn write(
    path: &Path,
    method: Method,
    total: u64,
    piece: usize,
    source: &[u8],
    buffer: &mut [u8],
) -> Outcome<()> {
    let again = matches!(method, Method::BufferedAgain | Method::DirectAgain);
    let direct = !matches!(
        method,
        Method::Buffered | Method::BufferedAgain | Method::DontCache | Method::DontCacheSplit
    );
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(!again);
    if direct {
        options.custom_flags(libc::O_DIRECT);
    }
    let file = options.open(path)?;
    // Batches can end at any byte; only O_DIRECT requires whole blocks.
    let piece = if direct { piece } else { piece - 1000 };
    let total = total / piece as u64 * piece as u64;
    let run = Run::begin()?;
    let (mut at, mut synced, mut reserved) = (0u64, 0u64, 0u64);
    while at < total {
        let from = (at % (source.len() - piece) as u64) as usize;
        let bytes = &source[from..from + piece];
        match method {
            Method::Buffered | Method::DontCache | Method::DontCacheSplit | Method::Direct => {
                rustix::fs::fallocate(&file, FallocateFlags::empty(), at, piece as u64)?;
            }
            Method::DirectAhead if at + piece as u64 > reserved => {
                rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, at, 16 << 20)?;
                reserved = at + (16 << 20);
            }
            _ => {}
        }
        if direct {
            for (to, from) in buffer.chunks_mut(SLICE).zip(bytes.chunks(SLICE)) {
                to.copy_from_slice(from);
            }
            write_all(&file, &[IoSlice::new(&buffer[..piece])], at, 0)?;
        } else {
            let past_page = if method == Method::DontCacheSplit { (at as usize + piece) % 4096 } else { 0 };
            let (body, rest) = bytes.split_at(piece - past_page);
            let slices: Vec<IoSlice<'_>> = body.chunks(SLICE).map(IoSlice::new).collect();
            let around = matches!(method, Method::DontCache | Method::DontCacheSplit);
            write_all(&file, &slices, at, if around { RWF_DONTCACHE } else { 0 })?;
            if !rest.is_empty() {
                write_all(&file, &[IoSlice::new(rest)], at + body.len() as u64, 0)?;
            }
        }
        at += piece as u64;
        if at - synced >= SYNC_EVERY {
            file.sync_data()?;
            synced = at;
        }
    }
    file.sync_data()?;
    run.end(&format!("{method:?}"), total)
}

fn write_all(file: &File, slices: &[IoSlice<'_>], at: u64, flags: i32) -> Outcome<()> {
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
fn read_into(path: &Path, what: &str, total: u64, flags: (i32, i32), buffer: &mut [u8]) -> Outcome<()> {
    let file = OpenOptions::new().read(true).custom_flags(flags.0).open(path)?;
    let run = Run::begin()?;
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
    run.end(what, total)?;
    std::hint::black_box(sum);
    Ok(())
}

/// Reads the file through a mapping, 1 MiB at a time. If `leave` is set, each chunk is unmapped after use and
/// dropped from the page cache.
fn read(path: &Path, what: &str, total: u64, leave: bool) -> Outcome<()> {
    let file = File::open(path)?;
    let run = Run::begin()?;
    // SAFETY: nothing truncates the file meanwhile.
    let map = unsafe { memmap2::Mmap::map(&file)? };
    let mut sum = 0u64;
    for step in (0..total as usize).step_by(1 << 20) {
        map.advise_range(memmap2::Advice::PopulateRead, step, 1 << 20)?;
        if leave {
            let mut resident = [0u8; 256];
            // SAFETY: the step lies within the mapping, and the vector holds one byte per page.
            unsafe {
                libc::mincore(map.as_ptr().add(step).cast_mut().cast(), 1 << 20, resident.as_mut_ptr())
            };
            std::hint::black_box(resident);
        }
        sum = sum
            .wrapping_add(map[step..step + (1 << 20)].iter().step_by(64).map(|&byte| u64::from(byte)).sum());
        if leave {
            // SAFETY: this is a shared file mapping, so its pages are loaded again on access.
            unsafe { libc::madvise(map.as_ptr().add(step).cast_mut().cast(), 1 << 20, libc::MADV_DONTNEED) };
            // SAFETY: a call that takes no pointer.
            unsafe { libc::posix_fadvise(file.as_raw_fd(), step as i64, 1 << 20, libc::POSIX_FADV_DONTNEED) };
        }
    }
    run.end(what, total)?;
    std::hint::black_box(sum);
    Ok(())
}

fn main() -> Outcome<()> {
    let mut arguments = std::env::args().skip(1);
    let directory = arguments.next().ok_or("usage: write_cost DIR [MIB] [PIECE_KIB]")?;
    let total = arguments.next().map_or(Ok(2048), |text| text.parse::<u64>())? << 20;
    let piece = arguments.next().map_or(Ok(1024), |text| text.parse::<usize>())? << 10;
    let source = aligned(64 << 20);
    for (number, byte) in source.iter_mut().enumerate() {
        *byte = (number * 31 % 251) as u8;
    }
    let buffer = aligned(piece);
    let path = Path::new(&directory).join("write_cost.data");
    let methods = [
        Method::Buffered,
        Method::BufferedAgain,
        Method::DontCache,
        Method::DontCacheSplit,
        Method::Direct,
        Method::DirectAgain,
        Method::DirectAhead,
    ];
    for method in methods {
        if method != Method::BufferedAgain && method != Method::DirectAgain {
            // In a virtual machine, freed pages are returned to the host after a delay, and reusing them
            // costs a page fault on the host.
            let _ = std::fs::remove_file(&path);
            std::thread::sleep(std::time::Duration::from_secs(5));
        }
        write(&path, method, total, piece, source, buffer)?;
        // Round down to whole MiB, the chunk size of `read`.
        let total = std::fs::metadata(&path)?.len() >> 20 << 20;
        match method {
            Method::BufferedAgain => read(&path, "  mmap read, cached", total, false)?,
            Method::DirectAgain => {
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
