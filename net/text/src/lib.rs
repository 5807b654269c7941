//! Text that people write or read. Used by both chronik programs, and has no dependencies.
//!
//! [`mod@file`] reads user-written files, [`path`] expands their paths, and [`suggest`] finds the name that a
//! typo stands for. [`terminal`] makes text from clients safe to print, and [`rate_limit`] rate-limits warnings.
//! [`size`] formats byte counts.

#![warn(unreachable_pub)]

pub mod file;
mod former;
pub mod path;
pub mod rate_limit;
pub mod size;
pub mod suggest;
pub mod terminal;
