//! Counts and logs the limits that were reached: `chronik_limit_hits_total`, and a warning at most every ten
//! seconds for each limit. Each shard has its own counters, and the node has one set for state that no shard
//! owns.
//!
//! Invariant: any code that evicts state early reports it here. `core/docs/limits.md` lists every [`Limit`].

use chronik_text::rate_limit::LogRateLimit;

use super::Counter;

/// Defines [`Limit`] from a table: variant, label of the metric, warning.
macro_rules! limits {
    ($($variant:ident $label:literal $warning:literal,)*) => {
        /// A limit at which state is evicted or a request is rejected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Limit {
            $(#[doc = $warning] $variant,)*
        }

        impl Limit {
            /// All limits.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The value of the metric's `limit` label.
            #[must_use]
            pub fn label(self) -> &'static str {
                [$($label,)*][self as usize]
            }

            /// Returns the warning, which describes what happened and what to do about it.
            #[must_use]
            pub fn warning(self) -> &'static str {
                [$($warning,)*][self as usize]
            }
        }
    };
}

limits! {
    Producers "producers"
        "the limit of idempotent producers is reached; new producers are rejected until others expire. \
         Reuse producers, or lower producer.id.expiration.ms",
    ProducersEvicted "producers_evicted"
        "the limit of idempotent producers is reached; evicted the producers whose last record timestamp is \
         older than producer.id.expiration.ms",
    ProducerSnapshot "producer_snapshot"
        "the producer state at the log start offset is too large for a Raft snapshot, so some producers \
         were left out; a new replica may not detect their retries as duplicates. Lower \
         producer.id.expiration.ms",
    AbortedTransactions "aborted_transactions"
        "a partition has reached its limit of aborted transactions; new transactions are rejected until \
         retention, DeleteRecords or compaction removes some aborted ones",
    CoordinatorRecord "coordinator_record"
        "rejected a change to a group because the group's state would exceed the size limit of a record; \
         its members' metadata or assignments are too large",
    CoordinatorBatch "coordinator_batch"
        "a coordinator's change is too large for one batch and is written as several batches; a failover \
         between them would apply only a part of the change",
    MetadataChange "metadata_change"
        "rejected a metadata change that exceeds the size limit, which is lower while a disk is full; split the request",
    MetadataSize "metadata_size"
        "rejected a metadata change because the cluster metadata has reached its size limit; delete unused \
         topics, configs, ACLs, users or quotas",
    AdminRequestIds "admin_request_ids"
        "evicted the ids of recent admin requests; a request that a node sends again after a lost response may \
         be applied twice",
    RemovedBrokers "removed_brokers"
        "the list of removed brokers is full; each further removal evicts the oldest entry, and that \
         broker's data directory can then register again",
    JoiningNodes "joining_nodes"
        "ignored a node that wants to join, because too many others have not finished joining; restart this \
         node to clear the list",
    EarlyRaftMessages "early_raft_messages"
        "evicted Raft messages for partitions that this node does not know yet; their first election takes longer",
    FetchSessions "fetch_sessions"
        "evicted or denied fetch sessions; their consumers send full fetch requests. Raise \
         max.incremental.fetch.session.cache.slots",
    RequestMemory "request_memory"
        "closed a connection whose incomplete request held memory that other connections were waiting for; \
         see queued.max.request.bytes",
    ResponseMemory "response_memory"
        "memory for unsent responses is low, so a fetch returned no records or a connection that did not read \
         was closed; check for slow consumers, or raise the node's memory setting",
    DiskSpace "disk_space"
        "rejected records because this node, or a follower that must acknowledge them, has reached its \
         disk_reserve or is too near it for a batch of this size; delete records or topics, lower their retention, or add space",
    QuotaEntities "quota_entities"
        "too many clients have quotas in use; additional clients share a single quota",
    MutationQuotas "mutation_quotas"
        "too many clients are tracked for the controller_mutation_rate quota; the usage of the client that \
         had used the least was reset",
    ClientMetrics "client_metrics"
        "dropped series that clients pushed, because a client or this node has too many; request fewer \
         metrics or match fewer clients in the client metrics subscriptions",
    AuditLines "audit_lines"
        "suppressed audit log lines for a principal with many denied requests",
}

/// How often each limit was reached.
#[derive(Debug, Default)]
pub struct LimitHits([(Counter, LogRateLimit); Limit::ALL.len()]);

impl LimitHits {
    /// Counts `count` rejected requests or evicted entries, and logs a warning unless one was logged
    /// recently. `now_ms` is the monotonic time.
    pub fn hit(&self, limit: Limit, count: usize, now_ms: u64) {
        if count == 0 {
            return;
        }
        let (counter, log_limiter) = &self.0[limit as usize];
        counter.add(count as u64);
        if log_limiter.is_due_at(now_ms) {
            tracing::warn!(limit = limit.label(), total = counter.get(), "{}", limit.warning());
        }
    }

    /// Returns how often a limit was reached since startup.
    #[must_use]
    pub fn get(&self, limit: Limit) -> u64 {
        self.0[limit as usize].0.get()
    }
}
