//! Tests of the worker with fakes of the runtime, the images and the network.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::FutureExt;
use wharf_model::TaskState;
use wharf_proto::v1::{
    AssignedTask, BindMount, ContainerSpec, HealthCheck, Hook, Hooks, Mount, Port, RestartPolicy, StringList,
    VolumeMount, VolumeSpec, mount,
};
use wharf_runtime::api::ExecOutput;

use crate::support::fakes::{ENDLESS, HUNG, MISSING, Node};
use crate::support::real_node::{task, with_desired_state};
use crate::support::wait_until;

/// Creates a task that starts at once.
fn web_task(id: u64) -> wharf_proto::v1::AssignedTask {
    task(id, ContainerSpec { image: "web:1".into(), stop_grace_period: 7_000, ..ContainerSpec::default() })
}

/// Creates a task with a changed spec.
fn web_task_with(id: u64, change: impl FnOnce(&mut ContainerSpec)) -> wharf_proto::v1::AssignedTask {
    let mut task = web_task(id);
    change(task.container.as_mut().unwrap());
    task
}

/// Returns the result of a health check that passes.
fn passed_check() -> ExecOutput {
    ExecOutput { code: Some(0), output: Vec::new() }
}

/// Adds a health check. Times are in milliseconds.
fn add_health_check(spec: &mut ContainerSpec) {
    spec.healthcheck = Some(HealthCheck {
        test: vec!["CMD".into(), "check".into()],
        interval: 50,
        timeout: 1_000,
        retries: 2,
        start_period: 0,
        start_interval: 50,
    });
}

#[tokio::test]
async fn a_task_that_arrives_with_the_request_to_stop_has_never_started() {
    let node = Node::new().await;
    // The controllers have replaced the task before this node has heard of it. They free its new volumes by
    // this report.
    node.assign(&[with_desired_state(&web_task(1), "shutdown"), web_task(2)]).await;
    assert!(node.wait_for_state(1, TaskState::Shutdown).await.never_started);
    node.wait_for_state(2, TaskState::Running).await;
    node.assign(&[with_desired_state(&web_task(2), "shutdown")]).await;
    assert!(!node.wait_for_state(2, TaskState::Shutdown).await.never_started);
}

#[tokio::test]
async fn a_task_waits_at_ready_until_its_desired_state_is_running() {
    let node = Node::new().await;
    node.images.pulls_allowed.send_replace(false);
    let web = web_task(1);
    node.assign(&[with_desired_state(&web, "ready")]).await;
    let status = node.wait_for_state(1, TaskState::Preparing).await;
    assert_eq!(status.message, "getting image web:1");
    node.images.pulls_allowed.send_replace(true);
    node.wait_for_state(1, TaskState::Ready).await;
    assert!(node.runtime.created.lock().is_empty());
    node.assign(std::slice::from_ref(&web)).await;
    let status = node.wait_for_state(1, TaskState::Running).await;
    // The fake's first container has the process id 1000.
    assert_eq!((status.pid, status.message.as_str()), (Some(1000), ""));
    // An assignment that is sent again changes nothing, and the desired state never moves backwards.
    node.assign(std::slice::from_ref(&web)).await;
    node.assign(&[with_desired_state(&web, "ready")]).await;
    node.assign(&[with_desired_state(&web, "shutdown")]).await;
    let status = node.wait_for_state(1, TaskState::Shutdown).await;
    // The exit code of a killed process is 128 plus the number of the signal, here 15 (SIGTERM).
    assert_eq!(status.exit.unwrap().code, 143);
    assert_eq!(*node.runtime.stopped.lock(), [("1".to_owned(), libc::SIGTERM, Duration::from_secs(7))]);
    assert_eq!(node.runtime.created.lock().len(), 1);
    node.wait_until_clean().await;
    node.assign(&[]).await;
    wait_until("the task to be removed", || node.worker.states().is_empty()).await;
    assert!(node.status(1).is_none());
}

#[tokio::test]
async fn a_pull_is_cancelled_when_its_task_should_stop() {
    let node = Node::new().await;
    node.images.pulls_allowed.send_replace(false);
    let web = web_task(1);
    node.assign(std::slice::from_ref(&web)).await;
    node.wait_for_state(1, TaskState::Preparing).await;
    // The fake's pull holds a receiver while it waits.
    wait_until("the pull", || node.images.pulls_allowed.receiver_count() > 0).await;
    node.assign(&[with_desired_state(&web, "shutdown")]).await;
    node.wait_for_state(1, TaskState::Shutdown).await;
    wait_until("the end of the pull", || node.images.pulls_allowed.receiver_count() == 0).await;
    assert!(node.runtime.created.lock().is_empty());
}

#[tokio::test]
async fn exit_codes_are_reported() {
    let node = Node::new().await;
    node.assign(&[web_task(1), web_task(2), web_task(3)]).await;
    for id in 1..=3 {
        node.wait_for_state(id, TaskState::Running).await;
    }
    node.runtime.end(1, 0);
    node.runtime.end(2, 9);
    assert_eq!(node.wait_for_state(1, TaskState::Complete).await.exit.unwrap().code, 0);
    let failed = node.wait_for_state(2, TaskState::Failed).await;
    assert_eq!((failed.message.as_str(), failed.exit.unwrap().code), ("exit code 9", 9));
    wait_until("their containers to be removed", || node.runtime.running() == ["3"]).await;
    assert_eq!(node.status(3).unwrap().state, TaskState::Running);
}

#[tokio::test]
async fn failures_are_explained_and_leave_nothing() {
    let node = Node::new().await;
    let mount = Mount {
        target: "/x".into(),
        kind: Some(mount::Kind::Bind(BindMount { source: "/no/such/folder".into(), ..BindMount::default() })),
        ..Mount::default()
    };
    // The fakes have no image `absent:1`, and port 80 of their node is in use.
    let cases = [
        (
            web_task_with(1, |spec| spec.image = "absent:1".into()),
            TaskState::Failed,
            "cannot pull image absent:1",
        ),
        (web_task_with(2, |spec| spec.image = "Not An Image".into()), TaskState::Rejected, "Not An Image"),
        (
            web_task_with(3, |spec| {
                spec.ports = vec![Port { target: 80, published: Some(80), ..Port::default() }];
            }),
            TaskState::Failed,
            "port 80/tcp of the node is in use by another program",
        ),
        (
            web_task_with(4, |spec| spec.command = Some(StringList { items: vec![MISSING.into()] })),
            TaskState::Failed,
            "exec: \"missing\"",
        ),
        (
            web_task_with(5, |spec| spec.runtime = Some("kata".into())),
            TaskState::Rejected,
            "this node has no runtime named \"kata\"; it has wharf, runc",
        ),
        (
            web_task_with(6, |spec| spec.mounts = vec![mount]),
            TaskState::Rejected,
            "node node-1: /no/such/folder does not exist",
        ),
        (
            web_task_with(7, |spec| spec.stop_signal = Some("SIGNOPE".into())),
            TaskState::Rejected,
            "stop_signal",
        ),
        (
            web_task_with(8, |spec| spec.image = String::new()),
            TaskState::Rejected,
            "image: must not be empty",
        ),
    ];
    let tasks: Vec<_> = cases.iter().map(|(task, _, _)| task.clone()).collect();
    node.assign(&tasks).await;
    for (id, (_, state, message)) in (1..).zip(&cases) {
        let status = node.wait_for_state(id, *state).await;
        assert!(status.message.contains(message), "{id}: {:?} does not contain {message:?}", status.message);
    }
    node.wait_until_clean().await;
}

#[tokio::test]
async fn a_task_counts_as_running_when_its_check_passes_and_fails_when_its_check_fails() {
    let node = Node::new().await;
    let mut web = web_task(1);
    add_health_check(web.container.as_mut().unwrap());
    node.assign(&[web]).await;
    // The fake's checks fail as long as the test sets no result.
    let status = node.wait_for_state(1, TaskState::Starting).await;
    assert_eq!(status.pid, Some(1000));
    *node.runtime.check.lock() = Some(passed_check());
    node.wait_for_state(1, TaskState::Running).await;
    // From now on, the checks fail again.
    *node.runtime.check.lock() = None;
    let failed = node.wait_for_state(1, TaskState::Failed).await;
    assert_eq!(failed.message, "unhealthy: connection refused");
    assert!(failed.unhealthy);
    assert_eq!(node.runtime.stopped.lock().len(), 1);
    node.wait_until_clean().await;
}

#[tokio::test]
async fn health_checks_that_the_node_cannot_run_do_not_count() {
    let node = Node::new().await;
    *node.runtime.check.lock() = Some(passed_check());
    node.assign(&[web_task_with(1, add_health_check)]).await;
    node.wait_for_state(1, TaskState::Running).await;
    node.runtime.is_overloaded.store(true, Ordering::Relaxed);
    let before = node.runtime.checks.load(Ordering::Relaxed);
    wait_until("many checks without a result", || node.runtime.checks.load(Ordering::Relaxed) > before + 10)
        .await;
    assert!(node.runtime.stopped.lock().is_empty());
    // A check that runs and fails still counts. Without a result from the test, the fake's checks fail.
    *node.runtime.check.lock() = None;
    node.runtime.is_overloaded.store(false, Ordering::Relaxed);
    let failed = node.wait_for_state(1, TaskState::Failed).await;
    assert_eq!(failed.message, "unhealthy: connection refused");
}

#[tokio::test]
async fn a_container_that_never_becomes_healthy_fails() {
    let node = Node::new().await;
    node.assign(&[web_task_with(1, add_health_check)]).await;
    let failed = node.wait_for_state(1, TaskState::Failed).await;
    assert_eq!(failed.message, "unhealthy: connection refused");
}

#[tokio::test]
async fn the_first_failed_check_is_reported_in_the_start_period() {
    let node = Node::new().await;
    let start_slowly = |spec: &mut ContainerSpec| {
        add_health_check(spec);
        spec.healthcheck.as_mut().unwrap().start_period = 3_600_000;
    };
    node.assign(&[web_task_with(1, start_slowly)]).await;
    let is_reported =
        || node.status(1).is_some_and(|status| status.message == "not healthy yet: connection refused");
    wait_until("the failure to be reported", is_reported).await;
    let status = node.status(1).unwrap();
    assert_eq!((status.state, status.unhealthy), (TaskState::Starting, false));
    assert!(status.hindrances.failed_first_check);
    *node.runtime.check.lock() = Some(passed_check());
    assert_eq!(node.wait_for_state(1, TaskState::Running).await.message, "");
}

/// Assigns a task that survives an unhealthy start, and waits until it is reported as unhealthy.
async fn start_unhealthy(node: &Node, spec: impl FnOnce(&mut ContainerSpec)) -> AssignedTask {
    let web = AssignedTask { survives_unhealthy_start: true, ..web_task_with(1, spec) };
    node.assign(std::slice::from_ref(&web)).await;
    wait_until("the task to be unhealthy", || node.status(1).is_some_and(|status| status.unhealthy)).await;
    web
}

#[tokio::test]
async fn a_task_survives_an_unhealthy_start_until_it_was_healthy() {
    let node = Node::new().await;
    start_unhealthy(&node, add_health_check).await;
    let node = node.restart().await;
    let before = node.runtime.checks.load(Ordering::Relaxed);
    wait_until("further checks", || {
        let status = node.status(1).unwrap();
        assert_eq!((status.state, status.unhealthy), (TaskState::Starting, true), "{status:?}");
        assert_eq!(status.message, "unhealthy: connection refused");
        node.runtime.checks.load(Ordering::Relaxed) > before + 5
    })
    .await;
    *node.runtime.check.lock() = Some(passed_check());
    let running = node.wait_for_state(1, TaskState::Running).await;
    assert_eq!((running.unhealthy, running.message.as_str()), (false, ""));
    let node = node.restart().await;
    *node.runtime.check.lock() = None;
    assert!(node.wait_for_state(1, TaskState::Failed).await.unhealthy);
}

#[tokio::test]
async fn an_unhealthy_start_names_localhost_and_ends_if_the_controllers_say_so() {
    let node = Node::new().await;
    let check_localhost = |spec: &mut ContainerSpec| {
        add_health_check(spec);
        spec.healthcheck.as_mut().unwrap().test.push("http://localhost/".into());
    };
    let web = start_unhealthy(&node, check_localhost).await;
    let status = node.status(1).unwrap();
    assert!(status.state == TaskState::Starting && status.message.contains("try 127.0.0.1"), "{status:?}");
    node.assign(&[AssignedTask { survives_unhealthy_start: false, ..web }]).await;
    node.wait_for_state(1, TaskState::Failed).await;
}

#[tokio::test]
async fn tasks_that_a_full_assignment_lacks_are_stopped_and_removed() {
    let node = Node::new().await;
    node.assign(&[web_task(1), web_task(2)]).await;
    node.wait_for_state(1, TaskState::Running).await;
    node.wait_for_state(2, TaskState::Running).await;
    node.assign(&[web_task(2)]).await;
    wait_until("the first task to be removed", || node.worker.states().len() == 1).await;
    assert_eq!(node.runtime.running(), ["2"]);
    assert!(node.status(1).is_none());
    // The task can be assigned again, and then starts from the beginning.
    node.assign(&[web_task(1), web_task(2)]).await;
    node.wait_for_state(1, TaskState::Running).await;
    assert_eq!(node.runtime.created.lock().len(), 3);
}

#[tokio::test]
async fn an_agent_without_a_stored_assignment_stops_nothing_until_it_gets_one() {
    let node = Node::new().await;
    node.assign(&[web_task(1), web_task(2)]).await;
    for id in [1, 2] {
        node.wait_for_state(id, TaskState::Running).await;
    }
    let node = node.restart_without_database().await;
    assert_eq!(node.worker.states().len(), 2, "it finds both tasks");
    // Each yield lets the worker's tasks run. If the worker stopped containers now, it would have done so
    // afterwards.
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
    assert_eq!(node.runtime.running(), ["1", "2"]);
    node.assign(&[web_task(1)]).await;
    node.wait_for_state(1, TaskState::Running).await;
    wait_until("the other container to stop", || node.runtime.running() == ["1"]).await;
}

#[tokio::test]
async fn many_tasks_start_and_stop() {
    let node = Node::new().await;
    let all: Vec<_> = (1..=100).map(web_task).collect();
    node.assign(&all).await;
    for id in 1..=100 {
        node.wait_for_state(id, TaskState::Running).await;
    }
    node.assign(&[]).await;
    wait_until("all tasks to be removed", || node.worker.states().is_empty()).await;
    node.wait_until_clean().await;
}

/// Creates a task that writes to the volume `shop_data`. Each task has another service id, as if its service
/// had been removed and created again before.
fn writer(id: u64, service: &str, slot: u32) -> AssignedTask {
    let volume = VolumeMount { name: Some("shop_data".into()), nocopy: true, subpath: None };
    let mount = Mount { target: "/data".into(), kind: Some(mount::Kind::Volume(volume)), read_only: false };
    let service_id = id.to_string();
    let name = format!("{service}.{slot}");
    AssignedTask {
        name,
        service: service.into(),
        service_id,
        slot,
        ..web_task_with(id, |spec| spec.mounts = vec![mount])
    }
}

/// Replaces task 1, which ignores its stop signal, by another task of the same slot. Checks that the new task
/// starts only after the end of task 1.
async fn check_that_the_successor_waits(node: Node) {
    let successor = writer(2, "shop/db", 1);
    let other_slot = writer(3, "shop/db", 2);
    let other_service = writer(4, "shop/backup", 1);
    node.assign(&[successor, other_slot, other_service]).await;
    // Tasks of other slots can share the volume.
    node.wait_for_state(3, TaskState::Running).await;
    node.wait_for_state(4, TaskState::Running).await;
    let waits = || node.status(2).is_some_and(|status| status.message.contains("shop/db.1 (task 1) to end"));
    wait_until("the successor to report what it waits for", waits).await;
    assert_eq!(node.runtime.running(), ["1", "3", "4"]);
    node.runtime.end(1, 0);
    node.wait_for_state(2, TaskState::Running).await;
}

#[tokio::test]
async fn a_slot_has_one_writer_even_if_its_service_is_created_again() {
    let node = Node::new().await;
    node.runtime.ignoring_stop.lock().insert("1".into());
    node.assign(&[writer(1, "shop/db", 1)]).await;
    node.wait_for_state(1, TaskState::Running).await;
    check_that_the_successor_waits(node).await;
}

#[tokio::test]
async fn a_slot_has_one_writer_after_a_restart_of_the_agent() {
    let node = Node::new().await;
    node.runtime.ignoring_stop.lock().insert("1".into());
    node.assign(&[writer(1, "shop/db", 1)]).await;
    node.wait_for_state(1, TaskState::Running).await;
    check_that_the_successor_waits(node.restart_without_database().await).await;
}

#[tokio::test]
async fn a_slot_has_one_writer_even_if_a_controller_assigns_two() {
    let node = Node::new().await;
    node.assign(&[writer(1, "shop/db", 1)]).await;
    node.wait_for_state(1, TaskState::Running).await;
    node.assign(&[writer(1, "shop/db", 1), writer(2, "shop/db", 1)]).await;
    let waits = || node.status(2).is_some_and(|status| status.message.contains("shop/db.1 (task 1) to end"));
    wait_until("the second task to report what it waits for", waits).await;
    assert_eq!(node.runtime.running(), ["1"]);
    node.runtime.end(1, 0);
    node.wait_for_state(2, TaskState::Running).await;
}

#[tokio::test]
async fn a_task_that_waits_for_its_slot_can_be_stopped() {
    let node = Node::new().await;
    node.runtime.ignoring_stop.lock().insert("1".into());
    let previous = writer(1, "shop/db", 1);
    let next = writer(2, "shop/db", 1);
    node.assign(&[previous.clone(), with_desired_state(&next, "ready")]).await;
    node.wait_for_state(1, TaskState::Running).await;
    node.wait_for_state(2, TaskState::Ready).await;
    let previous = with_desired_state(&previous, "shutdown");
    node.assign(&[previous.clone(), next.clone()]).await;
    wait_until("the next one to wait", || node.status(2).is_some_and(|status| !status.message.is_empty()))
        .await;
    assert_eq!(node.status(2).unwrap().state, TaskState::Ready);
    node.assign(&[previous, with_desired_state(&next, "shutdown")]).await;
    node.wait_for_state(2, TaskState::Shutdown).await;
    assert_eq!(node.runtime.created.lock().len(), 1);
}

#[tokio::test]
async fn a_container_that_hangs_is_reported_and_does_not_affect_others() {
    let node = Node::new().await;
    node.runtime.hung.lock().insert("1".into());
    let hangs = writer(1, "shop/db", 1);
    node.assign(&[hangs.clone(), web_task(2)]).await;
    wait_until("the error to be reported", || node.status(1).is_some_and(|status| status.message == HUNG))
        .await;
    assert_eq!(node.wait_for_state(2, TaskState::Running).await.message, "");
    // Task 1 is not reported as ended as long as its container may run. Task 3 waits for it, and reports why.
    node.assign(&[with_desired_state(&hangs, "shutdown"), web_task(2), writer(3, "shop/db", 1)]).await;
    let waits = || node.status(3).is_some_and(|status| status.message.contains(HUNG));
    wait_until("the next task to report what it waits for", waits).await;
    assert_eq!(node.wait_for_state(1, TaskState::Running).await.message, HUNG);
    node.runtime.hung.lock().clear();
    node.wait_for_state(1, TaskState::Shutdown).await;
    node.wait_for_state(3, TaskState::Running).await;
}

#[tokio::test]
async fn containers_stop_before_those_that_they_depend_on_when_the_machine_shuts_down() {
    let node = Node::new().await;
    let create_task = |id, service: &str, others: &[&str]| {
        let depends_on = others.iter().map(|name| (*name).to_owned()).collect();
        wharf_proto::v1::AssignedTask { service: service.into(), depends_on, ..web_task(id) }
    };
    let tasks = [
        create_task(1, "shop/db", &[]),
        create_task(2, "shop/api", &["shop/db"]),
        create_task(3, "shop/web", &["shop/api"]),
    ];
    node.assign(&tasks).await;
    for id in 1..=3 {
        node.wait_for_state(id, TaskState::Running).await;
    }
    node.worker.shut_down(Duration::from_secs(20)).await;
    let stopped: Vec<String> = node.runtime.stopped.lock().iter().map(|(id, ..)| id.clone()).collect();
    assert_eq!(stopped, ["3", "2", "1"]);
    for id in 1..=3 {
        let status = node.wait_for_state(id, TaskState::Failed).await;
        assert_eq!(status.message, "the node was shut down");
    }
    // No task starts any more, whatever the cluster assigns.
    node.assign(&[web_task(4)]).await;
    node.wait_until_clean().await;
    assert!(node.status(4).is_none() && node.runtime.created.lock().len() == 3);
}

#[tokio::test]
async fn a_shutdown_runs_hooks_and_does_not_wait_for_a_container_beyond_its_time() {
    let node = Node::new().await;
    *node.runtime.check.lock() = Some(passed_check());
    node.runtime.ignoring_stop.lock().insert("1".into());
    let pre_stop = vec![Hook { command: vec!["save".into()], ..Hook::default() }];
    let task = web_task_with(1, |spec| {
        spec.hooks = Some(Hooks { pre_stop, ..Hooks::default() });
        spec.stop_grace_period = 3_600_000;
    });
    node.assign(&[task]).await;
    node.wait_for_state(1, TaskState::Running).await;
    let shutdown = node.worker.shut_down(Duration::from_secs(1));
    tokio::time::timeout(Duration::from_secs(60), shutdown).await.unwrap();
    wait_until("the stop signal", || !node.runtime.stopped.lock().is_empty()).await;
    assert_eq!(*node.runtime.commands.lock(), ["save"]);
}

#[tokio::test]
async fn cancelling_a_move_removes_only_the_volume_that_it_brought() {
    let node = Node::new().await;
    let volumes = node.dir.path().join("volumes");
    // When a volume is moved to this node, the number of the move is stored beside its data.
    for (name, number) in [("kept", "2"), ("removed", "1")] {
        std::fs::create_dir_all(volumes.join(name).join("_data")).unwrap();
        std::fs::write(volumes.join(name).join("brought-by"), number).unwrap();
    }
    node.worker.refresh_volumes().await;
    assert_eq!(node.worker.stored_volumes().borrow().len(), 2);
    // The controller cancels move 1 for both volumes, but move 2 brought the first one. Nothing remains to be
    // done for either of them.
    let finished =
        node.worker.remove_volumes(vec![("kept".into(), Some(1)), ("removed".into(), Some(1))]).await;
    assert_eq!(finished, ["kept", "removed"]);
    let stored: Vec<String> = node.worker.stored_volumes().borrow().iter().cloned().collect();
    assert_eq!(stored, ["kept"]);
}

#[tokio::test]
async fn a_restarted_agent_does_not_repeat_hooks_that_have_ended() {
    let node = Node::new().await;
    *node.runtime.check.lock() = Some(passed_check());
    let hook = |name: &str| Hook { command: vec![name.into()], ..Hook::default() };
    let hooks = Hooks { post_start: vec![hook("first"), hook(ENDLESS)], ..Hooks::default() };
    node.assign(&[web_task_with(1, |spec| spec.hooks = Some(hooks))]).await;
    wait_until("the second hook to run", || *node.runtime.commands.lock() == ["first", ENDLESS]).await;
    let node = node.restart().await;
    wait_until("the hooks to continue", || !node.runtime.commands.lock().is_empty()).await;
    assert_eq!(*node.runtime.commands.lock(), [ENDLESS]);
}

/// Creates a task that its node may restart without controllers. The restart has a delay of at least a
/// second.
fn restarted_task(id: u64) -> AssignedTask {
    AssignedTask { restart: Some(RestartPolicy::default()), ..web_task(id) }
}

#[tokio::test]
async fn a_node_with_many_starts_collects_only_the_progress_of_servers() {
    let node = Node::new().await;
    node.images.pulls_allowed.send_replace(false);
    let mut tasks: Vec<AssignedTask> = Vec::new();
    let mut assign = async |task: AssignedTask, id, state| {
        tasks.retain(|known| known.id != task.id);
        tasks.push(task);
        node.assign(&tasks).await;
        node.wait_for_state(id, state).await;
    };
    for id in 1..=10 {
        assign(restarted_task(id), id, TaskState::Preparing).await;
    }
    let start = Instant::now();
    node.reports.take(100).await;
    assign(restarted_task(11), 11, TaskState::Preparing).await;
    node.reports.take(100).await;
    assert!(start.elapsed() >= Duration::from_millis(250));

    for (task, id, state) in [
        (web_task(12), 12, TaskState::Preparing),
        (AssignedTask { is_awaited: true, ..restarted_task(13) }, 13, TaskState::Preparing),
        (with_desired_state(&restarted_task(14), "ready"), 14, TaskState::Preparing),
        (with_desired_state(&restarted_task(1), "shutdown"), 1, TaskState::Shutdown),
    ] {
        assign(task, id, state).await;
        assert!(node.reports.take(100).now_or_never().is_some(), "task {id}");
    }
}

#[tokio::test]
async fn ended_tasks_start_again_only_while_no_controller_answers() {
    let node = Node::new().await;
    let volumes = [("data".to_owned(), VolumeSpec::default())].into();
    let shared = AssignedTask { volumes, ..restarted_task(4) };
    node.worker.set_connected(true);
    node.assign(&[restarted_task(1), restarted_task(2), web_task(3), shared]).await;
    for id in 1..=4 {
        node.wait_for_state(id, TaskState::Running).await;
    }
    // The controllers have stored this end, so they decide.
    node.runtime.end(2, 1);
    node.wait_for_state(2, TaskState::Failed).await;
    node.reports.try_take(10);
    node.reports.mark_stored();
    // This one is on its way to a controller when the session ends. Task 4 uses data on another machine, so
    // it could have a second writer.
    node.runtime.end(4, 1);
    node.wait_for_state(4, TaskState::Failed).await;
    node.reports.try_take(10);
    node.worker.set_connected(false);

    // Without a restart policy, task 3 stays ended.
    for id in [1, 3] {
        node.runtime.end(id, 1);
        node.wait_for_state(id, TaskState::Failed).await;
    }
    wait_until("task 1 to run again", || {
        node.status(1).is_some_and(|status| status.state == TaskState::Running)
    })
    .await;
    assert_eq!(node.runtime.running(), ["1"]);
    let status = node.status(1).unwrap();
    assert_eq!(status.message, "restarted by its node while no controller answered");

    // The controllers keep the restarted program, and never learn that it had ended.
    node.worker.set_connected(true);
    node.reports.mark_all_unsent();
    let reports = node.reports.try_take(10);
    let states: Vec<&str> = reports.iter().map(|report| report.state.as_str()).collect();
    assert_eq!(states, ["running", "failed", "failed", "failed"]);
    node.runtime.end(1, 1);
    node.wait_for_state(1, TaskState::Failed).await;
    assert!(node.runtime.running().is_empty());
}

#[tokio::test]
async fn a_program_without_a_restart_policy_does_not_start_again_after_a_power_failure() {
    let node = Node::new().await;
    let once = RestartPolicy { condition: "none".into(), ..RestartPolicy::default() };
    let tasks = [AssignedTask { restart: Some(once), ..web_task(1) }, restarted_task(2)];
    node.runtime.hides_starts.store(true, Ordering::SeqCst);
    node.assign(&tasks[..1]).await;
    wait_until("the program to start", || node.runtime.running() == ["1"]).await;
    let node = node.reboot().await;
    node.assign(&tasks).await;
    node.wait_for_state(1, TaskState::Failed).await;
    node.wait_for_state(2, TaskState::Running).await;
    assert_eq!(node.runtime.running(), ["2"]);
}

#[tokio::test]
async fn after_a_restart_of_the_machine_tasks_start_only_if_they_are_still_assigned() {
    let node = Node::new().await;
    node.assign(&[restarted_task(2)]).await;
    node.wait_for_state(2, TaskState::Running).await;
    // The machine is restarted before task 3 has started.
    node.images.pulls_allowed.send_replace(false);
    node.assign(&[restarted_task(2), restarted_task(3)]).await;
    node.wait_for_state(3, TaskState::Preparing).await;
    let node = node.reboot().await;
    let failed = node.wait_for_state(2, TaskState::Failed).await;
    assert!(failed.node_trouble && failed.message.contains("the node was restarted"), "{failed:?}");
    // Longer than the time after which the node restarts tasks by itself.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert!(node.runtime.created.lock().is_empty(), "other nodes may have the tasks");
    node.assign(&[restarted_task(3)]).await;
    node.wait_for_state(3, TaskState::Running).await;
    assert_eq!(node.runtime.running(), ["3"]);
}
