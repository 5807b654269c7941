//! Whose code does the arithmetic of TLS, for listeners, links and clients alike.
//!
//! AWS-LC does all of it, with one exception. It uses the wide instructions for AES (VAES) only together with AVX-512.
//! Where a processor has the first without the second, as AMD's Zen 3 and Intel's desktop processors do, ring encrypts
//! the records of TLS 1.3: 0.13 s a GB instead of 0.26 (AES-128-GCM, records of 16 KiB, Zen 3).
//!
//! Invariant: every processor offers the same suites in the same order.

use rustls::crypto::{CryptoProvider, aws_lc_rs, ring};

/// The fastest on this processor.
pub(super) fn fastest() -> CryptoProvider {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("vaes") && !is_x86_feature_detected!("avx512f") {
        return with_ring();
    }
    aws_lc_rs::default_provider()
}

#[cfg_attr(not(target_arch = "x86_64"), allow(dead_code))]
fn with_ring() -> CryptoProvider {
    let faster = [ring::cipher_suite::TLS13_AES_128_GCM_SHA256, ring::cipher_suite::TLS13_AES_256_GCM_SHA384];
    let mut provider = aws_lc_rs::default_provider();
    for suite in &mut provider.cipher_suites {
        *suite = faster.into_iter().find(|other| other.suite() == suite.suite()).unwrap_or(*suite);
    }
    provider
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suites_are_the_same_whoever_encrypts() {
        let names = |suites: &[rustls::SupportedCipherSuite]| {
            suites.iter().map(|suite| suite.suite()).collect::<Vec<_>>()
        };
        assert_eq!(names(&with_ring().cipher_suites), names(aws_lc_rs::ALL_CIPHER_SUITES));
    }
}
