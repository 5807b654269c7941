//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod file {
    pub use crate::file::UTF8_BOM as UTF8_MARK;
}

mod methods {
    use crate::file::Utf16;

    #[doc(hidden)]
    impl Utf16 {
        pub fn of(bytes: &[u8]) -> Option<Self> {
            Self::from_bom(bytes)
        }
    }
}
