//! The records of empty, compacted, trimmed, transactional and tiered topics, and records that are hard to show.

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::Options;
use chronik_tests::process::eventually;
use chronik_tests::records::now_ms;
use chronik_tests::topics::{create, delete_records};
use chronik_tests::transactions::TransactionalProducer;
use chronik_tests::web::{TIMEOUT, percent_encode};
use chronik_tests::wire::Connection;
use chronik_tests::{lock, paths, store};
use chronik_wal::compress::{Compression, CompressionLevels};
use chronik_wal::records::BatchBuilder;

use super::{XSS_PAYLOAD, assert_escaped, start};

const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

fn send(connection: &mut Connection, topic: &str, batch: BatchBuilder) {
    let response = connection.produce(topic, 0, batch.build().expect("a valid batch")).expect("a response");
    assert_eq!(response.error, ErrorCode::None, "{topic}");
}

/// Sends the values `record 0` to `record 199` in all codecs. Two of three records have the same key.
fn produce_200_records(connection: &mut Connection, topic: &str) {
    for (number, codec) in (0..20).zip(CODECS.into_iter().cycle()) {
        let mut batch = BatchBuilder::new().compression(codec, CompressionLevels::default());
        for offset in number * 10..number * 10 + 10 {
            let key = if offset % 3 == 0 { offset.to_string() } else { "same".to_owned() };
            batch.push(now_ms(), Some(key.as_bytes()), Some(format!("record {offset}").as_bytes()));
        }
        send(connection, topic, batch);
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_newest_records_are_found_in_every_kind_of_topic() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("web-bucket");
    let flags = store::fast_upload_flags(&format!("file://{}", bucket.path().display()));
    let options =
        flags.iter().fold(Options::default().kafka("log.cleaner.backoff.ms", "100"), |options, flag| {
            options.argument(flag)
        });
    let (broker, browser) = start("web-records", options);
    let connection = &mut broker.connect();
    let compaction_configs =
        [("cleanup.policy", "compact"), ("segment.ms", "200"), ("min.cleanable.dirty.ratio", "0.01")];
    for (topic, configs) in [
        ("plain", &[][..]),
        ("trimmed", &[]),
        ("compacted", &compaction_configs),
        ("tiered", &store::TIERED_TOPIC_CONFIGS),
    ] {
        eventually("the topic is created", TIMEOUT, || {
            chronik_tests::topics::try_create(connection, topic, 1, configs) == 0
        });
        browser.get(&format!("/topics/{topic}")).expect(200, "No records yet");
        produce_200_records(connection, topic);
    }
    let offsets = |target: &str| browser.get(target).expect(200, "").offsets();
    let newest = browser.get("/topics/plain");
    assert!(newest.offsets().into_iter().eq((150..200).rev()));
    ["record 199", "uncompressed", "gzip", "snappy", "lz4", "zstd"]
        .iter()
        .for_each(|text| _ = newest.expect(200, text));
    assert!(
        offsets(&format!("/topics/plain{}", newest.next_page_query().expect("older records")))
            .into_iter()
            .eq((100..150).rev())
    );
    assert!(offsets("/topics/plain?from=oldest").into_iter().eq(0..50));
    assert!(offsets("/topics/plain?from=offset&at=195").into_iter().eq(195..200));
    assert!(offsets("/topics/plain?from=time&at=1h").into_iter().eq(0..50));
    assert_eq!(offsets("/topics/plain?from=time&at=2999-01-01T00:00"), [0; 0]);
    assert_eq!(offsets("/topics/plain?q=record+7"), [79, 78, 77, 76, 75, 74, 73, 72, 71, 70, 7]);
    assert_eq!(offsets(&format!("/topics/plain?regex=on&q={}", percent_encode("^record 1?5$"))), [15, 5]);

    delete_records(connection, "trimmed", 175);
    assert!(offsets("/topics/trimmed").into_iter().eq((175..200).rev()));
    browser.get("/topics/trimmed/record?offset=174").expect(404, "no record at offset 174");

    store::wait_until_remote(connection, "tiered", 0);
    assert!(offsets("/topics/tiered").into_iter().eq((150..200).rev()));
    browser.wait_for("/tiering", "tiered In the store").expect(200, "plain Only local");

    eventually("the topic is compacted", TIMEOUT, || {
        let mut batch = BatchBuilder::new();
        batch.push(now_ms(), Some(b"same"), Some(b"last"));
        send(connection, "compacted", batch);
        std::thread::sleep(std::time::Duration::from_millis(250));
        let newest = offsets("/topics/compacted");
        let old: Vec<i64> = newest.iter().copied().filter(|offset| *offset < 200).collect();
        newest.len() == 50
            && old.len() > 30
            && old.iter().copied().eq((0..=198).rev().step_by(3).take(old.len()))
    });

    create(connection, "transactional", 1, &[]);
    let mut writer = TransactionalProducer::start(&broker, XSS_PAYLOAD);
    for (value, commits) in [("committed", Some(true)), ("aborted", Some(false)), ("open", None)] {
        assert_eq!(writer.produce("transactional", value), 0);
        assert_eq!(commits.map_or(0, |commits| writer.end_transaction(commits)), 0);
    }
    assert_eq!(
        [offsets("/topics/transactional"), offsets("/topics/transactional?committed=on")],
        [vec![4, 2, 0], vec![0]]
    );
    assert_escaped(browser.get("/transactions").expect(200, "Ongoing"));
    browser.get("/groups").expect(200, "No groups yet");
}

#[test]
fn records_and_parameters_of_any_content_are_shown_as_text_or_rejected() {
    // One batch has 100 MiB, and would wait for the WALs that other tests' nodes preallocate.
    let _machine = lock::machine_exclusive();
    let (broker, browser) = start("web-hostile", Options::default());
    let connection = &mut broker.connect();
    create(connection, "odd", 1, &[("max.message.bytes", "104857600")]);
    let nested_json = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    let values: [(&[u8], Compression); 6] = [
        (XSS_PAYLOAD.as_bytes(), Compression::None),
        (br#"{"id":9223372036854775807}"#, Compression::None),
        (b"\xff\xfe\0", Compression::None),
        (nested_json.as_bytes(), Compression::None),
        (&vec![b'x'; (100 << 20) - 1_000], Compression::None),
        (&vec![0; 16 << 20], Compression::Zstd),
    ];
    for (value, codec) in values {
        let mut batch = BatchBuilder::new().compression(codec, CompressionLevels::default());
        batch.push_with_headers(
            now_ms(),
            Some(XSS_PAYLOAD.as_bytes()),
            Some(value),
            &[(XSS_PAYLOAD.as_bytes(), Some(XSS_PAYLOAD.as_bytes()))],
        );
        send(connection, "odd", batch);
    }
    let page = browser.get("/topics/odd");
    assert_eq!(page.offsets(), [5, 4, 3, 2, 1, 0]);
    assert_escaped(&page);
    for text in ["9223372036854775807", "ff fe 00", "The batch has 100.0 MiB", "The batch cannot be read"] {
        page.expect(200, text);
    }
    browser.get("/topics/odd/record?offset=3").expect(200, "the first 64.0 KiB of 195.3 KiB");
    assert_escaped(&browser.get("/topics/odd/record?offset=0&as=text"));
    assert_escaped(
        browser
            .get(&format!("/topics/odd?regex=on&q=({}", percent_encode(XSS_PAYLOAD)))
            .expect(400, "cannot be used"),
    );
    let long = "a".repeat(5_000);
    for (query, status, text) in [
        ("?from=offset&at=-1", 400, "The offset must be a whole number"),
        ("?from=offset&at=9223372036854775808", 400, "The offset must be a whole number"),
        ("?from=offset&at=9223372036854775807", 200, "No records found"),
        ("?from=time&at=yesterday", 400, "The time must look like"),
        ("?from=time&at=-9223372036854775808s", 400, "The time must look like"),
        ("?from=time&at=9223372036854775807", 200, "No records found"),
        ("?from=time&at=0s&rest=0.0.2", 200, "2 records"),
        ("?partition=1", 400, "'partition' must be a whole number from 0 to 0"),
        ("?rest=0.-9223372036854775808.2&since=0.0.-5", 200, "2 records"),
        ("?rest=x", 400, "Start the search again"),
        (&format!("?q={long}"), 400, "The filter is longer"),
        ("/record?offset=9223372036854775807", 400, "'offset' must be"),
        ("/nothing", 404, "There is no page"),
        ("x", 404, "There is no topic 'oddx'"),
    ] {
        browser.get(&format!("/topics/odd{query}")).expect(status, text);
    }
    assert_eq!(
        connection.metadata_all().expect("a response").topics.len(),
        1,
        "looking must create no topic"
    );
}
