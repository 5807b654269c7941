//! The nodes of a new cluster: their addresses and their node files. Pure.

use std::fmt;
use std::path::Path;

use chronik_core_config::endpoint::Endpoint;
use chronik_core_config::server::parse_endpoint;
use serde::Deserialize;

use super::{ADMIN, ADMIN_COMMON_NAME};

/// The admin port of the first node on a machine.
const ADMIN_PORT: u16 = 9644;
/// The default Raft port of a node is this number plus the node id.
const RAFT_PORT_BASE: u16 = 5_000;
/// With this many nodes or more, the node files set the replication factor to three and the minimum ISR to
/// two.
const REPLICATED_NODES_MIN: usize = 3;

/// A node with its addresses, as given to `--node` or `start --peer`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddresses {
    /// Its id.
    pub id: i32,
    /// Where clients reach it.
    pub kafka: Endpoint,
    /// Where other nodes reach it.
    pub raft: Endpoint,
}

/// A node as specified on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeName {
    /// With its addresses.
    WithAddresses(NodeAddresses),
    /// By id only; other flags give its addresses.
    Id(i32),
}

impl NodeName {
    /// Parses `ID` or `ID=KAFKA,RAFT`.
    ///
    /// # Errors
    /// A description of the problem.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.trim().parse() {
            Ok(id) if id >= 0 => Ok(Self::Id(id)),
            _ => NodeAddresses::parse(text).map(Self::WithAddresses),
        }
    }
}

impl NodeAddresses {
    /// Parses `ID=KAFKA,RAFT`.
    ///
    /// # Errors
    /// A description of the problem.
    pub fn parse(text: &str) -> Result<Self, String> {
        let syntax_error =
            || "must be ID=KAFKA,RAFT, such as 1=node1.example:9093,node1.example:5001".to_owned();
        let (id, addresses) = text.split_once('=').ok_or_else(syntax_error)?;
        let (kafka, raft) = addresses.split_once(',').ok_or_else(syntax_error)?;
        let id =
            id.trim().parse().ok().filter(|id| *id >= 0).ok_or("the id must be a whole number, 0 or more")?;
        let address = |text: &str| {
            let found = parse_endpoint(text).ok_or_else(syntax_error)?;
            let is_unconnectable = found.port == 0 || matches!(found.host.as_str(), "0.0.0.0" | "::");
            match is_unconnectable {
                true => Err(format!("{text} cannot be connected to; specify a concrete host and port")),
                false => Ok(found),
            }
        };
        Ok(Self { id, kafka: address(kafka)?, raft: address(raft)? })
    }

    /// Creates a node from its bind addresses and its advertised host name.
    ///
    /// # Errors
    /// If a port is missing, or if the bind address is a wildcard and there is no host name.
    pub(super) fn from_bind_addresses(
        id: i32,
        host: Option<&str>,
        kafka: &Endpoint,
        raft: Option<&Endpoint>,
    ) -> Result<Self, String> {
        let is_wildcard = matches!(kafka.host.as_str(), "0.0.0.0" | "::");
        let host = match host {
            Some(host) => host,
            None if is_wildcard => {
                return Err("--kafka is a wildcard address: specify the host with --host".to_owned());
            }
            None => kafka.host.as_str(),
        };
        let default_raft_port = u16::try_from(id).ok().and_then(|id| id.checked_add(RAFT_PORT_BASE));
        let port = raft.map(|raft| raft.port).or(default_raft_port).unwrap_or(0);
        if kafka.port == 0 || port == 0 {
            return Err("specify the ports with --kafka and --raft: clients and other nodes must know them"
                .to_owned());
        }
        let advertised_endpoint = |port| Endpoint { host: host.to_owned(), port };
        Ok(Self { id, kafka: advertised_endpoint(kafka.port), raft: advertised_endpoint(port) })
    }
}

/// `HOST:PORT`, as [`parse_endpoint`] reads it.
pub(super) struct Address<'a>(pub(super) &'a Endpoint);

impl fmt::Display for Address<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Endpoint { host, port } = self.0;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// Returns the nodes in the peer list of a node file.
pub(super) fn parse_peers(text: &str) -> Result<Vec<NodeAddresses>, String> {
    #[derive(Deserialize)]
    struct File {
        #[serde(default)]
        peers: Vec<Peer>,
    }
    #[derive(Deserialize)]
    struct Peer {
        id: i32,
        kafka: String,
        raft: String,
    }
    let file: File = toml::from_str(text).map_err(|error| error.message().to_owned())?;
    file.peers
        .iter()
        .map(|peer| NodeAddresses::parse(&format!("{}={},{}", peer.id, peer.kafka, peer.raft)))
        .collect()
}

/// Returns the `node_id` of a node file.
pub(super) fn node_id(text: &str) -> Option<i32> {
    let table: toml::Table = toml::from_str(text).ok()?;
    i32::try_from(table.get("node_id")?.as_integer()?).ok()
}

/// Merges `new` into `known`. A new node replaces a known node with the same id.
///
/// # Errors
/// If two nodes would have the same address.
pub(super) fn merge_nodes(
    known: &[NodeAddresses],
    new: &[NodeAddresses],
) -> Result<Vec<NodeAddresses>, String> {
    let mut all = known.to_vec();
    for node in new {
        match all.iter_mut().find(|other| other.id == node.id) {
            Some(other) => *other = node.clone(),
            None => all.push(node.clone()),
        }
    }
    let addresses = || all.iter().flat_map(|node| [(node.id, &node.kafka), (node.id, &node.raft)]);
    for (index, (id, address)) in addresses().enumerate() {
        if let Some((other, _)) = addresses().take(index).find(|(_, other)| *other == address) {
            return Err(format!(
                "node {id} has the address {}, which node {other} already uses",
                Address(address)
            ));
        }
    }
    Ok(all)
}

/// A node's bind addresses, if they are given separately from its advertised addresses.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BindAddresses<'a> {
    pub(super) kafka: Option<&'a Endpoint>,
    pub(super) raft: Option<&'a Endpoint>,
    /// The port of the schema registry on the first node of a host.
    pub(super) registry_port: Option<u16>,
}

/// Returns the number of earlier nodes on the same host. Each needs its own HTTP ports.
pub(super) fn port_offset(node: &NodeAddresses, all: &[NodeAddresses]) -> u16 {
    let earlier = all
        .iter()
        .take_while(|other| other.id != node.id)
        .filter(|other| other.kafka.host == node.kafka.host);
    u16::try_from(earlier.count()).unwrap_or(0)
}

/// Returns the text of a node file. The certificates and the users file are in the same directory.
pub(super) fn file(
    node: &NodeAddresses,
    all: &[NodeAddresses],
    data_dir: &Path,
    bind_addresses: &BindAddresses<'_>,
) -> Result<String, String> {
    let NodeAddresses { id, kafka, raft } = node;
    let data_dir = data_dir.to_str().ok_or_else(|| format!("{} is not valid UTF-8", data_dir.display()))?;
    // A JSON string is also a valid TOML string.
    let data_dir = serde_json::Value::from(data_dir);
    let port_offset = port_offset(node, all);
    let admin_port = ADMIN_PORT.saturating_add(port_offset);
    let kafka_bind = bind_addresses.kafka.cloned().unwrap_or_else(|| bind(kafka));
    let registry = bind_addresses
        .registry_port
        .map(|port| Endpoint { port: port.saturating_add(port_offset), ..kafka_bind.clone() });
    let taken = all.iter().flat_map(|other| [&other.kafka, &other.raft]).filter(|one| one.host == kafka.host);
    if let Some(port) = taken
        .map(|one| one.port)
        .chain([admin_port])
        .find(|port| registry.as_ref().is_some_and(|one| one.port == *port))
    {
        return Err(format!(
            "the schema registry of node {id} would get the port {port}, which is taken: change --registry"
        ));
    }
    let registry =
        registry.map(|address| format!("registry = \"{}\"\n", Address(&address))).unwrap_or_default();
    let replicas = match all.len() >= REPLICATED_NODES_MIN {
        true => "replication_factor = 3\nmin_insync_replicas = 2\n",
        false => "",
    };
    let peers: String = all
        .iter()
        .map(|NodeAddresses { id, kafka, raft }| {
            format!("\n[[peers]]\nid = {id}\nkafka = \"{}\"\nraft = \"{}\"\n", Address(kafka), Address(raft))
        })
        .collect();
    Ok(format!(
        r#"# Node {id}. Keep the certificates and the users file in the same directory as this file.
node_id = {id}
data_dir = {data_dir}
{replicas}
[bind]
raft = "{raft_bind}"
admin = "127.0.0.1:{admin_port}"
{registry}
# The certificate that this node presents to clients, to other nodes and on the admin endpoint.
[tls]
certificate = "node.pem"
key = "node.key"
trusted = "ca.pem"
links = "require"
# This CA puts host names only into node certificates.
joining = ["*"]
admin = true
{registry_tls}
[listeners.CLIENTS]
bind = "{kafka_bind}"
advertise = "{advertise}"
security_protocol = "SASL_SSL"
sasl_mechanisms = ["SCRAM-SHA-512"]

# ACLs apply to every principal except the super users.
[authorization]
super_users = ["User:{ADMIN}", "User:CN={ADMIN_COMMON_NAME}"]

# The initial users of a new cluster. Add more with: chronik-server user add
[users]
first = "users"

# Initial addresses of the nodes.{peers}"#,
        raft_bind = Address(&bind_addresses.raft.cloned().unwrap_or_else(|| bind(raft))),
        kafka_bind = Address(&kafka_bind),
        registry_tls = if registry.is_empty() { "" } else { "registry = true\n" },
        advertise = Address(kafka),
    ))
}

/// Returns the bind address for an advertised address: loopback for a loopback address, otherwise all
/// interfaces, since the advertised address may belong to a router or proxy.
fn bind(address: &Endpoint) -> Endpoint {
    let host = address.host.as_str();
    let parsed = host.parse::<std::net::IpAddr>().ok();
    let bind = match parsed {
        Some(ip) if ip.is_loopback() => host,
        Some(ip) if ip.is_ipv6() => "::",
        None if host.eq_ignore_ascii_case("localhost") => "127.0.0.1",
        _ => "0.0.0.0",
    };
    Endpoint { host: bind.to_owned(), port: address.port }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(texts: &[&str]) -> Vec<NodeAddresses> {
        texts.iter().map(|text| NodeAddresses::parse(text).unwrap()).collect()
    }

    #[test]
    fn invalid_node_error_explains_the_syntax() {
        for (text, problem) in [
            ("1", "ID=KAFKA,RAFT"),
            ("1=a:1", "ID=KAFKA,RAFT"),
            ("1=a,b:2", "ID=KAFKA,RAFT"),
            ("one=a:1,a:2", "whole number"),
            ("-1=a:1,a:2", "whole number"),
            ("1=0.0.0.0:1,a:2", "cannot be connected to"),
            ("1=a:1,a:0", "cannot be connected to"),
        ] {
            let error = NodeAddresses::parse(text).unwrap_err();
            assert!(error.contains(problem), "{text}: {error}");
        }
    }

    #[test]
    fn nodes_on_one_machine_get_distinct_ports() {
        let all =
            nodes(&["1=localhost:9093,localhost:5001", "2=localhost:9094,localhost:5002", "3=b:9093,b:5001"]);
        let file =
            |index: usize| file(&all[index], &all, Path::new("/data"), &BindAddresses::default()).unwrap();
        assert!(
            file(0).contains("admin = \"127.0.0.1:9644\"") && file(0).contains("bind = \"127.0.0.1:9093\"")
        );
        assert!(
            file(1).contains("admin = \"127.0.0.1:9645\"") && file(1).contains("raft = \"127.0.0.1:5002\"")
        );
        assert!(
            file(2).contains("admin = \"127.0.0.1:9644\"") && file(2).contains("bind = \"0.0.0.0:9093\"")
        );
        assert!(file(2).contains("min_insync_replicas = 2"));
        assert_eq!(parse_peers(&file(2)), Ok(all.clone()), "the peer list must parse back to the same nodes");
        let duplicate = merge_nodes(&all, &nodes(&["4=b:9094,b:5001"])).unwrap_err();
        assert_eq!(duplicate, "node 4 has the address b:5001, which node 3 already uses");
        let moved = merge_nodes(&all, &nodes(&["2=c:1,c:2"])).unwrap();
        assert_eq!((moved.len(), moved[1].kafka.host.as_str()), (3, "c"));
    }

    #[test]
    fn bind_address_is_derived_for_every_address_kind() {
        for (host, bound) in
            [("10.0.0.1", "0.0.0.0"), ("::1", "::1"), ("fd00::1", "::"), ("127.0.0.2", "127.0.0.2")]
        {
            assert_eq!(bind(&Endpoint { host: host.to_owned(), port: 1 }).host, bound);
        }
        let all = nodes(&["1=[fd00::1]:9093,[fd00::1]:5001"]);
        let text = file(&all[0], &all, Path::new("/a \"b\\c"), &BindAddresses::default()).unwrap();
        assert!(text.contains("bind = \"[::]:9093\"\nadvertise = \"[fd00::1]:9093\""), "{text}");
        assert_eq!(parse_peers(&text), Ok(all));
        let parsed: toml::Table = toml::from_str(&text).unwrap();
        assert_eq!(parsed["data_dir"].as_str(), Some("/a \"b\\c"));
    }
}
