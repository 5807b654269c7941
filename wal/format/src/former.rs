//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

pub(crate) mod batch {
    pub use crate::batch::{
        clear_transactional_flag as leave_transaction, empty as removed, increment_sequence as sequence_plus,
        must_decompress as must_open, set_log_append_time as stamp_log_append_time,
        set_max_timestamp as store_max_timestamp, update_crc as store_crc,
        validate_trusting_header as validate_closed,
    };
}

pub(crate) mod batch_empty {
    pub use crate::batch::empty::{
        replacement_for as in_place_of, trim_below as beginning_at, with_entry_count as standing_for,
    };
}

pub(crate) mod compress {
    pub use crate::compress::RATIO_EXEMPT_BYTES as RATIO_FREE_BYTES;
}

pub(crate) mod layout {
    pub use crate::layout::is_valid_wal_dir as is_storable;
}

pub(crate) mod records {
    pub use crate::records::{RecordSummary as Glimpse, scan_records as glance};
}

pub(crate) mod types {
    pub use crate::types::{RaftGroupId as GroupId, WalWriteNumber as TurnNumber};
}
