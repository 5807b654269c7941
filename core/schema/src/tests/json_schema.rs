//! JSON Schema: equality, references and compatibility.

use super::*;

/// Each line has a schema, and one that accepts more documents.
const WIDENINGS: &str = r##"
false | {"type":"string"}
{"type":"string"} | true
{"type":"integer"} | {"type":"number"}
{"type":"string"} | {"type":["string","null"]}
{"type":"string"} | {"oneOf":[{"type":"null"},{"type":"string"}]}
{"oneOf":[{"type":"null"},{"type":"string"}]} | {"oneOf":[{"type":"null"},{"type":"string"},{"type":"integer"}]}
{"anyOf":[{"type":"null"}]} | {"anyOf":[{"type":"null"},{"type":"string"}]}
{"allOf":[{"type":"string"},{"maxLength":3}]} | {"allOf":[{"type":"string"}]}
{"not":{"type":"number"}} | {"not":{"type":"integer"}}
{"enum":[1]} | {"enum":[1,"a"]}
{"const":1} | {"enum":[1.0,2]}
{"unevaluatedProperties":false} | {"properties":{"a":{"type":"null"}},"unevaluatedProperties":false}
{"maximum":9007199254740992} | {"maximum":9007199254740993}
{"minimum":1} | {"minimum":0.5}
{"exclusiveMaximum":1} | {"maximum":1}
{"exclusiveMinimum":1} | {}
{"multipleOf":10} | {"multipleOf":5}
{"maxLength":1} | {"maxLength":2}
{"minLength":2} | {"minLength":1}
{"pattern":"^a"} | {}
{"maxItems":1} | {"maxItems":2}
{"minItems":1} | {}
{"uniqueItems":true} | {"uniqueItems":false}
{"items":{"type":"integer"}} | {"items":{"type":"number"}}
{"items":[true],"additionalItems":false} | {"items":[true,{"type":"null"}],"additionalItems":false}
{"maxProperties":1} | {}
{"minProperties":2} | {"minProperties":1}
{"required":["a","b"]} | {"required":["a"]}
{"dependencies":{"a":["b"]}} | {}
{"properties":{"a":{"type":"null"}}} | {}
{"additionalProperties":false} | {"properties":{"a":{"type":"null"}},"additionalProperties":false}
{"additionalProperties":{"type":"null"}} | {"additionalProperties":true}
{"patternProperties":{"^a":{"type":"integer"}}} | {"patternProperties":{"^a":{"type":"number"}}}
{"$ref":"#/$defs/a","$defs":{"a":{"type":"integer"}}} | {"$ref":"#/$defs/a","$defs":{"a":{"type":"number"}}}
{"items":{"$ref":"#"},"maxItems":1} | {"items":{"$ref":"#"},"maxItems":2}
"##;

#[test]
fn a_schema_may_widen_but_not_narrow() {
    let pairs = WIDENINGS.lines().filter_map(|line| line.split_once(" | "));
    let changes: Vec<_> =
        pairs.flat_map(|(narrow, wide)| [(narrow, wide, ""), (wide, narrow, " at '#")]).collect();
    assert_changes(Format::Json, str::to_owned, &changes);
}

#[test]
fn a_finding_names_the_property_or_keyword() {
    assert_changes(
        Format::Json,
        str::to_owned,
        &[
            (
                "{}",
                r#"{"properties":{"price":{"type":"number"}}}"#,
                "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL at '#/properties/price'",
            ),
            ("{}", r#"{"unevaluatedProperties":false}"#, "unevaluatedProperties"),
            (r#"{"title":"a"}"#, r#"{"title":"b","description":"c","default":1}"#, ""),
        ],
    );
}

#[test]
fn keys_keep_their_order_and_numbers_their_digits() {
    let schema = parse(Format::Json, r#"{ "minimum": 1.10, "maximum": 123456789012345678901 }"#);
    assert_eq!(schema.text(false).unwrap(), r#"{"minimum":1.10,"maximum":123456789012345678901}"#);
    assert_eq!(schema.text(true).unwrap(), r#"{"maximum":123456789012345678901,"minimum":1.10}"#);
}

#[test]
fn a_ref_must_lead_to_the_schema_or_one_of_its_references() {
    assert_invalid(
        Format::Json,
        &[
            (r##"{"$ref":"#"}"##, "$ref"),
            (r##"{"$ref":"#/missing"}"##, "#/missing"),
            (r#"{"$ref":"http://example.invalid/a.json"}"#, "example.invalid"),
            (r#"{"$ref":"file:///a.json"}"#, "file:///a.json"),
            (r#"{"type":"record"}"#, "type"),
        ],
    );
    let with = |text| {
        Schema::parse(Format::Json, r#"{"$ref":"a.json"}"#, &[("a.json", text)], &Budget::default()).unwrap()
    };
    assert_eq!(with(r#"{"type":"null"}"#).check_reads(&with("{}"), &Budget::default()).unwrap().len(), 1);
}
