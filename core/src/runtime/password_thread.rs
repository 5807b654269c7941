//! Hashes passwords on a separate thread, because one hash takes milliseconds of CPU and would stall the
//! shard.
//!
//! Each shard has one [`PasswordThread`]. Invariant: the number of queued checks is bounded. Beyond the
//! bound, authentication fails and the client retries.

use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use chronik_security::sasl::{AuthenticationError, Login, PasswordCheck};

use crate::runtime::job_thread::JobThread;
use crate::security::NodeSecurity;

/// Maximum number of queued checks. A check takes about 3 ms, so the last client in a full queue still gets
/// its response before the authentication timeout.
const QUEUED_CHECKS_MAX: usize = 1_024;
/// Maximum number of queued checks per address, so that someone guessing passwords cannot lock out other
/// clients.
const QUEUED_CHECKS_PER_ADDRESS_MAX: usize = 64;

/// The thread that checks the passwords of a shard's clients.
pub struct PasswordThread {
    security: Arc<NodeSecurity>,
    thread: Rc<JobThread>,
}

impl PasswordThread {
    /// Starts the password thread for the calling shard. The thread's name includes `shard`.
    ///
    /// # Errors
    /// If a file descriptor or thread cannot be created.
    pub fn start(security: Arc<NodeSecurity>, shard: u16) -> io::Result<Rc<Self>> {
        let thread =
            JobThread::start(&format!("logins-{shard}"), QUEUED_CHECKS_MAX, QUEUED_CHECKS_PER_ADDRESS_MAX)?;
        Ok(Rc::new(Self { security, thread }))
    }

    /// Checks a password. Returns `None` if too many checks are queued.
    pub async fn check(
        &self,
        client_ip: IpAddr,
        check: PasswordCheck,
    ) -> Option<Result<Login, AuthenticationError>> {
        if let Some(login) = check.cached(&self.security.passwords) {
            return Some(Ok(login));
        }
        let security = self.security.clone();
        self.run(client_ip, move || check.run(&security.passwords)).await
    }

    /// Runs a job on the thread. Returns `None` if too many jobs are queued.
    pub async fn run<T: Send + 'static>(
        &self,
        client_ip: IpAddr,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        self.thread.run(client_ip, job).await
    }
}
