//! Tests of the registry over HTTP, on the command line, and with `skopeo` as an independent client.

#![allow(clippy::unwrap_used, reason = "clippy does not recognize helper functions of tests")]

mod access;
mod cache;
mod cluster;
mod command;
mod controller;
mod crash;
mod discovery;
mod garbage;
mod hostile;
mod management;
mod manifests;
mod member_updates;
#[path = "../../../crates/containers/image/tests/image/support/registry/mod.rs"]
#[allow(dead_code, reason = "the tests of images own this module")]
mod mock;
mod operations;
mod power;
mod pull;
mod push;
mod s3;
mod skopeo;
mod stored;
mod support;
mod users;
