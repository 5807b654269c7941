//! Contains only dependencies, so that every build enables the same features for them.
//!
//! Cargo enables the features that the selected packages request. Without this crate, `-p chronik-core` after
//! a workspace build would rebuild `serde`, `rustix` and most crates that depend on them, and vice versa.
//! Every crate depends on this one, which requests the union of all features. The test `one_set_of_features`
//! in `tests/` reports features that are missing here.
