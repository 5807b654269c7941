//! Topics that other registries have written, and the ids that follow theirs.

use super::*;

const CONFLUENT: &str = r#"
{"keytype":"NOOP","magic":0}
{"keytype":"SCHEMA","subject":"s","version":1,"magic":1} {"subject":"s","version":1,"id":1,"schema":"{ \"type\":\"int\" }","deleted":false}
{"keytype":"SCHEMA","subject":"t","version":1,"magic":1} {"subject":"t","version":1,"id":9,"schema":"\"long\"","deleted":false}
{"keytype":"CONFIG","subject":null,"magic":0} {"compatibilityLevel":"FULL"}
{"keytype":"CONFIG","subject":"t","magic":0} {"subject":"t","compatibilityLevel":"NONE"}
{"keytype":"DELETE_SUBJECT","subject":"t","magic":0} {"subject":"t","version":1}"#;

const OLD_CONFLUENT: &str = r#"
{"subject":"s","version":1,"magic":0,"keytype":"SCHEMA"} {"subject":"s","version":1,"id":1,"schema":"{ \"type\":\"int\" }"}
{"subject":"t","version":1,"magic":0,"keytype":"SCHEMA"} {"subject":"t","version":1,"id":9,"schema":"\"long\""}
{"magic":0,"keytype":"CONFIG"} {"compatibilityLevel":"FULL"}
{"subject":"t","magic":0,"keytype":"CONFIG"} {"compatibilityLevel":"NONE"}
{"subject":"t","version":1,"magic":1,"keytype":"SCHEMA"} {"subject":"t","version":1,"id":9,"schema":"\"long\"","deleted":true}"#;

/// The second record has lost a race for offset 0.
const REDPANDA: &str = r#"
{"keytype":"SCHEMA","subject":"s","version":1,"magic":1,"seq":0,"node":0} {"subject":"s","version":1,"id":1,"schema":"{ \"type\":\"int\" }","deleted":false}
{"keytype":"SCHEMA","subject":"s","version":1,"magic":1,"seq":0,"node":1} {"subject":"s","version":1,"id":2,"schema":"\"null\"","deleted":false}
{"keytype":"SCHEMA","subject":"t","version":1,"magic":1,"seq":2,"node":0} {"subject":"t","version":1,"id":9,"schema":"\"long\"","deleted":false}
{"keytype":"CONFIG","seq":3,"node":0,"subject":null,"magic":0} {"compatibilityLevel":"FULL"}
{"keytype":"CONFIG","seq":4,"node":0,"subject":"t","magic":0} {"compatibilityLevel":"NONE"}
{"keytype":"DELETE_SUBJECT","seq":5,"node":0,"subject":"t","magic":0} {"subject":"t","version":1}"#;

fn loaded(records: &str) -> Registry {
    let mut registry = Registry::new();
    for line in records.trim().lines() {
        let (key, value) =
            line.split_once(' ').map_or((line, None), |(key, value)| (key, Some(value.as_bytes())));
        registry.append(key.as_bytes(), value);
    }
    registry
}

#[test]
fn every_encoding_gives_the_same_responses_and_stays_deleted() {
    for records in [CONFLUENT, OLD_CONFLUENT, REDPANDA] {
        let mut registry = loaded(records);
        assert_eq!(registry.state.warnings(), [""; 0]);
        registry
            .run(
                r#"
            GET /schemas?deleted=true => [{"id":1,"schema":"{ \"type\":\"int\" }"},{"id":9,"deleted":true}]
            POST /subjects/s/versions {"schema":"\"int\""} => {"id":1,"version":1}
            GET /config/t => {"compatibilityLevel":"NONE"}
            DELETE /config => {"compatibilityLevel":"FULL"}
            DELETE /subjects/t?permanent=true => [1]"#,
            )
            .compact_and_restart()
            .run(
                r#"
            GET /subjects?deleted=true => ["s"]
            GET /config/t?defaultToGlobal=true => {"compatibilityLevel":"BACKWARD"}
            POST /subjects/t/versions <a> => {"id":10}"#,
            )
            .compact_and_restart()
            .run("GET /subjects/t/versions => [1]");
    }
}

#[test]
fn unusable_records_are_skipped_or_reported() {
    let mut registry = loaded(
        &(CONFLUENT.to_owned()
            + r#"
not json
{"keytype":"ASSOC","magic":0} {}
{"keytype":"SCHEMA","subject":"u","version":1,"magic":1} {"id":1,"schema":"\"null\""}
{"keytype":"SCHEMA","subject":"u","version":2,"magic":1} {"id":20,"schema":"<x/>","schemaType":"XML"}
{"keytype":"SCHEMA","subject":":.c:s","version":1,"magic":1} {"id":1,"schema":"\"bytes\""}
{"keytype":"CONFIG","subject":"s","magic":0} {"compatibilityGroup":"major"}"#),
    );
    assert_eq!((registry.state.skipped_count(), registry.state.warnings().len()), (4, 3));
    registry.run(
        r#"
        GET /schemas/ids/1/schema => {"type":"int"}
        GET /schemas/ids/1/schema?subject=:.c:s => "bytes"
        POST /subjects/s/versions {"schema":"[\"int\"]"} => !42205 compatibilityGroup
        POST /subjects/u/versions <a> => {"id":21,"version":1}"#,
    );
    registry.append(br#"{"keytype":"SCHEMA","subject":"u","version":1,"magic":1}"#, None);
    registry.run("GET /schemas/ids/21 => !40403");
    assert!(loaded(&format!("shifted\ntwice{REDPANDA}")).state.warnings()[0].contains("without its offsets"));
}

#[test]
fn a_copy_of_the_topic_skips_the_ids_that_it_may_have_lost() {
    let mut registry = loaded(CONFLUENT);
    registry.cluster.has_copied_topics = true;
    registry.run(r#"POST /subjects/a/versions <a> => {"id":100010}"#).compact_and_restart();
    registry.run(r#"POST /subjects/b/versions <b> => {"id":100011}"#).cluster = Cluster::new("two".into(), 0);
    registry.run("DELETE /subjects/t?permanent=true").compact_and_restart();
    registry.run(r#"POST /subjects/c/versions <c> => {"id":200012}"#);
}
