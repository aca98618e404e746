//! Turns commands into events, or rejects them. A handler only reads the state; [`crate::state::apply`]
//! changes it.
//!
//! ```text
//!  on the leader                 | on every replica, in log order
//!  command --> admission --> Raft log --> handler --> events --> apply --> new state
//!                  |                         |
//!                  v                         v
//!               Refusal                  Rejection
//! ```
//!
//! Replicas of different versions run these handlers on the same log. So the events of an existing command
//! may only change at a new feature level.
//!
//! `dispatch` finds the handler of a command, and `rules` says what a handler must declare. Each other module
//! has the commands about one kind of object.

mod access;
mod admission;
mod adoptions;
mod audit;
mod balance;
mod builds;
mod certificates;
mod cluster;
mod cluster_repository;
mod console_sessions;
mod data;
pub mod directories;
mod dispatch;
mod files;
mod found_directories;
pub(crate) mod networks;
mod nodes;
mod notify;
pub(crate) mod points;
mod projects;
mod proxy;
mod registries;
pub(crate) mod releases;
pub(crate) mod rules;
pub mod services;
pub(crate) mod sources;
pub(crate) mod tasks;
mod time_reset;
pub mod volumes;

pub use admission::{check_as_authors, check_command, check_quotas};
pub use points::{
    MAX_HOST_PATH_BYTES, MAX_PROJECT_PATH_BYTES, find_lost_task, find_outsider, is_entry, is_server,
    list_users,
};
pub(crate) use services::kept_numbers::keep_number;
pub use services::{kept_numbers::keep_scaled_numbers, runs::check_not_a_run};

use crate::{
    command::{Command, Envelope, Rollback},
    event::Event,
    replay,
    state::{Outcome, State},
};
use rules::EventsResult;
use wharf_model::level::Level;

impl State {
    /// Checks and applies a command: the complete step of a replica. A request id that was seen before
    /// changes nothing and gets the first response.
    pub fn execute(&mut self, envelope: &Envelope) -> (Outcome, Vec<Event>) {
        self.execute_with(envelope, derive_events)
    }
}

/// Returns the events of `command`.
///
/// # Errors
/// When the command is rejected as a whole. Batches of internal commands (placements, reports, …) are never
/// rejected: parts that no longer apply are omitted.
pub fn derive_events(state: &State, command: &Command) -> EventsResult {
    replay::commands::derive_older_events(state, command).unwrap_or_else(|| {
        command
            .find_handler()
            .add_step(Level::DEFAULT_BACKUPS, |state, mut events| {
                events.extend(volumes::backups::keep_admin_backups(state, &events));
                Ok(events)
            })
            .add_step(Level::RESTORE_POINTS, |state, events| points::complete_events(state, command, events))
            .add_step(Level::COMPLETE_POINTS, |state, events| Ok(points::record_removals(state, events)))
            .derive_events(state)
    })
}

/// Returns the events of a planned rollback, or why it is not possible.
pub fn derive_rollback(state: &State, rollback: &Rollback) -> EventsResult {
    Ok(replay::derived_events::lower_events(state, releases::rollbacks::derive_rollback(state, rollback)?))
}
