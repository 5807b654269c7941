//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod append {
    pub use crate::append::rejection as refusal;
}

mod methods {
    use crate::Partition;
    use crate::request::FetchOutcome;
    use crate::request::HeaderTrust;
    use crate::request::ProduceOutcome;
    use chronik_net_codec::ErrorCode;
    use chronik_wal::batch::ProduceLimits;

    #[doc(hidden)]
    impl FetchOutcome {
        pub fn refused(error: ErrorCode) -> Self {
            Self::rejected(error)
        }

        pub fn leave_later_aborted(&mut self) {
            self.remove_later_aborted();
        }
    }

    #[doc(hidden)]
    impl Partition {
        pub fn must_open(&self, records: &[u8], header: HeaderTrust, wall_ms: i64) -> Option<ProduceLimits> {
            self.must_decompress(records, header, wall_ms)
        }
    }

    #[doc(hidden)]
    impl ProduceOutcome {
        pub fn refused(error: ErrorCode) -> Self {
            Self::rejected(error)
        }
    }
}
