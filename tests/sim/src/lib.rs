//! Deterministic simulation of a single node or a cluster. The real shards run over simulated disks and peer
//! connections, in virtual time. One seed determines the whole run.
//!
//! `chronik_core::node::data` starts a node, as it does in the server. A queue of steps (`node`) replaces
//! glommio, the storage device and the helper threads, and `network` replaces the peer connections.
//!
//! The simulated clients in `clients/` do the following:
//!
//! - produce with and without producer IDs, and resend both unacknowledged and acknowledged batches
//! - fetch from leaders and followers, look up offsets by timestamp and query the end offsets of leader
//!   epochs (`followers`)
//! - skip unchanged partitions in fetches (`idle_consumer`)
//! - delete records, and commit offsets with and without consumer group membership (`groups`)
//! - join and leave consumer, share and streams groups (`consumers`, `share_consumers`, `streams`), and switch group
//!   protocols (`classic_members`)
//! - create, expand, configure and delete topics, and reassign their replicas
//! - copy mirror topics and their group offsets from a simulated source, and promote them (`mirrors`)
//! - grant and revoke permissions (`acls`, `authentication`)
//!
//! Meanwhile a fourth node may join, and `faults/` injects these faults:
//!
//! - process kills and power cuts, at any write and also during recovery
//! - failed writes and syncs
//! - full, slow or wiped disks, and bit flips in the WAL of a stopped node
//! - network partitions, congestion, paused processes and clock jumps
//! - an operator's mistakes, on all nodes alike (`mistakes`); `last_copy` checks every deletion
//! - restarts of a single-node cluster with a different shard count
//!
//! In the liveness mode, one fault does not end, and clients must make progress meanwhile (`liveness`). The large
//! mode has five to nine nodes, an operator, and clients and checks of its own (`large`).
//!
//! The checks are in `checks/`. Every response must be consistent with all earlier responses to any client (`model`, `responses`). After
//! each shard step, the internal state of every replica must be consistent with the committed history
//! (`replicas`, `members`). At the end (`finish`), every request must have a response, every replica must be on
//! its assigned node, and every partition must accept a record. All data is then read twice, before and after
//! a final power cut.
//!
//! A *fresh* seed is one that is newly chosen for each test run. Each fresh seed selects its own combination
//! of features and faults (`mix`). Every replica's producer and transaction state is compared with the full
//! history (`producers`), even for a topic that is truncated and re-created (`churn`). With `write.caching`,
//! a batch can be acknowledged before it is committed. Each such *early acknowledgement* is tracked until the
//! batch is committed, or until its loss is shown to be permitted (`caching`). Some runs have an object store
//! with faults of its own (`store`) and tiered topics (`tiered`, `restore`).
//!
//! `tests/tests/simulation/` runs three kinds of tests: fresh seeds, a scripted workload that is crashed at
//! every disk write, and planted bugs (deliberate defects that the checks must detect). A failure prints its
//! seed. To replay it, run `CHRONIK_SEED=n cargo test -p chronik-tests --test simulation fresh_seeds`.
//!
//! `core/docs/safety.md` lists the tests that cover each safety rule.

#![allow(clippy::missing_panics_doc, clippy::print_stderr, reason = "a failed check panics or prints")]

mod authentication;
mod checks;
mod clients;
mod disk;
mod faults;
mod large;
mod mix;
mod network;
mod node;
mod queue;
mod setup;
mod store;
mod world;

pub use chronik_wal::planted::{Bug, InternalBug};

pub use checks::caching::Caching;
pub use faults::incidents::Incident;
pub use faults::liveness::LastingFault;
pub use mix::FeatureFaultCoverage;
pub use setup::{PlantedBug, RunPlan};
pub use world::{Report, run};
