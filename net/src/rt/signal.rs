//! Signal handling. SIGTERM and SIGINT request a clean shutdown, and a second signal exits immediately.
//! SIGHUP requests a reload of the certificate files.
//!
//! An OS thread named `signals` receives the signals and passes the first one to a callback. The callback
//! typically sends a message to the shards' mailboxes, which any thread may do.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::{io, thread};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::{Handle, Signals};

/// Whether [`listen`] has yet to be called.
static IS_STARTING: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// The thread that waits for signals. Keep it until the process exits, because no signal is handled after it
/// is dropped.
#[derive(Debug)]
pub struct SignalThread {
    handle: Handle,
    thread: Option<thread::JoinHandle<()>>,
}

/// Returns the exit code to use after a second signal. It is the code that a shell reports for a process
/// killed by that signal.
fn exit_code(signal: i32) -> i32 {
    128 + signal
}

/// Makes SIGTERM and SIGINT end the first process of a container until [`listen`] is called. The kernel would drop them, whereas
/// they end any other process. Internal.
///
/// # Errors
/// If the handlers cannot be registered.
#[doc(hidden)]
pub fn exit_until_listening() -> io::Result<()> {
    if std::process::id() == 1 {
        for signal in [SIGTERM, SIGINT] {
            signal_hook::flag::register_conditional_shutdown(signal, exit_code(signal), IS_STARTING.clone())?;
        }
    }
    Ok(())
}

/// Starts handling signals. `on_shutdown` runs once on the signal thread, with the name of the signal that
/// requested the shutdown. `on_hangup` runs for each SIGHUP.
///
/// # Errors
/// If the handlers cannot be registered or the thread cannot be started.
pub fn listen(
    on_shutdown: impl FnOnce(&'static str) + Send + 'static,
    on_hangup: impl Fn() + Send + 'static,
) -> io::Result<SignalThread> {
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP])?;
    IS_STARTING.store(false, Ordering::SeqCst);
    let handle = signals.handle();
    let thread = thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let mut on_shutdown = Some(on_shutdown);
        for signal in &mut signals {
            if signal == SIGHUP {
                on_hangup();
                continue;
            }
            let name = if signal == SIGTERM { "SIGTERM" } else { "SIGINT" };
            match on_shutdown.take() {
                Some(callback) => callback(name),
                None => {
                    tracing::warn!(signal = name, "second signal received: exiting immediately");
                    std::process::exit(exit_code(signal));
                }
            }
        }
    })?;
    Ok(SignalThread { handle, thread: Some(thread) })
}

impl Drop for SignalThread {
    fn drop(&mut self) {
        self.handle.close();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;
    use std::sync::mpsc;
    use std::time::Duration;

    const CHILD: &str = "CHRONIK_TEST_SIGNAL_CHILD";

    fn raise() {
        // SAFETY: raising a signal for which a handler is installed.
        assert_eq!(unsafe { libc::kill(libc::getpid(), libc::SIGTERM) }, 0);
    }

    /// Runs only in the child process, because signals affect the whole process.
    #[test]
    fn child_takes_one_signal_and_dies_of_the_second() {
        if std::env::var_os(CHILD).is_none() {
            return;
        }
        let (sender, receiver) = mpsc::channel();
        let _thread = listen(move |name| sender.send(name).unwrap(), || ()).unwrap();
        raise();
        assert_eq!(receiver.recv_timeout(Duration::from_secs(10)), Ok("SIGTERM"));
        raise();
        thread::sleep(Duration::from_secs(10));
        std::process::exit(1);
    }

    #[test]
    fn first_signal_calls_the_callback_and_second_exits() {
        let status = Command::new(std::env::current_exe().unwrap())
            .args(["child_takes_one_signal_and_dies_of_the_second", "--nocapture"])
            .env(CHILD, "1")
            .status()
            .unwrap();
        assert_eq!(status.code(), Some(128 + libc::SIGTERM));
    }
}
