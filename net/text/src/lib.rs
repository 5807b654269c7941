//! Handles text from outside the program: [`mod@file`] reads user-written files, [`path`] expands their
//! paths, and [`terminal`] makes text from clients safe to print. Used by both chronik programs, and has no
//! dependencies.

pub mod file;
pub mod path;
pub mod suggest;
pub mod terminal;
