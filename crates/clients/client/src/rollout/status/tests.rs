//! Tests of the status of a service.

use super::*;
use wharf_proto::v1::{RestartPolicy, ServiceSpec, ServiceVerdict};

/// Time of the change that the tests follow. Tasks that ended earlier do not count as failures of the
/// change.
const CHANGED_AT: u64 = 10;

/// Returns a service with three replicas in version 2. `rollout` is the state of its rollout, or empty
/// without one.
fn service(rollout: &str, up_to_date: u32) -> Service {
    let rollout = Rollout { state: rollout.to_owned(), ..Rollout::default() };
    Service {
        name: "shop/web".to_owned(),
        mode: "replicated".to_owned(),
        template: 2,
        rollout: Some(rollout).filter(|rollout| !rollout.state.is_empty()),
        running: up_to_date,
        desired: 3,
        up_to_date,
        ..Service::default()
    }
}

fn with_restart(mut service: Service, condition: &str, max_attempts: Option<u32>) -> Service {
    let restart = RestartPolicy { condition: condition.to_owned(), max_attempts, ..Default::default() };
    let template = wharf_proto::v1::TaskTemplate { restart: Some(restart), ..Default::default() };
    service.spec = Some(ServiceSpec { template: Some(template), ..Default::default() });
    service
}

/// Returns a task of version 2 that entered its state at the time `since`.
fn task(slot: u32, state: &str, since: u64) -> Task {
    Task {
        id: format!("{slot}-{since}"),
        name: format!("shop/web.{slot}"),
        slot,
        template: 2,
        state: state.to_owned(),
        desired: "running".to_owned(),
        message: format!("reason {since}"),
        since,
        ..Task::default()
    }
}

/// Adds the controller's verdict that these tasks are repeated failures of a slot.
fn with_failures(service: Service, tasks: &[Task]) -> Service {
    let repeated_failures = tasks.iter().map(|task| task.id.clone()).collect();
    Service { verdict: Some(ServiceVerdict { repeated_failures, ..ServiceVerdict::default() }), ..service }
}

fn status(service: &Service, tasks: &[Task]) -> ServiceStatus {
    service_status(service, &tasks.iter().collect::<Vec<_>>(), |task| task.since < CHANGED_AT)
}

#[test]
fn the_tasks_decide_without_a_release_unless_a_canary_waits_for_a_user() {
    assert_eq!(status(&service("completed", 2), &[]), ServiceStatus::Pending(String::new()));
    assert_eq!(status(&service("completed", 3), &[]), ServiceStatus::Done);
    assert_eq!(status(&service("rolled back", 3), &[]), ServiceStatus::Done);
    let mut canary = service("updating", 1);
    assert_eq!(status(&canary, &[]), ServiceStatus::Pending(String::new()));
    canary.rollout.as_mut().unwrap().awaits_promotion = true;
    assert_eq!(status(&canary, &[]), ServiceStatus::Done);
}

#[test]
fn slots_that_their_own_stack_has_preempted_are_not_awaited() {
    for rollout in ["", "updating"] {
        assert_eq!(status(&Service { preempted: 1, ..service(rollout, 2) }, &[]), ServiceStatus::Done);
        assert!(matches!(
            status(&Service { preempted: 1, ..service(rollout, 1) }, &[]),
            ServiceStatus::Pending(_)
        ));
    }
}

#[test]
fn only_the_leader_decides_about_the_tasks_of_a_release() {
    let failures = [task(1, "failed", 11), task(1, "failed", 12), task(1, "failed", 13)];
    let never = with_restart(service("", 2), "none", None);
    let pending = released_status(&never, &Vec::from_iter(&failures), true);
    assert_eq!(pending, ServiceStatus::Pending(String::new()));
    assert!(matches!(released_status(&service("", 3), &[], true), ServiceStatus::Pending(_)));
    assert_eq!(released_status(&service("rolled back", 3), &[], false), ServiceStatus::Done);
}

#[test]
fn a_job_is_done_when_its_tasks_are_complete() {
    let job = Service { mode: "replicated-job".to_owned(), ..service("", 3) };
    assert_eq!(status(&job, &[]), ServiceStatus::Pending(String::new()), "its tasks are still running");
    assert_eq!(status(&Service { completed: 3, ..job }, &[]), ServiceStatus::Done);
}

#[test]
fn repeated_failures_of_a_slot_are_final() {
    let thrice = [task(1, "failed", 11), task(1, "failed", 12), task(1, "rejected", 13)];
    let ServiceStatus::Failed(reason) = status(&with_failures(service("", 1), &thrice), &thrice) else {
        panic!("the slot failed three times")
    };
    assert_eq!(reason, "shop/web.1 rejected 3 times: reason 13");
}

#[test]
fn a_task_that_waits_for_another_service_needs_no_other_node() {
    let mut service = service("", 1);
    service.unplaced.insert(2, "waiting for db to be healthy".to_owned());
    service.awaits_dependency = true;
    let pending = ServiceStatus::Pending("waiting for db to be healthy".to_owned());
    assert_eq!(status(&service, &[]), pending);
}

#[test]
fn a_service_without_a_matching_node_fails_at_once() {
    // The update would wait for ever, while the previous tasks run.
    let mut service = service("updating", 0);
    service.unplaced.insert(2, "3 of 3 nodes: constraint node.labels.disk==ssd".to_owned());
    assert!(matches!(status(&service, &[]), ServiceStatus::Pending(_)));
    service.unplaceable = true;
    let reason = "no node matches: 3 of 3 nodes: constraint node.labels.disk==ssd";
    assert_eq!(status(&service, &[]), ServiceStatus::Failed(reason.to_owned()));
}

#[test]
fn a_completed_task_without_restart_has_reached_its_state() {
    let service = Service { finished: 1, ..with_restart(service("", 2), "on-failure", None) };
    assert_eq!(status(&service, &[task(3, "complete", 11)]), ServiceStatus::Done);
    assert_eq!(count_reached(&service), 3);
}

#[test]
fn stopping_tasks_are_pending_unless_their_node_is_down() {
    let mut stopping = task(4, "running", 11);
    stopping.desired = "shutdown".to_owned();
    let pending = ServiceStatus::Pending("1 task is stopping".to_owned());
    assert_eq!(status(&service("", 3), std::slice::from_ref(&stopping)), pending);
    stopping.node_state = "down".to_owned();
    assert_eq!(status(&service("", 3), &[stopping]), ServiceStatus::Done);
}

#[test]
fn the_status_has_the_reason_for_waiting() {
    let mut service = service("", 1);
    service.unplaced.insert(2, "3 of 3 nodes: not enough memory".to_owned());
    let pending = ServiceStatus::Pending("no suitable node: 3 of 3 nodes: not enough memory".to_owned());
    assert_eq!(status(&service, &[]), pending);
}

#[test]
fn a_job_is_done_when_it_has_completed() {
    let mut service = service("", 0);
    service.mode = "replicated-job".to_owned();
    assert_eq!(status(&service, &[]), ServiceStatus::Pending(String::new()));
    service.completed = 3;
    assert_eq!(status(&service, &[]), ServiceStatus::Done);
}

#[test]
fn exhausted_attempts_and_global_services_without_nodes_fail_immediately() {
    let mut service = with_restart(service("", 2), "on-failure", Some(1));
    let old = [task(1, "failed", 7)];
    assert_eq!(status(&service, &old), ServiceStatus::Pending(String::new()));
    // ID of the failed task.
    service.given_up = vec!["1-7".to_owned()];
    let reason = "shop/web.1 failed: reason 7; no restart attempts are left; to start it again, use: wharf restart shop/web";
    assert_eq!(status(&service, &old), ServiceStatus::Failed(reason.to_owned()));

    let mut global = Service { mode: "global".to_owned(), desired: 0, ..self::service("", 0) };
    assert_eq!(status(&global, &[]), ServiceStatus::Done);
    global.waiting = "waiting for a node: 3 of 3 nodes: not ready".to_owned();
    assert_eq!(status(&global, &[]), ServiceStatus::Pending(global.waiting.clone()));
    global.waiting.clear();
    global.unplaceable = true;
    global.unplaced.insert(2, "3 of 3 nodes: constraint node.labels.disk==ssd".to_owned());
    let reason = "no node matches: 3 of 3 nodes: constraint node.labels.disk==ssd";
    assert_eq!(status(&global, &[]), ServiceStatus::Failed(reason.to_owned()));
}

#[test]
fn a_permanent_task_that_exits_repeatedly_has_failed() {
    let ended = |since| Task { message: String::new(), ..task(1, "complete", since) };
    let tasks = [ended(11), ended(12), ended(13)];
    let ServiceStatus::Failed(reason) = status(&with_failures(service("", 2), &tasks), &tasks) else {
        panic!("the task exits repeatedly")
    };
    assert_eq!(
        reason,
        "shop/web.1 ended 3 times: exit code 0; use the restart policy on-failure if the task may exit"
    );
}

#[test]
fn only_known_failures_since_the_change_end_the_wait() {
    let judge = |ids: &[&str]| {
        let repeated_failures = ids.iter().map(ToString::to_string).collect();
        Service {
            verdict: Some(ServiceVerdict { repeated_failures, ..ServiceVerdict::default() }),
            ..service("", 1)
        }
    };
    let tasks = [7, 11, 12, 13].map(|since| task(1, "failed", since));
    let pending = ServiceStatus::Pending(String::new());
    assert_eq!(status(&judge(&[]), &tasks), pending, "the node may have caused the failures");
    assert_eq!(status(&judge(&["1-7", "1-11", "1-12"]), &tasks), pending, "one came before the change");
    assert_eq!(status(&judge(&["1-12", "1-13", "1-14"]), &tasks), pending, "the last one is still unknown");
    let failed = ServiceStatus::Failed("shop/web.1 failed 3 times: reason 13".to_owned());
    assert_eq!(status(&judge(&["1-11", "1-12", "1-13"]), &tasks), failed);
}

#[test]
fn a_removed_service_is_not_awaited_if_its_last_task_is_on_a_lost_node() {
    let removed = Service { removing: true, ..service("", 0) };
    let lost = Task { node_state: "down".to_owned(), ..task(1, "running", 1) };
    let (stopping, ended) = (task(2, "running", 1), task(3, "shutdown", 1));
    let judge = |tasks: &[&Task]| service_status(&removed, tasks, |_| false);
    assert_eq!(judge(&[&lost, &ended]), ServiceStatus::Done);
    let pending = ServiceStatus::Pending("removing".to_owned());
    assert_eq!(judge(&[&lost, &stopping]), pending);
    assert_eq!(judge(&[&ended]), pending);
    assert_eq!(judge(&[]), pending);
}
