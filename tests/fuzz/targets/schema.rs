//! Fuzz target that runs the "schema" harness of `chronik_tests::fuzz_bodies`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| chronik_tests::fuzz_bodies::run("schema", data));
