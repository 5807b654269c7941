//! Text that comes from outside the program: [`mod@file`] reads the files that users save, [`path`] their paths,
//! and [`terminal`] makes text from clients safe to print. Used by both programs; depends on nothing.

pub mod file;
pub mod path;
pub mod terminal;
