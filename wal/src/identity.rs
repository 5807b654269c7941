//! `meta.properties`, which identifies the owner of the data directory. The file is durable before the node's
//! first vote (core/docs/safety.md, rule 8). It is read and written only at startup, through the blocking
//! [`Disk`].
//!
//! The format follows Kafka's file of the same name: one `key=value` per line, followed by a checksum of the
//! preceding lines:
//!
//! ```text
//! version=1
//! cluster.id=            (empty until the first committed metadata entry assigns it)
//! node.id=1
//! directory.id=0f1e2d3c4b5a69788796a5b4c3d2e1f0
//! shards=2
//! wal.switch=0           (1 while `wal.new` is replacing `wal`, see `reshard`)
//! wal.dir=/fast/chronik  (since version 2, and only if the WALs are in another directory)
//! store=1                (since version 3, and only if the node uses an object store)
//! checksum=89abcdef
//! ```

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub use chronik_wal_format::layout::{is_valid_wal_dir, shard_of};

use crate::disk::{Disk, create_dirs_durably, read_file, replace_file, sync_parent};
use crate::frame::WalIdentity;
use crate::types::{NodeId, ShardId};

/// The newest supported format version of the data directory. Newer versions are rejected (rule 25).
pub const DIRECTORY_VERSION: u32 = 3;
/// Format version of a data directory whose WALs are elsewhere.
const WAL_DIR_VERSION: u32 = 2;
/// Format version of a data directory that contains its own WALs. Every release supports it.
const BASE_DIRECTORY_VERSION: u32 = 1;
/// Maximum number of shards. It exceeds the core count of any machine.
pub const SHARDS_MAX: u16 = 1024;
/// Maximum file size to read. The format needs about 200 bytes plus a path.
const FILE_BYTES_MAX: usize = 8192;
/// Maximum length of a cluster id. Kafka's ids have 22 characters; ids from elsewhere may be longer.
const CLUSTER_ID_LEN_MAX: usize = 64;

/// The owner of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster id. `None` until this node has joined or formed a cluster.
    pub cluster_id: Option<String>,
    /// The node's Kafka broker id.
    pub node: NodeId,
    /// A random id, generated when the directory is created.
    pub directory: [u8; 16],
    /// Number of shards over which the Raft groups are distributed (rule 20).
    pub shards: u16,
    /// Whether the WALs in `wal.new`, written for `shards` shards, are complete and about to replace those in
    /// `wal`.
    pub wal_switch: bool,
    /// The parent directory of `wal`, if it is not the data directory. An absolute path without line breaks.
    pub wal_dir: Option<PathBuf>,
    /// Whether the logs may hold entries of tiered storage, which older releases would take for corruption.
    pub uses_store: bool,
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file cannot be read or written.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file is corrupt.
    #[error("{} is corrupt: {why}; restore it from a backup, or move the data directory aside if its \
         partitions have replicas on other nodes", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Description of the corruption.
        why: String,
    },
    /// The directory holds the data of an Apache Kafka broker.
    #[error("{} is a log directory of Apache Kafka, which chronik cannot use; leave it as it is, give this node a new \
         directory, and copy the topics with `chronik-server mirror` (see \"Moving from Kafka\" in the manual)", .0.display())]
    OfKafka(PathBuf),
    /// The file was written by a newer release.
    #[error("{} has version {version}, but this program supports only versions up to {DIRECTORY_VERSION}; use a \
         newer release", path.display())]
    NewerVersion {
        /// The file.
        path: PathBuf,
        /// The version in the file.
        version: u32,
    },
    /// The directory belongs to another node.
    #[error("{} belongs to node {found}, this is node {expected}; check node_id and data_dir", path.display())]
    OtherNode {
        /// The file.
        path: PathBuf,
        /// The node id in the file.
        found: NodeId,
        /// The id of this node.
        expected: NodeId,
    },
    /// The directory belongs to another cluster.
    #[error("{} belongs to cluster {found}, but this cluster is {expected}; a node cannot move to another \
         cluster with its data", path.display())]
    OtherCluster {
        /// The file.
        path: PathBuf,
        /// The cluster id in the file.
        found: String,
        /// The cluster that was expected.
        expected: String,
    },
}

/// Returns the path of `meta.properties` in a data directory.
#[must_use]
pub fn identity_path(data_directory: &Path) -> PathBuf {
    data_directory.join("meta.properties")
}

/// Fails if a directory belongs to Apache Kafka. Call this before anything is written there, even a lock file.
///
/// # Errors
/// [`IdentityError::OfKafka`]. A directory that cannot be read is left to the caller's own checks.
pub fn reject_kafka_directory(disk: &dyn Disk, directory: &Path) -> Result<(), IdentityError> {
    let contents = read_file(disk, &identity_path(directory), FILE_BYTES_MAX).unwrap_or_default();
    let text = String::from_utf8_lossy(&contents);
    let value =
        |name: &str| text.split_inclusive('\n').find_map(|line| line.strip_prefix(name)?.strip_suffix('\n'));
    // Kafka's file begins with a comment, and has its directory id in base64. A truncated file of chronik has
    // neither.
    let is_kafka_format = text.starts_with('#')
        || value("broker.id=").is_some()
        || value("directory.id=").is_some_and(|id| id.len() == 22);
    let has_checkpoint = || disk.exists(&directory.join("replication-offset-checkpoint")).unwrap_or(false);
    match value("shards=").is_none() && (is_kafka_format || has_checkpoint()) {
        true => Err(IdentityError::OfKafka(directory.to_owned())),
        false => Ok(()),
    }
}

/// Returns a new random directory id (a version 4 UUID).
#[must_use]
pub fn new_directory_id() -> [u8; 16] {
    let mut id: [u8; 16] = rand::random();
    id[6] = id[6] & 0x0f | 0x40;
    id[8] = id[8] & 0x3f | 0x80;
    id
}

impl Identity {
    /// Creates the identity of a new data directory.
    #[must_use]
    pub fn new(node: NodeId, directory: [u8; 16], shards: u16) -> Self {
        Self {
            cluster_id: None,
            node,
            directory,
            shards,
            wal_switch: false,
            wal_dir: None,
            uses_store: false,
        }
    }

    /// Returns the parent directory of `wal`.
    #[must_use]
    pub fn wal_root<'a>(&'a self, data_directory: &'a Path) -> &'a Path {
        self.wal_dir.as_deref().unwrap_or(data_directory)
    }

    /// Returns the identity that is recorded in a shard's WAL.
    #[must_use]
    pub fn wal(&self, shard: ShardId) -> WalIdentity {
        WalIdentity { node: self.node, directory: self.directory, shard }
    }

    /// Reads the identity of a data directory. Returns `None` if it has none yet.
    ///
    /// # Errors
    /// If the file cannot be read, is corrupt, has a newer version, or belongs to another node.
    pub fn load(disk: &dyn Disk, data_directory: &Path, node: NodeId) -> Result<Option<Self>, IdentityError> {
        let path = identity_path(data_directory);
        let fail = |source| IdentityError::Io { what: "read", path: path.clone(), source };
        if !disk.exists(&path).map_err(fail)? {
            return Ok(None);
        }
        // ORDER: sync first, so that nothing depends on an identity file, or on a directory next to it, that
        // a power failure could undo.
        disk.sync_dir(data_directory).map_err(|source| IdentityError::Io {
            what: "fsync",
            path: data_directory.to_path_buf(),
            source,
        })?;
        let contents = read_file(disk, &path, FILE_BYTES_MAX).map_err(fail)?;
        let identity = Self::parse(&contents).map_err(|parse_error| match parse_error {
            ParseError::Corrupt(reason) => IdentityError::Damaged { path: path.clone(), why: reason },
            ParseError::Version(version) => IdentityError::NewerVersion { path: path.clone(), version },
        })?;
        if identity.node != node {
            return Err(IdentityError::OtherNode { path, found: identity.node, expected: node });
        }
        Ok(Some(identity))
    }

    /// Writes the identity durably, replacing the previous one. Creates the data directory if it is missing.
    ///
    /// # Errors
    /// If a disk operation fails.
    pub fn store(&self, disk: &dyn Disk, data_directory: &Path) -> Result<(), IdentityError> {
        let path = identity_path(data_directory);
        let write = || {
            create_dirs_durably(disk, data_directory)?;
            // A killed process may have created the directory without syncing its parent. A process that
            // lacks permission to read the parent did not create the directory.
            match sync_parent(disk, data_directory) {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                synced => synced?,
            }
            replace_file(disk, &path, self.to_text().as_bytes())
        };
        write().map_err(|source| IdentityError::Io { what: "write", path: path.clone(), source })
    }

    /// Checks that the stored cluster id equals `expected`, which comes from the node's configuration or from
    /// a peer.
    ///
    /// # Errors
    /// If the directory belongs to another cluster.
    pub fn check_cluster(&self, data_directory: &Path, expected: &str) -> Result<(), IdentityError> {
        match &self.cluster_id {
            Some(found) if found != expected => Err(IdentityError::OtherCluster {
                path: identity_path(data_directory),
                found: found.clone(),
                expected: expected.to_owned(),
            }),
            _ => Ok(()),
        }
    }

    fn to_text(&self) -> String {
        let directory = self.directory.iter().fold(String::new(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        });
        let version = match self.wal_dir {
            _ if self.uses_store => DIRECTORY_VERSION,
            Some(_) => WAL_DIR_VERSION,
            None => BASE_DIRECTORY_VERSION,
        };
        let mut text = format!(
            "version={version}\ncluster.id={}\nnode.id={}\ndirectory.id={directory}\nshards={}\nwal.switch={}\n",
            self.cluster_id.as_deref().unwrap_or_default(),
            self.node,
            self.shards,
            u8::from(self.wal_switch),
        );
        if let Some(directory) = &self.wal_dir {
            let _ = writeln!(text, "wal.dir={}", directory.display());
        }
        if self.uses_store {
            text.push_str("store=1\n");
        }
        let checksum = crc32c::crc32c(text.as_bytes());
        let _ = writeln!(text, "checksum={checksum:08x}");
        text
    }

    fn parse(contents: &[u8]) -> Result<Self, ParseError> {
        let corrupt = |reason: &str| ParseError::Corrupt(reason.to_owned());
        let text = std::str::from_utf8(contents).map_err(|_| corrupt("it is not text"))?;
        let fields: BTreeMap<&str, &str> = text.lines().filter_map(|line| line.split_once('=')).collect();
        let field =
            |name: &str| fields.get(name).copied().ok_or_else(|| corrupt(&format!("{name} is missing")));
        // Check the version first, because the other fields may have a different meaning in a newer version.
        let version: u32 = field("version")?.parse().map_err(|_| corrupt("version is not a number"))?;
        if version > DIRECTORY_VERSION {
            return Err(ParseError::Version(version));
        }
        let (body, checksum) = text.split_once("checksum=").ok_or_else(|| corrupt("checksum is missing"))?;
        if checksum.trim_end() != format!("{:08x}", crc32c::crc32c(body.as_bytes())) {
            return Err(corrupt("the checksum does not match"));
        }
        let cluster_id = field("cluster.id")?;
        let node: i32 = field("node.id")?.parse().map_err(|_| corrupt("node.id is not a number"))?;
        let shards: u16 = field("shards")?.parse().map_err(|_| corrupt("shards is not a number"))?;
        let wal_switch = match field("wal.switch")? {
            "0" => false,
            "1" => true,
            _ => return Err(corrupt("wal.switch is neither 0 nor 1")),
        };
        let wal_dir = fields.get("wal.dir").map(PathBuf::from);
        if wal_dir.as_ref().is_some_and(|path| !is_valid_wal_dir(path)) {
            return Err(corrupt("wal.dir is not an absolute path"));
        }
        if node < 0 || shards == 0 || shards > SHARDS_MAX || cluster_id.len() > CLUSTER_ID_LEN_MAX {
            return Err(corrupt("a value is out of range"));
        }
        Ok(Self {
            cluster_id: (!cluster_id.is_empty()).then(|| cluster_id.to_owned()),
            node: NodeId(node),
            directory: parse_hex(field("directory.id")?)
                .ok_or_else(|| corrupt("directory.id is not a valid id"))?,
            shards,
            wal_switch,
            wal_dir,
            uses_store: fields.contains_key("store"),
        })
    }
}

enum ParseError {
    Corrupt(String),
    Version(u32),
}

fn parse_hex(text: &str) -> Option<[u8; 16]> {
    let is_valid_hex = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    let number = is_valid_hex.then(|| u128::from_str_radix(text, 16).ok()).flatten()?;
    Some(number.to_be_bytes())
}

#[doc(hidden)]
pub use crate::former::identity::*;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::disk::sim::CrashPolicy;
    use crate::types::RaftGroupId;

    const DATA_DIR: &str = "/srv/chronik";

    fn sample() -> Identity {
        let mut identity = Identity::new(NodeId(3), *b"0123456789abcdef", 4);
        identity.cluster_id = Some("MkU3OEVBNTcwNTJENDM2Qg".to_owned());
        identity
    }

    fn load(disk: &SimDisk) -> Result<Option<Identity>, IdentityError> {
        Identity::load(disk, Path::new(DATA_DIR), NodeId(3))
    }

    #[test]
    fn file_has_the_documented_format() {
        let disk = SimDisk::new(1);
        sample().store(&disk, Path::new(DATA_DIR)).unwrap();
        let contents = disk.contents(&identity_path(Path::new(DATA_DIR))).unwrap();
        assert_eq!(
            String::from_utf8(contents).unwrap(),
            "version=1\ncluster.id=MkU3OEVBNTcwNTJENDM2Qg\nnode.id=3\n\
             directory.id=30313233343536373839616263646566\nshards=4\nwal.switch=0\nchecksum=a9770720\n"
        );
        assert_eq!(load(&disk).unwrap(), Some(sample()));
        assert_eq!(load(&SimDisk::new(1)).unwrap(), None);
    }

    #[test]
    fn separate_wal_dir_writes_a_version_that_older_releases_reject() {
        let identity = Identity { wal_dir: Some("/fast disk/a=b".into()), ..sample() };
        let disk = SimDisk::new(1);
        identity.store(&disk, Path::new(DATA_DIR)).unwrap();
        let text = String::from_utf8(disk.contents(&identity_path(Path::new(DATA_DIR))).unwrap()).unwrap();
        assert!(text.starts_with("version=2\n") && text.contains("\nwal.dir=/fast disk/a=b\n"), "{text}");
        let found = load(&disk).unwrap().unwrap();
        assert_eq!(found, identity);
        assert_eq!(found.wal_root(Path::new(DATA_DIR)), Path::new("/fast disk/a=b"));
        assert_eq!(sample().wal_root(Path::new(DATA_DIR)), Path::new(DATA_DIR));
        assert!(!is_valid_wal_dir(Path::new("relative")) && !is_valid_wal_dir(Path::new("/two\nlines")));
    }

    #[test]
    fn a_crash_leaves_the_old_identity_or_the_new_one() {
        let old = sample();
        let new = Identity { shards: 2, cluster_id: None, ..sample() };
        for step in 1..10 {
            let disk = SimDisk::new(step);
            old.store(&disk, Path::new(DATA_DIR)).unwrap();
            disk.crash_after(step);
            let stored = new.store(&disk, Path::new(DATA_DIR)).is_ok();
            let found = load(&disk.crash(CrashPolicy::Random)).unwrap().unwrap();
            assert!(found == new || (found == old && !stored), "step {step}");
        }
    }

    #[test]
    fn another_node_cluster_or_version_is_rejected() {
        let disk = SimDisk::new(1);
        sample().store(&disk, Path::new(DATA_DIR)).unwrap();
        let error = Identity::load(&disk, Path::new(DATA_DIR), NodeId(4)).unwrap_err().to_string();
        assert!(error.contains("belongs to node 3, this is node 4"), "{error}");
        let error = sample().check_cluster(Path::new(DATA_DIR), "other").unwrap_err();
        assert!(matches!(error, IdentityError::OtherCluster { .. }));
        assert!(sample().check_cluster(Path::new(DATA_DIR), "MkU3OEVBNTcwNTJENDM2Qg").is_ok());
        disk.put_file(&identity_path(Path::new(DATA_DIR)), b"version=4\nnew.things=1\n".to_vec());
        assert!(matches!(load(&disk), Err(IdentityError::NewerVersion { version: 4, .. })));
    }

    #[test]
    fn a_flipped_bit_is_detected() {
        let text = sample().to_text();
        for position in 0..text.len() - 1 {
            let mut bad = text.clone().into_bytes();
            bad[position] ^= 1;
            assert!(Identity::parse(&bad).is_err(), "byte {position}");
        }
        assert!(Identity::parse(&text.as_bytes()[..100]).is_err());
        assert!(Identity::parse(b"").is_err());
    }

    #[test]
    fn groups_are_spread_over_the_shards() {
        assert_eq!(shard_of(RaftGroupId::METADATA, 7), ShardId(0));
        assert_eq!(shard_of(RaftGroupId(9), 4), ShardId(1));
        assert_eq!(shard_of(RaftGroupId(u64::MAX), 1), ShardId(0));
        assert_ne!(new_directory_id(), new_directory_id());
    }
}
