//! Vectored writes to a socket, which glommio lacks: many slices, one system call, no copy.
//!
//! [`OutQueue`] holds the bytes that a connection still has to send, [`send_some`] offers them to the kernel.
//! The call never blocks the shard; a socket that takes nothing is reported, and the caller waits for it by
//! glommio's own `poll_write`.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;

use bytes::{Buf, Bytes};
use rustix::net::{SendAncillaryBuffer, SendFlags, send, sendmsg};

/// Slices of one call. The kernel's own limit (IOV_MAX) is 1,024; beyond a hundred a call is as long as its
/// copying.
pub const SLICES_PER_CALL: usize = 128;

/// Longest slice that [`OutQueue::detach`] copies. The copy of a longer one would hold up the shard.
const DETACH_BYTES_MAX: usize = 4 << 20;

/// Bytes to send, in order.
#[derive(Debug, Default)]
pub struct OutQueue {
    slices: VecDeque<Bytes>,
    bytes: usize,
    /// Number of slices at the front that [`OutQueue::detach`] has handled.
    detached: usize,
}

impl OutQueue {
    /// An empty queue.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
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
            Err(rustix::io::Errno::INTR) => continue,
            Err(rustix::io::Errno::AGAIN) => break,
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
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    // Most answers are one small slice, and a list costs more than their bytes.
    if queue.slices.len() == 1 {
        return (queue.first().len(), send(socket, queue.first(), flags));
    }
    let mut slices = [IoSlice::new(&[]); SLICES_PER_CALL];
    let slices = &mut slices[..queue.slices.len().min(SLICES_PER_CALL)];
    slices.iter_mut().zip(&queue.slices).for_each(|(slot, slice)| *slot = IoSlice::new(slice));
    (
        slices.iter().map(|slice| slice.len()).sum(),
        sendmsg(socket, slices, &mut SendAncillaryBuffer::default(), flags),
    )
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
