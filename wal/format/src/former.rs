//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

pub(crate) mod batch {
    pub use crate::batch::{
        empty as removed, must_decompress as must_open, validate_trusting_header as validate_closed,
    };
}

pub(crate) mod batch_empty {
    pub use crate::batch::empty::{replacement_for as in_place_of, with_entry_count as standing_for};
}

pub(crate) mod records {
    pub use crate::records::{RecordSummary as Glimpse, scan_records as glance};
}

pub(crate) mod types {
    pub use crate::types::{RaftGroupId as GroupId, WalWriteNumber as TurnNumber};
}
