//! A node with the real runtime, images and network, in a directory and a network namespace of the test.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use wharf_agent::build::NodeContainers;
use wharf_agent::images::NodeImages;
use wharf_agent::network::Network;
use wharf_agent::network::router::{Router, RouterOptions};
use wharf_agent::registries::RegistryAccess;
use wharf_agent::store::Store;
use wharf_agent::tasks::reports::Reports;
use wharf_agent::tasks::secrets::Secrets;
use wharf_agent::tasks::task::Status;
use wharf_agent::worker::{AssignmentChange, Components, NodeConfig, Worker};
use wharf_build::exec::Builder;
use wharf_image::rootfs::mounts::UserNamespace;
use wharf_image::{ImageConfig, Images, ImagesOptions, ImportSource, ImportSpec, RegistrySettings};
use wharf_model::{TaskState, ids::TaskId};
use wharf_proto::v1::interaction::What;
use wharf_proto::v1::{AssignedTask, ContainerSpec, Generation};
use wharf_runtime::api::{ContainerRuntime, ExecSpec};
use wharf_runtime::client::{Shims, ShimsConfig};
use wharf_runtime::host::HostFacts;
use wharf_runtime::logs::{Cursor, Start};
use wharf_runtime::runtimes::Runtimes;

use super::client::Client;
use super::wait_until;

/// Image that is available on every node of the tests.
pub const IMAGE: &str = "localhost/busybox:1";

/// Directories of a node. Its agent can be stopped and restarted.
pub struct Node {
    pub dir: tempfile::TempDir,
    /// User namespace of containers; if absent, they use the node's user ids.
    pub user_namespace: Option<UserNamespace>,
    cgroup_parent: String,
}

/// A running agent: a worker, with its runtime and network.
pub struct Agent {
    pub worker: Arc<Worker>,
    pub reports: Arc<Reports>,
    pub bridge: Arc<Router>,
    pub images: Images,
    shims: Shims,
    /// Number of the last assignment.
    sequence: u64,
    runtime: tokio::runtime::Runtime,
}

impl Node {
    /// Creates a node that has the image [`IMAGE`].
    pub async fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("wharf-agent-").tempdir().unwrap();
        // The run directory is mounted with the same flags as `/run` in Debian and Ubuntu.
        std::fs::create_dir(dir.path().join("run")).unwrap();
        let flags = MsFlags::MS_NOEXEC | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some("run"), &dir.path().join("run"), Some("tmpfs"), flags, Some("mode=0755")).unwrap();
        let cgroup_parent = format!("/wharf-test/{}", dir.path().file_name().unwrap().to_str().unwrap());
        let node = Node { dir, user_namespace: None, cgroup_parent };
        let images = node.images();
        let rootfs = node.dir.path().join("busybox");
        make_rootfs(&rootfs);
        let config =
            ImageConfig { env: vec!["PATH=/bin".into()], cmd: vec!["sh".into()], ..ImageConfig::default() };
        let spec = ImportSpec { config, ..ImportSpec::default() };
        let source = ImportSource::Directory { path: rootfs, owner: Some((0, 0)) };
        images.import(source, spec, &IMAGE.parse().unwrap()).await.unwrap();
        node
    }

    /// Opens the node's images.
    pub fn images(&self) -> Images {
        Images::open(ImagesOptions::for_agent(self.dir.path().join("data/images"))).unwrap()
    }

    /// Returns the data directory and the run directory.
    fn directories(&self) -> (PathBuf, PathBuf) {
        let data = self.dir.path().join("data");
        let run_dir = self.dir.path().join("run");
        std::fs::create_dir_all(&run_dir).unwrap();
        (data, run_dir)
    }

    /// Starts an agent. Its code runs in a Tokio runtime of its own, so that dropping the runtime has the
    /// effect of `kill -9`.
    pub async fn start_agent(&self) -> Agent {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let (data, run_dir) = self.directories();
        let shims = open_shims(&data, &run_dir);
        let store = Store::open(&data.join("db")).unwrap();
        let reports = Arc::new(Reports::new(store.statuses().unwrap()));
        let node_config = self.node_config();
        let images = self.images();
        let worker_reports = reports.clone();
        let worker_shims = shims.clone();
        let agent_images = images.clone();
        let secrets_dir = run_dir.join("secrets");
        let start = async move {
            let registries =
                RegistryAccess::open(images.registry().clone(), RegistrySettings::default(), &run_dir);
            let options = RouterOptions { name: "wharf0".into(), run_dir, ..RouterOptions::default() };
            let bridge = Arc::new(Router::open(options).await.unwrap());
            let parts = Components {
                registries,
                runtime: Arc::new(worker_shims),
                images: Arc::new(NodeImages::new(images)),
                secrets: Arc::new(Secrets::open_in_memory(&secrets_dir).unwrap()),
                network: bridge.clone(),
                store,
                reports: worker_reports,
                node_config,
            };
            (Worker::start(parts).await.unwrap(), bridge)
        };
        let (worker, bridge) = runtime.spawn(start).await.unwrap();
        let sequence = worker.generation().sequence;
        Agent { worker, reports, bridge, images: agent_images, shims, sequence, runtime }
    }

    /// Opens a builder that uses the node's images without a running agent.
    pub async fn builder(&self) -> Builder {
        let (data, run_dir) = self.directories();
        let shims = open_shims(&data, &run_dir);
        let options = RouterOptions { name: "wharf0".into(), run_dir, ..RouterOptions::default() };
        let bridge = Router::open(options).await.unwrap();
        self.open_builder(self.images(), shims, Arc::new(bridge), self.node_config())
    }

    /// Like [`Node::builder`], on a node that runs its DNS server and has this text in its `resolv.conf`.
    pub async fn builder_with_dns(&self, resolv_conf: &str) -> (Builder, Arc<Router>) {
        let (data, run_dir) = self.directories();
        let file = run_dir.join("resolv.conf");
        std::fs::write(&file, resolv_conf).unwrap();
        // The server reads the file without privileges.
        std::fs::set_permissions(self.dir.path(), PermissionsExt::from_mode(0o755)).unwrap();
        let router = Arc::new(crate::dns::open(&run_dir).await);
        let config =
            NodeConfig { resolv_conf: file, dns_server: Some(router.gateway().into()), ..self.node_config() };
        (self.open_builder(self.images(), open_shims(&data, &run_dir), router.clone(), config), router)
    }

    fn open_builder(&self, images: Images, shims: Shims, bridge: Arc<Router>, config: NodeConfig) -> Builder {
        let (data, run_dir) = self.directories();
        let containers = NodeContainers::new(Arc::new(shims), bridge, config);
        let root = data.join("build");
        let scratch = run_dir.join("build");
        Builder::open(images, Arc::new(containers), &root, &scratch).unwrap()
    }

    fn node_config(&self) -> NodeConfig {
        let path = self.dir.path();
        NodeConfig {
            data_dir: path.join("data"),
            volumes_dir: path.join("data/volumes"),
            controller_timeout: Duration::from_millis(200),
            tasks_dir: path.join("run/tasks"),
            resolv_conf: "/etc/resolv.conf".into(),
            hosts_file: "/etc/hosts".into(),
            dns_server: None,
            cgroup_parent: self.cgroup_parent.clone(),
            name: "node-1".into(),
            id: "1".into(),
            log_driver: None,
            user_namespace: self.user_namespace.clone(),
            cdi_dirs: vec![path.join("cdi")],
            cluster_socket: path.join("run/cluster.sock"),
            shared_dirs: Vec::new(),
            plugin_dirs: Vec::new(),
        }
    }

    /// Fails if a process, mount, cgroup or file of a task is left.
    pub fn assert_clean(&self) {
        let root = self.dir.path().to_str().unwrap();
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
        // These directories belong to the agent and not to a task, so they stay mounted.
        let expected_mounts =
            ["run", "run/secrets", "run/containers/.programs"].map(|name| format!("{root}/{name}"));
        let is_expected = |line: &&str| {
            line.split(' ').nth(4).is_some_and(|path| expected_mounts.iter().any(|own| own == path))
        };
        let left: Vec<&str> =
            mounts.lines().filter(|line| line.contains(root) && !is_expected(line)).collect();
        assert!(left.is_empty(), "mounts are left: {left:#?}");
        for directory in ["run/tasks", "run/netns", "run/network", "data/logs", "data/volumes/.anonymous"] {
            assert_eq!(list_names(&self.dir.path().join(directory)), Vec::<String>::new(), "{directory}");
        }
        let containers = list_names(&self.dir.path().join("run/containers"));
        assert!(containers.iter().all(|name| name.starts_with('.')), "{containers:?}");
        for mount in HostFacts::detect().unwrap().cgroup_mounts {
            // Without its leading slash, the path is relative to the mount point.
            let parent = mount.path.join(&self.cgroup_parent[1..]);
            let left: Vec<String> =
                list_names(&parent).into_iter().filter(|name| parent.join(name).is_dir()).collect();
            assert!(left.is_empty(), "cgroups are left in {}: {left:?}", parent.display());
        }
    }

    /// Returns a path below the node's directory.
    pub fn path(&self, below: &str) -> PathBuf {
        self.dir.path().join(below)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        for mount in HostFacts::detect().into_iter().flat_map(|facts| facts.cgroup_mounts) {
            let parent = mount.path.join(&self.cgroup_parent[1..]);
            // This fails if the test has left cgroups, or if another test uses the parent.
            let _ = std::fs::remove_dir(&parent);
            let _ = std::fs::remove_dir(parent.parent().unwrap());
        }
        // This also unmounts everything that is mounted below the run directory.
        let _ = umount2(&self.dir.path().join("run"), MntFlags::MNT_DETACH);
    }
}

impl Agent {
    /// Stops the agent without any cleaning up, like `kill -9`.
    pub async fn kill(self) {
        let Agent { worker, bridge, runtime, .. } = self;
        runtime.shutdown_background();
        // The locks of the directories are released when the last references to the worker and the network
        // are dropped. The worker itself holds the second reference to the network.
        wait_until("the killed agent to end", || {
            Arc::strong_count(&worker) == 1 && Arc::strong_count(&bridge) == 2
        })
        .await;
    }

    /// Removes all tasks and networks, stops the agent, and checks that nothing is left on the node.
    pub async fn remove_all(mut self, node: &Node) {
        self.assign(Vec::new()).await;
        self.wait_until_no_tasks().await;
        self.bridge.remove().await.unwrap();
        self.kill().await;
        node.assert_clean();
    }

    /// Sends a full assignment: other tasks are stopped and removed.
    pub async fn assign(&mut self, tasks: Vec<AssignedTask>) {
        self.sequence += 1;
        let generation = Generation { term: 1, session: 1, sequence: self.sequence };
        let change = AssignmentChange { generation, is_complete: true, tasks, removed: Vec::new() };
        let worker = self.worker.clone();
        self.runtime.spawn(async move { worker.assign(change).await }).await.unwrap().unwrap();
    }

    /// Opens a builder that shares the agent's images.
    pub fn builder(&self, node: &Node) -> Builder {
        node.open_builder(self.images.clone(), self.shims.clone(), self.bridge.clone(), node.node_config())
    }

    /// Starts an interaction with a task. Only some interactions need a builder.
    pub fn interact(&self, builder: Option<&Builder>, task: u64, what: What) -> Client {
        // The async tasks that the worker spawns must run in the agent's own runtime.
        let _context = self.runtime.enter();
        Client::new(&self.worker, builder.cloned(), task, what)
    }

    pub fn status(&self, task: u64) -> Option<Status> {
        self.reports.get(TaskId(task))
    }

    /// Runs a shell line in a task's container, and returns its output.
    pub async fn exec(&self, task: u64, line: &str) -> String {
        let words = ["sh", "-c", line].map(str::to_owned).into();
        let shims = self.shims.clone();
        let id = task.to_string();
        let run = async move { shims.exec(&id, ExecSpec::new(words), Duration::from_secs(30)).await };
        String::from_utf8_lossy(&self.runtime.spawn(run).await.unwrap().unwrap().output).into_owned()
    }

    /// Returns the lines that a task has written.
    pub fn output(&self, task: u64) -> Vec<String> {
        let mut log = Cursor::open(&self.worker.log_dir(TaskId(task)), Start::default()).unwrap();
        let mut lines = Vec::new();
        loop {
            let entries = log.read().unwrap();
            if entries.is_empty() {
                return lines;
            }
            lines.extend(entries.iter().map(|entry| String::from_utf8_lossy(&entry.line).into_owned()));
        }
    }

    /// Waits until a task is in this state. Fails at once if the task is in a later state, or has ended in
    /// another state.
    pub async fn wait_for_state(&self, task: u64, state: TaskState) -> Status {
        let mut seen = None;
        wait_until(&format!("task {task} to be {state}"), || {
            seen = self.status(task);
            let state_now = seen.as_ref().map(|status| status.state);
            assert!(
                state_now.is_none_or(|now| now <= state && (!now.is_final() || now == state)),
                "task {task} should become {state}, but is {seen:?}"
            );
            state_now == Some(state)
        })
        .await;
        seen.unwrap()
    }

    /// Waits until all tasks are removed.
    pub async fn wait_until_no_tasks(&self) {
        wait_until("all tasks to be removed", || self.worker.states().is_empty()).await;
    }
}

fn open_shims(data: &Path, run_dir: &Path) -> Shims {
    Shims::new(ShimsConfig {
        shim: find_shim(),
        run_dir: run_dir.join("containers"),
        log_dir: data.join("logs"),
        runtimes: Runtimes::default(),
        host: HostFacts::detect().unwrap(),
    })
    .unwrap()
}

/// Creates a task that runs a shell script.
pub fn script_task(id: u64, script: &str) -> AssignedTask {
    let words = ["sh", "-c", script].map(str::to_owned).into();
    task(
        id,
        ContainerSpec {
            image: IMAGE.into(),
            command: Some(wharf_proto::v1::StringList { items: words }),
            stop_grace_period: 300,
            ..ContainerSpec::default()
        },
    )
}

pub fn task(id: u64, container: ContainerSpec) -> AssignedTask {
    AssignedTask {
        id: TaskId(id).to_string(),
        name: format!("shop/web.{id}"),
        stack: "shop".into(),
        service: "shop/web".into(),
        slot: u32::try_from(id).unwrap(),
        desired: "running".into(),
        container: Some(container),
        ..AssignedTask::default()
    }
}

/// Returns the task with another desired state.
pub fn with_desired_state(task: &AssignedTask, desired: &str) -> AssignedTask {
    AssignedTask { desired: desired.into(), ..task.clone() }
}

/// Finds the shim beside the programs that cargo has built.
fn find_shim() -> PathBuf {
    let own = std::env::current_exe().unwrap();
    let path = own.parent().and_then(Path::parent).unwrap().join("wharf-shim");
    assert!(path.exists(), "{} is missing: run `cargo build -p wharf-runtime`", path.display());
    path
}

fn make_rootfs(rootfs: &Path) {
    for name in ["bin", "etc", "tmp", "data"] {
        std::fs::create_dir_all(rootfs.join(name)).unwrap();
    }
    std::fs::copy("/bin/busybox", rootfs.join("bin/busybox")).expect("install busybox-static");
    for name in super::run("/bin/busybox", &["--list"]).lines().filter(|name| *name != "busybox") {
        std::os::unix::fs::symlink("busybox", rootfs.join("bin").join(name)).unwrap();
    }
    std::fs::write(rootfs.join("data/greeting"), "from the image\n").unwrap();
}

pub fn list_names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}
