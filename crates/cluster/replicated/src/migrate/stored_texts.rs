//! Fills the fields for the facts that levels below 9 have stored only in sentences. The texts in this module
//! are copies of the stored ones, so they must not follow later changes of the wording.

use crate::state::{State, domain::change};
use std::sync::Arc;
use wharf_model::{BackupHistory, BackupWarnings, DelayCause, Deployment, Service, Task, Volume};

const BAD_COPY: &str = "the copy on the standby differs from the data";
const FAILED_PULL: &str = "cannot pull image ";
const NO_EARLIER_VERSION: &str = "there is no earlier version to return to";
const NO_IMAGES: &str = "the backup of the registry has failed: ";
const REPEATS_FAILURE: &str = "nothing was deployed, because the commit has failed before";
const REPEATS_TRIAL: &str = "the same commit is still being deployed, and gives the same stack";
const UNSHARED: &str = "the directory is not shared: ";
const WAIT: &str = "waiting for ";

/// Converts all records that have such facts. No index of the state depends on the new fields.
pub(super) fn migrate(state: &mut State) {
    for id in Vec::from_iter(state.services.keys().copied()) {
        change(&mut state.services, &id, convert_service);
    }
    let has_failed_pull = |task: &&Arc<Task>| task.status.message.starts_with(FAILED_PULL);
    for id in Vec::from_iter(state.tasks.values().filter(has_failed_pull).map(|task| task.id)) {
        change(&mut state.tasks, &id, |task| task.status.hindrances.failed_pull = true);
    }
    for name in Vec::from_iter(state.volumes.keys().cloned()) {
        change(&mut state.volumes, &name, convert_volume);
    }
    for id in Vec::from_iter(state.deleted_volumes.keys().copied()) {
        change(&mut state.deleted_volumes, &id, |record| convert_volume(Arc::make_mut(&mut record.volume)));
    }
    if let Some(repository) = &mut state.cluster_repository {
        convert_backups(&mut Arc::make_mut(repository).history);
    }
    for name in Vec::from_iter(state.sources.keys().cloned()) {
        change(&mut state.sources, &name, |source| {
            for stack in source.stacks.values_mut().map(Arc::make_mut) {
                let deployments = stack.deployments.iter_mut().chain(&mut stack.running);
                deployments.map(Arc::make_mut).for_each(convert_deployment);
            }
        });
    }
}

fn convert_service(service: &mut Service) {
    // The leader puts these words after the reason of the failure, which can quote a program.
    if let Some(rollout) = &mut service.rollout
        && rollout.message.ends_with(NO_EARLIER_VERSION)
    {
        rollout.lacks_earlier_version.get_or_insert(true);
    }
    for (version, reason) in &service.unplaced {
        if reason.starts_with(WAIT) && !service.waits.contains(version) {
            service.waits.push(*version);
        }
    }
}

fn convert_volume(volume: &mut Volume) {
    convert_backups(&mut volume.backups);
    let Some(delay) = volume.standby.as_mut().and_then(|record| Arc::make_mut(record).delay.as_mut()) else {
        return;
    };
    // The leader records the exact one of the harmless causes when it next looks at the unit.
    let harmless = if delay.loss.is_some() { DelayCause::WriterLost } else { DelayCause::SlowRound };
    let cause = if delay.reason.contains(BAD_COPY) { DelayCause::BadCopy } else { harmless };
    delay.cause.get_or_insert(cause);
}

fn convert_backups(history: &mut BackupHistory) {
    let Some(backup) = history.last_good.as_mut().filter(|backup| backup.warnings.is_none()) else { return };
    let unshared = backup.message.split("; ").next().filter(|part| part.starts_with(UNSHARED));
    let registry_failure = backup.message.split("; ").find(|part| part.starts_with(NO_IMAGES));
    let warnings = BackupWarnings {
        unshared: unshared.unwrap_or_default().to_owned(),
        registry_failure: registry_failure.unwrap_or_default().to_owned(),
        same_disk: String::new(),
    };
    backup.warnings = (warnings != BackupWarnings::default()).then(|| Arc::new(warnings));
}

fn convert_deployment(deployment: &mut Deployment) {
    if deployment.details.is_some() {
        return;
    }
    let text = std::mem::take(&mut deployment.message);
    let (summary, details) = text.split_once('\n').unwrap_or((text.as_str(), ""));
    deployment.is_repetition = text == REPEATS_TRIAL || text.starts_with(REPEATS_FAILURE);
    summary.clone_into(&mut deployment.message);
    deployment.details = Some(details.to_owned());
}
