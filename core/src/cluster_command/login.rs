//! Says who this program is: SaslHandshake, then SaslAuthenticate until both sides are content. The same again
//! on the same connection renews a login that does not hold for good (KIP-368).

use std::io;
use std::time::Duration;

use chronik_net::codec::ApiKey;
use chronik_security::client::ClientLogin;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::connection::Connection;
use super::error_name;
use super::transport::{Stranger, denied};

/// The first version after which tokens come in requests of their own.
const HANDSHAKE_VERSION: i16 = 1;
/// The highest version of SaslAuthenticate that is known here.
const AUTHENTICATE_VERSION: i16 = 2;
/// Nodes refuse a renewal that comes within a second.
const RENEW_AFTER_MIN: Duration = Duration::from_millis(1_100);

/// When to renew a login that holds for so long: while there is still time for it, as Kafka's clients do.
pub(super) fn renew_after(lifetime: Duration) -> Duration {
    lifetime.mul_f64(0.85).max(RENEW_AFTER_MIN)
}

/// Logs in. Gives how long that holds; none for good.
pub(super) fn log_in(connection: &mut Connection, login: &ClientLogin) -> io::Result<Option<Duration>> {
    let mut exchange = login.exchange().map_err(denied)?;
    let (who, why) = match login {
        ClientLogin::Password { user, .. } => {
            (format!("user '{user}'"), "the password is wrong, or there is no such user")
        }
        ClientLogin::Delegated { id, .. } => {
            (format!("delegation token '{id}'"), "it has ended, or its HMAC is wrong")
        }
        ClientLogin::Bearer { .. } => ("the token".to_owned(), "it may have expired, or be for others"),
    };
    let mechanism = exchange.mechanism().name();
    choose(connection, mechanism)?;
    let version = connection.version(ApiKey::SaslAuthenticate, AUTHENTICATE_VERSION).unwrap_or(0);
    let mut token = exchange.first();
    loop {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(token.into());
        let answer: SaslAuthenticateResponse =
            connection.call(ApiKey::SaslAuthenticate, version, &request)?;
        match ResponseError::try_from_code(answer.error_code) {
            None => {}
            Some(ResponseError::SaslAuthenticationFailed) => {
                return Err(Stranger(format!("{mechanism} does not let {who} in: {why}")).into());
            }
            Some(error) => {
                return Err(denied(format!(
                    "{mechanism} does not let {who} in: {}",
                    error_name(error.code())
                )));
            }
        }
        match exchange.step(&answer.auth_bytes) {
            Ok(Some(next)) => token = next,
            Ok(None) => {
                let lifetime_ms = u64::try_from(answer.session_lifetime_ms).unwrap_or(0);
                return Ok((lifetime_ms > 0).then(|| Duration::from_millis(lifetime_ms)));
            }
            Err(error) => return Err(denied(format!("{mechanism}: {error}"))),
        }
    }
}

fn choose(connection: &mut Connection, mechanism: &str) -> io::Result<()> {
    let request = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_string(mechanism.to_owned()));
    let answer: SaslHandshakeResponse =
        connection.call(ApiKey::SaslHandshake, HANDSHAKE_VERSION, &request)?;
    match ResponseError::try_from_code(answer.error_code) {
        None => Ok(()),
        Some(ResponseError::UnsupportedSaslMechanism) => Err(denied(format!(
            "it does not take {mechanism}: set sasl.mechanism to one that it takes ({})",
            names(&answer)
        ))),
        Some(ResponseError::IllegalSaslState) => {
            Err(denied("it asks for no login: set security.protocol to SSL, or to PLAINTEXT"))
        }
        Some(error) => Err(denied(format!("{mechanism}: {}", error_name(error.code())))),
    }
}

/// What the listener asks for, if it wants a login; none where it wants none.
pub(super) fn mechanisms(connection: &mut Connection) -> io::Result<Option<String>> {
    let request = SaslHandshakeRequest::default();
    let answer: SaslHandshakeResponse =
        connection.call(ApiKey::SaslHandshake, HANDSHAKE_VERSION, &request)?;
    let wants_login = answer.error_code == ResponseError::UnsupportedSaslMechanism.code();
    Ok(wants_login.then(|| names(&answer)))
}

fn names(answer: &SaslHandshakeResponse) -> String {
    let names: Vec<&str> = answer.mechanisms.iter().map(StrBytes::as_str).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_are_renewed_in_time_but_not_too_soon() {
        assert_eq!(renew_after(Duration::from_secs(100)), Duration::from_secs(85));
        assert_eq!(renew_after(Duration::from_millis(500)), RENEW_AFTER_MIN);
    }
}
