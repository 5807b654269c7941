//! Reads PKCS12 stores and encrypted PEM keys with AWS-LC, which has both the current and the legacy ciphers.
//!
//! Invariant: AWS-LC's error queue, which aws-lc-rs shares, is empty when a function returns.

use std::ffi::CString;
use std::mem::MaybeUninit;
use std::ptr;

use aws_lc_sys as sys;

use super::{Entries, StoreError};
use crate::tls::path::{AwsLcCertificate, Stack, clear_error_queue};

/// More than any supported private key has.
const KEY_BYTES_MAX: usize = 32 << 10;

/// An owned private key, or null.
struct Key(*mut sys::EVP_PKEY);

impl Key {
    fn to_pkcs8(&self) -> Result<Vec<u8>, StoreError> {
        let (mut der, mut builder) = (vec![0; KEY_BYTES_MAX], MaybeUninit::<sys::CBB>::uninit());
        // SAFETY: the builder is initialized first. It writes only within `der`, and owns no memory. The key is
        // valid unless it is null.
        let length = clear_error_queue(unsafe {
            let is_written = !self.0.is_null()
                && sys::CBB_init_fixed(builder.as_mut_ptr(), der.as_mut_ptr(), der.len()) == 1
                && sys::EVP_marshal_private_key(builder.as_mut_ptr(), self.0) == 1;
            is_written.then(|| sys::CBB_len(builder.as_ptr()))
        });
        der.truncate(length.ok_or(StoreError::Malformed)?);
        Ok(der)
    }

    fn matches(&self, certificate: &AwsLcCertificate) -> bool {
        // SAFETY: the certificate is valid, and so is the key unless it is null.
        !self.0.is_null()
            && clear_error_queue(unsafe { sys::X509_check_private_key(certificate.as_ptr(), self.0) }) == 1
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        // SAFETY: `self` owns the key, which may be null.
        unsafe { sys::EVP_PKEY_free(self.0) }
    }
}

/// Returns the PKCS #8 encoding of an encrypted PEM block.
pub(super) fn decrypt_pem(block: &str, password: &str) -> Result<Vec<u8>, StoreError> {
    let password = CString::new(password).map_err(|_| StoreError::KeyPassword)?;
    // SAFETY: the BIO only reads `block`, and is freed here. Without a callback, the last argument is the password,
    // which is only read.
    let key = Key(clear_error_queue(unsafe {
        let input = sys::BIO_new_mem_buf(block.as_ptr().cast(), block.len().cast_signed());
        if input.is_null() {
            return Err(clear_error_queue(StoreError::Malformed));
        }
        let key =
            sys::PEM_read_bio_PrivateKey(input, ptr::null_mut(), None, password.as_ptr().cast_mut().cast());
        sys::BIO_free(input);
        key
    }));
    // These formats have no checksum, so a wrong password may cause any error.
    if key.0.is_null() { Err(StoreError::KeyPassword) } else { key.to_pkcs8() }
}

pub(super) fn read_pkcs12(bytes: &[u8], password: &str) -> Result<Entries, StoreError> {
    let password = CString::new(password).map_err(|_| StoreError::StorePassword)?;
    let (mut key, stack) =
        (Key(ptr::null_mut()), Stack::from_certificates(&[]).ok_or(StoreError::Malformed)?);
    let mut input = sys::CBS { data: bytes.as_ptr(), len: bytes.len() };
    // SAFETY: all pointers are valid for the call. We own the key and the certificates that it returns.
    if unsafe {
        sys::PKCS12_get_key_and_certs(&raw mut key.0, stack.0.cast(), &raw mut input, password.as_ptr())
    } != 1
    {
        // SAFETY: takes no arguments.
        let error = clear_error_queue(unsafe { sys::ERR_peek_error() });
        return Err(match (sys::ERR_GET_LIB(error), sys::ERR_GET_REASON(error)) {
            (sys::ERR_LIB_PKCS8 | sys::ERR_LIB_PKCS12, sys::PKCS8_R_INCORRECT_PASSWORD) => {
                StoreError::StorePassword
            }
            (sys::ERR_LIB_PKCS8, sys::PKCS8_R_MULTIPLE_PRIVATE_KEYS_IN_PKCS12) => StoreError::SeveralKeys,
            (sys::ERR_LIB_PKCS8, sys::PKCS8_R_MISSING_MAC) => StoreError::MissingMac,
            _ => StoreError::Malformed,
        });
    }
    // SAFETY: the stack holds only certificates that we own, and each is taken once.
    let pop = || unsafe { AwsLcCertificate::from_owned(sys::OPENSSL_sk_pop(stack.0).cast()) };
    let mut remaining: Vec<AwsLcCertificate> = std::iter::from_fn(pop).collect();
    remaining.reverse();
    // The store does not say which certificates form the key's chain. Those that remain are the trusted ones.
    let mut chain: Vec<AwsLcCertificate> = Vec::new();
    while let Some(index) = remaining.iter().position(|candidate| match chain.last() {
        None => key.matches(candidate),
        Some(last) => {
            !last.issuer_name_matches(last)
                && last.issuer_name_matches(candidate)
                && last.is_signed_by(candidate)
        }
    }) {
        chain.push(remaining.remove(index));
    }
    let encode_all = |all: &[AwsLcCertificate]| {
        all.iter().map(AwsLcCertificate::to_der).collect::<Option<_>>().ok_or(StoreError::Malformed)
    };
    let key = (!key.0.is_null()).then(|| key.to_pkcs8()).transpose()?;
    Ok(Entries { key, chain: encode_all(&chain)?, trusted: encode_all(&remaining)? })
}
