//! One nonblocking socket, with optional TLS. Frames are sent with vectored writes and received with large
//! reads.
//!
//! One read fills a fixed-size buffer with as many frames as are available, and small frames are taken from
//! that buffer. A frame that does not fit gets its own buffer and is read directly into it.

use std::io::{self, ErrorKind, Read};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;

use bytes::BytesMut;
use chronik_net::codec::ResponseFrame;
use chronik_net::rt::writev::{OutQueue, send_some};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with, sockopt};

use super::poller::Poller;
use super::tls::Tls;

/// Maximum size of one read in bytes, unless a large frame is being received.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum size of a valid response. A Fetch response holds at most 50 MiB, or a single larger batch.
const RESPONSE_BYTES_MAX: usize = 128 << 20;
const LENGTH_BYTES: usize = 4;

/// A connection, possibly not yet established.
pub struct Connection {
    stream: TcpStream,
    is_connected: bool,
    tls: Option<Tls>,
    outbound: OutQueue,
    queued_bytes: u64,
    inbound: ReceiveBuffer,
    /// Whether the last read emptied the socket. If so, nothing is read until the poller reports an event.
    is_socket_drained: bool,
}

impl Connection {
    /// Starts connecting. `poller` reports `token` when the connection is established.
    pub fn open(address: SocketAddr, tls: Option<Tls>, poller: &Poller, token: u64) -> io::Result<Self> {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = socket_with(family, SocketType::STREAM, flags, None)?;
        sockopt::set_tcp_nodelay(&socket, true)?;
        match connect(&socket, &address) {
            Ok(()) | Err(Errno::INPROGRESS) => {}
            Err(error) => return Err(error.into()),
        }
        poller.watch(&socket, token)?;
        Ok(Self {
            stream: TcpStream::from(socket),
            is_connected: false,
            tls,
            outbound: OutQueue::new(),
            queued_bytes: 0,
            inbound: ReceiveBuffer::new(),
            is_socket_drained: true,
        })
    }

    /// Returns whether the connection is established, including any TLS handshake.
    pub fn is_established(&self) -> bool {
        self.is_connected && self.tls.as_ref().is_none_or(Tls::is_handshake_complete)
    }

    /// Handles a poller event by resuming the operations that would have blocked.
    pub fn on_ready(&mut self) -> io::Result<()> {
        if !self.is_connected {
            if let Some(error) = self.stream.take_error()? {
                return Err(error);
            }
            match self.stream.peer_addr() {
                Ok(_) => self.is_connected = true,
                Err(error) if error.kind() == ErrorKind::NotConnected => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        self.is_socket_drained = false;
        self.flush()?;
        if self.is_established() {
            return Ok(());
        }
        // Continue the TLS handshake with the received data, and send any output that this produces.
        match self.read() {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        self.flush()
    }

    /// Sends as much of a frame as the socket accepts. The rest is sent after the next poller event.
    pub fn send(&mut self, frame: ResponseFrame) -> io::Result<()> {
        self.queued_bytes += frame.length() as u64;
        frame.into_slices().into_iter().for_each(|slice| self.outbound.push(slice));
        self.flush()
    }

    /// Returns the total bytes passed to [`Connection::send`].
    pub fn queued_bytes(&self) -> u64 {
        self.queued_bytes
    }

    /// Returns how many of the queued bytes have been written to the socket.
    pub fn written_bytes(&self) -> u64 {
        let unsent_tls_bytes = self.tls.as_ref().map_or(0, Tls::unsent_payload_bytes);
        self.queued_bytes - (self.outbound.len_bytes() + unsent_tls_bytes) as u64
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.tls {
            _ if !self.is_connected => Ok(()),
            Some(tls) => tls.flush(&self.stream, &mut self.outbound),
            None => send_some(self.stream.as_fd(), &mut self.outbound).map(drop),
        }
    }

    /// Returns the next frame without its length prefix, or `None` if no complete frame has arrived.
    pub fn next_frame(&mut self) -> io::Result<Option<BytesMut>> {
        loop {
            if let Some(frame) = self.inbound.next_frame()? {
                return Ok(Some(frame));
            }
            if self.is_socket_drained {
                return Ok(None);
            }
            match self.read() {
                Ok(is_drained) => self.is_socket_drained = is_drained,
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_socket_drained = true,
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads once. Returns true if the socket is known to have no more data.
    fn read(&mut self) -> io::Result<bool> {
        let buffer = self.inbound.free_space();
        let buffer_len = buffer.len();
        let read = match &mut self.tls {
            Some(tls) => tls.read(&self.stream, buffer),
            None => (&self.stream).read(buffer),
        };
        match read {
            Ok(0) => Err(io::Error::new(ErrorKind::UnexpectedEof, "the broker closed the connection")),
            Ok(count) => {
                self.inbound.mark_filled(count);
                // With TLS, more data may already be decrypted and buffered.
                Ok(self.tls.is_none() && count < buffer_len)
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(false),
            Err(error) => Err(error),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify(&self.stream);
        }
    }
}

/// Buffer of received bytes that have not been returned as frames yet. Pure.
struct ReceiveBuffer {
    chunk: Box<[u8]>,
    /// Start of the unconsumed bytes in `chunk`. They extend to `end`.
    start: usize,
    end: usize,
    /// A frame that is too large for `chunk`, and the number of its bytes received so far.
    large_frame: Option<(BytesMut, usize)>,
}

impl ReceiveBuffer {
    fn new() -> Self {
        Self { chunk: vec![0; CHUNK_BYTES].into_boxed_slice(), start: 0, end: 0, large_frame: None }
    }

    /// Returns the buffer for the next read. It is never empty.
    fn free_space(&mut self) -> &mut [u8] {
        match &mut self.large_frame {
            Some((frame, received_len)) => &mut frame[*received_len..],
            None => {
                self.chunk.copy_within(self.start..self.end, 0);
                (self.start, self.end) = (0, self.end - self.start);
                &mut self.chunk[self.end..]
            }
        }
    }

    /// Records that `count` bytes were read into the buffer returned by `free_space`.
    fn mark_filled(&mut self, count: usize) {
        match &mut self.large_frame {
            Some((_, received_len)) => *received_len += count,
            None => self.end += count,
        }
    }

    /// Splits off the next frame if it is complete.
    fn next_frame(&mut self) -> io::Result<Option<BytesMut>> {
        if let Some((frame, received)) = &self.large_frame {
            let is_complete = *received == frame.len();
            return Ok(if is_complete { self.large_frame.take().map(|(frame, _)| frame) } else { None });
        }
        let received = &self.chunk[self.start..self.end];
        let Some((prefix, body)) = received.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let declared_length = i32::from_be_bytes(*prefix);
        let length = match usize::try_from(declared_length) {
            Ok(length) if length <= RESPONSE_BYTES_MAX => length,
            _ => {
                let text = format!(
                    "invalid response size of {declared_length} bytes: the maximum is {RESPONSE_BYTES_MAX}"
                );
                return Err(io::Error::new(ErrorKind::InvalidData, text));
            }
        };
        if let Some(frame) = body.get(..length) {
            let frame = BytesMut::from(frame);
            self.start += LENGTH_BYTES + length;
            return Ok(Some(frame));
        }
        if LENGTH_BYTES + length > CHUNK_BYTES {
            let mut frame = BytesMut::zeroed(length);
            frame[..body.len()].copy_from_slice(body);
            self.large_frame = Some((frame, body.len()));
            (self.start, self.end) = (0, 0);
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame_of(length: usize) -> Vec<u8> {
        let mut bytes = (length as u32).to_be_bytes().to_vec();
        bytes.extend((0..length).map(|at| (at % 251) as u8));
        bytes
    }

    /// Feeds the bytes in reads of at most `piece` bytes, and collects the frames.
    fn frames(bytes: &[u8], piece: usize) -> Vec<BytesMut> {
        let (mut inbound, mut found, mut rest) = (ReceiveBuffer::new(), Vec::new(), bytes);
        loop {
            while let Some(frame) = inbound.next_frame().unwrap() {
                found.push(frame);
            }
            if rest.is_empty() {
                return found;
            }
            let buffer = inbound.free_space();
            let count = buffer.len().min(piece).min(rest.len());
            assert!(count > 0, "the read buffer must never be empty");
            buffer[..count].copy_from_slice(&rest[..count]);
            inbound.mark_filled(count);
            rest = &rest[count..];
        }
    }

    #[test]
    fn reassembles_frames_from_reads_of_any_size() {
        let lengths =
            [0, 1, 60, CHUNK_BYTES - 5, CHUNK_BYTES - 4, CHUNK_BYTES - 3, 3, 200_000, CHUNK_BYTES, 7];
        let bytes: Vec<u8> = lengths.iter().flat_map(|length| frame_of(*length)).collect();
        for piece in [1, 3, 1000, CHUNK_BYTES, usize::MAX] {
            let found = frames(&bytes, piece);
            assert_eq!(found.len(), lengths.len(), "pieces of {piece}");
            for (frame, length) in found.iter().zip(lengths) {
                assert_eq!(frame[..], frame_of(length)[4..], "pieces of {piece}");
            }
        }
    }

    #[test]
    fn an_impossible_length_is_an_error() {
        for declared_length in [-1, i32::MIN, i32::MAX, RESPONSE_BYTES_MAX as i32 + 1] {
            let mut inbound = ReceiveBuffer::new();
            inbound.free_space()[..4].copy_from_slice(&declared_length.to_be_bytes());
            inbound.mark_filled(4);
            assert_eq!(inbound.next_frame().unwrap_err().kind(), ErrorKind::InvalidData);
        }
    }
}
