//! The endpoints and their error codes.

use super::*;

#[test]
fn a_schema_has_one_id_in_all_subjects() {
    let mut registry = Registry::new();
    registry.run(
        r#"
        GET /subjects => []
        POST /compatibility/subjects/s/versions/latest <a> => {"is_compatible":true}
        POST /subjects/s <a> => !40401
        POST /subjects/s/versions <a> => {"id":1,"version":1}
        POST /subjects/s/versions <> => {"id":2,"version":2}
        POST /subjects/a%2Fb+c/versions?unknown=1 <a>,"unknown":1,"references":null => {"id":1,"version":1}
        POST /subjects/t/versions {"schema":"{ \"type\": \"string\" }"} => {"id":3,"schema":"\"string\""}"#,
    );
    let written = registry.log.len();
    registry.run(
        r#"
        POST /subjects/s/versions <a> => {"id":1,"version":1}
        POST /subjects/s <a> => {"subject":"s","id":1,"version":1}
        POST /subjects/s <b> => !40403
        POST /subjects/s/versions <price> => !40901 price
        POST /subjects/s/versions {"schemaType":"JSON","schema":"{}"} => !40901 SCHEMA_TYPE_CHANGED
        POST /compatibility/subjects/s/versions/1?verbose=true <a b?> => {"is_compatible":true,"messages":[]}
        POST /compatibility/subjects/s/versions <a b?> => {"is_compatible":false}
        GET /subjects => ["a/b+c","s","t"]
        GET /subjects?offset=1&limit=1 => ["s"]
        GET /subjects/s/versions/-1 => {"version":2}
        GET /subjects/s/versions/3 => !40402
        GET /subjects/t/versions/latest/schema => "string"
        GET /schemas?latestOnly=true&subjectPrefix=s => [{"id":2}]
        GET /schemas/ids/1/versions => [{"subject":"a/b+c","version":1},{"subject":"s","version":1}]
        GET /schemas/guids/095d71cf-1255-6b9d-5e33-0ad575b3df5d => {"schema":"\"string\""}
        GET /schemas/ids/1?fetchMaxId=true => {"maxId":3}
        GET /schemas/ids/4 => !40403
        GET /associations/resources/-/orders => !404"#,
    );
    assert_eq!(registry.log.len(), written);
}

#[test]
fn each_level_checks_its_directions_and_versions() {
    // The third version is compatible with the second, but cannot read the first, or cannot be read by it.
    let histories: [&[&str]; 4] = [&["", "a"], &["a", ""], &["", "a?", "a"], &["a", "a?", ""]];
    for (level, accepted) in [
        ("NONE", [true, true, true, true]),
        ("BACKWARD", [false, true, true, true]),
        ("BACKWARD_TRANSITIVE", [false, true, false, true]),
        ("FORWARD", [true, false, true, true]),
        ("FORWARD_TRANSITIVE", [true, false, true, false]),
        ("FULL", [false, false, true, true]),
        ("FULL_TRANSITIVE", [false, false, false, false]),
    ] {
        for (history, is_accepted) in histories.iter().zip(accepted) {
            let requests: Vec<_> =
                history.iter().map(|fields| format!("POST /subjects/s/versions <{fields}>")).collect();
            Registry::new()
                .run(&format!(r#"PUT /config/s {{"compatibility":"{level}"}}"#))
                .run(&(requests.join("\n") + if is_accepted { "" } else { " => !40901" }))
                .run("DELETE /subjects/s/versions/1")
                .run(requests.last().unwrap());
        }
    }
}

#[test]
fn a_permanent_delete_follows_a_soft_one() {
    Registry::new()
        .run(
            r#"
        POST /subjects/s/versions <a>
        POST /subjects/s/versions <>
        PUT /config/s {"compatibility":"NONE"} => {"compatibility":"NONE"}
        DELETE /subjects/s?permanent=true => !40405
        DELETE /subjects/s/versions/2?permanent=true => !40407
        DELETE /subjects/s/versions/latest => 2
        DELETE /subjects/s/versions/2 => !40406
        GET /subjects/s/versions => [1]
        GET /subjects/s/versions?deletedOnly=true => [2]
        GET /schemas/ids/2
        POST /subjects/s?deleted=true <> => {"version":2}
        POST /subjects/s/versions <> => {"id":2,"version":3}
        DELETE /subjects/s => [1,3]
        DELETE /subjects/s => !40404"#,
        )
        .compact_and_restart()
        .run(
            r#"
        GET /subjects => []
        GET /subjects?deleted=true => ["s"]
        DELETE /subjects/s?permanent=true => [1,2,3]
        GET /config/s => !40408
        GET /schemas/ids/2 => !40403"#,
        )
        .compact_and_restart()
        .run(
            r#"
        POST /subjects/s/versions <b> => {"id":3,"version":1}"#,
        )
        .compact_and_restart()
        .run("GET /subjects/s/versions => [1]");
}

#[test]
fn a_reference_must_exist_and_cannot_be_deleted() {
    let user = r#"POST /subjects/u/versions {"schema":"[\"R\"]","references":[{"name":"R","subject":"s","version":1}]}"#;
    Registry::new().run(&format!(
        r#"
        {user} => !42201 's'
        POST /subjects/s/versions <a>,"references":[{{"name":"R","subject":"s","version":1}}] => !42201
        POST /subjects/s/versions <a>
        {user}
        GET /subjects/s/versions/1/referencedby => [2]
        DELETE /subjects/s => !42206
        DELETE /subjects/s/versions/1 => !42206
        DELETE /subjects/u
        DELETE /subjects/s
        {user} => !42201
        DELETE /subjects/s?permanent=true
        POST /subjects/s/versions <b> => {{"version":2}}"#
    ));
}

#[test]
fn modes_control_writes_and_imports() {
    Registry::new().run(
        r#"
        GET /mode/s => !40409
        GET /mode/s?defaultToGlobal=true => {"mode":"READWRITE"}
        POST /subjects/s/versions <a>,"id":7 => !42205
        POST /subjects/s/versions <a>
        PUT /mode {"mode":"IMPORT"} => !42205 force
        PUT /mode?force=true {"mode":"IMPORT"}
        POST /subjects/s/versions <b> => !42205
        POST /subjects/s/versions <b>,"id":2147483647 => !42205 too few
        POST /subjects/s/versions <b>,"id":1 => !42205 another schema
        POST /subjects/s/versions <a>,"id":7,"version":1 => !42207
        POST /subjects/s/versions <b>,"id":7,"version":2147483647 => {"id":7,"version":2147483647}
        PUT /mode {"mode":"READONLY"}
        DELETE /subjects/s => !42205
        PUT /mode/t {"mode":"READWRITE"}
        POST /subjects/t/versions <c> => {"id":8}
        PUT /mode {"mode":"READONLY_OVERRIDE"}
        POST /subjects/t/versions <> => !42205
        POST /subjects/t/versions <c> => {"id":8}
        DELETE /mode
        POST /subjects/s/versions <> => !42202"#,
    );
}

#[test]
fn rules_are_stored_and_inherited() {
    Registry::new()
        .run(
            r#"
        POST /subjects/s/versions <a> => {"id":1}
        POST /subjects/s/versions <a>,"ruleSet":{"domainRules":[{"name":"encrypt"}]} => {"id":2}
        POST /subjects/s/versions <a b?> => {"id":3}"#,
        )
        .compact_and_restart()
        .run(
            r#"
        GET /schemas/ids/3 => {"ruleSet":{"domainRules":[{"name":"encrypt"}]}}
        POST /subjects/s <a b?> => {"id":3}"#,
        );
}

#[test]
fn invalid_requests_write_nothing() {
    let mut registry = Registry::new();
    registry.cluster.record_bytes_max = 100;
    registry.run(
        r#"
        POST /subjects/s/versions <a> => !42209 max.message.bytes
        POST /subjects/s/versions {"schema":"{"} => !42201 line 1
        POST /subjects/s/versions {"schema":"{}","schemaType":"XML"} => !42201 schemaType
        POST /subjects//versions <a> => !42208
        POST /subjects/a%0Ab/versions <a> => !42208
        POST /subjects/__GLOBAL/versions <a> => !42208
        POST /subjects/:.other:s/versions <a> => !42208 contexts
        GET /subjects/s/versions/0 => !42202
        GET /subjects/s/versions/-2 => !42202
        GET /subjects/s/versions/2147483648 => !42202
        GET /subjects/s/versions/abc => !42202
        GET /schemas/ids/9223372036854775808 => !40403
        PUT /config {"compatibility":"SOME"} => !42203 BACKWARD
        PUT /config {"defaultRuleSet":{"domainRules":[]}} => !42205 defaultRuleSet
        PUT /config/s {"alias":"t"} => !42205 alias
        PUT /mode {"mode":"SOME"} => !42204
        PUT /subjects => !405"#,
    );
    for body in
        [&b""[..], b"{", b"[]", b"{\"schema\":\"\xff\"}", br#"{"schema":{"type":"int"}}"#, &[b'['; 100_000]]
    {
        assert_eq!(registry.send("POST", "/subjects/s/versions", body).unwrap_err().code.status() / 100, 4);
    }
    assert!(registry.log.is_empty());
}

#[test]
fn a_full_registry_serves_its_schemas_and_accepts_deletes() {
    let mut registry = Registry::new();
    registry.cluster.state_bytes_max = 1;
    registry.run(
        "
        POST /subjects/s/versions <a>
        POST /subjects/s/versions <a>
        POST /subjects/t/versions <b> => !42209 memory
        DELETE /subjects/s
        DELETE /subjects/s?permanent=true
        POST /subjects/t/versions <b>",
    );
}
