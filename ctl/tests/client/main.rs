//! Runs `wharf` against a fake controller that serves the control API over TLS.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod applying;
mod backups;
mod calls;
mod compose;
mod contexts;
mod draining;
mod events;
mod files;
mod filters;
mod library;
mod lists;
mod logs;
mod monitoring;
mod names;
mod networks;
mod projects;
mod restarting;
mod rollout_status;
mod round_trips;
mod shells;
mod shortcuts;
mod stats;
mod status;
mod support;
mod terminal;
mod update;
mod variables;
mod waiting;
