//! Parses PEM files into certificates and keys. All files of an identity are read once, together, so that the
//! same contents are compared, validated and served.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256};
use chronik_text::file::{self, Latin1};
use chronik_text::path::expand_home;
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::certificate::CertificateFields;
use super::error::TlsError;
use super::files::Files;
use super::stores::{self, Passwords, Usage};

/// The contents of an identity's files. It has no `Debug`, because it includes the key.
pub(super) struct FileContents {
    pub certificate: Vec<u8>,
    pub key: Vec<u8>,
    pub trusted_pem: Option<Vec<u8>>,
    pub crl_pem: Option<Vec<u8>>,
    pub sni_pems: Vec<Vec<u8>>,
    /// Warnings about keys that other users can read.
    pub warnings: Vec<String>,
}

impl FileContents {
    /// Reads all files, and converts them to plain PEM.
    pub(crate) fn read(files: &Files, passwords: &Passwords) -> Result<Self, TlsError> {
        let identity = |path: &Path| read_unencrypted_pem(path, Usage::Identity, passwords);
        let trusted = |path| read_unencrypted_pem(path, Usage::Trust, passwords);
        let certificate = identity(&files.certificate)?;
        Ok(Self {
            key: if files.key == files.certificate { certificate.clone() } else { identity(&files.key)? },
            certificate,
            trusted_pem: files.trusted.as_deref().map(trusted).transpose()?,
            crl_pem: files.revoked.as_deref().map(read).transpose()?,
            sni_pems: files.by_name.iter().map(|path| identity(path)).collect::<Result<_, _>>()?,
            warnings: [&files.key]
                .into_iter()
                .chain(&files.by_name)
                .filter_map(|path| permissions_warning(path))
                .collect(),
        })
    }

    /// Returns a hash of the contents, so that changes can be detected without keeping the key.
    pub(crate) fn fingerprint(&self) -> [u8; 32] {
        let mut context = Context::new(&SHA256);
        let files =
            [Some(&self.certificate), Some(&self.key), self.trusted_pem.as_ref(), self.crl_pem.as_ref()];
        for file in files.into_iter().chain(self.sni_pems.iter().map(Some)) {
            // Include the length, so that moving bytes from one file to the next changes the hash.
            context.update(&file.map_or(u64::MAX, |bytes| bytes.len() as u64).to_be_bytes());
            context.update(file.map_or(&[], Vec::as_slice));
        }
        let mut fingerprint = [0; 32];
        fingerprint.copy_from_slice(context.finish().as_ref());
        fingerprint
    }
}

/// Reads a file, and converts a store or an encrypted key to plain PEM.
pub(crate) fn read_unencrypted_pem(
    path: &Path,
    usage: Usage,
    passwords: &Passwords,
) -> Result<Vec<u8>, TlsError> {
    let bytes = read(path)?;
    Ok(stores::to_pem(path, &bytes, usage, &passwords.for_file(path))?.map_or(bytes, String::into_bytes))
}

/// Reads a file as text. Binary contents are returned unchanged, so that a later error can name their format.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes =
        File::open(expand_home(path)).and_then(file::read_bytes).map_err(|error| read_error(path, &error))?;
    match file::decode(&bytes, Latin1::Everywhere) {
        _ if stores::is_store(&bytes) => Ok(bytes),
        Ok(text) if text.contains("-----BEGIN") => Ok(text.into_bytes()),
        Err(error) if binary_kind(&bytes).is_none() => Err(read_error(path, &error)),
        _ => Ok(bytes),
    }
}

/// Returns a warning if other users can read the private key at `path`. The key is still used, because
/// Kubernetes mounts secrets with mode 0644.
fn permissions_warning(path: &Path) -> Option<String> {
    let metadata = std::fs::metadata(expand_home(path)).ok()?;
    let (location, mode) = (path.display(), metadata.mode() & 0o7777);
    is_too_permissive(metadata.mode(), metadata.uid(), process_uid()).then(|| {
        format!("{location}: others can read this private key (mode {mode:04o}); run: chmod 600 {location}")
    })
}

fn read_error(path: &Path, error: &std::io::Error) -> TlsError {
    let location = if path.as_os_str().is_empty() {
        "(no file specified)".to_owned()
    } else {
        path.display().to_string()
    };
    let remedy = match error.kind() {
        std::io::ErrorKind::InvalidData | std::io::ErrorKind::FileTooLarge => {
            "specify a PEM file or a key store"
        }
        _ => "check the path and who owns the file",
    };
    TlsError::new(location, format!("cannot be read: {error}"), remedy)
}

/// Returns whether a key's file mode is too permissive. A root-owned file may be group-readable if this
/// process is not root, because that is the only way for Kubernetes to give secrets to an unprivileged
/// process.
fn is_too_permissive(mode: u32, owner: u32, effective_uid: Option<u32>) -> bool {
    let is_shared_by_root = owner == 0 && effective_uid.is_some_and(|effective_uid| effective_uid != 0);
    let forbidden_bits = if is_shared_by_root { 0o037 } else { 0o077 };
    mode & forbidden_bits != 0
}

/// Returns this process's user id. Reading it from `/proc` avoids an unsafe call.
fn process_uid() -> Option<u32> {
    std::fs::metadata("/proc/self").ok().map(|metadata| metadata.uid())
}

/// Returns all certificates in a file, in file order. It is an error if there is none.
pub(super) fn certificates(path: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Vec<CertificateDer<'static>> = parse_all(path, bytes, "a certificate")?;
    for (index, certificate) in found.iter().enumerate() {
        if CertificateFields::parse(certificate).is_none() {
            let problem = format!("certificate {} in it cannot be parsed", index + 1);
            return Err(TlsError::new(path.display(), problem, "have it issued again"));
        }
    }
    Ok(found)
}

/// Returns all certificate revocation lists in a file. It is an error if there is none.
pub(super) fn parse_crls(
    path: &Path,
    bytes: &[u8],
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    parse_all(path, bytes, "a list of revoked certificates (X509 CRL)")
}

/// Returns the first private key in a file.
pub(super) fn key(path: &Path, bytes: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(bytes)
        .map_err(|error| wrong_contents_error(path, bytes, "a private key", &error))
}

fn parse_all<T: PemObject>(path: &Path, bytes: &[u8], wanted: &str) -> Result<Vec<T>, TlsError> {
    let found = T::pem_slice_iter(bytes)
        .collect::<Result<Vec<T>, pem::Error>>()
        .map_err(|error| wrong_contents_error(path, bytes, wanted, &error))?;
    if found.is_empty() {
        return Err(wrong_contents_error(path, bytes, wanted, &pem::Error::NoItemsFound));
    }
    Ok(found)
}

/// Builds the error for a file that lacks the wanted item, describing what it contains instead. Only PEM
/// labels are quoted, never contents, which may be a key.
fn wrong_contents_error(path: &Path, bytes: &[u8], wanted: &str, error: &pem::Error) -> TlsError {
    let location = path.display();
    if bytes.iter().all(u8::is_ascii_whitespace) {
        return TlsError::new(location, "is empty", format!("write {wanted} into it, as PEM"));
    }
    if !matches!(error, pem::Error::NoItemsFound) {
        return TlsError::new(location, "is corrupt or truncated PEM", "copy the file again");
    }
    if let Some(label) = first_label(bytes) {
        return TlsError::new(location, format!("holds {label}, not {wanted}"), "specify the right file");
    }
    let (format_name, remedy) =
        binary_kind(bytes).unwrap_or(("not PEM", "specify a file that has a line with -----BEGIN"));
    TlsError::new(location, format!("is {format_name}"), remedy)
}

/// Detects a binary format. Returns the format's name and instructions for converting it to PEM.
fn binary_kind(bytes: &[u8]) -> Option<(&'static str, &'static str)> {
    match bytes {
        _ if stores::is_store(bytes) => Some(("a key store", "specify a PEM file")),
        [0x30, 0x80..=0x84, ..] => Some(("binary (DER)", "convert it: openssl x509 -inform der")),
        _ => None,
    }
}

fn first_label(bytes: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(bytes);
    let (label, _) = text.split_once("-----BEGIN ")?.1.split_once("-----")?;
    let is_label =
        label.len() <= 40 && label.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == ' ');
    is_label.then(|| label.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_text(bytes: &[u8]) -> String {
        certificates(Path::new("node.pem"), bytes).unwrap_err().to_string()
    }

    #[test]
    fn error_names_the_actual_file_format() {
        assert_eq!(error_text(b" \n"), "node.pem: is empty; write a certificate into it, as PEM");
        assert!(error_text(b"\xFE\xED\xFE\xED\0\0\0\x02").starts_with("node.pem: is a key store; specify"));
        assert!(error_text(b"\x30\x82\x01\x01").starts_with("node.pem: is binary (DER); convert"));
        assert!(error_text(b"hello").starts_with("node.pem: is not PEM; "));
        let key = b"-----BEGIN PRIVATE KEY-----\nMDEy\n-----END PRIVATE KEY-----\n";
        assert_eq!(error_text(key), "node.pem: holds PRIVATE KEY, not a certificate; specify the right file");
        assert!(error_text(b"-----BEGIN CERTIFICATE-----\nMDEy\n").contains("is corrupt or truncated"));
        let nonsense = b"-----BEGIN CERTIFICATE-----\nMDEy\n-----END CERTIFICATE-----\n";
        assert!(error_text(nonsense).contains("certificate 1 in it cannot be parsed"));
    }

    #[test]
    fn detects_key_files_that_others_can_read() {
        assert!(!is_too_permissive(0o100_600, 7, Some(7)));
        assert!(is_too_permissive(0o100_640, 7, Some(7)));
        assert!(is_too_permissive(0o100_604, 7, Some(7)));
        assert!(!is_too_permissive(0o100_440, 0, Some(7)), "a secret that Kubernetes shares with our group");
        assert!(is_too_permissive(0o100_444, 0, Some(7)));
        assert!(is_too_permissive(0o100_440, 0, Some(0)));
        assert!(is_too_permissive(0o100_440, 0, None));
    }

    #[test]
    fn a_missing_file_is_named() {
        let error = read(Path::new("/nowhere/node.pem")).unwrap_err().to_string();
        assert!(error.starts_with("/nowhere/node.pem: cannot be read: No such file"), "{error}");
    }
}
