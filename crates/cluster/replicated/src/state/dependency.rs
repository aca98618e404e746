//! Evaluates `depends_on`: tells which condition (started, healthy, completed) a service still waits for.
//!
//! The service that waits is the *dependent*, and the service that it waits for is the *dependency*. The
//! answer depends on the template version of the dependent's task (`Versions`): a new version waits until
//! the dependency's own update is complete, while a version that has worked before accepts any version of the
//! dependency. Terms:
//! * *baseline*: see `Baseline`;
//! * *one-shot*: a service that runs to completion once for each version, such as a migration;
//! * *restored*: returned by a rollback to a version that has run before;
//! * *untried*: a version that was replaced before any of its tasks had started;
//! * a job *has runs* if a schedule or a request starts it, and not a change of its spec;
//! * a job *skips its run* if a rollback has restored it: it counts as completed without running.

use super::{State, Unmet, Wait};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    Baseline, Condition, Dependency, DesiredState, Mode, RolloutState, Service, ServiceName, Slot, Task,
    TaskState,
    level::Level,
    planted_bugs::{self, Bug},
};

/// Versions of a dependency that can meet its condition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Versions {
    /// The dependent was declared for the newest version, so it waits for the whole update.
    Newest,
    /// The dependent has worked with an earlier version.
    Any,
}

/// Returns what `service` waits for before it starts or is updated.
#[must_use]
pub fn find_unmet<'a>(state: &'a State, service: &'a Service) -> Option<Wait<'a>> {
    find_unmet_for_version(state, service, service.template_version)
}

/// Returns what the tasks of a template version wait for before they get a node. Only its first tasks wait,
/// and the first ones after a stop.
#[must_use]
pub fn find_unmet_for_first_tasks<'a>(
    state: &'a State,
    service: &'a Service,
    version: u64,
) -> Option<Wait<'a>> {
    let has_passed = |task: &Arc<Task>| {
        task.node.is_some()
            && service.has_equivalent_templates(task.template_version, version)
            && !state.precedes_stop(task)
    };
    if service.spec.depends_on.is_empty() || state.tasks_of(service.id).any(has_passed) {
        return None;
    }
    find_unmet_for_version(state, service, version)
}

/// Returns why tasks of a template version cannot start yet. Only a new version waits for the updates of its
/// dependencies.
#[must_use]
pub fn find_unmet_for_version<'a>(state: &'a State, service: &'a Service, version: u64) -> Option<Wait<'a>> {
    // A job that skips its run has nothing to wait for. A global job still runs on nodes that join later.
    if service.skips_run() && !service.spec.mode.is_global() {
        return None;
    }
    if state.prepares_ahead(service, version) {
        return None;
    }
    // The rollback is about to replace the tasks of an untried version. They must not start meanwhile,
    // because the migration that they depend on may have failed.
    if !service.spec.depends_on.is_empty()
        && ((is_restored(state, service) && is_untried(state, service, version))
            || planted_bugs::is_active(Bug::ReplacementAwaitedInVain))
    {
        return Some(Wait::Replacement { is_rollback: true });
    }
    let mut dependencies = service.spec.depends_on.iter();
    dependencies
        .find_map(|(short_name, dependency)| find_wait_for(state, service, version, short_name, *dependency))
}

/// Returns why a run of a job cannot start with this template version, even if earlier runs have started.
pub(super) fn find_wait_of_run<'a>(state: &'a State, job: &Service, version: u64) -> Option<Wait<'a>> {
    if !job.spec.has_runs() {
        return None;
    }
    // The orchestrator is about to give the run a task of the current version, unless the rollout is paused.
    // The replaced version must not start meanwhile: its migration may have failed, or may still run.
    if version != job.template_version && !job.is_paused() {
        return Some(Wait::Replacement { is_rollback: false });
    }
    // A rollback lets a migration finish. Servers return at once, but a run can wait for its end.
    let mut awaited = job.spec.depends_on.iter().filter(|(_, entry)| entry.condition == Condition::Completed);
    awaited.find_map(|(short_name, _)| {
        let other = state.service_named(&ServiceName::new(&job.name.stack, short_name))?;
        let is_finishing = |task: &Arc<Task>| {
            task.is_wanted()
                && task.node.is_some()
                && !other.has_equivalent_templates(task.template_version, other.template_version)
        };
        (is_one_shot(state, other) && state.tasks_of(other.id).any(is_finishing))
            .then_some(Wait::Dependency(other, Unmet::ReplacedRun))
    })
}

/// Returns why this template version of `service` waits for one dependency, the service `short_name` of its
/// stack.
fn find_wait_for<'a>(
    state: &'a State,
    service: &Service,
    version: u64,
    short_name: &'a str,
    dependency: Dependency,
) -> Option<Wait<'a>> {
    let name = ServiceName::new(&service.name.stack, short_name);
    let Some(other) =
        state.service_named(&name).filter(|_| !planted_bugs::is_active(Bug::ServiceAwaitedInVain))
    else {
        return dependency.required.then_some(Wait::MissingService(short_name));
    };
    // A restored version has run before, so it does not wait for a one-shot again. But a job that has runs
    // may never have run, if it has been waiting for the very first migration.
    let awaits_first_run =
        service.spec.has_runs() && other.rollout.is_some() && state.find_baseline(other) == Baseline::Absent;
    if is_restored(state, service) && is_one_shot(state, other) && !awaits_first_run {
        // A return has also stopped the database, which a file often names only for the migration.
        let mut indirect = other.spec.depends_on.iter().filter(|_| state.awaits_admission(service));
        return indirect.find_map(|(name, needed)| find_wait_for(state, service, version, name, *needed));
    }
    // As in an update, dependencies go first in a rollback.
    if service.is_rolling_back() && other.is_rolling_back() && !state.awaits_admission(other) {
        return Some(Wait::Dependency(other, Unmet::Rollback));
    }
    let versions = select_versions(state, service, version, other);
    Some(Wait::Dependency(other, find_unmet_condition(state, other, dependency, versions)?))
}

/// Returns whether a rollback has led a service to a version that has run before.
fn is_restored(state: &State, service: &Service) -> bool {
    let rollout = service.rollout.as_ref().map(|rollout| rollout.state);
    state.level() >= Level::CHANGE_RECORDS
        && matches!(rollout, Some(RolloutState::RollingBack | RolloutState::RolledBack))
        && state.find_baseline(service) != Baseline::Absent
}

/// Returns whether a template version was replaced before any of its tasks has started.
pub fn is_untried(state: &State, service: &Service, version: u64) -> bool {
    let differs_from = |other: u64| other != version && !service.has_equivalent_templates(version, other);
    let has_started = |task: &Arc<Task>| task.template_version == version && task.status.has_started();
    differs_from(service.template_version)
        && state.find_baseline(service).version().is_some_and(differs_from)
        && !state.tasks_of(service.id).any(has_started)
}

/// Returns the versions of `other` with which this template version of `service` may start.
fn select_versions(state: &State, service: &Service, version: u64, other: &Service) -> Versions {
    let has_worked = version != service.template_version
        && state.find_baseline(service) != Baseline::Absent
        && !is_untried(state, service, version);
    // `service` was declared for the newest version of `other` if it was last changed with or after the first
    // change of `other` since its baseline.
    let is_declared_later = || {
        let [own, others] = [service, other].map(|service| state.find_last_changes(service).releases);
        own.zip(others).is_some_and(|(own, others)| own.end() >= others.start())
    };
    let is_new = !has_worked
        && (service.has_open_update() || is_declared_later())
        && !planted_bugs::is_active(Bug::DependencyUpdateIgnored);
    // Below feature level 7, the state does not record the order of changes, so every version counts as new.
    if is_new || state.level() < Level::CHANGE_RECORDS { Versions::Newest } else { Versions::Any }
}

/// Returns whether another service of the stack waits for `service` to complete.
#[must_use]
pub fn is_completion_awaited(state: &State, service: &Service) -> bool {
    list_completion_conditions(state, service)
        .any(|dependency| find_unmet_condition(state, service, dependency, Versions::Newest).is_some())
}

/// Returns whether the update of a service lasts until its run ends, as that of a job or a migration does.
pub fn updates_by_running(state: &State, service: &Service) -> bool {
    service.has_open_update() && !service.skips_run() && is_one_shot(state, service)
}

/// Returns whether a service runs once for each of its versions: it is a job without a schedule or
/// parameters, or others depend on its completion, as Compose files declare a migration.
#[must_use]
pub fn is_one_shot(state: &State, service: &Service) -> bool {
    may_complete(service)
        && (service.spec.mode.is_job() || list_completion_conditions(state, service).next().is_some())
}

/// Returns whether the tasks of a service's current version have all completed, and are not started again.
pub fn has_finished(state: &State, service: &Service) -> bool {
    may_complete(service) && {
        let tasks = list_tasks(state, service, Versions::Newest);
        tasks.iter().any(|task| task.status.state == TaskState::Complete) && has_completed(service, &tasks)
    }
}

/// Returns whether a service can be complete: it has no runs, and its tasks are not restarted after a
/// successful exit.
fn may_complete(service: &Service) -> bool {
    let spec = &service.spec;
    !spec.has_runs() && (spec.mode.is_job() || !spec.always_restarts())
}

/// Returns the entries of `depends_on` with which other services wait for the completion of `service`.
fn list_completion_conditions<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = Dependency> + 'a {
    let dependents = state.dependents_of(&service.name);
    let conditions =
        dependents.filter_map(move |other| other.spec.depends_on.get(&*service.name.service).copied());
    conditions.filter(|dependency| dependency.condition == Condition::Completed)
}

/// Returns the tasks of a service that can meet a condition. Tasks that are being removed, such as the tasks
/// of a job's earlier runs, are left out.
fn list_tasks<'a>(state: &'a State, service: &Service, versions: Versions) -> Vec<&'a Arc<Task>> {
    let all = service.templates.keys().copied();
    let accepted: BTreeSet<u64> = all
        .filter(|version| {
            versions == Versions::Any || service.has_equivalent_templates(*version, service.template_version)
        })
        .collect();
    // What has run before a stop says nothing about the time after it, unless its work is done.
    let has_result = |task: &Task| task.status.state == TaskState::Complete && may_complete(service);
    let tasks = state.tasks_of(service.id);
    tasks
        .filter(|task| task.desired != DesiredState::Remove && accepted.contains(&task.template_version))
        .filter(|task| has_result(task) || !state.precedes_stop(task))
        .collect()
}

/// Returns what a dependent still waits for. Here, `service` is the dependency.
///
/// With `Versions::Newest`, a met condition is not enough: the update of `service` has to end too. An
/// optional dependency blocks nothing once `service` has failed permanently or its update is paused.
fn find_unmet_condition<'a>(
    state: &'a State,
    service: &Service,
    dependency: Dependency,
    versions: Versions,
) -> Option<Unmet<'a>> {
    let has_completed_before = versions == Versions::Any
        && is_one_shot(state, service)
        && matches!(state.find_baseline(service), Baseline::Completed(_));
    // Nobody waits for a job that has runs, because its next run may be months away, nor for a job that
    // counts as completed.
    if service.spec.has_runs() || service.skips_run() || has_completed_before {
        return None;
    }
    let tasks = list_tasks(state, service, versions);
    let goal = dependency.condition;
    let is_met = match goal {
        _ if planted_bugs::is_active(Bug::DependencyAwaitedInVain) => false,
        Condition::Started => has_started(service, &tasks),
        Condition::Healthy => is_healthy(service, &tasks),
        Condition::Completed => has_completed(service, &tasks),
    };
    // While clients are held back, the update cannot end, and each wait makes the outage longer.
    if is_met && (versions == Versions::Any || state.awaits_admission(service)) {
        return None;
    }
    if service.stop.is_some() && (!is_met || service.has_open_update()) {
        return dependency.required.then_some(Unmet::Stopped(goal));
    }
    if service.is_paused() {
        return dependency.required.then_some(Unmet::Paused(goal));
    }
    if service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active()) {
        return Some(Unmet::Updating(goal));
    }
    if is_met {
        return None;
    }
    let failed = tasks.iter().copied().rev().find(|task| {
        matches!(task.status.state, TaskState::Failed | TaskState::Rejected | TaskState::Orphaned)
            || (task.is_final() && state.is_interrupted(task))
    });
    // A failure is only permanent if no other task is still meant to run.
    let has_wanted_task = tasks.iter().any(|task| task.is_wanted());
    match failed {
        Some(task) if !has_wanted_task => dependency.required.then_some(Unmet::Failed(goal, task)),
        _ => Some(Unmet::Condition(goal)),
    }
}

/// Returns whether the service is declared with no tasks. A service that autoscaling has put to sleep does
/// not count, because its dependents wake it.
fn is_scaled_to_zero(service: &Service) -> bool {
    matches!(service.spec.mode, Mode::Replicated { replicas: 0 } | Mode::ReplicatedJob { completions: 0, .. })
        && !service.spec.is_asleep()
}

fn has_started(service: &Service, tasks: &[&Arc<Task>]) -> bool {
    is_scaled_to_zero(service) || tasks.iter().any(|task| task.status.has_started())
}

/// Returns whether a task is healthy, or none is wanted. A task with a health check is `starting`, not
/// `running`, until the check succeeds.
fn is_healthy(service: &Service, tasks: &[&Arc<Task>]) -> bool {
    is_scaled_to_zero(service) || tasks.iter().any(|task| task.status.state == TaskState::Running)
}

fn has_completed(service: &Service, tasks: &[&Arc<Task>]) -> bool {
    let complete = |task: &&&Arc<Task>| task.status.state == TaskState::Complete;
    let mut slots: BTreeSet<Slot> = tasks.iter().filter(complete).map(|task| task.slot).collect();
    // A service that has returned to an earlier version runs it again, and still has the completed tasks of
    // the first time. So a slot with a task that is yet to run is not complete.
    for task in tasks.iter().filter(|task| task.is_wanted() && may_complete(service)) {
        slots.remove(&task.slot);
    }
    match service.spec.mode {
        Mode::Replicated { replicas: wanted } | Mode::ReplicatedJob { completions: wanted, .. } => {
            slots.len() >= wanted as usize
        }
        // Each node that has a task needs a completed one.
        Mode::Global | Mode::GlobalJob => {
            !slots.is_empty() && tasks.iter().all(|task| slots.contains(&task.slot))
        }
    }
}
