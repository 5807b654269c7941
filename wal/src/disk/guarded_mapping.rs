//! A writable mapping whose stores fail instead of ending the process. Used by a shard's thread.
//!
//! The kernel sends SIGBUS if it cannot make a page writable: on a full XFS once `cp` has shared the file's blocks,
//! after an I/O error, or if the file was truncated. During a store, the handler replaces the mapping with
//! anonymous memory, so that the copy can finish. The next store maps the file again.
//!
//! Invariant: a SIGBUS at any other address has its usual effect.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::fs::File;
use std::sync::OnceLock;
use std::sync::atomic::{Ordering, compiler_fence};
use std::{io, mem, ptr};

use memmap2::{MmapOptions, MmapRaw};

use super::WritableMapping;

thread_local! {
    /// The address and length of the mapping to which this thread is writing. A fault clears it.
    static GUARDED: Cell<Option<(usize, usize)>> = const { Cell::new(None) };
}

static PREVIOUS_ACTION: OnceLock<libc::sigaction> = OnceLock::new();

extern "C" fn on_sigbus(signal: c_int, info: *mut libc::siginfo_t, _context: *mut c_void) {
    // SAFETY: the kernel passes a valid `info`. The replaced range is exactly a mapping that the interrupted store
    // has borrowed exclusively. Only system calls and a thread-local without a destructor are used.
    unsafe {
        let address = (*info).si_addr() as usize;
        if let Some((start, len)) =
            GUARDED.take().filter(|(start, len)| (*start..start + len).contains(&address))
        {
            let flags = libc::MAP_FIXED | libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
            if libc::mmap(start as *mut c_void, len, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0)
                != libc::MAP_FAILED
            {
                return;
            }
        }
        // The instruction faults again, and the earlier handler gets that signal.
        libc::sigaction(signal, PREVIOUS_ACTION.get().unwrap_or(&mem::zeroed()), ptr::null_mut());
    }
}

fn install_handler() -> libc::sigaction {
    // SAFETY: all zeros are a valid `sigaction`, and the handler has the signature that SA_SIGINFO requires.
    unsafe {
        let (mut action, mut previous): (libc::sigaction, libc::sigaction) = (mem::zeroed(), mem::zeroed());
        action.sa_sigaction = on_sigbus as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigaction(libc::SIGBUS, &raw const action, &raw mut previous);
        previous
    }
}

#[derive(Debug)]
pub(super) struct GuardedMapping {
    file: File,
    len: usize,
    /// `None` after a fault.
    map: Option<MmapRaw>,
}

impl GuardedMapping {
    pub(super) fn new(file: File, len: usize) -> io::Result<Self> {
        PREVIOUS_ACTION.get_or_init(install_handler);
        let map = MmapOptions::new().len(len).map_raw(&file)?;
        // Avoids page faults on the first stores. Kernels before 5.14 do not support this advice.
        let _ = map.advise(memmap2::Advice::PopulateWrite);
        Ok(Self { file, len, map: Some(map) })
    }
}

impl WritableMapping for GuardedMapping {
    fn write(&mut self, bytes: &[u8], position: usize) {
        assert!(self.try_write(bytes, position), "the mapped file is writable");
    }

    fn try_write(&mut self, bytes: &[u8], position: usize) -> bool {
        assert!(position <= self.len && bytes.len() <= self.len - position, "range within the mapping");
        let Some(map) = self.map.take().or_else(|| MmapOptions::new().len(self.len).map_raw(&self.file).ok())
        else {
            return false;
        };
        GUARDED.set(Some((map.as_ptr() as usize, self.len)));
        compiler_fence(Ordering::SeqCst);
        // SAFETY: the range lies within the mapping, to which no reference exists.
        unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), map.as_mut_ptr().add(position), bytes.len()) };
        compiler_fence(Ordering::SeqCst);
        self.map = GUARDED.take().map(|_| map);
        self.map.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn a_store_fails_while_its_page_is_unavailable_and_reaches_the_file_afterwards() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(1 << 20).unwrap();
        let mut mapping = GuardedMapping::new(file.try_clone().unwrap(), 1 << 20).unwrap();
        for round in 1..4 {
            assert!(mapping.try_write(&[round], 0));
            file.set_len(1 << 16).unwrap();
            assert!(!mapping.try_write(&[9; 100], (1 << 16) - 50));
            file.set_len(1 << 20).unwrap();
            assert!(mapping.try_write(&[round], 1 << 19));
            for position in [0, 1 << 19] {
                let mut byte = [0];
                file.read_exact_at(&mut byte, position).unwrap();
                assert_eq!(byte, [round]);
            }
        }
    }
}
