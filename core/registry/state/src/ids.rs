//! Chooses schema ids (core/docs/safety.md, rule 38).
//!
//! The highest id has a record of its own, so that it outlives a permanent delete and compaction. The record also
//! names the cluster that wrote it. A restored or mirrored topic may lack the newest ids of that cluster, so the next
//! cluster skips far ahead before it assigns its first one.
//!
//! ```text
//! {"keytype":"NOOP","subject":"__chronik_highest_id","magic":0}   {"cluster":"…","format":1,"id":17}
//! ```

use std::sync::Arc;

use chronik_wal_format::planted::{Bug, is_planted};
use serde_json::{Value, json};

use crate::api::Cluster;
use crate::error::{Code, Result};
use crate::record::{Record, key};

pub(crate) const HIGHEST_ID_SUBJECT: &str = "__chronik_highest_id";

/// Minimum number of ids that are skipped.
const SKIPPED_IDS: i32 = 100_000;

/// The highest id that can be imported. New ids follow it, and some must be left.
pub(crate) const IMPORTED_ID_MAX: i32 = 2_100_000_000;

/// The skip also passes the number of seconds since 2026, so that two clusters that continue from the same copy get
/// different ids. The limit keeps a wrong clock from using up the ids.
const CLOCK_START_S: i64 = 1_767_225_600;
const CLOCK_ID_MAX: i64 = 1 << 30;

#[derive(Clone, Debug, Default)]
pub(crate) struct HighestId {
    pub(crate) id: i32,
    cluster: Option<Arc<str>>,
}

impl HighestId {
    pub(crate) fn raise(&mut self, id: i32) {
        self.id = self.id.max(id);
    }

    pub(crate) fn apply(&mut self, value: &Value) -> Option<()> {
        if !is_planted(Bug::HighestSchemaIdForgotten) {
            self.raise(value["id"].as_i64()?.try_into().ok()?);
        }
        self.cluster = Some(value["cluster"].as_str()?.into());
        Some(())
    }

    /// Returns the highest id that records may be using.
    fn in_use(&self, cluster: &Cluster) -> i32 {
        let is_complete =
            self.cluster.as_ref().map_or(!cluster.has_copied_topics, |writer| *writer == cluster.id);
        if is_complete || is_planted(Bug::LostSchemaIdsReused) {
            return self.id;
        }
        let by_clock = (cluster.wall_ms / 1_000 - CLOCK_START_S).clamp(0, CLOCK_ID_MAX) as i32;
        self.id.saturating_add(SKIPPED_IDS).max(by_clock)
    }

    pub(crate) fn next(&self, cluster: &Cluster) -> Result<i32> {
        let next = self.in_use(cluster).checked_add(1);
        next.ok_or_else(|| {
            Code::NotPermitted.error(format!("No schema id is left, because {} has been used", i32::MAX))
        })
    }

    /// Returns the record that keeps `id` and all earlier ids from being assigned again.
    pub(crate) fn record(&self, id: i32, cluster: &Cluster) -> Record {
        let value = json!({ "format": 1, "id": self.in_use(cluster).max(id), "cluster": &*cluster.id });
        (key("NOOP", HIGHEST_ID_SUBJECT), Some(value.to_string()))
    }
}
