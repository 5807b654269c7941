//! Aborts the whole process on the first panic of any thread, so that a broken invariant never leaves a shard
//! partly running. Release builds use `panic = "abort"`. Debug builds cannot use that setting, because they
//! share their compiled dependencies with the tests, which need unwinding. Debug builds therefore rely on
//! this module.

/// Installs a panic hook that aborts the process with SIGABRT after writing the message and backtrace.
pub fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

/// Guard that aborts the process if its thread panics. It works in any build profile, whether or not
/// [`abort_on_panic`] was called.
pub(super) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}

#[doc(hidden)]
pub use crate::former::rt_panics::*;

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    const CHILD: &str = "END_BY_A_PANIC";

    #[test]
    fn a_panic_on_any_thread_ends_the_process() {
        if std::env::var_os(CHILD).is_some() {
            super::abort_on_panic();
            let outcome = std::thread::spawn(|| panic!("an invariant is broken")).join();
            unreachable!("the process is still running: {outcome:?}");
        }
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", "--nocapture", "rt::panics::tests::a_panic_on_any_thread_ends_the_process"]);
        let output = child.env(CHILD, "1").output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.signal(), Some(libc::SIGABRT), "{errors}");
        assert!(errors.contains("an invariant is broken"), "{errors}");
    }
}
