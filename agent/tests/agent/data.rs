//! The check of a task's data before its start, and the observation of its writes, with fakes of the runtime,
//! the images and the network.

use std::fs;
use std::path::Path;

use wharf_model::{DataFinding, TaskState, ids::TaskId};
use wharf_proto::v1::{AssignedTask, BindMount, ContainerSpec, DataPlan, Mount, VolumeMount, mount};

use crate::support::fakes::Node;
use crate::support::real_node::{task, with_desired_state};
use crate::support::wait_until;

/// Returns a task of slot 1 of `service` that mounts `kind` at `/data`.
fn create_task(id: u64, service: &str, kind: mount::Kind) -> AssignedTask {
    let mounts = vec![Mount { target: "/data".into(), read_only: false, kind: Some(kind) }];
    let spec = ContainerSpec { image: "db:1".into(), mounts, ..ContainerSpec::default() };
    AssignedTask { service: format!("shop/{service}"), service_id: service.into(), slot: 1, ..task(id, spec) }
}

fn bind(path: &Path) -> mount::Kind {
    let source = path.display().to_string();
    mount::Kind::Bind(BindMount { source, create_host_path: true, ..BindMount::default() })
}

fn volume() -> mount::Kind {
    mount::Kind::Volume(VolumeMount { name: Some("shop_data".into()), ..VolumeMount::default() })
}

fn find_finding(node: &Node, task: u64) -> Option<DataFinding> {
    node.status(task)?.data.reported.get("/data").copied()
}

async fn wait_for_finding(node: &Node, task: u64, finding: DataFinding) {
    wait_until(&format!("{finding:?} in task {task}"), || find_finding(node, task) == Some(finding)).await;
}

async fn run(node: &Node, task: &AssignedTask) {
    node.assign(std::slice::from_ref(task)).await;
    node.wait_for_state(task.id.parse::<TaskId>().unwrap().0, TaskState::Running).await;
}

#[tokio::test]
async fn a_task_waits_for_its_directory_after_a_reboot() {
    let disk = tempfile::tempdir().unwrap();
    let [path, away] = ["db", "away"].map(|name| disk.path().join(name));
    fs::create_dir(&path).unwrap();
    fs::write(path.join("rows"), "1").unwrap();
    let node = Node::new().await;
    run(&node, &create_task(1, "db", bind(&path))).await;

    let node = node.reboot().await;
    fs::rename(&path, &away).unwrap();
    node.assign(&[create_task(2, "db", bind(&path))]).await;
    wait_for_finding(&node, 2, DataFinding::Missing).await;
    let status = node.status(2).unwrap();
    assert!(
        status.state == TaskState::Preparing && status.message.contains("wharf volume use /"),
        "{status:?}"
    );
    assert!(!path.exists());
    fs::rename(&away, &path).unwrap();
    node.wait_for_state(2, TaskState::Running).await;

    // A user accepts the loss.
    fs::rename(&path, &away).unwrap();
    let third = create_task(3, "db", bind(&path));
    node.assign(std::slice::from_ref(&third)).await;
    wait_for_finding(&node, 3, DataFinding::Missing).await;
    let data = Some(DataPlan { acceptances: [("/data".to_owned(), 7)].into() });
    run(&node, &AssignedTask { data, ..third }).await;
    assert!(path.is_dir());
}

#[tokio::test]
async fn a_new_service_reports_once_that_written_files_are_gone() {
    let disk = tempfile::tempdir().unwrap();
    let path = disk.path().join("db");
    fs::create_dir(&path).unwrap();
    let node = Node::new().await;
    let first = create_task(1, "db", bind(&path));
    run(&node, &first).await;
    fs::write(path.join("rows"), "1").unwrap();
    wait_for_finding(&node, 1, DataFinding::Written).await;
    node.assign(&[with_desired_state(&first, "shutdown")]).await;
    node.wait_for_state(1, TaskState::Shutdown).await;

    // The node looks at the path once more, in the background.
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    fs::remove_dir_all(&path).unwrap();
    for (task, expected) in [(2, true), (3, false)] {
        run(&node, &create_task(task, "later", bind(&path))).await;
        let findings = node.status(task).unwrap().data.list_for_report();
        assert_eq!(findings.get("/data") == Some(&DataFinding::StartedEmpty), expected, "task {task}");
    }
}

#[tokio::test]
async fn only_a_write_makes_a_mount_written() {
    let settings = tempfile::tempdir().unwrap();
    let file = settings.path().join("app.conf");
    fs::write(&file, "first").unwrap();
    let node = Node::new().await;
    let first = create_task(1, "db", bind(settings.path()));
    run(&node, &first).await;
    std::os::unix::fs::chown(&file, Some(1000), None).unwrap();
    node.assign(&[with_desired_state(&first, "shutdown")]).await;
    node.wait_for_state(1, TaskState::Shutdown).await;
    assert_eq!(find_finding(&node, 1), Some(DataFinding::Unwritten));

    // A user edits the file between two tasks. The second one writes just before its end.
    fs::write(&file, "edited by a user").unwrap();
    run(&node, &create_task(2, "db", bind(settings.path()))).await;
    assert_eq!(find_finding(&node, 2), Some(DataFinding::Unwritten));
    fs::write(settings.path().join("dump"), "").unwrap();
    node.runtime.end(2, 0);
    node.wait_for_state(2, TaskState::Complete).await;
    assert_eq!(find_finding(&node, 2), Some(DataFinding::Written));
    run(&node, &create_task(3, "db", bind(settings.path()))).await;
    assert_eq!(find_finding(&node, 3), Some(DataFinding::Written));

    run(&node, &create_task(4, "cache", volume())).await;
    assert_eq!(find_finding(&node, 4), Some(DataFinding::Unwritten));
    fs::write(node.dir.path().join("volumes/shop_data/_data/rows"), "1").unwrap();
    wait_for_finding(&node, 4, DataFinding::Written).await;
}

#[tokio::test]
async fn a_renamed_service_waits_for_its_old_task_across_a_restart_of_the_agent() {
    let node = Node::new().await;
    run(&node, &create_task(1, "db", volume())).await;
    let node = node.restart().await;
    node.runtime.ignoring_stop.lock().insert(TaskId(1).to_string());
    node.assign(&[create_task(2, "postgres", volume())]).await;
    let waits = || node.status(2).is_some_and(|status| status.message.contains("waiting for shop/web.1"));
    wait_until("the new task to wait", waits).await;
    node.runtime.end(1, 0);
    node.wait_for_state(2, TaskState::Running).await;
}

#[tokio::test]
async fn a_service_does_not_wait_for_one_that_has_shared_its_volume() {
    let node = Node::new().await;
    node.runtime.ignoring_stop.lock().insert(TaskId(1).to_string());
    node.assign(&[create_task(1, "worker", volume()), create_task(2, "web", volume())]).await;
    for id in [1, 2] {
        node.wait_for_state(id, TaskState::Running).await;
    }
    run(&node, &create_task(3, "web", volume())).await;
    assert!(node.runtime.running().contains(&TaskId(1).to_string()));
}
