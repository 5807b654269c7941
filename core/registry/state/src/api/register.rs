//! The requests that carry a schema: registration, import, lookup and the compatibility check.
//!
//! A request without `metadata` or `ruleSet` inherits them from the latest version. Otherwise a producer that
//! registers its schema would drop an encryption rule.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_core_schema::Budget;
use chronik_security::acl::Operation;
use chronik_wal_format::schema_id::SchemaId;
use serde_json::{Value, json};

use super::read::schema_json;
use super::request::DEFAULT_CONTEXT;
use super::{Api, Plan, check_subject, parse_version};
use crate::error::{ApiError, Code, Result};
use crate::ids::IMPORTED_ID_MAX;
use crate::record::{SchemaFields, schema_record};
use crate::schema::{Candidate, Content, REFERENCES_MAX, StoredSchema, md5};
use crate::state::{GLOBAL, SettingKind, Version, context_of};

/// Maximum number of versions of a subject. Their tombstones must fit into one batch.
const VERSIONS_MAX: usize = 10_000;

fn invalid(reason: &str) -> ApiError {
    Code::InvalidSchema.error(format!("Invalid schema: {reason}"))
}

fn registered_json(schema: &StoredSchema, version: i32) -> Value {
    let mut fields = schema_json(schema);
    fields["id"] = schema.id.into();
    fields["version"] = version.into();
    fields
}

impl<'a> Api<'a> {
    fn normalizes(&self, subject: &str) -> bool {
        self.request.flag("normalize")
            || self.state.effective(SettingKind::Config, subject, |config| config.normalize) == Some(true)
    }

    fn candidate(&self, subject: &str, may_reference_deleted: bool) -> Result<(Candidate, SchemaFields)> {
        let mut fields: SchemaFields = self.request.json(Code::InvalidSchema)?;
        let mut content =
            fields.take_content().ok_or_else(|| invalid("schemaType must be AVRO, PROTOBUF or JSON"))?;
        // Such a request changes only the metadata or the rules.
        if content.text.is_empty()
            && content.extras != [None, None]
            && let Some(latest) = self.state.live_versions(subject).pop()
        {
            content = Content { extras: content.extras, ..latest.schema.content.clone() };
        }
        let names: BTreeSet<&String> = content.references.iter().map(|reference| &reference.name).collect();
        if content.references.len() > names.len().min(REFERENCES_MAX) || names.contains(&String::new()) {
            return Err(invalid(&format!(
                "it may have {REFERENCES_MAX} references, each with a name of its own"
            )));
        }
        for reference in content.references.iter_mut().filter(|_| context_of(subject).is_empty()) {
            reference.subject = reference.subject.trim_start_matches(DEFAULT_CONTEXT).to_owned();
            let number = Some(reference.version).filter(|number| *number != -1);
            check_subject(&reference.subject).map_err(|error| invalid(&error.message))?;
            self.authorize_version(&reference.subject, number)?;
            let found =
                self.find_version(&reference.subject, number, may_reference_deleted && number.is_some());
            let missing = |_| {
                invalid(&format!(
                    "the referenced subject '{}' has no version {}",
                    reference.subject, reference.version
                ))
            };
            reference.version = found.map_err(missing)?.number;
        }
        Ok((Candidate::new(self.state, subject, content, self.normalizes(subject))?, fields))
    }

    /// Returns the versions that have the candidate's schema and whichever extras it sets. The best match is last.
    fn matching(&self, candidate: &Candidate, mut versions: Vec<&'a Version>) -> Vec<&'a Version> {
        let wanted = &candidate.content;
        versions.retain(|Version { subject, schema, .. }| {
            let mut extras = wanted.extras.iter().zip(&schema.content.extras);
            extras.all(|(wanted, stored)| wanted.is_none() || wanted == stored)
                && candidate.matches(self.state, subject, schema)
        });
        versions.sort_by_key(|one| {
            (!one.is_deleted, one.schema.content.extras == wanted.extras, one.schema.content == *wanted)
        });
        versions
    }

    pub(super) fn look_up(&self, subject: &str) -> Result<Plan> {
        self.authorize(Operation::Describe, subject)?;
        let versions = self.versions(subject, self.request.flag("deleted"))?;
        let found = self.matching(&self.candidate(subject, true)?.0, versions).pop();
        self.version_response(found.ok_or_else(|| Code::SchemaNotFound.error("Schema not found"))?)
    }

    pub(super) fn register(&self, subject: &str) -> Result<Plan> {
        self.authorize(Operation::Write, subject)?;
        let is_import = self.state.mode(subject) == "IMPORT";
        let (mut candidate, fields) = self.candidate(subject, is_import)?;
        // Clients send 0 or -1 for a field that they do not set.
        let (id, number) = (
            fields.id.filter(|id| *id > 0 || (*id == 0 && is_import)),
            fields.version.filter(|number| *number > 0),
        );
        let live = self.state.live_versions(subject);
        let existing = self.matching(&candidate, live.clone()).into_iter();
        let mut existing = existing.filter(|one| number.is_none_or(|number| number == one.number));
        if let Some(existing) = existing.clone().rfind(|one| id.is_none_or(|id| id == one.schema.id)) {
            return Ok(registered_json(&existing.schema, existing.number).into());
        }
        check_subject(subject)?;
        self.check_writable(subject)?;
        self.check_capacity()?;
        match (is_import, id) {
            (true, Some(id)) => self.import(subject, candidate, id, number, existing.next()),
            (true, None) => Err(Code::NotPermitted
                .error(format!("Subject {subject} is in import mode, so a schema needs an id"))),
            (false, Some(_)) => Err(Code::NotPermitted
                .error(format!("Subject {subject} is not in import mode, so a schema cannot have an id"))),
            (false, None) => {
                let inherited = live.last().into_iter().flat_map(|latest| &latest.schema.content.extras);
                for (own, inherited) in candidate.content.extras.iter_mut().zip(inherited) {
                    *own = own.take().or_else(|| inherited.clone());
                }
                self.add_next_version(subject, candidate, number)
            }
        }
    }

    fn add_next_version(&self, subject: &str, candidate: Candidate, requested: Option<i32>) -> Result<Plan> {
        let number = self.next_version(subject)?;
        if requested.is_some_and(|requested| requested != number) {
            return Err(invalid(&format!("the next version of the subject is {number}")));
        }
        if self.normalizes(subject) {
            candidate.parsed.check_defaults(&Budget::default())?;
        }
        let messages = self.incompatibilities(subject, &candidate, &self.checked_versions(subject))?;
        if !messages.is_empty() {
            return Err(Code::Incompatible.error(format!(
                "Schema being registered is incompatible with an earlier schema for subject \"{subject}\": {}",
                messages.join("; ")
            )));
        }
        let fingerprint = md5(&candidate.parsed.canonical_form(false)?);
        let deleted = self.state.versions(subject).filter(|one| one.is_deleted).map(|one| &one.schema);
        let others = [candidate.content.default_guid(), fingerprint]
            .into_iter()
            .flat_map(|hash| self.state.with_hash(hash));
        match deleted.chain(others).find(|schema| self.is_same(&candidate, schema)) {
            Some(schema) => self.add_version(subject, number, schema),
            None => self.add_version(
                subject,
                number,
                &self.new_schema(candidate, self.state.highest.next(self.cluster)?)?,
            ),
        }
    }

    fn import(
        &self,
        subject: &str,
        candidate: Candidate,
        id: i32,
        number: Option<i32>,
        existing: Option<&Version>,
    ) -> Result<Plan> {
        self.authorize(Operation::Alter, GLOBAL)?;
        if id > IMPORTED_ID_MAX {
            return Err(Code::NotPermitted
                .error(format!("An id above {IMPORTED_ID_MAX} would leave too few for new schemas")));
        }
        if let Some(existing) = existing.filter(|_| number.is_some()) {
            return Err(Code::IdMismatch.error(format!(
                "This version is already registered with the id {}, not {id}",
                existing.schema.id
            )));
        }
        let number = number.map_or_else(|| self.next_version(subject), Ok)?;
        if self.state.version(subject, number).is_some_and(|taken| taken.schema.id != id) {
            return Err(Code::NotPermitted
                .error(format!("Version {number} of the subject already has another schema")));
        }
        match self.state.schema(id) {
            Some(schema) if self.is_same(&candidate, schema) => self.add_version(subject, number, schema),
            Some(_) => Err(Code::NotPermitted
                .error(format!("The id {id} belongs to another schema, and cannot be overwritten"))),
            None => self.add_version(subject, number, &self.new_schema(candidate, id)?),
        }
    }

    fn is_same(&self, candidate: &Candidate, schema: &StoredSchema) -> bool {
        candidate.content.extras == schema.content.extras && candidate.matches(self.state, "", schema)
    }

    /// A soft-deleted schema may reference a version that is gone. Reusing its number would change that schema.
    fn next_version(&self, subject: &str) -> Result<i32> {
        let referenced = self.state.referenced.range_from(&(Arc::from(subject), 0, 0)).map(|(key, ())| key);
        let referenced = referenced.take_while(|key| *key.0 == *subject).map(|key| key.1);
        let last = self.state.versions(subject).map(|one| one.number).chain(referenced).fold(0, i32::max);
        last.checked_add(1)
            .ok_or_else(|| Code::InvalidVersion.error("The subject has reached the highest version number"))
    }

    fn new_schema(&self, candidate: Candidate, id: i32) -> Result<StoredSchema> {
        let mut guid = candidate.content.default_guid();
        // MD5 has collisions, and one text can be valid in two schema types.
        while self.state.schemas(SchemaId::Guid(guid)).iter().any(|other| other.content != candidate.content)
        {
            guid = md5(&guid);
        }
        let stored_fingerprint =
            Some(md5(&candidate.parsed.canonical_form(false)?)).filter(|hash| *hash != guid);
        Ok(StoredSchema {
            id,
            content: candidate.content,
            guid,
            stored_fingerprint,
            fingerprints: Default::default(),
        })
    }

    fn add_version(&self, subject: &str, number: i32, schema: &StoredSchema) -> Result<Plan> {
        if self.state.versions(subject).count() >= VERSIONS_MAX {
            return Err(Code::TooLarge
                .error(format!("A subject may have {VERSIONS_MAX} versions. Delete some permanently")));
        }
        let records = [
            schema_record(subject, number, schema, false),
            self.state.highest.record(schema.id, self.cluster),
        ];
        let summary = format!("schema registered: subject {subject}, version {number}, id {}", schema.id);
        let plan = self.change(&registered_json(schema, number), &records, summary)?;
        let (bytes, bytes_max) =
            (plan.change.as_ref().map_or(0, |change| change.batch.len()), self.cluster.record_bytes_max);
        if bytes > bytes_max {
            return Err(Code::TooLarge.error(format!(
                "The schema is too large: it needs {bytes} bytes, and max.message.bytes of _schemas is {bytes_max}"
            )));
        }
        Ok(plan)
    }

    pub(super) fn compatibility(&self, subject: &str, version: Option<&str>) -> Result<Plan> {
        self.authorize(Operation::Describe, subject)?;
        let versions = match version.map(parse_version).transpose()? {
            None => self.checked_versions(subject),
            Some(None) => Vec::from_iter(self.state.live_versions(subject).pop()),
            Some(number) => vec![self.find_version(subject, number, false)?],
        };
        let messages = self.incompatibilities(subject, &self.candidate(subject, false)?.0, &versions)?;
        let mut response = json!({ "is_compatible": messages.is_empty() });
        if self.request.flag("verbose") {
            response["messages"] = messages.into();
        }
        Ok(response.into())
    }

    /// Returns the versions that a new one must be compatible with, the latest first.
    fn checked_versions(&self, subject: &str) -> Vec<&'a Version> {
        let count = if self.state.level(subject).ends_with("_TRANSITIVE") { usize::MAX } else { 1 };
        self.state.live_versions(subject).into_iter().rev().take(count).collect()
    }

    /// Returns the incompatibilities with the first version that has any.
    fn incompatibilities(
        &self,
        subject: &str,
        candidate: &Candidate,
        versions: &[&Version],
    ) -> Result<Vec<String>> {
        let (level, new, mut messages) = (self.state.level(subject), &candidate.parsed, Vec::new());
        for Version { number, schema, .. } in versions.iter().filter(|_| level != "NONE") {
            let old = &self.state.parse_in(subject, &schema.content).map_err(|error| {
                let remedy = "Delete that version, or set the compatibility level NONE";
                error.code.error(format!("Version {number} cannot be checked ({}). {remedy}", error.message))
            })?;
            let budget = Budget::default();
            for (exempt_level, reader, writer, roles) in [
                ("FORWARD", new, old, format!("reader: the new schema; writer: version {number}")),
                ("BACKWARD", old, new, format!("reader: version {number}; writer: the new schema")),
            ] {
                if !level.starts_with(exempt_level) {
                    let found = reader.check_reads(writer, &budget)?;
                    messages.extend(found.iter().map(|one| format!("{one} ({roles}; level: {level})")));
                }
            }
            if !messages.is_empty() {
                break;
            }
        }
        Ok(messages)
    }
}
