//! Worker of an agent for tests. Fakes stand for the container runtime, the images and the network, so that
//! nothing on the machine changes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use wharf_agent::registries::RegistryAccess;
use wharf_agent::store::Store;
use wharf_agent::tasks::reports::Reports;
use wharf_agent::tasks::secrets::Secrets;
use wharf_agent::tasks::task::Status as TaskStatus;
use wharf_agent::worker::{AssignmentChange, Components, NodeConfig, Worker};
use wharf_image::registry::RegistryClient;
use wharf_image::{RegistryOptions, RegistrySettings};
use wharf_model::{TaskState, ids::TaskId};
use wharf_proto::v1::interaction::What;
use wharf_proto::v1::{AssignedTask, Generation};
use wharf_runtime::logs::LogDriver;

use super::{FakeImages, FakeNetwork, FakeRuntime};
use crate::support::client::Client;
use crate::support::{run, wait_until};

/// Worker with its fakes. It can be restarted.
pub struct Node {
    pub dir: tempfile::TempDir,
    pub runtime: Arc<FakeRuntime>,
    pub images: Arc<FakeImages>,
    pub network: Arc<FakeNetwork>,
    pub reports: Arc<Reports>,
    pub store: Store,
    pub worker: Arc<Worker>,
    sequence: Mutex<u64>,
}

impl Node {
    pub async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let runtime = Arc::new(FakeRuntime { logs: Some(dir.path().join("logs")), ..FakeRuntime::default() });
        let images = Arc::new(FakeImages::default());
        let network = Arc::new(FakeNetwork::default());
        images.pulls_allowed.send_replace(true);
        images.config.lock().cmd = vec!["serve".into()];
        Self::open(dir, "db", runtime, images, network).await
    }

    /// Restarts the agent with an empty database. It continues with the same fakes and files, not with
    /// copies.
    pub async fn restart_without_database(self) -> Self {
        let Node { dir, runtime, images, network, .. } = self;
        Self::open(dir, "new", runtime, images, network).await
    }

    /// Restarts the agent. Containers, mounts and networks remain.
    pub async fn restart(self) -> Self {
        let containers = std::mem::take(&mut *self.runtime.containers.lock());
        let runtime = FakeRuntime { containers: Mutex::new(containers), ..FakeRuntime::default() };
        let network = FakeNetwork {
            attached: Mutex::new(self.network.attached.lock().clone()),
            ..FakeNetwork::default()
        };
        let prepared = self.images.prepared.lock().clone();
        self.open_copy(runtime, prepared, network, None).await
    }

    /// Restarts the machine: only files on the disk are left. On real nodes, the directory `tasks` is in
    /// memory.
    pub async fn reboot(self) -> Self {
        let prepared = self.images.prepared.lock().keys().map(|task| (*task, false)).collect();
        self.open_copy(FakeRuntime::default(), prepared, FakeNetwork::default(), Some("tasks")).await
    }

    /// Starts an agent with copies of the files, except for `lost_directory`. `prepared` contains the tasks
    /// that have a root filesystem, and whether it is mounted. The previous agent keeps fakes and files of
    /// its own, so that it affects nothing any more.
    async fn open_copy(
        self,
        runtime: FakeRuntime,
        prepared: BTreeMap<TaskId, bool>,
        network: FakeNetwork,
        lost_directory: Option<&str>,
    ) -> Self {
        self.store.flush().await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let files = format!("{}/.", self.dir.path().display());
        run("cp", &["-a", &files, dir.path().to_str().unwrap()]);
        if let Some(lost) = lost_directory {
            // Exists only if a task was prepared.
            let _ = std::fs::remove_dir_all(dir.path().join(lost));
        }
        let runtime = FakeRuntime { logs: Some(dir.path().join("logs")), ..runtime };
        let images = FakeImages { prepared: Mutex::new(prepared), ..FakeImages::default() };
        images.pulls_allowed.send_replace(true);
        images.config.lock().clone_from(&self.images.config.lock());
        Self::open(dir, "db", Arc::new(runtime), Arc::new(images), Arc::new(network)).await
    }

    async fn open(
        dir: tempfile::TempDir,
        store: &str,
        runtime: Arc<FakeRuntime>,
        images: Arc<FakeImages>,
        network: Arc<FakeNetwork>,
    ) -> Self {
        let store = Store::open(&dir.path().join(store)).unwrap();
        let reports = Arc::new(Reports::new(store.statuses().unwrap()));
        let client = RegistryClient::new(RegistryOptions::default());
        let parts = Components {
            registries: RegistryAccess::open(client, RegistrySettings::default(), dir.path()),
            runtime: runtime.clone(),
            images: images.clone(),
            secrets: Arc::new(Secrets::open(&dir.path().join("secrets")).unwrap()),
            network: network.clone(),
            store: store.clone(),
            reports: reports.clone(),
            node_config: node_config(dir.path()),
        };
        let worker = Worker::start(parts).await.unwrap();
        Node { dir, runtime, images, network, reports, store, worker, sequence: Mutex::new(0) }
    }

    /// Sends a full assignment: other tasks are stopped and removed.
    pub async fn assign(&self, tasks: &[AssignedTask]) {
        let generation = {
            let mut sequence = self.sequence.lock();
            *sequence += 1;
            Generation { term: 1, session: 1, sequence: *sequence }
        };
        let change =
            AssignmentChange { generation, is_complete: true, tasks: tasks.to_vec(), removed: Vec::new() };
        self.worker.assign(change).await.unwrap();
    }

    /// Starts an interaction with a task.
    pub fn interact(&self, task: u64, what: What) -> Client {
        Client::new(&self.worker, None, task, what)
    }

    pub fn status(&self, task: u64) -> Option<TaskStatus> {
        self.reports.get(TaskId(task))
    }

    /// Waits until a task is in this state. Fails at once if the task is in a later state, or has ended in
    /// another state.
    pub async fn wait_for_state(&self, task: u64, state: TaskState) -> TaskStatus {
        let mut seen = None;
        wait_until(&format!("task {task} to be {state}"), || {
            seen = self.status(task);
            assert!(
                seen.as_ref()
                    .is_none_or(|now| now.state <= state && (!now.state.is_final() || now.state == state)),
                "task {task} should become {state}, but is {seen:?}"
            );
            seen.as_ref().is_some_and(|status| status.state == state)
        })
        .await;
        seen.unwrap()
    }

    /// Waits until nothing is left of any task.
    pub async fn wait_until_clean(&self) {
        wait_until("everything to be cleaned up", || {
            self.runtime.is_empty()
                && self.images.prepared.lock().is_empty()
                && self.network.attached.lock().is_empty()
        })
        .await;
    }
}

fn node_config(dir: &Path) -> NodeConfig {
    NodeConfig {
        data_dir: dir.to_owned(),
        volumes_dir: dir.join("volumes"),
        controller_timeout: Duration::from_millis(200),
        tasks_dir: dir.join("tasks"),
        resolv_conf: dir.join("resolv.conf"),
        hosts_file: dir.join("hosts"),
        dns_server: None,
        cgroup_parent: "/wharf/test.1".into(),
        name: "node-1".into(),
        id: "1".into(),
        log_driver: Some(LogDriver::JsonFile),
        user_namespace: None,
        cdi_dirs: Vec::new(),
        cluster_socket: dir.join("cluster.sock"),
        shared_dirs: vec![dir.join("shared")],
        plugin_dirs: vec![dir.join("plugins")],
    }
}
