//! From `host:port` to its addresses, off the shard.
//!
//! The system's resolver blocks for as long as it likes, so a name is looked up by a thread of its own, at
//! each try anew because containers change their addresses. A link has one lookup at a time and waits for it.

use std::net::{SocketAddr, ToSocketAddrs};
use std::thread;

use crate::rt::mailbox::mailbox;
use crate::rt::safety;

/// Addresses of one name that are tried: each may take a whole connect timeout.
const ADDRESSES_MAX: usize = 8;

/// The addresses of `address`, in the resolver's order; none when it has none now.
pub(super) async fn resolve(address: &str) -> Option<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Some(vec![literal]);
    }
    #[cfg(test)]
    if let Some(port) = address.strip_prefix("two-addresses.test:") {
        return ["127.0.0.2", "127.0.0.1"].iter().map(|host| format!("{host}:{port}").parse().ok()).collect();
    }
    let _outstanding = safety::outstanding();
    let (sender, unbound) = mailbox(1).ok()?;
    let mut answer = unbound.bind().ok()?;
    let name = address.to_owned();
    let lookup = move || {
        let found = name.to_socket_addrs().ok().map(|found| found.take(ADDRESSES_MAX).collect());
        // The mailbox has room for the one answer.
        let _ = sender.try_send(found);
    };
    thread::Builder::new().name("resolve".to_owned()).spawn(lookup).ok()?;
    answer.recv().await
}
