//! Schema id validation, with batches that the test builds. `clients.rs` covers the subject name strategies.

use chronik_net::codec::ErrorCode;
use chronik_tests::lock;
use chronik_tests::records::{batch, idempotent_batch, now_ms};
use chronik_tests::topics::{alter, create};
use chronik_tests::transactions::TransactionalProducer;
use chronik_wal::compress::Compression;
use chronik_wal::records::BatchBuilder;

use super::*;

#[test]
fn an_invalid_record_rejects_its_batch_in_every_codec_size_and_position() {
    let _machine = lock::machine_shared();
    let (broker, api) = start("registry-validation", Options::default());
    let (id, other_id) = (api.register("t-value", &schema("a")), api.register("t-key", &schema("b")));
    let connection = &mut broker.connect();
    create(connection, "t", 1, &VALIDATION);
    let mut end = 0;
    for (codec, padding) in
        (0..5).filter_map(Compression::from_code).flat_map(|codec| [(codec, 0), (codec, 100_000)])
    {
        let valid = [serialized(id), (0..padding).map(|at: u32| (at % 251) as u8).collect()].concat();
        for (position, invalid) in [
            (0, serialized(99)),
            (9, vec![]),
            (2, serialized(other_id)),
            (4, vec![0; 4]),
            (3, b"plain text".into()),
        ] {
            let mut builder = BatchBuilder::new().compression(codec, Default::default());
            for index in 0..5 {
                builder.push(
                    now_ms(),
                    Some(b"key"),
                    (index != 1).then_some(if index == position { &invalid } else { &valid }),
                );
            }
            let response = connection.produce("t", 0, builder.build().unwrap()).unwrap();
            let indexes: Vec<_> = response.record_errors.iter().map(|error| error.batch_index).collect();
            let expected = if position == 9 {
                (ErrorCode::None, end, vec![])
            } else {
                (ErrorCode::InvalidRecord, -1, vec![position])
            };
            assert_eq!((response.error, response.base_offset, indexes), expected, "{codec:?}");
        }
        end += 5;
    }

    // Every other batch waits for the registry, and none overtakes it.
    let ids = ["c", "a", "d", "a"].map(|field| api.register("t-value", &schema(field)));
    let sent = [0, 1, 2, 3].map(|at| {
        connection.send_produce("t", 0, idempotent_batch(5, 0, at as i32, &[serialized(ids[at])])).unwrap()
    });
    assert!(
        sent.iter().map(|header| connection.produce_response(header).unwrap().base_offset).eq(end..end + 4)
    );

    let mut producer = TransactionalProducer::start(&broker, "writer");
    assert_eq!(producer.produce("t", str::from_utf8(&serialized(id)).unwrap()), 0);
    assert_eq!(
        (producer.produce("t", "plain text"), producer.end_transaction(false)),
        (ErrorCode::InvalidRecord.code(), 0)
    );
    for (is_permanent, error) in [(false, ErrorCode::None), (true, ErrorCode::InvalidRecord)] {
        api.ok("DELETE", &format!("/subjects/t-value?permanent={is_permanent}"), &Value::Null);
        assert_eq!(connection.produce("t", 0, batch(&[serialized(id)])).unwrap().error, error);
    }
    alter(connection, "t", &[("redpanda.value.schema.id.validation", "false")]);
    eventually("Redpanda's name takes precedence", TIMEOUT, || {
        connection.produce("t", 0, batch(&["plain"])).unwrap().error == ErrorCode::None
    });
}
