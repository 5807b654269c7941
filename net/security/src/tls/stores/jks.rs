//! Reads Java's JKS format. Pure.
//!
//! ```text
//! magic | version u32 | count u32 | entries | SHA-1 of the password, a fixed phrase and all of the above
//! entry:       tag u32 | alias | time u64 | 1: protected key, count u32, certificates; or 2: certificate
//! certificate: type (version 2 only) | length u32 | DER
//! ```
//! The `jks` crate is not used, because it allocates and indexes by unchecked lengths. A corrupt file would end a
//! node that reloads its certificates.

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN};
use x509_parser::der_parser::der::parse_der;

use super::{Entries, StoreError, Usage};

pub(super) const MAGIC: [u8; 4] = [0xFE, 0xED, 0xFE, 0xED];
pub(super) const JCEKS_MAGIC: [u8; 4] = [0xCE; 4];
const CHECKSUM_PHRASE: &[u8] = b"Mighty Aphrodite";

const KEY_ENTRY: u32 = 1;
const TRUSTED_ENTRY: u32 = 2;

struct Reader<'a> {
    rest: &'a [u8],
    version: u32,
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], StoreError> {
        self.rest.split_off(..length).ok_or(StoreError::Malformed)
    }

    fn read_uint(&mut self, length: usize) -> Result<u32, StoreError> {
        Ok(self.take(length)?.iter().fold(0, |number, byte| number << 8 | u32::from(*byte)))
    }

    fn read_length_prefixed(&mut self, prefix_length: usize) -> Result<&'a [u8], StoreError> {
        let length = self.read_uint(prefix_length)?;
        self.take(length as usize)
    }

    fn certificate(&mut self) -> Result<Vec<u8>, StoreError> {
        if self.version > 1 {
            self.read_length_prefixed(2)?;
        }
        self.read_length_prefixed(4).map(<[u8]>::to_vec)
    }
}

/// Reads a store. As in Java, its checksum is verified only if its password is given.
pub(super) fn read(
    bytes: &[u8],
    usage: Usage,
    store_password: Option<&str>,
    key_password: Option<&str>,
) -> Result<Entries, StoreError> {
    let mut reader = Reader { rest: &bytes[MAGIC.len()..], version: 0 };
    reader.version = reader.read_uint(4)?;
    let (mut entries, mut keys) = (Entries::default(), Vec::new());
    for _ in 0..reader.read_uint(4)? {
        let (tag, _alias, _time) = (reader.read_uint(4)?, reader.read_length_prefixed(2)?, reader.take(8)?);
        match tag {
            KEY_ENTRY => {
                let key = reader.read_length_prefixed(4)?;
                let chain: Result<Vec<_>, _> =
                    (0..reader.read_uint(4)?).map(|_| reader.certificate()).collect();
                keys.push((key, chain?));
            }
            TRUSTED_ENTRY => entries.trusted.push(reader.certificate()?),
            _ => return Err(StoreError::Malformed),
        }
    }
    let checksummed_bytes = &bytes[..bytes.len() - reader.rest.len()];
    let checksum = reader.take(SHA1_OUTPUT_LEN)?;
    if store_password
        .is_some_and(|password| sha1(password, &[CHECKSUM_PHRASE, checksummed_bytes]) != checksum)
    {
        return Err(StoreError::StorePassword);
    }
    if usage == Usage::Trust {
        entries.trusted.extend(keys.into_iter().filter_map(|(_, chain)| chain.into_iter().next()));
    } else if let Some((key, chain)) = keys.pop() {
        if !keys.is_empty() {
            return Err(StoreError::SeveralKeys);
        }
        (entries.key, entries.chain) =
            (Some(decrypt(key, key_password.ok_or(StoreError::StorePassword)?)?), chain);
    }
    Ok(entries)
}

/// Decrypts `salt | key XOR a chain of hashes | hash of the key`, which is wrapped in an EncryptedPrivateKeyInfo.
fn decrypt(der: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let (_, info) = parse_der(der).map_err(|_| StoreError::Malformed)?;
    let data = info.as_sequence().ok().and_then(|fields| fields.get(1)?.as_slice().ok());
    let (salt, rest) =
        data.and_then(<[u8]>::split_first_chunk::<SHA1_OUTPUT_LEN>).ok_or(StoreError::Malformed)?;
    let (encrypted, checksum) = rest.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or(StoreError::Malformed)?;
    let (mut key, mut pad) = (encrypted.to_vec(), salt.to_vec());
    for block in key.chunks_mut(SHA1_OUTPUT_LEN) {
        pad = sha1(password, &[&pad]);
        block.iter_mut().zip(&pad).for_each(|(byte, pad)| *byte ^= pad);
    }
    if sha1(password, &[&key]) == checksum { Ok(key) } else { Err(StoreError::KeyPassword) }
}

fn sha1(password: &str, parts: &[&[u8]]) -> Vec<u8> {
    let mut context = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    password.encode_utf16().for_each(|unit| context.update(&unit.to_be_bytes()));
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().to_vec()
}
