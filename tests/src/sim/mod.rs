//! Simulation of a node, and of clusters: their real shards over simulated disks and links, in virtual time,
//! from one seed.
//!
//! A node is started by `chronik_core::node::data`, as the server is, and its shards are the server's own;
//! what glommio, the device and the helper threads are to the real one is a queue of steps here (`node`), and
//! what links are is `network`. Clients (`clients`, `asks`, `admin`) produce with and without producer ids,
//! repeat what was not answered and what was, fetch, from followers too, search by time, ask where leader
//! epochs ended (`followers`), delete records, commit offsets as members of groups and without (`groups`),
//! come and go in consumer, share and streams groups (`consumers`, `sharers`, `streams`), change their protocol (`migrants`),
//! make, grow, configure and delete topics and move their replicas, give rights and take them away (`rights`,
//! `door`); a fourth node joins. Meanwhile (`faults`)
//! processes are killed, the power fails, at any write and during recovery too, writes and syncs fail, disks
//! are full, slow or wiped, bits of a stopped node's WAL turn over, networks are cut, processes stand still,
//! clocks jump, and a node of its own starts with another number of shards. Whatever a client is told must
//! agree with all that any was told before (`model`, `answers`), and what no client sees, every replica after
//! each of its turns, with what was committed (`watch`, `members`). At the end (`finish`) everything is
//! answered, every replica is where it is to be, every partition takes a record, and all is read twice,
//! before and after a last power cut.
//!
//! Each fresh seed draws its own features and faults (`mix`). Every replica's producer and transaction state is
//! compared with the full history (`producers`), also where a topic is truncated and re-created (`churn`).
//! With `write.caching`, every early acknowledgement is followed until it is committed or excused (`caching`).
//!
//! `tests/tests/simulation.rs` runs fresh seeds, one script crashed at every writing step, and planted bugs
//! that must be found. A failure names its seed; `CHRONIK_SEED=n cargo test -p chronik-tests --test
//! simulation fresh_seeds` is that run.
//!
//! Which test stands for which safety rule: `core/docs/safety.md`.

mod admin;
mod answers;
mod asks;
mod caching;
mod churn;
mod clients;
mod compacted;
mod consumers;
mod disk;
mod door;
mod faults;
mod finish;
mod followers;
mod groups;
mod incidents;
mod members;
mod migrants;
mod mix;
mod model;
mod moved;
mod movers;
mod network;
mod node;
mod producers;
mod queue;
mod records;
mod rights;
mod segments;
mod setup;
mod sharers;
mod steady;
mod streams;
mod watch;
mod world;

pub use caching::Caching;
pub use chronik_wal::planted::Bug;
pub use incidents::Incident;
pub use mix::Pairs;
pub use setup::{Planted, RunPlan};
pub use world::{Report, run};
