//! Conditions of `depends_on` that a service still waits for.

use crate::{
    current_tasks::CurrentTasks,
    model::{
        Condition, Dependency, Mode, Rollout, RolloutState, Service, ServiceName, Slot, Task, TaskState,
    },
    state::State,
};
use std::{collections::BTreeSet, sync::Arc};

/// Returns why `service` cannot start or be updated yet ("waiting for db to be healthy"), or `None` if
/// nothing blocks it.
#[must_use]
pub fn find_unmet(state: &State, service: &Service) -> Option<String> {
    service.spec.depends_on.iter().find_map(|(short, dependency)| {
        let name = ServiceName::new(&service.name.stack, short);
        let Some(dependency_service) = state.service_named(&name) else {
            return dependency.required.then(|| format!("waiting for {short}: there is no such service"));
        };
        let condition = find_unmet_condition(state, dependency_service, *dependency)?;
        Some(format!("waiting for {short} {condition}"))
    })
}

/// Returns whether another service of the stack waits for `service` to complete.
#[must_use]
pub fn is_completion_awaited(state: &State, service: &Service) -> bool {
    state.dependents_of(&service.name).any(|dependent| {
        let dependency = dependent.spec.depends_on.get(&*service.name.service);
        let dependency = dependency.filter(|dependency| dependency.condition == Condition::Completed);
        dependency.is_some_and(|dependency| find_unmet_condition(state, service, *dependency).is_some())
    })
}

/// Returns the condition of `dependency` that `service`, on which another service depends, does not meet yet. An
/// optional dependency blocks nothing once `service` has failed permanently or its update is paused.
fn find_unmet_condition(state: &State, service: &Service, dependency: Dependency) -> Option<String> {
    // The next execution of such a job may be months away.
    if service.spec.has_runs() {
        return None;
    }
    let current = CurrentTasks::new(state, service);
    let tasks: Vec<&Arc<Task>> = state
        .tasks_of(service.id)
        .filter(|task| current.is_equivalent_version(task.template_version))
        .collect();
    let (met, wanted) = match dependency.condition {
        Condition::Started => (has_started(service, &tasks), "to start"),
        Condition::Healthy => (is_healthy(service, &tasks), "to be healthy"),
        Condition::Completed => (has_completed(service, &tasks), "to complete"),
    };
    match &service.rollout {
        Some(Rollout { state: RolloutState::Paused | RolloutState::RollbackPaused, .. }) => {
            return dependency.required.then(|| format!("{wanted}: its update has failed and is paused"));
        }
        Some(rollout) if rollout.state.is_active() => return Some(format!("{wanted}: it is being updated")),
        _ if met => return None,
        _ => {}
    }
    let failed = tasks.iter().rev().find(|task| {
        matches!(task.status.state, TaskState::Failed | TaskState::Rejected | TaskState::Orphaned)
            || task.is_final() && state.is_interrupted(task)
    });
    let is_continuing = tasks.iter().any(|task| task.is_wanted());
    match failed {
        Some(_) if !is_continuing && !dependency.required => None,
        Some(task) if !is_continuing => {
            let reason =
                if task.status.message.is_empty() { task.status.state.name() } else { &*task.status.message };
            Some(format!("{wanted}: it has failed ({reason})"))
        }
        _ => Some(wanted.to_owned()),
    }
}

/// Returns whether the service is declared with no tasks. One that sleeps is worth waiting for, because its dependents wake it.
fn is_scaled_to_zero(service: &Service) -> bool {
    matches!(service.spec.mode, Mode::Replicated { replicas: 0 } | Mode::ReplicatedJob { completions: 0, .. })
        && !service.spec.is_asleep()
}

fn has_started(service: &Service, tasks: &[&Arc<Task>]) -> bool {
    is_scaled_to_zero(service) || tasks.iter().any(|task| task.status.has_started())
}

/// Returns whether a task is healthy, or none is wanted. A task with a health check is `starting`, not `running`, until the
/// check succeeds.
fn is_healthy(service: &Service, tasks: &[&Arc<Task>]) -> bool {
    is_scaled_to_zero(service) || tasks.iter().any(|task| task.status.state == TaskState::Running)
}

fn has_completed(service: &Service, tasks: &[&Arc<Task>]) -> bool {
    let complete = |task: &&&Arc<Task>| task.status.state == TaskState::Complete;
    let slots: BTreeSet<Slot> = tasks.iter().filter(complete).map(|task| task.slot).collect();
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
