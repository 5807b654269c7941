//! Tests of which clients and nodes are accepted, using complete in-memory handshakes. Valid certificates
//! come from `issue`, and deliberately invalid ones from rcgen.

use std::fs::Permissions;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use rustls::{ClientConfig, Connection, Error, HandshakeKind, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use tempfile::TempDir;

use super::files::{ClientAuth, Files, TlsSettings, TlsVersion};
use super::identity::{handshake_in_memory, transfer};
use super::*;

/// The name that all test nodes have.
pub(super) const HOST: &str = "node1.example";

/// A CA, a node certificate signed by it, and a directory for their files.
pub(super) struct Fixture {
    pub directory: TempDir,
    pub authority: CertificateAuthority,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let fixture = Self {
            directory: tempfile::tempdir().unwrap(),
            authority: CertificateAuthority::new("Test CA", 10).unwrap(),
        };
        fixture.write("ca.pem", &fixture.authority.certificate_pem());
        fixture.write_node_identity(
            &fixture.authority.issue_node_certificate(&[HOST.to_owned(), "10.0.0.1".to_owned()], 5).unwrap(),
        );
        fixture
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        path
    }

    /// Writes `issued` as the node's own certificate and key.
    pub(crate) fn write_node_identity(&self, issued: &IssuedCertificate) {
        self.write("node.pem", &issued.certificate_pem);
        self.write("node.key", &issued.key_pem);
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn files(&self) -> Files {
        Files {
            certificate: self.path("node.pem"),
            key: self.path("node.key"),
            trusted: Some(self.path("ca.pem")),
            revoked: None,
            by_name: Vec::new(),
        }
    }

    pub(crate) fn settings(&self, client_auth: ClientAuth) -> TlsSettings {
        TlsSettings { files: self.files(), client_auth, ..TlsSettings::default() }
    }

    /// Creates a client that trusts this CA, with an optional certificate.
    pub(crate) fn client(&self, issued: Option<&IssuedCertificate>) -> Arc<ClientConfig> {
        let identity = issued.map(|issued| {
            (self.write("client.pem", &issued.certificate_pem), self.write("client.key", &issued.key_pem))
        });
        client(&ClientSettings { trusted: Some(self.path("ca.pem")), identity, verify_host: true }).unwrap()
    }

    /// Issues an unusual certificate that `issue` would not issue.
    pub(crate) fn issue_custom(&self, change: impl FnOnce(&mut CertificateParams)) -> IssuedCertificate {
        let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &issuer(&self.authority)).unwrap();
        IssuedCertificate { certificate_pem: certificate.pem(), key_pem: key.serialize_pem() }
    }
}

fn issuer(authority: &CertificateAuthority) -> Issuer<'static, KeyPair> {
    let key = KeyPair::from_pem(&authority.key_pem()).unwrap();
    Issuer::from_ca_cert_pem(&authority.certificate_pem(), key).unwrap()
}

fn host(name: &str) -> ServerName<'static> {
    ServerName::try_from(name.to_owned()).unwrap()
}

pub(super) fn connect(
    client: &Arc<ClientConfig>,
    server: &Arc<ServerConfig>,
) -> Result<(Connection, Connection), Error> {
    handshake_in_memory(Arc::clone(client), Arc::clone(server), host(HOST))
}

fn principal_of(server: &Connection) -> Option<String> {
    principal(server.peer_certificates(), &MappingRules::default()).map(|principal| principal.to_string())
}

fn der(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
}

/// Sends `text` from one end of a TLS connection, and returns what the other end receives.
pub(super) fn send_and_receive(from: &mut Connection, to: &mut Connection, text: &[u8]) -> Vec<u8> {
    from.writer().write_all(text).unwrap();
    transfer(from, to).unwrap();
    let mut received = vec![0; text.len()];
    to.reader().read_exact(&mut received).unwrap();
    received
}

#[test]
fn a_client_without_certificate_is_anonymous_unless_one_is_required() {
    let fixture = Fixture::new();
    let anonymous = fixture.client(None);
    for client_auth in [ClientAuth::None, ClientAuth::Requested] {
        let identity = server(&fixture.settings(client_auth)).unwrap();
        assert_eq!(identity.warnings, Vec::<String>::new());
        let (mut client, mut server) = connect(&anonymous, &identity.config).unwrap();
        assert_eq!(principal_of(&server).as_deref(), Some("User:ANONYMOUS"));
        assert_eq!(send_and_receive(&mut client, &mut server, b"hello"), b"hello");
    }
    let identity = server(&fixture.settings(ClientAuth::Required)).unwrap();
    assert_eq!(connect(&anonymous, &identity.config).unwrap_err(), Error::NoCertificatesPresented);
}

#[test]
fn a_certificate_gives_the_principal_in_both_modes_and_versions() {
    let fixture = Fixture::new();
    let alice = fixture.client(Some(&fixture.authority.issue_client_certificate("alice", 1).unwrap()));
    for client_auth in [ClientAuth::Requested, ClientAuth::Required] {
        for version in [TlsVersion::Tls12, TlsVersion::Tls13] {
            let settings = TlsSettings { versions: vec![version], ..fixture.settings(client_auth) };
            let (_, server) = connect(&alice, &server(&settings).unwrap().config).unwrap();
            assert_eq!(principal_of(&server).as_deref(), Some("User:CN=alice"));
        }
    }
}

#[test]
fn a_bad_certificate_ends_the_handshake_in_both_modes() {
    let fixture = Fixture::new();
    let untrusted =
        CertificateAuthority::new("Test CA", 10).unwrap().issue_client_certificate("alice", 1).unwrap();
    let expired = fixture.issue_custom(|params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
    let servers_only =
        fixture.issue_custom(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
    for client_auth in [ClientAuth::Requested, ClientAuth::Required] {
        let identity = server(&fixture.settings(client_auth)).unwrap();
        for (issued, reason) in
            [(&untrusted, "BadSignature"), (&expired, "xpired"), (&servers_only, "Purpose")]
        {
            // Our own client would refuse to present some of these, so build the configuration directly.
            let config =
                ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
                    .with_safe_default_protocol_versions()
                    .unwrap()
                    .dangerous()
                    .with_custom_certificate_verifier(super::verifier::Verifier::for_self_test(
                        &rustls::crypto::aws_lc_rs::default_provider(),
                    ))
                    .with_client_auth_cert(
                        vec![der(&issued.certificate_pem)],
                        rustls_pki_types::PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap(),
                    )
                    .unwrap();
            let error = connect(&Arc::new(config), &identity.config).unwrap_err();
            assert!(error.to_string().contains(reason), "{error} is not about {reason}");
        }
    }
}

#[test]
fn rejects_only_the_revoked_certificate() {
    let fixture = Fixture::new();
    let (mallory, alice) = (
        fixture.authority.issue_client_certificate("mallory", 1).unwrap(),
        fixture.authority.issue_client_certificate("alice", 1).unwrap(),
    );
    fixture.write("revoked.pem", &crl_pem(&fixture.authority, &[&mallory]));
    let mut settings = fixture.settings(ClientAuth::Required);
    settings.files.revoked = Some(fixture.path("revoked.pem"));
    let identity = server(&settings).unwrap();
    assert_eq!(identity.warnings, Vec::<String>::new());
    let error = connect(&fixture.client(Some(&mallory)), &identity.config).unwrap_err();
    assert!(error.to_string().contains("Revoked"), "{error}");
    assert!(connect(&fixture.client(Some(&alice)), &identity.config).is_ok());
}

/// Returns a CRL that revokes these certificates.
pub(super) fn crl_pem(authority: &CertificateAuthority, issued: &[&IssuedCertificate]) -> String {
    let revoked_certs = issued
        .iter()
        .map(|issued| {
            let leaf = der(&issued.certificate_pem);
            let (_, parsed) = x509_parser::parse_x509_certificate(&leaf).unwrap();
            rcgen::RevokedCertParams {
                serial_number: rcgen::SerialNumber::from_slice(parsed.raw_serial()),
                revocation_time: rcgen::date_time_ymd(2024, 1, 1),
                reason_code: None,
                invalidity_date: None,
            }
        })
        .collect();
    let list = rcgen::CertificateRevocationListParams {
        this_update: rcgen::date_time_ymd(2024, 1, 1),
        next_update: rcgen::date_time_ymd(4000, 1, 1),
        crl_number: rcgen::SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs,
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    list.signed_by(&issuer(authority)).unwrap().pem().unwrap()
}

#[test]
fn a_session_resumes_on_its_own_listener_and_on_no_other() {
    let fixture = Fixture::new();
    for version in [TlsVersion::Tls12, TlsVersion::Tls13] {
        let settings_for =
            |client_auth| TlsSettings { versions: vec![version], ..fixture.settings(client_auth) };
        let no_auth_config = server(&settings_for(ClientAuth::None)).unwrap().config;
        let auth_required_config = server(&settings_for(ClientAuth::Required)).unwrap().config;
        let anonymous = fixture.client(None);
        let handshake_kind = |config: &Arc<ServerConfig>| {
            let (mut client, mut server) = connect(&anonymous, config)?;
            // TLS 1.3 sends the session ticket after the handshake.
            send_and_receive(&mut server, &mut client, b"x");
            Ok(server.handshake_kind())
        };
        assert_eq!(handshake_kind(&no_auth_config), Ok(Some(HandshakeKind::Full)));
        assert_eq!(handshake_kind(&no_auth_config), Ok(Some(HandshakeKind::Resumed)));
        assert_eq!(handshake_kind(&auth_required_config), Err(Error::NoCertificatesPresented));
        assert_ne!(
            handshake_kind(&server(&settings_for(ClientAuth::None)).unwrap().config),
            Ok(Some(HandshakeKind::Resumed))
        );
    }
}

#[test]
fn sessions_can_be_off() {
    let fixture = Fixture::new();
    let settings = TlsSettings { sessions: 0, ..fixture.settings(ClientAuth::None) };
    let config = server(&settings).unwrap().config;
    let anonymous = fixture.client(None);
    for _ in 0..2 {
        let (mut client, mut server) = connect(&anonymous, &config).unwrap();
        send_and_receive(&mut server, &mut client, b"x");
        assert_eq!(server.handshake_kind(), Some(HandshakeKind::Full));
    }
}

#[test]
fn records_may_arrive_cut_at_every_byte() {
    let fixture = Fixture::new();
    let identity = server(&fixture.settings(ClientAuth::None)).unwrap();
    let (mut client, mut server) = connect(&fixture.client(None), &identity.config).unwrap();
    let mut bytes = Vec::new();
    client.writer().write_all(b"a whole request").unwrap();
    client.write_tls(&mut bytes).unwrap();
    for byte in &bytes {
        assert_eq!(server.read_tls(&mut [*byte].as_slice()).unwrap(), 1);
        server.process_new_packets().unwrap();
    }
    let mut received = [0; 15];
    server.reader().read_exact(&mut received).unwrap();
    assert_eq!(&received, b"a whole request");
}

#[test]
fn nodes_verify_each_other_and_reject_client_certificates() {
    let fixture = Fixture::new();
    let (inbound, outbound, expires_at_s) = peer_configs(&fixture.files()).unwrap();
    let (_, server) = connect(&outbound, &inbound).unwrap();
    let leaf = &server.peer_certificates().unwrap()[0];
    assert_eq!(super::expires_at_s(leaf), Some(expires_at_s));
    assert!(is_for_host(leaf, HOST) && is_for_host(leaf, "10.0.0.1") && is_for_host(leaf, "Node1.Example."));
    assert!(!is_for_host(leaf, "node2.example") && !is_for_host(leaf, "10.0.0.2"));

    assert!(connect(&fixture.client(None), &inbound).is_err());
    let (_, server) = connect(
        &fixture.client(Some(&fixture.authority.issue_client_certificate(HOST, 1).unwrap())),
        &inbound,
    )
    .unwrap();
    assert!(
        !is_for_host(&server.peer_certificates().unwrap()[0], HOST),
        "a client's common name is not a host"
    );

    let other = fixture
        .authority
        .issue_node_certificate(&["node2.example".to_owned(), "*.example".to_owned()], 1)
        .unwrap();
    let wildcard = der(&other.certificate_pem);
    assert!(is_for_host(&wildcard, HOST));
    assert!(
        !is_for_host(&wildcard, "example") && !is_for_host(&wildcard, "a.b.example"),
        "a wildcard matches one label"
    );
    fixture.write_node_identity(
        &fixture.authority.issue_node_certificate(&["*.example".to_owned()], 1).unwrap(),
    );
    let (inbound, outbound, _) = peer_configs(&fixture.files()).unwrap();
    assert!(connect(&outbound, &inbound).is_ok(), "a wildcard certificate must work for all nodes");
    assert!(
        !super::sni::matches_host(&["*.0.0.1".to_owned()], "10.0.0.1"),
        "a wildcard never matches an address"
    );
}

#[test]
fn revoked_node_cannot_open_a_peer_connection() {
    let fixture = Fixture::new();
    let other = fixture.authority.issue_node_certificate(&["node2.example".to_owned()], 1).unwrap();
    fixture.write("revoked.pem", &crl_pem(&fixture.authority, &[&other]));
    let files = Files { revoked: Some(fixture.path("revoked.pem")), ..fixture.files() };
    let (inbound, _, _) = peer_configs(&files).unwrap();
    let error = connect(&fixture.client(Some(&other)), &inbound).unwrap_err();
    assert!(error.to_string().contains("Revoked"), "{error}");
    fixture.write_node_identity(&other);
    assert!(
        peer_configs(&files)
            .unwrap_err()
            .to_string()
            .ends_with("the certificate is revoked; have a new one issued")
    );
}

#[test]
fn client_needs_a_ca_and_may_skip_host_verification() {
    let fixture = Fixture::new();
    let error = client(&ClientSettings::default()).unwrap_err().to_string();
    assert!(error.contains("the system's list of CAs is not used"), "{error}");

    let identity = server(&fixture.settings(ClientAuth::None)).unwrap();
    assert!(
        identity.covers_host(HOST) && identity.covers_host("10.0.0.1") && !identity.covers_host("example")
    );
    let dial = |verify_host, name| {
        let settings = ClientSettings { trusted: Some(fixture.path("ca.pem")), identity: None, verify_host };
        handshake_in_memory(client(&settings).unwrap(), Arc::clone(&identity.config), host(name))
    };
    assert!(dial(true, "10.0.0.1").is_ok());
    assert!(dial(true, "other.example").is_err());
    assert!(dial(false, "other.example").is_ok());
    fixture.write("ca.pem", &CertificateAuthority::new("Another CA", 1).unwrap().certificate_pem());
    assert!(dial(false, HOST).is_err(), "the CA is verified even without host verification");
}

#[test]
fn debug_output_contains_no_private_key() {
    let fixture = Fixture::new();
    let issued = fixture.authority.issue_client_certificate("alice", 1).unwrap();
    let identity = server(&fixture.settings(ClientAuth::None)).unwrap();
    let debug_output = format!("{issued:?} {:?} {identity:?} {:?}", fixture.authority, identity.config);
    assert!(!debug_output.contains("PRIVATE"));
    for line in issued.key_pem.lines().chain(fixture.authority.key_pem().lines()) {
        assert!(!debug_output.contains(line));
    }
}
