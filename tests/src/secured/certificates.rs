//! Client certificates for tests: valid ones, and ones that a server must reject.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

/// A certificate and its key, as PEM files.
#[derive(Debug, Clone)]
pub struct Files {
    /// The certificate.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// The validity period of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Validity {
    /// Valid for one more day.
    Valid,
    /// Expired one day ago.
    Expired,
}

/// Issues a client certificate, signed by the CA whose `ca.pem` and `ca.key` are in `ca_directory`.
#[must_use]
pub fn issue(ca_directory: &Path, directory: &Path, name: &str, validity: Validity) -> Files {
    let (certificate, key) =
        sign(ca_directory, params_with_name(name), validity, vec![ExtendedKeyUsagePurpose::ClientAuth]);
    write(directory, name, &certificate, &key)
}

/// Replaces the node certificate that `security init` created. The new one is valid for only one day, so that
/// the two can be distinguished.
pub fn renew(ca_directory: &Path, node: &Path) {
    let hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut params = CertificateParams::new(hosts.to_vec()).expect("valid host names");
    params.distinguished_name = params_with_name(&hosts[0]).distinguished_name;
    let purposes = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let (certificate, key) = sign(ca_directory, params, Validity::Valid, purposes);
    write(node, "node", &certificate, &key);
}

fn sign(
    ca_directory: &Path,
    mut params: CertificateParams,
    validity: Validity,
    purposes: Vec<ExtendedKeyUsagePurpose>,
) -> (String, KeyPair) {
    let read =
        |file: &str| std::fs::read_to_string(ca_directory.join(file)).expect("the CA's file can be read");
    let key = KeyPair::from_pem(&read("ca.key")).expect("the CA's key");
    let issuer = Issuer::from_ca_cert_pem(&read("ca.pem"), key).expect("the CA's certificate");
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().expect("a clock past 1970");
    let day = Duration::from_secs(24 * 60 * 60);
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + (now - 2 * day);
    params.not_after = epoch + if validity == Validity::Expired { now - day } else { now + day };
    params.extended_key_usages = purposes;
    let key_pair = KeyPair::generate().expect("a key");
    (params.signed_by(&key_pair, &issuer).expect("a certificate").pem(), key_pair)
}

/// Creates an unrelated CA, as `ca.pem` and `ca.key` in `directory`.
pub fn create_ca(directory: &Path) {
    std::fs::create_dir_all(directory).expect("the directory can be created");
    let mut params = params_with_name("somebody else");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let key = KeyPair::generate().expect("a key");
    let certificate = params.self_signed(&key).expect("a certificate");
    let files = write(directory, "ca", &certificate.pem(), &key);
    assert!(files.certificate.ends_with("ca.pem"));
}

fn params_with_name(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn write(directory: &Path, name: &str, certificate: &str, key: &KeyPair) -> Files {
    let files = Files {
        certificate: directory.join(format!("{name}.pem")),
        key: directory.join(format!("{name}.key")),
    };
    std::fs::write(&files.certificate, certificate).expect("the certificate can be written");
    std::fs::write(&files.key, key.serialize_pem()).expect("the key can be written");
    files
}
