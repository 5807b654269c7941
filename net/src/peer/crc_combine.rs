//! Computes the checksum of two concatenated slices from their individual checksums, so that bytes with a
//! known checksum are not checksummed again. Pure.
//!
//! A CRC is a polynomial remainder, and appending bytes multiplies it by a power of x modulo the polynomial.
//! A table holds the multiplier for each power-of-two length, so combining takes a few hundred nanoseconds
//! for any length. Checksumming 64 KiB takes ten times as long.

/// The CRC-32C polynomial. Bit 31 is the coefficient of x^0, as in the checksum itself.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;

/// Entry n is the factor by which appending 2^n bytes multiplies a checksum.
const SHIFT_FACTORS: [u32; 32] = {
    // x^8: one byte.
    let mut powers = [ONE >> 8; 32];
    let mut n = 1;
    while n < 32 {
        powers[n] = multiply_polynomials(powers[n - 1], powers[n - 1]);
        n += 1;
    }
    powers
};

/// The product of two remainders.
const fn multiply_polynomials(a: u32, mut b: u32) -> u32 {
    let mut sum = 0;
    let mut power = ONE;
    while power != 0 {
        if a & power != 0 {
            sum ^= b;
        }
        // Multiply by x.
        b = (b >> 1) ^ (POLYNOMIAL & (b & 1).wrapping_neg());
        power >>= 1;
    }
    sum
}

/// Returns the CRC-32C of two concatenated slices. `first_crc` and `second_crc` are the checksums of the first and
/// second slice, and `second_length_bytes` is the length of the second.
pub(super) fn combine(first_crc: u32, second_crc: u32, second_length_bytes: u32) -> u32 {
    let bits = (0..32).filter(|bit| second_length_bytes >> bit & 1 == 1);
    bits.fold(first_crc, |crc, bit| multiply_polynomials(SHIFT_FACTORS[bit], crc)) ^ second_crc
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn combined_checksum_equals_checksum_of_concatenation(bytes in prop::collection::vec(any::<u8>(), 0..3_000), at in 0_usize..3_000) {
            let (front, rest) = bytes.split_at(at.min(bytes.len()));
            let sum = combine(crc32c::crc32c(front), crc32c::crc32c(rest), u32::try_from(rest.len()).unwrap());
            prop_assert_eq!(sum, crc32c::crc32c(&bytes));
        }
    }

    #[test]
    fn combines_checksums_of_long_slices() {
        for bytes in [65_536, 1 << 20, 5_000_001] {
            let rest = vec![7; bytes];
            let combined_crc =
                combine(crc32c::crc32c(b"front"), crc32c::crc32c(&rest), u32::try_from(bytes).unwrap());
            assert_eq!(combined_crc, crc32c::crc32c_append(crc32c::crc32c(b"front"), &rest));
        }
    }
}
