//! A certificate with its key, validated before use: the key matches, the certificate is currently valid, and
//! its chain is complete. Problems are therefore found at startup rather than by the first client.

use std::path::Path;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, Connection, Error, ServerConfig, ServerConnection};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::time::ASN1Time;

use super::algorithms::{PssKey, is_certificate_of};
use super::certificate::CertificateFields;
use super::error::TlsError;
use super::pem;
use super::rejection::{ISSUE_COMMAND, Problem, Rejection};
use super::trust::{Role, TrustStore};

/// The certificate chain that is presented to peers, with its private key.
pub(super) struct Identity {
    pub resolver: Arc<SingleCertAndKey>,
    pub chain: Vec<CertificateDer<'static>>,
    pub fields: CertificateFields,
}

impl Identity {
    /// Loads a certificate and its key, and checks that they match and are valid at `now`. The paths are used
    /// only in errors.
    pub(crate) fn load(
        (certificate, certificate_bytes): (&Path, &[u8]),
        (key, key_bytes): (&Path, &[u8]),
        provider: &CryptoProvider,
        now: UnixTime,
    ) -> Result<Self, TlsError> {
        let chain = pem::certificates(certificate, certificate_bytes)?;
        let leaf = chain.first().and_then(CertificateFields::parse).ok_or_else(|| {
            TlsError::new(certificate.display(), "holds no certificate", "write one into it, as PEM")
        })?;
        let private_key = pem::key(key, key_bytes)?;
        let signer = match PssKey::load(&private_key) {
            Some(pss) => Arc::new(pss),
            // Omit the reason, because it could reveal something about the key.
            None => provider.key_provider.load_private_key(private_key).map_err(|_| {
                TlsError::new(
                    key.display(),
                    "is not a supported key type, or is too short",
                    format!("use ECDSA P-256 or RSA 2048: {ISSUE_COMMAND}"),
                )
            })?,
        };
        check_key_matches(certificate, key, &chain, &*signer)?;
        let certified = CertifiedKey::new(chain.clone(), signer);
        check_validity_period(certificate, &leaf, now)?;
        Ok(Self { resolver: Arc::new(SingleCertAndKey::from(certified)), chain, fields: leaf })
    }

    /// Checks that clients can build a chain from the leaf to a CA. Returns a warning if the chain cannot be
    /// checked here, because it depends on the clients' trust stores.
    pub(crate) fn check_chain(
        &self,
        path: &Path,
        trust_store: Option<&TrustStore>,
        now: UnixTime,
    ) -> Result<Option<String>, TlsError> {
        let location = path.display();
        let (leaf, intermediates) = (&self.chain[0], &self.chain[1..]);
        if intermediates.is_empty() && self.fields.is_self_issued {
            return Ok(Some(format!(
                "{location}: is self-signed; each client must be configured to trust this exact file"
            )));
        }
        // A listener's certificate may come from a CA that is not in `trust_store`, because that CA must not be
        // trusted for client certificates. The last certificate in the listener's file then serves as the
        // trust anchor.
        let anchors: Vec<_> = trust_store
            .into_iter()
            .flat_map(TrustStore::certificates)
            .chain(intermediates.last())
            .cloned()
            .collect();
        if anchors.is_empty() {
            return Ok(Some(format!(
                "{location}: holds no intermediate certificate; clients must trust '{}' itself",
                self.fields.issuer
            )));
        }
        let verified =
            TrustStore::from_certificates(path, anchors)?.verify(leaf, intermediates, Role::Server, now);
        verified.map(|()| None).map_err(|rejection| rejection_error(path, &self.fields, &rejection))
    }
}

fn check_key_matches(
    certificate: &Path,
    key: &Path,
    chain: &[CertificateDer<'_>],
    signer: &dyn SigningKey,
) -> Result<(), TlsError> {
    match chain.iter().position(|candidate| is_certificate_of(candidate, signer)) {
        Some(0) => Ok(()),
        Some(_) => {
            let description =
                format!("the certificate for the key {} is not the first one in the file", key.display());
            Err(TlsError::new(certificate.display(), description, "put it first, then the intermediates"))
        }
        None => {
            let description = format!("is not the key of the certificate in {}", certificate.display());
            Err(TlsError::new(
                key.display(),
                description,
                "specify a certificate and a key that were issued together",
            ))
        }
    }
}

fn check_validity_period(path: &Path, leaf: &CertificateFields, now: UnixTime) -> Result<(), TlsError> {
    let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if leaf.expires_at_s < now_s {
        let description = format!("the certificate has expired on {}", date(leaf.expires_at_s));
        return Err(TlsError::new(path.display(), description, "have it renewed"));
    }
    if leaf.not_before_s > now_s {
        let description = format!("the certificate is not valid before {}", date(leaf.not_before_s));
        return Err(TlsError::new(path.display(), description, "check this machine's clock"));
    }
    Ok(())
}

fn date(at_s: i64) -> String {
    ASN1Time::from_timestamp(at_s).map_or_else(|_| format!("second {at_s}"), |time| time.to_string())
}

/// Builds the error that explains why peers would reject this node's own certificate.
pub(super) fn rejection_error(path: &Path, leaf: &CertificateFields, rejection: &Rejection) -> TlsError {
    let location = path.display();
    match &rejection.problem {
        Problem::UnknownIssuer(_) => TlsError::new(
            location,
            format!(
                "an intermediate certificate is missing: there is no chain from the issuer '{}' to a \
                 trusted CA",
                leaf.issuer
            ),
            "append that issuer's certificate to the file",
        ),
        Problem::Revoked(subject) if *subject == rejection.subject => {
            TlsError::new(location, "the certificate is revoked", "have a new one issued")
        }
        Problem::Purpose(_) => TlsError::new(
            location,
            "the certificate is not meant for this use (extended key usage)",
            format!(
                "have it issued for server authentication, and also for client authentication if it is used \
                 between nodes: {ISSUE_COMMAND}"
            ),
        ),
        problem => TlsError::new(
            location,
            format!("peers would reject it: {problem}"),
            format!("issue a valid one: {ISSUE_COMMAND}"),
        ),
    }
}

/// Performs a complete handshake in memory and returns the two connected ends.
pub(super) fn handshake_in_memory(
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    host: ServerName<'static>,
) -> Result<(Connection, Connection), Error> {
    let mut client = Connection::from(ClientConnection::new(client, host)?);
    let mut server = Connection::from(ServerConnection::new(server)?);
    while client.is_handshaking() || server.is_handshaking() {
        let transferred_bytes = transfer(&mut client, &mut server)? + transfer(&mut server, &mut client)?;
        if transferred_bytes == 0 {
            return Err(Error::HandshakeNotComplete);
        }
    }
    Ok((client, server))
}

/// Transfers the pending TLS data from one end to the other. Returns the number of bytes.
pub(super) fn transfer(from: &mut Connection, to: &mut Connection) -> Result<usize, Error> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).map_err(|error| Error::General(error.to_string()))?;
    }
    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        to.read_tls(&mut rest).map_err(|error| Error::General(error.to_string()))?;
        to.process_new_packets()?;
    }
    Ok(bytes.len())
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, KeyUsagePurpose};

    use super::super::tests::{Fixture, HOST, connect};
    use super::super::{CertificateAuthority, ClientAuth, peer_configs, server};

    /// Returns the error message for an identity with invalid files.
    fn error_text(fixture: &Fixture) -> String {
        let message = server(&fixture.settings(ClientAuth::None)).unwrap_err().to_string();
        message.replace(&format!("{}/", fixture.directory.path().display()), "")
    }

    #[test]
    fn each_identity_error_is_one_clear_line() {
        let fixture = Fixture::new();
        fixture.write("node.key", &fixture.authority.key_pem());
        assert_eq!(
            error_text(&fixture),
            "node.key: is not the key of the certificate in node.pem; specify a certificate and a key that \
             were issued together"
        );

        fixture.write_node_identity(
            &fixture.issue_custom(|params| params.not_after = rcgen::date_time_ymd(2020, 1, 1)),
        );
        assert_eq!(
            error_text(&fixture),
            "node.pem: the certificate has expired on Jan  1 00:00:00 2020 +00:00; have it renewed"
        );
        fixture.write_node_identity(
            &fixture.issue_custom(|params| params.not_before = rcgen::date_time_ymd(3000, 1, 1)),
        );
        assert!(error_text(&fixture).contains("is not valid before Jan  1 00:00:00 3000"));
        fixture.write_node_identity(
            &fixture.issue_custom(|params| {
                params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]
            }),
        );
        assert!(error_text(&fixture).contains("not meant for this use"));

        let node = fixture.authority.issue_node_certificate(&[HOST.to_owned()], 1).unwrap();
        fixture.write_node_identity(&node);
        fixture
            .write("node.pem", &format!("{}{}", fixture.authority.certificate_pem(), node.certificate_pem));
        assert_eq!(
            error_text(&fixture),
            "node.pem: the certificate for the key node.key is not the first one in the file; put it first, \
             then the intermediates"
        );
        fixture.write("node.pem", "");
        assert_eq!(error_text(&fixture), "node.pem: is empty; write a certificate into it, as PEM");
    }

    /// Kubernetes mounts secrets with mode 0644.
    #[test]
    fn a_key_that_others_can_read_is_used_with_a_warning() {
        let fixture = Fixture::new();
        std::fs::set_permissions(fixture.path("node.key"), Permissions::from_mode(0o644)).unwrap();
        let warnings = server(&fixture.settings(ClientAuth::None)).unwrap().warnings;
        assert!(
            warnings[0].contains("node.key: others can read this private key (mode 0644); run: chmod 600"),
            "{warnings:?}"
        );
        assert!(peer_configs(&fixture.files()).is_ok());
    }

    #[test]
    fn a_missing_intermediate_is_named_and_accepted_once_it_is_there() {
        let fixture = Fixture::new();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "Middle CA");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let root_key = KeyPair::generate().unwrap();
        let mut root = CertificateParams::default();
        root.distinguished_name.push(rcgen::DnType::CommonName, "Root CA");
        root.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        fixture.write("ca.pem", &root.self_signed(&root_key).unwrap().pem());
        let key = KeyPair::generate().unwrap();
        let intermediate = params.signed_by(&key, &Issuer::new(root, root_key)).unwrap();

        let authority = CertificateAuthority::load(&intermediate.pem(), &key.serialize_pem()).unwrap();
        let node = authority.issue_node_certificate(&[HOST.to_owned()], 1).unwrap();
        fixture.write_node_identity(&node);
        let identity = server(&fixture.settings(ClientAuth::None)).unwrap();
        assert!(connect(&fixture.client(None), &identity.config).is_ok());
        assert!(peer_configs(&fixture.files()).is_ok());

        let leaf = node.certificate_pem.split_inclusive("-----END CERTIFICATE-----").next().unwrap();
        fixture.write("node.pem", leaf);
        let missing = "node.pem: an intermediate certificate is missing: there is no chain from the issuer 'CN=Middle \
             CA' to a trusted CA; append that issuer's certificate to the file";
        assert_eq!(error_text(&fixture), missing);
        assert!(peer_configs(&fixture.files()).unwrap_err().to_string().ends_with(missing));
    }
}
