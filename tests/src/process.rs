//! Child processes of a test. A child is killed when dropped, or by the kernel if the test dies first.

use std::fs::{File, OpenOptions};
use std::io;
use std::net::TcpListener;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

/// The default port range. It is below Linux's ephemeral range, so that no outgoing connection takes a port
/// before the server binds it.
const PORTS: (u16, u16) = (15_000, 29_999);
/// Environment variable that overrides the port range on a shared machine: `CHRONIK_TEST_PORTS=23000-24999`.
const PORTS_VARIABLE: &str = "CHRONIK_TEST_PORTS";
/// Interval between checks for a child's exit.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

static NEXT_PORT: AtomicU16 = AtomicU16::new(0);

/// Returns a port of 127.0.0.1 that is not in use and has not been given to another test in this process.
#[must_use]
pub fn free_port() -> u16 {
    let (first, last) = port_range();
    let count = last - first + 1;
    // Each process starts at a different port, and its threads share one counter.
    let start = u16::try_from(u64::from(std::process::id()) * 97 % u64::from(count))
        .expect("the remainder is below the port count");
    for _ in 0..count {
        let step = NEXT_PORT.fetch_add(1, Ordering::Relaxed) % count;
        let port = first + (start + step) % count;
        if let Ok(probe) = TcpListener::bind(("127.0.0.1", port)) {
            // A child that another thread is spawning may hold a copy of the socket, which must not go on listening.
            rustix::net::shutdown(probe, rustix::net::Shutdown::Both).expect("a listener can be shut down");
            return port;
        }
    }
    panic!("no free port on 127.0.0.1 from {first} to {last}");
}

fn port_range() -> (u16, u16) {
    let Ok(text) = std::env::var(PORTS_VARIABLE) else { return PORTS };
    let range =
        text.split_once('-').and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok()?)));
    match range {
        Some((first, last)) if first < last && last < 30_000 => (first, last),
        _ => panic!("{PORTS_VARIABLE}={text}: must be FIRST-LAST, below 30000"),
    }
}

/// Waits until `condition` returns true. Panics after `timeout`.
pub fn eventually(what: &str, timeout: Duration, condition: impl FnMut() -> bool) {
    assert!(poll_until(timeout, condition), "timed out after {timeout:?} waiting for this condition: {what}");
}

fn has_stopped_thread(process_id: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{process_id}/task")).into_iter().flatten().flatten();
    threads
        .filter_map(|thread| std::fs::read_to_string(thread.path().join("status")).ok())
        .any(|status| status.contains("\nState:\tT"))
}

/// Waits until `condition` returns true. Returns false after `timeout`.
pub fn poll_until(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let started_at = Instant::now();
    while !condition() {
        if started_at.elapsed() >= timeout {
            return false;
        }
        // Many conditions start a program, so a long wait checks less often.
        std::thread::sleep((started_at.elapsed() / 20).clamp(POLL_INTERVAL, 20 * POLL_INTERVAL));
    }
    true
}

/// Sets the soft and hard limits on open files for the command's process, so that it cannot raise them.
pub fn limit_open_files(command: &mut Command, limit: u64) {
    // SAFETY: between fork and exec only prlimit is called. It is safe to call there, and it reads only the
    // closure's own copy of the limit.
    unsafe {
        command.pre_exec(move || set_open_files(0, limit, limit));
    }
}

/// Sets the soft and hard limits on open files of a running process. A `process_id` of 0 means this process.
///
/// # Errors
/// If the kernel rejects the limits.
pub fn set_open_files(process_id: i32, soft: u64, hard: u64) -> io::Result<()> {
    let limits = libc::rlimit { rlim_cur: soft, rlim_max: hard };
    // SAFETY: the kernel reads `limits`, which lives on this stack frame, and is given nothing to write to.
    let result =
        unsafe { libc::prlimit(process_id, libc::RLIMIT_NOFILE, &raw const limits, std::ptr::null_mut()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// A running child.
#[derive(Debug)]
pub struct Process {
    child: Child,
    name: String,
    log: Option<PathBuf>,
}

impl Process {
    /// Starts `command` with standard output and standard error appended to `log`.
    pub fn start(name: &str, command: &mut Command, log: &Path) -> io::Result<Self> {
        let output = OpenOptions::new().create(true).append(true).open(log)?;
        let errors: File = output.try_clone()?;
        command.stdin(Stdio::null()).stdout(output).stderr(errors);
        let mut process = Self::spawn(name, command)?;
        process.log = Some(log.to_owned());
        Ok(process)
    }

    /// Starts `command` without redirecting its output.
    pub fn spawn(name: &str, command: &mut Command) -> io::Result<Self> {
        die_with_parent(command);
        Ok(Self { child: command.spawn()?, name: name.to_string(), log: None })
    }

    /// Describes the crash, if the process has panicked or died of a fault.
    pub fn crash(&mut self) -> Option<String> {
        let status = self.exit_status().filter(|status| !status.success())?;
        let log = self.log.as_ref().and_then(|path| std::fs::read(path).ok()).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let panic = Vec::from_iter(log.lines().skip_while(|line| !line.contains("panicked at")).take(2));
        let is_fault =
            matches!(status.signal(), Some(libc::SIGABRT | libc::SIGSEGV | libc::SIGBUS | libc::SIGILL));
        (is_fault || !panic.is_empty()).then(|| format!("{}, {status}: {}", self.name, panic.join(" ")))
    }

    /// Returns the process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the underlying `Child`, for access to its pipes.
    pub fn child(&mut self) -> &mut Child {
        &mut self.child
    }

    /// Sends `signal` to this process only.
    pub fn signal(&self, signal: i32) {
        let id = i32::try_from(self.child.id()).expect("process ids are positive");
        // SAFETY: kill takes only integers. The child has not been reaped, so its id cannot have been reused.
        let result = unsafe { libc::kill(id, signal) };
        assert_eq!(result, 0, "cannot signal {}: {}", self.name, io::Error::last_os_error());
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    pub fn pause(&self) {
        self.signal(libc::SIGSTOP);
        // The other threads keep working until the one that got the signal is scheduled. It then stops them all.
        let id = self.child.id();
        eventually(&format!("{} stops", self.name), Duration::from_secs(30), || has_stopped_thread(id));
    }

    /// Returns the exit status if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    /// Waits for the process to exit by itself. Returns `None` after `timeout`.
    pub fn wait(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(status) = self.exit_status() {
                return Some(status);
            }
            if Instant::now() >= deadline {
                return None;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        if self.exit_status().is_none() {
            self.signal(libc::SIGKILL);
            self.child.wait().expect("a killed child can be waited for");
        }
    }

    /// Returns the resident memory in bytes, as reported by the kernel.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        status_kib(self.id(), "VmRSS:") * 1024
    }

    /// Returns the peak resident memory so far, in bytes.
    #[must_use]
    pub fn peak_resident_bytes(&self) -> u64 {
        status_kib(self.id(), "VmHWM:") * 1024
    }
}

/// Returns a field of `/proc/PID/status`, in KiB.
#[must_use]
pub fn status_kib(process_id: u32, field: &str) -> u64 {
    let path = format!("/proc/{process_id}/status");
    let status = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("cannot read {path}: {error}"));
    let line =
        status.lines().find(|line| line.starts_with(field)).unwrap_or_else(|| panic!("no {field} in {path}"));
    line.split_whitespace()
        .nth(1)
        .and_then(|kib| kib.parse().ok())
        .unwrap_or_else(|| panic!("cannot parse the line {line}"))
}

impl Drop for Process {
    fn drop(&mut self) {
        // The test may only time out, which `.ci/timeouts` must not take for a slow machine.
        if let Some(crash) = self.crash() {
            eprintln!("a child process has crashed: {crash}");
        }
        self.kill();
    }
}

/// Asks the kernel to kill the child when the thread that starts it ends.
fn die_with_parent(command: &mut Command) {
    // SAFETY: between fork and exec only prctl is called. It is safe to call there, and its arguments are
    // plain integers.
    unsafe {
        command.pre_exec(|| {
            if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) == -1 {
                return Err(io::Error::last_os_error());
            }
            Ok(())
        });
    }
}
