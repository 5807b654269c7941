//! Certificates and keys embedded in the properties file.
//!
//! In a properties file, PEM text is usually written with continuation lines, which are joined into one long
//! line with spaces instead of line breaks. Kafka accepts that but PEM parsers do not, so this module
//! restores the line breaks.

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// Line length required by RFC 7468.
const LINE_CHARS: usize = 64;

/// The expected content of a property.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Certificates,
    Key,
}

/// Reformats the text as standard PEM, dropping everything between blocks. The error describes the problem
/// without quoting the text.
pub(super) fn normalize(text: &str, content: Content) -> Result<String, &'static str> {
    let mut normalized = String::with_capacity(text.len() + text.len() / LINE_CHARS + 1);
    let mut has_expected_block = false;
    let mut rest = text;
    while let Some((_, block)) = rest.split_once(BEGIN) {
        let (label, block) = block.split_once(DASHES).ok_or("the line with BEGIN does not end in -----")?;
        let end = format!("-----END {label}-----");
        let (body, after) = block.split_once(end.as_str()).ok_or("the line with END is missing")?;
        if body.contains("ENCRYPTED") {
            return Err("the key is encrypted in OpenSSL's old format, which is read only from a file");
        }
        if !body.chars().all(|c| c.is_ascii_alphanumeric() || "+/=".contains(c) || c.is_ascii_whitespace()) {
            return Err("the text between BEGIN and END is not Base64");
        }
        has_expected_block |= match content {
            Content::Certificates => label == "CERTIFICATE",
            Content::Key => label.ends_with("PRIVATE KEY"),
        };
        normalized.extend([BEGIN, label, DASHES]);
        for (index, c) in body.chars().filter(|c| !c.is_ascii_whitespace()).enumerate() {
            if index % LINE_CHARS == 0 {
                normalized.push('\n');
            }
            normalized.push(c);
        }
        normalized.extend(["\n", &end, "\n"]);
        rest = after;
    }
    match (has_expected_block, content) {
        (true, _) => Ok(normalized),
        (false, Content::Certificates) => Err("it holds no certificate"),
        (false, Content::Key) => Err("it holds no private key"),
    }
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::pem::PemObject;
    use rustls_pki_types::{CertificateDer, PrivateKeyDer};

    use super::*;

    #[test]
    fn one_long_line_becomes_pem() {
        let Ok(certified_key) = rcgen::generate_simple_self_signed(["localhost".to_owned()]) else {
            panic!("no certificate")
        };
        let join_lines = |pem: String| pem.replace('\n', " ");
        let certificates = join_lines(certified_key.cert.pem().repeat(2));
        let Ok(normalized) = normalize(&certificates, Content::Certificates) else { panic!("refused") };
        let read: Vec<_> = CertificateDer::pem_slice_iter(normalized.as_bytes()).flatten().collect();
        assert_eq!(read, [certified_key.cert.der().clone(), certified_key.cert.der().clone()]);

        let key = join_lines(certified_key.signing_key.serialize_pem());
        let Ok(normalized) = normalize(&key, Content::Key) else { panic!("refused") };
        assert!(PrivateKeyDer::from_pem_slice(normalized.as_bytes()).is_ok());
        assert_eq!(normalize(&key, Content::Certificates), Err("it holds no certificate"));
        assert_eq!(normalize(&certificates, Content::Key), Err("it holds no private key"));
    }

    #[test]
    fn broken_blocks_are_rejected() {
        for (text, problem) in [
            ("", "no private key"),
            ("/etc/key.pem", "no private key"),
            ("-----BEGIN PRIVATE KEY", "BEGIN"),
            ("-----BEGIN PRIVATE KEY----- AA==", "END"),
            ("-----BEGIN PRIVATE KEY----- A?== -----END PRIVATE KEY-----", "Base64"),
            (
                "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAA==\n-----END RSA PRIVATE KEY-----",
                "encrypted",
            ),
        ] {
            let Err(error) = normalize(text, Content::Key) else { panic!("{text} was accepted") };
            assert!(error.contains(problem), "{text}: {error}");
        }
    }
}
