//! What nodes are set up with among each other: one certificate for both directions, shown by both sides.
//!
//! A certificate of the right authority is not enough. Clients may have one too, so each side must ask
//! [`is_for_host`] whether the peer's is for the host of the node that the peer says it is.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::server::NoServerSessionStorage;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::by_name::cover;
use super::certificate::{Facts, Name};
use super::error::TlsError;
use super::files::Files;
use super::identity::{Identity, shake_hands, unfit};
use super::pem::Contents;
use super::rejection::ISSUE_COMMAND;
use super::trust::{Role, Trust};
use super::verifier::{HostCheck, Verifier};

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
    let Some(trust) = Trust::load(files, contents, now)?.map(Arc::new) else {
        return Err(TlsError::new(
            "tls.trusted",
            "is not set, so no node can recognise another",
            "name the certificate of the authority that signed the nodes': trusted = FILE",
        ));
    };
    let place = files.certificate.display();
    let as_host = |name: &Name| ServerName::try_from(name.to_string().replacen('*', "node", 1)).ok();
    let Some(own_name) = identity.facts.names.iter().find_map(as_host) else {
        return Err(TlsError::new(
            place,
            "names no host (subject alternative name), so other nodes cannot tell it from a client's certificate",
            format!("have it issued for the host of this node's raft address: {ISSUE_COMMAND}"),
        ));
    };
    for role in [Role::Server, Role::Node] {
        let verified = trust.verify(&identity.chain[0], &identity.chain[1..], role, now);
        verified.map_err(|rejection| unfit(&files.certificate, &identity.facts, &rejection))?;
    }

    let broken = |error: &dyn std::fmt::Display| TlsError::new(&place, error, "have the files issued again");
    let clients = Verifier::of_clients(&trust, &provider, Role::Node, true);
    let servers = Verifier::of_servers(&trust, &provider, HostCheck::AlternativeNames);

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
        .dangerous()
        .with_custom_certificate_verifier(servers)
        .with_client_cert_resolver(identity.resolver);
    client.resumption = Resumption::disabled();

    let (server, client) = (Arc::new(server), Arc::new(client));
    shake_hands(Arc::clone(&client), Arc::clone(&server), own_name).map_err(|error| broken(&error))?;
    Ok(LinkIdentity {
        server,
        client,
        expires_at_s: identity.facts.expires_at_s,
        names: identity.facts.names.iter().map(Name::to_string).collect(),
        warnings: [&contents.warnings[..], &trust.warnings].concat(),
    })
}

/// Whether a subject alternative name of the certificate covers this host. A wildcard such as `*.example` stands for
/// one label. The common name does not count: that is where clients have their user names.
#[must_use]
pub fn is_for_host(certificate: &CertificateDer<'_>, host: &str) -> bool {
    Facts::of(certificate)
        .is_some_and(|facts| cover(&facts.names.iter().map(Name::to_string).collect::<Vec<_>>(), host))
}
