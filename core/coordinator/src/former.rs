//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod group_modern {
    pub use crate::group::modern::{
        AutoOffsetReset as StartAt, FastHeartbeat as Renewal, TopicVisibility as TopicSight,
    };
}

pub(crate) mod share_dead_letters {
    pub use crate::share::dead_letters::{
        DeadLetterBatch as Letters, DeadLetterJob as LetterJob, DeadLetterRange as DeadRun,
    };
}

pub(crate) mod share_window {
    pub use crate::share::window::Acquisition as Taking;
}

pub(crate) mod transaction {
    pub use crate::transaction::{
        ProducerIdAndEpoch as ProducerEpoch, TransactionOperation as TransactionQuestion,
        TransactionResponse as TransactionAnswer, TransactionStats as TransactionFigures,
        WriteMarkerRequest as MarkerOrder,
    };
}

mod methods {
    use crate::TransactionCoordinator;
    use crate::api::GroupRequest;
    use crate::api::GroupResponse;
    use crate::api::RequestKind;
    use crate::group::modern::FastHeartbeat;
    use crate::group::service::GroupCoordinator;
    use crate::records::Record;
    use crate::share::ShareCoordinator;
    use crate::share::ShareKey;
    use crate::share::ShareMessage;
    use crate::share::ShareState;
    use crate::share::dead_letters::DeadLetterRange;
    use crate::share::window::Holder;
    use crate::share::window::Window;
    use crate::transaction::ProducerIdAndEpoch;
    use crate::transaction::TransactionRequest;
    use crate::transaction::TransactionStats;
    use chronik_net_codec::ErrorCode;
    use chronik_net_codec::modern::Acquired;
    use chronik_net_codec::modern::ModernResponse;
    use kafka_protocol::ResponseError;

    #[doc(hidden)]
    impl GroupCoordinator {
        pub fn share_answered(&mut self, response: &ShareMessage, now_ms: u64, wall_ms: i64) {
            self.on_share_reply(response, now_ms, wall_ms);
        }

        pub fn has_strays(&self) -> bool {
            self.has_orphaned_offsets()
        }
    }

    #[doc(hidden)]
    impl GroupRequest {
        pub fn refused(&self, error: ResponseError) -> GroupResponse {
            self.rejected(error)
        }
    }

    #[doc(hidden)]
    impl ShareMessage {
        pub fn answer(&self, error: ErrorCode) -> Self {
            self.reply(error)
        }
    }

    #[doc(hidden)]
    impl TransactionCoordinator {
        pub fn figures(&self, wall_ms: i64) -> TransactionStats {
            self.stats(wall_ms)
        }
    }

    #[doc(hidden)]
    impl Window {
        pub fn take_back(&mut self, from: &Holder, ranges: &[Acquired]) {
            self.release_undelivered(from, ranges);
        }
    }

    #[doc(hidden)]
    impl GroupRequest {
        pub fn of_nobody(version: i16, kind: RequestKind) -> Self {
            Self::without_client(version, kind)
        }
    }

    #[doc(hidden)]
    impl GroupCoordinator {
        pub fn renew(&mut self, heartbeat: &FastHeartbeat<'_>, now_ms: u64) -> Option<ModernResponse> {
            self.try_fast_heartbeat(heartbeat, now_ms)
        }

        pub fn names_unknown_topics(&self, request: &GroupRequest) -> bool {
            self.references_unknown_topics(request)
        }

        pub fn open_records(&self) -> Vec<(ProducerIdAndEpoch, Vec<Record>)> {
            self.open_transaction_records()
        }
    }

    #[doc(hidden)]
    impl ShareCoordinator {
        pub fn knows_topic(&self, key: &ShareKey) -> bool {
            self.has_topic(key)
        }

        pub fn knows_all_topics(&self) -> bool {
            self.has_all_topics()
        }
    }

    #[doc(hidden)]
    impl TransactionCoordinator {
        pub fn names_unknown_topics(&self, request: &TransactionRequest) -> bool {
            self.references_unknown_topics(request)
        }
    }

    #[doc(hidden)]
    impl TransactionStats {
        pub fn and(self, other: Self) -> Self {
            self.merge(other)
        }
    }

    #[doc(hidden)]
    impl Window {
        pub fn touch(&mut self) {
            self.mark_dirty();
        }

        pub fn stored(&self, previous_state: &ShareState, written_ms: i64) -> ShareState {
            self.to_share_state(previous_state, written_ms)
        }

        pub fn follow_log_start(&mut self, log_start: i64) {
            self.advance_log_start(log_start);
        }

        pub fn dead_runs(&self) -> impl Iterator<Item = DeadLetterRange> {
            self.dead_letter_ranges()
        }
    }
}
