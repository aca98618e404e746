//! Saves the processes of containers with CRIU (`docker checkpoint`, and moves between nodes), and prepares
//! their restore, which the shim runs (`shim/restore.rs`).
//!
//! A container is saved while its cgroup is frozen. CRIU inherits a lock on `CHECKPOINT_LOCK`, and resuming
//! the container waits for this lock, so that even a restarted agent cannot thaw it during the dump. Before a
//! move, the source node writes a *description* of itself (CPU features, cgroup version, AppArmor), which the
//! destination compares with its own properties.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use libcontainer::oci_spec::runtime::Spec;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{ContainerManager, Shims, cgroup, freezer, io_error, processes};
use crate::api::{CreateError, CreateRequest, RuntimeError, Started};
use crate::checkpoint::{Checkpoints, Connections, Restore};
use crate::criu::{self, Criu, PIPES};
use crate::host::{CgroupMode, find_program};
use crate::layout::{self, CHECKPOINT_LOCK, CONFIG, RestoreConfig, ShimConfig, StartedRecord, to_nanos};
use crate::runtimes::{EMBEDDED, Runtime};
use crate::spec::openat2_with_retry;

/// Largest deleted file that a container may still have open. It becomes part of the checkpoint.
const MAX_DELETED_FILE: &str = "1G";
/// File that exists in the description of a node with cgroup v2.
const CGROUP_V2: &str = "cgroup-v2";
/// File that exists in the description of a node whose containers have AppArmor profiles.
const APPARMOR: &str = "apparmor";

#[async_trait]
impl Checkpoints for Shims {
    async fn check_support(
        &self,
        runtime: Option<&str>,
        other_node: Option<&Path>,
    ) -> Result<(), RuntimeError> {
        let program = self.inner.find_criu(runtime).map_err(to_runtime_error)?;
        let Some(directory) = other_node.map(Path::to_owned) else { return Ok(()) };
        self.with_manager(move |inner| inner.check_other_node(&program, &directory)).await
    }

    async fn describe_node(&self, directory: &Path) -> Result<(), RuntimeError> {
        let program = self.inner.find_criu(Some(EMBEDDED)).map_err(to_runtime_error)?;
        let directory = directory.to_owned();
        let host = &self.inner.config.host;
        let features = [(CGROUP_V2, host.cgroup_mode == CgroupMode::V2), (APPARMOR, host.apparmor)];
        for (file, _) in features.into_iter().filter(|(_, is_present)| *is_present) {
            fs::write(directory.join(file), "").map_err(|e| io_error("cannot write to", &directory, e))?;
        }
        let dump = move |_: &ContainerManager| Criu::new(&program, &["cpuinfo", "dump"], &directory).run();
        self.with_manager(dump).await.map_err(to_runtime_error)
    }

    async fn save(&self, id: &str, directory: &Path, connections: Connections) -> Result<(), RuntimeError> {
        let id = id.to_owned();
        let directory = directory.to_owned();
        self.with_manager(move |inner| inner.save(&id, &directory, connections)).await
    }

    async fn restore(&self, request: CreateRequest, restore: Restore) -> Result<Started, CreateError> {
        self.inner
            .find_criu(request.runtime.as_deref())
            .map_err(|error| CreateError::Invalid(format!("{error:#}")))?;
        self.with_manager(move |inner| inner.create(&request, Some(&restore))).await
    }

    async fn release(&self, id: &str) -> Result<(), RuntimeError> {
        let config = self.inner.shim_config(id)?;
        let pids = self.with_manager(move |inner| processes::list(&inner.config.host, &config)).await;
        // Children should continue first, so that their parents do not see them stopped. They usually have
        // the higher pids.
        for pid in pids.into_iter().rev() {
            // This fails if the process has just exited.
            let _ = kill(Pid::from_raw(pid), Signal::SIGCONT);
        }
        Ok(())
    }
}

impl ContainerManager {
    /// Returns the path of CRIU, or why containers of a runtime have no checkpoints here.
    fn find_criu(&self, runtime: Option<&str>) -> Result<PathBuf> {
        if self.config.host.is_rootless() {
            bail!("a rootless agent cannot save or restore the memory of containers");
        }
        if self.config.host.user_namespace.is_some() {
            bail!("an agent in an unprivileged container cannot save or restore the memory of containers");
        }
        if self.config.runtimes.get(runtime) != Some(&Runtime::Embedded) {
            bail!("only containers of the built-in runtime ({EMBEDDED}) can be saved and restored");
        }
        find_program("criu").context("the program criu is missing: install CRIU 4.2 or newer")
    }

    /// Pauses or resumes a container. If CRIU is saving the container, waits for that first.
    pub(super) fn set_frozen(&self, id: &str, cgroup: &Path, frozen: bool) -> io::Result<()> {
        // The file exists only if the container was ever saved.
        if let Ok(lock) = File::open(self.config.run_dir.join(id).join(CHECKPOINT_LOCK)) {
            lock.lock()?;
        }
        freezer::set_frozen(&self.config.host, cgroup, frozen)
    }

    fn save(&self, id: &str, directory: &Path, connections: Connections) -> Result<(), RuntimeError> {
        let config = self.shim_config(id)?;
        let bundle = self.dir(id)?;
        let refuse = |reason: &str| Err(RuntimeError::Runtime(reason.to_owned()));
        let started = self.read_start(id)?.ok_or_else(|| RuntimeError::NotRunning(id.to_owned()))?;
        if config.runtime.is_some() || config.has_user_namespace {
            return refuse("only containers of the built-in runtime without a user namespace can be saved");
        }
        // Shims of version 0.1 did not record the pipes of the standard streams, which a restore has to
        // replace.
        if started.pipes == [None; 3] {
            return refuse("an earlier version has started the container: restart it once");
        }
        let program = self.find_criu(Some(EMBEDDED)).map_err(to_runtime_error)?;
        let criu = self
            .prepare_dump(&program, &bundle, &config, &started, directory, connections)
            .map_err(|error| io_error("cannot save the container in", directory, error))?;
        criu.run().map_err(to_runtime_error)
    }

    /// Takes the checkpoint lock in the container's directory `bundle`, checks that the container is paused,
    /// and returns the command `criu dump` that saves it into `directory`.
    fn prepare_dump(
        &self,
        program: &Path,
        bundle: &Path,
        config: &ShimConfig,
        started: &StartedRecord,
        directory: &Path,
        connections: Connections,
    ) -> io::Result<Criu> {
        let host = &self.config.host;
        let lock = File::create(bundle.join(CHECKPOINT_LOCK))?;
        lock.lock()?;
        let freezer = match freezer::find_directory(host, &config.cgroup_path) {
            Some(cgroup) if freezer::is_frozen(host, &config.cgroup_path) => cgroup,
            _ => return Err(io::Error::other("it is not paused")),
        };
        layout::write_private_file(&directory.join(PIPES), &serde_json::to_vec(&started.pipes)?)?;
        let spec: Spec = serde_json::from_slice(&fs::read(bundle.join(CONFIG))?)?;
        let mut criu = Criu::new(program, &["dump"], directory);
        criu.set_container(&spec, started.pid, connections)?;
        for (destination, _) in self.list_node_mounts(&spec, config) {
            criu.omit_mount(&destination, &resolve_in_container(started.pid, &destination)?);
        }
        // `--leave-running` leaves the processes in their previous state, which is frozen.
        criu.command
            .args(["--tree", &started.pid.to_string(), "--leave-running", "--freeze-cgroup"])
            .arg(freezer);
        // CRIU need not block packets, because the caller does that if connections are kept. Connections that
        // the container has not accepted yet ("in flight") are dropped, and their clients try again.
        criu.command.args(["--network-lock", "skip", "--skip-in-flight", "--ghost-limit", MAX_DELETED_FILE]);
        // As CRIU's stdin, the lock is held for as long as CRIU runs, even if the agent exits.
        criu.command.stdin(lock);
        Ok(criu)
    }

    fn check_other_node(&self, program: &Path, directory: &Path) -> Result<(), RuntimeError> {
        if directory.join(CGROUP_V2).exists() != (self.config.host.cgroup_mode == CgroupMode::V2) {
            return Err(RuntimeError::Runtime("the nodes have different versions of cgroups".to_owned()));
        }
        // CRIU gives each process its former profile, and has no option to drop it on a kernel without
        // AppArmor.
        if directory.join(APPARMOR).exists() && !self.config.host.apparmor {
            return Err(RuntimeError::Runtime("only the container's present node uses AppArmor".to_owned()));
        }
        let checked = Criu::new(program, &["cpuinfo", "check"], directory).run();
        checked.map_err(|error| {
            RuntimeError::Runtime(format!("its processor lacks features of the other one ({error:#})"))
        })
    }

    /// Returns the shim's settings for a restore.
    pub(super) fn plan_restore(
        &self,
        restore: &Restore,
        spec: &Spec,
        config: &ShimConfig,
    ) -> Result<RestoreConfig, CreateError> {
        let cgroup_path = &config.cgroup_path;
        let hierarchies = self.config.host.cgroup_mounts.iter();
        Ok(RestoreConfig {
            criu: self
                .find_criu(Some(EMBEDDED))
                .map_err(|error| CreateError::Invalid(format!("{error:#}")))?,
            directory: restore.directory.clone(),
            moved: restore.moved.map(to_nanos),
            cgroups: hierarchies.map(|hierarchy| cgroup::cgroup_dir(hierarchy, cgroup_path)).collect(),
            mounts: self.list_node_mounts(spec, config),
        })
    }

    /// Returns the destination and the source of each mount whose content belongs to the node, and so is not
    /// saved: bind mounts, and the mount of the container's cgroup.
    fn list_node_mounts(&self, spec: &Spec, config: &ShimConfig) -> Vec<(PathBuf, PathBuf)> {
        let unified = self.config.host.cgroup_mounts.iter().find(|hierarchy| hierarchy.v2);
        let cgroup = unified.map(|hierarchy| cgroup::cgroup_dir(hierarchy, &config.cgroup_path));
        let mut mounts = criu::list_node_mounts(spec, cgroup.as_deref());
        mounts.extend_from_slice(&config.cgroup_binds);
        mounts
    }
}

/// Follows the links in a path of a container, such as `/var/run`.
fn resolve_in_container(pid: i32, path: &Path) -> io::Result<PathBuf> {
    let root = File::open(format!("/proc/{pid}/root"))?;
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let file = openat2_with_retry(&root, path, how)?;
    // The kernel names a file of another mount namespace from the root of that namespace.
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes errors by value")]
fn to_runtime_error(error: anyhow::Error) -> RuntimeError {
    RuntimeError::Runtime(format!("{error:#}"))
}
