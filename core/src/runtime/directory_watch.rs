//! Checks whether the paths of a node's directories still lead to the directories that it uses: for each health report,
//! and once a second for the server log. It also checks the free space of a separate WAL disk. The checks run on a thread
//! of their own, because they block on a hung disk.
//!
//! Invariant: a report gets the result of a check that began after its request, unless the thread is stuck. It then gets
//! the previous result.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, SyncSender, TryRecvError};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use chronik_net::rt::executor::sleep;
use chronik_wal::lock::DirectoryLock;

/// Interval between the periodic checks, which run while no health report requests one.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum time that a report waits for its check.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// Interval at which a shard's task looks for the result, because no other thread may wake it.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Maximum number of queued requests. Only a stuck thread has that many, so further reports do not wait.
const REQUESTS_MAX: usize = 64;

/// The thread drops a request when its check is complete.
type CheckRequest = Sender<()>;

/// A handle of the thread. The default one watches nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct DirectoryWatch {
    requests: Option<SyncSender<CheckRequest>>,
    found: Arc<Findings>,
}

/// The results of the latest check.
#[derive(Debug, Default)]
struct Findings {
    is_hidden: AtomicBool,
    is_wal_disk_full: AtomicBool,
}

impl DirectoryWatch {
    /// Starts the thread, which ends when the locks or all handles are dropped.
    pub(crate) fn start(
        locks: &Arc<[DirectoryLock]>,
        is_wal_disk_full: impl Fn() -> bool + Send + 'static,
    ) -> io::Result<Self> {
        let (requests, inbox) = mpsc::sync_channel(REQUESTS_MAX);
        let watch = Self { requests: Some(requests), found: Arc::default() };
        let (locks, found) = (Arc::downgrade(locks), watch.found.clone());
        let thread = std::thread::Builder::new().name("directories".to_owned());
        thread.spawn(move || run_checks(&locks, is_wal_disk_full, &inbox, &found))?;
        Ok(watch)
    }

    /// Returns whether a mount or a move has hidden a directory. For a shard's task.
    pub(crate) async fn is_hidden(&self) -> bool {
        let (check, started_at) = (self.request_check(), Instant::now());
        while check.try_recv() == Err(TryRecvError::Empty) && started_at.elapsed() < CHECK_TIMEOUT {
            sleep(POLL_INTERVAL).await;
        }
        self.found.is_hidden.load(Ordering::Acquire)
    }

    /// Like [`Self::is_hidden`], for any other thread.
    pub(crate) fn is_hidden_blocking(&self) -> bool {
        _ = self.request_check().recv_timeout(CHECK_TIMEOUT);
        self.found.is_hidden.load(Ordering::Acquire)
    }

    /// Returns whether the disk of `wal_dir` lacked the space for a restart at the latest check.
    pub(crate) fn is_wal_disk_full(&self) -> bool {
        self.found.is_wal_disk_full.load(Ordering::Acquire)
    }

    /// Returns a channel that disconnects when there is nothing more to wait for.
    fn request_check(&self) -> Receiver<()> {
        let (request, check) = mpsc::channel();
        if let Some(requests) = &self.requests {
            _ = requests.try_send(request);
        }
        check
    }
}

/// Returns the path of a locked directory over which a disk has been mounted, or from which one has been unmounted.
pub(crate) fn replaced_path(locks: &[DirectoryLock]) -> Option<&Path> {
    locks.iter().find_map(DirectoryLock::replaced_path)
}

fn run_checks(
    locks: &Weak<[DirectoryLock]>,
    is_wal_disk_full: impl Fn() -> bool,
    inbox: &Receiver<CheckRequest>,
    found: &Findings,
) {
    loop {
        let request = inbox.recv_timeout(CHECK_INTERVAL);
        if matches!(request, Err(RecvTimeoutError::Disconnected)) {
            return;
        }
        let Some(locks) = locks.upgrade() else { return };
        let path = replaced_path(&locks);
        let was_hidden = found.is_hidden.swap(path.is_some(), Ordering::Release);
        found.is_wal_disk_full.store(is_wal_disk_full(), Ordering::Release);
        drop(request);
        if let Some(path) = path.filter(|_| !was_hidden) {
            tracing::warn!(
                path = %path.display(),
                "this path has become another directory since the node started, as after a mount. The node keeps using the \
                 earlier directory, and would not find it after a restart"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_gets_the_previous_result_while_the_thread_is_stuck() {
        let (requests, _inbox) = mpsc::sync_channel(1);
        let found = Findings { is_hidden: AtomicBool::new(true), ..Findings::default() };
        let watch = DirectoryWatch { requests: Some(requests), found: Arc::new(found) };
        assert!(watch.is_hidden_blocking());
        assert_eq!(watch.request_check().try_recv(), Err(TryRecvError::Disconnected), "the queue is full");
    }
}
