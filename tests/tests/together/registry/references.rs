//! Compares the parsers, printers and checks with the reference implementations, on generated schemas.

use chronik_tests::lock;
use chronik_tests::program::{java_class, python, run};
use chronik_tests::toolchain::Toolchain;

#[test]
#[ignore = "needs Python and Java: run tests/run-ignored"]
fn results_agree_with_avro_protoc_and_jsonschema() {
    if !(Toolchain::Python.ensure_installed() && Toolchain::Java.ensure_installed()) {
        return;
    }
    let _machine = lock::machine_shared();
    let (_broker, api) = super::start("registry-references", Default::default());
    let script = || python("registry_references.py");
    run("Avro", script().args(["avro", api.address(), "java"]).args(java_class("AvroReference").get_args()));
    run("Protobuf", script().args(["protobuf", api.address()]));
    run("JSON Schema", script().args(["json", api.address()]));
}
