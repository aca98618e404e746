//! Steps that several commands share. They know no command; README.md shows their layers.

pub(crate) mod accounts;
pub(crate) mod adoptions;
pub(crate) mod backup_files;
pub(crate) mod build;
pub(crate) mod details;
pub(crate) mod events;
pub(crate) mod follow;
pub(crate) mod generated_project;
pub(crate) mod images;
pub(crate) mod lists;
pub(crate) mod losses;
mod move_progress;
pub(crate) mod nodes;
pub(crate) mod rebalancing;
pub(crate) mod registry_logins;
pub(crate) mod restarts;
pub(crate) mod restore_points;
pub(crate) mod routes;
pub(crate) mod running_tasks;
pub(crate) mod sources;
pub(crate) mod stacks;
pub(crate) mod task_moves;
pub(crate) mod versions;
pub(crate) mod volumes;
