//! Reads PKCS12 stores and encrypted PEM keys with AWS-LC, which has both the current and the legacy ciphers.
//!
//! Invariant: AWS-LC's error queue, which aws-lc-rs shares, is empty when a function returns.

use std::ffi::CString;
use std::mem::MaybeUninit;
use std::ptr;

use aws_lc_sys as sys;

use super::{Entries, Problem};
use crate::tls::path::{Parsed, Stack, cleared};

/// More than any supported private key has.
const KEY_BYTES_MAX: usize = 32 << 10;

/// An owned private key, or null.
struct Key(*mut sys::EVP_PKEY);

impl Key {
    fn to_pkcs8(&self) -> Result<Vec<u8>, Problem> {
        let (mut der, mut builder) = (vec![0; KEY_BYTES_MAX], MaybeUninit::<sys::CBB>::uninit());
        // SAFETY: the builder is initialized first. It writes only within `der`, and owns no memory. The key is
        // valid unless it is null.
        let length = cleared(unsafe {
            let is_written = !self.0.is_null()
                && sys::CBB_init_fixed(builder.as_mut_ptr(), der.as_mut_ptr(), der.len()) == 1
                && sys::EVP_marshal_private_key(builder.as_mut_ptr(), self.0) == 1;
            is_written.then(|| sys::CBB_len(builder.as_ptr()))
        });
        der.truncate(length.ok_or(Problem::Malformed)?);
        Ok(der)
    }

    fn matches(&self, certificate: &Parsed) -> bool {
        // SAFETY: the certificate is valid, and so is the key unless it is null.
        !self.0.is_null()
            && cleared(unsafe { sys::X509_check_private_key(certificate.as_ptr(), self.0) }) == 1
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        // SAFETY: `self` owns the key, which may be null.
        unsafe { sys::EVP_PKEY_free(self.0) }
    }
}

/// Returns the PKCS #8 encoding of an encrypted PEM block.
pub(super) fn decrypt_pem(block: &str, password: &str) -> Result<Vec<u8>, Problem> {
    let password = CString::new(password).map_err(|_| Problem::KeyPassword)?;
    // SAFETY: the BIO only reads `block`, and is freed here. Without a callback, the last argument is the password,
    // which is only read.
    let key = Key(cleared(unsafe {
        let input = sys::BIO_new_mem_buf(block.as_ptr().cast(), block.len().cast_signed());
        if input.is_null() {
            return Err(cleared(Problem::Malformed));
        }
        let key =
            sys::PEM_read_bio_PrivateKey(input, ptr::null_mut(), None, password.as_ptr().cast_mut().cast());
        sys::BIO_free(input);
        key
    }));
    // These formats have no checksum, so a wrong password may cause any error.
    if key.0.is_null() { Err(Problem::KeyPassword) } else { key.to_pkcs8() }
}

pub(super) fn read_pkcs12(bytes: &[u8], password: &str) -> Result<Entries, Problem> {
    let password = CString::new(password).map_err(|_| Problem::StorePassword)?;
    let (mut key, stack) = (Key(ptr::null_mut()), Stack::of(&[]).ok_or(Problem::Malformed)?);
    let mut input = sys::CBS { data: bytes.as_ptr(), len: bytes.len() };
    // SAFETY: all pointers are valid for the call. We own the key and the certificates that it returns.
    if unsafe {
        sys::PKCS12_get_key_and_certs(&raw mut key.0, stack.0.cast(), &raw mut input, password.as_ptr())
    } != 1
    {
        // SAFETY: takes no arguments.
        let error = cleared(unsafe { sys::ERR_peek_error() });
        return Err(match (sys::ERR_GET_LIB(error), sys::ERR_GET_REASON(error)) {
            (sys::ERR_LIB_PKCS8 | sys::ERR_LIB_PKCS12, sys::PKCS8_R_INCORRECT_PASSWORD) => {
                Problem::StorePassword
            }
            (sys::ERR_LIB_PKCS8, sys::PKCS8_R_MULTIPLE_PRIVATE_KEYS_IN_PKCS12) => Problem::SeveralKeys,
            (sys::ERR_LIB_PKCS8, sys::PKCS8_R_MISSING_MAC) => Problem::Unprotected,
            _ => Problem::Malformed,
        });
    }
    // SAFETY: the stack holds only certificates that we own, and each is taken once.
    let pop = || unsafe { Parsed::from_owned(sys::OPENSSL_sk_pop(stack.0).cast()) };
    let mut others: Vec<Parsed> = std::iter::from_fn(pop).collect();
    others.reverse();
    // The store does not say which certificates form the key's chain. Those that remain are the trusted ones.
    let mut chain: Vec<Parsed> = Vec::new();
    while let Some(index) = others.iter().position(|one| match chain.last() {
        None => key.matches(one),
        Some(last) => !last.names_issuer(last) && last.names_issuer(one) && last.is_signed_by(one),
    }) {
        chain.push(others.remove(index));
    }
    let encoded =
        |all: &[Parsed]| all.iter().map(Parsed::to_der).collect::<Option<_>>().ok_or(Problem::Malformed);
    let key = (!key.0.is_null()).then(|| key.to_pkcs8()).transpose()?;
    Ok(Entries { key, chain: encoded(&chain)?, trusted: encoded(&others)? })
}
