//! Handshakes in memory with certificates as the `openssl` command makes them: which are accepted, and what
//! is said about the others. Test code only; each test owns its files.
//!
//! The certificates are stored in `recipes.txt`, which `recipes.sh` prints: rcgen makes neither version 1 nor
//! weak certificates, and what `openssl` makes depends on its version.
//!
//! Invariant: every case is tried on a listener in both TLS versions, and on both ends of a peer connection.

use std::sync::Arc;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, Error, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};

use super::algorithms::PssKey;
use super::pem::Contents;
use super::rejection::ISSUE_COMMAND;
use super::tests::{HOST, Place, connect};
use super::trust::{Role, Trust};
use super::verifier::Verifier;
use super::{ClientAuth, ClientSettings, TlsSettings, TlsVersion, client, is_for_host, links, server};

const RECIPES: &str = include_str!("recipes.txt");

/// One part of `recipes.txt`.
fn part(name: &str) -> Option<&'static str> {
    RECIPES.split("# ").find_map(|part| part.strip_prefix(name)?.strip_prefix('\n'))
}

/// The parts with these names, which are separated by spaces, as one PEM file.
fn file(names: &str) -> String {
    names.split_whitespace().map(|name| part(name).expect(name)).collect()
}

fn certificates(chain: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(file(chain).as_bytes()).map(Result::unwrap).collect()
}

/// The key of a chain's leaf. rustls loads no RSA-1024 key, so another one stands in for that: its
/// certificate is rejected before the key is used.
fn key(chain: &str) -> &'static str {
    part(&format!("{}.key", chain.split(' ').next().unwrap())).or_else(|| part("leaf.key")).unwrap()
}

/// A node that trusts its own CA and `trusted`, and has these revocation lists.
fn node(trusted: &str, revoked: &str) -> (Place, TlsSettings) {
    let place = Place::new();
    place.write("ca.pem", &format!("{}{}", place.authority.certificate_pem(), file(trusted)));
    let mut settings = place.settings(ClientAuth::Required);
    settings.files.revoked = (!revoked.is_empty()).then(|| place.write("revoked.pem", &file(revoked)));
    (place, settings)
}

/// Both ends of a peer that presents this chain without checking it, and that accepts every certificate.
fn peer(chain: &str) -> (Arc<ClientConfig>, Arc<ServerConfig>) {
    let provider = Arc::new(default_provider());
    let private = PrivateKeyDer::from_pem_slice(key(chain).as_bytes()).unwrap();
    let signer: Arc<dyn SigningKey> = match PssKey::load(&private) {
        Some(pss) => Arc::new(pss),
        None => provider.key_provider.load_private_key(private).unwrap(),
    };
    let resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(certificates(chain), signer)));
    let dialling = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Verifier::of_ourselves(&provider))
        .with_client_cert_resolver(Arc::clone(&resolver) as _);
    let listening = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(resolver);
    (Arc::new(dialling), Arc::new(listening))
}

/// The results of a peer with this chain as a client with TLS 1.2, as a client with TLS 1.3, as a node that
/// connects, and as a node that is connected to.
fn handshakes(settings: &TlsSettings, chain: &str) -> [Result<(), Error>; 4] {
    let (dialling, listening) = peer(chain);
    let listener =
        |version| server(&TlsSettings { versions: vec![version], ..settings.clone() }).unwrap().config;
    let (accepting, connecting, _) = links(&settings.files).unwrap();
    [
        connect(&dialling, &listener(TlsVersion::Tls12)).map(drop),
        connect(&dialling, &listener(TlsVersion::Tls13)).map(drop),
        connect(&dialling, &accepting).map(drop),
        connect(&connecting, &listening).map(drop),
    ]
}

#[track_caller]
fn assert_accepted(trusted: &str, revoked: &str, chain: &str) {
    let (_place, settings) = node(trusted, revoked);
    let [tls12, tls13, connecting, connected] = handshakes(&settings, chain);
    // An RSA-PSS key signs in TLS 1.3 only.
    assert_eq!(tls12.is_ok(), chain != "pss-key", "{chain}, trusting {trusted}: {tls12:?}");
    assert_eq!((tls13, connecting), (Ok(()), Ok(())), "{chain}, trusting {trusted}");
    // A node must name its host, which a certificate of version 1 cannot.
    let names_host = is_for_host(&certificates(chain)[0], HOST);
    assert_eq!(connected.is_ok(), names_host, "{chain}, trusting {trusted}: {connected:?}");
}

/// Every handshake fails with the rejection whose logged text has this reason.
#[track_caller]
fn assert_rejected(trusted: &str, revoked: &str, chain: &str, reason: &str) {
    let (_place, settings) = node(trusted, revoked);
    let (contents, now) = (Contents::read(&settings.files).unwrap(), UnixTime::now());
    let trust = Trust::load(&settings.files, &contents, now).unwrap().unwrap();
    let presented = certificates(chain);
    let roles = [Role::Client, Role::Client, Role::Node, Role::Server];
    for (role, result) in roles.into_iter().zip(handshakes(&settings, chain)) {
        let case = format!("{chain} as {role:?}, trusting {trusted}");
        let rejection = trust.verify(&presented[0], &presented[1..], role, now).expect_err(&case);
        let text = rejection.to_string();
        assert!(text.contains(reason) && text.ends_with(ISSUE_COMMAND), "{case}: {text}");
        assert!(!text.contains("Other(") && !text.contains('\n'), "{case}: {text}");
        match result.expect_err(&case) {
            Error::InvalidCertificate(CertificateError::Other(given)) => assert_eq!(given.to_string(), text),
            error => assert_eq!(error, Error::from(rejection), "{case}"),
        }
    }
}

/// What is trusted, and a chain that Kafka accepts with that.
const GOOD: [(&str, &str); 12] = [
    ("ca", "leaf"),
    ("ca", "v1"),
    ("self-signed", "self-signed"),
    ("leaf", "leaf"),
    ("v1", "v1 ca"),
    ("ca", "by-middle middle"),
    ("middle", "by-middle"),
    ("ca", "any-usage"),
    ("rsa-ca", "pss-signed"),
    ("pss-ca", "by-pss-ca"),
    ("ca", "pss-key"),
    ("ca", "wildcard"),
];

#[test]
fn certificates_that_kafka_accepts_are_accepted() {
    for (trusted, chain) in GOOD {
        assert_accepted(trusted, "", chain);
    }
}

#[test]
fn the_same_certificates_serve_as_our_own() {
    for (trusted, chain) in GOOD.into_iter().chain([("v1-ca", "by-v1-ca")]) {
        let (place, settings) = node(trusted, "");
        let identity = Some((place.write("node.pem", &file(chain)), place.write("node.key", key(chain))));
        let trusted = settings.files.trusted.clone();
        let ours = client(&ClientSettings { trusted, identity, verify_host: false }).expect(chain);
        connect(&ours, &server(&settings).expect(chain).config).expect(chain);
        if is_for_host(&certificates(chain)[0], HOST) {
            let (accepting, connecting, _) = links(&settings.files).expect(chain);
            connect(&connecting, &accepting).expect(chain);
        }
    }
    assert!(is_for_host(&certificates("wildcard")[0], HOST));
}

#[test]
fn only_a_ca_with_key_cert_sign_issues_certificates() {
    for issuer in ["leaf", "v1", "self-signed", "no-cert-sign"] {
        let (alone, whole) = (format!("by-{issuer}"), format!("by-{issuer} {issuer}"));
        let reason = format!("its issuer 'CN={issuer}' is not a CA");
        assert_rejected(issuer, "", &alone, &reason);
        assert_rejected(issuer, "", &whole, &reason);
        assert_rejected(&format!("ca {issuer}"), "", &whole, &reason);
        if issuer != "self-signed" {
            assert_rejected("ca", "", &whole, &reason);
        }
    }
}

/// Nothing tells it from a client's own certificate, unless it has issued the node's.
#[test]
fn a_self_signed_certificate_of_version_1_is_no_ca() {
    assert_rejected("v1-ca", "", "by-v1-ca", "its issuer 'CN=v1-ca' is not a CA");
}

#[test]
fn every_revocation_list_of_an_issuer_counts() {
    for lists in ["leaf.crl middle.crl", "middle.crl leaf.crl"] {
        assert_rejected("ca", lists, "leaf", "'CN=leaf' is revoked");
        assert_rejected("leaf", lists, "leaf", "'CN=leaf' is revoked");
        assert_rejected("ca", lists, "by-middle middle", "'CN=middle' is revoked");
        assert_rejected("middle", lists, "by-middle", "'CN=middle' is revoked");
        assert_accepted("ca", lists, "v1");
    }
}

#[test]
fn a_weak_or_unfit_certificate_is_rejected_with_the_reason_and_a_command() {
    assert!(ISSUE_COMMAND.starts_with("openssl "));
    for (trusted, chain, reason) in [
        ("rsa-ca", "sha1", "is signed with SHA-1"),
        ("sha1", "sha1", "is signed with SHA-1"),
        ("rsa-ca", "pss-sha1", "is signed with SHA-1"),
        ("ca", "rsa-1024", "use RSA with 2048 to 8192 bits"),
        ("rsa-1024", "rsa-1024", "use RSA with 2048 to 8192 bits"),
        ("ca", "expired", "has expired"),
        ("expired", "expired", "has expired"),
        ("ca", "code-signing", "does not allow this use"),
        ("ca", "unknown-critical", "its chain is invalid"),
        ("ca", "by-middle", "its issuer 'CN=middle' is not trusted"),
        ("leaf", "any-usage", "its issuer 'CN=ca' is not trusted"),
    ] {
        assert_rejected(trusted, "", chain, reason);
    }
}

#[test]
fn a_node_with_a_weak_certificate_does_not_start_and_gives_a_command() {
    let (place, settings) = node("rsa-ca", "");
    place.write("node.pem", &file("sha1"));
    place.write("node.key", key("sha1"));
    for error in [server(&settings).unwrap_err(), links(&settings.files).unwrap_err()] {
        let text = error.to_string();
        assert!(text.contains("SHA-1") && text.ends_with(ISSUE_COMMAND), "{text}");
    }
}

#[test]
fn pem_files_are_read_as_any_editor_saves_them() {
    let editors: [fn(&str) -> Vec<u8>; 4] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(),
        |text| text.replace('\n', "\r").into_bytes(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| [&b"f\xfcr alle\n"[..], text.as_bytes()].concat(),
    ];
    for save in editors {
        let (place, settings) = node("ca", "leaf.crl");
        for path in ["node.pem", "node.key", "ca.pem", "revoked.pem"].map(|name| place.path(name)) {
            std::fs::write(&path, save(&std::fs::read_to_string(&path).unwrap())).unwrap();
        }
        assert!(handshakes(&settings, "any-usage").iter().all(Result::is_ok));
        assert!(handshakes(&settings, "leaf").iter().all(Result::is_err));
        assert!(
            connect(&place.client(None), &server(&place.settings(ClientAuth::None)).unwrap().config).is_ok()
        );
    }
}
