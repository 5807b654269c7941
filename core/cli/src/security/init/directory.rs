//! Reads the certificates and node files that an earlier run left in the output directory.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::nodes::{NodeAddresses, merge_nodes, node_id, parse_peers};
use crate::security::files::read;

/// The CA certificate.
pub(super) const CA: &str = "ca.pem";
/// The CA's private key.
pub(super) const CA_KEY: &str = "ca.key";
/// The node file.
pub(super) const NODE_FILE: &str = "node.toml";
/// The initial users of a new cluster.
pub(super) const USERS: &str = "users";

/// The output of an earlier run. Does not implement `Debug`, because it holds the CA's key.
pub(super) struct ExistingCluster {
    pub(super) ca: String,
    pub(super) ca_key: String,
    /// All nodes listed in the node files.
    pub(super) nodes: Vec<NodeAddresses>,
    pub(super) users: Option<String>,
    /// The path of each existing node file, by node id.
    pub(super) node_files: BTreeMap<i32, PathBuf>,
}

/// Reads a directory. Returns `None` if it is empty or does not exist.
///
/// # Errors
/// If it contains something other than the output of an earlier run.
pub(super) fn read_directory(directory: &Path) -> Result<Option<ExistingCluster>, String> {
    let read_error = |error: io::Error| format!("cannot read {}: {error}", directory.display());
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        entries => entries.map_err(read_error)?,
    };
    let mut entries =
        entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<PathBuf>>>().map_err(read_error)?;
    if entries.is_empty() {
        return Ok(None);
    }
    if !directory.join(CA).exists() || !directory.join(CA_KEY).exists() {
        return Err(format!(
            "{} is not empty, and has no {CA} and {CA_KEY} from an earlier run: specify a new directory",
            directory.display()
        ));
    }
    entries.sort();
    let mut existing_cluster = ExistingCluster {
        ca: read(&directory.join(CA))?,
        ca_key: read(&directory.join(CA_KEY))?,
        nodes: Vec::new(),
        users: None,
        node_files: BTreeMap::new(),
    };
    for node_dir in std::iter::once(directory.to_owned()).chain(entries) {
        let file = node_dir.join(NODE_FILE);
        if !file.exists() {
            continue;
        }
        let text = read(&file)?;
        let nodes = parse_peers(&text).map_err(|problem| format!("{}: {problem}", file.display()))?;
        existing_cluster.nodes = merge_nodes(&existing_cluster.nodes, &nodes)
            .map_err(|problem| format!("{}: {problem}", file.display()))?;
        existing_cluster.node_files.extend(node_id(&text).map(|id| (id, file)));
        if existing_cluster.users.is_none() && node_dir.join(USERS).exists() {
            existing_cluster.users = Some(read(&node_dir.join(USERS))?);
        }
    }
    if existing_cluster.nodes.is_empty() {
        return Err(format!(
            "{} contains no node file, so the cluster's nodes are unknown: restore one of the node files",
            directory.display()
        ));
    }
    Ok(Some(existing_cluster))
}
