//! Decisions about snapshots and backups of volumes: when they are due, where they go, which ones stay, and
//! what happens to the programs that use the volumes. The leader executes them
//! (`controller/src/features/volume_jobs`).

mod checks;
mod cluster_repository;
mod coverage;
mod defaults;
mod host_paths;
mod labels;
mod node_paths;
mod obstacles;
mod older_backups;
mod origin;
mod points;
mod repository;
mod restic_errors;
mod retention;

pub use crate::state::describe_pause;
pub use checks::{
    DueCheck, UntriedDirectory, find_due_checks, is_repository_known, list_untried_directories,
};
pub use cluster_repository::{
    REGISTRY_TAG, SET_REPOSITORY_COMMAND, STATE_FILE, STATE_TAG, Section, find_due_state_backup,
    locate_repository,
};
pub use coverage::{BackupPlace, describe_data_without_backup, find_backup_place};
pub(crate) use defaults::list_chosen_by_admin;
pub use defaults::{
    Coverage, NIGHTLY_SCHEDULE, Omission, add_saved_together, assess_coverage, choose_default_backups,
    find_backup_policy, find_default_start, has_default_backups,
};
pub(crate) use host_paths::list_omitted_paths;
pub use host_paths::{WrittenPath, find_stack_without_stand_in, list_paths_to_measure, name_stand_in};
pub use labels::{
    BackupCommand, CommandTime, choose_copy_mode, find_commands, find_service_without_task,
    list_services_to_keep_awake,
};
pub use node_paths::{check_backup_permit, check_path_permit, check_scheduled_path, has_other_writer};
pub use obstacles::find_backup_obstacle;
pub use origin::{
    StoredBackup, describe_backup_owner, format_backup_owner, list_cluster_names, list_inherited_names,
    list_latest_candidates, parse_backup_owner,
};
pub use points::{VolumePoint, list_volume_points};
pub use repository::Repository;
pub use restic_errors::{explain_restic_error, reports_missing_repository, retries_missing_bucket};
pub use retention::find_expired;

use crate::state::State;
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    BackupHistory, Schedule, Volume,
    ids::{NodeId, Timestamp},
    planted_bugs::{self, Bug},
    timetable::Timetable,
};

/// Number of the snapshots with the data from before a restore that a node keeps of each volume.
pub const RESTORE_SNAPSHOTS: usize = 3;
/// Number of days for which it keeps them.
pub const RESTORE_SNAPSHOT_DAYS: u32 = 14;

/// Volumes of one stack that are due at the same time. Their data is copied at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueBackup {
    /// Time of the schedule. Earlier times that were missed get no backup of their own.
    pub due: Timestamp,
    /// Name of the stack.
    pub stack: Arc<str>,
    /// Names of the volumes.
    pub volumes: Vec<Arc<str>>,
}

/// Returns the backups that have to start. A backup is due until its result is recorded, so the next leader
/// repeats an interrupted one.
#[must_use]
pub fn find_due_backups(state: &State, now: Timestamp) -> Vec<DueBackup> {
    let mut backups: Vec<DueBackup> = Vec::new();
    for volume in state.volumes() {
        let Some(due) = find_due_time(state, volume, now) else { continue };
        let stack: Arc<str> = defaults::find_group(volume).into();
        match backups.iter_mut().find(|backup| backup.stack == stack && backup.due == due) {
            Some(backup) => backup.volumes.push(volume.name.clone()),
            None => backups.push(DueBackup { due, stack, volumes: vec![volume.name.clone()] }),
        }
    }
    for backup in &mut backups {
        add_saved_together(state, &mut backup.volumes);
    }
    backups
}

/// Returns the time in the schedule for which a volume needs a backup now, if there is one.
fn find_due_time(state: &State, volume: &Volume, now: Timestamp) -> Option<Timestamp> {
    let is_done = volume.backups.last_good.is_some() && planted_bugs::is_active(Bug::BackupMadeOnce);
    if !volume.can_be_saved_now() || is_done {
        return None;
    }
    if let Some(schedule) = state.active_backup_policy(volume).and_then(|policy| policy.schedule.as_ref()) {
        return find_scheduled_time(&volume.backups, schedule, now);
    }
    // For most of the day, this spares the costlier question whether the volume is covered.
    let (schedule, since) = state.find_default_backups()?;
    if Timetable::parse(schedule).ok()?.find_next(volume.backups.handled_until.max(since))? > now {
        return None;
    }
    let start = find_default_start(state, volume)?;
    find_scheduled_time(&volume.backups, schedule, now).filter(|due| *due > start)
}

/// Returns advice with the command that restores a volume whose node is lost. Returns `None` if the volume
/// has no backup.
#[must_use]
pub fn advise_restore(volume: &Volume) -> Option<String> {
    let name = &volume.name;
    volume
        .backups
        .last_good
        .is_some()
        .then(|| format!("to restore it: wharf volume restore {name} --backup latest --node NODE"))
}

/// Returns the nodes that certainly have the backup program restic, because one of their volumes has a
/// backup.
#[must_use]
pub fn list_nodes_with_restic(state: &State) -> BTreeSet<NodeId> {
    let saved = state.volumes().filter(|volume| volume.backups.last_good.is_some());
    saved.flat_map(|volume| volume.data.list_homes()).collect()
}

/// Returns the time of the schedule whose backup has to start now.
fn find_scheduled_time(history: &BackupHistory, schedule: &Schedule, now: Timestamp) -> Option<Timestamp> {
    if history.has_to_wait(now) {
        return None;
    }
    // The schedule was validated when it was accepted, so parsing is not expected to fail. The result is
    // its last time after `handled_until`.
    Timetable::parse(schedule).ok()?.find_last(history.handled_until, now)
}
