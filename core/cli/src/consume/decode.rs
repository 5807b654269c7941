//! `consume --decode`: decodes keys and values with the schemas of a registry.
//!
//! A record that cannot be decoded is counted. An unavailable registry ends the command instead, so that a group does
//! not commit records that were not decoded.

use std::collections::BTreeMap;

use chronik_core_schema::{Budget, Format, Schema};
use chronik_wal_format::records::Record;
use chronik_wal_format::schema_id::{Part, SchemaId};
use serde_json::Value;

use crate::cluster::Failure;
use crate::cluster::change::print_progress;
use crate::schema::client::{RegistryClient, RegistryError, escaped};

/// Maximum number of remembered ids, including unknown ones.
const SCHEMAS_MAX: usize = 10_000;
const REFERENCE_DEPTH_MAX: usize = 32;
const DECODED_BYTES_MAX: usize = 16 << 20;
const WARNINGS_MAX: u64 = 10;

pub(super) struct Decoder {
    client: RegistryClient,
    /// `key`, `value` or `both`.
    selection: String,
    schemas: BTreeMap<SchemaId, Result<Schema, String>>,
    failure_count: u64,
}

impl Decoder {
    pub(super) fn new(client: RegistryClient, selection: &str) -> Result<Self, Failure> {
        client.get("/schemas/types")?;
        Ok(Self { client, selection: selection.to_owned(), schemas: BTreeMap::new(), failure_count: 0 })
    }

    /// Returns the JSON of the key and of the value, as far as they are selected and can be decoded.
    pub(super) fn decode(
        &mut self,
        partition: i32,
        record: &Record<'_>,
    ) -> Result<[Option<String>; 2], Failure> {
        let mut decoded = [None, None];
        for part in Part::ALL {
            if part.of(record).is_none() || ![part.name(), "both"].contains(&self.selection.as_str()) {
                continue;
            }
            let result = match part.serialized(record) {
                Some(data) => self.schema(data.id)?.as_ref().map_err(String::clone).and_then(|schema| {
                    schema
                        .decode(data.header_rest, data.payload, DECODED_BYTES_MAX)
                        .map_err(|error| format!("schema {}: {error}", data.id))
                }),
                None => Err("it has no schema id".to_owned()),
            };
            self.failure_count += u64::from(result.is_err());
            match result {
                Ok(json) => decoded[part as usize] = Some(json),
                Err(_) if self.failure_count > WARNINGS_MAX => {}
                Err(reason) => print_progress(&format!(
                    "partition {partition}, offset {}: cannot decode the {}: {reason}",
                    record.offset,
                    part.name()
                )),
            }
        }
        Ok(decoded)
    }

    pub(super) fn finish(&self) -> Result<(), Failure> {
        match self.failure_count {
            0 => Ok(()),
            count => Err(Failure::Refused(format!(
                "{count} key(s) or value(s) could not be decoded, and were printed unchanged"
            ))),
        }
    }

    fn schema(&mut self, id: SchemaId) -> Result<&Result<Schema, String>, Failure> {
        if !self.schemas.contains_key(&id) {
            let schema = match self.fetch(id) {
                Err(RegistryError { code: 40300..40500, message }) => Err(message),
                result => result?,
            };
            if self.schemas.len() >= SCHEMAS_MAX {
                self.schemas.clear();
            }
            self.schemas.insert(id, schema);
        }
        Ok(&self.schemas[&id])
    }

    fn fetch(&self, id: SchemaId) -> Result<Result<Schema, String>, RegistryError> {
        let schema = self.client.get(&format!(
            "/schemas/{}/{id}",
            if matches!(id, SchemaId::Guid(_)) { "guids" } else { "ids" }
        ))?;
        let mut references = References { client: &self.client, chosen: BTreeMap::new(), texts: Vec::new() };
        references.add(&schema, 0)?;
        let references: Vec<(&str, &str)> =
            references.texts.iter().map(|(name, text)| (&**name, &**text)).collect();
        let format = Format::from_name(&text(&schema, "schemaType")).unwrap_or_default();
        Ok(Schema::parse(format, &text(&schema, "schema"), &references, &Budget::default())
            .map_err(|error| format!("schema {id} is invalid: {error}")))
    }
}

fn text(object: &Value, field: &str) -> String {
    object[field].as_str().unwrap_or_default().to_owned()
}

/// The references of a schema, each after those that it uses. As in the registry, the nearest one with a name decides.
struct References<'a> {
    client: &'a RegistryClient,
    /// The path of the version that each name stands for.
    chosen: BTreeMap<String, String>,
    texts: Vec<(String, String)>,
}

impl References<'_> {
    fn add(&mut self, schema: &Value, depth: usize) -> Result<(), RegistryError> {
        let references =
            schema["references"].as_array().filter(|_| depth <= REFERENCE_DEPTH_MAX).into_iter().flatten();
        for one in references.clone() {
            let path = format!(
                "/subjects/{}/versions/{}?deleted=true",
                escaped(&text(one, "subject")),
                one["version"]
            );
            self.chosen.entry(text(one, "name")).or_insert(path);
        }
        for name in references.map(|one| text(one, "name")) {
            if self.texts.iter().all(|(known, _)| *known != name) {
                let referenced = self.client.get(&self.chosen[&name])?;
                self.add(&referenced, depth + 1)?;
                self.texts.push((name, text(&referenced, "schema")));
            }
        }
        Ok(())
    }
}
