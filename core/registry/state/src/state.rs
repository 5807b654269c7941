//! The registry's subjects, schemas and settings at one offset of `_schemas`, and the queries on them.
//!
//! A clone shares its memory, so each change can be published as an immutable state.

use std::sync::Arc;

use chronik_core_metadata::chunk_map::ChunkMap;
use chronik_wal_format::schema_id::SchemaId;

use crate::ids::HighestId;
use crate::schema::StoredSchema;

/// The subject under which the global settings are kept.
pub(crate) const GLOBAL: &str = "";

pub(crate) const LEVELS: [&str; 7] =
    ["NONE", "BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE"];
pub(crate) const MODES: [&str; 4] = ["READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT"];

/// The encodings under which other registries have stored a key. Each needs its own tombstone.
pub(crate) type OtherKeys = Vec<Box<[u8]>>;

/// One version of a subject.
#[derive(Clone, Debug)]
pub struct Version {
    /// The subject.
    pub subject: Arc<str>,
    /// The version number.
    pub number: i32,
    /// The schema.
    pub schema: Arc<StoredSchema>,
    /// Whether the version is soft-deleted.
    pub is_deleted: bool,
    pub(crate) other_keys: OtherKeys,
}

/// The config or the mode of a subject.
#[derive(Clone, Debug, Default)]
pub(crate) struct Setting {
    /// The compatibility level, or the mode.
    pub(crate) name: Option<&'static str>,
    pub(crate) normalize: Option<bool>,
    /// A config of another registry that this one cannot apply.
    pub(crate) unsupported: Option<&'static str>,
    pub(crate) other_keys: OtherKeys,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SettingKind {
    Config,
    Mode,
}

/// Numbers of records, by what was unusual about them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) skipped: u64,
    /// Records that give an existing id to another schema.
    pub(crate) conflicting: u64,
    /// Redpanda's records that are at the offset in their key, and those that are not.
    pub(crate) in_place: u64,
    pub(crate) misplaced: u64,
    pub(crate) removals: u64,
}

/// The contents of the registry.
#[derive(Clone, Debug, Default)]
pub struct State {
    pub(crate) offset: i64,
    pub(crate) versions: ChunkMap<(Arc<str>, i32), Version>,
    /// The id, subject and number of each version. Subjects in contexts are left out, because they have their own ids.
    pub(crate) by_id: ChunkMap<(i32, Arc<str>, i32), ()>,
    /// The ids under their GUIDs and under their fingerprints. An entry is only a candidate, and must be verified.
    pub(crate) by_hash: ChunkMap<([u8; 16], i32), ()>,
    /// A referenced subject and version, and the id that references it.
    pub(crate) referenced: ChunkMap<(Arc<str>, i32, i32), ()>,
    pub(crate) settings: ChunkMap<(SettingKind, Arc<str>), Setting>,
    pub(crate) highest: HighestId,
    pub(crate) schema_count: usize,
    pub(crate) bytes: usize,
    pub(crate) counts: Counts,
}

/// Returns the context of a subject such as `:.name:subject`, with both colons, or nothing.
pub(crate) fn context_of(subject: &str) -> &str {
    match subject.strip_prefix(":.") {
        Some(rest) => rest.find(':').map_or(subject, |end| &subject[..end + 3]),
        None => "",
    }
}

impl State {
    /// Returns the offset of the next record to apply.
    #[must_use]
    pub fn offset(&self) -> i64 {
        self.offset
    }

    /// Returns the number of ids.
    #[must_use]
    pub fn schema_count(&self) -> usize {
        self.schema_count
    }

    /// Returns the approximate memory use.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of records that were malformed, of an unknown type, or in conflict with earlier ones.
    #[must_use]
    pub fn skipped_count(&self) -> u64 {
        self.counts.skipped
    }

    /// Returns a number that grows whenever a subject loses a schema.
    #[must_use]
    pub fn removal_count(&self) -> u64 {
        self.counts.removals
    }

    /// Returns the versions of all subjects with a prefix, in order, including soft-deleted ones.
    pub fn with_prefix<'a>(&'a self, prefix: &str) -> impl Iterator<Item = &'a Version> + use<'a> {
        let from = (Arc::<str>::from(prefix), i32::MIN);
        let versions = self.versions.range_from(&from).map(|(_, version)| version);
        versions.take_while(move |version| version.subject.starts_with(&*from.0))
    }

    /// Returns the versions of a subject in order, including soft-deleted ones.
    pub fn versions<'a>(&'a self, subject: &str) -> impl Iterator<Item = &'a Version> + use<'a> {
        let length = subject.len();
        self.with_prefix(subject).take_while(move |version| version.subject.len() == length)
    }

    pub(crate) fn live_versions(&self, subject: &str) -> Vec<&Version> {
        self.versions(subject).filter(|version| !version.is_deleted).collect()
    }

    /// Returns one version, even if it is soft-deleted.
    #[must_use]
    pub fn version(&self, subject: &str, number: i32) -> Option<&Version> {
        self.versions.get(&(subject.into(), number))
    }

    /// Returns the versions that have an id.
    pub fn uses(&self, id: i32) -> impl Iterator<Item = &Version> {
        let keys =
            self.by_id.range_from(&(id, Arc::default(), i32::MIN)).take_while(move |(key, ())| key.0 == id);
        keys.filter_map(|((_, subject, number), ())| self.versions.get(&(subject.clone(), *number)))
    }

    /// Returns the schemas with an id or a GUID. An import can give several ids to one GUID.
    #[must_use]
    pub fn schemas(&self, id: SchemaId) -> Vec<&Arc<StoredSchema>> {
        match id {
            SchemaId::Number(id) => Vec::from_iter(self.schema(id)),
            SchemaId::Guid(guid) => self.with_hash(guid).filter(|schema| schema.guid == guid).collect(),
        }
    }

    /// Returns the schema with an id.
    #[must_use]
    pub fn schema(&self, id: i32) -> Option<&Arc<StoredSchema>> {
        self.uses(id).next().map(|version| &version.schema)
    }

    pub(crate) fn with_hash(&self, hash: [u8; 16]) -> impl Iterator<Item = &Arc<StoredSchema>> {
        let keys = self.by_hash.range_from(&(hash, i32::MIN)).take_while(move |(key, ())| key.0 == hash);
        keys.filter_map(|((_, id), ())| self.schema(*id))
    }

    /// Returns the ids of the schemas that reference a version, including soft-deleted ones.
    pub(crate) fn referrers(&self, version: &Version) -> impl Iterator<Item = i32> {
        let keys = self.referenced.range_from(&(version.subject.clone(), version.number, i32::MIN));
        keys.take_while(|(key, ())| key.0 == version.subject && key.1 == version.number)
            .map(|(key, ())| key.2)
    }

    pub(crate) fn setting(&self, kind: SettingKind, subject: &str) -> Option<&Setting> {
        self.settings.get(&(kind, subject.into()))
    }

    /// Returns a part of a subject's setting, or else of the global one.
    pub(crate) fn effective<T>(
        &self,
        kind: SettingKind,
        subject: &str,
        part: fn(&Setting) -> Option<T>,
    ) -> Option<T> {
        [subject, GLOBAL].into_iter().find_map(|subject| part(self.setting(kind, subject)?))
    }

    /// Returns the compatibility level that applies to a subject.
    #[must_use]
    pub fn level(&self, subject: &str) -> &'static str {
        self.effective(SettingKind::Config, subject, |config| config.name).unwrap_or("BACKWARD")
    }

    /// Returns the mode that applies to a subject.
    #[must_use]
    pub fn mode(&self, subject: &str) -> &'static str {
        let mode =
            |subject| self.effective(SettingKind::Mode, subject, |mode| mode.name).unwrap_or("READWRITE");
        if mode(GLOBAL) == "READONLY_OVERRIDE" { mode(GLOBAL) } else { mode(subject) }
    }

    /// Returns what an operator should know about the records of another registry. No subject is named.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let Counts { conflicting, in_place, misplaced, .. } = self.counts;
        let unsupported = self.settings.values().find_map(|setting| setting.unsupported);
        let warnings = [
            self.with_prefix(":.").next().map(|_| "_schemas has subjects in contexts, which are read-only".to_owned()),
            unsupported.map(|name| format!("_schemas has the unsupported config {name}, whose subjects are read-only")),
            (conflicting > 0).then(|| format!("{conflicting} records of _schemas reuse an id, and are ignored")),
            (misplaced > in_place / 4).then(|| {
                format!("{misplaced} records from Redpanda are ignored, because _schemas was copied without its offsets")
            }),
        ];
        warnings.into_iter().flatten().collect()
    }
}
