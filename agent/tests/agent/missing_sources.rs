//! Mounts whose sources are missing, with fakes of the runtime, the images and the network.

use wharf_model::TaskState;
use wharf_proto::v1::{AssignedTask, BindMount, ContainerSpec, DirectoryMount, Mount, mount};

use crate::support::fakes::Node;
use crate::support::real_node::{task, with_desired_state};

fn create_task(id: u64, mounts: Vec<Mount>) -> AssignedTask {
    task(id, ContainerSpec { image: "web:1".into(), mounts, ..ContainerSpec::default() })
}

fn bind_read_only(source: &str) -> Mount {
    let bind = BindMount { source: source.into(), create_host_path: true, ..BindMount::default() };
    Mount { target: "/etc/timezone".into(), read_only: true, kind: Some(mount::Kind::Bind(bind)) }
}

/// Returns a writable mount of a path that the project lacks.
fn mount_directory(name: &str) -> Mount {
    let directory = DirectoryMount {
        source: format!("./{name}"),
        volume: format!("shop_dir.{name}"),
        ..DirectoryMount::default()
    };
    Mount { target: format!("/{name}"), read_only: false, kind: Some(mount::Kind::Directory(directory)) }
}

#[tokio::test]
async fn a_task_whose_preparation_is_postponed_is_ready_only_if_it_can_start() {
    let node = Node::new().await;
    let missing = node.dir.path().join("missing").display().to_string();
    let mut bad_signal = create_task(3, vec![mount_directory("data")]);
    bad_signal.container.as_mut().unwrap().stop_signal = Some("SIGNOPE".into());
    let tasks = [
        create_task(1, vec![mount_directory("settings.json")]),
        create_task(2, vec![mount_directory("data"), bind_read_only(&missing)]),
        bad_signal,
        create_task(4, vec![mount_directory("data")]),
    ];
    node.assign(&tasks.map(|task| with_desired_state(&task, "ready"))).await;
    for (id, reason) in [(1, "needs a file"), (2, "missing does not exist"), (3, "stop_signal")] {
        let message = node.wait_for_state(id, TaskState::Rejected).await.message;
        assert!(message.contains(reason), "{id}: {message}");
    }
    node.wait_for_state(4, TaskState::Ready).await;
    assert!(!node.dir.path().join("volumes/shop_dir.data").exists(), "the check has created a volume");
}

#[tokio::test]
async fn a_read_only_source_is_created_only_for_a_task_of_compose() {
    let node = Node::new().await;
    let [allowed, refused] = ["allowed", "refused"].map(|name| node.dir.path().join(name));
    let first = create_task(1, vec![bind_read_only(allowed.to_str().unwrap())]);
    let second = create_task(2, vec![bind_read_only(refused.to_str().unwrap())]);
    node.assign(&[AssignedTask { follows_compose: true, ..first }, second]).await;
    node.wait_for_state(1, TaskState::Running).await;
    node.wait_for_state(2, TaskState::Rejected).await;
    assert!(allowed.is_dir() && !refused.exists());
}
