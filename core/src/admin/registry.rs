//! The metrics of the schema registry. A node has none while the registry is off.

use chronik_core_registry::Status;

use super::collector::Families;
use super::prometheus::label;

pub(super) fn metrics(families: &mut Families, status: &Status) {
    families.counter(
        "chronik_registry_requests_total",
        "Requests to the schema registry, by class of HTTP status.",
    );
    status.responses.iter().for_each(|(class, count)| _ = families.set(label("status", class), *count));
    families.counter(
        "chronik_registry_rejected_batches_total",
        "Batches that schema id validation has rejected.",
    );
    families.set(Vec::new(), status.rejected_batches);
    let Some(state) = &status.state else { return };
    for (name, help, value) in [
        ("chronik_registry_schemas", "Schema ids in the registry.", state.schema_count() as u64),
        (
            "chronik_registry_bytes",
            "Estimated memory of the registry's schemas and subjects.",
            state.bytes() as u64,
        ),
        (
            "chronik_registry_bytes_max",
            "Memory at which the registry rejects new schemas.",
            status.bytes_max as u64,
        ),
        (
            "chronik_registry_offset",
            "Offset of _schemas up to which this node has read.",
            state.offset().unsigned_abs(),
        ),
        (
            "chronik_registry_skipped_records",
            "Records of _schemas that are malformed, unknown or conflicting.",
            state.skipped_count(),
        ),
    ] {
        families.gauge(name, help).set(Vec::new(), value);
    }
}
