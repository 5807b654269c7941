//! Statistics of the TLS handshakes of a run.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use rustls::{CommonState, HandshakeKind};
use serde::{Deserialize, Serialize};

/// Handshake counters shared by all threads of a run. They are updated at most a few thousand times per
/// second.
#[derive(Debug, Default)]
pub struct HandshakeCounters {
    /// Version and cipher suite, which are the same for all connections to a cluster.
    version_and_cipher: OnceLock<(String, String)>,
    full_count: AtomicU64,
    resumed_count: AtomicU64,
}

/// The TLS statistics as they appear in the report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsStats {
    /// Version of the protocol.
    pub version: String,
    /// Cipher suite.
    pub cipher: String,
    /// Number of full handshakes, in which the broker presented its certificate.
    pub full_handshakes: u64,
    /// Number of handshakes that resumed an earlier session.
    pub resumed_handshakes: u64,
}

impl HandshakeCounters {
    /// Counts a completed handshake.
    pub fn record_handshake(&self, state: &CommonState) {
        let count = match state.handshake_kind() {
            Some(HandshakeKind::Resumed) => &self.resumed_count,
            _ => &self.full_count,
        };
        count.fetch_add(1, Ordering::Relaxed);
        self.version_and_cipher.get_or_init(|| {
            let version = state.protocol_version().map(|version| format!("{version:?}"));
            let cipher = state.negotiated_cipher_suite().map(|suite| format!("{:?}", suite.suite()));
            // Convert rustls's names to the conventional spelling.
            (
                version.unwrap_or_default().replace('_', "."),
                cipher.unwrap_or_default().replace("TLS13_", "TLS_"),
            )
        });
    }

    /// Returns the statistics, or `None` if there was no handshake.
    pub fn stats(&self) -> Option<TlsStats> {
        let (version, cipher) = self.version_and_cipher.get()?.clone();
        Some(TlsStats {
            version,
            cipher,
            full_handshakes: self.full_count.load(Ordering::Relaxed),
            resumed_handshakes: self.resumed_count.load(Ordering::Relaxed),
        })
    }
}
