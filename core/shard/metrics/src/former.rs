//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod security {
    pub use crate::security::ConnectionGuard as Visit;
}

mod methods {
    use crate::ShardMetrics;
    use crate::pauses::Cause;
    use crate::pauses::Pauses;
    use crate::security::ConnectionGuard;
    use crate::security::Outcomes;
    use crate::security::SecurityMetrics;
    use chronik_security::quota::QuotaKey;
    use chronik_security::sasl::Mechanism;
    use chronik_wal_format::batch::BatchInfo;

    #[doc(hidden)]
    impl Cause {
        pub fn of_turn(took_ms: u64, ran_ms: u64) -> Self {
            Self::of_step(took_ms, ran_ms)
        }
    }

    #[doc(hidden)]
    impl Pauses {
        pub fn note(&self, cause: Cause, took_ms: u64) -> bool {
            self.record(cause, took_ms)
        }
    }

    #[doc(hidden)]
    impl SecurityMetrics {
        pub fn name_listeners<'a>(&self, names: impl Iterator<Item = &'a String>) {
            self.register_listeners(names);
        }

        pub fn visit(&self, listener: &str) -> ConnectionGuard {
            self.track_connection(listener)
        }

        pub fn login(&self, mechanism: Option<Mechanism>, succeeded: bool) {
            self.record_authentication(mechanism, succeeded);
        }

        pub fn logins(&self) -> impl Iterator<Item = (&'static str, &Outcomes)> {
            self.authentications()
        }
    }

    #[doc(hidden)]
    impl ShardMetrics {
        pub fn answered(&self, api_key: i16, request_bytes: usize, micros: u64) {
            self.record_request(api_key, request_bytes, micros);
        }
    }

    #[doc(hidden)]
    impl ConnectionGuard {
        pub fn secured(&mut self) {
            self.record_handshake_success();
        }

        pub fn failed(&self) {
            self.record_tls_failure();
        }
    }

    #[doc(hidden)]
    impl ShardMetrics {
        pub fn batch_in(&self, info: &BatchInfo) {
            self.record_produced_batch(info);
        }

        pub fn throttled(&self, quota: QuotaKey, throttle_time_ms: u64) {
            self.record_throttle_time(quota, throttle_time_ms);
        }
    }
}
