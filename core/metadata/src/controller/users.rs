//! Plans changes to users' credentials and to quotas.
//!
//! Passwords arrive as derived credentials. The node that received the client's request derives them, so that
//! the password data sent by the client never leaves that node.

use std::collections::{BTreeMap, BTreeSet};

use chronik_security::quota::{Entity, QuotaSet};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_client_quotas_request::EntryData;
use kafka_protocol::messages::alter_client_quotas_response::{EntityData, EntryData as EntryResult};
use kafka_protocol::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};
use kafka_protocol::protocol::StrBytes;

use super::{AdminResponse, Controller, EntryError, Plan, PlanContext};
use crate::command::Command;
use crate::security::{CREDENTIALS_MAX, CredentialChange, UserResult};

/// Builds the result of one user's credential changes.
#[must_use]
pub fn result_of(user: &str, outcome: Result<(), EntryError>) -> UserResult {
    let (code, message) = match outcome {
        Ok(()) => (0, None),
        Err(EntryError { code, message }) => (code.code(), Some(message)),
    };
    UserResult { user: user.to_owned(), code, message }
}

impl Controller {
    /// Plans AlterUserScramCredentials.
    pub fn plan_scram_credentials(
        &mut self,
        changes: &[CredentialChange],
        context: &PlanContext<'_>,
    ) -> Plan<Vec<UserResult>> {
        let is_retry = self.is_retry(context);
        let mut by_user: BTreeMap<&str, Vec<&CredentialChange>> = BTreeMap::new();
        for change in changes {
            by_user.entry(&change.key.user).or_default().push(change);
        }
        let (mut commands, mut results) = (Vec::new(), Vec::with_capacity(by_user.len()));
        for (user, changes) in by_user {
            let outcome =
                if is_retry { Ok(()) } else { self.validate_credential_changes(&changes, commands.len()) };
            if outcome.is_ok() && !is_retry {
                let command = |change: &&CredentialChange| Command::SetCredential {
                    key: change.key.clone(),
                    credential: change.credential.clone(),
                };
                commands.extend(changes.iter().map(command));
            }
            results.push(result_of(user, outcome));
        }
        self.finish_request(commands, results, Vec::new(), context.request)
    }

    fn validate_credential_changes(
        &self,
        changes: &[&CredentialChange],
        planned_count: usize,
    ) -> Result<(), EntryError> {
        self.require_security_feature()?;
        let existing_credentials = &self.speculative.security().credentials;
        let mut seen = BTreeSet::new();
        for CredentialChange { key, credential } in changes {
            if !seen.insert(key) {
                let reason = "A user credential cannot be altered twice in the same request";
                return Err(EntryError::new(ResponseError::DuplicateResource, reason));
            }
            if credential.is_none() && !existing_credentials.contains_key(key) {
                let reason = "Attempt to delete a user credential that does not exist";
                return Err(EntryError::new(ResponseError::ResourceNotFound, reason));
            }
        }
        if existing_credentials.len() + planned_count + changes.len() > CREDENTIALS_MAX {
            let reason = format!("The limit of {CREDENTIALS_MAX} credentials has been reached");
            return Err(EntryError::new(ResponseError::PolicyViolation, reason));
        }
        Ok(())
    }

    /// Plans AlterClientQuotas. The changes to one entity are applied atomically.
    pub fn plan_quotas(
        &mut self,
        request: &AlterClientQuotasRequest,
        context: &PlanContext<'_>,
    ) -> Plan<AlterClientQuotasResponse> {
        let is_retry = self.is_retry(context);
        let (mut commands, mut entries) = (Vec::new(), Vec::with_capacity(request.entries.len()));
        let mut seen = BTreeSet::new();
        for entry in &request.entries {
            let command = self.require_security_feature().and_then(|()| {
                let invalid = |reason: String| EntryError::new(ResponseError::InvalidRequest, reason);
                let (entity, changes) = parse_quota_entry(entry).map_err(invalid)?;
                if !seen.insert(entity.clone()) {
                    return Err(invalid("An entity cannot be altered twice in the same request".to_owned()));
                }
                Ok(Command::ChangeQuotas { entity, changes })
            });
            let parts = entry.entity.iter().map(|part| {
                EntityData::default()
                    .with_entity_type(part.entity_type.clone())
                    .with_entity_name(part.entity_name.clone())
            });
            let row = EntryResult::default().with_entity(parts.collect());
            entries.push(match command {
                Ok(command) => {
                    commands.extend((!request.validate_only && !is_retry).then_some(command));
                    row.with_error_message(None)
                }
                Err(EntryError { code, message }) => {
                    row.with_error_code(code.code()).with_error_message(Some(StrBytes::from_string(message)))
                }
            });
        }
        let response = AlterClientQuotasResponse::default().with_entries(entries);
        self.finish_request(commands, response, Vec::new(), context.request)
    }
}

/// Quota changes by Kafka quota name; `None` removes a quota.
type QuotaChanges = Vec<(String, Option<f64>)>;

fn parse_quota_entry(entry: &EntryData) -> Result<(Entity, QuotaChanges), String> {
    let parts = entry.entity.iter().map(|part| (&*part.entity_type, part.entity_name.as_deref()));
    let entity = Entity::from_parts(parts)?;
    let changes: QuotaChanges =
        entry.ops.iter().map(|op| (op.key.to_string(), (!op.remove).then_some(op.value))).collect();
    QuotaSet::check(&entity, &changes)?;
    Ok((entity, changes))
}

impl AdminResponse for Vec<UserResult> {
    fn fail(&mut self, code: ResponseError) {
        for row in self.iter_mut().filter(|row| row.code == 0) {
            (row.code, row.message) = (code.code(), Some(code.to_string()));
        }
    }
}

impl AdminResponse for AlterClientQuotasResponse {
    fn fail(&mut self, code: ResponseError) {
        for row in self.entries.iter_mut().filter(|row| row.error_code == 0) {
            row.error_code = code.code();
            row.error_message = Some(StrBytes::from_string(code.to_string()));
        }
    }
}
