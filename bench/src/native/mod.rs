//! `--client native`: this tool's own Kafka client, built on the codecs of `chronik_net`. It is efficient
//! enough to load a broker from one core.
//!
//! Each of the `--clients` is one thread with an event loop. It uses no runtime and no locks, and the hot
//! loop does not allocate per record. Modules in reading order: `poller` (epoll), `tls`, `connection` (bytes
//! and frames of a socket), `sasl` (authentication), `channel` (outstanding requests of a connection), `cluster`
//! (leaders, reconnecting), `partitioner`, `batch`, `producer_id`, `queue` (pending batches of a partition),
//! `request`, `produce`, `fetch`, `round_trip`, `metadata`, `handshakes`, `admin`, `offsets`.
//!
//! Invariants: responses are processed in request order. Every length read from the network is checked before
//! use. Nothing blocks except resolving the host name of a newly discovered broker.
//!
//! The client uses fixed API versions, which Kafka has supported since 2.7. It is an idempotent producer only
//! with `--validate`. Otherwise a batch whose response was lost is sent again and may be stored twice.

pub mod admin;
mod batch;
mod channel;
mod cluster;
mod connection;
pub mod fetch;
pub mod handshakes;
pub mod metadata;
pub mod offsets;
mod partitioner;
mod poller;
pub mod produce;
mod producer_id;
mod queue;
mod request;
pub mod round_trip;
mod sasl;
mod tls;

/// Version of Produce. Later versions identify topics by id or require newer brokers.
const PRODUCE_VERSION: i16 = 9;
/// The last version of Fetch that identifies topics by name.
const FETCH_VERSION: i16 = 12;
/// The first flexible version of Metadata.
const METADATA_VERSION: i16 = 9;

/// Maximum time that an event loop sleeps before it checks whether the run was stopped.
const SLEEP_NS_MAX: u64 = 20_000_000;
const NANOS_PER_MILLISECOND: u64 = 1_000_000;
