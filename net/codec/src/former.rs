//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

pub(crate) mod root {
    pub use crate::AUTHORIZED_OPERATIONS_OMITTED as OPERATIONS_NOT_ASKED;
}

pub(crate) mod modern {
    pub use crate::modern::{
        DescribeShareOffsetsGroup as AskedStarts, GroupHeartbeatResponse as HeartbeatAnswer,
        ShareAcknowledgeResponse as ShareAcknowledgeAnswer, ShareFetchResponse as ShareFetchAnswer,
        StreamsHeartbeatResponse as StreamsAnswer,
    };
}
