//! Client-side SASL authentication: SaslHandshake, then SaslAuthenticate until the exchange is complete.
//! Repeating it on the same connection renews a session that expires (KIP-368).

use std::io;
use std::time::Duration;

use chronik_net_codec::ApiKey;
use chronik_security::client::SaslCredentials;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;

use crate::connection::Connection;
use crate::error::error_name;
use crate::transport::{AuthenticationFailure, permission_denied_error};

/// The first SaslHandshake version with which SASL tokens are sent in SaslAuthenticate requests.
const HANDSHAKE_VERSION: i16 = 1;
/// The highest SaslAuthenticate version that this client supports.
const AUTHENTICATE_VERSION: i16 = 2;
/// Minimum time before re-authentication. Nodes reject a re-authentication that follows the previous one
/// within a second.
const REAUTHENTICATION_DELAY_MIN: Duration = Duration::from_millis(1_100);

/// Returns the time after which to renew a session with this lifetime: shortly before it expires, as in
/// Kafka's clients.
pub(super) fn reauthentication_delay(lifetime: Duration) -> Duration {
    lifetime.mul_f64(0.85).max(REAUTHENTICATION_DELAY_MIN)
}

/// Authenticates. Returns the session lifetime, or `None` if the session does not expire.
pub(super) fn authenticate(
    connection: &mut Connection,
    login: &SaslCredentials,
) -> io::Result<Option<Duration>> {
    let mut exchange = login.exchange().map_err(permission_denied_error)?;
    let (subject, reason) = match login {
        SaslCredentials::Password { user, .. } => {
            (format!("user '{user}'"), "the password is wrong, or there is no such user")
        }
        SaslCredentials::Delegated { id, .. } => {
            (format!("delegation token '{id}'"), "the token has expired, or its HMAC is wrong")
        }
        SaslCredentials::Bearer { .. } => {
            ("the token".to_owned(), "it may have expired, or may have been issued for another audience")
        }
    };
    let mechanism = exchange.mechanism().name();
    handshake(connection, mechanism)?;
    let version = connection.version(ApiKey::SaslAuthenticate, AUTHENTICATE_VERSION).unwrap_or(0);
    let mut token = exchange.initial_response();
    loop {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(token.into());
        let response: SaslAuthenticateResponse =
            connection.call(ApiKey::SaslAuthenticate, version, &request)?;
        match ResponseError::try_from_code(response.error_code) {
            None => {}
            Some(ResponseError::SaslAuthenticationFailed) => {
                return Err(AuthenticationFailure(format!(
                    "{mechanism} authentication failed for {subject}: {reason}"
                ))
                .into());
            }
            Some(error) => {
                return Err(permission_denied_error(format!(
                    "{mechanism} authentication failed for {subject}: {}",
                    error_name(error.code())
                )));
            }
        }
        match exchange.step(&response.auth_bytes) {
            Ok(Some(next)) => token = next,
            Ok(None) => {
                let lifetime_ms = u64::try_from(response.session_lifetime_ms).unwrap_or(0);
                return Ok((lifetime_ms > 0).then(|| Duration::from_millis(lifetime_ms)));
            }
            Err(error) => return Err(permission_denied_error(format!("{mechanism}: {error}"))),
        }
    }
}

fn handshake(connection: &mut Connection, mechanism: &str) -> io::Result<()> {
    let request = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_string(mechanism.to_owned()));
    let response: SaslHandshakeResponse =
        connection.call(ApiKey::SaslHandshake, HANDSHAKE_VERSION, &request)?;
    match ResponseError::try_from_code(response.error_code) {
        None => Ok(()),
        Some(ResponseError::UnsupportedSaslMechanism) => Err(permission_denied_error(format!(
            "the listener does not support {mechanism}: set sasl.mechanism to a supported mechanism ({})",
            mechanism_list(&response)
        ))),
        Some(ResponseError::IllegalSaslState) => Err(permission_denied_error(
            "the listener does not use SASL: set security.protocol to SSL or PLAINTEXT",
        )),
        Some(error) => Err(permission_denied_error(format!("{mechanism}: {}", error_name(error.code())))),
    }
}

/// Returns the listener's SASL mechanisms, or `None` if it does not use SASL.
pub(super) fn mechanisms(connection: &mut Connection) -> io::Result<Option<String>> {
    let request = SaslHandshakeRequest::default();
    let response: SaslHandshakeResponse =
        connection.call(ApiKey::SaslHandshake, HANDSHAKE_VERSION, &request)?;
    let requires_sasl = response.error_code == ResponseError::UnsupportedSaslMechanism.code();
    Ok(requires_sasl.then(|| mechanism_list(&response)))
}

fn mechanism_list(response: &SaslHandshakeResponse) -> String {
    let names: Vec<&str> = response.mechanisms.iter().map(StrBytes::as_str).collect();
    let unsupported = [("GSSAPI", "Kerberos"), ("AWS_MSK_IAM", "AWS IAM")].into_iter();
    let notes = unsupported
        .filter(|(name, _)| names.contains(name))
        .map(|(_, label)| format!("; chronik does not support {label}"));
    names.join(", ") + &notes.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reauthenticates_before_expiry_but_not_within_the_minimum() {
        assert_eq!(reauthentication_delay(Duration::from_secs(100)), Duration::from_secs(85));
        assert_eq!(reauthentication_delay(Duration::from_millis(500)), REAUTHENTICATION_DELAY_MIN);
    }
}
