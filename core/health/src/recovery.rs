//! The request that recovers partitions without a majority, and its result (core/docs/gone-for-good.md). Pure and
//! internal. The controller decides, and `cluster recover-partitions` and ElectLeaders are its clients.

use serde::{Deserialize, Serialize};

/// Maximum number of partitions that one request changes, which keeps its batch of the metadata log small.
pub const RECOVERIES_PER_REQUEST_MAX: usize = 500;

/// Selects the partitions to recover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoveryRequest {
    /// Topics, each with one partition or with all. If there are none, every partition is selected.
    pub partitions: Vec<(String, Option<i32>)>,
    /// The nodes whose disks are permanently lost. If there are any, only partitions with a replica on one of them are
    /// selected, and a partition that has a replica on another node that is down waits for that node.
    pub dead_nodes: Vec<i32>,
    /// Whether to carry out the recovery. Otherwise nothing is changed.
    pub accepts_loss: bool,
    /// Whether a partition without a copy starts empty although the object store may have its records.
    pub discards_objects: bool,
    /// Whether a copy that an earlier recovery has chosen gives way to an intact survivor if it cannot be repaired. That
    /// copy may have acknowledged records since, so only an operator requests this.
    pub replaces_unrepairable_copy: bool,
    /// Whether it comes from ElectLeaders, whose response cannot say what may be lost.
    pub is_unclean_election: bool,
    /// The internal partitions that `log repair` has shortened on the sending node. If there are any, the request only
    /// announces that.
    pub repaired: Vec<(String, i32)>,
}

/// What happens to a partition that has no majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryAction {
    /// It continues from a surviving copy.
    KeepCopy,
    /// It starts again without records, because no copy survives.
    RestartEmpty,
    /// It has a leader, and stops waiting for the older records that a dead node may have had.
    KeepRepaired,
    /// Its only copy is corrupt, and it continues from that copy once `log repair` has been run on it.
    AwaitsRepair,
    /// It is left as it is, for a reason.
    Blocked,
    /// It needs another request, because this one has reached its limit.
    Deferred,
}

/// The result for one partition that has no majority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRecovery {
    /// The topic.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// What happens to it.
    pub action: RecoveryAction,
    /// The node on which it continues.
    pub node: Option<i32>,
    /// The first offset that is kept.
    pub start_offset: i64,
    /// The offset after the last record that is kept.
    pub end_offset: i64,
    /// The offset from which records may be lost. The kept ones from there on are not known to have been committed, so
    /// a lost leader may have acknowledged others in their place.
    #[serde(default)]
    pub committed_offset: i64,
    /// The nodes whose copies are given up.
    pub abandoned_nodes: Vec<i32>,
    /// Those of them that are registered with an older version, which does not notice a pause. If they are only paused or
    /// cut off, they can acknowledge records after the recovery, and those are lost.
    #[serde(default)]
    pub older_nodes: Vec<i32>,
    /// The nodes that it is then copied to.
    pub replicas: Vec<i32>,
    /// The nodes that have the files of an earlier replica, which may have more records. They are kept, but not used.
    #[serde(default)]
    pub nodes_with_earlier_files: Vec<i32>,
    /// The nodes whose copies are corrupt, and may have more records. Their files are kept, but not used.
    #[serde(default)]
    pub nodes_with_corrupt_copies: Vec<i32>,
    /// Whether the object store may have more records, which are given up.
    #[serde(default)]
    pub may_have_objects: bool,
    /// Whether a replica that is given up has, or may have, records before the start offset.
    #[serde(default)]
    pub may_lack_oldest: bool,
    /// Whether the copy is older than an earlier recovery, and so lacks the records since then, whatever their offsets.
    #[serde(default)]
    pub predates_recovery: bool,
    /// Whether the copy may lack older values, because compaction has replaced them by records that are lost.
    #[serde(default)]
    pub is_compacted: bool,
    /// The nodes of the other survivors, which may have those values. Their files are kept, but not used.
    #[serde(default)]
    pub nodes_with_older_values: Vec<i32>,
    /// Why it is blocked, or what it waits for.
    pub reason: Option<String>,
}

/// One recovery, which takes several requests if it has many partitions.
#[derive(Debug)]
pub struct RecoveryRun {
    first: Option<RecoveryRequest>,
    /// The first request, without its partitions.
    template: RecoveryRequest,
    deferred: Vec<(String, Option<i32>)>,
    /// The results so far. A selected partition without one needs no recovery.
    pub results: Vec<PartitionRecovery>,
}

impl RecoveryRun {
    /// Begins a recovery.
    #[must_use]
    pub fn new(request: RecoveryRequest) -> Self {
        let template = RecoveryRequest { partitions: Vec::new(), ..request.clone() };
        Self { first: Some(request), template, deferred: Vec::new(), results: Vec::new() }
    }

    /// Returns the next request to send, if one is needed.
    pub fn next_request(&mut self) -> Option<RecoveryRequest> {
        self.first.take().or_else(|| {
            let partitions =
                self.deferred.split_off(self.deferred.len().saturating_sub(RECOVERIES_PER_REQUEST_MAX));
            let request = RecoveryRequest { partitions, ..self.template.clone() };
            (!request.partitions.is_empty()).then_some(request)
        })
    }

    /// Records the response to the last request.
    pub fn on_response(&mut self, results: Vec<PartitionRecovery>) {
        for result in results {
            match result.action {
                RecoveryAction::Deferred => self.deferred.push((result.topic, Some(result.partition))),
                _ => self.results.push(result),
            }
        }
    }
}
