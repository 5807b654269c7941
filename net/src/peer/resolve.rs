//! Resolves `host:port` to socket addresses without blocking the shard.
//!
//! The system resolver can block indefinitely, so each lookup runs on its own thread. The name is resolved
//! again for every attempt, because container addresses change. A peer connection runs one lookup at a time
//! and waits for it.

use std::net::{SocketAddr, ToSocketAddrs};
use std::thread;

use crate::rt::mailbox::mailbox;
use crate::rt::wakeup_timer;

/// Maximum number of addresses tried per name. Each may take a full connect timeout.
const ADDRESSES_MAX: usize = 8;

/// Returns the addresses of `address` in the resolver's order, or `None` if the lookup fails.
pub(super) async fn resolve(address: &str) -> Option<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Some(vec![literal]);
    }
    #[cfg(test)]
    if let Some(port) = address.strip_prefix("two-addresses.test:") {
        return ["127.0.0.2", "127.0.0.1"].iter().map(|host| format!("{host}:{port}").parse().ok()).collect();
    }
    let _outstanding = wakeup_timer::outstanding();
    let (sender, unbound) = mailbox(1).ok()?;
    let mut response = unbound.bind().ok()?;
    let name = address.to_owned();
    let lookup = move || {
        let found = name.to_socket_addrs().ok().map(|found| found.take(ADDRESSES_MAX).collect());
        // The mailbox has capacity for the single result.
        let _ = sender.try_send(found);
    };
    thread::Builder::new().name("resolve".to_owned()).spawn(lookup).ok()?;
    response.recv().await
}
