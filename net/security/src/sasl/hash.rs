//! The SCRAM primitives, each using the hash function of its mechanism, and random text for salts and nonces.

use std::num::NonZeroU32;

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2, rand};

use super::Mechanism;

/// Number of random bytes from which [`encode_base36`] takes its 130 bits.
const RANDOM_BYTES: usize = 17;

/// Returns the length of the mechanism's hash, which is also the length of every key.
pub(crate) fn hash_len(mechanism: Mechanism) -> usize {
    match mechanism {
        Mechanism::ScramSha256 => digest::SHA256_OUTPUT_LEN,
        _ => digest::SHA512_OUTPUT_LEN,
    }
}

/// Returns the hash of `bytes`.
pub(crate) fn digest(mechanism: Mechanism, bytes: &[u8]) -> Vec<u8> {
    let algorithm = match mechanism {
        Mechanism::ScramSha256 => &digest::SHA256,
        _ => &digest::SHA512,
    };
    digest::digest(algorithm, bytes).as_ref().to_vec()
}

/// Returns the HMAC of `bytes` under `key`.
pub(crate) fn hmac(mechanism: Mechanism, key: &[u8], bytes: &[u8]) -> Vec<u8> {
    let algorithm = match mechanism {
        Mechanism::ScramSha256 => hmac::HMAC_SHA256,
        _ => hmac::HMAC_SHA512,
    };
    hmac::sign(&hmac::Key::new(algorithm, key), bytes).as_ref().to_vec()
}

/// Computes PBKDF2, which the SCRAM RFC calls `Hi`. This is the slow step and takes milliseconds.
pub fn salted_password(mechanism: Mechanism, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
    let algorithm = match mechanism {
        Mechanism::ScramSha256 => pbkdf2::PBKDF2_HMAC_SHA256,
        _ => pbkdf2::PBKDF2_HMAC_SHA512,
    };
    let mut salted = vec![0; hash_len(mechanism)];
    pbkdf2::derive(
        algorithm,
        NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN),
        salt,
        password,
        &mut salted,
    );
    salted
}

/// Compares in constant time.
pub(crate) fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    constant_time::verify_slices_are_equal(one, other).is_ok()
}

/// Returns the bytewise XOR, with the length of the shorter input.
pub(crate) fn xor(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(one, other)| one ^ other).collect()
}

/// Returns random bytes that are suitable for keys.
pub(crate) fn random<const BYTES: usize>() -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    rand::fill(&mut bytes).expect("the system gives random bytes");
    bytes
}

/// Returns a new random nonce or salt.
pub fn random_text() -> String {
    encode_base36(random())
}

/// Encodes 130 bits as digits and lower-case letters, the format that Kafka's tools use for salts and nonces.
/// With the same format, the fake salt of a nonexistent user cannot be told from a real one.
pub(crate) fn encode_base36(mut bits: [u8; RANDOM_BYTES]) -> String {
    const BASE: u32 = 36;
    bits[0] &= 0b11;
    let mut digits = Vec::with_capacity(26);
    while bits.iter().any(|byte| *byte != 0) {
        let mut remainder = 0;
        for byte in &mut bits {
            let value = (remainder << 8) | u32::from(*byte);
            *byte = u8::try_from(value / BASE).unwrap_or(u8::MAX);
            remainder = value % BASE;
        }
        digits.push(char::from_digit(remainder, BASE).unwrap_or('0'));
    }
    digits.iter().rev().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_the_number_in_base_36() {
        let mut bits = [0; RANDOM_BYTES];
        bits[RANDOM_BYTES - 1] = 35;
        assert_eq!(encode_base36(bits), "z");
        bits[RANDOM_BYTES - 2] = 1;
        assert_eq!(encode_base36(bits), "83", "256 + 35");
        assert_eq!(encode_base36([0xff; RANDOM_BYTES]), "1omfro7zwmumr3umxudzyj6scf", "2^130 - 1");
    }

    #[test]
    fn random_text_is_long_and_never_the_same() {
        let texts: std::collections::HashSet<_> = (0..1000).map(|_| random_text()).collect();
        assert_eq!(texts.len(), 1000);
        assert!(texts.iter().all(|text| (18..=26).contains(&text.len())));
    }
}
