//! The io_uring backend. Operations are batched and submitted in one system call, which also waits for
//! completions.
//!
//! Requires only the features of Linux 5.11. If the kernel supports it, the backend also uses linked
//! operations that produce a single completion, and multishot polls for signals. No io_uring set-up flag is used for speed, because none has
//! shown a gain.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use bytes::Bytes;
use io_uring::squeue::Flags;
use io_uring::{IoUring, cqueue, opcode, squeue, types};

use super::kernel::Wait;
use super::operations::{IoOperation, SIGNAL_FLAG, WRITE_RESULT_FLAG};
use super::ready::Direction;

/// Size of the completion queue as a multiple of the submission queue size. It is larger because a shard
/// waits for thousands of sockets at once. If it overflows, the kernel buffers the extra completions.
const COMPLETION_QUEUE_FACTOR: usize = 8;
/// Operation number of a cancellation request, whose completion is ignored.
const CANCELLATION_NUMBER: u64 = u64::MAX;
/// Flag added to the number of a poll. Some kernels would otherwise match its cancellation with a completed disk operation that
/// had the same number.
const POLL_FLAG: u64 = 1 << 60;

pub(super) struct Uring {
    ring: IoUring,
    /// Entries that did not fit in the submission queue, in order.
    overflow: VecDeque<squeue::Entry>,
    /// Whether two linked entries are queued, which must be submitted together.
    has_linked_entries: bool,
}

impl Uring {
    pub(super) fn new(depth: usize) -> io::Result<Self> {
        let size =
            |count: usize| u32::try_from(count).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL));
        let completions = size(depth.saturating_mul(COMPLETION_QUEUE_FACTOR))?;
        let ring = IoUring::builder().dontfork().setup_cqsize(completions).build(size(depth)?)?;
        if !ring.params().is_feature_ext_arg() || !ring.params().is_feature_nodrop() {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "this kernel's io_uring is too old"));
        }
        Ok(Self { ring, overflow: VecDeque::new(), has_linked_entries: false })
    }

    /// Queues an operation for the next [`Self::enter`]. The caller must keep the operation alive until it
    /// completes.
    pub(super) fn enqueue(&mut self, number: usize, operation: &IoOperation) -> io::Result<()> {
        let number = number as u64;
        let entry = match operation {
            IoOperation::PollReadiness(descriptor, direction) => {
                // Multishot polls have no feature flag, but came with the same kernel as this one.
                let is_multishot =
                    *direction == Direction::Signal && self.ring.params().is_feature_resource_tagging();
                let poll = opcode::PollAdd::new(types::Fd(*descriptor), direction.events());
                self.push(poll.multi(is_multishot).build().user_data(number | POLL_FLAG));
                return Ok(());
            }
            IoOperation::Open(path) => {
                let flags = libc::O_WRONLY | libc::O_DIRECT | libc::O_CLOEXEC;
                opcode::OpenAt::new(types::Fd(libc::AT_FDCWD), path.as_ptr()).flags(flags).build()
            }
            IoOperation::Write(file, bytes, position) => write_entry(file, bytes, *position, 0)?,
            IoOperation::WriteDsync(file, bytes, position) => {
                write_entry(file, bytes, *position, libc::RWF_DSYNC)?
            }
            IoOperation::Sync(file) => sync_entry(file),
            IoOperation::WriteThenSync(file, bytes, position) => {
                let first = write_entry(file, bytes, *position, 0)?.user_data(number | WRITE_RESULT_FLAG);
                return self.push_linked(first, sync_entry(file).user_data(number));
            }
        };
        self.push(entry.user_data(number));
        Ok(())
    }

    fn push(&mut self, entry: squeue::Entry) {
        if self.overflow.is_empty() && self.try_push(&entry) {
            return;
        }
        self.overflow.push_back(entry);
        // The queue is full, so submit its entries. If the kernel is short of memory, the next call retries.
        if !self.has_linked_entries {
            let _ = self.ring.submit();
            self.drain_overflow();
        }
    }

    /// Queues two linked entries. The second starts only if the first succeeds, in which case only the second
    /// produces a completion. Fails if the queue has no space for both entries, or if the kernel is too old.
    fn push_linked(&mut self, first: squeue::Entry, second: squeue::Entry) -> io::Result<()> {
        let has_capacity = self.ring.params().is_feature_skip_cqe_on_success() && self.overflow.is_empty();
        let pair = [first.flags(Flags::IO_LINK | Flags::SKIP_SUCCESS), second];
        // SAFETY: the caller of `enqueue` keeps the memory that the entries point to alive, at stable addresses.
        if !has_capacity || unsafe { self.ring.submission().push_multiple(&pair) }.is_err() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.has_linked_entries = true;
        Ok(())
    }

    fn try_push(&mut self, entry: &squeue::Entry) -> bool {
        // SAFETY: the caller of `enqueue` keeps the memory that the entry points to alive, at a stable address.
        unsafe { self.ring.submission().push(entry) }.is_ok()
    }

    /// Moves overflow entries into the submission queue.
    fn drain_overflow(&mut self) {
        while let Some(entry) = self.overflow.pop_front() {
            if !self.try_push(&entry) {
                return self.overflow.push_front(entry);
            }
        }
    }

    /// Cancels a readiness poll, which then completes immediately.
    pub(super) fn cancel_poll(&mut self, number: u64) {
        // `PollRemove` fails while the kernel reports an event, which would leave a multishot poll active.
        self.push(opcode::AsyncCancel::new(number | POLL_FLAG).build().user_data(CANCELLATION_NUMBER));
    }

    /// Submits the queued entries and appends the available completions to `completed`.
    pub(super) fn enter(&mut self, wait: Wait, completed: &mut Vec<(u64, i32)>) -> io::Result<()> {
        self.drain_overflow();
        let (queued_count, has_cq_overflow) = {
            let queue = self.ring.submission();
            (queue.len(), queue.cq_overflow())
        };
        let has_unsubmitted = queued_count > 0;
        let has_completions = !self.ring.completion().is_empty();
        let enter_result = match wait {
            Wait::Blocking(_) if has_completions => self.submit_if(has_unsubmitted || has_cq_overflow),
            Wait::Blocking(None) => self.ring.submit_and_wait(1),
            Wait::Blocking(Some(timeout)) => {
                let timeout = types::Timespec::from(timeout);
                self.ring.submitter().submit_with_args(1, &types::SubmitArgs::new().timespec(&timeout))
            }
            Wait::NonBlocking => self.submit_if(has_unsubmitted || has_cq_overflow),
            Wait::NoSyscall => Ok(0),
        };
        // Transient errors: timeout, signal or temporary lack of memory. Entries that were not consumed are
        // submitted by the next call.
        let transient_errors = [libc::ETIME, libc::EINTR, libc::EAGAIN, libc::EBUSY];
        if let Ok(submitted_count @ 1..) = enter_result {
            if self.has_linked_entries && submitted_count < queued_count {
                // The sync may have started without its write, so a WAL write could wrongly be reported as
                // durable.
                return Err(io::Error::other(
                    "io_uring accepted only part of a submission that contains a linked write and sync",
                ));
            }
            self.has_linked_entries = false;
        }
        match enter_result {
            Err(error) if !error.raw_os_error().is_some_and(|number| transient_errors.contains(&number)) => {
                Err(error)
            }
            _ => {
                completed.extend(self.ring.completion().map(|entry| {
                    let flag = if cqueue::more(entry.flags()) { SIGNAL_FLAG } else { 0 };
                    (entry.user_data() & !POLL_FLAG | flag, entry.result())
                }));
                Ok(())
            }
        }
    }

    fn submit_if(&mut self, needed: bool) -> io::Result<usize> {
        if needed { self.ring.submit() } else { Ok(0) }
    }
}

fn write_entry(file: &File, bytes: &Bytes, position: u64, flags: i32) -> io::Result<squeue::Entry> {
    let length = u32::try_from(bytes.len()).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    Ok(opcode::Write::new(types::Fd(file.as_raw_fd()), bytes.as_ptr(), length)
        .offset(position)
        .rw_flags(flags)
        .build())
}

fn sync_entry(file: &File) -> squeue::Entry {
    opcode::Fsync::new(types::Fd(file.as_raw_fd())).flags(types::FsyncFlags::DATASYNC).build()
}
