//! The ring itself: what is asked for is gathered and goes to the kernel in one system call, with the wait
//! for answers.
//!
//! Uses only features that every kernel since 5.11 has, and links that answer once where the kernel has them;
//! no set-up flag has shown a gain.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use bytes::Bytes;
use io_uring::squeue::Flags;
use io_uring::{IoUring, opcode, squeue, types};

use super::kernel::Wait;
use super::operations::{OF_WRITE, Question};

/// Room for answers, as a multiple of the room for questions: a shard waits for thousands of sockets at once.
/// The kernel keeps the answers beyond that.
const ANSWERS_FOR_EACH: usize = 8;
/// The number of a request to take another one back: its answer says nothing.
const TAKEN_BACK: u64 = u64::MAX;

pub(super) struct Uring {
    ring: IoUring,
    /// Entries that found no room, in order.
    behind: VecDeque<squeue::Entry>,
    /// Two linked entries wait to be handed over, which must go together.
    has_pair: bool,
}

impl Uring {
    pub(super) fn new(depth: usize) -> io::Result<Self> {
        let size =
            |count: usize| u32::try_from(count).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL));
        let answers = size(depth.saturating_mul(ANSWERS_FOR_EACH))?;
        let ring = IoUring::builder().dontfork().setup_cqsize(answers).build(size(depth)?)?;
        if !ring.params().is_feature_ext_arg() || !ring.params().is_feature_nodrop() {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "this kernel's io_uring is too old"));
        }
        Ok(Self { ring, behind: VecDeque::new(), has_pair: false })
    }

    /// Has a question go to the kernel with the next [`Self::enter`]. The caller keeps it until there is an
    /// answer.
    pub(super) fn ask(&mut self, number: usize, question: &Question) -> io::Result<()> {
        let number = number as u64;
        let entry = match question {
            Question::Ready(descriptor, direction) => {
                opcode::PollAdd::new(types::Fd(*descriptor), direction.events()).build()
            }
            Question::Open(path) => {
                let flags = libc::O_WRONLY | libc::O_DIRECT | libc::O_CLOEXEC;
                opcode::OpenAt::new(types::Fd(libc::AT_FDCWD), path.as_ptr()).flags(flags).build()
            }
            Question::Write(file, bytes, position) => write(file, bytes, *position, 0)?,
            Question::WriteDsync(file, bytes, position) => write(file, bytes, *position, libc::RWF_DSYNC)?,
            Question::Sync(file) => sync(file),
            Question::WriteThenSync(file, bytes, position) => {
                let first = write(file, bytes, *position, 0)?.user_data(number | OF_WRITE);
                return self.push_linked(first, sync(file).user_data(number));
            }
        };
        self.push(entry.user_data(number));
        Ok(())
    }

    fn push(&mut self, entry: squeue::Entry) {
        if self.behind.is_empty() && self.offer(&entry) {
            return;
        }
        self.behind.push_back(entry);
        // The queue is full: the kernel takes what is in it. Where it refuses for want of memory, the next
        // call tries again.
        if !self.has_pair {
            let _ = self.ring.submit();
            self.fill();
        }
    }

    /// The second begins when the first has ended well, and only then answers. Refused when there is no room
    /// for both, or the kernel is too old.
    fn push_linked(&mut self, first: squeue::Entry, second: squeue::Entry) -> io::Result<()> {
        let has_room = self.ring.params().is_feature_skip_cqe_on_success() && self.behind.is_empty();
        let pair = [first.flags(Flags::IO_LINK | Flags::SKIP_SUCCESS), second];
        // SAFETY: the caller of `ask` keeps what the entries point to, at addresses that do not change.
        if !has_room || unsafe { self.ring.submission().push_multiple(&pair) }.is_err() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.has_pair = true;
        Ok(())
    }

    fn offer(&mut self, entry: &squeue::Entry) -> bool {
        // SAFETY: the caller of `ask` keeps what the entry points to, at an address that does not change.
        unsafe { self.ring.submission().push(entry) }.is_ok()
    }

    /// Moves the entries that found no room into the queue.
    fn fill(&mut self) {
        while let Some(entry) = self.behind.pop_front() {
            if !self.offer(&entry) {
                return self.behind.push_front(entry);
            }
        }
    }

    /// Asks the kernel to give up waiting for a descriptor. The answer to that question then comes at once.
    pub(super) fn take_back(&mut self, number: u64) {
        self.push(opcode::PollRemove::new(number).build().user_data(TAKEN_BACK));
    }

    /// Hands over what was pushed and puts the answers that are there into `completed`.
    pub(super) fn enter(&mut self, wait: Wait, completed: &mut Vec<(u64, i32)>) -> io::Result<()> {
        self.fill();
        let (offered, overflown) = {
            let queue = self.ring.submission();
            (queue.len(), queue.cq_overflow())
        };
        let unsent = offered > 0;
        let answered = !self.ring.completion().is_empty();
        let entered = match wait {
            Wait::AtMost(_) if answered => self.submit(unsent || overflown),
            Wait::AtMost(None) => self.ring.submit_and_wait(1),
            Wait::AtMost(Some(time)) => {
                let time = types::Timespec::from(time);
                self.ring.submitter().submit_with_args(1, &types::SubmitArgs::new().timespec(&time))
            }
            Wait::Not => self.submit(unsent || overflown),
            Wait::NotEvenAsk => Ok(0),
        };
        // The time is up, a signal came, or memory is short for a moment: what was not taken goes with the
        // next call.
        let passes = [libc::ETIME, libc::EINTR, libc::EAGAIN, libc::EBUSY];
        if let Ok(taken @ 1..) = entered {
            if self.has_pair && taken < offered {
                // The second may have begun without the first: a turn would be called durable that is not.
                return Err(io::Error::other("the kernel has taken a part of what belongs together"));
            }
            self.has_pair = false;
        }
        match entered {
            Err(error) if !error.raw_os_error().is_some_and(|number| passes.contains(&number)) => Err(error),
            _ => {
                completed.extend(self.ring.completion().map(|entry| (entry.user_data(), entry.result())));
                Ok(())
            }
        }
    }

    fn submit(&mut self, needed: bool) -> io::Result<usize> {
        if needed { self.ring.submit() } else { Ok(0) }
    }
}

fn write(file: &File, bytes: &Bytes, position: u64, flags: i32) -> io::Result<squeue::Entry> {
    let length = u32::try_from(bytes.len()).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    Ok(opcode::Write::new(types::Fd(file.as_raw_fd()), bytes.as_ptr(), length)
        .offset(position)
        .rw_flags(flags)
        .build())
}

fn sync(file: &File) -> squeue::Entry {
    opcode::Fsync::new(types::Fd(file.as_raw_fd())).flags(types::FsyncFlags::DATASYNC).build()
}
