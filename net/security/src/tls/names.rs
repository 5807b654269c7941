//! Maps a client's certificate to its principal. Kafka ACLs contain the subject as Java's
//! `X500Principal.getName()` formats it, so the output here must match character for character, including its
//! quirks. Otherwise the name would match no ACL.

use rustls_pki_types::CertificateDer;
use x509_parser::der_parser::asn1_rs::{Any, Tag};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use super::certificate::CertificateFields;
use super::error::TlsError;
pub use super::rules::MappingRules;
use crate::principal::Principal;

/// The only attribute types that Java writes as keywords. All others are written as OIDs.
const ATTRIBUTE_KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

/// Returns a certificate's subject in Java's form of RFC 2253, last component first: `CN=alice,O=Example`.
pub fn subject_name(certificate: &CertificateDer<'_>) -> Result<String, TlsError> {
    match X509Certificate::from_der(certificate) {
        Ok((_, parsed)) => Ok(java_name(parsed.subject())),
        Err(_) => Err(TlsError::new("certificate", "cannot be parsed", "have it issued again")),
    }
}

/// Returns a certificate's expiry time in seconds since 1970, or `None` if it is malformed. rustls does not
/// check expiry for a resumed session, so the caller must.
#[must_use]
pub fn expires_at_s(certificate: &CertificateDer<'_>) -> Option<i64> {
    CertificateFields::parse(certificate).map(|fields| fields.expires_at_s)
}

/// Returns a client's principal from its certificate chain, leaf first. A client without a certificate is
/// `User:ANONYMOUS`. Returns `None` if no rule matches the subject, in which case the connection must be
/// closed.
#[must_use]
pub fn principal(certificates: Option<&[CertificateDer<'_>]>, rules: &MappingRules) -> Option<Principal> {
    match certificates.and_then(<[_]>::first) {
        None => Some(Principal::anonymous()),
        Some(leaf) => rules.apply(&subject_name(leaf).ok()?).map(|name| Principal::user(&name)),
    }
}

pub(super) fn java_name(name: &X509Name<'_>) -> String {
    let parts: Vec<String> =
        name.iter_rdn().map(|part| part.iter().map(java_attribute).collect::<Vec<_>>().join("+")).collect();
    parts.into_iter().rev().collect::<Vec<_>>().join(",")
}

fn java_attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = attribute.attr_type().to_id_string();
    let value = attribute.attr_value();
    let keyword = ATTRIBUTE_KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    match (keyword, text_of(value)) {
        (Some(keyword), Some(text)) => format!("{keyword}={}", escape_value(&text)),
        (Some(keyword), None) => format!("{keyword}=#{}", hex(value)),
        (None, _) => format!("{oid}=#{}", hex(value)),
    }
}

/// Returns the value as text if Java treats its type as a string. Java 17 decoded all string types as UTF-8,
/// which garbles umlauts in the legacy types; this follows later versions.
fn text_of(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String => Some(String::from_utf8_lossy(value.data).into_owned()),
        Tag::BmpString => {
            let units = value.data.chunks(2).map(|pair| match pair {
                [high, low] => u16::from_be_bytes([*high, *low]),
                _ => char::REPLACEMENT_CHARACTER as u16,
            });
            Some(char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect())
        }
        Tag::PrintableString | Tag::T61String | Tag::Ia5String | Tag::GeneralString => {
            Some(value.data.iter().map(|byte| char::from(*byte)).collect())
        }
        _ => None,
    }
}

fn escape_value(text: &str) -> String {
    let is_blank = |c: char| c == ' ' || c == '\r';
    let first = text.find(|c| !is_blank(c)).unwrap_or(text.len());
    let last = text.rfind(|c| !is_blank(c)).unwrap_or(0);
    let mut escaped = String::with_capacity(text.len() + 8);
    for (at, c) in text.char_indices() {
        match c {
            '\0' => escaped.push_str("\\00"),
            ',' | '=' | '+' | '<' | '>' | '#' | ';' | '"' | '\\' => escaped.extend(['\\', c]),
            _ if at < first || at > last => escaped.extend(['\\', c]),
            _ => escaped.push(c),
        }
    }
    escaped
}

/// Returns the whole value as hex-encoded DER, including its tag and length.
fn hex(value: &Any<'_>) -> String {
    let mut bytes = vec![tag_byte(value)];
    let length = value.data.len();
    if length < 0x80 {
        bytes.push(length as u8);
    } else {
        let digits: Vec<u8> = length.to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
        bytes.push(0x80 | digits.len() as u8);
        bytes.extend(digits);
    }
    bytes.extend_from_slice(value.data);
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn tag_byte(value: &Any<'_>) -> u8 {
    let constructed = if value.header.constructed() { 0x20 } else { 0 };
    (value.class() as u8) << 6 | constructed | (value.tag().0 as u8 & 0x1F)
}

#[cfg(test)]
mod tests {
    use super::super::golden::JAVA_NAMES;
    use super::*;

    #[test]
    fn subject_names_match_java() {
        for (description, der, java) in JAVA_NAMES {
            let der: Vec<u8> = (0..der.len())
                .step_by(2)
                .map(|at| u8::from_str_radix(&der[at..at + 2], 16).unwrap())
                .collect();
            let (_, name) = X509Name::from_der(&der).unwrap();
            assert_eq!(java_name(&name), java, "{description}");
        }
    }

    #[test]
    fn certificate_that_matches_no_rule_has_no_principal() {
        let authority = super::super::CertificateAuthority::new("alice", 1).unwrap();
        let leaf =
            rustls_pki_types::pem::PemObject::from_pem_slice(authority.certificate_pem().as_bytes()).unwrap();
        let name = |rules: &str| {
            let rules = MappingRules::parse(rules).unwrap();
            principal(Some(std::slice::from_ref(&leaf)), &rules).map(|principal| principal.to_string())
        };
        assert_eq!(name("DEFAULT").as_deref(), Some("User:CN=alice"));
        assert_eq!(name("RULE:CN=(.*)/$1/U").as_deref(), Some("User:ALICE"));
        assert_eq!(name("RULE:OU=.*/x/"), None);
        let empty_chain_principal = principal(Some(&[]), &MappingRules::default());
        assert_eq!(empty_chain_principal, Some(Principal::anonymous()));
        let malformed_chain = [CertificateDer::from(vec![1, 2, 3])];
        assert_eq!(principal(Some(&malformed_chain), &MappingRules::default()), None);
    }
}
