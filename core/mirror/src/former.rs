//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

pub(crate) mod command_args {
    pub use crate::command::args::StartPosition as Begin;
}
