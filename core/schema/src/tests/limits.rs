//! Inputs that would overflow the stack, or take exponential time or space, without the crate's limits.

use base64::prelude::{BASE64_STANDARD, Engine};

use super::*;

fn nested(open: &str, core: &str, close: &str, levels: usize) -> String {
    [open.repeat(levels), core.to_owned(), close.repeat(levels)].concat()
}

/// Encodes a message that contains itself in the field with this tag.
fn nested_messages(tag: u8, levels: usize) -> Vec<u8> {
    let mut reversed = Vec::new();
    for _ in 0..levels {
        let mut head = vec![tag];
        prost::encoding::encode_varint(reversed.len() as u64, &mut head);
        reversed.extend(head.into_iter().rev());
    }
    reversed.into_iter().rev().collect()
}

#[test]
fn deep_nesting_is_rejected() {
    for levels in [300, 100_000] {
        let mut descriptor = nested_messages(0x1a, levels);
        descriptor[0] = 0x22;
        for (format, text) in [
            (Format::Avro, nested("[", "", "]", levels)),
            (Format::Avro, nested(r#"{"type":"array","items":"#, r#""int""#, "}", levels)),
            (Format::Json, nested(r#"{"not":"#, "true", "}", levels)),
            (Format::Protobuf, nested("message M {", "", "}", levels)),
            (
                Format::Protobuf,
                format!("message M {{ {} }}", nested("optional group G = 1 {", "", "}", levels)),
            ),
            (Format::Protobuf, format!("option (a) = {};", nested("{a:", "1", "}", levels))),
            (Format::Protobuf, BASE64_STANDARD.encode(descriptor)),
        ] {
            assert_invalid(format, &[(&text, "")]);
        }
    }
}

/// Each level uses the one before it twice.
fn doubling(format: Format, levels: usize, leaf: &str) -> String {
    let level = |at: usize| match (format, at.checked_sub(1)) {
        (Format::Avro, None) => {
            format!(r#"{{"type":"record","name":"L0","fields":[{{"name":"a","type":"{leaf}"}}]}}"#)
        }
        (Format::Avro, Some(inner)) => format!(
            r#"{{"type":"record","name":"L{at}","fields":[{{"name":"a","type":["int","L{inner}"]}},{{"name":"b","type":"L{inner}"}}]}}"#
        ),
        (_, None) => format!(r#""0":{{"type":"{leaf}"}}"#),
        (_, Some(inner)) => format!(
            r##""{at}":{{"oneOf":[{{"$ref":"#/$defs/{inner}"}},{{"items":{{"$ref":"#/$defs/{inner}"}}}}]}}"##
        ),
    };
    let all = (0..=levels).map(level).collect::<Vec<_>>().join(",");
    if format == Format::Avro {
        format!("[{all}]")
    } else {
        format!(r##"{{"$ref":"#/$defs/{levels}","$defs":{{{all}}}}}"##)
    }
}

#[test]
fn a_check_that_doubles_at_each_level_ends_without_passing() {
    for (format, levels) in
        [(Format::Avro, 40), (Format::Avro, 2_000), (Format::Json, 40), (Format::Json, 2_000)]
    {
        let schema = |leaf| try_parse(format, &doubling(format, levels, leaf));
        let result = schema("null").and_then(|new| new.check_reads(&schema("string")?, &Budget::default()));
        assert_ne!(result, Ok(Vec::new()), "{format:?} with {levels} levels");
    }
}

#[test]
fn a_small_payload_cannot_cause_endless_output() {
    let recursive = r#"{"type":"record","name":"R","fields":[{"name":"a","type":"R"}]}"#;
    for (format, schema, payload) in [
        (
            Format::Avro,
            r#"{"type":"array","items":"null"}"#,
            b"\x80\x80\x80\x80\x80\x80\x80\x80\x20\0".to_vec(),
        ),
        (Format::Avro, recursive, Vec::new()),
        (Format::Protobuf, "message M { optional M a = 1; }", nested_messages(0x0a, 100_000)),
        (Format::Protobuf, "message M {}", vec![0x0b; 100_000]),
        (Format::Json, "true", nested("[", "", "]", 100_000).into()),
    ] {
        assert!(parse(format, schema).decode(Some(&[0]), &payload, 1 << 20).is_err(), "{schema}");
    }
}
