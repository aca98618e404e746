//! Fakes of the container runtime, the images and the network. The agent's worker in [`Node`] uses them, and
//! the test controls them.

mod node;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::watch;
use wharf_agent::images::{ImageError, ImageSource, PullProgress};
use wharf_agent::network::{self, Attachment, Network, NetworkError, PublishedPort, RequestedNetwork};
use wharf_image::formats::manifest::Descriptor;
use wharf_image::registry::ResolvedTag;
use wharf_image::rootfs::mounts::UserNamespace;
use wharf_image::{Digest, ImageConfig, ImageRecord, Platform, PruneResult, PullError, StoredImage};
use wharf_model::{Port, PullPolicy, ids::TaskId};
use wharf_proto::v1::NetworkNews;
use wharf_runtime::api::{
    AttachOptions, CommandError, ContainerRuntime, CreateError, CreateRequest, ExecOutput, ExecSpec, Exit,
    ListedContainer, ProcessInfo, RunningContainer, RuntimeError, Started, Stats, Status, StopRequest,
    StopSignal,
};
use wharf_runtime::interactive::{Stdio, Streams, WindowSize};
use wharf_runtime::spec::Resources;

pub use node::Node;

/// Command of a container that cannot start.
pub const MISSING: &str = "missing";
/// Command in a container that never ends.
pub const ENDLESS: &str = "endless";
/// Error of a container whose shim does not answer.
pub const HUNG: &str = "the shim does not answer";

/// Runtime whose containers run until the test ends them.
#[derive(Default)]
pub struct FakeRuntime {
    containers: Mutex<BTreeMap<String, FakeContainer>>,
    /// Requests of all created containers.
    pub created: Mutex<Vec<CreateRequest>>,
    /// Containers that were asked to stop, with the signal and the grace period.
    pub stopped: Mutex<Vec<(String, i32, Duration)>>,
    /// Result of health checks. Without a result, the checks fail.
    pub check: Mutex<Option<ExecOutput>>,
    /// Commands of hooks and health checks.
    pub commands: Mutex<Vec<String>>,
    /// Set while the node is too busy to run health checks.
    pub is_overloaded: AtomicBool,
    /// Number of health checks.
    pub checks: AtomicUsize,
    /// Directory of the containers' logs.
    pub logs: Option<PathBuf>,
    /// Paused containers.
    pub paused: Mutex<BTreeSet<String>>,
    /// Containers that ignore the stop signal. They run until the test ends them.
    pub ignoring_stop: Mutex<BTreeSet<String>>,
    /// Set if the start of a container is never confirmed, although it runs.
    pub hides_starts: AtomicBool,
    /// Containers whose shim does not answer. They cannot be stopped.
    pub hung: Mutex<BTreeSet<String>>,
    /// Changed limits of running containers.
    pub updated: Mutex<Vec<(String, Resources)>>,
}

struct FakeContainer {
    started: Started,
    exit: watch::Sender<Option<Exit>>,
    /// Signal with which the container was asked to stop.
    stop_signal: Option<i32>,
}

fn exit(code: i32, signal: Option<i32>) -> Exit {
    let started_at = SystemTime::now();
    let finished_at = SystemTime::now();
    Exit { code, signal, oom_killed: false, lost: false, started_at, finished_at }
}

impl FakeRuntime {
    /// Ends a container with an exit code.
    pub fn end(&self, task: u64, code: i32) {
        let containers = self.containers.lock();
        containers[&TaskId(task).to_string()].exit.send_replace(Some(exit(code, None)));
    }

    /// Returns the ids of the running containers.
    pub fn running(&self) -> Vec<String> {
        let containers = self.containers.lock();
        containers
            .iter()
            .filter(|(_, container)| container.exit.borrow().is_none())
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// Returns an error if the shim of a container does not answer.
    fn check_shim(&self, id: &str) -> Result<(), RuntimeError> {
        let hangs = self.hung.lock().contains(id);
        if hangs { Err(RuntimeError::Hung(HUNG.to_owned())) } else { Ok(()) }
    }

    pub fn is_empty(&self) -> bool {
        self.containers.lock().is_empty()
    }
}

#[async_trait]
impl ContainerRuntime for FakeRuntime {
    async fn create(&self, request: CreateRequest) -> Result<Started, CreateError> {
        if request.spec.args[0] == MISSING {
            let message = "exec: \"missing\": no such file in the container's PATH";
            return Err(CreateError::Command(CommandError::NotFound(message.to_owned())));
        }
        let started = {
            let mut containers = self.containers.lock();
            let id = request.spec.id.clone();
            if containers.contains_key(&id) {
                return Err(CreateError::Exists(id));
            }
            let started = Started { pid: 1000 + containers.len() as i32, started_at: SystemTime::now() };
            let container =
                FakeContainer { started: started.clone(), exit: watch::Sender::default(), stop_signal: None };
            containers.insert(id, container);
            self.created.lock().push(request);
            started
        };
        if self.hides_starts.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        Ok(started)
    }

    async fn create_command(
        &self,
        request: wharf_runtime::api::CommandRequest,
    ) -> Result<Started, CreateError> {
        let spec = wharf_runtime::spec::ContainerSpec::new(&request.id, "/", request.command.args);
        self.create(CreateRequest { spec, runtime: None, log: request.log }).await
    }

    async fn signal(&self, id: &str, signal: i32) -> Result<(), RuntimeError> {
        let containers = self.containers.lock();
        let container = containers.get(id).ok_or_else(|| RuntimeError::NotFound(id.to_owned()))?;
        if signal == libc::SIGKILL {
            container.exit.send_replace(Some(exit(128 + signal, Some(signal))));
        }
        Ok(())
    }

    async fn stop(&self, id: &str, signal: StopSignal, grace: Duration) -> Result<Exit, RuntimeError> {
        let (StopSignal::Own(signal) | StopSignal::Chosen(signal)) = signal;
        self.stopped.lock().push((id.to_owned(), signal, grace));
        if let Some(container) = self.containers.lock().get_mut(id) {
            container.stop_signal = Some(signal);
        }
        self.check_shim(id)?;
        let stops = !self.ignoring_stop.lock().contains(id);
        if let Some(container) = self.containers.lock().get(id)
            && stops
        {
            container.exit.send_if_modified(|now| {
                let runs = now.is_none();
                // The exit code of a killed process is 128 plus the number of the signal.
                now.get_or_insert_with(|| exit(128 + signal, Some(signal)));
                runs
            });
        }
        self.wait(id).await
    }

    fn stop_request(&self, id: &str) -> Option<StopRequest> {
        let signal = self.containers.lock().get(id)?.stop_signal?;
        Some(StopRequest { signal, killed_after: None })
    }

    async fn wait(&self, id: &str) -> Result<Exit, RuntimeError> {
        let ended = self.containers.lock().get(id).map(|container| container.exit.subscribe());
        let mut ended = ended.ok_or_else(|| RuntimeError::NotFound(id.to_owned()))?;
        let exit =
            ended.wait_for(Option::is_some).await.map_err(|_| RuntimeError::NotFound(id.to_owned()))?;
        Ok(exit.clone().unwrap())
    }

    async fn delete(&self, id: &str) -> Result<(), RuntimeError> {
        self.containers.lock().remove(id);
        Ok(())
    }

    async fn remove_logs(&self, _: &str) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn list(&self) -> Result<Vec<ListedContainer>, RuntimeError> {
        let status = |container: &FakeContainer| match &*container.exit.borrow() {
            Some(exit) => Status::Exited(exit.clone()),
            None => Status::Running(container.started.clone()),
        };
        Ok(self
            .containers
            .lock()
            .iter()
            .map(|(id, container)| ListedContainer { id: id.clone(), status: status(container) })
            .collect())
    }

    async fn status(&self, id: &str) -> Result<Status, RuntimeError> {
        let found = self.list().await?.into_iter().find(|listed| listed.id == id);
        found.map(|listed| listed.status).ok_or_else(|| RuntimeError::NotFound(id.to_owned()))
    }

    async fn probe(&self, id: &str) -> Result<(), RuntimeError> {
        self.check_shim(id)
    }

    async fn exec(&self, _: &str, spec: ExecSpec, _: Duration) -> Result<ExecOutput, RuntimeError> {
        self.commands.lock().push(spec.args.join(" "));
        if spec.args == [ENDLESS] {
            return pending().await;
        }
        self.checks.fetch_add(1, Ordering::Relaxed);
        if self.is_overloaded.load(Ordering::Relaxed) {
            return Err(RuntimeError::NodeOverloaded);
        }
        let result = self.check.lock().clone();
        Ok(result.unwrap_or(ExecOutput { code: Some(1), output: b"connection refused\n".to_vec() }))
    }

    async fn exec_interactive(&self, id: &str, _: ExecSpec, _: Stdio) -> Result<Streams, RuntimeError> {
        Err(RuntimeError::NotRunning(id.to_owned()))
    }

    async fn attach(&self, id: &str, _: AttachOptions) -> Result<Streams, RuntimeError> {
        Err(RuntimeError::NotRunning(id.to_owned()))
    }

    async fn resize(&self, id: &str, _: WindowSize) -> Result<(), RuntimeError> {
        Err(RuntimeError::NotRunning(id.to_owned()))
    }

    async fn update(&self, id: &str, resources: &Resources) -> Result<(), RuntimeError> {
        self.updated.lock().push((id.to_owned(), resources.clone()));
        Ok(())
    }

    async fn exec_detached(&self, id: &str, _: ExecSpec, _: bool) -> Result<(), RuntimeError> {
        Err(RuntimeError::NotRunning(id.to_owned()))
    }

    /// This runtime starts no interactive commands.
    async fn list_command_owners(&self, _: &str) -> Result<Vec<String>, RuntimeError> {
        Ok(Vec::new())
    }

    async fn kill_commands(&self, _: &str, _: &str) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn processes(&self, id: &str) -> Result<Vec<ProcessInfo>, RuntimeError> {
        Err(RuntimeError::NotRunning(id.to_owned()))
    }

    async fn stats(&self, id: &str) -> Result<Stats, RuntimeError> {
        Err(RuntimeError::NotRunning(id.to_owned()))
    }

    async fn inspect(&self, id: &str) -> Result<RunningContainer, RuntimeError> {
        let containers = self.containers.lock();
        let container = containers.get(id).filter(|container| container.exit.borrow().is_none());
        let Started { pid, started_at } =
            container.ok_or_else(|| RuntimeError::NotRunning(id.to_owned()))?.started.clone();
        let paused = self.paused.lock().contains(id);
        Ok(RunningContainer { pid, started_at, cgroup: PathBuf::from("/").join(id), paused })
    }

    async fn set_paused(&self, id: &str, paused: bool) -> Result<(), RuntimeError> {
        let mut all = self.paused.lock();
        if paused {
            all.insert(id.to_owned())
        } else {
            all.remove(id)
        };
        Ok(())
    }

    fn log_dir(&self, id: &str) -> PathBuf {
        self.logs.clone().unwrap_or_default().join(id)
    }

    fn runtime_names(&self) -> Vec<String> {
        vec!["wharf".into(), "runc".into()]
    }
}

/// Images of a node. The registry does not have `absent:1`.
#[derive(Default)]
pub struct FakeImages {
    /// Pulls wait until this is true.
    pub pulls_allowed: watch::Sender<bool>,
    /// Tasks that have a root filesystem, and whether it is mounted.
    prepared: Mutex<BTreeMap<TaskId, bool>>,
    /// For each root filesystem that a task has got from another: the task that it was created for.
    origins: Mutex<BTreeMap<TaskId, TaskId>>,
    /// Root filesystem of all containers.
    rootfs: OnceLock<TempDir>,
    pub config: Mutex<ImageConfig>,
}

impl FakeImages {
    /// Lists the tasks that have a root filesystem, each with the task that it was created for.
    pub fn list_roots(&self) -> Vec<(u64, u64)> {
        let origins = self.origins.lock().clone();
        self.prepared.lock().keys().map(|task| (task.0, origins.get(task).unwrap_or(task).0)).collect()
    }
}

#[async_trait]
impl ImageSource for FakeImages {
    async fn mount_again(
        &self,
        _: TaskId,
        _: Option<wharf_image::rootfs::mounts::UserNamespace>,
    ) -> Result<Option<std::path::PathBuf>, ImageError> {
        Ok(None)
    }

    async fn list_changes(&self, _: TaskId) -> Result<Vec<wharf_image::Change>, wharf_image::LayerError> {
        Ok(Vec::new())
    }

    async fn pull(
        &self,
        name: &str,
        _: PullPolicy,
        _: &Arc<PullProgress>,
    ) -> Result<Arc<ImageRecord>, ImageError> {
        let _ = self.pulls_allowed.subscribe().wait_for(|is_allowed| *is_allowed).await;
        if name == "absent:1" {
            let cause = PullError::NotLocal(name.to_owned());
            return Err(ImageError::Pull { name: name.to_owned(), cause });
        }
        let digest = Digest::of(b"image");
        Ok(Arc::new(ImageRecord {
            name: name.parse().map_err(|cause| ImageError::Name { name: name.to_owned(), cause })?,
            target: digest,
            manifest: Descriptor::new("application/vnd.oci.image.manifest.v1+json", digest, 5),
            config_digest: digest,
            platform: Platform::host(),
            layers: Vec::new(),
            chain_ids: Vec::new(),
            unpacked: true,
            created: None,
            stored_at: 0,
            config: self.config.lock().clone(),
            is_offered: false,
        }))
    }

    async fn resolve(&self, _: &str) -> Result<ResolvedTag, ImageError> {
        Ok(ResolvedTag { digest: Digest::of(b"image"), is_unconfirmed: false, is_rate_limited: false })
    }

    async fn probe_digest(&self, name: &str) -> Result<Digest, ImageError> {
        Ok(self.resolve(name).await?.digest)
    }

    async fn probe_tags(&self, _: &str) -> Result<Vec<String>, ImageError> {
        Ok(Vec::new())
    }

    async fn probe_variant(
        &self,
        _: &str,
        _: &wharf_image::Platform,
    ) -> Result<Option<wharf_image::registry::ImageVariant>, ImageError> {
        Ok(None)
    }

    async fn prepare(
        &self,
        task: TaskId,
        _: &ImageRecord,
        _: Option<UserNamespace>,
    ) -> Result<PathBuf, ImageError> {
        self.prepared.lock().insert(task, true);
        Ok(self.rootfs.get_or_init(|| tempfile::tempdir().unwrap()).path().to_owned())
    }

    async fn remove(&self, task: TaskId) -> Result<(), ImageError> {
        self.prepared.lock().remove(&task);
        self.origins.lock().remove(&task);
        Ok(())
    }

    async fn hand_over(&self, from: TaskId, to: TaskId) -> Result<(), ImageError> {
        let mut prepared = self.prepared.lock();
        if let Some(is_mounted) = prepared.remove(&from) {
            prepared.insert(to, is_mounted);
            let mut origins = self.origins.lock();
            let origin = origins.remove(&from).unwrap_or(from);
            origins.insert(to, origin);
        }
        Ok(())
    }

    async fn remove_outdated(
        &self,
        _: TaskId,
        _: &ImageRecord,
        _: Option<UserNamespace>,
    ) -> Result<(), ImageError> {
        Ok(())
    }

    async fn prepared(&self) -> Result<Vec<(TaskId, bool)>, ImageError> {
        Ok(self.prepared.lock().clone().into_iter().collect())
    }

    fn digest(&self, _: &wharf_image::ImageName) -> Option<Digest> {
        None
    }

    async fn list_images(&self) -> Result<Vec<StoredImage>, ImageError> {
        Ok(Vec::new())
    }

    async fn prune(&self, _: bool, _: Duration) -> Result<PruneResult, ImageError> {
        Ok(PruneResult::default())
    }
}

/// Names of networks, with the requested addresses.
type NetworkList = Vec<(String, Option<Ipv4Addr>)>;

/// A network in which port 80 of the node is in use.
#[derive(Default)]
pub struct FakeNetwork {
    attached: Mutex<BTreeMap<TaskId, Attachment>>,
    pub change_lock: ChangeLock,
    /// Networks that each task was to join when it was attached.
    pub requested: Mutex<Vec<NetworkList>>,
}

/// Lock that changes of the network hold while they wait for something, as the real network has several.
#[derive(Default)]
pub struct ChangeLock {
    lock: tokio::sync::Mutex<()>,
    /// While this is true, the change with the lock keeps it.
    pub is_blocked: watch::Sender<bool>,
    /// Number of changes that have the lock or wait for it.
    pub changes: AtomicUsize,
}

impl ChangeLock {
    async fn pass(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
        let lock = self.lock.lock().await;
        self.is_blocked.subscribe().wait_for(|is_blocked| !is_blocked).await.unwrap();
        drop(lock);
        self.changes.fetch_sub(1, Ordering::SeqCst);
    }
}

#[async_trait]
impl Network for FakeNetwork {
    async fn attach(
        &self,
        task: TaskId,
        options: network::AttachOptions<'_>,
    ) -> Result<Attachment, NetworkError> {
        let ports = options.ports;
        if ports.iter().any(|port| port.published == Some(80)) {
            let owner = "another program of the node".to_owned();
            return Err(NetworkError::PortInUse { port: 80, protocol: "tcp", owner });
        }
        let published = |port: &Port| PublishedPort {
            host_ip: None,
            protocol: port.protocol,
            published: port.published.unwrap_or(30_000),
            target: port.target,
        };
        let attached = Attachment {
            ports: ports.iter().map(published).collect(),
            ..Attachment::new(format!("/run/netns/{task}").into(), Ipv4Addr::new(10, 0, 0, 2))
        };
        self.attached.lock().insert(task, attached.clone());
        self.requested
            .lock()
            .push(options.networks.iter().map(|(name, address)| ((*name).to_owned(), *address)).collect());
        Ok(attached)
    }

    async fn set_networks(
        &self,
        task: TaskId,
        networks: &[RequestedNetwork<'_>],
    ) -> Result<Attachment, NetworkError> {
        self.change_lock.pass().await;
        let mut attached = self.attached.lock();
        let container = attached.get_mut(&task).ok_or(NetworkError::NotAttached)?;
        let addresses = (1..).zip(networks).map(|(vni, _)| (vni, Ipv4Addr::new(10, 64, vni as u8, 2)));
        container.addresses = addresses.collect();
        Ok(container.clone())
    }

    async fn set_links(&self, _: TaskId, _: &[(&str, &str)]) -> Result<(), NetworkError> {
        self.change_lock.pass().await;
        Ok(())
    }

    async fn apply_update(&self, _: NetworkNews) -> Result<(), NetworkError> {
        Ok(())
    }

    async fn detach(&self, task: TaskId) -> Result<(), NetworkError> {
        self.attached.lock().remove(&task);
        Ok(())
    }

    fn attachments(&self) -> BTreeMap<TaskId, Attachment> {
        self.attached.lock().clone()
    }

    fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, 1)
    }
}
