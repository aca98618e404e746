//! `wharf apply` monitors new tasks, and reports why they fail. The controllers are fakes: `script` contains
//! the objects and logs that they return.

use crate::support::{Cluster, plan, service, task};
use std::time::{Duration, Instant};
use wharf_proto::v1::{LogEntry, Object, Rollout, Service, ServiceVerdict, Task, object};

/// Starts a cluster whose plan creates the service `shop/web` with one task.
fn start_cluster() -> Cluster {
    let cluster = Cluster::start(1);
    cluster.write("stack.yaml", "name: shop\nservices:\n  web:\n    image: web:1\n");
    *cluster.script.plan.lock().unwrap() = plan(0, "shop/web");
    cluster
}

/// Returns a service whose new task is monitored for another `monitor_left` milliseconds.
fn monitored(running: u32, monitor_left: u64, change: impl FnOnce(&mut Service)) -> Object {
    let Some(object::Object::Service(mut service)) = service("shop/web", running, 1).object else {
        panic!("the object is a service")
    };
    service.verdict =
        Some(ServiceVerdict { monitor_left, monitored_task: "new".to_owned(), ..Default::default() });
    change(&mut service);
    Object { object: Some(object::Object::Service(service)) }
}

/// Returns the service with the verdict that its first three attempts have failed.
fn failing() -> Object {
    monitored(0, 0, |service| {
        service.verdict.get_or_insert_default().repeated_failures =
            ["t1", "t2", "t3"].map(str::to_owned).into();
    })
}

/// Returns the task of the slot `shop/web.1` that was started as attempt `number`. Failed attempts have ended
/// at once, so that their start was not reported.
fn attempt(number: u64, state: &str) -> Object {
    let message = if state == "failed" { "exit code 3" } else { "" };
    let Some(object::Object::Task(found)) = task("shop/web.1", &format!("t{number}"), state, message).object
    else {
        panic!("the object is a task")
    };
    let has_failed = state == "failed";
    let started = (!has_failed).then_some(number);
    let exit_code = has_failed.then_some(3);
    let task = Task { started, exit_code, since: number, ..found };
    Object { object: Some(object::Object::Task(task)) }
}

#[test]
fn the_verdict_of_the_controller_ends_the_monitoring() {
    let judge = |monitor_left: u64| vec![monitored(1, monitor_left, |_| {}), attempt(1, "running")];
    let cluster = start_cluster();
    cluster.script.on_next_write(move |objects| {
        objects.send_replace(judge(100));
        let objects = objects.clone();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            // As with a real controller, no watch learns of this.
            objects.send_if_modified(|present| {
                *present = judge(0);
                false
            });
        });
    });
    let started = Instant::now();
    cluster.run(&["apply", "--yes", "-f", "stack.yaml", "--timeout", "20s"]).expect_success();
    assert!(started.elapsed() >= Duration::from_secs(1), "{:?}", started.elapsed());
}

#[test]
fn apply_fails_after_repeated_exits_and_prints_the_last_log_lines() {
    let cluster = start_cluster();
    cluster.script.logs.lock().unwrap().push_back(vec![LogEntry {
        task: "shop/web.1".to_owned(),
        stream: "stderr".to_owned(),
        line: b"no \x1b[31mdatabase".to_vec().into(),
        ..LogEntry::default()
    }]);
    cluster.script.on_next_write(|objects| {
        let objects = objects.clone();
        tokio::spawn(async move {
            for number in 1..=3 {
                let former = (1..number).map(|number| attempt(number, "failed"));
                let running = [monitored(1, 60_000, |_| {}), attempt(number, "running")];
                objects.send_replace(former.chain(running).collect());
                tokio::time::sleep(Duration::from_millis(100)).await;
                let failed = (1..=number).map(|number| attempt(number, "failed"));
                let service = if number == 3 { failing() } else { monitored(0, 60_000, |_| {}) };
                objects.send_replace(failed.chain([service]).collect());
            }
        });
    });
    let outcome = cluster.run(&["apply", "--yes", "-f", "stack.yaml", "--timeout", "20s"]);
    outcome.expect_failure(
        1,
        &["shop/web.1 failed 3 times: exit code 3", "last lines of shop/web.1:\n    no database"],
    );
    // The shown lines are the logs of the latest attempt.
    let request = &cluster.script.log_requests.lock().unwrap()[0];
    assert_eq!((request.target.as_str(), request.follow), ("t3", false));
    assert!(request.masks_secrets);
}

#[test]
fn apply_does_not_succeed_while_a_failed_task_is_counted_as_running() {
    let cluster = start_cluster();
    cluster.script.on_next_write(|objects| {
        let objects = objects.clone();
        tokio::spawn(async move {
            // The service still counts one running task, although its only task has failed.
            objects.send_replace(vec![monitored(1, 5_000, |_| {}), attempt(1, "failed")]);
            // The client must not succeed in this time.
            tokio::time::sleep(Duration::from_millis(500)).await;
            let failed = (1..=3).map(|number| attempt(number, "failed"));
            objects.send_replace(failed.chain([failing()]).collect());
        });
    });
    let outcome = cluster.run(&["apply", "--yes", "-f", "stack.yaml", "--timeout", "20s"]);
    outcome.expect_failure(1, &["shop/web.1 failed 3 times: exit code 3"]);
}

#[test]
fn exhausted_restart_attempts_are_an_immediate_failure() {
    let cluster = start_cluster();
    let exhausted = || {
        vec![monitored(0, 5_000, |service| service.given_up = vec!["t2".to_owned()]), attempt(2, "failed")]
    };
    let words = ["exit code 3", "no restart attempts are left", "wharf restart shop/web"];
    cluster.script.set_objects(exhausted());
    cluster.run(&["apply", "--yes", "-f", "stack.yaml", "--timeout", "20s"]).expect_failure(1, &words);

    // The client receives the end of the task later than the service that has no restart attempts left.
    // `service_only` omits the task from `exhausted`.
    let service_only = move || exhausted().into_iter().take(1);
    cluster.script.set_objects(service_only().chain([attempt(2, "running")]).collect());
    cluster.script.on_next_write(move |objects| {
        let objects = objects.clone();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(500)).await;
            objects.send_replace(service_only().chain([attempt(2, "failed")]).collect());
        });
    });
    cluster.run(&["apply", "--yes", "-f", "stack.yaml", "--timeout", "20s"]).expect_failure(1, &words);
}

#[test]
fn an_automatic_rollback_is_a_failure_and_a_requested_one_is_not() {
    let cluster = start_cluster();
    let rolled_back = |state: &str, message: &str| {
        let state = state.to_owned();
        let message = message.to_owned();
        vec![monitored(1, 0, |service| {
            service.rollout = Some(Rollout { state, message, ..Rollout::default() });
        })]
    };
    cluster.script.set_objects(rolled_back("rolled back", "1 of 1 failed; shop/web.1 failed: exit code 3"));
    cluster.run(&["rollout", "status", "web", "--now"]).expect_failure(1, &["rolled back", "exit code 3"]);
    cluster.script.set_objects(rolled_back("paused", "1 of 1 failed"));
    cluster.run(&["rollout", "status", "web", "--now"]).expect_failure(1, &["paused", "1 of 1 failed"]);
    // A rollback without a message was requested by a user.
    for state in ["rolled back", "completed"] {
        cluster.script.set_objects(rolled_back(state, ""));
        cluster.run(&["rollout", "status", "web", "--now"]).expect_success();
    }
}

#[test]
fn a_timeout_names_the_failure_of_a_task_whose_successor_runs() {
    let cluster = start_cluster();
    cluster.script.on_next_write(|objects| {
        objects.send_replace(vec![monitored(1, 60_000, |_| {}), attempt(1, "failed"), attempt(2, "running")]);
    });
    let outcome = cluster.run(&["apply", "--yes", "-f", "stack.yaml", "--timeout", "2s"]);
    for text in ["tasks have failed, and their successors", "shop/web.1 failed: exit code 3"] {
        assert!(outcome.err.contains(text), "{}", outcome.err);
    }
}
