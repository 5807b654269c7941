//! Vectored writes to a socket, which glommio lacks: many slices, one system call, no copy.
//!
//! [`OutQueue`] holds the bytes that a connection still has to send, [`send_some`] offers them to the kernel.
//! The call never blocks the shard; a socket that takes nothing is reported, and the caller waits for it by
//! glommio's own `poll_write`. A long slice of a mapped file goes by `sendfile`, which copies nothing; the slice
//! stays in the queue, and so mapped, until the socket has taken it.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, OnceLock};

use bytes::{Buf, Bytes};
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendFlags, send, sendmsg};

/// Slices of one call. The kernel's own limit (IOV_MAX) is 1,024; beyond a hundred a call is as long as its
/// copying.
pub const SLICES_PER_CALL: usize = 128;

/// Longest slice that [`OutQueue::detach`] copies. The copy of a longer one would hold up the shard.
const DETACH_BYTES_MAX: usize = 4 << 20;

/// Shortest slice that is sent from its file. Copying a shorter one costs less than a system call of its own.
pub const SENDFILE_BYTES_MIN: usize = 64 << 10;

/// Bytes of such a slice that are copied to find out when a full socket takes more.
const PROBE_BYTES: usize = 1 << 10;

/// Returns the file that a slice is mapped from and the slice's position in it, without blocking.
pub type FindOrigin = fn(&[u8]) -> Option<(Arc<File>, u64)>;

static FIND_ORIGIN: OnceLock<FindOrigin> = OnceLock::new();

/// Turns `sendfile` on for all plain connections of the process. Only the first call counts. The process must ignore
/// SIGPIPE, as Rust programs do by default: `sendfile` has no flag against it.
pub fn send_from_files(find: FindOrigin) {
    FIND_ORIGIN.get_or_init(|| find);
}

/// Bytes to send, in order.
#[derive(Debug, Default)]
pub struct OutQueue {
    slices: VecDeque<Bytes>,
    bytes: usize,
    /// Number of slices at the front that [`OutQueue::detach`] has handled.
    detached: usize,
    /// Whether `sendfile` is off for this queue.
    always_copies: bool,
}

impl OutQueue {
    /// An empty queue.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty queue for a connection between two addresses.
    ///
    /// A client on the same host gets copies. There `sendfile` saves no work: the client's receive then reads the
    /// cold pages, which lowers its rate.
    #[must_use]
    pub fn between(local: IpAddr, peer: IpAddr) -> Self {
        Self { always_copies: local == peer, ..Self::default() }
    }

    /// Returns the file and position from which `slice` is sent, or `None` if it is copied.
    fn origin(&self, slice: &[u8]) -> Option<(Arc<File>, u64)> {
        FIND_ORIGIN.get().filter(|_| !self.always_copies && slice.len() >= SENDFILE_BYTES_MIN)?(slice)
    }

    /// Adds bytes at the end; an empty slice is dropped.
    pub fn push(&mut self, slice: Bytes) {
        if slice.is_empty() {
            return;
        }
        self.bytes += slice.len();
        self.slices.push_back(slice);
    }

    /// Replaces slices by copies, up to about `bytes_max`. A slice keeps the whole buffer alive that it is
    /// part of, such as a produce request for many partitions. Returns whether slices remain.
    pub fn detach(&mut self, bytes_max: usize) -> bool {
        let mut copied = 0;
        while let Some(slice) = self.slices.get_mut(self.detached).filter(|_| copied < bytes_max) {
            if slice.len() <= DETACH_BYTES_MAX {
                *slice = Bytes::copy_from_slice(slice);
                copied += slice.len();
            }
            self.detached += 1;
        }
        self.detached < self.slices.len()
    }

    /// Bytes that wait.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.bytes
    }

    /// Whether nothing waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slices.is_empty()
    }

    /// The oldest slice, or an empty one.
    #[must_use]
    pub fn first(&self) -> &[u8] {
        self.slices.front().map_or(&[], |slice| slice)
    }

    /// The bytes to offer to a full socket: the oldest slice, or a little of one that is sent from its file.
    pub(super) fn probe(&self) -> &[u8] {
        let first = self.first();
        if self.origin(first).is_some() { &first[..PROBE_BYTES] } else { first }
    }

    /// Shows the next bytes in one piece: a slice of at least `joined_bytes` as it is, up to `max`, or smaller
    /// ones joined up to that length.
    pub(super) fn with_next<R>(&self, joined_bytes: usize, max: usize, act: impl FnOnce(&[u8]) -> R) -> R {
        let first = self.first();
        if first.len() >= joined_bytes || self.slices.len() == 1 {
            return act(&first[..first.len().min(max.max(joined_bytes))]);
        }
        let mut joined = Vec::with_capacity(joined_bytes.min(self.bytes));
        for slice in &self.slices {
            let room = joined_bytes - joined.len();
            joined.extend_from_slice(&slice[..slice.len().min(room)]);
            if slice.len() >= room {
                break;
            }
        }
        act(&joined)
    }

    /// Forgets `sent` bytes at the front and drops the slices that are done.
    ///
    /// # Panics
    /// When more were sent than waited.
    pub fn advance(&mut self, mut sent: usize) {
        assert!(sent <= self.bytes, "{sent} bytes sent of {}", self.bytes);
        self.bytes -= sent;
        while let Some(first) = self.slices.front_mut() {
            if sent < first.len() {
                first.advance(sent);
                return;
            }
            sent -= first.len();
            self.slices.pop_front();
            self.detached = self.detached.saturating_sub(1);
        }
    }
}

/// Sends as much of the queue as the socket takes now, in as few calls as it needs, and forgets it.
///
/// Returns the number of bytes sent; the queue is not empty afterwards when the socket is full.
///
/// # Errors
/// What the socket says; "would block" is not an error.
pub fn send_some(socket: BorrowedFd<'_>, queue: &mut OutQueue) -> io::Result<usize> {
    let mut total = 0;
    while !queue.is_empty() {
        let (offered, outcome) = offer(socket, queue);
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

/// One call to the kernel: how many bytes it was offered, and how many it took.
fn offer(socket: BorrowedFd<'_>, queue: &OutQueue) -> (usize, rustix::io::Result<usize>) {
    let mut flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    let first = queue.first();
    if let Some(outcome) = offer_from_file(socket, queue) {
        return (first.len(), outcome);
    }
    // Most answers are one small slice, and a list costs more than their bytes.
    if queue.slices.len() == 1 {
        return (first.len(), send(socket, first, flags));
    }
    let mut count = queue.slices.len().min(SLICES_PER_CALL);
    if let Some(before) = queue.slices.range(1..count).position(|slice| queue.origin(slice).is_some()) {
        count = before + 1;
        flags |= SendFlags::MORE;
    }
    let mut slices = [IoSlice::new(&[]); SLICES_PER_CALL];
    let slices = &mut slices[..count];
    slices.iter_mut().zip(&queue.slices).for_each(|(slot, slice)| *slot = IoSlice::new(slice));
    (
        slices.iter().map(|slice| slice.len()).sum(),
        sendmsg(socket, slices, &mut SendAncillaryBuffer::default(), flags),
    )
}

/// Sends a slice from its file. Returns none if it has to be copied instead.
fn offer_from_file(socket: BorrowedFd<'_>, queue: &OutQueue) -> Option<rustix::io::Result<usize>> {
    let slice = queue.first();
    let (file, mut position) = queue.origin(slice)?;
    // `sendfile` has no flag for this.
    rustix::io::ioctl_fionbio(socket, true).ok()?;
    match rustix::fs::sendfile(socket, &file, Some(&mut position), slice.len()) {
        // The file system does not support it, or a seccomp filter forbids it.
        Ok(0) | Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::PERM) => None,
        outcome => Some(outcome),
    }
}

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
        let mut stalls = 0;
        while !queue.is_empty() {
            let sent = send_some(sender.as_fd(), &mut queue).unwrap();
            let mut chunk = vec![0; sent];
            receiver.read_exact(&mut chunk).unwrap();
            got.extend_from_slice(&chunk);
            stalls += 1;
        }
        assert!(stalls > 1, "the socket took everything at once: partial writes were not tried");
        assert_eq!(got, expected);
    }

    #[test]
    fn long_slices_of_a_file_are_sent_from_it_between_copied_ones() {
        static MAPPED: [u8; 1 << 20] = [0; 1 << 20];
        static FILE: OnceLock<Arc<File>> = OnceLock::new();
        // The file differs from the memory that stands for its mapping, so the bytes show which way they took.
        let contents: Vec<u8> = (0..MAPPED.len()).map(|at| (at % 251) as u8).collect();
        let mut file = tempfile::tempfile().unwrap();
        std::io::Write::write_all(&mut file, &contents).unwrap();
        FILE.set(Arc::new(file)).unwrap();
        send_from_files(|slice| {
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
        // A rest that is shorter than the limit is copied.
        let from_file = 900_000 - SENDFILE_BYTES_MIN;
        assert_eq!(got[..4 + from_file], [b"head", &contents[7..7 + from_file]].concat());
        assert_eq!(got[900_004..], [&[0; 9][..], b"tail"].concat());
        drop(receiver);
        queue.push(Bytes::from_static(&MAPPED));
        assert_eq!(send_some(sender.as_fd(), &mut queue).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    #[test]
    fn a_closed_peer_is_an_error_and_no_signal() {
        let (sender, receiver) = UnixStream::pair().unwrap();
        drop(receiver);
        let mut queue = OutQueue::new();
        queue.push(Bytes::from_static(b"x"));
        let error = send_some(sender.as_fd(), &mut queue).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
    }

    #[test]
    #[should_panic(expected = "bytes sent of")]
    fn more_sent_than_waited_is_a_broken_invariant() {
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
