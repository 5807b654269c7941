//! Fuzz target that runs the "raft_frame" harness of `chronik_tests::fuzz_bodies`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| chronik_tests::fuzz_bodies::run("raft_frame", data));
