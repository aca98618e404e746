//! Order of the starts after a reboot, with fakes of the runtime, the images and the network.

use std::time::Duration;

use wharf_model::TaskState;
use wharf_proto::v1::{
    AssignedTask, AwaitedService, ContainerSpec, HealthCheck, HeartbeatTaken, RebootPlan, RestartPolicy,
    VolumeSpec,
};
use wharf_runtime::api::ExecOutput;

use crate::support::fakes::Node;
use crate::support::real_node::{task, with_desired_state};
use crate::support::wait_until;

fn create_spec() -> ContainerSpec {
    ContainerSpec { image: "web:1".into(), ..ContainerSpec::default() }
}

fn create_dependent(id: u64) -> AssignedTask {
    let awaited_services = vec![AwaitedService { name: "shop/db".into(), needs_health: true }];
    AssignedTask { awaited_services, ..task(id, create_spec()) }
}

async fn wait_until_it_waits(node: &Node, id: u64) {
    wait_until("the task to wait", || {
        node.status(id).is_some_and(|status| status.message.starts_with("waiting for shop/db to be healthy"))
    })
    .await;
}

#[tokio::test]
async fn a_task_waits_for_the_health_of_its_dependency_without_controllers() {
    let node = Node::new().await;
    let old = AssignedTask { service: "shop/db".into(), ..task(1, create_spec()) };
    node.assign(std::slice::from_ref(&old)).await;
    node.wait_for_state(1, TaskState::Running).await;
    let node = node.reboot().await;
    // The dependent is assigned first.
    node.assign(&[old.clone(), create_dependent(2)]).await;
    wait_until_it_waits(&node, 2).await;
    assert!(node.wait_for_state(1, TaskState::Failed).await.hindrances.ended_with_machine);
    let healthcheck = Some(HealthCheck {
        test: vec!["CMD".into(), "check".into()],
        interval: 50,
        timeout: 1_000,
        retries: 10_000,
        start_period: 0,
        start_interval: 50,
    });
    let new =
        AssignedTask { service: "shop/db".into(), ..task(3, ContainerSpec { healthcheck, ..create_spec() }) };
    node.assign(&[with_desired_state(&old, "shutdown"), create_dependent(2), new]).await;
    wait_until("a failed check", || {
        node.status(3).is_some_and(|status| status.hindrances.failed_first_check)
    })
    .await;
    assert_eq!(node.runtime.running(), ["3"]);
    *node.runtime.check.lock() = Some(ExecOutput { code: Some(0), output: Vec::new() });
    node.wait_for_state(2, TaskState::Running).await;
}

#[tokio::test]
async fn the_wait_ends_when_the_controllers_drop_the_dependency_or_stop_the_task() {
    let node = Node::new().await;
    node.assign(&[create_dependent(1), create_dependent(2)]).await;
    wait_until_it_waits(&node, 1).await;
    wait_until_it_waits(&node, 2).await;
    node.assign(&[task(1, create_spec()), with_desired_state(&create_dependent(2), "shutdown")]).await;
    node.wait_for_state(1, TaskState::Running).await;
    assert!(node.wait_for_state(2, TaskState::Shutdown).await.never_started);
}

/// Returns a task of a cluster's only node.
fn create_planned(id: u64, service: &str, dependencies: &[&str]) -> AssignedTask {
    let dependencies =
        dependencies.iter().map(|name| AwaitedService { name: (*name).into(), needs_health: false });
    AssignedTask {
        service: service.into(),
        restart: Some(RestartPolicy::default()),
        reboot_plan: Some(RebootPlan { dependencies: dependencies.collect() }),
        ..task(id, create_spec())
    }
}

#[tokio::test]
async fn the_only_node_starts_its_services_in_their_order_without_controllers() {
    for shuts_down in [false, true] {
        let node = Node::new().await;
        let app = create_planned(1, "shop/app", &["shop/db", "shop/stopped"]);
        let (db, stopped) = (create_planned(2, "shop/db", &[]), create_planned(3, "shop/stopped", &[]));
        node.assign(&[app, db, with_desired_state(&stopped, "shutdown")]).await;
        node.wait_for_state(1, TaskState::Running).await;
        node.wait_for_state(2, TaskState::Running).await;
        if shuts_down {
            node.worker.set_connected(true);
            node.worker
                .set_shutdown_settings(&HeartbeatTaken { releases_tasks: true, is_single_server: true });
            node.worker.shut_down(Duration::from_secs(20)).await;
            assert!(node.reports.try_take(10).is_empty(), "the controller must not learn of the ends");
        }
        let node = node.reboot().await;
        wait_until("both to start", || node.runtime.running() == ["1", "2"]).await;
        let order = Vec::from_iter(node.runtime.created.lock().iter().map(|request| request.spec.id.clone()));
        assert_eq!(order, ["2", "1"]);
    }
}

#[tokio::test]
async fn a_task_that_may_run_elsewhere_waits_after_a_reboot_and_a_restart_of_the_agent() {
    let node = Node::new().await;
    let among_others = AssignedTask { reboot_plan: None, ..create_planned(1, "shop/a", &[]) };
    let mut on_file_server = create_planned(2, "shop/b", &[]);
    let tasks = [among_others.clone(), on_file_server.clone(), create_planned(3, "shop/c", &[])];
    node.assign(&tasks).await;
    for id in 1..=3 {
        node.wait_for_state(id, TaskState::Running).await;
    }
    // The tests cannot mount a file server, so the running task gets the volume afterwards.
    let options = [("type".to_owned(), "nfs".to_owned())].into();
    on_file_server.volumes.insert("media".into(), VolumeSpec { options, ..VolumeSpec::default() });
    let mount = wharf_model::Mount {
        kind: wharf_model::MountKind::Volume { name: Some("media".into()), nocopy: false, subpath: None },
        target: "/media".into(),
        read_only: false,
    };
    on_file_server.container.get_or_insert_default().mounts.push((&mount).into());
    node.assign(&[among_others, on_file_server, tasks[2].clone()]).await;
    let node = node.reboot().await;
    wait_until("the local task to start", || node.runtime.running().contains(&"3".to_owned())).await;
    let node = node.restart().await;
    // This is longer than the timeout of the controllers and the delay of a restart.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(node.runtime.running(), ["3"]);
}
