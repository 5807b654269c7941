//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod root {
    pub use crate::{
        AUTHORIZED_OPERATIONS_OMITTED as OPERATIONS_NOT_ASKED, ApiError as Fault, NotEncoded as Unsent,
        truncate_message as sentence,
    };
}

pub(crate) mod modern {
    pub use crate::modern::{
        DescribeShareOffsetsGroup as AskedStarts, GroupHeartbeatResponse as HeartbeatAnswer,
        ShareAcknowledgeResponse as ShareAcknowledgeAnswer, ShareFetchResponse as ShareFetchAnswer,
        StreamsHeartbeatResponse as StreamsAnswer,
    };
}

pub(crate) mod peer_protocol {
    pub use crate::peer_protocol::{
        FRAGMENTS_FROM as PIECES_FROM, UNFRAGMENTED_BODY_BYTES_MAX as PIECE_BODY_BYTES_MAX,
    };
}

pub(crate) mod tags {
    pub use crate::tags::{
        decode_draining_flag as decode_drain_mark, encode_draining_flag as encode_drain_mark,
    };
}

mod methods {
    use crate::ApiKey;
    use crate::ApiVersionsResponse;
    use crate::EncodeError;
    use crate::ErrorCode;
    use crate::FetchPartitionResponse;
    use crate::ProducePartitionResponse;
    use crate::Reader;
    use crate::ResponseFrame;
    use crate::Writer;
    use crate::modern::Delivery;

    #[doc(hidden)]
    impl ApiVersionsResponse {
        pub fn refused(error: ErrorCode) -> Self {
            Self::rejected(error)
        }
    }

    #[doc(hidden)]
    impl Delivery {
        pub fn refused(error: ErrorCode, is_fetched: bool, acknowledges: bool) -> Self {
            Self::rejected(error, is_fetched, acknowledges)
        }

        pub fn has_news(&self) -> bool {
            self.has_records_or_error()
        }
    }

    #[doc(hidden)]
    impl FetchPartitionResponse {
        pub fn refused(partition: i32, error: ErrorCode) -> Self {
            Self::rejected(partition, error)
        }
    }

    #[doc(hidden)]
    impl ProducePartitionResponse {
        pub fn refused(index: i32, error: ErrorCode) -> Self {
            Self::rejected(index, error)
        }
    }

    #[doc(hidden)]
    impl Writer {
        pub fn refuse(&mut self, error: EncodeError) {
            self.fail(error);
        }
    }

    #[doc(hidden)]
    impl ApiKey {
        pub fn serves(self, version: i16) -> bool {
            self.supports_version(version)
        }
    }

    #[doc(hidden)]
    impl ResponseFrame {
        pub fn bare(bytes: Vec<u8>) -> Self {
            Self::without_header(bytes)
        }
    }

    #[doc(hidden)]
    impl<'a> Reader<'a> {
        pub fn of_record(bytes: &'a [u8]) -> Self {
            Self::for_record(bytes)
        }

        pub fn left(&self) -> usize {
            self.remaining()
        }
    }
}
