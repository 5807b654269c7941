//! Confluent's REST API: maps a request and a state to a response, and to the records that must be committed before it
//! is sent.
//!
//! Invariant: a request is authorized before its subject is looked up, so an error reveals no subject.

mod delete;
mod read;
mod register;
mod request;
mod settings;

use std::sync::Arc;

use bytes::BytesMut;
use chronik_core_metadata::names::SCHEMAS;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_schema::Format;
use chronik_security::acl::Operation;
use chronik_wal_format::records::BatchBuilder;
use chronik_wal_format::types::KafkaOffset;
use serde_json::{Value, json};

pub use self::request::Request;
use crate::access::topic_of;
use crate::error::{ApiError, Code, Result};
use crate::record::Record;
use crate::state::{GLOBAL, SettingKind, Version, context_of};
use crate::{Permissions, State};

/// Maximum length of a new subject.
const SUBJECT_BYTES_MAX: usize = 1_024;

/// The default of `max.message.bytes`.
const RECORD_BYTES_DEFAULT: usize = 1_048_588;

/// What the registry needs to know about its cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Cluster {
    /// The cluster id.
    pub id: Arc<str>,
    /// Whether the cluster has restored or mirrored topics, whose records may have another registry's ids.
    pub has_copied_topics: bool,
    /// The Unix time in milliseconds.
    pub wall_ms: i64,
    /// Maximum size of a schema's record.
    pub record_bytes_max: usize,
    /// Size of the state above which nothing is added.
    pub state_bytes_max: usize,
}

impl Cluster {
    /// Describes a new cluster.
    #[must_use]
    pub fn new(id: Arc<str>, wall_ms: i64) -> Self {
        Self {
            id,
            has_copied_topics: false,
            wall_ms,
            record_bytes_max: RECORD_BYTES_DEFAULT,
            state_bytes_max: usize::MAX,
        }
    }

    /// Describes the cluster of a metadata snapshot.
    #[must_use]
    pub fn of(snapshot: &Snapshot, wall_ms: i64, state_bytes_max: usize) -> Self {
        let record_bytes_max = snapshot.topic(SCHEMAS).map(|topic| topic.config.max_message_bytes as usize);
        // A recovery may have lost the highest ids, so the cluster then counts as another one that has a copy.
        let (id, recoveries) =
            (snapshot.cluster_id.clone().unwrap_or_default(), snapshot.registry.recoveries());
        let id = if recoveries == 0 { id } else { format!("{id}/{recoveries}").into() };
        Self {
            has_copied_topics: recoveries > 0 || snapshot.has_mirrors || !snapshot.store.restored.is_empty(),
            record_bytes_max: record_bytes_max.unwrap_or(RECORD_BYTES_DEFAULT),
            state_bytes_max,
            ..Self::new(id, wall_ms)
        }
    }
}

/// The result of a request that succeeds.
#[derive(Debug)]
#[non_exhaustive]
pub struct Plan {
    /// The body of the response.
    pub body: String,
    /// The change that must be committed first.
    pub change: Option<Change>,
}

/// A change of the registry.
#[derive(Debug)]
#[non_exhaustive]
pub struct Change {
    /// A batch for `_schemas`. It must be appended at its base offset, or not at all.
    pub batch: BytesMut,
    /// The line for the audit log.
    pub summary: String,
}

impl From<String> for Plan {
    fn from(body: String) -> Self {
        Self { body, change: None }
    }
}

impl From<Value> for Plan {
    fn from(body: Value) -> Self {
        body.to_string().into()
    }
}

struct Api<'a> {
    state: &'a State,
    request: &'a Request<'a>,
    permissions: &'a dyn Permissions,
    cluster: &'a Cluster,
}

/// Handles a request.
pub fn plan(
    state: &State,
    request: &Request<'_>,
    permissions: &dyn Permissions,
    cluster: &Cluster,
) -> Result<Plan> {
    let api = Api { state, request, permissions, cluster };
    match (request.method, &request.segments()[..]) {
        (_, ["subjects", "", ..] | ["compatibility", "subjects", "", ..] | ["config" | "mode", ""]) => {
            Err(Code::InvalidSubject.error("The subject is empty"))
        }
        ("GET" | "POST", []) => Ok(json!({}).into()),
        ("GET", ["contexts"]) => api.list(["."].into_iter(), |name| name.into()),
        ("GET", ["v1", "metadata", "id"]) => {
            let clusters =
                json!({ "kafka-cluster": &*cluster.id, "schema-registry-cluster": "schema-registry" });
            Ok(json!({ "id": &*cluster.id, "scope": { "path": [], "clusters": clusters } }).into())
        }
        ("GET", ["v1", "metadata", "version"]) => Ok(json!({ "version": env!("CARGO_PKG_VERSION") }).into()),
        ("GET", ["schemas"]) => api.all_schemas(),
        ("GET", ["schemas", "types"]) => api.list(Format::ALL.iter(), |format| format.name().into()),
        ("GET", ["schemas", "ids" | "guids", _, view @ ..]) => api.schema_by_id(view),
        ("GET", ["subjects"]) => api.subjects(),
        ("GET", ["subjects", subject, "versions"]) => api.version_numbers(subject),
        ("GET", ["subjects", subject, "versions", version, view @ ..]) => api.version(subject, version, view),
        ("GET", ["subjects", subject, "metadata"]) => api.latest_with_metadata(subject),
        ("POST", ["subjects", subject]) => api.look_up(subject),
        ("POST", ["subjects", subject, "versions"]) => api.register(subject),
        ("POST", ["compatibility", "subjects", subject, "versions"]) => api.compatibility(subject, None),
        ("POST", ["compatibility", "subjects", subject, "versions", version]) => {
            api.compatibility(subject, Some(version))
        }
        ("DELETE", ["subjects", subject]) => api.delete_subject(subject),
        ("DELETE", ["subjects", subject, "versions", version]) => api.delete_version(subject, version),
        (_, ["config"]) => api.setting(SettingKind::Config, GLOBAL),
        (_, ["config", subject]) => api.setting(SettingKind::Config, subject),
        (_, ["mode"]) => api.setting(SettingKind::Mode, GLOBAL),
        (_, ["mode", subject]) => api.setting(SettingKind::Mode, subject),
        (
            _,
            []
            | ["schemas" | "subjects"]
            | ["subjects", _]
            | ["subjects", _, "versions", ..]
            | ["schemas", "ids", _],
        ) => Err(api.method_not_allowed()),
        (_, ["contexts", _, ..]) => Err(Code::PathNotFound.error("Schema contexts are not supported")),
        _ => Err(path_not_found()),
    }
}

fn path_not_found() -> ApiError {
    Code::PathNotFound.error("HTTP 404 Not Found")
}

fn subject_not_found(subject: &str) -> ApiError {
    Code::SubjectNotFound.error(format!("Subject '{subject}' not found."))
}

/// Parses a version number. `None` is the latest version.
fn parse_version(text: &str) -> Result<Option<i32>> {
    match text.trim().parse() {
        Ok(number @ 1..) => Ok(Some(number)),
        Ok(-1) => Ok(None),
        _ if text.trim().eq_ignore_ascii_case("latest") => Ok(None),
        _ => Err(Code::InvalidVersion.error(format!(
            "The specified version '{text}' is not a valid version id. Allowed values are between [1, 2^31-1] and the \
             string \"latest\""
        ))),
    }
}

fn check_subject(subject: &str) -> Result<()> {
    let reason = match subject {
        "__GLOBAL" | "__EMPTY" | "*" | "." | ".." => "the name is reserved".to_owned(),
        _ if !context_of(subject).is_empty() => {
            "subjects in contexts cannot be created or changed".to_owned()
        }
        _ if subject.contains(char::is_control) => "it contains a control character".to_owned(),
        _ if subject.len() > SUBJECT_BYTES_MAX => format!("it is longer than {SUBJECT_BYTES_MAX} bytes"),
        _ => return Ok(()),
    };
    Err(Code::InvalidSubject.error(format!("The subject '{subject:.200}' is not valid: {reason}")))
}

impl<'a> Api<'a> {
    fn method_not_allowed(&self) -> ApiError {
        Code::MethodNotAllowed.error(format!("This path does not accept {}", self.request.method))
    }

    /// Checks a permission on a subject's topic, or on the cluster for [`GLOBAL`].
    fn authorize(&self, operation: Operation, subject: &str) -> Result<()> {
        let topic = (subject != GLOBAL).then(|| topic_of(subject));
        if self.permissions.allows(operation, topic) {
            return Ok(());
        }
        let resource = topic.map_or("the cluster".to_owned(), |topic| format!("the topic '{topic}'"));
        Err(Code::Forbidden
            .error(format!("This request needs the permission {} on {resource}", operation.name())))
    }

    /// Authorizes reading one version. A consumer must also be able to read the references of its schemas.
    fn authorize_version(&self, subject: &str, number: Option<i32>) -> Result<()> {
        let version = number.and_then(|number| self.state.version(subject, number));
        let is_referenced =
            |version| self.state.referrers(version).any(|id| self.state.is_readable(id, self.permissions));
        match !self.permissions.sees_subject(subject) && version.is_some_and(is_referenced) {
            true => Ok(()),
            false => self.authorize(Operation::Describe, subject),
        }
    }

    /// Returns the versions of a subject that has any.
    fn versions(&self, subject: &str, includes_deleted: bool) -> Result<Vec<&'a Version>> {
        let versions: Vec<_> =
            self.state.versions(subject).filter(|one| includes_deleted || !one.is_deleted).collect();
        if versions.is_empty() { Err(subject_not_found(subject)) } else { Ok(versions) }
    }

    fn find_version(
        &self,
        subject: &str,
        number: Option<i32>,
        includes_deleted: bool,
    ) -> Result<&'a Version> {
        let mut versions = self.versions(subject, includes_deleted)?.into_iter();
        let found = versions.rfind(|version| number.is_none_or(|number| version.number == number));
        found.ok_or_else(|| {
            Code::VersionNotFound.error(format!("Version {} not found.", number.unwrap_or(-1)))
        })
    }

    fn check_not_read_only(&self, subject: &str) -> Result<()> {
        if self.state.mode(subject).starts_with("READONLY") {
            let owner =
                if subject == GLOBAL { "The registry".to_owned() } else { format!("Subject {subject}") };
            return Err(Code::NotPermitted.error(format!("{owner} is in read-only mode")));
        }
        Ok(())
    }

    fn check_writable(&self, subject: &str) -> Result<()> {
        if !context_of(subject).is_empty() {
            return check_subject(subject);
        }
        match self.state.effective(SettingKind::Config, subject, |config| config.unsupported) {
            Some(name) => Err(Code::NotPermitted.error(format!(
                "The subject is read-only, because its config or the global one has '{name}', which is not supported. \
                 Delete that config to go on without it"
            ))),
            None => self.check_not_read_only(subject),
        }
    }

    fn check_capacity(&self) -> Result<()> {
        if self.state.bytes >= self.cluster.state_bytes_max {
            return Err(Code::TooLarge.error(format!(
                "The registry has reached its limit of {} MiB. Delete schemas permanently, or raise the setting memory \
                 on every node",
                self.cluster.state_bytes_max >> 20
            )));
        }
        Ok(())
    }

    fn change(&self, body: &Value, records: &[Record], summary: String) -> Result<Plan> {
        let mut builder = BatchBuilder::new().base_offset(KafkaOffset(self.state.offset));
        for (key, value) in records {
            builder.push(self.cluster.wall_ms, Some(key), value.as_deref().map(str::as_bytes));
        }
        let batch = builder.build().map_err(|error| Code::Storage.error(error.to_string()))?;
        Ok(Plan { body: body.to_string(), change: Some(Change { batch, summary }) })
    }
}
