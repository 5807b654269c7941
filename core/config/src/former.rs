//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

mod methods {
    use crate::layers::SourcedValue;

    #[doc(hidden)]
    impl SourcedValue {
        pub fn in_unit_asked_for(self) -> String {
            self.in_requested_unit()
        }
    }
}
