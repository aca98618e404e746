//! Creates containers:
//!
//! 1. Builds the OCI spec, and adapts it if the runtime is the embedded one, libcontainer (`bundle`).
//! 2. Writes the *bundle*: the container's directory with the spec, the shim's settings and the shim's
//!    socket.
//! 3. Starts `wharf-shim run`, which creates the container and reports the result in one line on its stdout.
//!
//! If a step fails, the bundle is removed again.

use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Stdio};
use std::time::{Duration, Instant};

use libcontainer::oci_spec::runtime::LinuxSeccomp;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::bundle::{self, ShimSettings};
use super::{ContainerManager, cgroup, make_private_dir, shim_socket};
use crate::api::{CommandError, CreateError, CreateRequest, Started, reports_full_disk};
use crate::apparmor;
use crate::checkpoint::Restore;
use crate::host::CgroupMode;
use crate::layout::{self, CONFIG, LogConfig, Reply, SECCOMP, SHIM_CONFIG, ShimConfig};
use crate::runtimes::Runtime;
use crate::spec::{
    ContainerSpec, Network, SpecError, User, build_oci_spec, check_mount_targets, ensure_home, is_valid_id,
    make_dir_in_root, resolve_group, resolve_user,
};

/// `PATH` of shims, in which external runtimes find their helper programs.
pub(crate) const SHIM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Prefix of directories that are not complete yet. Container ids cannot start like this.
pub(crate) const INCOMPLETE_PREFIX: &str = ".new-";
/// Largest first reply of a shim, in bytes.
const MAX_REPLY: usize = 64 * 1024;
/// Longest wait for a container to be created. A container that takes longer hangs, and blocks the creation
/// of others.
const CREATE_TIMEOUT: Duration = Duration::from_secs(120);
/// Longest wait for a container from a checkpoint, which may have hundreds of gigabytes.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(3600);

impl From<SpecError> for CreateError {
    fn from(error: SpecError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl ContainerManager {
    /// Creates a container and starts its program, or restores its processes. Nothing is left if that fails.
    pub(crate) fn create(
        &self,
        request: &CreateRequest,
        restore: Option<&Restore>,
    ) -> Result<Started, CreateError> {
        let runtime = self.find_runtime(request)?;
        let spec = resolve_user_and_groups(&request.spec)?;
        let mut oci = build_oci_spec(&spec, &self.config.host, Some(&self.init_path()))?;
        if let Some(profile) = oci.process().as_ref().and_then(|process| process.apparmor_profile().as_ref())
        {
            apparmor::ensure_loaded(profile).map_err(CreateError::Runtime)?;
        }
        // `nested` are the mounts whose targets lie inside other mounts. They need protection against
        // symbolic links.
        let nested = check_mount_targets(&spec.rootfs, oci.mounts().as_deref().unwrap_or_default())?;
        // The embedded runtime, libcontainer, ignores some settings or misapplies them. The shim applies
        // these instead.
        let settings = match runtime {
            Runtime::Embedded => {
                bundle::pin_nested_targets(&mut oci, nested, &spec.rootfs, &self.config.host);
                bundle::adapt_spec(&mut oci, &self.config.host)?
            }
            Runtime::Program(_) => ShimSettings::default(),
        };
        let filter = settings.filter.as_ref().map(|f| self.compile_filter(f)).transpose()?;
        // A missing working directory is created with the container's root user as its owner. With a user
        // namespace, that is the first id of the namespace's range.
        make_dir_in_root(&spec.rootfs, &spec.cwd, spec.users.map_or(0, |users| users.first))?;

        let mut config = self.build_shim_config(&spec, request, runtime, settings);
        config.restore = restore.map(|restore| self.plan_restore(restore, &oci, &config)).transpose()?;
        let dir = self.config.run_dir.join(&spec.id);
        // libcontainer starts faster in a mount namespace that contains only the paths that it needs, instead
        // of all mounts of the node.
        if *runtime == Runtime::Embedded
            && let Some(namespace) = &self.empty_namespace
        {
            config.mount_view = namespace.plan_view(&oci, &config, &dir);
        }
        let listener = self.create_bundle_with_socket(&dir, &oci, &config, filter.as_deref())?;
        cgroup::create_parent(&self.config.host, &config.cgroup_path);
        self.start_shim_or_remove_bundle(&config, &dir, listener)
    }

    /// Starts the shim for the bundle `dir`, and removes the bundle if that fails.
    pub(super) fn start_shim_or_remove_bundle(
        &self,
        config: &ShimConfig,
        dir: &Path,
        listener: UnixListener,
    ) -> Result<Started, CreateError> {
        let id = &config.id;
        let timeout = if config.restore.is_some() { RESTORE_TIMEOUT } else { CREATE_TIMEOUT };
        let result = self.start_shim(dir, listener, timeout);
        if result.is_err() {
            // If the removal fails, `list` still reports the container, so that a later `delete` removes the
            // rest.
            if let Err(error) = self.remove(id) {
                tracing::warn!(id, %error, "could not clean up after a container that was not created");
            }
        }
        result
    }

    /// Writes a container's directory under a temporary name and renames it, so that it appears with all its
    /// files and a socket that accepts connections. The agent creates the socket instead of the shim: clients
    /// can connect from the start, and only the exit of the shim closes it. Returns that socket, for the
    /// shim.
    pub(super) fn create_bundle_with_socket(
        &self,
        dir: &Path,
        oci: &impl serde::Serialize,
        config: &ShimConfig,
        filter: Option<&Vec<u8>>,
    ) -> Result<UnixListener, CreateError> {
        let incomplete = self.config.run_dir.join(format!("{INCOMPLETE_PREFIX}{}", config.id));
        let write_all = || -> io::Result<UnixListener> {
            make_private_dir(&config.log.dir)?;
            layout::write_private_file(&incomplete.join(CONFIG), &serde_json::to_vec(oci)?)?;
            layout::write_private_file(&incomplete.join(SHIM_CONFIG), &serde_json::to_vec(config)?)?;
            if let Some(filter) = filter {
                layout::write_private_file(&incomplete.join(SECCOMP), filter)?;
            }
            let listener = shim_socket::listen(&incomplete)?;
            std::fs::rename(&incomplete, dir)?;
            Ok(listener)
        };
        let exists = || CreateError::Exists(config.id.clone());
        match std::fs::DirBuilder::new().mode(0o700).create(&incomplete) {
            // Another call is creating a container with this id.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Err(exists()),
            other => other.map_err(create_error(format!("cannot create {}", incomplete.display())))?,
        }
        write_all().map_err(|error| {
            if let Err(error) = std::fs::remove_dir_all(&incomplete) {
                tracing::warn!(id = config.id, %error, "could not remove the files of a container that was not created");
            }
            match error.kind() {
                // `rename` fails like this if the directory of a container with this id exists.
                io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::AlreadyExists => exists(),
                _ => create_error(format!("cannot write {}", dir.display()))(error),
            }
        })
    }

    fn find_runtime(&self, request: &CreateRequest) -> Result<&Runtime, CreateError> {
        if !is_valid_id(&request.spec.id) {
            return Err(CreateError::Invalid(format!("{:?} is not a valid container id", request.spec.id)));
        }
        let runtimes = &self.config.runtimes;
        runtimes.get(request.runtime.as_deref()).ok_or_else(|| CreateError::UnknownRuntime {
            name: request.runtime.clone().unwrap_or_default(),
            known: runtimes.names().join(", "),
        })
    }

    fn compile_filter(&self, filter: &LinuxSeccomp) -> Result<std::sync::Arc<Vec<u8>>, CreateError> {
        self.filters.get_or_compile(filter).map_err(|error| CreateError::Invalid(format!("{error:#}")))
    }

    fn build_shim_config(
        &self,
        spec: &ContainerSpec,
        request: &CreateRequest,
        runtime: &Runtime,
        settings: ShimSettings,
    ) -> ShimConfig {
        let cgroup_path = PathBuf::from(spec.cgroup_path());
        ShimConfig {
            id: spec.id.clone(),
            runtime: match runtime {
                Runtime::Embedded => None,
                Runtime::Program(path) => Some(path.clone()),
            },
            oci_root: self.oci_root(),
            log: LogConfig { dir: self.log_dir(&spec.id), options: request.log.clone() },
            oom_file: cgroup::oom_file(&self.config.host, &cgroup_path),
            cgroup_path,
            // On a host without cgroups, the root file system identifies the container's processes.
            process_root: (self.config.host.cgroup_mode == CgroupMode::None).then(|| spec.rootfs.clone()),
            tty: spec.tty,
            capabilities: settings.capabilities,
            stdin_open: spec.stdin_open,
            awaits_client: spec.awaits_client,
            init: spec.init,
            device_cgroup: settings.device_cgroup,
            has_user_namespace: spec.users.is_some(),
            has_new_network: spec.network == Network::Isolated,
            netns: settings.netns,
            network_sysctls: settings.network_sysctls,
            propagations: settings.propagations,
            cgroup_binds: settings.cgroup_binds,
            limit_files: settings.limit_files,
            command_in: None,
            restore: None,
            mount_view: None,
            lease: spec.lease.clone(),
        }
    }

    /// Starts the shim for the bundle `dir`, and waits until the container runs. The shim inherits `listener`
    /// as its stdin.
    fn start_shim(
        &self,
        dir: &Path,
        listener: UnixListener,
        timeout: Duration,
    ) -> Result<Started, CreateError> {
        let shim = &self.config.shim;
        let mut child = self
            .shim
            .create_command()
            .arg("run")
            .arg(dir)
            .stdin(OwnedFd::from(listener))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(create_error(format!("cannot start {}", shim.display())))?;
        let read = child.stdout.take().map_or(Ok(Vec::new()), |stdout| read_first_line(stdout, timeout));
        if read.is_err() {
            // The shim itself may hang, and `wait` would then never return.
            let _ = child.kill();
        }
        // The child forks the actual shim and then exits, so this wait is short.
        child.wait().map_err(create_error("cannot wait for the shim".to_owned()))?;
        let line = read.map_err(create_error("cannot read the shim's reply".to_owned()))?;
        match serde_json::from_slice(&line) {
            Ok(Reply::Running(record)) => Ok(record.into()),
            Ok(Reply::Error { error }) => Err(match CommandError::find(&error) {
                Some(error) => CreateError::Command(error),
                None if reports_full_disk(&error) => CreateError::DiskFull(error),
                None => CreateError::Runtime(error),
            }),
            Ok(Reply::Exited(_) | Reply::Done) | Err(_) => {
                Err(CreateError::Runtime("the shim exited before the container started".to_owned()))
            }
        }
    }
}

/// Reads the first line that a shim writes. The line is incomplete if the shim exits before its end.
fn read_first_line(mut from: ChildStdout, timeout: Duration) -> io::Result<Vec<u8>> {
    let deadline = Instant::now() + timeout;
    let mut line = Vec::new();
    let mut buffer = [0; 1024];
    while !line.ends_with(b"\n") && line.len() < MAX_REPLY {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let poll_timeout = PollTimeout::try_from(remaining).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(from.as_fd(), PollFlags::POLLIN)], poll_timeout) {
            Ok(0) => {
                let message = format!("the container was not created within {} s", timeout.as_secs());
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
            Ok(_) => {}
            Err(nix::Error::EINTR) => continue,
            Err(error) => return Err(error.into()),
        }
        match from.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => line.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(line)
}

/// Resolves the user and groups in the container's own files, and sets `HOME`.
fn resolve_user_and_groups(spec: &ContainerSpec) -> Result<ContainerSpec, SpecError> {
    let mut spec = spec.clone();
    let user = match &spec.user {
        User::Name(name) => resolve_user(&spec.rootfs, name)?,
        // The ids are known already. This call only finds the home directory.
        User::Ids { uid, .. } => resolve_user(&spec.rootfs, &uid.to_string())?,
    };
    ensure_home(&mut spec.env, || user.home.clone());
    if let User::Name(_) = spec.user {
        spec.user = User::Ids { uid: user.uid, gid: user.gid, additional_gids: user.additional_gids };
    }
    if let User::Ids { additional_gids, .. } = &mut spec.user {
        for group in std::mem::take(&mut spec.group_add) {
            let gid = resolve_group(&spec.rootfs, "group_add", &group)?;
            if !additional_gids.contains(&gid) {
                additional_gids.push(gid);
            }
        }
    }
    Ok(spec)
}

fn create_error(action: String) -> impl FnOnce(io::Error) -> CreateError {
    move |source| CreateError::Io { action, source }
}
