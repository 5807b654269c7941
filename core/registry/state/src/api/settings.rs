//! `/config` and `/mode`, for one subject or for all.

use chronik_security::acl::Operation;
use serde_json::{Map, Value, json};

use super::{Api, Plan, check_subject, subject_not_found};
use crate::error::{Code, Result};
use crate::record::{tombstones, unsupported_config};
use crate::state::{GLOBAL, SettingKind};

/// Returns an object with the fields that are set.
fn setting_json(field: &str, name: Option<&str>, normalize: Option<bool>) -> Value {
    let fields = [(field, json!(name)), ("normalize", json!(normalize))];
    fields.into_iter().filter(|(_, value)| !value.is_null()).collect()
}

fn summary(kind: SettingKind, subject: &str, change: &str) -> String {
    let owner =
        if subject == GLOBAL { "the schema registry".to_owned() } else { format!("subject {subject}") };
    format!("{} of {owner} {change}", if kind == SettingKind::Config { "config" } else { "mode" })
}

impl Api<'_> {
    pub(super) fn setting(&self, kind: SettingKind, subject: &str) -> Result<Plan> {
        let alter = if subject == GLOBAL { Operation::Alter } else { Operation::AlterConfigs };
        match self.request.method {
            // Every serializer may need the global settings.
            "GET" if subject == GLOBAL => Ok(self.effective_json(kind, subject).into()),
            "GET" => {
                self.authorize(Operation::Describe, subject).and_then(|()| self.get_setting(kind, subject))
            }
            "PUT" => self.authorize(alter, subject).and_then(|()| self.put_setting(kind, subject)),
            "DELETE" => self.authorize(alter, subject).and_then(|()| self.delete_setting(kind, subject)),
            _ => Err(self.method_not_allowed()),
        }
    }

    fn effective_json(&self, kind: SettingKind, subject: &str) -> Value {
        let name =
            if kind == SettingKind::Config { self.state.level(subject) } else { self.state.mode(subject) };
        setting_json(
            kind.field(),
            Some(name),
            self.state.effective(kind, subject, |setting| setting.normalize),
        )
    }

    fn get_setting(&self, kind: SettingKind, subject: &str) -> Result<Plan> {
        if self.state.setting(kind, subject).is_some() || self.request.flag("defaultToGlobal") {
            return Ok(self.effective_json(kind, subject).into());
        }
        let (code, what) = match kind {
            SettingKind::Config => (Code::NoSubjectConfig, "compatibility"),
            SettingKind::Mode => (Code::NoSubjectMode, "mode"),
        };
        Err(code.error(format!("Subject '{subject}' does not have subject-level {what} configured")))
    }

    fn put_setting(&self, kind: SettingKind, subject: &str) -> Result<Plan> {
        let (field, what, code) = match kind {
            SettingKind::Config => ("compatibility", "compatibility level", Code::InvalidLevel),
            SettingKind::Mode => ("mode", "mode", Code::InvalidMode),
        };
        check_subject(subject)?;
        let body = Value::Object(self.request.json::<Map<_, _>>(code)?);
        if let Some(name) = unsupported_config(&body) {
            return Err(Code::NotPermitted.error(format!("The config '{name}' is not supported")));
        }
        let requested = [&body[field], &body[kind.field()]].into_iter().find(|value| !value.is_null());
        let name = requested.and_then(|value| kind.parse_name(value));
        let normalize = body["normalize"].as_bool().filter(|_| kind == SettingKind::Config);
        if name.is_none() && (requested.is_some() || normalize.is_none()) {
            return Err(
                code.error(format!("Invalid {what}. \"{field}\" must be one of {}", kind.names().join(", ")))
            );
        }
        match kind {
            SettingKind::Config => self.check_writable(subject)?,
            SettingKind::Mode if name == Some("IMPORT") => self.check_import(subject)?,
            SettingKind::Mode => {}
        }
        let current = self.state.setting(kind, subject);
        if current.is_none() && subject != GLOBAL {
            self.check_capacity()?;
        }
        let current = current.cloned().unwrap_or_default();
        let mut value = setting_json(kind.field(), name.or(current.name), normalize.or(current.normalize));
        let summary = summary(kind, subject, &format!("set to {value}"));
        if subject != GLOBAL {
            value["subject"] = subject.into();
        }
        self.change(
            &setting_json(field, name, normalize),
            &[(kind.key(subject), Some(value.to_string()))],
            summary,
        )
    }

    fn check_import(&self, subject: &str) -> Result<()> {
        self.authorize(Operation::Alter, GLOBAL)?;
        let mut versions =
            self.state.with_prefix(subject).filter(|one| subject == GLOBAL || *one.subject == *subject);
        if self.state.mode(subject) != "IMPORT"
            && !self.request.flag("force")
            && versions.any(|one| !one.is_deleted)
        {
            return Err(Code::NotPermitted
                .error("Cannot import since found existing subjects. Set force=true to import anyway"));
        }
        Ok(())
    }

    fn delete_setting(&self, kind: SettingKind, subject: &str) -> Result<Plan> {
        let previous = self.effective_json(kind, subject);
        let Some(setting) = self.state.setting(kind, subject) else {
            return if subject == GLOBAL { Ok(previous.into()) } else { Err(subject_not_found(subject)) };
        };
        if kind == SettingKind::Config {
            self.check_not_read_only(subject)?;
        }
        let records: Vec<_> = tombstones(kind.key(subject), &setting.other_keys).collect();
        self.change(&previous, &records, summary(kind, subject, "deleted"))
    }
}
