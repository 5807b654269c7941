//! Protobuf: descriptors, equality, compatibility and decoding.

use super::*;

fn proto3(body: &str) -> String {
    format!(
        "syntax = \"proto3\"; package p; message M {{ {body} }} message N {{}} enum E {{ ZERO = 0; ONE = 1; }}"
    )
}

#[test]
fn text_and_descriptor_are_the_same_schema() {
    for text in [include_str!("proto2.proto"), include_str!("proto3.proto"), include_str!("edition.proto")] {
        let first = parse(Format::Protobuf, text);
        let descriptor = first.formatted("serialized").unwrap().unwrap();
        let second = parse(Format::Protobuf, &parse(Format::Protobuf, &descriptor).text(false).unwrap());
        assert_eq!(second.formatted("serialized").unwrap().unwrap(), descriptor);
        assert_eq!(second.canonical_form(false), first.canonical_form(false));
    }
}

#[test]
fn normalizing_sorts_fields_but_never_messages() {
    let form = |body, normalize| parse(Format::Protobuf, &proto3(body)).canonical_form(normalize).unwrap();
    assert_eq!(form("N a_b = 1; // note\n", false), form(".p.N a_b = 1 [json_name = \"aB\"];", false));
    assert_ne!(form("N a = 1; N b = 2;", false), form("N b = 2; N a = 1;", false));
    assert_eq!(form("N a = 1; N b = 2;", true), form("N b = 2; N a = 1;", true));
    assert_ne!(form("message A {} message B {}", true), form("message B {} message A {}", true));
}

#[test]
fn each_compatibility_rule_is_checked() {
    assert_changes(
        Format::Protobuf,
        proto3,
        &[
            ("int32 a = 1; bool b = 2;", "uint64 renamed = 1; string c = 3;", ""),
            (
                "bool a = 1; sint32 b = 2; fixed32 c = 3; fixed64 d = 4;",
                "E a = 1; sint64 b = 2; sfixed32 c = 3; sfixed64 d = 4;",
                "",
            ),
            ("string a = 1;", "repeated bytes a = 1;", ""),
            ("optional int32 a = 1; optional int32 b = 2;", "int32 a = 1;", ""),
            ("map<string, N> a = 1;", "map<string, N> renamed = 1;", ""),
            ("map<string, N> a = 1;", "", ""),
            ("map<string, int32> a = 1;", "map<string, double> a = 1;", "KIND_CHANGED"),
            ("enum F { A = 0; B = 1; }", "enum F { C = 0; }", ""),
            ("message Inner {}", "", "MESSAGE_REMOVED"),
            ("int32 price = 1;", "sint32 price = 1;", "FIELD_SCALAR_KIND_CHANGED"),
            ("float price = 1;", "double price = 1;", "price"),
            ("bytes a = 1;", "N a = 1;", "FIELD_KIND_CHANGED"),
            ("N a = 1;", "M a = 1;", "FIELD_NAMED_TYPE_CHANGED"),
            ("repeated int32 a = 1;", "int32 a = 1;", "FIELD_NUMERIC_LABEL_CHANGED"),
            ("oneof o { N a = 1; N b = 2; }", "oneof o { N a = 1; }", "ONEOF_FIELD_REMOVED"),
            ("N a = 1;", "oneof o { N a = 1; N b = 2; }", ""),
            ("N a = 1; N b = 2;", "oneof o { N a = 1; N b = 2; }", "MULTIPLE_FIELDS_MOVED_TO_ONEOF"),
            (
                "N a = 1; oneof o { N b = 2; }",
                "oneof o { N a = 1; N b = 2; }",
                "FIELD_MOVED_TO_EXISTING_ONEOF",
            ),
        ],
    );
    assert_changes(
        Format::Protobuf,
        str::to_owned,
        &[
            ("package a; message M {}", "package b; message M {}", "PACKAGE_CHANGED"),
            ("message M {}", "message M { required int32 a = 1; }", "REQUIRED_FIELD_ADDED"),
            ("message M { required int32 a = 1; }", "message M {}", "REQUIRED_FIELD_REMOVED"),
        ],
    );
}

#[test]
fn an_error_names_what_is_wrong() {
    assert_invalid(
        Format::Protobuf,
        &[
            ("message M {\n  optional int32 a 1; }", "line 2"),
            ("import \"../x\"; message M {}", "../x"),
            (&proto3("Missing a = 1;"), "Missing"),
            (&proto3("message AEntry { option map_entry = true; bool k = 1; bool v = 2; }"), "needs a key"),
            (&proto3("N a = 17; N b = 17;"), "17"),
            (&proto3("N twice = 1; N twice = 2;"), "twice"),
        ],
    );
}

#[test]
fn indexes_select_the_message_to_decode() {
    let schema = parse(
        Format::Protobuf,
        &proto3("repeated sint32 a = 1; E e = 2; message I { map<int32, string> m = 1; }"),
    );
    let decode = |indexes, payload| schema.decode(indexes, payload, 1_000);
    assert_eq!(decode(None, b"\0\x0a\x02\x01\x02\x10\x01\x08\x04").unwrap(), r#"{"a":[-1,1,2],"e":"ONE"}"#);
    assert_eq!(decode(Some(&[4, 0, 0]), b"\x0a\x05\x08\x07\x12\x01x").unwrap(), r#"{"m":{"7":"x"}}"#);
    assert!(decode(None, &[2, 4]).is_err() && decode(None, b"\0\x0a\x05").is_err());
    assert_eq!(schema.record_names(&[2, 2]), ["p.N"]);
}

#[test]
fn a_map_never_makes_indexes_select_the_wrong_message() {
    let names = |schema: &Schema| [0, 2, 4].map(|index| schema.record_names(&[4, 0, index]).join(" "));
    let implicit = parse(Format::Protobuf, &proto3("map<bool, bool> m = 1; message A {} message B {}"));
    assert_eq!(names(&implicit), ["p.M.A", "p.M.A p.M.B", "p.M.B"]);
    assert!(implicit.decode(None, &[4, 0, 2], 100).is_err());
    let stored =
        parse(Format::Protobuf, &implicit.formatted("serialized").unwrap().unwrap()).text(false).unwrap();
    assert_eq!(names(&parse(Format::Protobuf, &stored)), ["", "p.M.A", "p.M.B"]);
}
