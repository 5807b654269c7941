//! Finds the admin endpoint of a local node from the node's Kafka address.
//!
//! A node rejects Kafka clients until it is registered in a formed cluster. Its admin endpoint reports what
//! it is waiting for, but the admin address is known only from the node file. The node therefore creates an
//! *advertisement*: an otherwise unused Unix socket in the abstract namespace whose name contains both addresses.
//! The `cluster` commands read these names from `/proc/net/unix`. The socket needs no file, disappears with
//! the process, and is visible exactly where the node's loopback addresses are (in the same network
//! namespace).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};

/// Prefix of the socket names. It is followed by the Kafka address, a slash and the admin address.
const PREFIX: &str = "chronik/";

/// The kernel's list of Unix socket names. Abstract names are prefixed with `@`.
const UNIX_SOCKETS_PATH: &str = "/proc/net/unix";

/// The advertisements of one node. Dropping this removes them.
#[derive(Debug)]
pub struct AdminAdvertisements {
    _sockets: Vec<UnixDatagram>,
}

impl AdminAdvertisements {
    /// Creates one advertisement per Kafka address. Failures are ignored, since only the `cluster` commands use
    /// advertisements.
    #[must_use]
    pub fn publish(kafka: impl Iterator<Item = SocketAddr>, admin: SocketAddr) -> Self {
        let advertisement = |kafka: SocketAddr| {
            let name = UnixAddress::from_abstract_name(format!("{PREFIX}{kafka}/{admin}"));
            let advertisement = name.and_then(|name| UnixDatagram::bind_addr(&name));
            advertisement.inspect_err(|error| tracing::debug!(%kafka, %error, "cannot publish the admin address for local discovery"))
                .ok()
        };
        Self { _sockets: kafka.filter_map(advertisement).collect() }
    }
}

/// Returns the admin address of the local node that listens, or will listen, on this Kafka address.
#[must_use]
pub fn admin_of(kafka: SocketAddr) -> Option<SocketAddr> {
    let names = std::fs::read_to_string(UNIX_SOCKETS_PATH).ok()?;
    find(&names, kafka, is_local_address)
}

/// Returns the Kafka address and the admin address of each listener of the local nodes.
#[must_use]
pub fn local_listeners() -> Vec<(SocketAddr, SocketAddr)> {
    let names = std::fs::read_to_string(UNIX_SOCKETS_PATH).unwrap_or_default();
    parse_advertisements(&names).map(|(kafka, admin)| (connectable(kafka), connectable(admin))).collect()
}

fn parse_advertisements(names: &str) -> impl Iterator<Item = (SocketAddr, SocketAddr)> {
    names.lines().filter_map(|line| {
        let (kafka, admin) = line.split_once(&format!(" @{PREFIX}"))?.1.split_once('/')?;
        Some((kafka.parse::<SocketAddr>().ok()?, admin.parse::<SocketAddr>().ok()?))
    })
}

fn find(names: &str, wanted: SocketAddr, is_own: impl Fn(IpAddr) -> bool) -> Option<SocketAddr> {
    let mut matching = parse_advertisements(names).filter(|(kafka, _)| {
        let is_same_host = || kafka.ip() == wanted.ip() || kafka.ip().is_unspecified() && is_own(wanted.ip());
        kafka.port() == wanted.port() && is_same_host()
    });
    matching.next().map(|(_, admin)| connectable(admin))
}

/// Replaces a wildcard address with the loopback address.
fn connectable(bound: SocketAddr) -> SocketAddr {
    let host = match bound.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(host, bound.port())
}

/// Whether an address belongs to this machine. Only local addresses can be bound.
fn is_local_address(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

#[doc(hidden)]
pub use crate::former::local_admin::*;

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn advertisement_is_found_by_kafka_address_until_dropped() {
        // Keep the port bound during the test, so that no other test creates an advertisement for the same address.
        let held = UdpSocket::bind("127.0.0.1:0").unwrap();
        let (kafka, admin) = (held.local_addr().unwrap(), address("127.0.0.1:9644"));
        let advertisements = AdminAdvertisements::publish([kafka].into_iter(), admin);
        assert_eq!(admin_of(kafka), Some(admin));
        drop(advertisements);
        assert_eq!(admin_of(kafka), None);
    }

    #[test]
    fn wildcard_listener_is_found_by_any_local_address() {
        let names = "Num       RefCount Protocol Flags    Type St Inode Path\n\
                     0000: 00000002 00000000 00000000 0002 01 1 @chronik/0.0.0.0:9092/0.0.0.0:9644\n\
                     0000: 00000002 00000000 00000000 0002 01 2 @chronik/10.0.0.7:9093/[::]:9645\n\
                     0000: 00000002 00000000 00000000 0002 01 3 @chronik/nonsense\n\
                     0000: 00000002 00000000 00000000 0002 01 4 /run/other.sock\n";
        let own = |ip: IpAddr| ip.is_loopback();
        let found = |kafka: &str| find(names, address(kafka), own);
        assert_eq!(found("127.0.0.1:9092"), Some(address("127.0.0.1:9644")));
        assert_eq!(found("10.0.0.7:9093"), Some(address("[::1]:9645")));
        assert_eq!(found("10.0.0.8:9092"), None, "an address of another machine must not match");
        assert_eq!(found("127.0.0.1:9093"), None);
    }
}
