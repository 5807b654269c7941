//! Fuzz target that runs the "metadata_response" harness of `chronik_tests::fuzz_bodies`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| chronik_tests::fuzz_bodies::run("metadata_response", data));
