//! Deletes subjects and versions. A soft delete hides a version and keeps its id readable. A permanent delete must
//! follow a soft one.

use chronik_security::acl::Operation;
use serde_json::json;

use super::{Api, Plan, parse_version};
use crate::error::{Code, Result};
use crate::record::{Record, key, schema_key, schema_record, tombstones};
use crate::state::{SettingKind, Version};

impl Api<'_> {
    pub(super) fn delete_subject(&self, subject: &str) -> Result<Plan> {
        self.authorize(Operation::Delete, subject)?;
        let (all, live) = (self.versions(subject, true)?, self.state.live_versions(subject));
        self.check_writable(subject)?;
        let (deleted, records, how) = match (self.request.flag("permanent"), live.is_empty()) {
            (false, true) => {
                let message =
                    format!("Subject '{subject}' was soft deleted. Set permanent=true to delete permanently");
                return Err(Code::SubjectSoftDeleted.error(message));
            }
            (true, false) => {
                let message =
                    format!("Subject '{subject}' was not deleted first before being permanently deleted");
                return Err(Code::SubjectNotSoftDeleted.error(message));
            }
            (false, false) => {
                // Compaction keeps only this record, so it must also cover the versions of earlier ones.
                let value = json!({ "subject": subject, "version": all.last().map(|last| last.number) });
                (&live, vec![(key("DELETE_SUBJECT", subject), Some(value.to_string()))], "soft-deleted")
            }
            (true, true) => (&all, self.removal(subject, &all), "permanently deleted"),
        };
        deleted.iter().try_for_each(|version| self.check_unreferenced(version, Some(subject)))?;
        self.change(
            &deleted.iter().map(|one| one.number).collect(),
            &records,
            format!("subject {how}: {subject}"),
        )
    }

    pub(super) fn delete_version(&self, subject: &str, version: &str) -> Result<Plan> {
        self.authorize(Operation::Delete, subject)?;
        let (number, is_permanent) = (parse_version(version)?, self.request.flag("permanent"));
        let version = self.find_version(subject, number, is_permanent || number.is_some())?;
        self.check_writable(subject)?;
        self.check_unreferenced(version, None)?;
        let number = version.number;
        let name = format!("Subject '{subject}' Version {number}");
        let (records, how) = match (is_permanent, version.is_deleted) {
            (false, true) => {
                return Err(Code::VersionSoftDeleted
                    .error(format!("{name} was soft deleted. Set permanent=true to delete permanently")));
            }
            (true, false) => {
                return Err(Code::VersionNotSoftDeleted
                    .error(format!("{name} was not deleted first before being permanently deleted")));
            }
            (false, false) => (vec![schema_record(subject, number, &version.schema, true)], "soft-deleted"),
            (true, true) => (self.removal(subject, &[version]), "permanently deleted"),
        };
        self.change(&number.into(), &records, format!("schema {how}: subject {subject}, version {number}"))
    }

    /// Checks that no live schema references a version, apart from those of a subject that is deleted with it.
    fn check_unreferenced(&self, version: &Version, deleted_subject: Option<&str>) -> Result<()> {
        let stays = |one: &Version| !one.is_deleted && Some(&*one.subject) != deleted_subject;
        match self.state.referrers(version).find(|id| self.state.uses(*id).any(stays)) {
            Some(id) => Err(Code::Referenced.error(format!(
                "One or more references exist to version {} of the subject '{}'. Delete the schema with the id {id} first",
                version.number, version.subject
            ))),
            None => Ok(()),
        }
    }

    /// Returns the records that remove versions, and the subject's settings with its last version.
    fn removal(&self, subject: &str, versions: &[&Version]) -> Vec<Record> {
        // The highest id may come from another registry, which did not record it.
        let mut records = vec![self.state.highest.record(0, self.cluster)];
        records.extend(
            versions.iter().flat_map(|one| tombstones(schema_key(subject, one.number), &one.other_keys)),
        );
        if versions.len() == self.state.versions(subject).count() {
            for kind in [SettingKind::Config, SettingKind::Mode] {
                let setting = self.state.setting(kind, subject).into_iter();
                records
                    .extend(setting.flat_map(|setting| tombstones(kind.key(subject), &setting.other_keys)));
            }
            records.push((key("DELETE_SUBJECT", subject), None));
        }
        records
    }
}
