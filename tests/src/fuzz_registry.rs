//! The fuzz bodies for schemas, serialized records and `_schemas`, and their valid inputs.

use base64::prelude::{BASE64_STANDARD, Engine};
use chronik_core_registry_state::api::{Cluster, Request, plan};
use chronik_core_registry_state::{State, Unrestricted};
use chronik_core_schema::{Budget, Format, Schema};

const AVRO: &str = r#"{"type":"record","name":"n.R","aliases":["Q"],"fields":[
{"name":"a","type":["null","R",{"type":"enum","name":"E","symbols":["A","B"],"default":"A"}],"default":null},
{"name":"b","type":{"type":"map","values":{"type":"array","items":["long","float","string"]}},"default":{"k":[1]}},
{"name":"c","type":{"type":"fixed","name":"m.F","size":2,"logicalType":"decimal","precision":4,"scale":2}}]}"#;
const JSON: &str = r##"{"$id":"a/b.json","type":["object","null"],"required":["a"],"patternProperties":{"^x":false},
"properties":{"a":{"$ref":"#/$defs/d"},"b":{"items":[{"$ref":"#"}],"maxItems":3},"c":{"enum":[1.5e3,"\u00e9"]}},
"$defs":{"d":{"oneOf":[{"minimum":-1,"multipleOf":0.5},{"not":{"pattern":"a+"}}]}},"dependencies":{"a":["b"]}}"##;

/// Schemas, each with a payload.
const SAMPLES: [(Format, &str, &[u8]); 5] = [
    (Format::Avro, AVRO, b"\x02\x04\x02\0\xff\xfe\x02\x02k\x04\0\x07\x04\x02s\0\0\x01\x02"),
    (Format::Json, JSON, br#"{"a":[1e9,"\ud83d\ude00"]}"#),
    (
        Format::Protobuf,
        include_str!("../../core/schema/src/tests/proto2.proto"),
        b"\x02\x02\x08\x01\x32\x02\x01\x02\x3b\x40\x01\x3c",
    ),
    (
        Format::Protobuf,
        include_str!("../../core/schema/src/tests/proto3.proto"),
        b"\0\x12\x07\x0a\x01k\x12\x02\x12\0\x22\x02\x08\x01",
    ),
    (
        Format::Protobuf,
        include_str!("../../core/schema/src/tests/edition.proto"),
        b"\0\x08\x01\x13\x08\x02\x14",
    ),
];

/// Lines with a key and a value, or with a method, a target and a body.
const TOPIC: &str = r#"{"keytype":"SCHEMA","subject":"s","version":1,"seq":0} {"id":1,"schema":"\"int\"","md5":"AAAAAAAAAAAAAAAAAAAAAA=="}
{"keytype":"SCHEMA","subject":"r","version":1} {"id":3,"schema":"[]","references":[{"name":"n","subject":"s","version":1}]}
{"keytype":"SCHEMA","subject":":.c:s","version":2147483647} {"id":1,"schemaType":"JSON","schema":"{}","metadata":{}}
POST /subjects/r/versions?normalize=true {"schema":"[\"int\"]","references":[{"name":"n","subject":"r","version":-1}]}
{"keytype":"MODE","subject":"s"} {"mode":"IMPORT"}
POST /subjects/%73/versions {"schema":"\"long\"","id":2100000000,"version":3}
GET /schemas/ids/3?format=resolved -
{"keytype":"DELETE_SUBJECT","subject":"r"} {"version":2}
DELETE /subjects/r?permanent=true -
{"keytype":"CLEAR_SUBJECT","subject":"s"} {}
{"keytype":"SCHEMA","subject":"s","version":1}"#;

fn parse(format: Format, text: &str) -> Result<Schema, chronik_core_schema::Error> {
    Schema::parse(format, text, &[], &Budget::default())
}

/// Returns the sample that the first byte selects, and the other bytes.
fn split(data: &[u8]) -> (usize, &[u8]) {
    data.split_first().map_or((0, data), |(first, rest)| (usize::from(*first) % SAMPLES.len(), rest))
}

fn with_sample(index: usize, action: impl FnOnce(&Schema)) {
    thread_local!(static PARSED: [Schema; 5] = SAMPLES.map(|(format, text, _)| parse(format, text).expect("a valid sample")));
    PARSED.with(|parsed| action(&parsed[index]));
}

/// Fuzzes the parsers, printers and checks. The stored text of a valid schema must be the same schema.
pub(crate) fn schema(data: &[u8]) {
    let (index, data) = split(data);
    let (format, _, payload) = SAMPLES[index];
    for text in [String::from_utf8_lossy(data).into_owned(), BASE64_STANDARD.encode(data)] {
        let Ok(schema) = parse(format, &text) else { continue };
        for normalize in [false, true] {
            let Ok(stored) = schema.text(normalize) else { continue };
            let again = parse(format, &stored).unwrap_or_else(|error| panic!("{error}\n{stored}"));
            assert!(again.canonical_form(normalize) == schema.canonical_form(normalize), "{stored}");
        }
        let budget = &Budget::default();
        let _ = (
            schema.formatted("serialized"),
            schema.check_defaults(budget),
            schema.decode(None, payload, 10_000),
        );
        with_sample(index, |sample| {
            _ = (schema.check_reads(sample, budget), sample.check_reads(&schema, budget))
        });
    }
}

/// Fuzzes the record decoders, whose output must be JSON.
pub(crate) fn serialized(data: &[u8]) {
    let (index, payload) = split(data);
    with_sample(index, |sample| {
        if let Ok(json) = sample.decode(None, payload, 10_000) {
            assert!(serde_json::from_str::<serde::de::IgnoredAny>(&json).is_ok(), "{json}");
        }
    });
}

/// Fuzzes the reader of `_schemas` and the API. The registry must never skip a record of its own.
pub(crate) fn registry(data: &[u8]) {
    let (mut state, cluster) = (State::default(), Cluster::new("fuzz".into(), 0));
    for line in data.split(|byte| *byte == b'\n') {
        match line.splitn(3, |byte| *byte == b' ').collect::<Vec<_>>()[..] {
            [method, target, body] => {
                let [method, target] = [method, target].map(String::from_utf8_lossy);
                let planned = Request::new(&method, &target, body)
                    .and_then(|request| plan(&state, &request, &Unrestricted, &cluster));
                if let Some(change) = planned.ok().and_then(|plan| plan.change) {
                    let skipped = state.skipped_count();
                    state.apply_batches(&change.batch).expect("a valid batch");
                    assert_eq!(state.skipped_count(), skipped);
                }
            }
            ref record => state.apply(state.offset(), record[0], record.get(1).copied()),
        }
    }
}

/// Returns the valid inputs of a target.
pub(crate) fn inputs(target: &str) -> Vec<Vec<u8>> {
    if target == "registry" {
        return vec![TOPIC.into()];
    }
    let mut inputs = Vec::new();
    for (index, (_, text, payload)) in SAMPLES.into_iter().enumerate() {
        let mut add = |bytes: &[u8]| inputs.push([&[index as u8], bytes].concat());
        add(if target == "schema" { text.as_bytes() } else { payload });
        with_sample(index, |sample| {
            sample.decode(None, payload, 10_000).expect("a valid payload");
            if let ("schema", Ok(Some(descriptor))) = (target, sample.formatted("serialized")) {
                add(&BASE64_STANDARD.decode(descriptor).expect("base64"));
            }
        });
    }
    inputs
}
