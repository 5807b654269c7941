//! Plans the creation, renewal and expiry of delegation tokens.
//!
//! Timestamps come from the node that received the client's request. An expired token remains stored until
//! the next token is created, but cannot be used to authenticate.

use chronik_security::sasl::delegation::Token;
use kafka_protocol::error::ResponseError;

use super::{Controller, EntryError, Plan, PlanContext};
use crate::command::Command;
use crate::security::TokenChange;

/// Maximum number of tokens in a cluster. Every node keeps all of them in memory.
const TOKENS_MAX: usize = 20_000;
/// Maximum number of tokens requested by one user. Creating a token needs no permission, so one user must not
/// be able to exhaust the cluster limit.
const TOKENS_OF_USER_MAX: usize = 2_000;

impl Controller {
    /// Plans CreateDelegationToken, RenewDelegationToken and ExpireDelegationToken.
    pub fn plan_token(
        &mut self,
        change: &TokenChange,
        context: &PlanContext<'_>,
    ) -> Plan<Result<(), EntryError>> {
        if self.is_retry(context) {
            return self.finish(Vec::new(), Ok(()), Vec::new());
        }
        match self.require_security_feature().and_then(|()| self.validate_token_change(change)) {
            Ok(command) => self.finish_request(vec![command], Ok(()), Vec::new(), context.request),
            Err(rejection) => self.finish(Vec::new(), Err(rejection), Vec::new()),
        }
    }

    fn validate_token_change(&self, change: &TokenChange) -> Result<Command, EntryError> {
        let (fingerprint, user, now_ms, lifetime_ms) = match change {
            TokenChange::Issue { token } => return self.validate_new_token(token),
            TokenChange::End { fingerprint, user, now_ms, after_ms: lifetime_ms } => {
                (fingerprint, user, *now_ms, *lifetime_ms)
            }
        };
        let rejection = |code: ResponseError| EntryError::new(code, code.to_string());
        let token = self.speculative.security().token_by_fingerprint(fingerprint);
        let mut token = token.cloned().ok_or_else(|| rejection(ResponseError::DelegationTokenNotFound))?;
        if !token.grant.is_renewable_by(user) {
            return Err(rejection(ResponseError::DelegationTokenOwnerMismatch));
        }
        let Some(lifetime_ms) = lifetime_ms else {
            return Ok(Command::ChangeTokens { removed: vec![token.id], stored: None });
        };
        if token.grant.expires_at_ms < now_ms {
            return Err(rejection(ResponseError::DelegationTokenExpired));
        }
        token.grant.expires_at_ms = now_ms.saturating_add(lifetime_ms).min(token.grant.expires_at_ms_max);
        Ok(Command::ChangeTokens { removed: Vec::new(), stored: Some(Box::new(token)) })
    }

    fn validate_new_token(&self, new_token: &Token) -> Result<Command, EntryError> {
        let all = self.speculative.security().tokens.values();
        let (expired, unexpired): (Vec<_>, Vec<_>) =
            all.partition(|token| token.grant.expires_at_ms < new_token.grant.issued_at_ms);
        let requester_token_count =
            unexpired.iter().filter(|token| token.grant.requester == new_token.grant.requester).count();
        if unexpired.len() >= TOKENS_MAX || requester_token_count >= TOKENS_OF_USER_MAX {
            let reason = format!(
                "the limit of {TOKENS_MAX} tokens per cluster or {TOKENS_OF_USER_MAX} per requesting \
                     user has been reached"
            );
            return Err(EntryError::new(ResponseError::PolicyViolation, reason));
        }
        let removed = expired.into_iter().map(|token| token.id.clone()).collect();
        Ok(Command::ChangeTokens { removed, stored: Some(Box::new(new_token.clone())) })
    }
}
