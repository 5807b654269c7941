//! Runs transactions from all client libraries concurrently on one topic. Each client consumes records and
//! produces them again, and commits its group's offsets in the same transaction. It occasionally aborts, and
//! must finally find each of its records exactly once.

use std::process::Command;

use chronik_tests::program::{go, java, node, python, run};
use chronik_tests::topics::create;
use chronik_tests::{broker::Broker, lock, toolchain::Toolchain};

/// A transactional client program: its toolchain, its scenario name and its command.
pub(super) type TxnClient = (Toolchain, &'static str, fn() -> Command);

pub(super) const TXN_CLIENTS: [TxnClient; 7] = [
    (Toolchain::Java, "transactions", java),
    (Toolchain::Python, "transactions", || python("with_confluent.py")),
    (Toolchain::Python, "transactions", || python("with_aiokafka.py")),
    (Toolchain::Python, "transactions", || python("with_kafka_python.py")),
    (Toolchain::Go, "transactions", go),
    (Toolchain::Go, "sarama-transactions", go),
    (Toolchain::Node, "transactions", node),
];

#[test]
#[ignore = "needs Java, Python, Go and Node: run tests/run-ignored"]
fn every_client_runs_transactions_concurrently() {
    let _machine = lock::machine_shared();
    let txn_clients: Vec<&TxnClient> =
        TXN_CLIENTS.iter().filter(|(toolchain, ..)| toolchain.ensure_installed()).collect();
    let broker = Broker::start("transactions");
    // Use gzip, because kafkajs reads no other codec and some clients compress by default.
    create(&mut broker.connect(), "moved", 1, &[("compression.type", "gzip")]);
    std::thread::scope(|scope| {
        for (_, scenario, program) in txn_clients {
            let address = broker.address();
            scope.spawn(move || run(scenario, program().arg(scenario).arg(address)));
        }
    });
}
