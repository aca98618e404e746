//! Lets a container join the network, PID or IPC namespace of another task's container on this node, as with
//! `network_mode: service:NAME`. That other task is the namespace's *owner*. The controller chooses it.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::pin::pin;

use anyhow::{Context, Result, anyhow};
use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxAttributes, StatxFlags, openat2, statx};
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use wharf_model::{TaskState, ids::TaskId};
use wharf_runtime::api::Status as ContainerStatus;
use wharf_runtime::spec::{ContainerSpec, Network};

use crate::tasks::task::{Status, TaskAssignment};
use crate::worker::runner::Runner;
use crate::worker::storage::mounts::MAPPED_VOLUMES_DIR;
use crate::worker::{PreparedContainer, Worker};

const SHM_PATH: &str = "/dev/shm";

/// Namespaces that a container is about to join. Their files are kept open, so that the paths for the runtime
/// cannot refer to other namespaces later.
#[derive(Default)]
pub(in crate::worker) struct OpenNamespaces(Vec<File>);

impl OpenNamespaces {
    /// Opens a namespace of a process, and returns the path for the runtime.
    pub(in crate::worker) fn open(&mut self, pid: i32, kind: &str) -> io::Result<PathBuf> {
        let file = File::open(format!("/proc/{pid}/ns/{kind}"))?;
        let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
        self.0.push(file);
        Ok(path.into())
    }
}

impl Runner {
    /// Waits until the owners of the container's shared namespaces run, and adds these namespaces to the
    /// prepared container's spec. The caller keeps the result until the container has started.
    ///
    /// Returns `None` if the task is told to stop while it waits.
    pub(in crate::worker) async fn join_namespaces(
        &mut self,
        task: &TaskAssignment,
    ) -> Option<Result<OpenNamespaces>> {
        let mut namespaces = OpenNamespaces::default();
        let Ok(spec) = &task.container else { return Some(Ok(namespaces)) };
        let shares = &spec.shared_namespaces;
        for service in shares.services() {
            let Some(owner) = task.namespace_owners.get(service).copied() else {
                return Some(Err(anyhow!(
                    "the controller assigned no task of {service} to share namespaces with"
                )));
            };
            loop {
                let pid = self.wait_for_namespace_owner(owner, service).await?;
                if let Err(error) = self.join(task, owner, pid, service, &mut namespaces).await {
                    let action = format!("cannot use the namespaces of {service} (task {owner})");
                    return Some(Err(error.context(action)));
                }
                // The owner may have ended meanwhile, and `pid` may belong to another process by now. Then
                // the wrong namespaces were opened, so the loop tries again.
                let status = self.worker.components.runtime.status(&owner.to_string()).await;
                if matches!(status, Ok(ContainerStatus::Running(started)) if started.pid == pid) {
                    break;
                }
                self.wait_before_retry().await;
            }
        }
        // Tasks that join the namespaces of this task read its stored spec in `join`, so the changes are
        // stored.
        if !shares.is_empty()
            && let Some(prepared) = &self.prepared
            && let Err(error) = prepared.save(&self.worker.components.node_config.task_dir(self.id))
        {
            return Some(Err(error).context("cannot store what was prepared"));
        }
        Some(Ok(namespaces))
    }

    /// Waits until a task's container runs, and returns the id of its first process. Returns `None` if this
    /// runner's task should stop.
    async fn wait_for_namespace_owner(&mut self, owner: TaskId, service: &str) -> Option<i32> {
        let worker = self.worker.clone();
        let find_pid = || worker.first_process(owner);
        if let Some(pid) = find_pid() {
            return Some(pid);
        }
        // The permit limits how many tasks start at the same time. It is released, so that other tasks can
        // start meanwhile. This task then starts without a permit.
        self.permit = None;
        let text = format!("waiting for {service} (task {owner}) to run, to use its namespaces");
        self.set_status(Status::new(self.observed.state.unwrap_or(TaskState::Ready), text));
        let mut assignment = self.assignment.clone();
        let mut stopping = pin!(Self::wait_until_stopping(&mut assignment));
        tokio::select! {
            pid = worker.wait_until(find_pid) => Some(pid),
            () = &mut stopping => None,
        }
    }

    /// Adds the namespaces that the container uses from the task `owner` of `service`. `pid` is the first
    /// process of that task's container.
    async fn join(
        &mut self,
        task: &TaskAssignment,
        owner: TaskId,
        pid: i32,
        service: &str,
        namespaces: &mut OpenNamespaces,
    ) -> Result<()> {
        let node_config = &self.worker.components.node_config;
        let (Some(prepared), Ok(spec)) = (&mut self.prepared, &task.container) else { return Ok(()) };
        let container = &mut prepared.container;
        let is_shared_with_service = |name: &Option<String>| name.as_deref() == Some(service);
        if is_shared_with_service(&spec.shared_namespaces.network) {
            let owner_container =
                PreparedContainer::load(&node_config.task_dir(owner)).map(|prepared| prepared.container);
            container.network = match &owner_container {
                // The owner is in the node's network. That is stated explicitly, so that the runtime does not
                // apply the settings for a container's network namespace to the node.
                Some(ContainerSpec { network: Network::Host, .. }) => Network::Host,
                // This path stays valid while the other task exists, and can be used by later commands in
                // this container.
                Some(ContainerSpec { network: Network::Path(path), .. }) => Network::Path(path.clone()),
                _ => Network::Path(namespaces.open(pid, "net")?),
            };
            use_names_of(container, owner_container, spec.hostname.is_some());
        }
        if is_shared_with_service(&spec.shared_namespaces.pid) {
            container.shared_namespaces.pid = Some(namespaces.open(pid, "pid")?);
        }
        if is_shared_with_service(&spec.shared_namespaces.ipc) {
            container.shared_namespaces.ipc = Some(namespaces.open(pid, "ipc")?);
            // The clean-up of a task unmounts everything in this directory.
            let mount_point = node_config.task_dir(self.id).join(MAPPED_VOLUMES_DIR).join("shm");
            container.shared_namespaces.shm = Some(mount_point.clone());
            let mounted = tokio::task::spawn_blocking(move || mount_shm(pid, &mount_point)).await;
            let mounted = mounted?;
            mounted.with_context(|| format!("cannot mount its {SHM_PATH}"))?;
        }
        Ok(())
    }
}

impl Worker {
    /// Returns the id of the first process of a task's container, if it is running.
    pub(in crate::worker) fn first_process(&self, task: TaskId) -> Option<i32> {
        let status = self.status(task)?;
        let runs = matches!(status.state, TaskState::Starting | TaskState::Running);
        if runs { i32::try_from(status.pid?).ok() } else { None }
    }
}

/// Gives a container the hosts file, the name servers and the host name of the container whose network
/// namespace it uses. It keeps its host name if it has configured one, or uses the node's.
fn use_names_of(container: &mut ContainerSpec, owner: Option<ContainerSpec>, has_own_hostname: bool) {
    let Some(owner) = owner else { return };
    container.hosts_file = owner.hosts_file;
    container.resolv_conf_file = owner.resolv_conf_file;
    if !has_own_hostname && !container.host_uts {
        container.hostname = owner.hostname;
        container.hostname_file = owner.hostname_file;
        container.domainname = container.domainname.take().or(owner.domainname);
    }
}

/// Mounts the `/dev/shm` of a process's container at `mount_point`, from where the runtime can use it.
fn mount_shm(pid: i32, mount_point: &Path) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    // This runs in a thread of its own, because the thread stays in the other namespace.
    let tree = std::thread::spawn(move || -> io::Result<OwnedFd> {
        unshare(CloneFlags::CLONE_FS)?;
        setns(namespace, CloneFlags::CLONE_NEWNS)?;
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        Ok(open_tree(open_shm()?, "", flags | OpenTreeFlags::AT_EMPTY_PATH)?)
    });
    let tree = tree.join().unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))?;
    // An earlier attempt may have left a mount there.
    let _ = umount2(mount_point, MntFlags::MNT_DETACH);
    fs::create_dir_all(mount_point)?;
    Ok(move_mount(&tree, "", CWD, mount_point, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
}

/// Opens `/dev/shm` in the owner's mount namespace, and fails unless it is a mount point. The owner may have
/// put something else there. A symbolic link could lead to its `/proc`, and a copy of that mount would lack
/// the mounts on top of it that protect the kernel's settings.
fn open_shm() -> io::Result<OwnedFd> {
    let no_mount = || io::Error::other("it has no shared memory: remove `ipc: none` from that service");
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let shm = match openat2(CWD, SHM_PATH, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Err(no_mount()),
        opened => opened?,
    };
    let attributes = statx(&shm, "", AtFlags::EMPTY_PATH, StatxFlags::empty())?.stx_attributes;
    if attributes.contains(StatxAttributes::MOUNT_ROOT) { Ok(shm) } else { Err(no_mount()) }
}
