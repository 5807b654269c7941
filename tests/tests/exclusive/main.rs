//! Test suites that put nodes under load or expect responses within seconds.
//!
//! Invariant: each such test holds `lock::machine_exclusive`, so only one of them runs at a time.

mod bad_disk;
mod bench_compare;
mod chaos_one_node;
mod chaos_three_nodes;
mod cluster_clients;
mod cluster_restarts;
mod exactly_once;
mod field_report_002;
mod field_report_003;
mod field_report_004;
mod full_reserve;
mod large_batches;
mod load;
mod namespaces;
mod secured_cluster;
mod secured_renewal;
mod secured_rolling;
mod shared_wal;
