//! Runs every decoder on mutations of valid inputs, for a bounded time in each run of the suite. The test
//! calls the same functions as the libFuzzer targets. For longer fuzzing, run
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run <target>` in `tests/fuzz`.
//!
//! `CHRONIK_FUZZ_MS` sets the CPU milliseconds per target, and `CHRONIK_SEED` sets the seed.

use std::panic::catch_unwind;
use std::time::Duration;

use chronik_net::rt::clock::thread_cpu_ns;
use chronik_tests::env_number;
use chronik_tests::fuzz_bodies::TARGETS;
use chronik_tests::fuzz_inputs::inputs;
use rand::rngs::SmallRng;
use rand::{Rng, RngCore, SeedableRng};

/// Maximum input length. Much shorter inputs already exercise the decoders.
const INPUT_BYTES_MAX: usize = 128 << 10;

/// Applies a few random mutations to `input`, of the kinds that tend to break decoders.
fn mutate(input: &mut Vec<u8>, other: &[u8], rng: &mut SmallRng) {
    for _ in 0..rng.random_range(1..6) {
        let at = rng.random_range(0..=input.len());
        match rng.random_range(0..8) {
            0 => input.truncate(at),
            1 => input.insert(at, rng.random()),
            2 => {
                let end = (at + rng.random_range(0..64)).min(input.len());
                input[at..end].fill([0, 0xff, 0x7f, 0x80][rng.random_range(0..4)]);
            }
            3 => {
                let from = rng.random_range(0..=other.len());
                let piece = &other[from..(from + rng.random_range(0..64)).min(other.len())];
                input.splice(at..at, piece.iter().copied());
            }
            4 => {
                let end = (at + 4).min(input.len());
                let number = [0, 1, -1, i32::MAX, i32::MIN, 1 << 24][rng.random_range(0..6)];
                input[at..end].copy_from_slice(&number.to_be_bytes()[..end - at]);
            }
            _ if at < input.len() => input[at] ^= 1 << rng.random_range(0..8),
            _ => {}
        }
    }
    input.truncate(INPUT_BYTES_MAX);
}

/// Returns the number of inputs for a target, which takes about as long for each.
fn input_count(target: &str) -> u32 {
    match target {
        "tls" | "certificate" => 200,
        "wal" | "schema" | "registry" | "client_properties" => 1_200,
        "batch" | "decompress" | "metadata_image" | "partition" | "login" => 10_000,
        _ => 50_000,
    }
}

#[test]
#[expect(clippy::print_stderr, reason = "the test prints the number of inputs that it tried")]
fn no_decoder_panics() {
    let seed = env_number("CHRONIK_SEED").unwrap_or_else(chronik_tests::seed);
    let time_per_target = env_number("CHRONIK_FUZZ_MS").map(Duration::from_millis);
    let mut rng = SmallRng::seed_from_u64(seed);
    for (name, fuzz_target) in TARGETS {
        let valid_inputs = inputs(name);
        valid_inputs.iter().for_each(|input| fuzz_target(input));
        let (cpu_before_ns, mut runs) = (thread_cpu_ns(), 0);
        let spent = || Duration::from_nanos(thread_cpu_ns() - cpu_before_ns);
        while time_per_target.map_or(runs < input_count(name), |time| spent() < time) {
            runs += 1;
            let mut input = valid_inputs[rng.random_range(0..valid_inputs.len())].clone();
            let other = &valid_inputs[rng.random_range(0..valid_inputs.len())];
            if runs % 50 == 0 {
                input = vec![0; rng.random_range(0..400)];
                rng.fill_bytes(&mut input);
            }
            mutate(&mut input, other, &mut rng);
            if catch_unwind(|| fuzz_target(&input)).is_err() {
                let hex: String = input.iter().map(|byte| format!("{byte:02x}")).collect();
                panic!("target {name}, seed {seed}: {hex}");
            }
        }
        assert!(runs > 20, "{name} is too slow to be of use: {runs} inputs");
        eprintln!("{name}: {runs} inputs");
    }
}
