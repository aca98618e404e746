//! Tests of standalone containers (the containers of `docker run`), with fakes of the runtime, the images and
//! the network. The fakes choose fixed values: 1000 for the first process id, 30,000 for published ports, and
//! 10.0.0.2 for addresses.

use std::net::Ipv4Addr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use wharf_agent::network::Network;
use wharf_agent::tasks::task::Status;
use wharf_model::{ContainerHealth, ContainerPhase, TaskState};
use wharf_proto::v1::interaction::What;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{
    AssignedTask, ContainerSpec, HealthCheck, HostEntries, HostEntry, Inspect, KernelSettings, Kill,
    KnownNetworks, Lifecycle, NetworkUse, Port, Resources, StartContainer, StopContainer, StringList,
    UpdateContainer, WaitContainer,
};

use crate::support::fakes::{MISSING, Node};
use crate::support::real_node::{task, with_desired_state};
use crate::support::{wait_until, with_deadline};

/// Creates a container whose program is restarted according to `restart`.
fn container(id: u64, restart: &str) -> AssignedTask {
    let lifecycle = Lifecycle { restart: restart.into(), ..Lifecycle::default() };
    task(
        id,
        ContainerSpec {
            image: "web:1".into(),
            stop_grace_period: 7_000,
            lifecycle: Some(lifecycle),
            ..ContainerSpec::default()
        },
    )
}

/// Creates a container with a changed spec, whose program is never restarted.
fn container_with(id: u64, change: impl FnOnce(&mut ContainerSpec)) -> AssignedTask {
    let mut task = container(id, "no");
    change(task.container.as_mut().unwrap());
    task
}

fn start_request() -> What {
    What::Start(StartContainer::default())
}

fn stop_request() -> What {
    What::Stop(StopContainer::default())
}

/// Returns the phase of a container, or `None` before its creation.
fn phase(node: &Node, id: u64) -> Option<ContainerPhase> {
    Some(node.status(id)?.container?.state.phase)
}

async fn wait_for_phase(node: &Node, id: u64, expected: ContainerPhase) -> Status {
    wait_until(&format!("container {id} to be {expected:?}"), || phase(node, id) == Some(expected)).await;
    node.status(id).unwrap()
}

async fn start(node: &Node, id: u64) -> Status {
    assert_eq!(node.interact(id, start_request()).wait_for_result().await, (0, String::new()));
    node.status(id).unwrap()
}

fn exit_code(status: &Status) -> Option<i32> {
    status.exit.map(|exit| exit.code)
}

#[tokio::test]
async fn a_program_can_be_started_again_until_its_container_is_removed() {
    let node = Node::new().await;
    let web = container_with(1, |spec| spec.ports = vec![Port { target: 8080, ..Port::default() }]);
    node.assign(std::slice::from_ref(&web)).await;
    let created = wait_for_phase(&node, 1, ContainerPhase::Created).await;
    // The task runs as long as the container exists, even if its program does not.
    assert_eq!((created.state, created.pid, created.exit), (TaskState::Running, None, None));
    assert!(node.runtime.created.lock().is_empty() && node.network.attachments().is_empty());

    let running = start(&node, 1).await;
    assert_eq!((phase(&node, 1), running.pid), (Some(ContainerPhase::Running), Some(1000)));
    assert_eq!((running.ports[0].published, running.ports[0].target), (30_000, 8080));
    assert_eq!(node.interact(1, start_request()).wait_for_result().await, (0, "running".to_owned()));

    node.runtime.end(1, 3);
    let exited = wait_for_phase(&node, 1, ContainerPhase::Exited).await;
    assert_eq!((exited.state, exit_code(&exited), exited.pid), (TaskState::Running, Some(3), None));
    assert!(exited.ports.is_empty() && node.network.attachments().is_empty());

    start(&node, 1).await;
    assert_eq!(node.interact(1, stop_request()).wait_for_result().await, (0, String::new()));
    // The exit code of a killed process is 128 plus the number of the signal, here 15 (SIGTERM).
    assert_eq!(exit_code(&node.status(1).unwrap()), Some(143));
    assert_eq!(*node.runtime.stopped.lock(), [("1".to_owned(), libc::SIGTERM, Duration::from_secs(7))]);
    assert_eq!(node.interact(1, stop_request()).wait_for_result().await, (0, "exited".to_owned()));

    let restart = StopContainer { signal: libc::SIGINT, timeout: Some(500), restart: true, networks: None };
    assert_eq!(node.interact(1, What::Stop(restart)).wait_for_result().await, (0, String::new()));
    assert_eq!((phase(&node, 1), node.runtime.created.lock().len()), (Some(ContainerPhase::Running), 3));
    node.assign(&[]).await;
    wait_until("the container to be removed", || node.worker.states().is_empty()).await;
    node.wait_until_clean().await;
}

#[tokio::test]
async fn the_restart_policy_starts_programs_again_unless_a_user_has_stopped_them() {
    let node = Node::new().await;
    let mut limited = container(2, "on-failure");
    limited.container.as_mut().unwrap().lifecycle.as_mut().unwrap().max_retries = 1;
    node.assign(&[container(1, "always"), limited]).await;
    let restarts = |id| node.status(id).unwrap().container.unwrap().state.restarts;
    for id in [1, 2] {
        start(&node, id).await;
        node.runtime.end(id, 5);
        let is_restarted = || restarts(id) == 1 && phase(&node, id) == Some(ContainerPhase::Running);
        wait_until("the program to run again", is_restarted).await;
    }
    node.runtime.end(2, 5);
    wait_for_phase(&node, 2, ContainerPhase::Exited).await;
    assert_eq!(restarts(2), 1);

    // After a stop or a kill by a user, the program is not restarted. A start by a user resets the number of
    // restarts.
    node.interact(1, stop_request()).wait_for_result().await;
    assert_eq!(phase(&node, 1), Some(ContainerPhase::Exited));
    start(&node, 1).await;
    assert_eq!(restarts(1), 0);
    let kill = What::Kill(Kill { signal: libc::SIGKILL, stop: None });
    node.interact(1, kill).wait_for_result().await;
    let killed = wait_for_phase(&node, 1, ContainerPhase::Exited).await;
    assert_eq!(exit_code(&killed), Some(137));
}

#[tokio::test]
async fn a_user_can_shorten_a_stop() {
    let node = Node::new().await;
    node.runtime.ignoring_stop.lock().insert("1".into());
    node.assign(&[container(1, "no")]).await;
    start(&node, 1).await;
    // A negative time means that the program is never killed.
    let patient = StopContainer { timeout: Some(-1), ..StopContainer::default() };
    let patient = node.interact(1, What::Stop(patient));
    wait_until("the first signal", || !node.runtime.stopped.lock().is_empty()).await;
    node.runtime.ignoring_stop.lock().clear();
    let kill = StopContainer { signal: libc::SIGKILL, ..StopContainer::default() };
    node.interact(1, What::Stop(kill)).wait_for_result().await;
    patient.wait_for_result().await;
    assert_eq!(exit_code(&node.status(1).unwrap()), Some(137));
    let signals: Vec<i32> = node.runtime.stopped.lock().iter().map(|(_, signal, _)| *signal).collect();
    assert_eq!(signals, [libc::SIGTERM, libc::SIGKILL]);
}

#[tokio::test]
async fn a_restart_by_a_user_goes_on_without_its_client() {
    let node = Node::new().await;
    node.assign(&[container(1, "no"), container(2, "no")]).await;
    start(&node, 1).await;
    node.runtime.ignoring_stop.lock().insert("1".into());
    let restart = node.interact(1, What::Stop(StopContainer { restart: true, ..StopContainer::default() }));
    wait_until("the stop signal", || !node.runtime.stopped.lock().is_empty()).await;
    drop(restart);
    // The agent notices the end of the client while another container starts.
    start(&node, 2).await;
    node.runtime.end(1, 0);
    let has_restarted =
        || phase(&node, 1) == Some(ContainerPhase::Running) && node.status(1).unwrap().pid.is_some();
    wait_until("the program to run again", || node.runtime.created.lock().len() == 3 && has_restarted())
        .await;
}

#[tokio::test]
async fn a_restarted_agent_knows_that_a_user_has_stopped_a_program() {
    let node = Node::new().await;
    node.assign(&[container(1, "always")]).await;
    start(&node, 1).await;
    node.runtime.ignoring_stop.lock().insert("1".into());
    let stop = node.interact(1, stop_request());
    wait_until("the stop signal", || !node.runtime.stopped.lock().is_empty()).await;
    drop(stop);
    let node = node.restart().await;
    node.runtime.end(1, 0);
    wait_for_phase(&node, 1, ContainerPhase::Exited).await;
}

#[tokio::test]
async fn a_restarted_agent_continues_with_its_containers() {
    let node = Node::new().await;
    node.assign(&[container(1, "no"), container(2, "no"), container(3, "no")]).await;
    let started = start(&node, 1).await;
    start(&node, 2).await;
    node.runtime.end(2, 4);
    wait_for_phase(&node, 2, ContainerPhase::Exited).await;
    wait_for_phase(&node, 3, ContainerPhase::Created).await;

    let node = node.restart().await;
    let phases = [1, 2, 3].map(|id| phase(&node, id).unwrap());
    assert_eq!(phases, [ContainerPhase::Running, ContainerPhase::Exited, ContainerPhase::Created]);
    assert_eq!((started.pid, started.at), (node.status(1).unwrap().pid, node.status(1).unwrap().at));
    node.runtime.end(1, 6);
    assert_eq!(exit_code(&wait_for_phase(&node, 1, ContainerPhase::Exited).await), Some(6));
    start(&node, 3).await;
    assert_eq!(node.runtime.running(), ["3"]);
}

#[tokio::test]
async fn the_restart_policy_decides_which_programs_start_with_the_machine() {
    let node = Node::new().await;
    let policies = ["always", "no", "unless-stopped", "always", "unless-stopped", "always"];
    let all: Vec<AssignedTask> = (1..).zip(policies).map(|(id, policy)| container(id, policy)).collect();
    node.assign(&all).await;
    for id in 1..=5 {
        start(&node, id).await;
    }
    // A user stops the programs of containers 4 and 5. Container 6 was never started.
    for id in [4, 5] {
        node.interact(id, stop_request()).wait_for_result().await;
    }
    wait_for_phase(&node, 6, ContainerPhase::Created).await;

    let node = node.reboot().await;
    // As in Docker, `always` also applies to programs that a user has stopped, unlike `unless-stopped`.
    wait_until("the programs to run", || node.runtime.running() == ["1", "3", "4"]).await;
    let lost = wait_for_phase(&node, 2, ContainerPhase::Exited).await;
    assert_eq!((exit_code(&lost), lost.message.as_str()), (Some(255), "the node was restarted"));
    assert_eq!(exit_code(&wait_for_phase(&node, 5, ContainerPhase::Exited).await), Some(143));
    assert_eq!(phase(&node, 6), Some(ContainerPhase::Created));
    start(&node, 2).await;
    start(&node, 6).await;
    assert_eq!(node.runtime.running(), ["1", "2", "3", "4", "6"]);
}

#[tokio::test]
async fn a_failed_start_has_dockers_exit_code_and_leaves_the_container() {
    let node = Node::new().await;
    // `docker run --link` refers to another container in this form. Container 4 is created, but does not run
    // yet.
    let link = HostEntry { name: "db".into(), address: "task:4".into() };
    node.assign(&[
        container_with(1, |spec| spec.command = Some(StringList { items: vec![MISSING.into()] })),
        container_with(2, |spec| {
            // In the fake network, this port of the node is always in use.
            spec.ports = vec![Port { target: 80, published: Some(80), ..Port::default() }];
        }),
        container_with(3, |spec| spec.extra_hosts = vec![link]),
        container(4, "no"),
    ])
    .await;
    let cases = [
        (1, 127, "exec: \"missing\": no such file"),
        (2, 128, "port is already allocated"),
        (3, 128, "cannot link to a non running container: db"),
    ];
    for (id, code, reason) in cases {
        let (actual, message) = node.interact(id, start_request()).wait_for_result().await;
        assert_eq!(actual, code, "{message}");
        assert!(message.contains(reason), "{message:?} does not contain {reason:?}");
        let status = node.status(id).unwrap();
        assert_eq!((status.state, exit_code(&status)), (TaskState::Running, Some(code)));
        let state = status.container.unwrap().state;
        assert_eq!((state.phase, state.error), (ContainerPhase::Created, message));
    }
    assert!(node.runtime.is_empty() && node.network.attachments().is_empty());
    start(&node, 4).await;
    assert!(start(&node, 3).await.container.unwrap().state.error.is_empty());
    let hosts = std::fs::read_to_string(node.dir.path().join("tasks/3/hosts")).unwrap();
    assert!(hosts.contains("10.0.0.2\tdb\n"), "{hosts}");
}

#[tokio::test]
async fn a_container_that_cannot_be_created_refuses_requests() {
    let node = Node::new().await;
    node.assign(&[container_with(1, |spec| spec.image = "absent:1".into())]).await;
    let refusal = node.interact(1, start_request()).finish().await.1.unwrap_err();
    assert!(refusal.message.contains("cannot pull image absent:1"), "{}", refusal.message);
    assert_eq!(node.status(1).unwrap().state, TaskState::Failed);
}

#[tokio::test]
async fn changed_settings_apply_at_once_and_to_later_starts() {
    let node = Node::new().await;
    node.assign(&[container(1, "no")]).await;
    start(&node, 1).await;
    let kernel_settings = KernelSettings { cpu_shares: 7, ..KernelSettings::default() };
    let resources = Resources { pids_limit: 9, ..Resources::default() };
    let always = Lifecycle { restart: "always".into(), ..Lifecycle::default() };
    let change = UpdateContainer {
        kernel_settings: Some(kernel_settings),
        resources: Some(resources),
        lifecycle: Some(always),
        ..UpdateContainer::default()
    };
    node.interact(1, What::Update(change)).wait_for_result().await;
    let (id, limits) = node.runtime.updated.lock()[0].clone();
    assert_eq!((id.as_str(), limits.cpu_shares, limits.pids), ("1", Some(7), Some(9)));
    // The new restart policy starts the program again.
    node.runtime.end(1, 0);
    wait_until("the program to run again", || node.runtime.created.lock().len() == 2).await;
    assert_eq!(node.runtime.created.lock()[1].spec.resources, limits);
    let mut inspected = node.interact(1, What::Inspect(Inspect {}));
    match inspected.next().await {
        Frame::Live(live) => assert_eq!(live.changed.unwrap().lifecycle.unwrap().restart, "always"),
        other => panic!("expected the properties, got {other:?}"),
    }
}

#[tokio::test]
async fn a_request_does_not_interrupt_a_change_of_networks() {
    let node = Node::new().await;
    node.assign(&[container(1, "no")]).await;
    start(&node, 1).await;
    let lock = &node.network.change_lock;
    let wait_for_changes =
        |count| wait_until("the changes to begin", move || lock.changes.load(Ordering::SeqCst) == count);
    wait_for_changes(0).await;
    lock.is_blocked.send_replace(true);
    node.assign(&[container_with(1, |spec| drop(spec.networks.insert("lan".into(), NetworkUse::default())))])
        .await;
    wait_for_changes(1).await;
    // This request needs the lock that the change of networks has.
    let links = UpdateContainer { extra_hosts: Some(HostEntries::default()), ..UpdateContainer::default() };
    let request = node.interact(1, What::Update(links));
    wait_for_changes(2).await;
    lock.is_blocked.send_replace(false);
    let result = with_deadline("the request", request.wait_for_result()).await;
    assert_eq!(result, (0, String::new()));
}

#[tokio::test]
async fn a_program_starts_in_the_networks_that_the_user_has_just_changed() {
    let node = Node::new().await;
    let in_lan = |address: &str| {
        let lan = NetworkUse { address: address.into(), ..NetworkUse::default() };
        container_with(1, |spec| drop(spec.networks.insert("lan".into(), lan)))
    };
    node.assign(&[in_lan(""), container(2, "no")]).await;
    let known = |networks: &[(&str, &str)]| {
        let addresses = networks.iter().map(|(name, address)| ((*name).to_owned(), (*address).to_owned()));
        Some(KnownNetworks { addresses: addresses.collect() })
    };
    let start_in_lan = What::Start(StartContainer { networks: known(&[("lan", "10.1.0.9")]) });
    let restart = What::Stop(StopContainer { restart: true, networks: known(&[]), ..Default::default() });
    let address = Some(Ipv4Addr::new(10, 1, 0, 9));
    for (request, changed, networks) in [
        (start_in_lan, in_lan("10.1.0.9"), vec![("lan".to_owned(), address)]),
        (restart, container(1, "no"), vec![]),
    ] {
        let request = node.interact(1, request);
        // The changed networks arrive after the request: another container starts and stops in between.
        start(&node, 2).await;
        node.interact(2, stop_request()).wait_for_result().await;
        node.network.requested.lock().clear();
        node.assign(&[changed, container(2, "no")]).await;
        assert_eq!(request.wait_for_result().await, (0, String::new()));
        assert_eq!(*node.network.requested.lock(), [networks]);
    }
}

#[tokio::test]
async fn a_health_check_only_reports() {
    let node = Node::new().await;
    let check = HealthCheck {
        test: vec!["CMD".into(), "check".into()],
        interval: 20,
        timeout: 1_000,
        retries: 2,
        start_period: 0,
        start_interval: 20,
    };
    node.assign(&[container_with(1, |spec| spec.healthcheck = Some(check))]).await;
    let health = || node.status(1).unwrap().container.unwrap().state.health;
    // The start does not wait for the first check.
    start(&node, 1).await;
    wait_until("the container to be unhealthy", || health() == Some(ContainerHealth::Unhealthy)).await;
    match node.interact(1, What::Inspect(Inspect {})).next().await {
        Frame::Live(live) => {
            assert!(live.failing_streak >= 2);
            assert_eq!((live.health[0].code, live.health[0].output.as_str()), (1, "connection refused\n"));
        }
        other => panic!("expected the properties, got {other:?}"),
    }
    *node.runtime.check.lock() = Some(wharf_runtime::api::ExecOutput { code: Some(0), output: Vec::new() });
    wait_until("the container to be healthy", || health() == Some(ContainerHealth::Healthy)).await;
    assert!(node.runtime.stopped.lock().is_empty());
}

#[tokio::test]
async fn clients_can_wait_for_the_next_exit() {
    let node = Node::new().await;
    node.assign(&[container(1, "no")]).await;
    for code in [8, 0] {
        let mut waiting = node.interact(1, What::Wait(WaitContainer::default()));
        waiting.wait_until_begun().await;
        start(&node, 1).await;
        node.runtime.end(1, code);
        assert_eq!(waiting.wait_for_result().await, (code, String::new()));
    }
    // A program that was to be restarted stays stopped. The delay before a restart doubles each time.
    node.assign(&[container(1, "no"), container(2, "always")]).await;
    start(&node, 2).await;
    // The last delay has to outlast the sync of the exit status, during which the stop request waits.
    for restarts in 1..6 {
        node.runtime.end(2, 5);
        let is_restarted = || {
            let state = node.status(2).unwrap().container.unwrap().state;
            state.phase == ContainerPhase::Running && state.restarts == restarts
        };
        wait_until("the program to run again", is_restarted).await;
    }
    node.runtime.end(2, 5);
    wait_for_phase(&node, 2, ContainerPhase::Restarting).await;
    let mut waiting = node.interact(2, What::Wait(WaitContainer::default()));
    waiting.wait_until_begun().await;
    node.interact(2, stop_request()).wait_for_result().await;
    assert_eq!(waiting.wait_for_result().await, (5, String::new()));

    // The program has exited, perhaps just before the request.
    let mut waiting = node.interact(1, What::Wait(WaitContainer { only_if_running: true }));
    waiting.wait_until_begun().await;
    assert_eq!(waiting.wait_for_result().await, (0, String::new()));
    // The removal of the container also ends the wait. The result is the last exit code.
    let mut waiting = node.interact(1, What::Wait(WaitContainer::default()));
    waiting.wait_until_begun().await;
    node.assign(&[]).await;
    assert_eq!(waiting.wait_for_result().await, (0, String::new()));
}

#[tokio::test]
async fn a_wait_that_begins_during_the_removal_gets_the_last_exit_code() {
    let node = Node::new().await;
    node.assign(&[container(1, "no")]).await;
    start(&node, 1).await;
    node.runtime.end(1, 7);
    wait_for_phase(&node, 1, ContainerPhase::Exited).await;
    node.assign(&[with_desired_state(&container(1, "no"), "remove")]).await;
    node.wait_for_state(1, TaskState::Shutdown).await;
    let mut waiting = node.interact(1, What::Wait(WaitContainer::default()));
    waiting.wait_until_begun().await;
    node.assign(&[]).await;
    assert_eq!(waiting.wait_for_result().await, (7, String::new()));
}
