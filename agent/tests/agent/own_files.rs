//! Restarts that take over the root filesystem of an earlier task, with fakes of the runtime, the images and
//! the network.

use wharf_model::{TaskState, ids::TaskId};
use wharf_proto::v1::{AssignedTask, ContainerSpec, RestartPolicy};

use crate::support::fakes::Node;
use crate::support::real_node::{task, with_desired_state};
use crate::support::wait_until;

/// Creates a task of slot 1 that keeps its files.
fn create_task(id: u64, predecessors: &[u64], desired: &str) -> AssignedTask {
    let plain = task(id, ContainerSpec { image: "web:1".into(), ..ContainerSpec::default() });
    let predecessors = predecessors.iter().map(|id| TaskId(*id).to_string()).collect();
    with_desired_state(&AssignedTask { slot: 1, keeps_files: true, predecessors, ..plain }, desired)
}

async fn start_first_task() -> Node {
    let node = Node::new().await;
    node.assign(&[create_task(1, &[], "running")]).await;
    node.wait_for_state(1, TaskState::Running).await;
    node
}

#[tokio::test]
async fn a_restart_gets_the_files_only_when_its_predecessor_has_ended() {
    let node = start_first_task().await;
    node.assign(&[create_task(1, &[], "running"), create_task(2, &[1], "ready")]).await;
    node.wait_for_state(2, TaskState::Ready).await;
    node.runtime.ignoring_stop.lock().insert(TaskId(1).to_string());
    node.assign(&[create_task(1, &[], "shutdown"), create_task(2, &[1], "running")]).await;
    wait_until("task 2 to wait", || {
        node.status(2).is_some_and(|status| status.message.contains("its files"))
    })
    .await;
    assert_eq!(node.images.list_roots(), [(1, 1), (2, 2)]);
    node.runtime.end(1, 0);
    node.wait_for_state(2, TaskState::Running).await;
    assert_eq!(node.images.list_roots(), [(2, 1)]);
    node.assign(&[]).await;
    node.wait_until_clean().await;
}

#[tokio::test]
async fn the_files_outlast_a_reboot_and_an_attempt_that_fails() {
    let node = start_first_task().await.reboot().await;
    node.wait_for_state(1, TaskState::Failed).await;
    let mut failing = create_task(2, &[1], "running");
    failing.container.as_mut().unwrap().image = "absent:1".into();
    node.assign(&[create_task(1, &[], "shutdown"), failing.clone()]).await;
    node.wait_for_state(2, TaskState::Failed).await;
    // The record of the first task is deleted meanwhile.
    node.assign(&[with_desired_state(&failing, "shutdown"), create_task(3, &[2], "running")]).await;
    node.wait_for_state(3, TaskState::Running).await;
    assert_eq!(node.images.list_roots(), [(3, 1)]);
}

#[tokio::test]
async fn files_that_nobody_takes_over_are_deleted() {
    let node = start_first_task().await;
    node.assign(&[create_task(1, &[], "shutdown")]).await;
    node.wait_for_state(1, TaskState::Shutdown).await;
    let directory = node.dir.path().join("tasks").join(TaskId(1).to_string());
    wait_until("the clean-up", || !directory.exists()).await;
    assert_eq!(node.images.list_roots(), [(1, 1)]);
    node.assign(&[create_task(1, &[], "shutdown"), create_task(2, &[], "running")]).await;
    wait_until("only task 2 to have files", || node.images.list_roots() == [(2, 2)]).await;
}

#[tokio::test]
async fn a_restart_without_controllers_keeps_the_files() {
    let node = start_first_task().await;
    let second = AssignedTask { restart: Some(RestartPolicy::default()), ..create_task(2, &[1], "running") };
    node.assign(&[create_task(1, &[], "shutdown"), second]).await;
    node.wait_for_state(2, TaskState::Running).await;
    node.runtime.end(2, 1);
    wait_until("task 2 to start again", || node.runtime.created.lock().len() == 3).await;
    assert_eq!(node.images.list_roots(), [(2, 1)]);
}
