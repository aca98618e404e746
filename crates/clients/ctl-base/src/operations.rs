//! Small operations on a cluster that both the commands and the work on machines need.

pub mod join_tokens;
pub mod registry_roles;
pub mod removal;
pub mod rights;
pub mod shortfalls;
pub mod state_backups;
pub mod trust;
pub mod volume_jobs;
