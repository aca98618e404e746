//! Tests of the checks of messages.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod containers;
mod detach_keys;
mod interact;
mod lines;
mod logs;
mod neighbours;
mod network_packing;
mod plans;
mod proxy_log;
mod public_calls;
mod registry;
mod removals;
mod text_lengths;
