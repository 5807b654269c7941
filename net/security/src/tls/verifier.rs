//! Connects [`TrustStore`] to rustls. It checks the certificate of a client or a server during the handshake, and
//! logs the reason for each rejection. Each verifier belongs to one configuration and is shared by the
//! shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::algorithms::HandshakeSignatureVerifier;
use super::certificate::{CertificateFields, SubjectAltName};
use super::rejection::ISSUE_COMMAND;
use super::sni::matches_host;
use super::trust::{Role, TrustStore};

/// Maximum number of rejections logged per second. Anyone who can reach the port can cause one.
const REJECTION_LOGS_PER_SECOND_MAX: u64 = 10;

/// How a server's certificate is checked against the host name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HostCheck {
    /// No check: `ssl.endpoint.identification.algorithm` is empty.
    Off,
    /// The host must be a subject alternative name.
    AlternativeNames,
    /// The host must be a subject alternative name or, as in Kafka's clients, the common name of a
    /// certificate without DNS names.
    AlternativeNamesOrCommonName,
}

/// Verifies the certificates of peers.
#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` accepts every chain. It is used only for the self-test handshake, never for a peer.
    trust: Option<Arc<TrustStore>>,
    signature_verifier: HandshakeSignatureVerifier,
    role: Role,
    host_check: HostCheck,
    is_client_auth_required: bool,
    issuers: Vec<DistinguishedName>,
    /// The Unix time of the last rejection in seconds, and the number of rejections during that second.
    log_rate_window: (AtomicU64, AtomicU64),
}

impl Verifier {
    /// Creates a verifier for the certificates of connecting peers in this role.
    pub(crate) fn for_clients(
        trust: &Arc<TrustStore>,
        provider: &CryptoProvider,
        role: Role,
        is_required: bool,
    ) -> Arc<Self> {
        let issuers = trust.issuer_names().into_iter().map(DistinguishedName::from).collect();
        Arc::new(Self {
            trust: Some(Arc::clone(trust)),
            role,
            is_client_auth_required: is_required,
            issuers,
            ..Self::new(provider)
        })
    }

    /// Creates a verifier for server certificates.
    pub(crate) fn for_servers(
        trust: &Arc<TrustStore>,
        provider: &CryptoProvider,
        host_check: HostCheck,
    ) -> Arc<Self> {
        Arc::new(Self { trust: Some(Arc::clone(trust)), host_check, ..Self::new(provider) })
    }

    /// Creates a verifier that checks only that the server has its certificate's key, for testing this node's
    /// own identity.
    pub(crate) fn for_self_test(provider: &CryptoProvider) -> Arc<Self> {
        Arc::new(Self::new(provider))
    }

    fn new(provider: &CryptoProvider) -> Self {
        Self {
            trust: None,
            signature_verifier: HandshakeSignatureVerifier(provider.signature_verification_algorithms),
            role: Role::Server,
            host_check: HostCheck::Off,
            is_client_auth_required: true,
            issuers: Vec::new(),
            log_rate_window: Default::default(),
        }
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(trust) = &self.trust else { return Ok(()) };
        trust.verify(leaf, intermediates, self.role, now).map_err(|rejection| {
            self.log_rejection(now, &rejection);
            rejection.into()
        })
    }

    fn log_rejection(&self, now: UnixTime, rejection: &dyn std::fmt::Display) {
        let (second, count) = &self.log_rate_window;
        if second.swap(now.as_secs(), Ordering::Relaxed) != now.as_secs() {
            count.store(0, Ordering::Relaxed);
        }
        if count.fetch_add(1, Ordering::Relaxed) < REJECTION_LOGS_PER_SECOND_MAX {
            tracing::warn!("{rejection}");
        }
    }

    fn check_host(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let fields = CertificateFields::parse(leaf).ok_or(CertificateError::BadEncoding)?;
        let has_dns_name = fields.names.iter().any(|name| matches!(name, SubjectAltName::Dns(_)));
        let uses_common_name = self.host_check == HostCheck::AlternativeNamesOrCommonName
            && !has_dns_name
            && matches!(host, ServerName::DnsName(_))
            && self.trust.as_ref().is_none_or(|trust| !trust.may_constrain_names(intermediates));
        let common_name =
            fields.common_name.filter(|_| uses_common_name).map(|name| SubjectAltName::from_host(&name));
        let presented: Vec<String> =
            fields.names.iter().chain(&common_name).map(SubjectAltName::to_string).collect();
        if matches_host(&presented, &host.to_str()) {
            return Ok(());
        }
        let (host_name, names) = (host.to_str(), format!("{presented:?}"));
        self.log_rejection(now, &format_args!("a certificate for {names:.300} is rejected: it does not name the host {host_name}. To issue a valid one: {ISSUE_COMMAND}"));
        Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
    }
}

/// The methods that rustls's client and server certificate verifier traits have in common.
macro_rules! handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.signature_verifier.verify_tls12(message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.signature_verifier.verify_tls13(message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.signature_verifier.schemes()
        }
    };
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_client_auth_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.issuers
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    handshake_signatures!();
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(leaf, intermediates, now)?;
        if self.host_check != HostCheck::Off {
            self.check_host(leaf, intermediates, host, now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    handshake_signatures!();
}
