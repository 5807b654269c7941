//! The console's access to the node's schema registry, and the decoding of records with it.
//!
//! Invariant: a schema is used only if the user may read it through the registry's API.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_core_registry_state::{ApiError, Permissions, State};
use chronik_core_schema::Schema;
use chronik_core_security::access::Access;
use chronik_security::acl::{Operation, ResourceType};
use chronik_wal::records::Record;
use chronik_wal::schema_id::{Part, SchemaId};

/// Maximum size of a decoded key or value.
const DECODED_BYTES_MAX: usize = 4 << 20;
/// Maximum number of schemas that a search keeps parsed.
const SCHEMAS_MAX: usize = 64;

/// The schema registry of the console's node.
pub trait SchemaSource: Send + Sync {
    /// Returns the registry's contents, or `None` if it is off. With `catches_up`, they include all earlier changes,
    /// unless `_schemas` has no leader.
    fn state(&self, catches_up: bool) -> Option<Result<Arc<State>, ApiError>>;
}

/// A user's ACLs, as the schema registry applies them.
#[derive(Clone, Debug)]
pub struct SubjectAcls(Access);

impl SubjectAcls {
    /// Wraps the permissions of one request.
    #[must_use]
    pub fn new(access: Access) -> Self {
        Self(access)
    }
}

impl Permissions for SubjectAcls {
    fn allows(&self, operation: Operation, topic: Option<&str>) -> bool {
        match topic {
            Some(topic) => self.0.is_authorized(operation, ResourceType::Topic, topic),
            None => self.0.is_authorized_on_cluster(operation),
        }
    }

    fn sees(&self, topic: &str) -> bool {
        self.0.sees(Operation::Describe, ResourceType::Topic, topic)
    }
}

/// The schema that a key or value was decoded with.
#[derive(Clone, Debug)]
pub(crate) struct SchemaLabel {
    pub(crate) id: i32,
    /// A subject that the user may read, and the version in it.
    pub(crate) version: Option<(Arc<str>, i32)>,
}

/// Decodes the records of one page. It catches up with the registry at most once.
pub(crate) struct RecordDecoder {
    source: Arc<dyn SchemaSource>,
    state: Arc<State>,
    has_caught_up: bool,
    acls: SubjectAcls,
    topic: String,
    schemas: BTreeMap<SchemaId, Option<(Schema, SchemaLabel)>>,
}

impl RecordDecoder {
    pub(crate) fn new(source: &Arc<dyn SchemaSource>, acls: SubjectAcls, topic: &str) -> Option<Self> {
        let state = source.state(false)?.unwrap_or_default();
        Some(Self {
            source: source.clone(),
            state,
            has_caught_up: false,
            acls,
            topic: topic.to_owned(),
            schemas: BTreeMap::new(),
        })
    }

    /// Returns the JSON of a key or value, if it has a known id and matches that schema exactly.
    pub(crate) fn decode(&mut self, part: Part, record: &Record<'_>) -> Option<(String, SchemaLabel)> {
        let data = part.serialized(record)?;
        if !self.schemas.contains_key(&data.id) {
            if self.state.schemas(data.id).is_empty() && !std::mem::replace(&mut self.has_caught_up, true) {
                self.state = self.source.state(true)?.ok()?;
            }
            self.state.schemas(data.id).first()?;
            if self.schemas.len() >= SCHEMAS_MAX {
                self.schemas.pop_first();
            }
            self.schemas.insert(data.id, self.load(part, data.id));
        }
        let (schema, label) = self.schemas.get(&data.id)?.as_ref()?;
        Some((schema.decode(data.header_rest, data.payload, DECODED_BYTES_MAX).ok()?, label.clone()))
    }

    fn load(&self, part: Part, id: SchemaId) -> Option<(Schema, SchemaLabel)> {
        let (acls, expected): (&dyn Permissions, _) = (&self.acls, format!("{}-{}", self.topic, part.name()));
        let stored =
            self.state.schemas(id).into_iter().find(|schema| self.state.is_readable(schema.id, acls))?;
        let versions = self.state.uses(stored.id).filter(|version| acls.sees_subject(&version.subject));
        let version = versions.max_by_key(|version| (*version.subject == expected, !version.is_deleted));
        let label = SchemaLabel {
            id: stored.id,
            version: version.map(|version| (version.subject.clone(), version.number)),
        };
        Some((self.state.parse(&stored.content).ok()?, label))
    }
}
