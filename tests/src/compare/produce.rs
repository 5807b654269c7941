//! The produce loads for one node and for three nodes. Each load is measured twice on each broker: with and
//! without a sync before every acknowledgement. A load's topic name is also its name for `--loads`.

use std::time::Duration;

use super::loads::{Load, Reader, Targets, load};

/// Duration of the long loads. It is long enough to include the kernel's writeback of dirty pages, which
/// starts after 30 s.
const LONG: Duration = Duration::from_secs(60);

const NATIVE_READER: &str = "-c 2 --client native";

/// The consumers that read the data back, in order. chronik serves the first two from the disk. It fills the
/// page cache while it serves the third, so the fourth is served from the page cache.
const READERS: &[Reader] = &[
    Reader {
        measures: ["consume throughput", "broker CPU per GB consumed"],
        arguments: "-c 2",
        targets: Some((1.1, 0.6)),
    },
    Reader {
        measures: ["consume throughput, native client", "broker CPU per GB consumed, native client"],
        arguments: NATIVE_READER,
        targets: None,
    },
    Reader {
        measures: ["consume throughput, third consumer", "broker CPU per GB consumed, third consumer"],
        arguments: NATIVE_READER,
        targets: None,
    },
    Reader {
        measures: [
            "consume throughput from the page cache",
            "broker CPU per GB consumed from the page cache",
        ],
        arguments: NATIVE_READER,
        targets: Some((1.2, 0.6)),
    },
];

const FEW_OUTSTANDING: &str = "--client native --clients 4 -c 200 -s 256";
const MANY_OUTSTANDING: &str = "--client native -c 2000 -s 256";

const A: Load =
    named("A", "A: 256 B messages, 200 in flight, 4 native clients, 6 partitions", FEW_OUTSTANDING, 6)
        .paired(durable(Some(3.0)), Targets { p99: Some(1.0), ..cached(1.5) });
const B: Load =
    named("B", "B: 256 B messages, 2,000 in flight, one native client, 6 partitions", MANY_OUTSTANDING, 6)
        .compared_with_disk(256)
        .paired(durable(Some(1.5)), cached(1.3));
const C: Load = named(
    "C",
    "C: 100 B messages, 20,000 in flight, 2 native clients, 6 partitions",
    "--client native --clients 2 -c 20000 -s 100",
    6,
)
.compared_with_disk(100)
.paired(durable(Some(2.0)), cached(1.1));
const D: Load = named(
    "D",
    "D: 1 KiB messages, 4,000 in flight, 2 native clients, 6 partitions",
    "--client native --clients 2 -c 4000 -s 1024",
    6,
)
.compared_with_disk(1024)
.paired(durable(Some(1.4)), cached(1.1));
const E: Load = named(
    "E",
    "E: 256 B messages, 4,000 in flight, one native client, 1,000 partitions, random keys",
    "--client native -c 4000 -s 256 --key-pattern random",
    1_000,
)
.paired(durable(Some(50.0)), cached(2.5));
const F: Load = named(
    "F",
    "F: kafka-producer-perf-test with default settings, 1 KiB messages, one partition",
    "--record-size 1024",
    1,
)
.by_java_producer()
.paired(durable(Some(2.0)), Targets { p99: Some(1.0), ..cached(1.2) });
const G: Load = named(
    "G",
    "G: three nodes, 256 B messages, 200 in flight, 4 native clients, 6 partitions",
    FEW_OUTSTANDING,
    6,
)
.paired(durable(Some(3.0)), cached(1.5));
const H: Load = named(
    "H",
    "H: three nodes, 256 B messages, 2,000 in flight, one native client, 6 partitions",
    MANY_OUTSTANDING,
    6,
)
.paired(durable(Some(1.6)), cached(1.1));

const LIBRDKAFKA_CACHED: Targets = Targets { rate: Some(2.0), cpu: 0.2, p99: Some(0.4) };

/// The loads for one node.
pub const ONE: &[Load] = &[
    A,
    B,
    C,
    D,
    E,
    F,
    named("one-256", "256 B messages, 128 in flight, one librdkafka client", "-c 128 -s 256", 1)
        .paired(durable(None), LIBRDKAFKA_CACHED),
    named("one-1024", "1 KiB messages, 128 in flight, one librdkafka client", "-c 128 -s 1024", 1)
        .paired(durable(None), LIBRDKAFKA_CACHED),
    named(
        "paced",
        "256 B messages, 20,000 per second, one librdkafka client",
        "-c 128 -s 256 --rate-limit 20000",
        1,
    )
    .paired(durable(None), Targets { rate: None, cpu: 0.5, p99: Some(0.5) }),
    named(
        "batches",
        "1 KiB records, batches of 64 KiB, 6 partitions",
        "-c 4000 -s 1024 --linger-ms 5 --batch-size 65536",
        6,
    )
    .paired(durable(None), Targets { cpu: 0.3, ..cached(1.3) })
    .read_back(READERS),
];

/// The 60 s loads for one node.
pub const ONE_LONG: &[Load] = &[
    A.with_duration(LONG, "A60", "A60: load A for 60 s"),
    B.with_duration(LONG, "B60", "B60: load B for 60 s"),
    D.with_duration(LONG, "D60", "D60: load D for 60 s"),
];

/// The loads for three nodes, each of which has a replica of every partition.
pub const THREE: &[Load] = &[G, H];

/// The 60 s loads for three nodes.
pub const THREE_LONG: &[Load] = &[
    G.with_duration(LONG, "G60", "G60: load G for 60 s"),
    H.with_duration(LONG, "H60", "H60: load H for 60 s"),
];

/// Creates a load with placeholder targets. The caller sets the real targets with [`Load::paired`].
const fn named(name: &'static str, scenario: &'static str, arguments: &'static str, partitions: i32) -> Load {
    load(scenario, name, arguments, partitions, (0.0, 0.0, 0.0))
}

/// Returns the targets for durable mode, which is compared with Kafka's `flush.messages=1`.
const fn durable(rate: Option<f64>) -> Targets {
    Targets { rate, cpu: 0.4, p99: None }
}

/// Returns the targets for write caching, which is compared with Kafka's default configuration.
const fn cached(rate: f64) -> Targets {
    Targets { rate: Some(rate), cpu: 0.5, p99: None }
}
