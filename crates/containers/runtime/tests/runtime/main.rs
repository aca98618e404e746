//! Tests of containers with the embedded runtime and runc.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue has failed")]

mod apparmor;
mod attach;
mod common;
mod exec;
mod isolation;
mod lifecycle;
mod links;
mod machines;
mod oci;
mod settings;
mod terminal;
