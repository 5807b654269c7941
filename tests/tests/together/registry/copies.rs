//! A registry moves to another cluster with its ids: by import, by mirroring and by a restore.

use chronik_net::codec::ErrorCode;
use chronik_tests::records::batch;
use chronik_tests::store::{fast_upload_flags, objects_below};
use chronik_tests::topics::create;
use chronik_tests::{http, lock, paths};

use super::*;
use crate::mirror_topics::{mirror_config, run_cli, run_mirror_ok};

#[test]
fn an_import_and_a_mirror_keep_ids_and_a_failover_reuses_none() {
    let _machine = lock::machine_shared();
    let (source, original) = start("registry-source", Options::default());
    let ids = ["a", "b", "c"].map(|field| original.register("t-value", &schema(field)));
    original.ok("DELETE", "/subjects/t-value/versions/2", &Value::Null);
    create(&mut source.connect(), "t", 1, &VALIDATION);
    source.connect().produce("t", 0, batch(&ids.map(serialized))).unwrap();

    let ((_target, imported), exported) =
        (start("registry-import", Options::default()), original.get("/schemas"));
    imported.ok("PUT", "/mode", &json!({ "mode": "IMPORT" }));
    exported
        .as_array()
        .unwrap()
        .iter()
        .for_each(|version| _ = imported.ok("POST", "/subjects/t-value/versions", version));
    assert_eq!(imported.get("/schemas"), exported);

    for ending in ["promote", "failover"] {
        let (mirror, copy) = start(
            "registry-mirror",
            Options { extra_toml_tables: mirror_config(&source.address()), ..Options::default() },
        );
        run_mirror_ok(&mirror.address(), "start old --topic .*");
        eventually("the copy is served", TIMEOUT, || {
            copy.send("GET", "/schemas", &Value::Null).1 == original.get("/schemas")
        });
        assert_eq!(copy.register("t-value", &schema("a")), ids[0]);
        assert!(copy.try_register("t-value", &schema("new")).1.to_string().contains("mirror promote"));
        run_mirror_ok(&mirror.address(), &format!("{ending} --all"));
        let lost = original.register("t-value", &schema(ending));
        let new = copy.register("t-value", &schema("new"));
        assert!(new > 100_000 && copy.status(&format!("/schemas/ids/{lost}")) == 404);
        let produce = |id| mirror.connect().produce("t", 0, batch(&[serialized(id)])).unwrap().error;
        assert_eq!([new, lost].map(produce), [ErrorCode::None, ErrorCode::InvalidRecord]);
    }
}

#[test]
fn a_restore_brings_the_schemas_back_and_reuses_no_id() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("registry-bucket");
    let url = format!("file://{}", bucket.path().display());
    let start = |name| {
        start(
            name,
            fast_upload_flags(&url).iter().fold(Options::default(), |options, flag| options.argument(flag)),
        )
    };
    let (mut lost, api) = start("registry-lost");
    create(&mut lost.connect(), "t", 1, &VALIDATION);
    api.register("t-value", &schema("a"));
    eventually("the topic is backed up", TIMEOUT, || {
        !objects_below(bucket.path()).is_empty()
            && http::metric(&lost.admin_address(), "chronik_store_backup_lag_seconds") == 0.0
    });
    let restore =
        format!("cluster restore --from {url}/{}", api.get("/v1/metadata/id")["id"].as_str().unwrap());
    lost.stop_cleanly();

    let (early, api) = start("registry-early");
    api.register("early", &schema("b"));
    let (code, text) = run_cli(&early.address(), &restore);
    assert!(code == 1 && text.contains("_schemas"), "{text}");

    let (restored, api) = start("registry-restored");
    let (code, text) = run_cli(&restored.address(), &restore);
    assert_eq!(code, 0, "{text}");
    assert_ne!(api.status("/schemas/ids/1"), 404);
    assert_eq!(api.wait_for("/schemas/ids/1").register("t-value", &schema("a")), 1);
    assert!(api.register("t-value", &schema("b")) > 100_000);
    restored.connect().ensure_topic("t");
    assert_eq!(
        restored.connect().produce("t", 0, batch(&["plain"])).unwrap().error,
        ErrorCode::InvalidRecord
    );
}
