//! `security init`: generates a CA, certificates, the first administrator, and a node file for each node.
//!
//! ```text
//! DIR/ca.pem, ca.key         the CA; its key signs node certificates
//! DIR/admin.properties       the administrator's client properties, for this program and Kafka's tools
//! DIR/admin.pem, admin.key   the administrator's client certificate, for the admin endpoint
//! DIR/node.toml, node.pem …  the files of a single first node
//! DIR/node-N/                the files that node N needs; none of them can impersonate another node
//! ```

mod directory;
pub(crate) mod nodes;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chronik_security::client::Protocol;
use chronik_security::sasl::{Mechanism, random_text, salted_password};
use chronik_security::tls::{CertificateAuthority, IssuedCertificate, TlsError, expires_at_s};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::Value;

use self::directory::{CA, CA_KEY, ExistingCluster, NODE_FILE, USERS};
use self::nodes::{Address, BindAddresses, NodeAddresses, NodeName, merge_nodes};
use super::args::InitArgs;
use super::files;
use super::properties::ClientProperties;
use super::user::ITERATIONS;
use crate::cluster::{Failure, Outcome, print_outcome};

/// The first administrator's name.
const ADMIN: &str = "admin";
/// The common name of the administrator's certificate.
const ADMIN_COMMON_NAME: &str = "admin";
/// Validity of certificates, in days. It is long because operators of a self-made CA rarely renew
/// certificates every year.
const VALIDITY_DAYS: u32 = 3_650;

/// Runs the command.
pub fn run(args: &InitArgs) -> ExitCode {
    print_outcome(false, execute(args).map_err(Failure::Refused))
}

fn execute(args: &InitArgs) -> Result<Outcome, String> {
    let existing_cluster = directory::read_directory(&args.dir)?;
    let plan = plan(args, existing_cluster, now_s())?;
    files::write(&args.dir, &plan.files)?;
    Ok(Outcome::success(plan.summary, Value::Null))
}

fn now_s() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

/// The files to write, relative to the directory, and the message to print. Does not implement `Debug`,
/// because it holds keys.
struct Plan {
    files: Vec<(PathBuf, String)>,
    summary: String,
}

fn plan(args: &InitArgs, existing_cluster: Option<ExistingCluster>, now_s: i64) -> Result<Plan, String> {
    let node_names = match (&args.node[..], &existing_cluster) {
        ([], None) => vec![NodeName::Id(1)],
        ([], Some(_)) => {
            let directory = args.dir.display();
            return Err(format!("{directory} already contains a cluster: use --node to add a node"));
        }
        (node_names, _) => node_names.to_vec(),
    };
    let new_nodes = node_names.iter().map(|name| addresses_of(args, name)).collect::<Result<Vec<_>, _>>()?;
    let is_single_node = existing_cluster.is_none() && matches!(node_names[..], [NodeName::Id(_)]);
    if let Some(duplicate) = (1..new_nodes.len())
        .find(|index| new_nodes[..*index].iter().any(|other| other.id == new_nodes[*index].id))
    {
        return Err(format!("two nodes have the id {}", new_nodes[duplicate].id));
    }
    let existing = existing_cluster.iter().flat_map(|existing_cluster| &existing_cluster.node_files);
    if let Some((id, file)) =
        existing.into_iter().find(|(id, _)| new_nodes.iter().any(|node| node.id == **id))
    {
        return Err(format!(
            "node {id} already has a node file, {}, which is not overwritten",
            file.display()
        ));
    }
    let mut files = Vec::new();
    let (authority, all_nodes, users) = match &existing_cluster {
        None => {
            // Give the CA a unique name. Two CAs with the same name could be mistaken for each other, which
            // would make TLS errors less informative.
            let tag: String = random_text().chars().take(8).collect();
            let authority = CertificateAuthority::new(&format!("chronik CA {tag}"), VALIDITY_DAYS)
                .map_err(tls_error_text)?;
            let all_nodes = merge_nodes(&[], &new_nodes)?;
            let users = add_ca_and_admin_files(&authority, &all_nodes, args.registry, &mut files)?;
            (authority, all_nodes, Some(users))
        }
        Some(existing_cluster) => {
            check_expiry(&args.dir.join(CA), &existing_cluster.ca, now_s)?;
            let authority = CertificateAuthority::load(&existing_cluster.ca, &existing_cluster.ca_key)
                .map_err(|error| format!("{}: {error}", args.dir.join(CA_KEY).display()))?;
            (authority, merge_nodes(&existing_cluster.nodes, &new_nodes)?, existing_cluster.users.clone())
        }
    };
    for (node, name) in new_nodes.iter().zip(&node_names) {
        let folder = if is_single_node { PathBuf::new() } else { folder(node) };
        let bind_addresses = match name {
            NodeName::WithAddresses(_) => {
                BindAddresses { registry_port: args.registry, ..BindAddresses::default() }
            }
            NodeName::Id(_) => BindAddresses {
                kafka: Some(&args.kafka),
                raft: args.raft.as_ref(),
                registry_port: args.registry,
            },
        };
        let data_dir = data_dir(args, node, &all_nodes, &folder)?;
        let mut node_files = vec![(NODE_FILE, nodes::file(node, &all_nodes, &data_dir, &bind_addresses)?)];
        let certificate = certificate(args, node, &authority)?;
        node_files.extend([("node.pem", certificate.certificate_pem), ("node.key", certificate.key_pem)]);
        if !is_single_node {
            node_files.push((CA, authority.certificate_pem()));
        }
        let users = users.clone().unwrap_or_else(|| "# The cluster already has its users.\n".to_owned());
        node_files.push((USERS, users));
        files.extend(node_files.into_iter().map(|(name, text)| (folder.join(name), text)));
    }
    Ok(Plan { files, summary: summarize(args, &new_nodes, existing_cluster.is_some(), is_single_node) })
}

fn addresses_of(args: &InitArgs, name: &NodeName) -> Result<NodeAddresses, String> {
    match name {
        NodeName::WithAddresses(addresses) => Ok(addresses.clone()),
        NodeName::Id(id) => NodeAddresses::from_bind_addresses(
            *id,
            args.host.first().map(String::as_str),
            &args.kafka,
            args.raft.as_ref(),
        ),
    }
}

fn tls_error_text(error: TlsError) -> String {
    error.to_string()
}

fn folder(node: &NodeAddresses) -> PathBuf {
    PathBuf::from(format!("node-{}", node.id))
}

/// Rejects an expired CA.
fn check_expiry(path: &Path, pem: &str, now_s: i64) -> Result<(), String> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok();
    match certificate.as_ref().and_then(expires_at_s) {
        Some(expiry_s) if expiry_s <= now_s => Err(format!(
            "{} has expired, and so has every certificate that it signed: generate new files in another \
             directory, and distribute them to the nodes",
            path.display()
        )),
        // An invalid certificate is reported when the CA is loaded.
        _ => Ok(()),
    }
}

/// Adds the files of the CA and the administrator. Returns the administrator's line for the nodes' `users`
/// file.
fn add_ca_and_admin_files(
    authority: &CertificateAuthority,
    all_nodes: &[NodeAddresses],
    registry_port: Option<u16>,
    files: &mut Vec<(PathBuf, String)>,
) -> Result<String, String> {
    let ca = authority.certificate_pem();
    let (password, salt) = (random_text(), random_text().into_bytes());
    let bootstrap: Vec<String> = all_nodes.iter().map(|node| Address(&node.kafka).to_string()).collect();
    let mechanism = Mechanism::ScramSha512;
    let client_properties = ClientProperties {
        bootstrap: &bootstrap.join(","),
        protocol: Protocol::SaslSsl,
        mechanism,
        user: ADMIN,
        password: &password,
        trusted: Some(&ca),
        verify_host: true,
    };
    let mut properties = client_properties.to_string();
    if let Some(port) = registry_port {
        let url = |node: &NodeAddresses| {
            let mut address = node.kafka.clone();
            address.port = port.saturating_add(nodes::port_offset(node, all_nodes));
            format!("https://{}", Address(&address))
        };
        properties +=
            &format!("schema.registry.url={}\n", Vec::from_iter(all_nodes.iter().map(url)).join(","));
    }
    let certificate =
        authority.issue_client_certificate(ADMIN_COMMON_NAME, VALIDITY_DAYS).map_err(tls_error_text)?;
    let own = [
        (CA, ca),
        (CA_KEY, authority.key_pem()),
        ("admin.properties", properties),
        ("admin.pem", certificate.certificate_pem),
        ("admin.key", certificate.key_pem),
    ];
    files.extend(own.map(|(name, text)| (PathBuf::from(name), text)));
    // The plaintext password is stored only in `admin.properties`.
    let salted = salted_password(mechanism, password.as_bytes(), &salt, ITERATIONS);
    Ok(format!(
        "{mechanism}=[name={ADMIN},salt=\"{}\",saltedpassword=\"{}\",iterations={ITERATIONS}]\n",
        STANDARD.encode(salt),
        STANDARD.encode(salted)
    ))
}

fn certificate(
    args: &InitArgs,
    node: &NodeAddresses,
    authority: &CertificateAuthority,
) -> Result<IssuedCertificate, String> {
    let own = [&node.kafka.host, &node.raft.host].map(String::as_str);
    // Local names, for clients on the node's own machine.
    let local = ["localhost", "127.0.0.1", "::1"];
    let mut hosts: Vec<String> = Vec::new();
    for host in own.into_iter().chain(args.host.iter().map(String::as_str)).chain(local) {
        if !hosts.iter().any(|other| other.eq_ignore_ascii_case(host)) {
            hosts.push(host.to_owned());
        }
    }
    authority.issue_node_certificate(&hosts, VALIDITY_DAYS).map_err(tls_error_text)
}

/// Returns a node's data directory. The path is absolute, because the node may be started from any working
/// directory. Nodes on the same machine never share a data directory.
fn data_dir(
    args: &InitArgs,
    node: &NodeAddresses,
    all_nodes: &[NodeAddresses],
    node_dir: &Path,
) -> Result<PathBuf, String> {
    let is_only_node_on_host =
        all_nodes.iter().filter(|other| other.kafka.host == node.kafka.host).count() == 1;
    let path = match &args.data_dir {
        None => args.dir.join(node_dir).join("data"),
        Some(data_dir) if is_only_node_on_host => data_dir.clone(),
        Some(data_dir) => data_dir.join(folder(node)),
    };
    std::path::absolute(&path).map_err(|error| format!("{}: {error}", path.display()))
}

fn summarize(
    args: &InitArgs,
    new_nodes: &[NodeAddresses],
    extends_cluster: bool,
    is_single_node: bool,
) -> String {
    let directory = args.dir.display();
    let mut text = match is_single_node {
        true => format!("{directory} is ready. Start the node:\n"),
        false => {
            format!(
                "{directory} is ready. Start each node; on another machine, copy its folder there first:\n"
            )
        }
    };
    for node in new_nodes {
        let folder = if is_single_node { PathBuf::new() } else { folder(node) };
        let file = args.dir.join(folder).join(NODE_FILE);
        text.push_str(&format!("  chronik-server start --config {}\n", file.display()));
    }
    let properties = args.dir.join("admin.properties");
    let properties = properties.display();
    match extends_cluster {
        false => text.push_str(&format!(
            "Then, as the administrator:\n  chronik-server cluster health --wait --command-config {properties}\n"
        )),
        true => {
            text.push_str("Then add each node to the cluster:\n");
            for node in new_nodes {
                text.push_str(&format!(
                    "  chronik-server cluster add {} --command-config {properties}\n",
                    node.id
                ));
            }
        }
    }
    text
}
