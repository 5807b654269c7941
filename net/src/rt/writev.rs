//! Vectored writes to a socket, which glommio lacks: many slices in one system call, without copying.
//!
//! [`OutQueue`] holds the bytes that a connection still has to send, and [`send_some`] passes them to the
//! kernel. That call never blocks the shard. If the socket is full, the call returns, and the caller waits
//! with the socket's `poll_write`. A long slice of a memory-mapped file is sent with `sendfile`, which copies
//! nothing. The slice stays in the queue, and the file therefore stays mapped, until the socket has accepted
//! the slice.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendFlags, send, sendmsg};

/// Maximum number of slices per system call. The kernel's limit (IOV_MAX) is 1,024, but beyond about a
/// hundred slices, copying dominates the cost of a call.
pub const SLICES_PER_CALL: usize = 128;

/// Maximum length of a slice that [`OutQueue::detach`] copies. Copying a longer slice would block the shard
/// for too long.
const DETACH_BYTES_MAX: usize = 4 << 20;

/// Minimum length of a slice that is sent with `sendfile`. Copying a shorter slice costs less than a separate
/// system call.
pub const SENDFILE_BYTES_MIN: usize = 64 << 10;

/// Number of bytes of a `sendfile` slice that are sent with an ordinary write while the socket is full, to
/// detect when the socket accepts data again.
const PROBE_BYTES: usize = 1 << 10;

/// Returns the file that a slice is mapped from and the slice's position in it, without blocking.
pub type SendfileSourceLookup = fn(&[u8]) -> Option<(Arc<File>, u64)>;

static SENDFILE_SOURCE_LOOKUP: OnceLock<SendfileSourceLookup> = OnceLock::new();

/// Enables `sendfile` for all plaintext connections of the process. Only the first call has an effect. The
/// process must ignore SIGPIPE, as Rust programs do by default, because `sendfile` has no flag to suppress
/// that signal.
pub fn enable_sendfile(find: SendfileSourceLookup) {
    SENDFILE_SOURCE_LOOKUP.get_or_init(|| find);
}

/// Bytes to send, in order.
#[derive(Debug, Default)]
pub struct OutQueue {
    slices: VecDeque<Bytes>,
    bytes: usize,
    /// Number of slices at the front that [`OutQueue::detach`] has handled.
    detached_count: usize,
    /// Since when some of those have been left alone, because they are parts of files.
    files_skipped_at: Option<Instant>,
    /// Whether `sendfile` is off for this queue.
    is_sendfile_disabled: bool,
}

impl OutQueue {
    /// An empty queue.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty queue for a connection between two addresses.
    ///
    /// `sendfile` is not used for a client on the same host, because it saves no work there. The client's
    /// receive call would have to read the cold pages instead, which lowers the client's throughput.
    #[must_use]
    pub fn between(local: IpAddr, peer: IpAddr) -> Self {
        Self { is_sendfile_disabled: local == peer, ..Self::default() }
    }

    /// Returns the file and position from which `slice` is sent, or `None` if it is copied.
    fn sendfile_source(&self, slice: &[u8]) -> Option<(Arc<File>, u64)> {
        SENDFILE_SOURCE_LOOKUP
            .get()
            .filter(|_| !self.is_sendfile_disabled && slice.len() >= SENDFILE_BYTES_MIN)?(slice)
    }

    /// Adds bytes at the end; an empty slice is dropped.
    pub fn push(&mut self, slice: Bytes) {
        if slice.is_empty() {
            return;
        }
        self.bytes += slice.len();
        self.slices.push_back(slice);
    }

    /// Replaces queued slices with copies, up to about `bytes_max` bytes per call. This frees memory, because
    /// a slice keeps its whole parent buffer alive, such as a produce request for many partitions. Returns
    /// whether slices remain to be copied.
    pub fn detach(&mut self, bytes_max: usize) -> bool {
        if self.files_skipped_at.take().is_some() {
            self.detached_count = 0;
        }
        self.detach_next(bytes_max, false)
    }

    /// Like [`Self::detach`], but leaves the slices that `sendfile` will send, which keep no buffer alive.
    pub(crate) fn detach_from_buffers(&mut self, bytes_max: usize) -> bool {
        self.detach_next(bytes_max, true)
    }

    /// Returns for how long such slices have waited.
    pub(crate) fn files_skipped_for(&self) -> Duration {
        self.files_skipped_at.map_or(Duration::ZERO, |at| at.elapsed())
    }

    fn detach_next(&mut self, bytes_max: usize, skips_files: bool) -> bool {
        let mut copied = 0;
        while let Some(slice) = self.slices.get(self.detached_count).filter(|_| copied < bytes_max) {
            if skips_files && self.sendfile_source(slice).is_some() {
                self.files_skipped_at.get_or_insert_with(Instant::now);
            } else if slice.len() <= DETACH_BYTES_MAX {
                copied += slice.len();
                self.slices[self.detached_count] = Bytes::copy_from_slice(slice);
            }
            self.detached_count += 1;
        }
        self.detached_count < self.slices.len()
    }

    /// Returns the number of queued bytes.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the queue is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slices.is_empty()
    }

    /// The oldest slice, or an empty one.
    #[must_use]
    pub fn first(&self) -> &[u8] {
        self.slices.front().map_or(&[], |slice| slice)
    }

    /// Returns the bytes to offer to a full socket. This is the oldest slice, or only its beginning if the
    /// slice would be sent with `sendfile`.
    pub(super) fn writability_probe(&self) -> &[u8] {
        let first = self.first();
        if self.sendfile_source(first).is_some() { &first[..PROBE_BYTES] } else { first }
    }

    /// Calls `action` with the next bytes as one contiguous slice. A slice of at least half of `coalesce_bytes` is
    /// passed without copying, limited to `max` bytes. Smaller slices are concatenated up to `coalesce_bytes`.
    pub(super) fn with_next_chunk<R>(
        &self,
        coalesce_bytes: usize,
        max: usize,
        action: impl FnOnce(&[u8]) -> R,
    ) -> R {
        let first = self.first();
        let is_small = |slice: &&Bytes| slice.len() < coalesce_bytes / 2;
        if self.slices.iter().take(2).take_while(is_small).count() < 2 {
            return action(&first[..first.len().min(max.max(coalesce_bytes))]);
        }
        let mut joined = Vec::with_capacity(coalesce_bytes.min(self.bytes));
        for slice in self.slices.iter().take_while(is_small) {
            let free_bytes = coalesce_bytes - joined.len();
            joined.extend_from_slice(&slice[..slice.len().min(free_bytes)]);
            if slice.len() >= free_bytes {
                break;
            }
        }
        action(&joined)
    }

    /// Removes `sent` bytes from the front and drops the fully sent slices.
    ///
    /// # Panics
    /// If `sent` exceeds the number of queued bytes.
    pub fn advance(&mut self, mut sent: usize) {
        assert!(sent <= self.bytes, "{sent} bytes sent, but only {} were queued", self.bytes);
        self.bytes -= sent;
        while let Some(first) = self.slices.front_mut() {
            if sent < first.len() {
                first.advance(sent);
                return;
            }
            sent -= first.len();
            self.slices.pop_front();
            self.detached_count = self.detached_count.saturating_sub(1);
            self.files_skipped_at.take_if(|_| self.detached_count == 0);
        }
    }
}

/// Sends as much of the queue as the socket accepts without blocking, in as few system calls as possible, and
/// removes the sent bytes from the queue.
///
/// Returns the number of bytes sent. If the socket is full, the queue is not empty afterwards.
///
/// # Errors
/// Any socket error other than "would block".
pub fn send_some(socket: BorrowedFd<'_>, queue: &mut OutQueue) -> io::Result<usize> {
    send_up_to(socket, queue, usize::MAX)
}

/// Like [`send_some`], but stops after `bytes_max` bytes. Only `sendfile`, which copies nothing, may exceed them.
pub(super) fn send_up_to(
    socket: BorrowedFd<'_>,
    queue: &mut OutQueue,
    bytes_max: usize,
) -> io::Result<usize> {
    let mut total = 0;
    while !queue.is_empty() && total < bytes_max {
        let (offered, outcome) = send_once(socket, queue, bytes_max - total);
        let sent = match outcome {
            Ok(sent) => sent,
            Err(Errno::INTR) => continue,
            Err(Errno::AGAIN) => break,
            Err(error) => return Err(error.into()),
        };
        queue.advance(sent);
        total += sent;
        if sent < offered {
            break;
        }
    }
    Ok(total)
}

/// Makes one system call. Returns how many bytes were offered and how many the kernel accepted.
fn send_once(
    socket: BorrowedFd<'_>,
    queue: &OutQueue,
    bytes_max: usize,
) -> (usize, rustix::io::Result<usize>) {
    let mut flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    let first = queue.first();
    if let Some(outcome) = send_once_from_file(socket, queue) {
        return (first.len(), outcome);
    }
    // Most responses are a single small slice. For such a slice, the overhead of a vectored write exceeds the
    // cost of sending the bytes.
    if queue.slices.len() == 1 {
        let first = &first[..first.len().min(bytes_max)];
        return (first.len(), send(socket, first, flags));
    }
    let mut count = queue.slices.len().min(SLICES_PER_CALL);
    if let Some(position) =
        queue.slices.range(1..count).position(|slice| queue.sendfile_source(slice).is_some())
    {
        count = position + 1;
        flags |= SendFlags::MORE;
    }
    let mut slices = [IoSlice::new(&[]); SLICES_PER_CALL];
    let slices = &mut slices[..count];
    let mut offered = 0;
    for (slot, slice) in slices.iter_mut().zip(&queue.slices) {
        *slot = IoSlice::new(&slice[..slice.len().min(bytes_max - offered)]);
        offered += slot.len();
    }
    (offered, sendmsg(socket, slices, &mut SendAncillaryBuffer::default(), flags))
}

/// Sends the first slice with `sendfile`. Returns `None` if the slice has to be copied instead.
fn send_once_from_file(socket: BorrowedFd<'_>, queue: &OutQueue) -> Option<rustix::io::Result<usize>> {
    let slice = queue.first();
    let (file, mut position) = queue.sendfile_source(slice)?;
    // `sendfile` has no non-blocking flag, so make the socket non-blocking.
    rustix::io::ioctl_fionbio(socket, true).ok()?;
    match rustix::fs::sendfile(socket, &file, Some(&mut position), slice.len()) {
        // The file system does not support `sendfile`, or a seccomp filter forbids it.
        Ok(0) | Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::PERM) => None,
        outcome => Some(outcome),
    }
}

#[doc(hidden)]
pub use crate::former::rt_writev::*;

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    #[test]
    fn many_slices_arrive_in_order_through_a_small_socket() {
        let (sender, mut receiver) = UnixStream::pair().unwrap();
        let mut queue = OutQueue::new();
        let mut expected = Vec::new();
        for number in 0..5_000usize {
            let slice: Vec<u8> = (0..number % 257).map(|byte| (byte + number) as u8).collect();
            expected.extend_from_slice(&slice);
            queue.push(Bytes::from(slice));
        }
        assert_eq!(queue.len_bytes(), expected.len());
        let mut got = Vec::new();
        let mut send_calls = 0;
        while !queue.is_empty() {
            let sent = send_some(sender.as_fd(), &mut queue).unwrap();
            let mut chunk = vec![0; sent];
            receiver.read_exact(&mut chunk).unwrap();
            got.extend_from_slice(&chunk);
            send_calls += 1;
        }
        assert!(send_calls > 1, "the socket accepted everything at once, so partial writes were not tested");
        assert_eq!(got, expected);
    }

    #[test]
    fn sends_long_file_slices_with_sendfile_between_copied_slices() {
        static MAPPED: [u8; 1 << 20] = [0; 1 << 20];
        static FILE: OnceLock<Arc<File>> = OnceLock::new();
        // The file's contents differ from the memory that simulates its mapping, so the received bytes show
        // which path was used.
        let contents: Vec<u8> = (0..MAPPED.len()).map(|at| (at % 251) as u8).collect();
        let mut file = tempfile::tempfile().unwrap();
        std::io::Write::write_all(&mut file, &contents).unwrap();
        FILE.set(Arc::new(file)).unwrap();
        enable_sendfile(|slice| {
            let position = slice.as_ptr().addr().checked_sub(MAPPED.as_ptr().addr())?;
            (position < MAPPED.len()).then(|| (FILE.get().unwrap().clone(), position as u64))
        });
        let (sender, mut receiver) = UnixStream::pair().unwrap();
        let mut queue = OutQueue::new();
        for slice in [&b"head"[..], &MAPPED[7..900_007], &MAPPED[..9], b"tail"] {
            queue.push(Bytes::from_static(slice));
        }
        let mut got = Vec::new();
        while !queue.is_empty() {
            let mut chunk = vec![0; send_some(sender.as_fd(), &mut queue).unwrap()];
            receiver.read_exact(&mut chunk).unwrap();
            got.extend(chunk);
        }
        // A remainder shorter than the limit is copied.
        let from_file = 900_000 - SENDFILE_BYTES_MIN;
        assert_eq!(got[..4 + from_file], [b"head", &contents[7..7 + from_file]].concat());
        assert_eq!(got[900_004..], [&[0; 9][..], b"tail"].concat());
        drop(receiver);
        queue.push(Bytes::from_static(&MAPPED));
        queue.detach_from_buffers(usize::MAX);
        assert_eq!(queue.first().as_ptr(), MAPPED.as_ptr(), "a short wait leaves a file's slice alone");
        queue.detach(usize::MAX);
        assert_ne!(queue.first().as_ptr(), MAPPED.as_ptr(), "a long one copies it");
        assert_eq!(send_some(sender.as_fd(), &mut queue).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    #[test]
    fn closed_peer_gives_an_error_instead_of_a_signal() {
        let (sender, receiver) = UnixStream::pair().unwrap();
        drop(receiver);
        let mut queue = OutQueue::new();
        queue.push(Bytes::from_static(b"x"));
        let error = send_some(sender.as_fd(), &mut queue).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
    }

    #[test]
    #[should_panic(expected = "bytes sent, but only")]
    fn advancing_past_the_queued_bytes_panics() {
        let mut queue = OutQueue::new();
        queue.push(Bytes::from_static(b"ab"));
        queue.advance(3);
    }

    #[test]
    fn a_detached_queue_has_the_same_bytes_and_keeps_no_larger_buffer_alive() {
        let request = Bytes::from((0..=255).collect::<Vec<u8>>());
        let mut queue = OutQueue::new();
        [0..10, 100..110, 200..210].into_iter().for_each(|range| queue.push(request.slice(range)));
        assert!(queue.detach(10) && !request.is_unique());
        queue.advance(15);
        assert!(!queue.detach(usize::MAX) && request.is_unique());
        assert_eq!((queue.first(), queue.len_bytes()), (&request[105..110], 15));
    }
}
