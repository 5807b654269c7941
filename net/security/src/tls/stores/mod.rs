//! Converts JKS and PKCS12 stores and encrypted PEM keys to plain PEM, in memory. Pure.
//!
//! The format is detected from the contents, because Java also accepts a store whose stated type is wrong.
//!
//! Invariants: no error or `Debug` output contains a password. A store yields exactly the trusted certificates that
//! Java finds in it.

mod aws_lc;
mod jks;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::error::TlsError;

/// The passwords of key stores, trust stores and encrypted keys, by file.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Passwords(BTreeMap<PathBuf, FilePasswords>);

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct FilePasswords {
    pub(crate) store: Option<String>,
    pub(crate) key: Option<String>,
}

impl Passwords {
    /// Adds the passwords of a store and of the private key in it, unless the file has them already.
    pub fn add(&mut self, file: &Path, store: Option<&str>, key: Option<&str>) {
        if store.or(key).is_some() {
            let file_passwords = self.0.entry(file.to_owned()).or_default();
            file_passwords.store = file_passwords.store.take().or(store.map(str::to_owned));
            file_passwords.key = file_passwords.key.take().or(key.map(str::to_owned));
        }
    }

    pub(super) fn for_file(&self, file: &Path) -> FilePasswords {
        self.0.get(file).cloned().unwrap_or_default()
    }
}

impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.0.keys().map(|file| (file, "[hidden]"))).finish()
    }
}

/// What a file is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    /// A private key and its certificate chain.
    Identity,
    Trust,
}

/// The entries of a store, in DER.
#[derive(Default)]
struct Entries {
    /// The private key in PKCS #8. May be left out for [`Usage::Trust`].
    key: Option<Vec<u8>>,
    /// The key's certificate, followed by its issuers.
    chain: Vec<Vec<u8>>,
    trusted: Vec<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreError {
    StorePassword,
    KeyPassword,
    SeveralKeys,
    NoKey,
    Jceks,
    /// A PKCS12 store without a checksum.
    MissingMac,
    Malformed,
}

const PEM_BEGIN: &str = "-----BEGIN ";
const ENCRYPTED_KEY_MARKERS: [&str; 2] = ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"];

/// Returns whether the contents are a binary store.
pub(super) fn is_store(bytes: &[u8]) -> bool {
    bytes.starts_with(&jks::MAGIC) || bytes.starts_with(&jks::JCEKS_MAGIC) || is_pkcs12(bytes)
}

/// PKCS12 begins with a sequence whose first element is the version 3.
fn is_pkcs12(bytes: &[u8]) -> bool {
    let [0x30, length, rest @ ..] = bytes else { return false };
    let length_bytes = usize::from(length.saturating_sub(0x80));
    rest.get(length_bytes..).is_some_and(|rest| rest.starts_with(&[2, 1, 3]))
}

/// Returns the contents of a file as plain PEM, or `None` if they need no conversion.
pub(crate) fn to_pem(
    file: &Path,
    bytes: &[u8],
    usage: Usage,
    passwords: &FilePasswords,
) -> Result<Option<String>, TlsError> {
    let converted = match str::from_utf8(bytes) {
        _ if is_store(bytes) => convert_store(bytes, usage, passwords).map(Some),
        Ok(text) if usage == Usage::Identity => decrypt_key(text, passwords),
        _ => Ok(None),
    };
    converted.map_err(|problem| to_tls_error(file, problem, usage, passwords))
}

fn convert_store(bytes: &[u8], usage: Usage, passwords: &FilePasswords) -> Result<String, StoreError> {
    let (store, key) = (passwords.store.as_deref(), passwords.key.as_deref());
    let entries = match bytes {
        _ if bytes.starts_with(&jks::JCEKS_MAGIC) => return Err(StoreError::Jceks),
        _ if bytes.starts_with(&jks::MAGIC) => jks::read(bytes, usage, store, key.or(store))?,
        _ => aws_lc::read_pkcs12(bytes, store.or(key).unwrap_or_default())?,
    };
    let certificate = |der: &Vec<u8>| pem_block("CERTIFICATE", der);
    Ok(match usage {
        Usage::Trust => entries.trusted.iter().chain(entries.chain.first()).map(certificate).collect(),
        Usage::Identity => {
            let key = entries.key.ok_or(StoreError::NoKey)?;
            entries.chain.iter().map(certificate).chain([pem_block("PRIVATE KEY", &key)]).collect()
        }
    })
}

/// Replaces the encrypted key in a PEM text with the decrypted one.
fn decrypt_key(text: &str, passwords: &FilePasswords) -> Result<Option<String>, StoreError> {
    let Some(marker) =
        ENCRYPTED_KEY_MARKERS.iter().find_map(|marker| Some(text.find(marker)? + marker.len()))
    else {
        return Ok(None);
    };
    let start = text[..marker].rfind(PEM_BEGIN).ok_or(StoreError::Malformed)?;
    let end_line = marker + text[marker..].find("-----END ").ok_or(StoreError::Malformed)?;
    let end = text[end_line..].find('\n').map_or(text.len(), |length| end_line + length + 1);
    let password = passwords.key.as_ref().or(passwords.store.as_ref()).ok_or(StoreError::KeyPassword)?;
    let key = aws_lc::decrypt_pem(&text[start..end], password)?;
    Ok(Some([&text[..start], &pem_block("PRIVATE KEY", &key), &text[end..]].concat()))
}

fn pem_block(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

fn to_tls_error(file: &Path, problem: StoreError, usage: Usage, passwords: &FilePasswords) -> TlsError {
    let store_config =
        if usage == Usage::Trust { "ssl.truststore.password" } else { "ssl.keystore.password" };
    let convert = "copy the entries that are needed into a new store with keytool -importkeystore";
    let (description, remedy) = match problem {
        StoreError::StorePassword if passwords.store.is_none() => {
            ("the store needs a password", format!("set {store_config}"))
        }
        StoreError::StorePassword => {
            ("the store's password is wrong, or the file is corrupt", format!("check {store_config}"))
        }
        StoreError::KeyPassword if passwords.key.is_none() => {
            ("the private key has a password of its own", "set ssl.key.password".to_owned())
        }
        StoreError::KeyPassword => {
            ("the private key's password is wrong", "check ssl.key.password".to_owned())
        }
        StoreError::SeveralKeys => {
            ("the store has several private keys", format!("{convert} -srcalias NAME"))
        }
        StoreError::NoKey => {
            ("the store has no private key", "specify the key store, not the trust store".to_owned())
        }
        StoreError::Jceks => ("the store is in the JCEKS format", format!("{convert} -deststoretype PKCS12")),
        StoreError::MissingMac => {
            ("the PKCS12 store has no checksum", format!("{convert} -deststorepass PASSWORD"))
        }
        StoreError::Malformed => (
            "is corrupt or truncated, or uses an unsupported algorithm",
            "copy or export the file again".to_owned(),
        ),
    };
    TlsError::new(file.display(), description, remedy)
}
