//! The checks of a run. They observe responses, replicas and files, and compare them with the reference `model`.
//! Owned by the `World`; a failed check ends the run.

pub(crate) mod caching;
pub(crate) mod compacted;
pub(crate) mod finish;
pub(crate) mod last_copy;
pub(crate) mod members;
pub(crate) mod model;
pub(crate) mod producers;
pub(crate) mod replicas;
pub(crate) mod responses;
pub(crate) mod restore;
pub(crate) mod segments;
pub(crate) mod steady;
pub(crate) mod tiered;
pub(crate) mod transactions;
