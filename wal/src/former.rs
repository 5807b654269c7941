//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

pub(crate) mod root {
    pub use crate::direct_write as placing;
}

pub(crate) mod disk {
    pub use crate::disk::{RetryOnEmfile as Patient, sync_dir_and_parent as settle_names};
}

pub(crate) mod recovery {
    pub use crate::recovery::CorruptGroups as DamagedGroups;
}

pub(crate) mod reshard {
    pub use crate::reshard::RepairedGroup as Mended;
}
