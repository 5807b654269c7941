//! Diagnoses why a listener closed the connection without an error message. The usual cause is a different
//! security protocol, so the listener is probed once more with the other protocol.

use std::io;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs;
use rustls::{ClientConfig, RootCertStore};

use crate::access::ConnectionSettings;
use crate::connection::{Connection, connect};
use crate::sasl;
use crate::transport::{Transport, host_of, is_closed, is_permission_denied, permission_denied_error};

/// Explains an error that occurred at the very start of a connection.
pub(super) fn explain_closed(address: &str, access: &ConnectionSettings, error: io::Error) -> io::Error {
    if !is_closed(&error) {
        return error;
    }
    match access.tls {
        None if accepts_tls(address) => tls_required_error(access),
        Some(_) if Connection::connect_and_negotiate(address, &access.without_tls()).is_ok() => {
            permission_denied_error(format!(
                "the listener uses plaintext, but this client uses TLS: set security.protocol=PLAINTEXT {}",
                access.hints.settings
            ))
        }
        _ => error,
    }
}

/// Explains an error on the first request after the connection setup.
pub(super) fn explain_rejection(address: &str, access: &ConnectionSettings, error: io::Error) -> io::Error {
    if access.login().is_some() {
        return error;
    }
    let probe_result = Connection::connect_and_negotiate(address, &access.without_credentials())
        .and_then(|mut connection| sasl::mechanisms(&mut connection));
    match probe_result {
        Ok(Some(mechanisms)) => {
            let protocol = if access.tls.is_some() { "SASL_SSL" } else { "SASL_PLAINTEXT" };
            permission_denied_error(format!(
                "the listener requires SASL authentication with {mechanisms}: set \
                 security.protocol={protocol}, sasl.mechanism and sasl.jaas.config {}",
                access.hints.settings
            ))
        }
        _ => error,
    }
}

/// Returns the error for a listener that requires TLS.
pub(super) fn tls_required_error(access: &ConnectionSettings) -> io::Error {
    permission_denied_error(format!(
        "the listener uses TLS, but this client uses plaintext: set security.protocol=SSL (SASL_SSL if the \
         listener requires SASL) {}",
        access.hints.settings
    ))
}

/// Whether the listener responds to a TLS ClientHello. The probe trusts no CA, so the handshake never
/// completes.
fn accepts_tls(address: &str) -> bool {
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .map(|builder| builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth());
    let Ok(config) = config else { return false };
    let handshake = connect(address)
        .and_then(|stream| Transport::open(stream, host_of(address), Some(&Arc::new(config))));
    // A certificate error shows that the server uses TLS: it sent a certificate, which the probe rejected as
    // untrusted.
    handshake.is_err_and(|error| is_permission_denied(&error))
}
