//! Handling of Ctrl-C and SIGTERM.
//!
//! Before the measurement starts, a signal terminates the program immediately, as usual. After that, the
//! first signal only sets a flag that the run polls, so the run finishes and its results are written. Once
//! the program has noticed the flag, the next signal terminates it immediately. A second signal that arrives
//! before the flag is noticed does not terminate the program, because the `timeout` command sends each signal
//! twice. A background thread also polls the flag, because no other code does so between two runs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

/// Maximum delay before a signal is noticed between two runs.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Exit code of an interrupted program, by shell convention.
pub const EXIT_INTERRUPTED: u8 = 130;

struct Interrupt {
    is_requested: Arc<AtomicBool>,
    /// Whether the next signal terminates the program.
    should_terminate: Arc<AtomicBool>,
}

static INTERRUPT: OnceLock<Interrupt> = OnceLock::new();

/// Installs the signal handlers. From then on the first signal only sets the flag that [`is_requested`] returns.
pub fn install_handlers() -> Result<()> {
    if INTERRUPT.get().is_some() {
        return Ok(());
    }
    let interrupt = Interrupt {
        is_requested: Arc::new(AtomicBool::new(false)),
        should_terminate: Arc::new(AtomicBool::new(false)),
    };
    for signal in [SIGINT, SIGTERM] {
        flag::register_conditional_default(signal, Arc::clone(&interrupt.should_terminate))
            .and_then(|_| flag::register(signal, Arc::clone(&interrupt.is_requested)))
            .context("cannot install signal handlers")?;
    }
    // If another thread won the race, both sets of handlers receive every signal.
    let _ = INTERRUPT.set(interrupt);
    let poll_flag = || {
        while !is_requested() {
            thread::sleep(POLL_INTERVAL);
        }
    };
    thread::Builder::new().name("interrupt".to_owned()).spawn(poll_flag).context("cannot start a thread")?;
    Ok(())
}

/// Returns whether a signal has requested a stop. Once this has returned true, the next signal terminates the
/// program.
pub fn is_requested() -> bool {
    INTERRUPT.get().is_some_and(|interrupt| {
        let is_requested = interrupt.is_requested.load(Ordering::Acquire);
        // `should_terminate` is never reset to false. Otherwise a thread that read the flag just before the signal
        // could undo another thread's update.
        interrupt.should_terminate.fetch_or(is_requested, Ordering::Release);
        is_requested
    })
}
