//! CreateDelegationToken, RenewDelegationToken, ExpireDelegationToken and DescribeDelegationToken.
//!
//! Runs on the connection's shard. DescribeDelegationToken reads the metadata snapshot; changes go to the
//! active controller. Authorization happens here, because it depends on the token's owner.
//!
//! Invariants: anonymous clients, and clients that authenticated with a delegation token, cannot create,
//! renew, expire or describe tokens. The HMAC in a request is never forwarded to the controller.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use chronik_net::codec::messages::describe_delegation_token_response::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use chronik_net::codec::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenResponse, RenewDelegationTokenResponse,
};
use chronik_net::codec::{Request, Response, StrBytes};
use chronik_net::rt::clock;
use chronik_security::acl::{Operation, ResourceType, check_principal};
use chronik_security::principal::{Principal, USER};
use chronik_security::sasl::delegation::{Secret, Token, TokenInformation, fingerprint};
use kafka_protocol::ResponseError;

use crate::handlers::cluster::metadata_changes::{ALTER_TIMEOUT_MS, send_to_controller};
use crate::handlers::context::HandlerContext;
use crate::metadata::security::TokenChange;
use crate::security::access::Access;
use crate::security::identity::Identity;
use crate::shard::controller::{ControllerReply, ControllerRequest};

/// Maximum number of renewers per token. Every node keeps them in memory.
const RENEWERS_MAX: usize = 32;
/// First version whose responses include the token requester.
const TOKEN_REQUESTER_MIN_VERSION: i16 = 3;

/// The client that sent a delegation token request.
pub(crate) struct Requester<'a> {
    /// Handler context of the connection's shard.
    pub context: &'a Rc<HandlerContext>,
    /// The client's permissions.
    pub access: &'a Access,
    /// The client's identity.
    pub identity: Arc<Identity>,
    /// The client's IP address.
    pub client_ip: IpAddr,
    /// API version of the request.
    pub version: i16,
}

impl Requester<'_> {
    /// Handles the four delegation token APIs. Returns `None` for any other request.
    pub(crate) async fn handle(&self, request: Request) -> Option<Response> {
        let to_response_fields = |expiry: Result<u64, ResponseError>| match expiry {
            Ok(expiry_ms) => (0, to_wire_timestamp(expiry_ms)),
            Err(code) => (code.code(), -1),
        };
        Some(match request {
            Request::CreateDelegationToken(request) => {
                Response::CreateDelegationToken(self.create(&request).await.unwrap_or_else(|code| {
                    CreateDelegationTokenResponse::default().with_error_code(code.code())
                }))
            }
            Request::RenewDelegationToken(request) => {
                let max_ms = self.context.router.snapshot().config.delegation_token_expiry_time_ms;
                let after_ms = cap_duration_ms(request.renew_period_ms, max_ms);
                let (code, expiry_ms) =
                    to_response_fields(self.set_expiry(&request.hmac, Some(after_ms)).await);
                let response = RenewDelegationTokenResponse::default().with_error_code(code);
                Response::RenewDelegationToken(response.with_expiry_timestamp_ms(expiry_ms))
            }
            Request::ExpireDelegationToken(request) => {
                let after_ms = u64::try_from(request.expiry_time_period_ms).ok();
                let (code, expiry_ms) = to_response_fields(self.set_expiry(&request.hmac, after_ms).await);
                let response = ExpireDelegationTokenResponse::default().with_error_code(code);
                Response::ExpireDelegationToken(response.with_expiry_timestamp_ms(expiry_ms))
            }
            Request::DescribeDelegationToken(request) => {
                let response = DescribeDelegationTokenResponse::default();
                Response::DescribeDelegationToken(match self.secret() {
                    Ok(secret) => response.with_tokens(self.describe(secret, &request)),
                    Err(code) => response.with_error_code(code.code()),
                })
            }
            _ => return None,
        })
    }

    /// Returns the node's token secret if this client may use the delegation token APIs.
    fn secret(&self) -> Result<&Secret, ResponseError> {
        if self.identity.token.is_some() || self.identity.principal == Principal::anonymous() {
            return Err(ResponseError::DelegationTokenRequestNotAllowed);
        }
        self.context.security.token_secret.as_ref().ok_or(ResponseError::DelegationTokenAuthDisabled)
    }

    async fn create(
        &self,
        request: &CreateDelegationTokenRequest,
    ) -> Result<CreateDelegationTokenResponse, ResponseError> {
        let (secret, grant) = (self.secret()?, self.build_grant(request)?);
        let thread =
            self.context.password_thread.as_ref().ok_or(ResponseError::DelegationTokenAuthDisabled)?;
        let issuer = secret.clone();
        let token = thread
            .run(self.client_ip, move || issuer.issue(grant))
            .await
            .ok_or(ResponseError::RequestTimedOut)?;
        self.submit_change(TokenChange::Issue { token: Box::new(token.clone()) }).await?;
        self.audit(&format_args!("delegation token created: {:?} for {:?}", token.id, token.grant.owner));
        let row = self.described_token(&token, secret.hmac(&token).unwrap_or_default());
        Ok(CreateDelegationTokenResponse::default()
            .with_principal_type(row.principal_type)
            .with_principal_name(row.principal_name)
            .with_token_requester_principal_type(row.token_requester_principal_type)
            .with_token_requester_principal_name(row.token_requester_principal_name)
            .with_issue_timestamp_ms(row.issue_timestamp)
            .with_expiry_timestamp_ms(row.expiry_timestamp)
            .with_max_timestamp_ms(row.max_timestamp)
            .with_token_id(row.token_id)
            .with_hmac(row.hmac))
    }

    fn build_grant(&self, request: &CreateDelegationTokenRequest) -> Result<TokenInformation, ResponseError> {
        let requester = self.identity.principal.name().to_owned();
        let owner = match request.owner_principal_name.as_deref() {
            None | Some("") => requester.clone(),
            Some(name) => user(request.owner_principal_type.as_deref().unwrap_or_default(), name)?,
        };
        let resource = Principal::user(&owner).to_string();
        if owner != requester
            && !self.access.is_authorized(Operation::CreateTokens, ResourceType::User, &resource)
        {
            return Err(ResponseError::DelegationTokenAuthorizationFailed);
        }
        if request.renewers.len() > RENEWERS_MAX {
            return Err(ResponseError::InvalidRequest);
        }
        let renewers = request.renewers.iter().map(|one| user(&one.principal_type, &one.principal_name));
        let (snapshot, now_ms) = (self.context.router.snapshot(), clock::wall_ms().unsigned_abs());
        let lifetime_ms =
            cap_duration_ms(request.max_lifetime_ms, snapshot.config.delegation_token_max_lifetime_ms);
        let initial_expiry_ms =
            lifetime_ms.min(snapshot.config.delegation_token_expiry_time_ms.unsigned_abs());
        Ok(TokenInformation {
            owner,
            requester,
            renewers: renewers.collect::<Result<_, _>>()?,
            issued_at_ms: now_ms,
            expires_at_ms: now_ms + initial_expiry_ms,
            expires_at_ms_max: now_ms + lifetime_ms,
        })
    }

    /// Sets a token to expire after `after_ms`, or immediately for `None`. Returns the new expiry time.
    async fn set_expiry(&self, hmac: &[u8], after_ms: Option<u64>) -> Result<u64, ResponseError> {
        self.secret()?;
        let (fingerprint, now_ms) = (fingerprint(hmac), clock::wall_ms().unsigned_abs());
        let lookup_token =
            || self.context.router.snapshot().security.token_by_fingerprint(&fingerprint).cloned();
        let (before, user) = (lookup_token(), self.identity.principal.name().to_owned());
        self.submit_change(TokenChange::End { fingerprint: fingerprint.clone(), user, now_ms, after_ms })
            .await?;
        let after = lookup_token();
        let expiry_ms = after.as_ref().map_or(now_ms, |token| token.grant.expires_at_ms);
        let id = after.or(before).map(|token| token.id).unwrap_or_default();
        self.audit(&format_args!(
            "delegation token expires in {} ms: {id:?}",
            expiry_ms.saturating_sub(now_ms)
        ));
        Ok(expiry_ms)
    }

    async fn submit_change(&self, change: TokenChange) -> Result<(), ResponseError> {
        match send_to_controller(self.context, ControllerRequest::AlterToken(change), ALTER_TIMEOUT_MS).await
        {
            ControllerReply::Done => Ok(()),
            ControllerReply::Refused(code, reason) => {
                // The responses have no field for the reason, so log it.
                if self.context.security.audit.try_acquire_log_permit(&self.identity.principal) {
                    self.audit(&format_args!("delegation token not changed: {reason}"));
                }
                Err(code)
            }
            _ => Err(ResponseError::NotController),
        }
    }

    fn audit(&self, action: &dyn std::fmt::Display) {
        self.context.security.audit.log_change(&self.identity.principal, self.client_ip, action);
    }

    fn describe(
        &self,
        secret: &Secret,
        request: &DescribeDelegationTokenRequest,
    ) -> Vec<DescribedDelegationToken> {
        let (snapshot, now_ms) = (self.context.router.snapshot(), clock::wall_ms().unsigned_abs());
        let requested_owners: Option<std::collections::BTreeSet<&str>> =
            request.owners.as_ref().map(|owners| {
                let users = owners.iter().filter(|one| &*one.principal_type == USER);
                users.map(|one| &*one.principal_name).collect()
            });
        let is_requested = |grant: &TokenInformation| {
            let mut users = [&grant.owner, &grant.requester].into_iter().chain(&grant.renewers);
            requested_owners
                .as_ref()
                .is_none_or(|requested_owners| users.any(|user| requested_owners.contains(user.as_str())))
        };
        // Apply the ACLs even if the node is configured only to log denials, because the response contains
        // the HMACs, which are the tokens' passwords.
        let is_visible = |token: &Token| {
            let owner = Principal::user(&token.grant.owner).to_string();
            token.grant.is_visible_to(self.identity.principal.name())
                || self.access.has_permission(Operation::Describe, ResourceType::DelegationToken, &token.id)
                || self.access.has_permission(Operation::DescribeTokens, ResourceType::User, &owner)
        };
        let unexpired = snapshot.security.tokens.values().filter(|token| token.grant.expires_at_ms >= now_ms);
        unexpired
            .filter(|token| is_requested(&token.grant) && is_visible(token))
            .filter_map(|token| Some(self.described_token(token, secret.hmac(token)?)))
            .collect()
    }

    fn described_token(&self, token: &Token, hmac: Vec<u8>) -> DescribedDelegationToken {
        let text = |text: &str| StrBytes::from_string(text.to_owned());
        let renewer = |name: &String| {
            DescribedDelegationTokenRenewer::default()
                .with_principal_type(text(USER))
                .with_principal_name(text(name))
        };
        let grant = &token.grant;
        let mut row = DescribedDelegationToken::default()
            .with_principal_type(text(USER))
            .with_principal_name(text(&grant.owner))
            .with_issue_timestamp(to_wire_timestamp(grant.issued_at_ms))
            .with_expiry_timestamp(to_wire_timestamp(grant.expires_at_ms))
            .with_max_timestamp(to_wire_timestamp(grant.expires_at_ms_max))
            .with_token_id(text(&token.id))
            .with_hmac(hmac.into())
            .with_renewers(grant.renewers.iter().map(renewer).collect());
        if self.version >= TOKEN_REQUESTER_MIN_VERSION {
            row.token_requester_principal_type = text(USER);
            row.token_requester_principal_name = text(&grant.requester);
        }
        row
    }
}

/// Validates a principal of type `User` and returns its name.
fn user(kind: &str, name: &str) -> Result<String, ResponseError> {
    if kind != USER {
        return Err(ResponseError::InvalidPrincipalType);
    }
    check_principal(&Principal::user(name).to_string()).map_err(|_| ResponseError::InvalidRequest)?;
    Ok(name.to_owned())
}

/// Caps a requested duration at `max_ms`. A value that is not positive selects the maximum.
fn cap_duration_ms(requested_ms: i64, max_ms: i64) -> u64 {
    (if requested_ms > 0 { requested_ms.min(max_ms) } else { max_ms }).unsigned_abs()
}

fn to_wire_timestamp(time_ms: u64) -> i64 {
    i64::try_from(time_ms).unwrap_or(i64::MAX)
}
