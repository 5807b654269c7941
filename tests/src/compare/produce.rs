//! The produce loads for one node and for three nodes. Each load is measured twice on each broker: with and
//! without a sync before every acknowledgement. A load's topic name is also its name for `--loads`.

use std::time::Duration;

use super::loads::{Load, Reader, Targets, load};

/// Duration of the long loads. It is long enough to include the kernel's writeback of dirty pages, which
/// starts after 30 s.
const LONG_LOAD_DURATION: Duration = Duration::from_secs(60);

const NATIVE_READER: &str = "-c 2 --client native";

/// The consumers that read the data back, in order. chronik serves the first two from the disk. It fills the
/// page cache while it serves the third, so the fourth is served from the page cache.
const READERS: &[Reader] = &[
    Reader {
        metric_names: ["consume throughput", "broker CPU per GB consumed"],
        arguments: "-c 2",
        targets: Some((1.1, 0.6)),
    },
    Reader {
        metric_names: ["consume throughput, native client", "broker CPU per GB consumed, native client"],
        arguments: NATIVE_READER,
        targets: None,
    },
    Reader {
        metric_names: ["consume throughput, third consumer", "broker CPU per GB consumed, third consumer"],
        arguments: NATIVE_READER,
        targets: None,
    },
    Reader {
        metric_names: [
            "consume throughput from the page cache",
            "broker CPU per GB consumed from the page cache",
        ],
        arguments: NATIVE_READER,
        targets: Some((1.2, 0.6)),
    },
];

const FEW_OUTSTANDING: &str = "--client native --clients 4 -c 200 -s 256";
const MANY_OUTSTANDING: &str = "--client native -c 2000 -s 256";

const A: Load = load_without_targets(
    "A",
    "A: 256 B messages, 200 in flight, 4 native clients, 6 partitions",
    FEW_OUTSTANDING,
    6,
)
.with_paired_targets(durable_targets(Some(3.0)), Targets { p99: Some(1.0), ..write_caching_targets(1.5) });
const B: Load = load_without_targets(
    "B",
    "B: 256 B messages, 2,000 in flight, one native client, 6 partitions",
    MANY_OUTSTANDING,
    6,
)
.compared_with_disk(256)
.with_paired_targets(durable_targets(Some(1.5)), write_caching_targets(1.3));
const C: Load = load_without_targets(
    "C",
    "C: 100 B messages, 20,000 in flight, 2 native clients, 6 partitions",
    "--client native --clients 2 -c 20000 -s 100",
    6,
)
.compared_with_disk(100)
.with_paired_targets(durable_targets(Some(2.0)), write_caching_targets(1.1));
const D: Load = load_without_targets(
    "D",
    "D: 1 KiB messages, 4,000 in flight, 2 native clients, 6 partitions",
    "--client native --clients 2 -c 4000 -s 1024",
    6,
)
.compared_with_disk(1024)
.with_paired_targets(durable_targets(Some(1.4)), write_caching_targets(1.1));
const E: Load = load_without_targets(
    "E",
    "E: 256 B messages, 4,000 in flight, one native client, 1,000 partitions, random keys",
    "--client native -c 4000 -s 256 --key-pattern random",
    1_000,
)
.with_paired_targets(durable_targets(Some(50.0)), write_caching_targets(2.5));
const F: Load = load_without_targets(
    "F",
    "F: kafka-producer-perf-test with default settings, 1 KiB messages, one partition",
    "--record-size 1024",
    1,
)
.with_java_producer()
.with_paired_targets(durable_targets(Some(2.0)), Targets { p99: Some(1.0), ..write_caching_targets(1.2) });
const G: Load = load_without_targets(
    "G",
    "G: three nodes, 256 B messages, 200 in flight, 4 native clients, 6 partitions",
    FEW_OUTSTANDING,
    6,
)
.with_paired_targets(durable_targets(Some(3.0)), write_caching_targets(1.5));
const H: Load = load_without_targets(
    "H",
    "H: three nodes, 256 B messages, 2,000 in flight, one native client, 6 partitions",
    MANY_OUTSTANDING,
    6,
)
.with_paired_targets(durable_targets(Some(1.6)), write_caching_targets(1.1));

const LIBRDKAFKA_CACHED: Targets = Targets { rate: Some(2.0), cpu: 0.2, p99: Some(0.4) };

/// The loads for one node.
pub const ONE_NODE_LOADS: &[Load] = &[
    A,
    B,
    C,
    D,
    E,
    F,
    load_without_targets(
        "one-256",
        "256 B messages, 128 in flight, one librdkafka client",
        "-c 128 -s 256",
        1,
    )
    .with_paired_targets(durable_targets(None), LIBRDKAFKA_CACHED),
    load_without_targets(
        "one-1024",
        "1 KiB messages, 128 in flight, one librdkafka client",
        "-c 128 -s 1024",
        1,
    )
    .with_paired_targets(durable_targets(None), LIBRDKAFKA_CACHED),
    load_without_targets(
        "paced",
        "256 B messages, 20,000 per second, one librdkafka client",
        "-c 128 -s 256 --rate-limit 20000",
        1,
    )
    .with_paired_targets(durable_targets(None), Targets { rate: None, cpu: 0.5, p99: Some(0.5) }),
    load_without_targets(
        "batches",
        "1 KiB records, batches of 64 KiB, 6 partitions",
        "-c 4000 -s 1024 --linger-ms 5 --batch-size 65536",
        6,
    )
    .with_paired_targets(durable_targets(None), Targets { cpu: 0.3, ..write_caching_targets(1.3) })
    .with_readers(READERS),
];

/// The 60 s loads for one node.
pub const ONE_NODE_LONG_LOADS: &[Load] = &[
    A.with_duration(LONG_LOAD_DURATION, "A60", "A60: load A for 60 s"),
    B.with_duration(LONG_LOAD_DURATION, "B60", "B60: load B for 60 s"),
    D.with_duration(LONG_LOAD_DURATION, "D60", "D60: load D for 60 s"),
];

/// The loads for three nodes, each of which has a replica of every partition.
pub const THREE_NODE_LOADS: &[Load] = &[G, H];

/// The 60 s loads for three nodes.
pub const THREE_NODE_LONG_LOADS: &[Load] = &[
    G.with_duration(LONG_LOAD_DURATION, "G60", "G60: load G for 60 s"),
    H.with_duration(LONG_LOAD_DURATION, "H60", "H60: load H for 60 s"),
];

/// Creates a load with placeholder targets. The caller sets the real targets with [`Load::with_paired_targets`].
const fn load_without_targets(
    name: &'static str,
    scenario: &'static str,
    arguments: &'static str,
    partitions: i32,
) -> Load {
    load(scenario, name, arguments, partitions, (0.0, 0.0, 0.0))
}

/// Returns the targets for durable mode, which is compared with Kafka's `flush.messages=1`.
const fn durable_targets(rate: Option<f64>) -> Targets {
    Targets { rate, cpu: 0.4, p99: None }
}

/// Returns the targets for write caching, which is compared with Kafka's default configuration.
const fn write_caching_targets(rate: f64) -> Targets {
    Targets { rate: Some(rate), cpu: 0.5, p99: None }
}
