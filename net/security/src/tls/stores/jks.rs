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

use super::{Entries, Problem, Usage};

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
    fn take(&mut self, length: usize) -> Result<&'a [u8], Problem> {
        self.rest.split_off(..length).ok_or(Problem::Malformed)
    }

    fn number(&mut self, length: usize) -> Result<u32, Problem> {
        Ok(self.take(length)?.iter().fold(0, |number, byte| number << 8 | u32::from(*byte)))
    }

    fn prefixed(&mut self, prefix_length: usize) -> Result<&'a [u8], Problem> {
        let length = self.number(prefix_length)?;
        self.take(length as usize)
    }

    fn certificate(&mut self) -> Result<Vec<u8>, Problem> {
        if self.version > 1 {
            self.prefixed(2)?;
        }
        self.prefixed(4).map(<[u8]>::to_vec)
    }
}

/// Reads a store. As in Java, its checksum is verified only if its password is given.
pub(super) fn read(
    bytes: &[u8],
    usage: Usage,
    store_password: Option<&str>,
    key_password: Option<&str>,
) -> Result<Entries, Problem> {
    let mut reader = Reader { rest: &bytes[MAGIC.len()..], version: 0 };
    reader.version = reader.number(4)?;
    let (mut entries, mut keys) = (Entries::default(), Vec::new());
    for _ in 0..reader.number(4)? {
        let (tag, _alias, _time) = (reader.number(4)?, reader.prefixed(2)?, reader.take(8)?);
        match tag {
            KEY_ENTRY => {
                let key = reader.prefixed(4)?;
                let chain: Result<Vec<_>, _> = (0..reader.number(4)?).map(|_| reader.certificate()).collect();
                keys.push((key, chain?));
            }
            TRUSTED_ENTRY => entries.trusted.push(reader.certificate()?),
            _ => return Err(Problem::Malformed),
        }
    }
    let covered = &bytes[..bytes.len() - reader.rest.len()];
    let checksum = reader.take(SHA1_OUTPUT_LEN)?;
    if store_password.is_some_and(|password| sha1(password, &[CHECKSUM_PHRASE, covered]) != checksum) {
        return Err(Problem::StorePassword);
    }
    if usage == Usage::Trust {
        entries.trusted.extend(keys.into_iter().filter_map(|(_, chain)| chain.into_iter().next()));
    } else if let Some((key, chain)) = keys.pop() {
        if !keys.is_empty() {
            return Err(Problem::SeveralKeys);
        }
        (entries.key, entries.chain) =
            (Some(decrypt(key, key_password.ok_or(Problem::StorePassword)?)?), chain);
    }
    Ok(entries)
}

/// Decrypts `salt | key XOR a chain of hashes | hash of the key`, which is wrapped in an EncryptedPrivateKeyInfo.
fn decrypt(der: &[u8], password: &str) -> Result<Vec<u8>, Problem> {
    let (_, info) = parse_der(der).map_err(|_| Problem::Malformed)?;
    let data = info.as_sequence().ok().and_then(|fields| fields.get(1)?.as_slice().ok());
    let (salt, rest) =
        data.and_then(<[u8]>::split_first_chunk::<SHA1_OUTPUT_LEN>).ok_or(Problem::Malformed)?;
    let (encrypted, checksum) = rest.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or(Problem::Malformed)?;
    let (mut key, mut pad) = (encrypted.to_vec(), salt.to_vec());
    for block in key.chunks_mut(SHA1_OUTPUT_LEN) {
        pad = sha1(password, &[&pad]);
        block.iter_mut().zip(&pad).for_each(|(byte, pad)| *byte ^= pad);
    }
    if sha1(password, &[&key]) == checksum { Ok(key) } else { Err(Problem::KeyPassword) }
}

fn sha1(password: &str, parts: &[&[u8]]) -> Vec<u8> {
    let mut context = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    password.encode_utf16().for_each(|unit| context.update(&unit.to_be_bytes()));
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().to_vec()
}
