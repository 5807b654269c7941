//! The records of `_schemas`: JSON keys and values in the format of Confluent's registry, which Karapace and Redpanda
//! share.
//!
//! Invariant: a key is always written as the same bytes, because compaction compares bytes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chronik_core_schema::Format;
use serde::Deserialize;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::schema::{Content, Reference, StoredSchema};
use crate::state::{GLOBAL, OtherKeys, SettingKind};

/// The configs of Confluent's registry that change how schemas are stored or found, and are not supported.
const UNSUPPORTED_CONFIGS: [&str; 6] = [
    "alias",
    "compatibilityGroup",
    "defaultMetadata",
    "defaultRuleSet",
    "overrideMetadata",
    "overrideRuleSet",
];

/// A key, and a value or a tombstone.
pub(crate) type Record = (Vec<u8>, Option<String>);

#[derive(Deserialize)]
pub(crate) struct Key {
    pub(crate) keytype: String,
    pub(crate) subject: Option<String>,
    pub(crate) version: Option<i32>,
    /// The offset at which Redpanda expected the record.
    pub(crate) seq: Option<i64>,
}

/// A schema in a record, or in a request.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", expecting = "an object with the field \"schema\"")]
pub(crate) struct SchemaFields {
    pub(crate) id: Option<i32>,
    pub(crate) version: Option<i32>,
    pub(crate) deleted: Option<bool>,
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    metadata: Option<serde_json::Map<String, Value>>,
    rule_set: Option<serde_json::Map<String, Value>>,
    md5: Option<String>,
    guid: Option<String>,
    fingerprint: Option<String>,
}

impl SchemaFields {
    /// Returns `None` if the schema type is unknown.
    pub(crate) fn take_content(&mut self) -> Option<Content> {
        let extras = [self.metadata.take(), self.rule_set.take()];
        let schema_type = self.schema_type.as_deref().filter(|name| !name.is_empty());
        Some(Content {
            format: schema_type.map_or(Some(Format::Avro), Format::from_name)?,
            text: self.schema.as_deref().unwrap_or_default().into(),
            references: self.references.take().unwrap_or_default().into(),
            extras: extras.map(|members| Some(without_nulls(members?.into()).to_string().into())),
        })
    }

    pub(crate) fn into_schema(mut self) -> Option<StoredSchema> {
        let content = self.take_content().filter(|content| !content.text.is_empty())?;
        let hash = |text: Option<String>| STANDARD.decode(text?).ok()?.try_into().ok();
        let guid = hash(self.md5).or_else(|| Some(Uuid::try_parse(&self.guid?).ok()?.into_bytes()));
        Some(StoredSchema {
            id: self.id?,
            guid: guid.unwrap_or_else(|| content.default_guid()),
            stored_fingerprint: hash(self.fingerprint),
            fingerprints: Default::default(),
            content,
        })
    }
}

/// Clients differ in whether they leave an unset field out.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        Value::Object(members) => {
            let set = members.into_iter().filter(|(_, value)| !value.is_null());
            set.map(|(key, value)| (key, without_nulls(value))).collect()
        }
        other => other,
    }
}

impl Content {
    /// Returns the fields that records and responses share.
    pub(crate) fn to_json(&self) -> Value {
        let mut fields = json!({ "schemaType": self.format.name(), "schema": self.text });
        if !self.references.is_empty() {
            fields["references"] = json!(self.references);
        }
        for (name, json) in self.named_extras() {
            fields[name] = serde_json::from_str(json).unwrap_or_default();
        }
        fields
    }
}

pub(crate) fn key(keytype: &str, subject: &str) -> Vec<u8> {
    let subject = if subject == GLOBAL { Value::Null } else { subject.into() };
    format!(r#"{{"keytype":"{keytype}","subject":{subject},"magic":0}}"#).into()
}

pub(crate) fn schema_key(subject: &str, version: i32) -> Vec<u8> {
    format!(r#"{{"keytype":"SCHEMA","subject":{},"version":{version},"magic":1}}"#, Value::from(subject))
        .into()
}

pub(crate) fn schema_record(subject: &str, version: i32, schema: &StoredSchema, is_deleted: bool) -> Record {
    let mut value = schema.content.to_json();
    value["subject"] = subject.into();
    value["version"] = version.into();
    value["id"] = schema.id.into();
    value["deleted"] = is_deleted.into();
    value["md5"] = STANDARD.encode(schema.guid).into();
    if let Some(fingerprint) = schema.stored_fingerprint {
        value["fingerprint"] = STANDARD.encode(fingerprint).into();
    }
    (schema_key(subject, version), Some(value.to_string()))
}

pub(crate) fn tombstones(key: Vec<u8>, other_keys: &OtherKeys) -> impl Iterator<Item = Record> {
    other_keys.iter().map(|key| key.to_vec()).chain([key]).map(|key| (key, None))
}

pub(crate) fn unsupported_config(config: &Value) -> Option<&'static str> {
    UNSUPPORTED_CONFIGS.into_iter().find(|name| !config[name].is_null() && config[name] != "")
}

impl SettingKind {
    pub(crate) fn key(self, subject: &str) -> Vec<u8> {
        key(if self == Self::Config { "CONFIG" } else { "MODE" }, subject)
    }

    /// Returns the field that has the level or the mode, in records and in responses to GET.
    pub(crate) fn field(self) -> &'static str {
        if self == Self::Config { "compatibilityLevel" } else { "mode" }
    }

    pub(crate) fn names(self) -> &'static [&'static str] {
        if self == Self::Config { &crate::state::LEVELS } else { &crate::state::MODES }
    }

    pub(crate) fn parse_name(self, value: &Value) -> Option<&'static str> {
        let text = value.as_str()?;
        self.names().iter().copied().find(|name| name.eq_ignore_ascii_case(text))
    }
}
