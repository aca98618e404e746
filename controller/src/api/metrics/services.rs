//! Series of services, their tasks and their volumes, from the replicated state.

use crate::access::views::count_tasks;
use wharf_metrics::{Labels, Page, to_seconds};
use wharf_model::{ContainerHealth, ExecutionState, RUN_STACK, Service, Task, TaskState, ids::Timestamp};
use wharf_replicated::{
    access::{Action, Rights, Subject, find_service_owner},
    state::State,
};

/// Adds the services and volumes that a reader may see.
pub(super) fn add_services(page: &mut Page, state: &State, rights: &Rights, now: Timestamp) {
    // Services that are being removed are skipped, because a new service with the same name would duplicate
    // their series.
    for service in state.services().filter(|service| !service.removing) {
        let stack = find_service_owner(&service.name, &service.spec);
        if !rights.allows(Action::Read, stack) {
            continue;
        }
        let labels = Labels::default().with("stack", stack).with("service", &service.name.to_string());
        // Users stop single containers (`wharf run`, `docker run`) on purpose, so these have no desired
        // number of tasks.
        if !service.is_run() {
            add_counts(page, &labels, state, service);
        }
        add_waiting_tasks(page, &labels, state, service, now);
        add_last_run(page, &labels, service);
        for (_, tasks) in state.slots_of(service.id) {
            add_slot(page, &labels, state, service, &tasks);
        }
    }
    add_backups(page, state, rights);
}

fn add_counts(page: &mut Page, labels: &Labels, state: &State, service: &Service) {
    let counts = count_tasks(state, service);
    let mut add = |name, help, value: u32| page.add(name, help, labels, value);
    add("wharf_service_desired_tasks", "Tasks that should run or complete.", counts.desired);
    add("wharf_service_running_tasks", "Tasks that run and are healthy.", counts.running);
    add("wharf_service_completed_tasks", "Tasks that have completed and need no successor.", counts.finished);
    add("wharf_service_stopped", "1 if a person has stopped the service.", service.stop.is_some().into());
    let is_job = service.spec.mode.is_job() || service.spec.schedule.is_some();
    add(
        "wharf_service_job",
        "1 if the service is a job, whose tasks need not run at the same time.",
        is_job.into(),
    );
    add("wharf_service_updated_tasks", "Running tasks with the current settings.", counts.up_to_date);
    if let Some(rollout) = &service.rollout {
        let labels = labels.with("state", &rollout.state.to_string());
        let since = to_seconds(rollout.since.0, 1e3);
        page.add(
            "wharf_service_rollout_timestamp_seconds",
            "Time since which the last rollout has its state.",
            &labels,
            since,
        );
    }
}

fn add_waiting_tasks(page: &mut Page, labels: &Labels, state: &State, service: &Service, now: Timestamp) {
    // A task waits in all states before `Running`, even while its container runs but is not yet known to be
    // healthy.
    let is_waiting = |task: &Task| task.is_wanted() && task.status.state < TaskState::Running;
    let waiting: Vec<_> = state.tasks_of(service.id).filter(|task| is_waiting(task)).collect();
    let age = waiting.iter().map(|task| now.millis_since(task.created)).max().unwrap_or(0);
    page.add("wharf_service_waiting_tasks", "Tasks that do not run yet.", labels, waiting.len());
    page.add("wharf_service_waiting_seconds", "Age of the oldest of them.", labels, to_seconds(age, 1e3));
    let unplaced = waiting.iter().filter(|task| task.node.is_none()).count();
    // The scheduler records a reason for each template version. The reason for the newest version is shown.
    if let Some((_, reason)) = service.unplaced.get_max()
        && unplaced > 0
    {
        let labels = labels.with("reason", reason);
        page.add(
            "wharf_service_unplaced_tasks",
            "Tasks without a node, with the filters that reject them.",
            &labels,
            unplaced,
        );
    }
}

fn add_last_run(page: &mut Page, labels: &Labels, service: &Service) {
    let has_result = |state| matches!(state, ExecutionState::Complete | ExecutionState::Failed);
    if let Some(run) = service.executions.iter().rfind(|run| has_result(run.state)) {
        page.add(
            "wharf_job_failed",
            "1 if the last run of a job has failed.",
            labels,
            u8::from(run.state == ExecutionState::Failed),
        );
        page.add(
            "wharf_job_last_run_timestamp_seconds",
            "End of that run.",
            labels,
            to_seconds(run.since.0, 1e3),
        );
    }
}

/// Adds the series of a slot. All tasks of a slot have the same name, so their restarts form one counter.
fn add_slot(
    page: &mut Page,
    labels: &Labels,
    state: &State,
    service: &Service,
    tasks: &[&std::sync::Arc<Task>],
) {
    let Some(newest) = tasks.iter().max_by_key(|task| task.id) else { return };
    let labels = labels.with("task", &state.task_name(newest));
    // Only a standalone container has this status. Its node restarts it within the same task, and counts that
    // there.
    let container = newest.status.container.as_deref();
    let restarts = container.map_or(newest.restarts, |container| container.restarts);
    // The runs of a job share its slots, so their restarts form no counter.
    if !service.spec.has_runs() {
        page.add("wharf_task_restarts_total", "Restarts since the settings have changed.", &labels, restarts);
    }
    // The maximum by id is the newest task that has an exit reason.
    let ends = tasks.iter().filter_map(|task| Some((task.id, find_exit_reason(task)?)));
    if let Some((_, reason)) = ends.max() {
        page.add(
            "wharf_task_last_exit_info",
            "Reason why the last program has ended.",
            &labels.with("reason", reason),
            1,
        );
    }
    if let Some(health) = container.and_then(|container| container.health) {
        let is_unhealthy = u8::from(health == ContainerHealth::Unhealthy);
        page.add(
            "wharf_task_unhealthy",
            "1 if a container of Docker's API fails its health check.",
            &labels,
            is_unhealthy,
        );
    }
}

/// Returns the value of the label `reason`, or `None` if the program has not ended, or if the cluster has
/// stopped it.
fn find_exit_reason(task: &Task) -> Option<&'static str> {
    let status = &task.status;
    match (status.state, status.exit) {
        (_, Some(exit)) if exit.oom_killed => Some("out-of-memory"),
        (TaskState::Failed, _) if status.node_trouble => Some("node"),
        (TaskState::Failed, _) if status.unhealthy => Some("unhealthy"),
        (TaskState::Rejected, _) | (TaskState::Failed, None) => Some("not-started"),
        // The task of a standalone container stays `Running` after its program has exited.
        (TaskState::Complete | TaskState::Failed | TaskState::Running, Some(exit)) => {
            Some(if exit.code == 0 { "completed" } else { "error" })
        }
        _ => None,
    }
}

fn add_backups(page: &mut Page, state: &State, rights: &Rights) {
    for volume in
        state.volumes().filter(|volume| wharf_replicated::backup::find_backup_policy(state, volume).is_some())
    {
        let stack = Subject::Volume(&volume.name).find_owner(state).unwrap_or(RUN_STACK);
        if rights.allows(Action::Read, stack) {
            let labels = Labels::default().with("stack", stack).with("volume", &volume.name);
            let last = volume.backups.last_good.as_ref().map_or(0.0, |backup| to_seconds(backup.at.0, 1e3));
            page.add(
                "wharf_volume_backup_timestamp_seconds",
                "Time of the last good backup; 0 for none.",
                &labels,
                last,
            );
            let has_failed = u8::from(volume.backups.failure.is_some());
            page.add("wharf_volume_backup_failed", "1 if the last backup has failed.", &labels, has_failed);
            let is_paused = u8::from(volume.backups.paused);
            page.add("wharf_volume_backup_paused", "1 if backups wait for a decision.", &labels, is_paused);
            let is_damaged =
                u8::from(volume.backups.check.as_ref().is_some_and(|check| check.failure.is_some()));
            page.add(
                "wharf_volume_backup_check_failed",
                "1 if the last check of the repository has failed.",
                &labels,
                is_damaged,
            );
        }
    }
}
