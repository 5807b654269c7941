//! Tests with the files that `fixtures/generate` has written with keytool and openssl.

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::*;
use crate::client::ClientSecurity;
use crate::tls::{Files, Reloader, TlsSettings, client_config_from_security};

const STORE_PASSWORD: Option<&str> = Some("store-secret");

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tls/stores/fixtures").join(name)
}

fn convert(bytes: &[u8], usage: Usage, store: Option<&str>, key: Option<&str>) -> Result<String, String> {
    let passwords = FilePasswords { store: store.map(str::to_owned), key: key.map(str::to_owned) };
    to_pem(Path::new("FILE"), bytes, usage, &passwords)
        .map(Option::unwrap_or_default)
        .map_err(|error| error.to_string())
}

fn read(name: &str) -> Vec<u8> {
    std::fs::read(fixture(name)).unwrap()
}

fn assert_certificates(pem: &str, names: &[&str]) {
    let expected =
        names.iter().map(|name| CertificateDer::from_pem_slice(&read(&format!("{name}.pem"))).unwrap());
    assert!(
        CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::unwrap).eq(expected),
        "{names:?}: {pem}"
    );
}

#[test]
fn every_key_store_and_encrypted_key_serves_a_listener_and_a_client() {
    for (certificate, key, store_password, key_password) in [
        ("openssl.p12", "openssl.p12", STORE_PASSWORD, None),
        ("legacy.p12", "legacy.p12", STORE_PASSWORD, STORE_PASSWORD),
        ("empty-password.p12", "empty-password.p12", None, None),
        ("keytool.p12", "keytool.p12", STORE_PASSWORD, None),
        ("keytool.jks", "keytool.jks", STORE_PASSWORD, None),
        ("both.p12", "both.p12", STORE_PASSWORD, None),
        ("both.jks", "both.jks", STORE_PASSWORD, None),
        ("key-password.jks", "key-password.jks", STORE_PASSWORD, Some("kéy-secret")),
        ("node.pem", "pkcs8.key", None, Some("key-secret")),
        ("node.pem", "pkcs8-legacy.key", None, Some("key-secret")),
        ("node.pem", "traditional.key", None, Some("key-secret")),
    ] {
        let pem = convert(&read(key), Usage::Identity, store_password, key_password).unwrap();
        PrivateKeyDer::from_pem_slice(pem.as_bytes()).unwrap();
        if certificate == key {
            assert_certificates(&pem, &["node", "intermediate", "root"]);
        }
        let files = Files { certificate: fixture(certificate), key: fixture(key), ..Files::default() };
        let mut passwords = Passwords::default();
        passwords.add(&files.key, store_password, key_password);
        let text = format!(
            "security.protocol=SSL\nssl.truststore.location={}\nssl.certificate.location={}\nssl.key.location={}\n\
             ssl.keystore.password={}\nssl.key.password={}\n",
            fixture("trust.jks").display(),
            files.certificate.display(),
            files.key.display(),
            store_password.unwrap_or_default(),
            key_password.unwrap_or_default(),
        );
        let security = ClientSecurity::from_properties(&text).unwrap();
        client_config_from_security(&security).unwrap();
        assert!(!format!("{security:?} {passwords:?}").contains("secret"));
        let mut reloader =
            Reloader::with_passwords(TlsSettings { files, ..TlsSettings::default() }, &passwords).unwrap();
        assert!(reloader.reload_if_changed().is_none() && reloader.reload().is_ok(), "{key}");
    }
}

#[test]
fn a_trust_store_yields_what_java_trusts() {
    for (name, password, trusted) in [
        ("trust.jks", STORE_PASSWORD, &["root"][..]),
        ("trust.jks", None, &["root"]),
        ("trust.p12", STORE_PASSWORD, &["root"]),
        ("both.jks", STORE_PASSWORD, &["root", "node"]),
        ("both.p12", STORE_PASSWORD, &["root", "node"]),
        ("keytool.jks", STORE_PASSWORD, &["node"]),
        ("keytool.p12", STORE_PASSWORD, &["node"]),
    ] {
        assert_certificates(&convert(&read(name), Usage::Trust, password, None).unwrap(), trusted);
    }
}

#[test]
fn an_encrypted_key_may_share_its_file_with_the_certificates() {
    let bytes = ["node.pem", "traditional.key", "intermediate.pem"].map(read).concat();
    let pem = convert(&bytes, Usage::Identity, None, Some("key-secret")).unwrap();
    assert_certificates(&pem, &["node", "intermediate"]);
}

#[test]
fn a_mistake_is_named_without_the_password() {
    let wrong_password = Some("wrong-secret");
    for (name, usage, store, key, expected_error) in [
        (
            "keytool.jks",
            Usage::Identity,
            wrong_password,
            None,
            "password is wrong, or the file is corrupt; check ssl.keystore.password",
        ),
        (
            "keytool.p12",
            Usage::Identity,
            wrong_password,
            None,
            "password is wrong, or the file is corrupt; check ssl.keystore.password",
        ),
        ("legacy.p12", Usage::Identity, wrong_password, None, "password is wrong"),
        ("trust.p12", Usage::Trust, wrong_password, None, "check ssl.truststore.password"),
        ("trust.p12", Usage::Trust, None, None, "needs a password; set ssl.truststore.password"),
        ("keytool.jks", Usage::Identity, None, None, "needs a password; set ssl.keystore.password"),
        ("key-password.jks", Usage::Identity, STORE_PASSWORD, None, "set ssl.key.password"),
        (
            "key-password.jks",
            Usage::Identity,
            STORE_PASSWORD,
            wrong_password,
            "password is wrong; check ssl.key.password",
        ),
        ("pkcs8.key", Usage::Identity, None, None, "set ssl.key.password"),
        ("pkcs8.key", Usage::Identity, None, wrong_password, "password is wrong; check ssl.key.password"),
        (
            "traditional.key",
            Usage::Identity,
            None,
            wrong_password,
            "password is wrong; check ssl.key.password",
        ),
        ("two-keys.jks", Usage::Identity, STORE_PASSWORD, None, "several private keys"),
        ("two-keys.p12", Usage::Identity, STORE_PASSWORD, None, "several private keys"),
        ("trust.jks", Usage::Identity, STORE_PASSWORD, None, "no private key"),
        ("trust.p12", Usage::Identity, STORE_PASSWORD, None, "no private key"),
    ] {
        let error = convert(&read(name), usage, store, key).unwrap_err();
        assert!(
            error.starts_with("FILE: ") && error.contains(expected_error) && !error.contains("secret"),
            "{name}: {error}"
        );
    }
}

#[test]
fn a_truncated_or_corrupt_jks_store_is_rejected() {
    let bytes = read("both.jks");
    for index in jks::MAGIC.len()..bytes.len() {
        assert!(convert(&bytes[..index], Usage::Identity, STORE_PASSWORD, None).is_err());
        let mut corrupt = bytes.clone();
        corrupt[index] ^= 0x7F;
        assert!(convert(&corrupt, Usage::Identity, STORE_PASSWORD, None).is_err());
        // Without the store's password, the corruption reaches the decryption of the key.
        drop(convert(&corrupt, Usage::Identity, None, STORE_PASSWORD));
    }
}
