//! Tests of certificates, joining and authenticated connections.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod authority;
mod joining;
mod limits;
mod rotation;
mod store;
mod support;
mod tls;
mod windows;
