//! The one verdict on a service in a release: its new tasks work, have failed, or are still awaited.
//!
//! A rollout watches the tasks that it creates (`rollout/progress.rs`), so its end is the verdict. The slots
//! are examined where no rollout does that: in a new service, in a job, and in an update that continues after
//! failures. Failures that a node has caused never count.

use super::{
    context::{Context, SlotTasks},
    global, job,
    monitoring::find_monitor_time,
    node_trouble::has_caused_end,
    reconciliation::ReconciliationBuilder,
    restart::ended_by_itself,
    unreplaced_tasks::{describe_end, find_lasting_failure},
};
use crate::releases::plan_failure;
use std::{sync::Arc, time::Duration};
use wharf_model::{
    FailureAction, HealthTest, Mode, NodeState, Progress, Service, Slot, Task, TaskState,
    ids::{TaskId, Timestamp},
};
use wharf_replicated::{
    command::{Command, ProgressReport},
    state::{State, dependency::is_one_shot},
};

/// Time after which a rollback is planned again, in case the state machine has found its plan outdated.
const REPLAN_DELAY: Duration = Duration::from_secs(1);

enum Verdict {
    /// The verdict may change at this time without an event.
    Pending(Option<Timestamp>),
    Works,
    Failed(String),
}

/// Judges a service whose releases wait for it. Returns true if a rollback begins.
pub(super) fn judge_release(context: &Context<'_>, changes: &mut ReconciliationBuilder) -> bool {
    let Context { state, service, .. } = *context;
    let name = &*service.name.service;
    let Some(stack) = state.stack(&service.name.stack) else { return false };
    let watched = Vec::from_iter(stack.list_watched_changes(name));
    if watched.is_empty() {
        return false;
    }
    let is_pending = context.state.awaits_verdict(context.service);
    // Only a job's task is of interest after the start, and a large server is not searched again and again.
    let is_job = is_one_shot(state, service);
    let needs_task = is_job || watched.iter().any(|(_, change)| change.progress == Progress::Waiting);
    let tasks = state.tasks_of(service.id).take_while(|_| needs_task);
    let started = tasks.filter(|task| has_started(context, task)).map(|task| task.id).max();
    // Nobody watches a commit, so its new services have to stay up after their health checks, too.
    let trusts_checks = watched.iter().all(|(release, _)| release.commit.is_none());
    let verdict = match judge(context, trusts_checks) {
        Verdict::Works if is_premature(context) => Verdict::Pending(None),
        verdict => verdict,
    };
    let progress = match verdict {
        Verdict::Works => Progress::Done,
        Verdict::Failed(message) if is_pending && service.is_paused() => {
            // The decision against a rollback is made.
            let version = service.version;
            changes.end_release(Command::FailRelease {
                service: service.id,
                version,
                message,
                pauses: false,
                lacks_earlier_version: false,
            });
            return false;
        }
        Verdict::Failed(message) if is_pending => return fail(context, &message, changes),
        Verdict::Failed(_) => return false,
        Verdict::Pending(until) => {
            if let Some(until) = until {
                changes.reconcile_at(service.id, until);
            }
            if started.is_some() { Progress::Started } else { Progress::Waiting }
        }
    };
    for (release, _) in watched.into_iter().filter(|(_, change)| change.progress < progress) {
        let task = started.filter(|_| is_job);
        let report = ProgressReport { release: release.number, service: name.to_owned(), progress, task };
        changes.report_progress(&stack.name, report);
    }
    false
}

/// Returns whether it is too early to say that a service works, because of a restore point. A server may
/// migrate its data for minutes before it listens.
pub(super) fn is_premature(context: &Context<'_>) -> bool {
    let Context { state, service, .. } = *context;
    state.awaits_point(service) || (state.awaits_admission(service) && !is_one_shot(state, service))
}

/// Proposes what follows the failure of the service's new tasks. Returns true if that is a rollback.
pub(super) fn fail(context: &Context<'_>, message: &str, changes: &mut ReconciliationBuilder) -> bool {
    let command = plan_failure(context.state, context.service, message);
    let rolls_back = matches!(command, Command::RollBack { .. });
    if rolls_back {
        changes.reconcile_at(context.service.id, context.now.plus(REPLAN_DELAY));
    }
    changes.end_release(command);
    rolls_back
}

/// Returns whether a task runs what the service's last change asks for.
fn is_new(context: &Context<'_>, task: &Task) -> bool {
    if context.service.spec.mode.is_job() {
        job::is_in_current_execution(context, task)
    } else {
        context.current.is_equivalent_version(task.template_version)
    }
}

/// Returns whether the program of a task of the last change may have started.
fn has_started(context: &Context<'_>, task: &Task) -> bool {
    task.status.state >= TaskState::Starting
        && task.node.is_some()
        && !task.status.never_started
        && task.created >= context.rollout_start(context.service.template_version)
        && is_new(context, task)
}

/// Returns whether a running task has passed a health check. A check of the image shows only in the state
/// `starting`, which hooks cause as well.
fn has_passed_check(service: &Service, task: &Task) -> bool {
    let container = &service.spec.template.container;
    match container.healthcheck.as_ref().map(|check| &check.test) {
        Some(HealthTest::Exec(_) | HealthTest::Shell(_)) => true,
        Some(HealthTest::Disabled) => false,
        Some(HealthTest::Image) | None => task.status.was_starting && container.hooks.post_start.is_empty(),
    }
}

/// Returns the running task of a server that is the last to be known to work, and the time from which it is.
/// This is the verdict where no release waits for one, as after scaling. A passed health check is proof
/// enough.
#[must_use]
pub fn find_monitored_task(state: &State, service: &Service) -> Option<(TaskId, Timestamp)> {
    if service.spec.mode.is_job() {
        return None;
    }
    let unproven = state.tasks_of(service.id).filter(|task| {
        task.is_wanted() && task.status.state == TaskState::Running && !has_passed_check(service, task)
    });
    let (running, id) = unproven.filter_map(|task| Some((task.status.running?, task.id))).max()?;
    let end = running.plus(find_monitor_time(state, service, &service.spec.update));
    (end > state.now()).then_some((id, end))
}

/// With `trusts_checks`, the task of a new service works as soon as it has passed a health check.
fn judge(context: &Context<'_>, trusts_checks: bool) -> Verdict {
    let Context { state, service, .. } = *context;
    // These jobs have no run that a release could wait for.
    if service.spec.has_runs() || service.skips_run() {
        return Verdict::Works;
    }
    let Some(rollout) = service.rollout.as_ref().filter(|_| !service.spec.mode.is_job()) else {
        return judge_slots(context, trusts_checks);
    };
    if service.is_paused() {
        return Verdict::Failed(rollout.message.to_string());
    }
    if service.runs_canary() {
        return Verdict::Pending(None);
    }
    // A rollout cannot end while a slot that the stack itself has preempted has no node.
    let can_end = state.count_preempted_slots(service) == 0;
    let is_active = rollout.state.is_active();
    if context.update_config().failure_action == FailureAction::Continue {
        return match judge_slots(context, /* trusts_checks */ false) {
            Verdict::Works if is_active && can_end => Verdict::Pending(None),
            verdict => verdict,
        };
    }
    match (is_active, can_end) {
        (false, _) => Verdict::Works,
        (true, true) => Verdict::Pending(None),
        (true, false) => match judge_slots(context, /* trusts_checks */ false) {
            Verdict::Failed(_) => Verdict::Pending(None),
            verdict => verdict,
        },
    }
}

/// Judges a service by its tasks. A job has to complete in all slots. For a server, slots that find no node
/// do not count once another one works: they say nothing about the release, and may wait for weeks.
fn judge_slots(context: &Context<'_>, trusts_checks: bool) -> Verdict {
    let Context { state, service, now, .. } = *context;
    let spec = &service.spec;
    let must_end = is_one_shot(state, service);
    let may_end = must_end || !spec.always_restarts();
    let monitor = find_monitor_time(state, service, &spec.update);
    let find_proof = |task: &Task| match task.status.state {
        TaskState::Complete if may_end && is_new(context, task) => Some(Timestamp::default()),
        TaskState::Running if !must_end && task.is_wanted() && context.current.contains(task) => {
            let running = task.status.running?;
            let is_proven = trusts_checks && has_passed_check(context.service, task);
            let end = state.find_monitoring_start(service, running).plus(monitor);
            Some(if is_proven { running } else { end })
        }
        _ => None,
    };
    let is_open = |slot: &SlotTasks<'_>| {
        let is_awaited = |task: &Task| task.is_wanted() && (must_end || context.is_live(task));
        !slot.is_leaving()
            && slot
                .tasks
                .iter()
                .any(|task| is_awaited(task) || (is_new(context, task) && ended_by_itself(task)))
    };
    let mut working: u32 = 0;
    let mut has_open_slots = false;
    let mut has_ended_tasks = false;
    let mut times: Vec<Timestamp> = Vec::new();
    let mut overdue = None;
    let mut unrepeated = None;
    for slot in context.slots() {
        let proof = slot.tasks.iter().filter_map(|task| find_proof(task)).min();
        if proof.is_some_and(|proof| proof <= now) {
            working += 1;
            continue;
        }
        if let Some(task) = find_unrepeated_failure(context, &slot) {
            // A server has no use for this node any more, but the work of a job stays undone.
            if !must_end {
                continue;
            }
            unrepeated = Some(task);
        }
        has_open_slots |= is_open(&slot);
        has_ended_tasks |= slot.tasks.iter().any(|task| task.is_final());
        times.extend(proof);
        for task in slot.wanted().filter(|task| is_new(context, task)) {
            match context.find_health_deadline(task) {
                Some(deadline) if deadline <= now => overdue = Some(task),
                deadline => times.extend(deadline),
            }
        }
    }
    // Preempted slots are empty because of other services.
    let reached = working.saturating_add(state.count_preempted_slots(service));
    let works = match spec.mode {
        Mode::Replicated { replicas: wanted } | Mode::ReplicatedJob { completions: wanted, .. }
            if must_end || wanted == 0 =>
        {
            reached >= wanted
        }
        _ => reached > 0 && !has_open_slots,
    };
    if works {
        return Verdict::Works;
    }
    // A service that has failed already may still come to work, and the time for that must not be missed.
    if !context.state.awaits_verdict(context.service) {
        return Verdict::Pending(times.into_iter().min());
    }
    if let Some(task) = overdue {
        let name = state.task_name(task);
        return Verdict::Failed(format!("{name} has not become healthy in time: {}", task.status.message));
    }
    let started = context.rollout_start(service.template_version);
    let is_recent = |task: &Task| is_new(context, task) && (spec.mode.is_job() || task.created >= started);
    let failed = if has_ended_tasks { find_lasting_failure(state, service) } else { None };
    match failed.filter(|task| is_recent(task)).or(unrepeated.filter(|task| is_recent(task))) {
        Some(task) => Verdict::Failed(describe_end(state, task)),
        None => Verdict::Pending(times.into_iter().min()),
    }
}

/// Returns the last failure in a node's slot, if the node gets no further attempt, as after a drain.
fn find_unrepeated_failure<'a>(context: &Context<'_>, slot: &SlotTasks<'a>) -> Option<&'a Arc<Task>> {
    let Slot::Node(node) = slot.slot else { return None };
    // After an election, the nodes are unknown for a moment.
    let node = context.state.node(node).filter(|node| node.status.state != NodeState::Unknown)?;
    if slot.tasks.iter().any(|task| !task.is_final()) || global::can_get_task(context, node) {
        return None;
    }
    let has_failed = |task: &Task| ended_by_itself(task) && !has_caused_end(context, task);
    slot.tasks.iter().copied().rfind(|task| is_new(context, task) && has_failed(task))
}
