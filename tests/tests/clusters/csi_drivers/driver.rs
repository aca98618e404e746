//! A CSI driver that injects errors, and records each call that breaks a rule of the specification.
//!
//! It is as strict as the strictest of the real drivers, which the comments name. Its volumes stand for
//! disks, or with the parameter `protocol` for shared directories.
//!
//! Its containers only sleep. The test's process answers on their sockets, and mounts in their mount
//! namespaces. So a node sees a volume only if it has shared its directory with the container.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{net::UnixListener, runtime::Runtime};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Code, Request, Response, Status, transport::Server};
use wharf_proto::csi::{
    self, Empty,
    controller_server::{Controller, ControllerServer},
    identity_server::{Identity, IdentityServer},
    node_server::{Node, NodeServer},
};
use wharf_tests::Cluster;

/// Content of the secret that each call must have, if the specification lets it.
pub const SECRET: &str = "hunter2";

type Answer<T> = Result<Response<T>, Status>;

/// Knowledge of the driver. Volumes and snapshots have their names as ids.
#[derive(Default)]
pub struct Storage {
    /// Calls of each volume, by its parameter `label`.
    pub calls: BTreeMap<String, Vec<String>>,
    /// Errors for the next calls, by label and method. With `Unknown` and `DeadlineExceeded`, the call has
    /// its effect.
    pub faults: BTreeMap<(String, &'static str), Vec<Code>>,
    pub violations: Vec<String>,
    /// Labels of the existing volumes and snapshots.
    pub objects: BTreeMap<String, String>,
    /// Each volume's nodes, and 1 if it is attached, 2 if it is staged, or 3 if it is published there.
    pub steps: BTreeMap<(String, String), u8>,
    /// Labels of volumes whose calls do not return.
    pub hanging: BTreeSet<String>,
    /// File systems of the volumes that were staged, by label.
    pub file_systems: BTreeMap<String, String>,
    /// Labels of the volumes that were published read-only.
    pub read_only: BTreeSet<String>,
    /// Parameters of the last snapshot.
    pub snapshot_parameters: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
    /// Ids of the volumes that are shared directories.
    directories: BTreeSet<String>,
    busy: BTreeSet<String>,
}

pub struct Driver {
    storage: Arc<Mutex<Storage>>,
    _runtime: Runtime,
}

impl Driver {
    /// Deploys the driver on the first `agents` nodes, with its data in `directory`.
    pub fn deploy(cluster: &Cluster, agents: usize, image: &str, directory: &Path) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime can be created");
        let storage = Arc::<Mutex<Storage>>::default();
        for index in 0..agents {
            let node = format!("a{}", index + 1);
            let directory = directory.to_owned();
            let plugin = Plugin { storage: storage.clone(), node, directory, pid: String::new() };
            runtime.spawn(serve_containers(cluster.agent_dirs(index).0.join("tasks"), plugin));
        }
        let directory = directory.display();
        cluster.apply(&format!(
            r#"name: storage
services:
  driver:
    image: {image}
    command: [sh, -c, "echo $$$$ >$$(dirname $${{CSI_ENDPOINT#unix://}})/pid; exec sleep 1000000"]
    stop_signal: SIGKILL
    x-wharf-csi: disks
    privileged: true
    pid: host
    network_mode: none
    volumes: ["{directory}:{directory}"]
    deploy: {{mode: global, update_config: {{monitor: 0s, parallelism: 0}}}}
"#
        ));
        Driver { storage, _runtime: runtime }
    }

    pub fn storage(&self) -> MutexGuard<'_, Storage> {
        self.storage.lock().expect("no thread has panicked")
    }

    /// Returns the calls for a volume since the last time.
    pub fn take_calls(&self, label: &str) -> String {
        self.storage().calls.remove(label).unwrap_or_default().join(", ")
    }
}

/// Listens on the socket of each container of the driver on a node.
async fn serve_containers(tasks: PathBuf, plugin: Plugin) {
    loop {
        for task in fs::read_dir(&tasks).into_iter().flatten().flatten() {
            let pid = fs::read_to_string(task.path().join("csi/pid")).unwrap_or_default();
            let bind = || UnixListener::bind(task.path().join("csi/csi.sock")).ok();
            // This fails if the container has its socket already.
            let Some((pid, listener)) = pid.strip_suffix('\n').and_then(|pid| Some((pid, bind()?))) else {
                continue;
            };
            let plugin = Plugin { pid: pid.to_owned(), ..plugin.clone() };
            let server = Server::builder()
                .add_service(IdentityServer::new(plugin.clone()))
                .add_service(ControllerServer::new(plugin.clone()))
                .add_service(NodeServer::new(plugin));
            tokio::spawn(server.serve_with_incoming(UnixListenerStream::new(listener)));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[derive(Clone)]
struct Plugin {
    storage: Arc<Mutex<Storage>>,
    node: String,
    directory: PathBuf,
    pid: String,
}

impl Plugin {
    fn storage(&self) -> MutexGuard<'_, Storage> {
        self.storage.lock().expect("no thread has panicked")
    }

    /// Records a call for an object, and runs `work` unless an error is injected. `work` fails with the rule
    /// that was broken.
    async fn handle<T>(
        &self,
        (method, node): (&'static str, &str),
        id: &str,
        secrets: Option<&BTreeMap<String, String>>,
        work: impl FnOnce(&mut Storage) -> Result<T, &'static str>,
    ) -> Answer<T> {
        let call = format!("{method} {node}").trim_end().to_owned();
        let label = {
            let mut storage = self.storage();
            let label = storage.labels.get(id).cloned().unwrap_or_default();
            if !storage.busy.insert(label.clone()) {
                storage.violations.push(format!("{label}: {call} during another call"));
            }
            if secrets.is_some_and(|secrets| secrets.get("token").is_none_or(|token| token != SECRET)) {
                storage.violations.push(format!("{label}: {call} without the secret"));
            }
            storage.calls.entry(label.clone()).or_default().push(call.clone());
            label
        };
        // This gives a parallel call the time to arrive.
        tokio::time::sleep(Duration::from_millis(10)).await;
        while self.storage().hanging.contains(&label) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let mut storage = self.storage();
        storage.busy.remove(&label);
        let fault = storage.faults.get_mut(&(label.clone(), method)).and_then(Vec::pop);
        let injected = |code| Status::new(code, format!("injected {code:?} with token {SECRET}"));
        // A driver that does not find a volume has nothing of it to undo.
        let is_missing =
            fault == Some(Code::NotFound) && (method.starts_with("Un") || method.starts_with("De"));
        if let Some(code) =
            fault.filter(|code| !matches!(code, Code::Unknown | Code::DeadlineExceeded) && !is_missing)
        {
            return Err(injected(code));
        }
        let answer = work(&mut storage).map_err(|rule| {
            storage.violations.push(format!("{label}: {call}: {rule}"));
            Status::failed_precondition(rule)
        })?;
        fault.map_or(Ok(Response::new(answer)), |code| Err(injected(code)))
    }

    /// Rejects a use that a volume does not support, and returns its file system.
    fn check_use(&self, id: &str, capability: Option<csi::VolumeCapability>) -> Result<String, Status> {
        let capability = capability.unwrap_or_default();
        // As Hetzner and EBS do.
        if capability.access.unwrap_or_default().mode() != csi::AccessMode::SingleNodeWriter {
            return Err(Status::invalid_argument("the access mode is not supported"));
        }
        match (self.storage().directories.contains(id), capability.file_system.unwrap_or_default().fs_type) {
            (true, fs_type) if matches!(&*fs_type, "" | "nfs") => Ok("nfs".to_owned()),
            // As democratic-csi does.
            (true, fs_type) => Err(Status::invalid_argument(format!("invalid fs_type {fs_type}"))),
            // Ceph runs a plain `mkfs`.
            (false, fs_type) => Ok(if fs_type.is_empty() { "ext2".to_owned() } else { fs_type }),
        }
    }

    /// Runs a line of the shell in the container of the plugin.
    fn run(&self, line: &str) -> Result<(), &'static str> {
        let status = Command::new("nsenter")
            .args(["-m", "-t", &self.pid, "/bin/sh", "-c", line])
            .env("PATH", "/bin:/usr/bin")
            .status();
        status.is_ok_and(|status| status.success()).then_some(()).ok_or("a command has failed")
    }

    /// Takes a volume on this node to `step`, for which it runs `line`.
    fn advance(&self, storage: &mut Storage, id: &str, step: u8, line: &str) -> Result<Empty, &'static str> {
        let current = storage.steps.entry((id.to_owned(), self.node.clone())).or_default();
        if *current + 1 < step {
            return Err("the previous step is missing");
        }
        if *current < step {
            self.run(line)?;
            *current = step;
        }
        Ok(Empty {})
    }

    /// Undoes `step` of a volume on this node, if it was taken.
    fn undo(
        &self,
        storage: &mut Storage,
        request: &csi::UnmountRequest,
        step: u8,
    ) -> Result<Empty, &'static str> {
        match storage.steps.get_mut(&(request.volume_id.clone(), self.node.clone())) {
            Some(current) if *current > step => return Err("the later step was not undone"),
            Some(current) if *current == step => {
                self.run(&format!("umount {}", request.path))?;
                *current -= 1;
            }
            _ => {}
        }
        Ok(Empty {})
    }

    /// Creates the directory of an object, as a copy of `source` if there is one. Returns false if it exists.
    fn create(&self, storage: &mut Storage, id: &str, source: Option<&str>) -> Result<bool, &'static str> {
        if storage.objects.insert(id.to_owned(), storage.labels[id].clone()).is_some() {
            return Ok(false);
        }
        let command = match source {
            Some(source) => format!("cp -a {source} {id}"),
            None if storage.directories.contains(id) => format!("mkdir {id}"),
            None => format!("mkdir -p {id}/lost+found"),
        };
        self.run(&format!("cd {} && {command}", self.directory.display())).map(|()| true)
    }

    async fn delete(&self, method: &'static str, request: csi::DeleteRequest) -> Answer<Empty> {
        let work = |storage: &mut Storage| {
            if storage.steps.iter().any(|((id, _), step)| *id == request.id && *step > 0) {
                return Err("it is attached");
            }
            // JuiceFS reports success, and keeps the data.
            if method != "Delete" || has_name_of_kubernetes(&request.id) {
                storage.objects.remove(&request.id);
            }
            Ok(Empty {})
        };
        self.handle((method, ""), &request.id, Some(&request.secrets), work).await
    }
}

fn list_capabilities(numbers: &[i32]) -> Answer<csi::Capabilities> {
    let kinds = numbers.iter().map(|number| Some(csi::CapabilityNumber { number: *number }));
    Ok(Response::new(csi::Capabilities {
        capabilities: kinds.map(|kind| csi::Capability { kind }).collect(),
    }))
}

/// Returns whether a name contains `pvc-UUID`.
fn has_name_of_kubernetes(name: &str) -> bool {
    name.split_once("pvc-")
        .is_some_and(|(_, rest)| rest.split('-').take(5).map(str::len).eq([8, 4, 4, 4, 12]))
}

/// Fails unless a call has the 20 minutes that the driver for NFS asks for, because it copies all data within
/// the call.
fn check_time_for_copy<T>(request: &Request<T>) -> Result<(), &'static str> {
    let timeout = request.metadata().get("grpc-timeout").and_then(|value| value.to_str().ok());
    let Some((number, unit)) = timeout.map(|text| text.split_at(text.len() - 1)) else { return Ok(()) };
    let per_second =
        [("n", 1_000_000_000), ("u", 1_000_000), ("m", 1000)].into_iter().find(|(own, _)| *own == unit);
    let seconds = number.parse::<u64>().unwrap_or_default() / per_second.map_or(1, |(_, factor)| factor);
    if seconds < 1200 { Err("the deadline is too short for a copy") } else { Ok(()) }
}

fn create_context(key: &str, value: &str) -> BTreeMap<String, String> {
    [(key.to_owned(), value.to_owned())].into()
}

#[tonic::async_trait]
impl Identity for Plugin {
    async fn get_plugin_capabilities(&self, _: Request<Empty>) -> Answer<csi::Capabilities> {
        list_capabilities(&[1, 2])
    }

    async fn probe(&self, _: Request<Empty>) -> Answer<csi::ProbeResponse> {
        let fault = self.storage().faults.get_mut(&(String::new(), "Probe")).and_then(Vec::pop);
        fault.map_or(Ok(Response::new(csi::ProbeResponse::default())), |code| {
            Err(Status::new(code, "injected"))
        })
    }
}

#[tonic::async_trait]
impl Controller for Plugin {
    async fn controller_get_capabilities(&self, _: Request<Empty>) -> Answer<csi::Capabilities> {
        list_capabilities(&[1, 2, 5])
    }

    async fn create_volume(
        &self,
        request: Request<csi::CreateVolumeRequest>,
    ) -> Answer<csi::CreateVolumeResponse> {
        let has_time = check_time_for_copy(&request);
        let request = request.into_inner();
        let id = &request.name;
        let source = request.source.and_then(|source| source.snapshot);
        self.storage().labels.insert(id.clone(), request.parameters["label"].clone());
        if request.parameters.contains_key("protocol") {
            self.storage().directories.insert(id.clone());
        }
        self.check_use(id, request.capabilities.first().cloned())?;
        let work = |storage: &mut Storage| {
            if id.len() > 63 || !id.ends_with(|c: char| c.is_ascii_alphanumeric()) {
                return Err("clouds reject its name");
            }
            source.as_ref().map_or(Ok(()), |_| has_time)?;
            self.create(storage, id, source.as_ref().map(|source| source.id.as_str()))?;
            let topology = request.topology.ok_or("it has no place")?.requisite;
            let volume = csi::Volume {
                id: id.clone(),
                context: create_context("of", id),
                topology,
                capacity_bytes: 0,
            };
            Ok(csi::CreateVolumeResponse { volume: Some(volume) })
        };
        self.handle(("Create", ""), id, Some(&request.secrets), work).await
    }

    async fn delete_volume(&self, request: Request<csi::DeleteRequest>) -> Answer<Empty> {
        self.delete("Delete", request.into_inner()).await
    }

    async fn controller_publish_volume(
        &self,
        request: Request<csi::AttachRequest>,
    ) -> Answer<csi::AttachResponse> {
        let csi::AttachRequest { volume_id: id, node_id: node, secrets, volume_context, capability } =
            request.into_inner();
        self.check_use(&id, capability)?;
        let work = |storage: &mut Storage| {
            if storage.steps.iter().any(|((other, on), step)| *other == id && *on != node && *step > 0) {
                return Err("it is attached to another node");
            }
            if !storage.objects.contains_key(&id) || volume_context != create_context("of", &id) {
                return Err("it does not exist, or has another context");
            }
            let step = storage.steps.entry((id.clone(), node.clone())).or_default();
            *step = 1.max(*step);
            Ok(csi::AttachResponse { publish_context: create_context("on", &node) })
        };
        self.handle(("Attach", &node), &id, Some(&secrets), work).await
    }

    async fn controller_unpublish_volume(&self, request: Request<csi::DetachRequest>) -> Answer<Empty> {
        let csi::DetachRequest { volume_id: id, node_id: node, secrets } = request.into_inner();
        let work = |storage: &mut Storage| match storage.steps.remove(&(id.clone(), node.clone())) {
            Some(2..) => Err("it is staged"),
            _ => Ok(Empty {}),
        };
        self.handle(("Detach", &node), &id, Some(&secrets), work).await
    }

    async fn create_snapshot(
        &self,
        request: Request<csi::CreateSnapshotRequest>,
    ) -> Answer<csi::CreateSnapshotResponse> {
        let has_time = check_time_for_copy(&request);
        let csi::CreateSnapshotRequest { volume_id, name: id, secrets, parameters } = request.into_inner();
        // Ceph needs the cluster, and the driver for NFS rejects the parameters of volumes.
        if !parameters.contains_key("clusterID") || parameters.contains_key("label") {
            return Err(Status::invalid_argument("the parameters are not those of a snapshot"));
        }
        self.storage().snapshot_parameters = parameters;
        let label = self.storage().labels[&volume_id].clone();
        self.storage().labels.insert(id.clone(), label);
        let work = |storage: &mut Storage| {
            has_time?;
            // It is ready at the second call.
            let ready = !self.create(storage, &id, Some(&volume_id))?;
            Ok(csi::CreateSnapshotResponse {
                snapshot: Some(csi::Snapshot { id: id.clone(), ready, size_bytes: 0 }),
            })
        };
        self.handle(("Snapshot", ""), &id, Some(&secrets), work).await
    }

    async fn delete_snapshot(&self, request: Request<csi::DeleteRequest>) -> Answer<Empty> {
        self.delete("DeleteSnapshot", request.into_inner()).await
    }
}

#[tonic::async_trait]
impl Node for Plugin {
    async fn node_get_capabilities(&self, _: Request<Empty>) -> Answer<csi::Capabilities> {
        list_capabilities(&[1])
    }

    async fn node_get_info(&self, _: Request<Empty>) -> Answer<csi::NodeInfo> {
        let topology = Some(csi::Topology { segments: create_context("zone", "a") });
        Ok(Response::new(csi::NodeInfo { node_id: self.node.clone(), max_volumes: 0, topology }))
    }

    async fn node_stage_volume(&self, request: Request<csi::StageRequest>) -> Answer<Empty> {
        let csi::StageRequest { volume_id: id, publish_context, staging_path, secrets, capability, .. } =
            request.into_inner();
        let fs_type = self.check_use(&id, capability)?;
        let line = format!("mount --bind {}/{id} {staging_path}", self.directory.display());
        let work = |storage: &mut Storage| match publish_context == create_context("on", &self.node) {
            true if *storage.file_systems.entry(storage.labels[&id].clone()).or_insert(fs_type.clone())
                != fs_type =>
            {
                Err("it has another file system")
            }
            true => self.advance(storage, &id, 2, &line),
            false => Err("it has another context"),
        };
        self.handle(("Stage", &self.node), &id, Some(&secrets), work).await
    }

    async fn node_unstage_volume(&self, request: Request<csi::UnmountRequest>) -> Answer<Empty> {
        let request = request.into_inner();
        self.handle(("Unstage", &self.node), &request.volume_id, None, |storage| {
            self.undo(storage, &request, 2)
        })
        .await
    }

    async fn node_publish_volume(&self, request: Request<csi::PublishRequest>) -> Answer<Empty> {
        let csi::PublishRequest {
            volume_id: id,
            staging_path,
            target_path,
            secrets,
            capability,
            read_only,
            ..
        } = request.into_inner();
        self.check_use(&id, capability)?;
        let line = format!("mkdir -p {target_path} && mount --bind {staging_path} {target_path}");
        if read_only {
            let mut storage = self.storage();
            let label = storage.labels[&id].clone();
            storage.read_only.insert(label);
        }
        self.handle(("Publish", &self.node), &id, Some(&secrets), |storage| {
            self.advance(storage, &id, 3, &line)
        })
        .await
    }

    async fn node_unpublish_volume(&self, request: Request<csi::UnmountRequest>) -> Answer<Empty> {
        let request = request.into_inner();
        let work = |storage: &mut Storage| {
            // The test's programs keep this file while they run.
            let user = fs::read_to_string(self.directory.join(&request.volume_id).join("user"));
            if user.is_ok_and(|user| user.trim() == self.node) {
                Err("a task is still running")
            } else {
                self.undo(storage, &request, 3)
            }
        };
        self.handle(("Unpublish", &self.node), &request.volume_id, None, work).await
    }
}
