//! A crate without code. It only lists dependencies, so that every build enables the same Cargo features in
//! those dependencies.
//!
//! Cargo enables the features that the selected packages request. Without this crate, switching between a
//! workspace build and `-p chronik-core` would rebuild `serde`, `rustix` and most crates that depend on them.
//! Every crate depends on this one, which requests the union of all features. The test in `packages.rs`
//! under `tests/` reports features that are missing here.
