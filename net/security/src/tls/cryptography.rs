//! Selects the crypto library for TLS on listeners, peer connections and clients.
//!
//! AWS-LC is used for everything, with one exception. AWS-LC uses the vector AES instructions (VAES) only if
//! the processor also has AVX-512. On processors that have VAES without AVX-512, such as AMD Zen 3 and Intel
//! desktop processors, the `ring` crate encrypts TLS 1.3 records instead. It takes 0.13 s per GB rather than
//! 0.26 (AES-128-GCM, 16 KiB records, Zen 3).
//!
//! Invariant: the same cipher suites are offered, in the same order, on every processor.

use rustls::crypto::{CryptoProvider, aws_lc_rs, ring};

/// Returns the fastest crypto provider for this processor.
pub(super) fn fastest_provider() -> CryptoProvider {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("vaes") && !is_x86_feature_detected!("avx512f") {
        return with_ring();
    }
    aws_lc_rs::default_provider()
}

#[cfg_attr(not(target_arch = "x86_64"), allow(dead_code))]
fn with_ring() -> CryptoProvider {
    let ring_suites =
        [ring::cipher_suite::TLS13_AES_128_GCM_SHA256, ring::cipher_suite::TLS13_AES_256_GCM_SHA384];
    let mut provider = aws_lc_rs::default_provider();
    for suite in &mut provider.cipher_suites {
        *suite = ring_suites.into_iter().find(|other| other.suite() == suite.suite()).unwrap_or(*suite);
    }
    provider
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cipher_suites_are_the_same_for_both_libraries() {
        let names = |suites: &[rustls::SupportedCipherSuite]| {
            suites.iter().map(|suite| suite.suite()).collect::<Vec<_>>()
        };
        assert_eq!(names(&with_ring().cipher_suites), names(aws_lc_rs::ALL_CIPHER_SUITES));
    }
}
