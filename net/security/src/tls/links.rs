//! What nodes are set up with among each other: one certificate for both directions, shown by both sides.
//!
//! A certificate of the right authority is not enough. Clients may have one too, so each side must ask
//! [`is_for_host`] whether the peer's is for the host of the node that the peer says it is.

use std::sync::Arc;

use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, Error, ServerConfig};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::certificate::{Facts, Name};
use super::error::TlsError;
use super::files::Files;
use super::identity::{Identity, shake_hands, unfit};
use super::pem::Contents;
use super::trust::Trust;

/// What nodes show each other, ready to use.
pub struct LinkIdentity {
    /// For nodes that dial us.
    pub server: Arc<ServerConfig>,
    /// For dialling other nodes.
    pub client: Arc<ClientConfig>,
    /// When the certificate ends, in seconds since 1970.
    pub expires_at_s: i64,
    /// The hosts that the certificate is for (SAN).
    pub names: Vec<String>,
    /// What works, but perhaps not as meant. To be logged once.
    pub warnings: Vec<String>,
}

/// Reads the files and builds both directions; the number is when the certificate ends, in seconds since 1970.
/// Sessions are never resumed: links are few, and each must face the present authorities and revocations.
pub fn links(files: &Files) -> Result<(Arc<ServerConfig>, Arc<ClientConfig>, i64), TlsError> {
    let identity = from_contents(files, &Contents::read(files)?, UnixTime::now())?;
    Ok((identity.server, identity.client, identity.expires_at_s))
}

pub(super) fn from_contents(
    files: &Files,
    contents: &Contents,
    now: UnixTime,
) -> Result<LinkIdentity, TlsError> {
    let provider = Arc::new(super::cryptography::fastest());
    let identity = Identity::load(
        (&files.certificate, &contents.certificate),
        (&files.key, &contents.key),
        &provider,
        now,
    )?;
    let Some(trust) = Trust::load(files, contents, now)? else {
        return Err(TlsError::new(
            "tls.trusted",
            "is not set, so no node can recognise another",
            "name the certificate of the authority that signed the nodes': trusted = FILE",
        ));
    };
    let place = files.certificate.display();
    let own_name = identity.facts.names.iter().find(|name| !name.to_string().starts_with('*'));
    let Some(own_name) = own_name.and_then(|name| ServerName::try_from(name.to_string()).ok()) else {
        return Err(TlsError::new(
            place,
            "names no single host (subject alternative name), so other nodes cannot tell whose it is",
            "have it issued for the host of this node's raft address",
        ));
    };

    let broken = |error: &dyn std::fmt::Display| TlsError::new(&place, error, "have the files issued again");
    let clients =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&trust.roots), Arc::clone(&provider))
            .with_crls(trust.revoked.iter().cloned())
            .allow_unknown_revocation_status()
            .build()
            .map_err(|error| broken(&error))?;
    let servers =
        WebPkiServerVerifier::builder_with_provider(Arc::clone(&trust.roots), Arc::clone(&provider))
            .with_crls(trust.revoked.iter().cloned())
            .allow_unknown_revocation_status()
            .build()
            .map_err(|error| broken(&error))?;

    let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| broken(&error))?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(Arc::clone(&identity.resolver) as _);
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| broken(&error))?
        .with_webpki_verifier(servers)
        .with_client_cert_resolver(identity.resolver);
    client.resumption = Resumption::disabled();

    let (server, client) = (Arc::new(server), Arc::new(client));
    match shake_hands(Arc::clone(&client), Arc::clone(&server), own_name) {
        Ok(_) => Ok(LinkIdentity {
            server,
            client,
            expires_at_s: identity.facts.expires_at_s,
            names: identity.facts.names.iter().map(Name::to_string).collect(),
            warnings: trust.warnings,
        }),
        Err(error @ Error::InvalidCertificate(_)) => Err(unfit(&files.certificate, &identity.facts, &error)),
        Err(error) => Err(broken(&error)),
    }
}

/// Whether a certificate names exactly this host, by name or address. A pattern such as `*.example` names no single
/// node, so it does not count.
#[must_use]
pub fn is_for_host(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let host = Name::of_host(host);
    Facts::of(certificate).is_some_and(|facts| facts.names.contains(&host))
}
