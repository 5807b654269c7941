//! Tests of the `chronik-server` binary and of the files that ship with it. One program, so that they run concurrently.

mod admin;
mod cluster_cli;
mod corruption;
mod deploy;
mod layers;
