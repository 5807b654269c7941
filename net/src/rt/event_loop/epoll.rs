//! The backend without io_uring: epoll for sockets and mailboxes, and a thread for disk I/O.
//!
//! Each wait is armed separately as a one-shot event, so it reflects the descriptor's state at the time of
//! arming, as with io_uring. Only signals are edge-triggered. The disk thread runs its operations in order and returns the results through a
//! queue and an eventfd. The thread exits with the loop.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, IntoRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::{io, thread};

use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::event::{EventfdFlags, Timespec, eventfd};
use rustix::io::Errno;

use super::kernel::Wait;
use super::operations::{IoOperation, SIGNAL_FLAG, WRITE_RESULT_FLAG};
use super::ready::Direction;
use crate::rt::executor::reset_cpu_affinity;
use crate::rt::panics::AbortOnPanic;

/// Maximum number of events per call. Further events are returned by the next call.
const EVENTS_PER_CALL_MAX: usize = 256;

/// The tasks that wait for a descriptor: one reader and one writer.
#[derive(Default)]
struct Waiters {
    reader: Option<usize>,
    writer: Option<usize>,
    /// Whether the reader waits for signals, and therefore stays registered.
    is_signal: bool,
}

pub(in crate::rt) struct Epoll {
    epoll: OwnedFd,
    waiters: HashMap<RawFd, Waiters>,
    /// Completions that can be returned without a system call.
    completed: Vec<(u64, i32)>,
    disk_requests: Sender<(u64, IoOperation)>,
    disk_completions: Receiver<(u64, i32)>,
    eventfd: Arc<OwnedFd>,
}

impl Epoll {
    pub(super) fn new() -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let wakeup = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        epoll::add(&epoll, &wakeup, EventData::new_u64(wakeup.as_raw_fd() as u64), EventFlags::IN)?;
        let ((to_disk, requests), (completions, from_disk)) = (channel(), channel());
        let disk_wakeup = wakeup.clone();
        thread::Builder::new()
            .name("disk".to_owned())
            .spawn(move || run_disk_thread(&requests, &completions, &disk_wakeup))?;
        let (waiting, completed) = (HashMap::new(), Vec::new());
        Ok(Self {
            epoll,
            waiters: waiting,
            completed,
            disk_requests: to_disk,
            disk_completions: from_disk,
            eventfd: wakeup,
        })
    }

    pub(super) fn enqueue(&mut self, operation_number: usize, operation: &IoOperation) -> io::Result<()> {
        let IoOperation::PollReadiness(descriptor, direction) = operation else {
            let sent = self.disk_requests.send((operation_number as u64, operation.clone()));
            return sent.map_err(|_| io::Error::other("the disk I/O thread has exited"));
        };
        let waiting = self.waiters.entry(*descriptor).or_default();
        match direction {
            Direction::Read => waiting.reader = Some(operation_number),
            Direction::Write => waiting.writer = Some(operation_number),
            Direction::Signal => (waiting.reader, waiting.is_signal) = (Some(operation_number), true),
        }
        if self.arm(*descriptor).is_err() {
            // The error surfaces when the descriptor is used.
            self.complete(*descriptor, EventFlags::ERR);
        }
        Ok(())
    }

    /// Arms an event for the directions that tasks are waiting for.
    fn arm(&self, descriptor: RawFd) -> io::Result<()> {
        let Some(waiting) = self.waiters.get(&descriptor) else { return Ok(()) };
        let mut events = if waiting.is_signal { EventFlags::ET } else { EventFlags::ONESHOT };
        events.set(EventFlags::IN | EventFlags::RDHUP, waiting.reader.is_some());
        events.set(EventFlags::OUT, waiting.writer.is_some());
        // SAFETY: a task that waits for a descriptor keeps it open, or cancels the wait first.
        let descriptor = unsafe { BorrowedFd::borrow_raw(descriptor) };
        let data = EventData::new_u64(descriptor.as_raw_fd() as u64);
        match epoll::modify(&self.epoll, descriptor, data, events) {
            Err(Errno::NOENT) => Ok(epoll::add(&self.epoll, descriptor, data, events)?),
            modified => Ok(modified?),
        }
    }

    fn complete(&mut self, descriptor: RawFd, events: EventFlags) {
        let Some(waiting) = self.waiters.get_mut(&descriptor) else { return };
        let is_closed = events.intersects(EventFlags::ERR | EventFlags::HUP);
        if waiting.is_signal && !is_closed {
            return self.completed.extend(waiting.reader.map(|number| (number as u64 | SIGNAL_FLAG, 0)));
        }
        if is_closed || events.intersects(EventFlags::IN | EventFlags::RDHUP) {
            self.completed.extend(waiting.reader.take().map(|operation_number| (operation_number as u64, 0)));
        }
        if is_closed || events.contains(EventFlags::OUT) {
            self.completed.extend(waiting.writer.take().map(|operation_number| (operation_number as u64, 0)));
        }
        if waiting.reader.is_some() || waiting.writer.is_some() {
            // The event was for the other direction, but a one-shot event disarms both directions, so arm it
            // again.
            if self.arm(descriptor).is_err() {
                self.complete(descriptor, EventFlags::ERR);
            }
        } else {
            self.waiters.remove(&descriptor);
        }
    }

    pub(super) fn cancel_poll(&mut self, operation_number: usize, descriptor: RawFd) {
        if let Some(waiting) = self.waiters.get_mut(&descriptor) {
            waiting.reader.take_if(|reader| *reader == operation_number);
            waiting.writer.take_if(|writer| *writer == operation_number);
            if waiting.reader.is_none() && waiting.writer.is_none() {
                self.waiters.remove(&descriptor);
            }
        }
        // SAFETY: the wait is cancelled before its descriptor is closed.
        let descriptor = unsafe { BorrowedFd::borrow_raw(descriptor) };
        // Keep the descriptor registered while a task waits for the other direction.
        if !self.waiters.contains_key(&descriptor.as_raw_fd()) {
            let _ = epoll::delete(&self.epoll, descriptor);
        }
        self.completed.push((operation_number as u64, -libc::ECANCELED));
    }

    pub(super) fn enter(&mut self, wait: Wait, completions: &mut Vec<(u64, i32)>) -> io::Result<()> {
        let zero_timeout = Timespec { tv_sec: 0, tv_nsec: 0 };
        let timeout = match wait {
            Wait::NoSyscall => return Ok(()),
            Wait::Blocking(timeout) if self.completed.is_empty() => {
                timeout.map(|timeout| Timespec::try_from(timeout).unwrap_or(zero_timeout))
            }
            _ => Some(zero_timeout),
        };
        let mut events =
            [Event { flags: EventFlags::empty(), data: EventData::new_u64(0) }; EVENTS_PER_CALL_MAX];
        let count = match epoll::wait(&self.epoll, &mut events[..], timeout.as_ref()) {
            Ok(count) => count,
            Err(Errno::INTR) => 0,
            Err(error) => return Err(error.into()),
        };
        for event in &events[..count] {
            let descriptor = RawFd::try_from(event.data.u64()).unwrap_or(-1);
            if descriptor == self.eventfd.as_raw_fd() {
                // Read the counter before taking the results, so that a result that arrives in between
                // signals the eventfd again.
                let _ = rustix::io::read(&*self.eventfd, &mut [0u8; 8][..]);
                self.completed.extend(self.disk_completions.try_iter());
            } else {
                self.complete(descriptor, event.flags);
            }
        }
        completions.append(&mut self.completed);
        Ok(())
    }
}

/// The disk I/O thread.
fn run_disk_thread(
    requests: &Receiver<(u64, IoOperation)>,
    completions: &Sender<(u64, i32)>,
    eventfd: &OwnedFd,
) {
    let _guard = AbortOnPanic;
    reset_cpu_affinity();
    for (operation_number, operation) in requests {
        let (is_write_result, result) = execute(&operation);
        let result = result.unwrap_or_else(|error| -error.raw_os_error().unwrap_or(libc::EIO));
        drop(operation);
        if completions
            .send((operation_number | if is_write_result { WRITE_RESULT_FLAG } else { 0 }, result))
            .is_err()
        {
            return;
        }
        // A write to an eventfd fails only when it is already readable.
        let _ = rustix::io::write(eventfd.as_fd(), &1u64.to_ne_bytes());
    }
}

/// Runs an operation. Returns whether a write-then-sync stopped after its write, and the result.
fn execute(operation: &IoOperation) -> (bool, io::Result<i32>) {
    let length = |written: usize| i32::try_from(written).unwrap_or(i32::MAX);
    match operation {
        IoOperation::PollReadiness(..) => (false, Err(io::ErrorKind::InvalidInput.into())),
        IoOperation::Open(path) => {
            let path = Path::new(OsStr::from_bytes(path.as_bytes()));
            let opened = std::fs::OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(path);
            (false, opened.map(|file| file.into_raw_fd()))
        }
        IoOperation::Write(file, bytes, position) => (false, file.write_at(bytes, *position).map(length)),
        IoOperation::WriteDsync(file, bytes, position) => {
            let written = rustix::io::pwritev2(
                file,
                &[io::IoSlice::new(bytes)],
                *position,
                rustix::io::ReadWriteFlags::DSYNC,
            );
            (false, written.map(length).map_err(io::Error::from))
        }
        IoOperation::Sync(file) => (false, file.sync_data().map(|()| 0)),
        IoOperation::WriteThenSync(file, bytes, position) => match file.write_at(bytes, *position) {
            Ok(written) if written == bytes.len() => (false, file.sync_data().map(|()| 0)),
            short => (true, short.map(length)),
        },
    }
}
