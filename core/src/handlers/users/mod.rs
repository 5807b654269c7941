//! DescribeUserScramCredentials and AlterUserScramCredentials, version 0: user passwords.
//!
//! Runs on the connection's shard. The Describe API reads the metadata snapshot, and omits anything that
//! could help someone authenticate. Changes go to the active controller.
//!
//! Invariant: the salted password in a request is as sensitive as the password, so it is never forwarded. The
//! controller receives only the stored credential that is derived from it.

pub(crate) mod acls;
pub(crate) mod client_quotas;
pub(crate) mod sasl;
pub(crate) mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;

use chronik_net::codec::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use chronik_net::codec::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use chronik_net::codec::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use chronik_net::codec::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
};
use chronik_net::codec::{Request, Response, StrBytes};
use chronik_security::acl::check_principal;
use chronik_security::principal::Principal;
use chronik_security::sasl::{Credential, Mechanism};
use kafka_protocol::ResponseError;

use self::acls::NO_CONTROLLER_MESSAGE;
use super::cluster::metadata_changes::{ALTER_TIMEOUT_MS, send_to_controller};
use super::context::HandlerContext;
use crate::metadata::controller::EntryError;
use crate::metadata::controller::users::result_of;
use crate::metadata::security::{CredentialChange, SecurityState, UserKey, UserResult};
use crate::shard::controller::{ControllerReply, ControllerRequest};

const UNENCRYPTED_REQUEST_MESSAGE: &str = "This request was sent unencrypted, so its passwords may have been intercepted. Choose new passwords \
     and send them over a listener with TLS or from the node's own machine, or set users.set_without_tls";

/// Handles the two SCRAM credential APIs, received on `listener`. Returns `None` for any other request.
pub(crate) async fn handle(
    context: &Rc<HandlerContext>,
    listener: &str,
    client_ip: IpAddr,
    request: Request,
) -> Option<Response> {
    Some(match request {
        Request::DescribeUserScramCredentials(request) => {
            Response::DescribeUserScramCredentials(describe(&context.router.snapshot().security, &request))
        }
        Request::AlterUserScramCredentials(request) => {
            let has_tls = context
                .security
                .listener_security(listener)
                .is_some_and(|listener_security| listener_security.protocol.has_tls());
            let is_safe =
                has_tls || client_ip.to_canonical().is_loopback() || context.security.sets_users_without_tls;
            if !is_safe && !request.upsertions.is_empty() {
                let names = request.upsertions.iter().map(|row| &*row.name);
                let names: BTreeSet<&str> =
                    names.chain(request.deletions.iter().map(|row| &*row.name)).collect();
                let row = |name| {
                    result_of(
                        name,
                        Err(EntryError::new(ResponseError::PolicyViolation, UNENCRYPTED_REQUEST_MESSAGE)),
                    )
                };
                return Some(Response::AlterUserScramCredentials(response(
                    names.into_iter().map(row).collect(),
                )));
            }
            Response::AlterUserScramCredentials(alter(context, &request).await)
        }
        _ => return None,
    })
}

/// Lists the mechanisms and iteration counts of the named users, or of all users if none is named.
fn describe(
    state: &SecurityState,
    request: &DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let mut users: BTreeMap<&str, usize> = BTreeMap::new();
    match request.users.as_ref().filter(|users| !users.is_empty()) {
        Some(named) => named.iter().for_each(|user| *users.entry(&user.name).or_default() += 1),
        None => users.extend(state.credentials.keys().map(|key| (key.user.as_str(), 1))),
    }
    let rows = users.into_iter().map(|(user, count)| {
        let row =
            DescribeUserScramCredentialsResult::default().with_user(text(user)).with_error_message(None);
        let reject = |code: ResponseError, reason: &str| {
            row.clone()
                .with_error_code(code.code())
                .with_error_message(Some(text(&format!("{reason}{user}"))))
        };
        let credential_infos = Mechanism::ALL.into_iter().filter_map(|mechanism| {
            let iterations = state.credential(user, mechanism)?.iterations;
            let info = CredentialInfo::default().with_mechanism(mechanism.code()?);
            Some(info.with_iterations(i32::try_from(iterations).unwrap_or(i32::MAX)))
        });
        let credential_infos: Vec<CredentialInfo> = credential_infos.collect();
        if count > 1 {
            let reason = "Cannot describe SCRAM credentials for the same user twice in a single request: ";
            reject(ResponseError::DuplicateResource, reason)
        } else if credential_infos.is_empty() {
            let reason = "Attempt to describe a user credential that does not exist: ";
            reject(ResponseError::ResourceNotFound, reason)
        } else {
            row.with_credential_infos(credential_infos)
        }
    });
    DescribeUserScramCredentialsResponse::default().with_error_message(None).with_results(rows.collect())
}

async fn alter(
    context: &Rc<HandlerContext>,
    request: &AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let (changes, mut results) = validate_changes(request);
    if !changes.is_empty() {
        let users: BTreeSet<String> = changes.iter().map(|change| change.key.user.clone()).collect();
        let reject = |code: ResponseError, reason: &str| {
            let row = |user: &String| result_of(user, Err(EntryError::new(code, reason)));
            users.iter().map(row).collect::<Vec<_>>()
        };
        results.extend(
            match send_to_controller(context, ControllerRequest::AlterPasswords(changes), ALTER_TIMEOUT_MS)
                .await
            {
                ControllerReply::AlterPasswords(results) => results,
                ControllerReply::Refused(code, reason) => reject(code, &reason),
                _ => reject(ResponseError::NotController, NO_CONTROLLER_MESSAGE),
            },
        );
    }
    response(results)
}

/// Splits a request into valid changes and error results. If any change for a user is invalid, all changes
/// for that user are rejected.
fn validate_changes(request: &AlterUserScramCredentialsRequest) -> (Vec<CredentialChange>, Vec<UserResult>) {
    let deletions =
        request.deletions.iter().map(|row| (&row.name, key(&row.name, row.mechanism).map(|key| (key, None))));
    let upsertions = request.upsertions.iter().map(|row| {
        let change = key(&row.name, row.mechanism).and_then(|key| {
            let credential = credential(key.mechanism, row)?;
            Ok((key, Some(credential)))
        });
        (&row.name, change)
    });
    let (mut changes, mut rejected) = (Vec::new(), BTreeMap::new());
    for (user, change) in deletions.chain(upsertions) {
        match change {
            Ok((key, credential)) => changes.push(CredentialChange { key, credential }),
            // Report only the user's first error.
            Err(reason) => _ = rejected.entry(user.as_str()).or_insert(reason),
        }
    }
    changes.retain(|change| !rejected.contains_key(change.key.user.as_str()));
    let results = rejected.into_iter().map(|(user, reason)| result_of(user, Err(reason)));
    (changes, results.collect())
}

fn key(user: &StrBytes, mechanism: i8) -> Result<UserKey, EntryError> {
    if user.is_empty() {
        return Err(EntryError::new(ResponseError::UnacceptableCredential, "Username must not be empty"));
    }
    // Unlike Kafka, reject a user name that could not appear in an ACL.
    check_principal(&Principal::user(user).to_string())
        .map_err(|reason| EntryError::new(ResponseError::UnacceptableCredential, reason))?;
    let known = Mechanism::ALL.into_iter().find(|known| known.code() == Some(mechanism));
    let unknown = || EntryError::new(ResponseError::UnsupportedSaslMechanism, "Unknown SCRAM mechanism");
    Ok(UserKey { user: user.to_string(), mechanism: known.ok_or_else(unknown)? })
}

fn credential(mechanism: Mechanism, row: &ScramCredentialUpsertion) -> Result<Credential, EntryError> {
    // A negative count is rejected as too few iterations.
    let iterations = u32::try_from(row.iterations).unwrap_or(0);
    Credential::from_salted_password(mechanism, row.salt.to_vec(), iterations, &row.salted_password)
        .map(Credential::with_decoy_secret)
        .map_err(|error| EntryError::new(ResponseError::UnacceptableCredential, error.to_string()))
}

fn response(results: Vec<UserResult>) -> AlterUserScramCredentialsResponse {
    let row = |UserResult { user, code, message }: UserResult| {
        AlterUserScramCredentialsResult::default()
            .with_user(StrBytes::from_string(user))
            .with_error_code(code)
            .with_error_message(message.map(StrBytes::from_string))
    };
    AlterUserScramCredentialsResponse::default().with_results(results.into_iter().map(row).collect())
}

/// Builds an AlterUserScramCredentials response in which every user has the given error.
pub(super) fn rejected(
    request: &AlterUserScramCredentialsRequest,
    code: ResponseError,
    reason: &str,
) -> AlterUserScramCredentialsResponse {
    let deleted = request.deletions.iter().map(|row| row.name.as_str());
    let users: BTreeSet<&str> =
        deleted.chain(request.upsertions.iter().map(|row| row.name.as_str())).collect();
    let row = |user| result_of(user, Err(EntryError::new(code, reason)));
    response(users.into_iter().map(row).collect())
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

#[cfg(test)]
mod tests {
    use chronik_net::codec::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
    use chronik_net::codec::messages::describe_user_scram_credentials_request::UserName;

    use super::*;

    fn upsertion(user: &str, mechanism: i8, iterations: i32) -> ScramCredentialUpsertion {
        let key_bytes = if mechanism == 1 { 32 } else { 64 };
        ScramCredentialUpsertion::default()
            .with_name(text(user))
            .with_mechanism(mechanism)
            .with_iterations(iterations)
            .with_salt(b"salt".as_slice().into())
            .with_salted_password(vec![7; key_bytes].into())
    }

    fn deletion(user: &str, mechanism: i8) -> ScramCredentialDeletion {
        ScramCredentialDeletion::default().with_name(text(user)).with_mechanism(mechanism)
    }

    fn validated_rows(
        deletions: Vec<ScramCredentialDeletion>,
        upsertions: Vec<ScramCredentialUpsertion>,
    ) -> (Vec<String>, Vec<(String, i16)>) {
        let request =
            AlterUserScramCredentialsRequest::default().with_deletions(deletions).with_upsertions(upsertions);
        let (changes, rejected) = validate_changes(&request);
        let changes = changes.into_iter().map(|change| {
            let sign = if change.credential.is_some() { '+' } else { '-' };
            format!("{sign}{} {}", change.key.user, change.key.mechanism.name())
        });
        (changes.collect(), rejected.into_iter().map(|row| (row.user, row.code)).collect())
    }

    /// The error codes and their precedence are Kafka's (`ScramControlManager`).
    #[test]
    fn invalid_change_for_one_user_does_not_block_other_users() {
        let (changes, rejected) = validated_rows(
            vec![deletion("a", 1), deletion("b", 3), deletion("", 1)],
            vec![
                upsertion("a", 2, 4096),
                upsertion("b", 1, 4096),
                upsertion("c", 1, 4095),
                upsertion("d", 0, 0),
                upsertion("e", 1, 16_385),
            ],
        );
        assert_eq!(changes, ["-a SCRAM-SHA-256", "+a SCRAM-SHA-512"]);
        let code = |user: &str, code| (user.to_owned(), code);
        assert_eq!(rejected, [code("", 93), code("b", 33), code("c", 93), code("d", 33), code("e", 93)]);
        assert_eq!(validated_rows(vec![], vec![upsertion("a\nb", 1, 4096)]).1, [code("a\nb", 93)]);
        assert_eq!(validated_rows(vec![], vec![upsertion("a", 1, -1)]).1, [code("a", 93)]);
    }

    #[test]
    fn forwarded_change_does_not_contain_the_salted_password() {
        let request =
            AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion("a", 1, 4096)]);
        let (changes, _) = validate_changes(&request);
        let forwarded = serde_json::to_string(&changes).unwrap();
        let stored =
            Credential::from_salted_password(Mechanism::ScramSha256, b"salt".to_vec(), 4096, &[7; 32]);
        let stored = serde_json::to_string(&stored.unwrap()).unwrap();
        assert!(forwarded.contains(stored.trim_end_matches('}')));
        let secret =
            |changes: &[CredentialChange]| changes[0].credential.as_ref().unwrap().as_decoy().secret.to_vec();
        assert_ne!(
            secret(&changes),
            secret(&validate_changes(&request).0),
            "the decoy secret must not be derived from the password"
        );
        assert!(forwarded.contains("stored_key") && !forwarded.contains("BwcHBwcH"), "{forwarded}");
    }

    /// A user name, its error code, and its mechanisms with their iteration counts.
    type Row = (String, i16, Vec<(i8, i32)>);

    fn describe_rows(users: Option<&[&str]>) -> Vec<Row> {
        let mut state = SecurityState::default();
        for (user, mechanism) in
            [("a", Mechanism::ScramSha256), ("a", Mechanism::ScramSha512), ("b", Mechanism::ScramSha512)]
        {
            let key = UserKey { user: user.to_owned(), mechanism };
            state.set_credential(&key, Some(&Credential::from_password(mechanism, "secret", 4096)));
        }
        let users =
            users.map(|users| users.iter().map(|user| UserName::default().with_name(text(user))).collect());
        let response = describe(&state, &DescribeUserScramCredentialsRequest::default().with_users(users));
        let row = |row: DescribeUserScramCredentialsResult| {
            let infos = row.credential_infos.iter().map(|info| (info.mechanism, info.iterations)).collect();
            (row.user.to_string(), row.error_code, infos)
        };
        response.results.into_iter().map(row).collect()
    }

    #[test]
    fn users_are_described_by_name_or_all() {
        let a = ("a".to_owned(), 0, vec![(1, 4096), (2, 4096)]);
        let b = ("b".to_owned(), 0, vec![(2, 4096)]);
        assert_eq!(describe_rows(None), [a.clone(), b.clone()]);
        assert_eq!(describe_rows(Some(&[])), [a.clone(), b]);
        let (no, twice) = (("no".to_owned(), 91, vec![]), ("b".to_owned(), 92, vec![]));
        assert_eq!(describe_rows(Some(&["no", "b", "a", "b"])), [a, twice, no]);
    }
}
