//! The key types and signature algorithms that are accepted in certificates and in the handshake. Pure.
//!
//! rustls's own handshake signature checks parse the certificate with a library that rejects X.509 version 1,
//! and do not support RSA-PSS keys. The checks here use only the public key.

use std::sync::Arc;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, KeyPair, RsaKeyPair, RsaParameters, RsaSignatureEncoding, UnparsedPublicKey,
};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureAlgorithm, SignatureScheme};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use x509_parser::asn1_rs::{Any, Oid};
use x509_parser::prelude::{AlgorithmIdentifier, FromDer, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::RSAPublicKey;
use x509_parser::signature_algorithm::RsaSsaPssParams;

const RSA: &str = "1.2.840.113549.1.1.1";
const RSA_PSS: &str = "1.2.840.113549.1.1.10";
const EC: &str = "1.2.840.10045.2.1";
const RSA_BITS_MIN: usize = 2048;
/// Maximum RSA key size. Larger keys would let an unauthenticated peer take much of a shard's time.
const RSA_BITS_MAX: usize = 8192;
/// P-256, P-384, P-521.
const CURVES: [&str; 3] = ["1.2.840.10045.3.1.7", "1.3.132.0.34", "1.3.132.0.35"];
/// Ed25519 and ML-DSA, whose keys and signatures have the same identifiers.
const PARAMETERLESS_ALGORITHMS: [&str; 4] =
    ["1.3.101.112", "2.16.840.1.101.3.4.3.17", "2.16.840.1.101.3.4.3.18", "2.16.840.1.101.3.4.3.19"];
/// RSA PKCS #1 and ECDSA, each with SHA-256, SHA-384 and SHA-512.
const SIGNATURES: [&str; 6] = [
    "1.2.840.113549.1.1.11",
    "1.2.840.113549.1.1.12",
    "1.2.840.113549.1.1.13",
    "1.2.840.10045.4.3.2",
    "1.2.840.10045.4.3.3",
    "1.2.840.10045.4.3.4",
];

/// A signature scheme of TLS 1.3 for RSA-PSS keys (`rsa_pss_pss_*`).
#[derive(Debug)]
struct PssScheme {
    scheme: SignatureScheme,
    hash: &'static str,
    verification_parameters: &'static RsaParameters,
    signature_encoding: &'static RsaSignatureEncoding,
}

static PSS_SCHEMES: [PssScheme; 3] = [
    PssScheme {
        scheme: SignatureScheme::Unknown(0x0809),
        hash: "2.16.840.1.101.3.4.2.1",
        verification_parameters: &signature::RSA_PSS_2048_8192_SHA256,
        signature_encoding: &signature::RSA_PSS_SHA256,
    },
    PssScheme {
        scheme: SignatureScheme::Unknown(0x080a),
        hash: "2.16.840.1.101.3.4.2.2",
        verification_parameters: &signature::RSA_PSS_2048_8192_SHA384,
        signature_encoding: &signature::RSA_PSS_SHA384,
    },
    PssScheme {
        scheme: SignatureScheme::Unknown(0x080b),
        hash: "2.16.840.1.101.3.4.2.3",
        verification_parameters: &signature::RSA_PSS_2048_8192_SHA512,
        signature_encoding: &signature::RSA_PSS_SHA512,
    },
];

/// Whether a public key is of a known kind and strong enough.
pub(super) fn is_strong_key(key: &SubjectPublicKeyInfo<'_>) -> bool {
    match key.algorithm.algorithm.to_id_string().as_str() {
        RSA | RSA_PSS => RSAPublicKey::from_der(&key.subject_public_key.data).is_ok_and(|(_, key)| {
            let mut modulus = key.modulus.iter().skip_while(|byte| **byte == 0);
            let bits =
                modulus.next().map_or(0, |first| 8 - first.leading_zeros() as usize) + 8 * modulus.count();
            (RSA_BITS_MIN..=RSA_BITS_MAX).contains(&bits)
        }),
        EC => {
            let curve = key.algorithm.parameters.clone().and_then(|curve| Oid::try_from(curve).ok());
            curve.is_some_and(|curve| CURVES.contains(&curve.to_id_string().as_str()))
        }
        other => PARAMETERLESS_ALGORITHMS.contains(&other),
    }
}

/// Whether a certificate's signature algorithm is known and strong enough.
pub(super) fn is_strong_signature(algorithm: &AlgorithmIdentifier<'_>) -> bool {
    match algorithm.algorithm.to_id_string().as_str() {
        RSA_PSS => {
            pss_hash(algorithm).is_some_and(|hash| PSS_SCHEMES.iter().any(|scheme| scheme.hash == hash))
        }
        other => SIGNATURES.contains(&other) || PARAMETERLESS_ALGORITHMS.contains(&other),
    }
}

/// Returns the hash in RSA-PSS parameters, which defaults to SHA-1, or `None` if there are no parameters.
fn pss_hash(algorithm: &AlgorithmIdentifier<'_>) -> Option<String> {
    let parameters = RsaSsaPssParams::try_from(algorithm.parameters.as_ref()?).ok()?;
    Some(parameters.hash_algorithm_oid().to_id_string())
}

/// Returns the RSA-PSS signature schemes that a key may use. Returns none if the key is not an RSA-PSS key.
fn pss_schemes(key: &AlgorithmIdentifier<'_>) -> impl Iterator<Item = &'static PssScheme> + use<> {
    let (is_pss, required_hash) = (key.algorithm.to_id_string() == RSA_PSS, pss_hash(key));
    PSS_SCHEMES
        .iter()
        .filter(move |scheme| is_pss && required_hash.as_ref().is_none_or(|hash| hash == scheme.hash))
}

/// Checks the signature by which a peer proves that it has its certificate's key.
#[derive(Clone, Copy, Debug)]
pub(super) struct HandshakeSignatureVerifier(pub WebPkiSupportedAlgorithms);

impl HandshakeSignatureVerifier {
    pub(crate) fn schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes().into_iter().chain(PSS_SCHEMES.iter().map(|pss| pss.scheme)).collect()
    }

    pub(crate) fn verify_tls13(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        match pss_schemes(&key.algorithm).find(|pss| pss.scheme == signed.scheme) {
            Some(pss) => valid_if(
                UnparsedPublicKey::new(pss.verification_parameters, &key.subject_public_key.data)
                    .verify(message, signed.signature())
                    .is_ok(),
            ),
            None => verify_tls13_signature_with_raw_key(message, &key.raw.into(), signed, &self.0),
        }
    }

    /// Verifies a TLS 1.2 handshake signature. In TLS 1.2 a scheme does not name the curve, so this tries
    /// each of the scheme's algorithms that matches the key.
    pub(crate) fn verify_tls12(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        if pss_schemes(&key.algorithm).any(|pss| pss.scheme == signed.scheme) {
            return self.verify_tls13(message, certificate, signed);
        }
        let key_algorithm_id = first_element(key.raw).ok_or(CertificateError::BadEncoding)?;
        let scheme_mappings = self.0.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut matching = scheme_mappings
            .flat_map(|(_, algorithms)| *algorithms)
            .filter(|algorithm| *algorithm.public_key_alg_id() == *key_algorithm_id);
        valid_if(matching.any(|algorithm| {
            algorithm.verify_signature(&key.subject_public_key.data, message, signed.signature()).is_ok()
        }))
    }
}

fn public_key<'a>(certificate: &'a CertificateDer<'_>) -> Result<SubjectPublicKeyInfo<'a>, Error> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.tbs_certificate.subject_pki)
}

/// Returns the contents of the first element of a DER sequence.
fn first_element(sequence: &[u8]) -> Option<&[u8]> {
    Some(Any::from_der(Any::from_der(sequence).ok()?.1.data).ok()?.1.data)
}

fn valid_if(is_valid: bool) -> Result<HandshakeSignatureValid, Error> {
    if is_valid {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// A private RSA-PSS key, which rustls does not load. It signs in TLS 1.3 only.
#[derive(Clone, Debug)]
pub(super) struct PssKey {
    pair: Arc<RsaKeyPair>,
    /// The schemes that the key allows. When used as a signer, only the chosen scheme.
    schemes: Vec<&'static PssScheme>,
}

impl PssKey {
    /// Loads an RSA-PSS key. Returns `None` for any other key type.
    pub(crate) fn load(key: &PrivateKeyDer<'_>) -> Option<Self> {
        // PKCS #8 is a sequence of version, algorithm and the key proper.
        let (rest, _version) = Any::from_der(Any::from_der(key.secret_der()).ok()?.1.data).ok()?;
        let (rest, algorithm) = AlgorithmIdentifier::from_der(rest).ok()?;
        let schemes: Vec<_> = pss_schemes(&algorithm).collect();
        schemes.first()?;
        Some(Self { pair: Arc::new(RsaKeyPair::from_der(Any::from_der(rest).ok()?.1.data).ok()?), schemes })
    }
}

impl SigningKey for PssKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let chosen = self.schemes.iter().find(|pss| offered.contains(&pss.scheme))?;
        Some(Box::new(Self { pair: Arc::clone(&self.pair), schemes: vec![chosen] }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::RSA_ENCRYPTION, self.pair.public_key()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

impl Signer for PssKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let mut signature = vec![0; self.pair.public_modulus_len()];
        let signed =
            self.pair.sign(self.schemes[0].signature_encoding, &SystemRandom::new(), message, &mut signature);
        signed.map(|()| signature).map_err(|_| Error::General("cannot sign with the RSA-PSS key".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.schemes[0].scheme
    }
}

/// Returns whether a certificate matches the private key. Returns true if the key does not expose its public
/// key.
pub(super) fn is_certificate_of(certificate: &CertificateDer<'_>, key: &dyn SigningKey) -> bool {
    let Some(signing_public_key) = key.public_key() else { return true };
    let public_keys =
        SubjectPublicKeyInfo::from_der(&signing_public_key).ok().zip(public_key(certificate).ok());
    public_keys.is_some_and(|((_, signing_public_key), certificate_public_key)| {
        signing_public_key.subject_public_key.data == certificate_public_key.subject_public_key.data
    })
}
