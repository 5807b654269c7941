//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

pub(crate) mod group_modern {
    pub use crate::group::modern::TopicVisibility as TopicSight;
}

pub(crate) mod share_window {
    pub use crate::share::window::Acquisition as Taking;
}

pub(crate) mod transaction {
    pub use crate::transaction::{
        TransactionOperation as TransactionQuestion, TransactionResponse as TransactionAnswer,
        TransactionStats as TransactionFigures, WriteMarkerRequest as MarkerOrder,
    };
}
