//! Applies the records of `_schemas` to the state. No schema is parsed, so that a large registry loads quickly.
//!
//! Invariants: no record is fatal, and even a skipped record's id is never assigned again. An unreadable batch stops
//! the state, because the ids in it are unknown.

use std::sync::Arc;

use chronik_wal_format::batch::{BatchError, batches};
use chronik_wal_format::compress::DecompressCaps;
use chronik_wal_format::records::Records;
use serde_json::Value;

use crate::ids::HIGHEST_ID_SUBJECT;
use crate::record::{Key, SchemaFields, schema_key, unsupported_config};
use crate::schema::StoredSchema;
use crate::state::{GLOBAL, OtherKeys, Setting, SettingKind, State, Version, context_of};

/// Approximate memory use of a version or a setting.
fn entry_bytes(subject: &str, other_keys: &OtherKeys) -> usize {
    256 + subject.len() + other_keys.iter().map(|key| 32 + key.len()).sum::<usize>()
}

fn with_key(mut other_keys: OtherKeys, key: &[u8], own_key: &[u8]) -> OtherKeys {
    if key != own_key && other_keys.iter().all(|known| **known != *key) {
        other_keys.push(key.into());
    }
    other_keys
}

impl State {
    /// Applies the records of whole batches from the state's offset on. Returns the number of those records.
    pub fn apply_batches(&mut self, bytes: &[u8]) -> Result<i64, BatchError> {
        let mut count = 0;
        for batch in batches(bytes) {
            let (info, batch) = batch?;
            for record in &Records::open(batch, &DecompressCaps::default())? {
                let record = record?;
                if record.offset.0 >= self.offset && !info.is_control() {
                    self.apply(record.offset.0, record.key.unwrap_or_default(), record.value);
                    count += 1;
                }
            }
            self.offset = self.offset.max(info.next_offset().0);
        }
        Ok(count)
    }

    /// Continues at a later offset, because the log starts there.
    pub fn skip_to(&mut self, offset: i64) {
        self.offset = offset;
    }

    /// Applies one record.
    pub fn apply(&mut self, offset: i64, key: &[u8], value: Option<&[u8]>) {
        self.counts.skipped +=
            u64::from(self.try_apply(offset, key, value.filter(|bytes| !bytes.is_empty())).is_none());
        self.offset = offset.saturating_add(1);
    }

    fn try_apply(&mut self, offset: i64, key_bytes: &[u8], value: Option<&[u8]>) -> Option<()> {
        let key: Key = serde_json::from_slice(key_bytes).ok()?;
        let subject = key.subject.as_deref().unwrap_or(GLOBAL);
        let json = || serde_json::from_slice::<Value>(value?).ok();
        let is_misplaced = value.is_some() && key.seq.is_some_and(|expected| expected != offset);
        self.counts.misplaced += u64::from(is_misplaced);
        self.counts.in_place += u64::from(key.seq == Some(offset));
        match (key.keytype.as_str(), value) {
            ("SCHEMA", Some(value)) => {
                let fields = serde_json::from_slice::<SchemaFields>(value).ok();
                let id = fields.as_ref().and_then(|fields| fields.id);
                self.highest.raise(id.or_else(|| json()?["id"].as_i64()?.try_into().ok())?);
                let fields = fields.filter(|_| !is_misplaced && subject != GLOBAL)?;
                let is_deleted = fields.deleted == Some(true);
                self.put_version(subject, key.version?, fields.into_schema()?, is_deleted, key_bytes)?;
            }
            _ if is_misplaced => return None,
            ("SCHEMA", None) => _ = self.remove_version(subject, key.version?),
            ("CONFIG", Some(_)) => self.put_setting(SettingKind::Config, subject, &json()?, key_bytes),
            ("MODE", Some(_)) => self.put_setting(SettingKind::Mode, subject, &json()?, key_bytes),
            ("CONFIG", None) => _ = self.remove_setting(SettingKind::Config, subject),
            ("MODE", None) => _ = self.remove_setting(SettingKind::Mode, subject),
            ("DELETE_SUBJECT", Some(_)) => {
                self.soft_delete(subject, json()?["version"].as_i64().unwrap_or(i64::MAX))
            }
            ("CLEAR_SUBJECT", Some(_)) => self.clear(subject),
            ("NOOP", Some(_)) if subject == HIGHEST_ID_SUBJECT => self.highest.apply(&json()?)?,
            ("NOOP", _) | (_, None) => {}
            _ => return None,
        }
        Some(())
    }

    fn put_version(
        &mut self,
        subject: &str,
        number: i32,
        new: StoredSchema,
        is_deleted: bool,
        key: &[u8],
    ) -> Option<()> {
        let is_indexed = context_of(subject).is_empty();
        let schema = match self.schema(new.id).filter(|_| is_indexed) {
            Some(known) if known.content == new.content => known.clone(),
            Some(_) => {
                self.counts.conflicting += 1;
                return None;
            }
            None => Arc::new(new),
        };
        let other_keys = with_key(self.remove_version(subject, number), key, &schema_key(subject, number));
        let subject = Arc::<str>::from(subject);
        self.bytes += entry_bytes(&subject, &other_keys);
        if !is_indexed {
            self.bytes += schema.content.bytes();
        } else {
            if self.schema(schema.id).is_none() {
                self.index(&schema);
            }
            self.by_id.insert((schema.id, subject.clone(), number), ());
        }
        self.versions
            .insert((subject.clone(), number), Version { subject, number, schema, is_deleted, other_keys });
        Some(())
    }

    fn remove_version(&mut self, subject: &str, number: i32) -> OtherKeys {
        let Some(Version { subject, schema, other_keys, .. }) =
            self.versions.remove(&(subject.into(), number))
        else {
            return Vec::new();
        };
        self.counts.removals += 1;
        self.bytes -= entry_bytes(&subject, &other_keys);
        if self.by_id.remove(&(schema.id, subject, number)).is_none() {
            self.bytes -= schema.content.bytes();
        } else if self.schema(schema.id).is_none() {
            self.unindex(&schema);
        }
        other_keys
    }

    fn index(&mut self, schema: &StoredSchema) {
        self.schema_count += 1;
        self.bytes += schema.content.bytes();
        for hash in schema.stored_fingerprint.into_iter().chain([schema.guid]) {
            self.by_hash.insert((hash, schema.id), ());
        }
        for reference in &schema.content.references {
            self.referenced.insert((reference.subject.as_str().into(), reference.version, schema.id), ());
        }
    }

    fn unindex(&mut self, schema: &StoredSchema) {
        self.schema_count -= 1;
        self.bytes -= schema.content.bytes();
        for hash in schema.stored_fingerprint.into_iter().chain([schema.guid]) {
            self.by_hash.remove(&(hash, schema.id));
        }
        for reference in &schema.content.references {
            self.referenced.remove(&(reference.subject.as_str().into(), reference.version, schema.id));
        }
    }

    fn soft_delete(&mut self, subject: &str, last: i64) {
        let versions = self.versions(subject).filter(|version| i64::from(version.number) <= last);
        for key in versions.map(|version| (version.subject.clone(), version.number)).collect::<Vec<_>>() {
            if let Some(version) = self.versions.get_mut(&key) {
                version.is_deleted = true;
            }
        }
    }

    /// Removes the soft-deleted versions of a subject, or of all subjects.
    fn clear(&mut self, subject: &str) {
        let versions = self
            .with_prefix(subject)
            .filter(|one| one.is_deleted && (subject == GLOBAL || *one.subject == *subject));
        for version in versions.cloned().collect::<Vec<_>>() {
            self.remove_version(&version.subject, version.number);
        }
    }

    fn put_setting(&mut self, kind: SettingKind, subject: &str, value: &Value, key: &[u8]) {
        let setting = Setting {
            name: kind.parse_name(&value[kind.field()]),
            normalize: value["normalize"].as_bool(),
            unsupported: unsupported_config(value),
            other_keys: with_key(self.remove_setting(kind, subject), key, &kind.key(subject)),
        };
        self.bytes += entry_bytes(subject, &setting.other_keys);
        self.settings.insert((kind, subject.into()), setting);
    }

    fn remove_setting(&mut self, kind: SettingKind, subject: &str) -> OtherKeys {
        let Some(setting) = self.settings.remove(&(kind, subject.into())) else { return Vec::new() };
        self.bytes -= entry_bytes(subject, &setting.other_keys);
        setting.other_keys
    }
}
