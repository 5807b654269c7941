//! Avro: equality, schema resolution and decoding.

use super::*;

fn record(fields: &str) -> String {
    format!(r#"{{"type":"record","name":"R","namespace":"n","fields":[{fields}]}}"#)
}

fn printed(text: &str, normalize: bool) -> String {
    parse(Format::Avro, text).text(normalize).unwrap()
}

#[test]
fn equivalent_spellings_print_alike_and_properties_are_kept() {
    assert_eq!(printed(r#"{ "type": "string" }"#, false), r#""string""#);
    let fixed = |name| record(&format!(r#"{{"name":"f","type":{{"type":"fixed","name":{name},"size":1}}}}"#));
    for name in [r#""F""#, r#""n.F""#, r#""F","namespace":"n""#] {
        assert_eq!(printed(&fixed(name), false), fixed(r#""F""#));
    }
    let (one, other) = (r#"{"type":"string","z":1,"a":"b"}"#, r#"{"type":"string","a":"b","z":1}"#);
    assert_eq!([printed(one, false), printed(one, true)], [one, other]);
}

#[test]
fn each_resolution_rule_is_checked() {
    let enumeration = r#"{"type":"enum","name":"E","symbols":["A","B"]}"#;
    let fixed = r#"{"type":"fixed","name":"F","size":1}"#;
    assert_changes(
        Format::Avro,
        str::to_owned,
        &[
            (r#""int""#, r#""double""#, ""),
            (r#""long""#, r#""int""#, "TYPE_MISMATCH"),
            (r#""bytes""#, r#"["null","string"]"#, ""),
            (r#"["null","int"]"#, r#"["int"]"#, "MISSING_UNION_BRANCH"),
            (r#"{"type":"int","logicalType":"date"}"#, r#""long""#, ""),
            (enumeration, r#"{"type":"enum","name":"E","symbols":["A"]}"#, "MISSING_ENUM_SYMBOLS"),
            (enumeration, r#"{"type":"enum","name":"E","symbols":["A"],"default":"A"}"#, ""),
            (fixed, r#"{"type":"fixed","name":"F","size":2}"#, "FIXED_SIZE_MISMATCH"),
            (fixed, r#"{"type":"fixed","name":"G","size":1}"#, "NAME_MISMATCH"),
            (fixed, r#"{"type":"fixed","name":"G","size":1,"aliases":["F"]}"#, ""),
        ],
    );
    assert_changes(
        Format::Avro,
        record,
        &[
            ("", r#"{"name":"price","type":"int"}"#, "READER_FIELD_MISSING_DEFAULT_VALUE"),
            ("", r#"{"name":"price","type":"int"}"#, "price"),
            ("", r#"{"name":"a","type":"int","default":0}"#, ""),
            ("", r#"{"name":"a","type":"int","default":"none"}"#, "READER_FIELD_MISSING_DEFAULT_VALUE"),
            (r#"{"name":"a","type":"int"}"#, r#"{"name":"b","type":"int","aliases":["a"]}"#, ""),
            (r#"{"name":"next","type":["null","R"]}"#, r#"{"name":"next","type":["null","int","R"]}"#, ""),
        ],
    );
}

#[test]
fn an_error_names_what_is_wrong() {
    assert_invalid(
        Format::Avro,
        &[
            ("{\n\"type\" 1}", "line 2"),
            (r#""Missing""#, "Missing"),
            (r#"["int","int"]"#, "int"),
            (r#"{"type":"record","name":"R"}"#, "fields"),
            (r#"{"type":"fixed","name":"F","size":-1}"#, "size"),
            (&record(r#"{"name":"twice","type":"int"},{"name":"twice","type":"int"}"#), "twice"),
        ],
    );
}

#[test]
fn a_reference_stays_a_name_unless_it_is_resolved() {
    let schema =
        Schema::parse(Format::Avro, r#"["null","n.R"]"#, &[("n.R", &record(""))], &Budget::default())
            .unwrap();
    assert_eq!(schema.text(false).unwrap(), r#"["null","n.R"]"#);
    assert_eq!(schema.formatted("resolved").unwrap().unwrap(), format!(r#"["null",{}]"#, record("")));
}

#[test]
fn a_payload_keeps_its_digits_and_must_be_consumed_exactly() {
    let decode = |schema: &str, payload: &[u8]| parse(Format::Avro, schema).decode(None, payload, 1_000);
    assert_eq!(
        decode(r#""long""#, b"\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01").unwrap(),
        i64::MAX.to_string()
    );
    let decimal = r#"{"type":"fixed","name":"D","size":9,"logicalType":"decimal","precision":20,"scale":2}"#;
    assert_eq!(decode(decimal, b"\xff\0\0\0\0\0\0\0\0").unwrap(), "-184467440737095516.16");
    assert_eq!(decode(r#"{"type":"array","items":"int"}"#, &[3, 4, 2, 4, 2, 6, 0]).unwrap(), "[1,2,3]");
    assert_eq!(decode(r#""string""#, b"\x04\x1b\"").unwrap(), r#""\u001b\"""#);
    assert!(decode(r#""int""#, &[2, 0]).is_err() && decode(r#""string""#, &[4, 0]).is_err());
}
