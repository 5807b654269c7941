//! The GET requests for subjects, versions and schemas. Lists have only what the user may read.

use chronik_security::acl::Operation;
use chronik_wal_format::schema_id::SchemaId;
use serde_json::{Value, json};

use super::request::DEFAULT_CONTEXT;
use super::{Api, Plan, parse_version, path_not_found};
use crate::error::{Code, Result};
use crate::schema::StoredSchema;
use crate::state::{Version, context_of};

/// Maximum size of a list.
const LIST_BYTES_MAX: usize = 16 << 20;

/// The prefix that selects all contexts.
const ALL_CONTEXTS: &str = ":*:";

pub(super) fn schema_json(schema: &StoredSchema) -> Value {
    let mut fields = schema.content.to_json();
    fields["guid"] = SchemaId::Guid(schema.guid).to_string().into();
    fields
}

fn version_json(version: &Version) -> Value {
    let mut fields = schema_json(&version.schema);
    fields["subject"] = (*version.subject).into();
    fields["version"] = version.number.into();
    fields["id"] = version.schema.id.into();
    if version.is_deleted {
        fields["deleted"] = true.into();
    }
    fields
}

fn same_subject(one: &&Version, other: &&Version) -> bool {
    one.subject == other.subject
}

impl<'a> Api<'a> {
    /// Returns the page of `items` that `offset` and `limit` select.
    pub(super) fn list<T>(
        &self,
        items: impl Iterator<Item = T>,
        to_json: impl Fn(T) -> Value,
    ) -> Result<Plan> {
        let (offset, limit) = (self.request.count("offset")?, self.request.count("limit")?);
        let mut body = "[".to_owned();
        for item in
            items.skip(offset.unwrap_or(0)).take(limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX))
        {
            if body.len() > LIST_BYTES_MAX {
                return Err(
                    Code::InvalidRequest.error("The list is too long: use the parameters offset and limit")
                );
            }
            body.extend([if body.len() > 1 { "," } else { "" }, &to_json(item).to_string()]);
        }
        Ok((body + "]").into())
    }

    fn includes_deleted(&self) -> bool {
        self.request.flag("deleted") || self.request.flag("deletedOnly")
    }

    fn listed(&self, versions: impl Iterator<Item = &'a Version>) -> Vec<&'a Version> {
        let includes_deleted = self.includes_deleted();
        versions
            .filter(|one| {
                (includes_deleted || !one.is_deleted) && self.permissions.sees_subject(&one.subject)
            })
            .collect()
    }

    fn listed_by_prefix(&self) -> Vec<&'a Version> {
        let prefix = self.request.parameter("subjectPrefix");
        self.listed(
            self.state
                .with_prefix(prefix.trim_start_matches(ALL_CONTEXTS).trim_start_matches(DEFAULT_CONTEXT)),
        )
    }

    fn subject_names(&self, versions: &[&Version]) -> Result<Plan> {
        let is_deleted_only = self.request.flag("deletedOnly");
        let subjects = versions
            .chunk_by(same_subject)
            .filter(|all| !is_deleted_only || all.iter().all(|one| one.is_deleted));
        self.list(subjects, |all| (*all[0].subject).into())
    }

    pub(super) fn subjects(&self) -> Result<Plan> {
        self.subject_names(&self.listed_by_prefix())
    }

    pub(super) fn all_schemas(&self) -> Result<Plan> {
        let (versions, is_latest_only) = (self.listed_by_prefix(), self.request.flag("latestOnly"));
        let selected = versions
            .chunk_by(same_subject)
            .flat_map(|all| &all[if is_latest_only { all.len() - 1 } else { 0 }..]);
        self.list(selected.copied(), version_json)
    }

    pub(super) fn version_numbers(&self, subject: &str) -> Result<Plan> {
        self.authorize(Operation::Describe, subject)?;
        let versions = self.versions(subject, self.includes_deleted())?.into_iter();
        self.list(versions.filter(|one| one.is_deleted || !self.request.flag("deletedOnly")), |one| {
            one.number.into()
        })
    }

    /// Returns the stored text, or the one that `format` selects.
    fn text(&self, version: &Version) -> Result<String> {
        let content = &version.schema.content;
        let formatted = match self.request.parameter("format") {
            "" => None,
            format => self.state.parse_in(&version.subject, content)?.formatted(format)?,
        };
        Ok(formatted.unwrap_or_else(|| content.text.to_string()))
    }

    fn formatted(&self, mut fields: Value, version: &Version) -> Result<Plan> {
        if self.request.has_format() {
            fields["schema"] = self.text(version)?.into();
        }
        Ok(fields.into())
    }

    pub(super) fn version_response(&self, version: &Version) -> Result<Plan> {
        self.formatted(version_json(version), version)
    }

    pub(super) fn version(&self, subject: &str, version: &str, view: &[&str]) -> Result<Plan> {
        let number = parse_version(version)?;
        self.authorize_version(subject, number)?;
        let version = self.find_version(
            subject,
            number,
            self.includes_deleted() || (view == ["referencedby"] && number.is_some()),
        )?;
        match view {
            [] => self.version_response(version),
            ["schema"] => self.text(version).map(Plan::from),
            ["referencedby"] => {
                let ids = self.state.referrers(version);
                self.list(ids.filter(|id| !self.listed(self.state.uses(*id)).is_empty()), Value::from)
            }
            _ => Err(path_not_found()),
        }
    }

    pub(super) fn latest_with_metadata(&self, subject: &str) -> Result<Plan> {
        self.authorize(Operation::Describe, subject)?;
        let has_properties = |version: &&Version| {
            let [metadata, _] = &version.schema.content.extras;
            let metadata: Value =
                serde_json::from_str(metadata.as_deref().unwrap_or_default()).unwrap_or_default();
            let mut wanted = self.request.parameters("key").zip(self.request.parameters("value"));
            wanted.all(|(key, value)| metadata["properties"][key] == value)
        };
        let found = self.versions(subject, self.includes_deleted())?.into_iter().rfind(has_properties);
        self.version_response(found.ok_or_else(|| Code::SchemaNotFound.error("Schema not found"))?)
    }

    pub(super) fn schema_by_id(&self, view: &[&str]) -> Result<Plan> {
        let not_found =
            || Code::SchemaNotFound.error(format!("Schema {} not found", self.request.segments()[2]));
        let id = self.request.schema_id().ok_or_else(not_found)?;
        let context = context_of(self.request.parameter("subject").trim_start_matches(DEFAULT_CONTEXT));
        let has_id =
            |one: &&Version| [SchemaId::Number(one.schema.id), SchemaId::Guid(one.schema.guid)].contains(&id);
        // Thousands of subjects can share a schema, and most requests need only one of them.
        let uses_max = if self.request.immutable_id().is_some() { 1 } else { usize::MAX };
        let versions: Vec<&Version> = match context {
            "" => self
                .state
                .schemas(id)
                .iter()
                .flat_map(|schema| self.state.uses(schema.id).take(uses_max))
                .collect(),
            _ => self.state.with_prefix(context).filter(has_id).collect(),
        };
        let first = versions.first().ok_or_else(not_found)?;
        let is_readable = versions.iter().any(|one| self.permissions.sees_subject(&one.subject))
            || (context.is_empty()
                && self.state.schemas(id).iter().any(|one| self.state.is_readable(one.id, self.permissions)));
        if !is_readable && self.authorize(Operation::Describe, &first.subject).is_err() {
            return Err(Code::Forbidden.error(format!(
                "Schema {id} needs the permission DESCRIBE on the topic of one of its subjects"
            )));
        }
        match view {
            [] => {
                let mut fields = schema_json(&first.schema);
                if self.request.flag("fetchMaxId") {
                    fields["maxId"] = self.state.highest.id.into();
                }
                self.formatted(fields, first)
            }
            ["schema"] => self.text(first).map(Plan::from),
            ["subjects"] => self.subject_names(&self.listed(versions.into_iter())),
            ["versions"] => self.list(
                self.listed(versions.into_iter()).into_iter(),
                |one| json!({ "subject": &*one.subject, "version": one.number }),
            ),
            ["ids"] => {
                self.list(self.state.schemas(id).into_iter(), |one| json!({ "context": ".", "id": one.id }))
            }
            _ => Err(path_not_found()),
        }
    }
}
