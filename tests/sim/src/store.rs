//! The simulated object store, which all nodes share.
//!
//! While the workload runs, the store delays requests, fails them before or after executing them, executes
//! failed writes and deletions seconds later, truncates and corrupts responses, hides objects that it has
//! acknowledged, and is down for one node or for all. A node may also start with another bucket. `tiered`
//! checks what the nodes do with it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_core_shard::{Event, JobId};
use chronik_wal::tiered::{
    Footer, History, ObjectKey, Selector, StoreError, StoreRequest, StoreResponse, layout,
};
use rand::Rng;

use super::world::{Phase, World, WorldEvent};

/// The mailbox sender ID of the store's responses. No peer connection has this number.
const STORE_SENDER_ID: usize = 1 << 15;

/// Maximum time after which a request that has failed still takes effect.
const LATE_EXECUTION_US_MAX: u64 = 3_000_000;

/// The shard that waits for a response: its node, that node's number of starts, and the shard's number.
#[derive(Clone, Copy, Debug)]
pub struct Caller(usize, u64, usize, JobId);

/// A request on its way to the store.
#[derive(Debug)]
pub struct StoreCall {
    request: StoreRequest,
    /// `None` if the caller has already got an error.
    caller: Option<Caller>,
}

/// The contents and the faults of the store.
#[derive(Debug, Default)]
pub(crate) struct Store {
    /// The objects, by their path within the cluster's directory.
    pub(crate) objects: BTreeMap<String, Bytes>,
    /// Objects that exist, but that no request finds until the faults end.
    pub(crate) hidden_paths: BTreeSet<String>,
    /// The end of the current outage, and the only node that it affects.
    outage: (u64, Option<usize>),
    /// Whether a node uses another, empty bucket, by node and its number of starts.
    uses_other_bucket: BTreeMap<(usize, u64), bool>,
}

impl Store {
    /// Returns the objects below a directory, with their names relative to it.
    pub(crate) fn objects_under(&self, directory: &str) -> impl Iterator<Item = (&str, &Bytes)> + use<'_> {
        let prefix = format!("{directory}/");
        self.objects
            .range(prefix.clone()..)
            .map_while(move |(path, object)| Some((path.strip_prefix(&prefix)?, object)))
    }
}

/// Returns whether two objects differ at most in their footers, as an object and its replacement may.
fn is_same_object(path: &str, before: &[u8], after: &[u8]) -> bool {
    let has_footer = path.rsplit('/').next().and_then(ObjectKey::parse).is_some();
    let end = before.len() - Footer::size_at_end(before).filter(|_| has_footer).unwrap_or(0) as usize;
    before.len() == after.len() && before[..end] == after[..end]
}

fn unavailable() -> Result<StoreResponse, StoreError> {
    Err(StoreError::Failed("503 Service Unavailable".to_owned()))
}

impl World {
    fn has_store_faults(&self) -> bool {
        self.phase == Phase::Work && self.plan.store_faults
    }

    /// Returns true, and counts the fault, with the given probability.
    fn should_inject_store_fault(&mut self, probability: f64, name: &'static str) -> bool {
        let occurs = self.has_store_faults() && self.rng.random_bool(probability);
        if occurs {
            self.count(name);
        }
        occurs
    }

    /// Sends a shard's request to the store.
    pub(crate) fn call_store(&mut self, node: usize, shard: usize, id: JobId, mut request: StoreRequest) {
        let is_head = matches!(request, StoreRequest::Head(_));
        let (StoreRequest::Put(path, _)
        | StoreRequest::Get(path, _)
        | StoreRequest::Head(path)
        | StoreRequest::Delete(path)
        | StoreRequest::Sweep(path, _)) = &mut request;
        let cluster_of = |node: usize| self.nodes[node].snapshot.as_ref()?.cluster_id.as_deref();
        // A node that is still joining knows no cluster id, but may look for an object that a leader has named.
        let cluster =
            cluster_of(node).or_else(|| (0..self.nodes.len()).find_map(cluster_of).filter(|_| is_head));
        let relative_path = cluster.and_then(|cluster| path.strip_prefix(cluster)?.strip_prefix('/'));
        *path = relative_path.expect("a cluster uses only its own directory").to_owned();
        let caller = Some(Caller(node, self.nodes[node].start_count, shard, id));
        let delay_us_max = if self.should_inject_store_fault(0.03, "slow store") { 1_500_000 } else { 5_000 };
        let delay_us = self.rng.random_range(100..delay_us_max);
        self.queue.schedule_after(delay_us, WorldEvent::Store(StoreCall { request, caller }));
    }

    /// Executes a request, or fails it.
    pub(crate) fn store_step(&mut self, StoreCall { request, caller }: StoreCall) -> Result<(), String> {
        let Some(Caller(node, start_count, shard, id)) = caller else {
            // The final checks expect that no upload arrives after the last sweep.
            return if self.phase == Phase::Work {
                self.execute_store_request(request).map(drop)
            } else {
                Ok(())
            };
        };
        if self.now_us() > self.store.outage.0 && self.should_inject_store_fault(0.002, "store outage") {
            let until_us = self.now_us() + self.rng.random_range(500_000..4_000_000);
            self.store.outage = (until_us, self.rng.random_bool(0.5).then_some(node));
        }
        let (until_us, affected_node) = self.store.outage;
        // Uploads keep failing after the clients have stopped, so that compaction gets ahead of the backups.
        let may_fail = self.has_store_faults() || matches!(request, StoreRequest::Put(..));
        let is_down = may_fail
            && self.now_us() < until_us
            && affected_node.is_none_or(|affected_node| affected_node == node);
        if self.rng.random_bool(0.1) {
            self.check_restore_and_delete_orphans()?;
        }
        let result = if self.uses_other_bucket(node, start_count, &request) {
            match request {
                StoreRequest::Put(path, _) => {
                    return Err(format!("node {node} uploads {path} to another bucket"));
                }
                _ => Err(StoreError::NotFound),
            }
        } else if is_down || self.should_inject_store_fault(0.02, "store error") {
            unavailable()
        } else if self.should_inject_store_fault(0.02, "store request executed late") {
            let delay_us = self.rng.random_range(0..LATE_EXECUTION_US_MAX);
            self.queue.schedule_after(delay_us, WorldEvent::Store(StoreCall { request, caller: None }));
            unavailable()
        } else {
            self.execute_store_request(request)?
        };
        if self.nodes[node].start_count == start_count {
            self.nodes[node].on_peer_connection_event(
                shard,
                STORE_SENDER_ID,
                Event::StoreDone(id, result),
                &mut self.rng,
            );
        }
        Ok(())
    }

    /// Returns whether a node's present process has been given another bucket.
    pub(crate) fn has_other_bucket(&self, node: usize) -> bool {
        self.store.uses_other_bucket.get(&(node, self.nodes[node].start_count)) == Some(&true)
    }

    /// Returns whether a request goes to another bucket. That is decided at the first request of each process,
    /// unless the process creates the cluster's identity object.
    fn uses_other_bucket(&mut self, node: usize, start_count: u64, request: &StoreRequest) -> bool {
        if !self.store.uses_other_bucket.contains_key(&(node, start_count)) {
            let is_other_bucket = !matches!(request, StoreRequest::Put(..))
                && self.should_inject_store_fault(0.1, "another bucket");
            self.store.uses_other_bucket.insert((node, start_count), is_other_bucket);
        }
        self.has_store_faults() && self.store.uses_other_bucket[&(node, start_count)]
    }

    fn visible_object(&self, path: &str) -> Result<Bytes, StoreError> {
        let is_hidden = self.phase == Phase::Work && self.store.hidden_paths.contains(path);
        self.store.objects.get(path).filter(|_| !is_hidden).cloned().ok_or(StoreError::NotFound)
    }

    /// Returns the result of a request, or else the rule that the request violates.
    fn execute_store_request(
        &mut self,
        request: StoreRequest,
    ) -> Result<Result<StoreResponse, StoreError>, String> {
        if let StoreRequest::Delete(path) | StoreRequest::Sweep(path, _) = &request {
            self.check_ownership(path)?;
        }
        match request {
            StoreRequest::Put(path, body) => {
                self.count("objects uploaded");
                let body = Bytes::from(body.concat());
                if !self.store.objects.contains_key(&path) {
                    // A delayed retry may bring back a swept object. It is then a late upload like any other.
                    self.deleted_topics.values_mut().for_each(|paths| paths.retain(|other| *other != path));
                }
                match self.store.objects.insert(path.clone(), body.clone()) {
                    Some(before) if path != layout::OWNER && !is_same_object(&path, &before, &body) => {
                        return Err(format!("{path} was overwritten with other records"));
                    }
                    Some(_) if self.store.hidden_paths.remove(&path) => self.count("lost objects replaced"),
                    None if path != layout::IDENTITY
                        && self.should_inject_store_fault(0.004, "object hidden") =>
                    {
                        self.store.hidden_paths.insert(path);
                    }
                    _ => {}
                }
            }
            StoreRequest::Head(path) => {
                return Ok(self.visible_object(&path).map(|object| StoreResponse::Size(object.len() as u64)));
            }
            StoreRequest::Get(path, range) => {
                if let Some(directory) = History::requested_directory(&path) {
                    let names = self.store.objects.keys();
                    return Ok(Ok(History::response(
                        names.filter_map(|name| name.strip_prefix(directory)?.strip_prefix('/')),
                    )));
                }
                self.count("objects read");
                let Ok(object) = self.visible_object(&path) else { return Ok(Err(StoreError::NotFound)) };
                let mut data = object[range.start as usize..object.len().min(range.end as usize)].to_vec();
                if self.should_inject_store_fault(0.02, "store response truncated") {
                    data.truncate(self.rng.random_range(0..data.len()));
                } else if self.should_inject_store_fault(0.04, "store response corrupted") {
                    // Prefer the base offset of a batch, which the batch's own checksum does not cover.
                    let position = if self.rng.random() { 7 } else { self.rng.random_range(0..data.len()) };
                    data.get_mut(position).into_iter().for_each(|byte| *byte ^= 1);
                }
                return Ok(Ok(StoreResponse::Data(data.into())));
            }
            StoreRequest::Delete(path) => self.delete_object(&path)?,
            StoreRequest::Sweep(directory, selection) => {
                let mut selector = Selector::new(selection);
                let selected: Vec<_> = self
                    .store
                    .objects_under(&directory)
                    .filter_map(|(name, _)| selector.next(name))
                    .collect();
                selected.iter().try_for_each(|name| self.delete_object(&format!("{directory}/{name}")))?;
            }
        }
        Ok(Ok(StoreResponse::Done))
    }

    pub(crate) fn delete_object(&mut self, path: &str) -> Result<(), String> {
        self.check_deletion(path)?;
        self.store.hidden_paths.remove(path);
        if self.store.objects.remove(path).is_some() {
            self.count("objects deleted");
        }
        Ok(())
    }
}
