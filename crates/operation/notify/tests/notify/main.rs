//! Tests of the decisions about messages, and of their formats.

#![allow(clippy::unwrap_used, reason = "the whole crate is a test; clippy only sees that of test functions")]

mod decisions;
mod deliveries;
mod formats;
mod leader;
mod targets;
