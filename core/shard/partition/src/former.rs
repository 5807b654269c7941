//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod root {
    pub use crate::WaiterKind as Waiting;
}

pub(crate) mod append {
    pub use crate::append::{AcceptedBatch as Accepted, AppendCheck as Checked, rejection as refusal};
}

pub(crate) mod in_sync {
    pub use crate::in_sync::IsrState as InSync;
}

pub(crate) mod read {
    pub use crate::read::ReadParams as Reading;
}

pub(crate) mod sequence_gaps {
    pub use crate::sequence_gaps::SequenceGaps as Gaps;
}

mod methods {
    use crate::Partition;
    use crate::request::FetchItem;
    use crate::request::FetchOutcome;
    use crate::request::HeaderTrust;
    use crate::request::ProduceOutcome;
    use crate::sequence_gaps::SequenceGaps;
    use bytes::Bytes;
    use chronik_net_codec::ErrorCode;
    use chronik_wal::batch::ProduceLimits;
    use chronik_wal::types::NodeId;
    use chronik_wal::types::Term;

    #[doc(hidden)]
    impl crate::rate_budget::Budget {
        pub fn is_free(&self, now_ms: u64) -> bool {
            self.is_available(now_ms)
        }

        pub fn free_at_ms(&self) -> u64 {
            self.available_at_ms()
        }

        pub fn forget(&self) {
            self.reset();
        }
    }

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

    #[doc(hidden)]
    impl SequenceGaps {
        pub fn may_close(&mut self, producer_id: i64, now_ms: u64) -> bool {
            self.try_tolerate(producer_id, now_ms)
        }
    }

    #[doc(hidden)]
    impl Partition {
        pub fn producers_as_data(&self) -> Bytes {
            self.encode_producer_state()
        }

        pub fn read_elsewhere(&self, item: &FetchItem, term: Term, preferred: NodeId) -> FetchOutcome {
            self.redirect_to_replica(item, term, preferred)
        }
    }

    #[doc(hidden)]
    impl SequenceGaps {
        pub fn expect(&mut self, now_ms: u64) {
            self.start_tolerance_window(now_ms);
        }

        pub fn are_expected(&self, now_ms: u64) -> bool {
            self.is_in_tolerance_window(now_ms)
        }
    }
}
