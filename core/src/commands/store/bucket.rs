//! Blocking access to a cluster's object store, for the commands. Repeats failed requests, with a backoff.
//!
//! Invariant: the store is used only if it has the cluster's identity object. A wrong bucket, or a directory
//! that this machine does not share with the nodes, would otherwise look like lost data.

use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core_cli::cluster::Failure;
use chronik_core_cli::store_view::{NodeStore, StoreView};
use chronik_wal::store_settings::check_endpoint;
use chronik_wal::tiered::{
    Directory, Footer, History, Listing, ObjectKey, StoreError, StoreRequest, StoreResponse, layout,
};
use chronik_wal_remote::{Store, StoreSettings, StoreUrl, is_throttled};

use crate::config::cli::StoreAccessArgs;
use crate::config::server::store::parse_credentials;
use crate::metadata::store::RestoredTopic;

/// Number of attempts of each request.
const ATTEMPTS: usize = 4;
/// Time for which a request is repeated while the store says that it is overloaded.
const THROTTLED_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of blocks that are requested at once.
const BLOCKS_PER_READ: usize = 4;

/// Bytes read from the end of an object to get its footer. Few footers are larger.
const FOOTER_PREFETCH_BYTES: u64 = 16 << 10;

/// An open store.
pub(super) struct Bucket {
    store: Store,
    /// What the cluster says about the store.
    pub(super) node_store: NodeStore,
}

/// Returns the cluster's description of its store.
pub(super) fn store_of(view: &StoreView) -> Result<&NodeStore, Failure> {
    let missing =
        || Failure::Refused("the cluster has no object store: start its nodes with store.url".to_owned());
    view.store().ok_or_else(missing)
}

impl Bucket {
    /// Opens the store that the nodes use.
    pub(super) fn open(view: &StoreView, args: &StoreAccessArgs) -> Result<Self, Failure> {
        let cluster = store_of(view)?.clone();
        let reject = |reason: &str| Failure::Refused(format!("object store {}: {reason}", cluster.url));
        let url = StoreUrl::parse(&cluster.url).map_err(reject)?;
        if matches!(url, StoreUrl::Bucket { .. }) && args.store_credentials.is_none() {
            return Err(reject(
                "this command reads the bucket itself, so pass --store-credentials with environment, instance or a file",
            ));
        }
        let endpoint = args.store_endpoint.clone().or_else(|| cluster.endpoint.clone());
        endpoint
            .as_deref()
            .map(check_endpoint)
            .transpose()
            .map_err(|reason| reject(&format!("--store-endpoint {reason}")))?;
        let credentials = args.store_credentials.as_deref().map(parse_credentials);
        let (region, ca_file) = (cluster.region.clone(), args.store_ca_file.clone());
        let settings = StoreSettings { url, endpoint, region, credentials, ca_file };
        let store = Store::open(&settings, 2).map_err(|error| Failure::Refused(error.to_string()))?;
        if !cluster.is_identified {
            let reasons = view.warnings().join("; ");
            let reason =
                if reasons.is_empty() { "every node must be up and have this version" } else { &reasons };
            return Err(reject(&format!("the cluster has not been able to use it yet: {reason}")));
        }
        store.set_cluster(&cluster.cluster_id);
        let bucket = Self { store, node_store: cluster };
        match bucket.size(&format!("{}/{}", bucket.node_store.cluster_id, layout::IDENTITY))? {
            Some(_) => Ok(bucket),
            None => Err(bucket.store_error(&format!(
                "it has no identity object of cluster {}; this command needs valid keys, and the same bucket or directory as the nodes",
                bucket.node_store.cluster_id
            ))),
        }
    }

    /// Returns an error that names the store.
    pub(super) fn store_error(&self, reason: &str) -> Failure {
        Failure::Refused(format!("object store {}: {reason}", self.store.url()))
    }

    /// Returns `None` if the object does not exist.
    fn with_retries<T>(&self, request: impl Fn() -> Result<T, StoreError>) -> Result<Option<T>, Failure> {
        // The store's client pauses after each failure.
        let (started, mut attempts, mut result) = (Instant::now(), 1, request());
        while let Err(error @ StoreError::Failed(_)) = &result
            && (attempts < ATTEMPTS || (is_throttled(error) && started.elapsed() < THROTTLED_TIMEOUT))
        {
            (attempts, result) = (attempts + 1, request());
        }
        match result {
            Ok(response) => Ok(Some(response)),
            Err(StoreError::NotFound) => Ok(None),
            Err(StoreError::Failed(reason)) => Err(self.store_error(&reason)),
        }
    }

    /// Executes a request. Returns `None` if its object does not exist.
    pub(super) fn execute(&self, request: &StoreRequest) -> Result<Option<StoreResponse>, Failure> {
        self.with_retries(|| self.store.execute(request.clone()))
    }

    pub(super) fn size(&self, path: &str) -> Result<Option<u64>, Failure> {
        Ok(match self.execute(&StoreRequest::Head(path.to_owned()))? {
            Some(StoreResponse::Size(bytes)) => Some(bytes),
            _ => None,
        })
    }

    /// Reads a range of an object. Returns no bytes if the object does not exist.
    pub(super) fn read(&self, path: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        let response =
            if range.is_empty() { None } else { self.execute(&StoreRequest::Get(path.to_owned(), range))? };
        Ok(if let Some(StoreResponse::Data(data)) = response { data } else { Bytes::new() })
    }

    pub(super) fn list(&self, directory: &str) -> Result<Vec<(String, u64)>, Failure> {
        Ok(self.with_retries(|| self.store.list(directory))?.unwrap_or_default())
    }

    pub(super) fn directories(&self, directory: &str) -> Result<Vec<String>, Failure> {
        Ok(self.with_retries(|| self.store.directories(directory))?.unwrap_or_default())
    }
}

/// The objects of one partition, which may be spread over the directories of several clusters.
#[derive(Clone, Copy)]
pub(super) struct PartitionDirectory<'a> {
    pub(super) bucket: &'a Bucket,
    /// The cluster that has the partition.
    pub(super) cluster: &'a str,
    pub(super) directory: Directory,
    pub(super) restored: Option<&'a RestoredTopic>,
}

impl PartitionDirectory<'_> {
    /// Returns the id of the cluster whose directory has the object.
    pub(super) fn cluster_of(&self, key: &ObjectKey) -> &str {
        let origin = self.restored.and_then(|topic| topic.origin_of(self.directory.partition, key.id.term));
        origin.map_or(self.cluster, |origin| &origin.cluster)
    }

    pub(super) fn path(&self, key: &ObjectKey) -> String {
        format!("{}/{}", self.cluster_of(key), self.directory.object(key))
    }

    /// Lists the objects. Markers come from the partition's own cluster only.
    pub(super) fn list(&self) -> Result<(Listing, History), Failure> {
        let (mut listing, mut history) = (Listing::default(), History::default());
        let origins = self.restored.iter().flat_map(|topic| &topic.origins).map(|origin| &*origin.cluster);
        for cluster in origins.chain([self.cluster]) {
            for (name, bytes) in self.bucket.list(&format!("{cluster}/{}", self.directory))? {
                if ObjectKey::parse(&name).as_ref().map_or(self.cluster, |key| self.cluster_of(key))
                    == cluster
                {
                    listing.add(&name, bytes);
                    history.add(&name);
                }
            }
        }
        Ok((listing, history))
    }

    /// Downloads an object's blocks in order. Stops and returns false at the first whose checksum does not match.
    pub(super) fn read_blocks(
        &self,
        footer: &Footer,
        mut on_block: impl FnMut(&[u8]),
    ) -> Result<bool, Failure> {
        for (first, blocks) in (0..).step_by(BLOCKS_PER_READ).zip(footer.blocks.chunks(BLOCKS_PER_READ)) {
            let mut rest = self
                .bucket
                .read(&self.path(&footer.row.key), footer.positions_of(first..first + blocks.len()))?;
            for block in blocks {
                let data = rest.split_to(rest.len().min(block.bytes as usize));
                if block.verify(&data).is_err() {
                    return Ok(false);
                }
                on_block(&data);
            }
        }
        Ok(true)
    }

    /// Downloads an object, and returns whether all its checksums match.
    pub(super) fn is_intact(&self, key: &ObjectKey, size: u64) -> Result<bool, Failure> {
        self.footer(key, size)?.map_or(Ok(false), |footer| self.read_blocks(&footer, |_| ()))
    }

    /// Reads the footer of an object with `size` bytes. Returns `None` if it is missing or corrupt.
    pub(super) fn footer(&self, key: &ObjectKey, size: u64) -> Result<Option<Footer>, Failure> {
        let read_end = |bytes: u64| self.bucket.read(&self.path(key), size.saturating_sub(bytes)..size);
        let mut end = read_end(FOOTER_PREFETCH_BYTES)?;
        let Some(bytes) = Footer::size_at_end(&end) else { return Ok(None) };
        if bytes as usize > end.len() {
            end = read_end(bytes.into())?;
        }
        match Footer::decode(&end[end.len().saturating_sub(bytes as usize)..], key) {
            Err(error @ chronik_wal::tiered::FormatError::Level(_)) => {
                Err(self.bucket.store_error(&format!("{}: {error}", self.path(key))))
            }
            footer => Ok(footer.ok().filter(|footer| footer.row.object_bytes() == size)),
        }
    }
}
