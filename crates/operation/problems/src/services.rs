//! Problems of services.
//!
//! A service is listed with at most one problem. `find_problem` tries the detectors in their order of
//! importance, and each `find_*` detector returns `None` if its condition does not hold. Some conditions
//! begin or end merely because time passes, so [`find_next_deadline`] returns when a service must be examined
//! again.
//!
//! A problem has *remedies*: lines of advice with a command, which `advise` and the `offer_*` functions
//! create. These fields of the API's `Service` are used throughout:
//!
//! * `finished`: the number of slots whose task has completed and is not restarted; `completed`: the
//!   completed slots of a job
//! * `given_up`: the ids of the tasks that are not replaced, because the restart policy allows no further
//!   attempt
//! * `waiting`: what the service waits for, such as a dependency; empty if it does not wait
//!
//! Standalone containers appear as services of the stack [`RUN_STACK`].

mod rollouts;

use std::collections::BTreeSet;
use std::time::Duration;

use wharf_model::{DesiredState, RUN_STACK, RolloutState, TaskState, ids::Timestamp};
use wharf_proto::{
    display::{format_bytes, format_ports},
    remedies::RemedyKind,
    v1::{Event, Problem, Remedy, Service, Task},
};

use crate::{
    Kind, Severity, TypedProblem, Work,
    containers::find_container_problem,
    crash_loops::{has_ended_by_itself, has_failed, list_crash_loop_ends},
    health_checks::find_unhealthy_start,
    jobs::{
        find_failed_run, find_interrupted_run, find_overdue_run, find_replaced_runs, find_run_deadline,
        list_interrupted_runs,
    },
    memory::find_lack_of_memory,
    problem::{
        advise, create_problem, find_logged_task, offer, offer_apply, offer_restart, offer_rollback,
        offer_task_log,
    },
    registries::find_failed_registry,
    repaired_updates::find_repaired_update,
};
use rollouts::{
    find_automatic_rollback, find_canary_deadline, find_open_rollback, find_paused_update,
    find_waiting_canary,
};

/// Time for which a task may start or wait before that is a problem. It is also the shortest time for which a
/// task must run before the failures of its predecessors are forgotten.
pub const SETTLING_TIME: Duration = Duration::from_secs(60);
/// Time for which an automatic rollback is shown.
pub const ROLLBACK_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Returns the services that may have a problem, so that a client needs to fetch only their tasks. A task in
/// a crash loop runs now and then, so recent events about ended tasks also make a service a suspect.
#[must_use]
pub fn select_suspects<'a>(services: &'a [Service], events: &[Event], now: Timestamp) -> Vec<&'a Service> {
    let is_recent_end = |event: &&Event| {
        Timestamp(event.at).plus(2 * SETTLING_TIME) > now
            && [TaskState::Failed, TaskState::Rejected, TaskState::Complete]
                .iter()
                .any(|end| event.action == end.name())
    };
    let services_with_ended_tasks: BTreeSet<&str> =
        events.iter().filter(is_recent_end).map(|event| event.service.as_str()).collect();
    let is_suspect = |service: &&Service| {
        let lacks_tasks = service.running + service.finished.max(service.completed) < service.desired;
        let may_be_ended_server = || service.finished > 0 && !format_ports(service).is_empty();
        lacks_tasks || may_be_ended_server() || services_with_ended_tasks.contains(&*service.name)
    };
    services.iter().filter(|service| service.stack != RUN_STACK).filter(is_suspect).collect()
}

/// Returns the most important problem of a service. `tasks` must include the ended tasks, but may omit the
/// slots that cannot explain a problem (see `is_settled`).
#[must_use]
pub fn find_service_problem(service: &Service, tasks: &[Task], now: Timestamp) -> Option<Problem> {
    if service.removing {
        return None;
    }
    let problem = if service.stack == RUN_STACK {
        tasks
            .iter()
            .find_map(|task| find_container_problem(service, task, now))
            .or_else(|| find_lack_of_memory(service, tasks))?
    } else {
        find_problem(service, tasks, now)?
    };
    let failed_registry = find_failed_registry(tasks).unwrap_or_default().to_owned();
    let problem = Problem { failed_registry, ..problem };
    Some(add_service(service, advise_build(service, explain_memory(service, tasks, problem))))
}

/// Adds `--build` to the remedies of a service whose image the project builds. A correction of its code would
/// not be deployed otherwise.
fn advise_build(service: &Service, mut problem: Problem) -> Problem {
    if service.spec.as_ref().is_some_and(|spec| spec.built) {
        for remedy in problem.remedies.iter_mut().filter(|remedy| remedy.kind() == RemedyKind::Apply) {
            *remedy = offer(RemedyKind::Apply, &remedy.text, &["apply", "--build"]);
        }
    }
    problem
}

/// Returns a problem if a server (a service with a published port or a route) has exited with code 0, and is
/// not restarted.
#[must_use]
pub fn find_ended_server(service: &Service, tasks: &[Task], has_route: bool) -> Option<Problem> {
    let has_ended = service.finished > 0 && service.running < service.desired;
    let is_server = || !service.is_job() && (has_route || !format_ports(service).is_empty());
    if service.removing || service.stack == RUN_STACK || !has_ended || !is_server() {
        return None;
    }
    let is_complete = |task: &&Task| task.state() == Some(TaskState::Complete);
    let task = tasks.iter().filter(is_complete).max_by_key(|task| task.since)?;
    // `restart: always` is only advised for a program that has run for a while. For a program that exits at
    // once, it would cause a crash loop.
    let has_run_for_a_while =
        task.started.is_some_and(|started| Timestamp(started).plus(SETTLING_TIME) < Timestamp(task.since));
    let change = if has_run_for_a_while {
        "To restart it by itself, set restart: always in the Compose file, and run:"
    } else {
        "A server has to stay in the foreground. Correct its command, and run:"
    };
    let remedies =
        vec![offer_task_log(task), offer_restart("Start it again:", &service.name), offer_apply(change)];
    let severity = if service.running == 0 { Severity::Critical } else { Severity::Warning };
    let title = format!("{} has ended, and is not started again", service.name);
    let offer = if has_route { "route" } else { "published port" };
    let reason = format!("{} on {}: exit code 0, although it has a {offer}", task.name, task.node);
    let problem = create_problem(Kind::ServiceFailing, &service.name, severity, title, &reason, remedies);
    Some(add_service(service, Problem { since: task.since, ..problem }))
}

/// Sets the service and the stack of a problem.
fn add_service(service: &Service, problem: Problem) -> Problem {
    // `owner` is the stack whose roles apply. It differs from `stack` for some standalone containers.
    Problem { stack: service.owner.clone(), service: service.name.clone(), ..problem }
}

/// Names the limit, if the task that explains a problem has run out of memory.
fn explain_memory(service: &Service, tasks: &[Task], mut problem: Problem) -> Problem {
    let logged = find_logged_task(&problem).and_then(|id| tasks.iter().find(|task| task.id == id));
    if !logged.is_some_and(|task| task.oom_killed || task.lacks_memory) {
        return problem;
    }
    let limits =
        service.spec.as_ref().and_then(|spec| spec.template.as_ref()?.resources.as_ref()?.limits.as_ref());
    let reason = problem.reason.trim_end_matches('.');
    let Some(limit) = limits.map(|limits| limits.memory).filter(|bytes| *bytes > 0) else {
        problem.reason = format!("{reason}. It has no memory limit, so its node was out of memory.");
        return problem;
    };
    problem.reason = format!("{reason}. Its memory limit is {}.", format_bytes(limit));
    // A standalone container has no Compose file to change.
    if service.stack != RUN_STACK {
        problem.remedies.retain(|remedy| remedy.kind() != RemedyKind::Apply);
        problem.remedies.push(offer_apply("Raise deploy.resources.limits.memory or mem_limit, and run:"));
    }
    problem
}

/// Returns the next time at which [`find_service_problem`] may have another result for the same service and
/// tasks.
#[must_use]
pub fn find_next_deadline(service: &Service, tasks: &[Task], now: Timestamp) -> Option<Timestamp> {
    let task_deadlines = tasks.iter().flat_map(|task| {
        let finished = task.container.as_ref().and_then(|container| container.finished).unwrap_or_default();
        [Timestamp(task.since).plus(find_start_timeout(service)), Timestamp(finished).plus(SETTLING_TIME)]
    });
    let all = task_deadlines
        .chain(find_open_rollback(service).map(|(_, until)| until))
        .chain(list_crash_loop_ends(service, tasks))
        .chain(find_run_deadline(service, tasks))
        .chain(list_interrupted_runs(service).map(|(_, until)| until))
        .chain(find_canary_deadline(service))
        .chain([find_wait_start(service, tasks).plus(SETTLING_TIME)]);
    // Most detectors test `deadline < now`, so their result changes one millisecond after the deadline.
    all.filter(|time| *time >= now).min().map(|time| time.plus_millis(1))
}

fn find_problem(service: &Service, tasks: &[Task], now: Timestamp) -> Option<Problem> {
    if let Some(problem) = find_repaired_update(service, tasks, now) {
        return Some(problem);
    }
    let problem = find_paused_update(service, tasks)
        .or_else(|| find_missing_node(service))
        .or_else(|| find_replaced_runs(service))
        .or_else(|| {
            let failed_run = find_failed_run(service)?;
            // A job's run that hangs is more urgent than the failure of an earlier run.
            Some(find_overdue_run(service, tasks, now).unwrap_or(failed_run))
        })
        .or_else(|| find_interrupted_run(service, now))
        .or_else(|| find_interruption(service, tasks))
        .or_else(|| find_failures(service, tasks, now))
        .or_else(|| {
            find_unhealthy_start(service, tasks, |since| since.plus(find_start_timeout(service)) < now)
        })
        .or_else(|| find_slow_start(service, tasks, now))
        .or_else(|| find_overdue_run(service, tasks, now))
        .or_else(|| find_waiting_canary(service, now))
        .or_else(|| find_long_wait(service, tasks, now))
        .or_else(|| find_lack_of_memory(service, tasks))
        .or_else(|| find_automatic_rollback(service, now))?;
    Some(explain_rollout(service, problem))
}

/// Adapts a problem to an unfinished rollout: it offers a rollback, and marks a harmless delay as planned
/// work, for which no alert is sent.
fn explain_rollout(service: &Service, mut problem: Problem) -> Problem {
    let Some(rollout) = &service.rollout else { return problem };
    if matches!(rollout.state(), Some(RolloutState::Updating | RolloutState::Paused))
        && !rollout.lacks_earlier_version()
        && !service.is_rollout_restart()
    {
        problem
            .remedies
            .insert(0, offer_rollback("Return to the previous version:", &service.name, rollout.from));
    }
    // A delay is only harmless while some task still runs. Otherwise, the update is an outage, which needs an
    // alert because nobody may be watching.
    let is_harmless =
        matches!(problem.kind(), Some(Kind::SlowStart | Kind::ServiceWaiting)) && service.running > 0;
    if is_harmless && rollout.state().is_some_and(RolloutState::is_active) {
        Work::Rollout.name().clone_into(&mut problem.planned);
    }
    problem
}

/// Creates a problem that is critical if the service has too few tasks, and otherwise a warning.
fn describe(service: &Service, kind: Kind, title: String, reason: &str, remedies: Vec<Remedy>) -> Problem {
    // A service that was scaled to zero or has completed counts as working. A global service for which no
    // node qualifies also desires zero tasks, so it needs a separate test.
    let lacks_any_node = service.unplaceable && service.running == 0;
    let is_working = service.running + service.finished >= service.desired && !lacks_any_node;
    create_problem(
        kind,
        &service.name,
        if is_working { Severity::Warning } else { Severity::Critical },
        title,
        reason,
        remedies,
    )
}

/// Finds a service for whose current template the scheduler finds no node.
fn find_missing_node(service: &Service) -> Option<Problem> {
    // Tasks that wait for a dependency have no node either, but `find_long_wait` reports that.
    // `awaits_dependency` remains true for a moment after `waiting` is cleared.
    if service.awaits_dependency || !service.waiting.is_empty() {
        return None;
    }
    let reason = service.unplaced.get(&service.template)?;
    // The leader replaces this advice if the `Wait` of a task names an obstacle.
    let text = "Add or activate a node, or lower the service's demands. To compare them:";
    let rules = "No node meets its placement rules. If they are wrong, correct them, and run:";
    let mut remedies = Vec::from_iter(service.unplaceable.then(|| offer_apply(rules)));
    remedies.push(advise(text, &["get", "nodes", "-o", "wide"]));
    Some(describe(service, Kind::NoNode, format!("{} finds no node", service.name), reason, remedies))
}

/// Returns the time since which a service waits: its last change, or the creation of its oldest task that
/// still needs a node. The latter matters for a job's run or a waking service, which begin long after the
/// last change.
fn find_wait_start(service: &Service, tasks: &[Task]) -> Timestamp {
    // Tasks without a node are ignored if a newer task has got a node.
    let last_placed = tasks.iter().filter(|task| !task.node.is_empty()).map(|task| task.created).max();
    let unplaced = tasks.iter().filter(|task| task.node.is_empty() && Some(task.created) >= last_placed);
    Timestamp(service.updated.max(unplaced.map(|task| task.created).min().unwrap_or(0)))
}

/// Finds a service that waits for a dependency, or a global one that waits for its first node.
fn find_long_wait(service: &Service, tasks: &[Task], now: Timestamp) -> Option<Problem> {
    let name = &service.name;
    let is_overdue = || find_wait_start(service, tasks).plus(SETTLING_TIME) < now;
    (!service.waiting.is_empty() && is_overdue()).then(|| {
        let remedies = vec![advise("For details:", &["describe", name])];
        let title = format!("{name} is still waiting");
        let dependencies = service.spec.iter().flat_map(|spec| spec.depends_on.keys());
        let possible_causes = Vec::from_iter(dependencies.map(|other| format!("{}/{other}", service.stack)));
        let problem =
            create_problem(Kind::ServiceWaiting, name, Severity::Warning, title, &service.waiting, remedies);
        Problem { dependencies: possible_causes, ..problem }
    })
}

/// Finds a task that was stopped or lost, and that its restart policy does not restart. The remedy restarts
/// only this task, because restarting the service would also repeat its completed slots.
fn find_interruption(service: &Service, tasks: &[Task]) -> Option<Problem> {
    let task = tasks.iter().find(|task| service.given_up.contains(&task.id) && !has_ended_by_itself(task))?;
    let restart = advise("If it may run a second time:", &["restart", &task.name]);
    let remedies = offer_log_if_started(task).into_iter().chain([restart]).collect();
    let title = format!("{} was interrupted, and is not started again", task.name);
    let problem = create_problem(
        Kind::ServiceFailing,
        &service.name,
        Severity::Critical,
        title,
        &task.message,
        remedies,
    );
    Some(Problem { since: task.since, ..problem })
}

/// Finds a service that is in a crash loop, or that has used up its restarts.
fn find_failures(service: &Service, tasks: &[Task], now: Timestamp) -> Option<Problem> {
    // If a job with separate runs gives up, `find_failed_run` reports that as a failed run.
    let has_given_up = !service.given_up.is_empty() && !service.has_runs();
    if !has_given_up && list_crash_loop_ends(service, tasks).into_iter().all(|end| end < now) {
        return None;
    }
    // `find_last_failure` considers only the current template. During a canary phase, the failed task may
    // have an older template, so `given_up` is searched, too.
    let last = find_last_failure(service, tasks)
        .or_else(|| tasks.iter().find(|task| service.given_up.contains(&task.id)));
    let reason = last.map_or_else(|| "Its tasks end soon after their start.".to_owned(), describe_end);
    let mut remedies: Vec<Remedy> = last.and_then(offer_log_if_started).into_iter().collect();
    if has_given_up {
        remedies.push(offer_restart("Start it again:", &service.name));
    }
    remedies.push(offer_apply("If the Compose file is the cause, correct it, and run:"));
    let title = if has_given_up { "has failed, and has no restarts left" } else { "keeps failing" };
    let title = format!("{} {title}", service.name);
    let problem =
        create_problem(Kind::ServiceFailing, &service.name, Severity::Critical, title, &reason, remedies);
    Some(Problem { since: last.map_or(0, |task| task.since), ..problem })
}

/// Returns how long a starting task may remain in one state before its start is reported as slow.
pub(crate) fn find_start_timeout(service: &Service) -> Duration {
    let check = service
        .spec
        .as_ref()
        .and_then(|spec| spec.template.as_ref()?.container.as_ref()?.healthcheck.as_ref());
    SETTLING_TIME + Duration::from_millis(check.map_or(0, |check| check.start_period))
}

fn find_slow_start(service: &Service, tasks: &[Task], now: Timestamp) -> Option<Problem> {
    let task = tasks.iter().find(|task| {
        // The task has a node, but has not reached `Running` yet.
        let is_on_its_way =
            task.state().is_some_and(|state| (TaskState::Assigned..TaskState::Running).contains(&state));
        is_on_its_way
            && task.desired() == Some(DesiredState::Running)
            && Timestamp(task.since).plus(find_start_timeout(service)) < now
    })?;
    let detail = match &*task.message {
        "" if task.state() == Some(TaskState::Starting) => {
            ": its program runs, but is not healthy yet".to_owned()
        }
        "" => String::new(),
        message => format!(": {message}"),
    };
    let details = advise("For details:", &["describe", "task", &task.name]);
    let remedies = offer_log_if_started(task).into_iter().chain([details]).collect();
    let title = format!("{} needs over a minute to start", service.name);
    let reason = format!("{} is {} on {}{detail}", task.name, task.state, task.node);
    let problem = create_problem(Kind::SlowStart, &service.name, Severity::Warning, title, &reason, remedies);
    Some(Problem { since: task.since, ..problem })
}

/// Returns the task with the current template that has failed most recently.
fn find_last_failure<'a>(service: &Service, tasks: &'a [Task]) -> Option<&'a Task> {
    tasks
        .iter()
        .filter(|task| has_failed(service, task) && task.template == service.template)
        .max_by_key(|task| task.since)
}

fn describe_end(task: &Task) -> String {
    let reason = match &*task.message {
        "" if task.state() == Some(TaskState::Complete) => {
            "exit code 0; a server has to stay in the foreground, and other programs that may end need the restart policy on-failure"
        }
        "" => &task.state,
        message => message,
    };
    format!("{} on {}: {reason}", task.name, task.node)
}

/// Offers the log of a task, unless it never had a container. Task states are ordered by their progress.
fn offer_log_if_started(task: &Task) -> Option<Remedy> {
    (task.state() >= Some(TaskState::Starting) && task.state() != Some(TaskState::Rejected))
        .then(|| offer_task_log(task))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crash_loops::FAILURE_WINDOW;
    use wharf_model::ids::to_millis;
    use wharf_proto::v1::{ContainerState, Rollout};

    const NOW: Timestamp = Timestamp(100 * 60_000);

    fn create_service(running: u32) -> Service {
        Service {
            name: "shop/web".to_owned(),
            stack: "shop".to_owned(),
            owner: "shop".to_owned(),
            running,
            desired: 1,
            ..Service::default()
        }
    }

    fn create_task(state: &str, restarts: u32, age: u64) -> Task {
        let desired = if state == "failed" { "shutdown" } else { "running" }.to_owned();
        let name = "shop/web.1".to_owned();
        let node = "a1".to_owned();
        let message = "exit code 3".to_owned();
        Task {
            id: restarts.to_string(),
            name,
            node,
            message,
            state: state.to_owned(),
            desired,
            restarts,
            since: NOW.0 - age,
            ..Task::default()
        }
    }

    fn find(service: &Service, tasks: &[Task]) -> Option<Problem> {
        find_service_problem(service, tasks, NOW)
    }

    #[test]
    fn a_service_keeps_failing_until_a_task_has_run_for_a_while() {
        let judge_after = |gap: u64, running, state, restarts, age| {
            let tasks = [
                create_task("failed", 0, age + gap),
                create_task("failed", restarts - 1, age + 1),
                create_task(state, restarts, age),
            ];
            find(&create_service(running), &tasks)
        };
        let judge = |running, state, restarts, age| judge_after(2, running, state, restarts, age);
        assert!(judge(0, "starting", 1, 0).is_none(), "one restart is no problem");
        assert!(
            judge_after(2 * to_millis(FAILURE_WINDOW), 0, "starting", 2, 0).is_none(),
            "the first end was long ago"
        );
        let other_slot = Task { name: "shop/web.2".to_owned(), ..create_task("failed", 0, 1) };
        assert!(
            find(
                &create_service(0),
                &[other_slot, create_task("failed", 1, 1), create_task("starting", 2, 0)]
            )
            .is_none()
        );
        for problem in [judge(0, "ready", 2, 0).unwrap(), judge(1, "running", 2, 1000).unwrap()] {
            assert_eq!(
                (problem.severity(), &*problem.reason),
                (Severity::Critical, "shop/web.1 on a1: exit code 3")
            );
            assert_eq!(find_logged_task(&problem), Some("1"));
        }
        assert!(judge(1, "running", 2, to_millis(SETTLING_TIME) + 1).is_none());
    }

    #[test]
    fn a_task_that_runs_between_two_failures_is_examined() {
        let services = [create_service(1)];
        let failed = |age| {
            [Event {
                at: NOW.0 - age,
                action: "failed".to_owned(),
                service: "shop/web".to_owned(),
                ..Event::default()
            }]
        };
        assert_eq!(select_suspects(&services, &failed(1000), NOW).len(), 1);
        assert!(select_suspects(&services, &failed(5 * to_millis(SETTLING_TIME)), NOW).is_empty());
    }

    #[test]
    fn a_global_service_without_a_node_and_an_unhealthy_container_are_problems() {
        let global = |updated| Service {
            desired: 0,
            waiting: "waiting for a node".to_owned(),
            updated,
            ..create_service(0)
        };
        assert_eq!(find(&global(0), &[]).unwrap().reason, "waiting for a node");
        assert!(find(&global(NOW.0), &[]).is_none());
        let judge = |phase: &str| {
            let container = Some(ContainerState {
                phase: phase.to_owned(),
                health: "unhealthy".to_owned(),
                ..ContainerState::default()
            });
            find(
                &Service { stack: RUN_STACK.to_owned(), ..create_service(1) },
                &[Task { container, ..create_task("running", 0, 0) }],
            )
        };
        assert_eq!(judge("running").unwrap().severity(), Severity::Critical);
        assert!(judge("exited").is_none());
    }

    #[test]
    fn a_start_is_a_problem_only_if_it_takes_long() {
        assert!(find(&create_service(0), &[create_task("preparing", 0, 1000)]).is_none());
        let problem =
            find(&create_service(0), &[create_task("preparing", 0, to_millis(SETTLING_TIME) + 1)]).unwrap();
        assert!(problem.reason.starts_with("shop/web.1 is preparing on a1"), "{problem:?}");
    }

    #[test]
    fn a_slow_update_is_planned_work_only_while_a_task_runs() {
        let rollout = Some(Rollout { state: "updating".to_owned(), ..Rollout::default() });
        for (running, planned) in [(1, "rollout"), (0, "")] {
            let service = Service { rollout: rollout.clone(), ..create_service(running) };
            assert_eq!(
                find(&service, &[create_task("starting", 0, to_millis(SETTLING_TIME) + 1)]).unwrap().planned,
                planned
            );
        }
    }

    #[test]
    fn the_next_deadline_is_the_first_time_with_another_result() {
        let service = create_service(0);
        let tasks = [create_task("preparing", 0, 1000)];
        let deadline = find_next_deadline(&service, &tasks, NOW).unwrap();
        assert!(find_service_problem(&service, &tasks, Timestamp(deadline.0 - 1)).is_none());
        assert!(find_service_problem(&service, &tasks, deadline).is_some());
        assert_eq!(
            find_next_deadline(&service, &tasks, NOW.plus(FAILURE_WINDOW)),
            None,
            "nothing is examined for ever"
        );
    }

    #[test]
    fn a_container_of_a_project_is_a_problem_after_it_has_crashed() {
        let judge = |labels: &[(&str, &str)], code| {
            let mut service =
                Service { stack: RUN_STACK.to_owned(), owner: "blog".to_owned(), ..create_service(0) };
            let template = service.spec.get_or_insert_default().template.get_or_insert_default();
            template.container.get_or_insert_default().labels =
                labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            let container = Some(ContainerState { phase: "exited".to_owned(), ..ContainerState::default() });
            find(&service, &[Task { container, exit_code: Some(code), ..create_task("failed", 0, 0) }])
        };
        let project = ("com.docker.compose.project", "blog");
        assert_eq!(judge(&[project], 3).unwrap().stack, "blog");
        assert!(judge(&[project], 0).is_none() && judge(&[project], 143).is_none());
        assert!(
            judge(&[], 3).is_none() && judge(&[project, ("com.docker.compose.oneoff", "True")], 3).is_none()
        );
    }

    #[test]
    fn an_overdue_canary_needs_a_decision() {
        let canary = Some(wharf_proto::v1::Canary { duration: 60_000, ..Default::default() });
        let service = Service {
            rollout: Some(Rollout { state: "updating".to_owned(), canary: true, ..Rollout::default() }),
            spec: Some(wharf_proto::v1::ServiceSpec { canary, ..Default::default() }),
            ..create_service(1)
        };
        assert!(find_service_problem(&service, &[], Timestamp(660_000)).is_none());
        assert_eq!(find_next_deadline(&service, &[], Timestamp(600_000)), Some(Timestamp(660_001)));
        let problem = find_service_problem(&service, &[], Timestamp(660_001)).unwrap();
        assert_eq!(problem.remedies[1].command, "wharf rollout promote shop/web");
    }

    #[test]
    fn an_update_without_a_node_is_a_warning_and_can_be_rolled_back() {
        let rollout = Some(Rollout { state: "updating".to_owned(), from: 4, ..Rollout::default() });
        let unplaced = |reason: &str| Service {
            rollout: rollout.clone(),
            unplaced: [(0, reason.to_owned())].into(),
            ..create_service(1)
        };
        let problem = find(&unplaced("3 of 3 nodes: not enough memory"), &[]).unwrap();
        assert_eq!(
            (problem.severity(), &*problem.remedies[0].command),
            (Severity::Warning, "wharf rollout undo shop/web --to 4")
        );
        let waiting = Service { awaits_dependency: true, ..unplaced("waiting for db to be healthy") };
        assert!(find(&waiting, &[]).is_none());
    }
}
