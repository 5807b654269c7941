//! Disconnects the clients while a shard's thread is blocked in the kernel. Runs on a thread of its own.
//!
//! A hung file system blocks a shard when a page of its write cache faults, or when it writes to a server log on that
//! file system. The other nodes then elect new leaders, but a client would wait for its request timeout before it
//! looks for them.
//!
//! Invariants: a thread that computes, sleeps, waits for a core or is stopped does not count as blocked. Nothing here
//! waits for a disk or for a shard. A node without peers keeps its connections.

use std::fs;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::{FromRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of consecutive checks that must find a thread in the same wait.
const BLOCKED_CHECKS_MIN: u32 = 5;

/// Interval at which clients that have connected again are disconnected.
const DISCONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// Ends the thread when it is dropped.
pub(super) struct Watchdog {
    _running: mpsc::Sender<()>,
}

struct ShardThread {
    /// The thread's directory in `/proc`.
    proc_path: PathBuf,
    wait_id: Option<u64>,
    same_wait_count: u32,
}

impl ShardThread {
    fn poll_blocked(&mut self) -> bool {
        let wait =
            fs::read_to_string(self.proc_path.join("status")).ok().as_deref().and_then(uninterruptible_wait);
        self.same_wait_count = if wait == self.wait_id { self.same_wait_count.saturating_add(1) } else { 1 };
        self.wait_id = wait;
        wait.is_some() && self.same_wait_count >= BLOCKED_CHECKS_MIN
    }
}

/// Returns a number that identifies the uninterruptible wait of a thread, if it is in one.
fn uninterruptible_wait(status: &str) -> Option<u64> {
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    field("State:").filter(|state| state.starts_with('D'))?;
    field("voluntary_ctxt_switches:")?.parse().ok()
}

impl Watchdog {
    /// Watches the shards, which must be running.
    pub(super) fn start(listeners: Vec<SocketAddr>, has_peers: impl Fn() -> bool + Send + 'static) -> Self {
        let is_shard =
            |task: &PathBuf| fs::read(task.join("comm")).is_ok_and(|name| name.starts_with(b"shard-"));
        let mut threads: Vec<_> = entries("/proc/self/task")
            .filter(is_shard)
            .map(|task| ShardThread { proc_path: task, wait_id: None, same_wait_count: 0 })
            .collect();
        let (running, stopped) = mpsc::channel();
        let watch = move || {
            let mut was_blocked = false;
            while stopped.recv_timeout(if was_blocked { DISCONNECT_INTERVAL } else { CHECK_INTERVAL })
                == Err(RecvTimeoutError::Timeout)
            {
                let is_blocked =
                    has_peers() && threads.iter_mut().fold(false, |any, thread| any | thread.poll_blocked());
                if is_blocked {
                    disconnect(&listeners);
                } else if was_blocked {
                    // Not logged earlier, because the log may be on the hung disk.
                    tracing::warn!(
                        "clients were disconnected while a shard's thread waited for the disk; check the disk and the kernel log"
                    );
                }
                was_blocked = is_blocked;
            }
        };
        if let Err(error) = std::thread::Builder::new().name("watchdog".to_owned()).spawn(watch) {
            tracing::warn!(%error, "cannot start the watchdog; clients of a blocked shard wait for their request timeout");
        }
        Self { _running: running }
    }
}

fn entries(directory: &str) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Shuts down the connections to these listeners. Any of them may wait for the blocked shard.
fn disconnect(listeners: &[SocketAddr]) {
    for socket in entries("/proc/self/fd").filter_map(|link| duplicate_socket(&link)) {
        let (Ok(local), Ok(_)) = (socket.local_addr(), socket.peer_addr()) else { continue };
        if listeners
            .iter()
            .any(|bound| *bound == local || bound.ip().is_unspecified() && bound.port() == local.port())
        {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

/// The owner may close the descriptor at any time, and its number may be reused, so only the duplicate is used.
fn duplicate_socket(link: &Path) -> Option<TcpStream> {
    fs::read_link(link).ok()?.to_str()?.strip_prefix("socket:")?;
    let number: RawFd = link.file_name()?.to_str()?.parse().ok()?;
    // SAFETY: `fcntl` accepts any number, and leaves the original unchanged. Nothing else owns the new descriptor.
    unsafe {
        let duplicate = libc::fcntl(number, libc::F_DUPFD_CLOEXEC, 0);
        (duplicate >= 0).then(|| TcpStream::from_raw_fd(duplicate))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_an_uninterruptible_wait_counts() {
        let status = fs::read_to_string("/proc/thread-self/status").unwrap();
        for state in ["R (running)", "S (sleeping)", "T (stopped)", "D (disk sleep)"] {
            assert_eq!(
                uninterruptible_wait(&status.replace("R (running)", state)).is_some(),
                state.starts_with('D')
            );
        }
    }

    #[test]
    fn clients_are_disconnected_but_their_listener_and_other_ports_stay_open() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        for _ in 0..2 {
            let pairs = listeners.each_ref().map(|listener| {
                (TcpStream::connect(listener.local_addr().unwrap()).unwrap(), listener.accept().unwrap().0)
            });
            disconnect(&[listeners[0].local_addr().unwrap()]);
            let received = pairs.map(|(mut client, mut server)| {
                let _ = server.write(b"x");
                client.read(&mut [0]).unwrap()
            });
            assert_eq!(received, [0, 1]);
        }
    }
}
