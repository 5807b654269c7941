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
pub fn admin_address_of(kafka: SocketAddr) -> Option<SocketAddr> {
    let names = std::fs::read_to_string(UNIX_SOCKETS_PATH).ok()?;
    find_admin_address(&names, kafka, is_local_address)
}

/// Returns the Kafka address and the admin address of each listener of the local nodes.
#[must_use]
pub fn local_listeners() -> Vec<(SocketAddr, SocketAddr)> {
    let names = std::fs::read_to_string(UNIX_SOCKETS_PATH).unwrap_or_default();
    parse_advertisements(&names)
        .map(|(kafka, admin)| (connectable_address(kafka), connectable_address(admin)))
        .collect()
}

fn parse_advertisements(names: &str) -> impl Iterator<Item = (SocketAddr, SocketAddr)> {
    names.lines().filter_map(|line| {
        let (kafka, admin) = line.split_once(&format!(" @{PREFIX}"))?.1.split_once('/')?;
        Some((kafka.parse::<SocketAddr>().ok()?, admin.parse::<SocketAddr>().ok()?))
    })
}

fn find_admin_address(
    names: &str,
    kafka_address: SocketAddr,
    is_local: impl Fn(IpAddr) -> bool,
) -> Option<SocketAddr> {
    let mut matching = parse_advertisements(names).filter(|(kafka, _)| {
        let is_same_host = || {
            kafka.ip() == kafka_address.ip() || kafka.ip().is_unspecified() && is_local(kafka_address.ip())
        };
        kafka.port() == kafka_address.port() && is_same_host()
    });
    matching.next().map(|(_, admin)| connectable_address(admin))
}

/// Replaces a wildcard address with the loopback address.
fn connectable_address(bound_address: SocketAddr) -> SocketAddr {
    let host = match bound_address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(host, bound_address.port())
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
        let port_reservation = UdpSocket::bind("127.0.0.1:0").unwrap();
        let (kafka, admin) = (port_reservation.local_addr().unwrap(), address("127.0.0.1:9644"));
        let advertisements = AdminAdvertisements::publish([kafka].into_iter(), admin);
        assert_eq!(admin_address_of(kafka), Some(admin));
        drop(advertisements);
        assert_eq!(admin_address_of(kafka), None);
    }

    #[test]
    fn wildcard_listener_is_found_by_any_local_address() {
        let names = "Num       RefCount Protocol Flags    Type St Inode Path\n\
                     0000: 00000002 00000000 00000000 0002 01 1 @chronik/0.0.0.0:9092/0.0.0.0:9644\n\
                     0000: 00000002 00000000 00000000 0002 01 2 @chronik/10.0.0.7:9093/[::]:9645\n\
                     0000: 00000002 00000000 00000000 0002 01 3 @chronik/nonsense\n\
                     0000: 00000002 00000000 00000000 0002 01 4 /run/other.sock\n";
        let is_local = |ip: IpAddr| ip.is_loopback();
        let lookup = |kafka: &str| find_admin_address(names, address(kafka), is_local);
        assert_eq!(lookup("127.0.0.1:9092"), Some(address("127.0.0.1:9644")));
        assert_eq!(lookup("10.0.0.7:9093"), Some(address("[::1]:9645")));
        assert_eq!(lookup("10.0.0.8:9092"), None, "an address of another machine must not match");
        assert_eq!(lookup("127.0.0.1:9093"), None);
    }
}
