//! TLS configuration for peer connections between nodes. Both sides present a certificate, and each node uses
//! the same one for both directions.
//!
//! A certificate from a trusted CA is not sufficient, because clients may have one too. The peer claims to be
//! a particular node, so each side must also call [`is_for_host`] to check that the peer's certificate covers
//! that node's host.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::server::NoServerSessionStorage;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::certificate::{CertificateFields, SubjectAltName};
use super::error::TlsError;
use super::files::Files;
use super::identity::{Identity, handshake_in_memory, rejection_error};
use super::pem::FileContents;
use super::rejection::ISSUE_COMMAND;
use super::sni::matches_host;
use super::trust::{Role, TrustStore};
use super::verifier::{HostCheck, Verifier};

/// A node's TLS identity for peer connections.
pub struct PeerIdentity {
    /// Configuration for inbound peer connections.
    pub server: Arc<ServerConfig>,
    /// Configuration for outbound peer connections.
    pub client: Arc<ClientConfig>,
    /// Expiry time of the certificate, in seconds since 1970.
    pub expires_at_s: i64,
    /// The hosts that the certificate is for (SAN).
    pub names: Vec<String>,
    /// Warnings about settings that work but may be unintended. Log them once.
    pub warnings: Vec<String>,
}

/// Reads the files and returns the configurations for both directions, and the certificate's expiry time in
/// seconds since 1970. Sessions are never resumed: peer connections are few, and each must be checked against
/// the current CAs and revocation lists.
pub fn peer_configs(files: &Files) -> Result<(Arc<ServerConfig>, Arc<ClientConfig>, i64), TlsError> {
    let identity =
        from_contents(files, &FileContents::read(files, &super::Passwords::default())?, UnixTime::now())?;
    Ok((identity.server, identity.client, identity.expires_at_s))
}

pub(super) fn from_contents(
    files: &Files,
    contents: &FileContents,
    now: UnixTime,
) -> Result<PeerIdentity, TlsError> {
    let provider = Arc::new(super::cryptography::fastest_provider());
    let identity = Identity::load(
        (&files.certificate, &contents.certificate),
        (&files.key, &contents.key),
        &provider,
        now,
    )?;
    let Some(trust) = TrustStore::load(files, contents, now)?.map(Arc::new) else {
        return Err(TlsError::new(
            "tls.trusted",
            "is not set, so nodes cannot verify each other",
            "set it to the CA that signed the nodes' certificates: trusted = FILE",
        ));
    };
    let location = files.certificate.display();
    let as_host =
        |name: &SubjectAltName| ServerName::try_from(name.to_string().replacen('*', "node", 1)).ok();
    let Some(own_name) = identity.fields.names.iter().find_map(as_host) else {
        return Err(TlsError::new(
            location,
            "names no host (subject alternative name), so other nodes cannot tell it from a client's certificate",
            format!("have it issued for the host of this node's raft address: {ISSUE_COMMAND}"),
        ));
    };
    for role in [Role::Server, Role::Node] {
        let verified = trust.verify(&identity.chain[0], &identity.chain[1..], role, now);
        verified.map_err(|rejection| rejection_error(&files.certificate, &identity.fields, &rejection))?;
    }

    let to_tls_error =
        |error: &dyn std::fmt::Display| TlsError::new(&location, error, "have the files issued again");
    let client_verifier = Verifier::for_clients(&trust, &provider, Role::Node, true);
    let server_verifier = Verifier::for_servers(&trust, &provider, HostCheck::AlternativeNames);

    let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| to_tls_error(&error))?
        .with_client_cert_verifier(client_verifier)
        .with_cert_resolver(Arc::clone(&identity.resolver) as _);
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| to_tls_error(&error))?
        .dangerous()
        .with_custom_certificate_verifier(server_verifier)
        .with_client_cert_resolver(identity.resolver);
    client.resumption = Resumption::disabled();

    let (server, client) = (Arc::new(server), Arc::new(client));
    handshake_in_memory(Arc::clone(&client), Arc::clone(&server), own_name)
        .map_err(|error| to_tls_error(&error))?;
    Ok(PeerIdentity {
        server,
        client,
        expires_at_s: identity.fields.expires_at_s,
        names: identity.fields.names.iter().map(SubjectAltName::to_string).collect(),
        warnings: [&contents.warnings[..], &trust.warnings].concat(),
    })
}

/// Returns whether a subject alternative name of the certificate covers this host. A wildcard such as
/// `*.example` matches one label. The common name is ignored, because client certificates use it for the user
/// name.
#[must_use]
pub fn is_for_host(certificate: &CertificateDer<'_>, host: &str) -> bool {
    CertificateFields::parse(certificate).is_some_and(|fields| {
        matches_host(&fields.names.iter().map(SubjectAltName::to_string).collect::<Vec<_>>(), host)
    })
}

#[doc(hidden)]
pub use crate::former::tls_links::*;
