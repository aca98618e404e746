//! Tests of the executor: sources and mounts of steps, platforms and caches. Functions of the tests take the
//! place of commands.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod base_images;
mod caches;
mod copies;
mod git;
mod git_server;
mod limits;
mod mounts;
mod platforms;
#[path = "../../../image/tests/image/support/registry/mod.rs"]
#[allow(dead_code, reason = "the tests of images own this module")]
mod registry;
mod ssh;
mod support;
