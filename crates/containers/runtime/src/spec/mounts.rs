//! Mounts of a container: Docker's default mounts, and the mounts of the spec, which replace default mounts
//! with the same target.

use std::path::{Component, Path, PathBuf};

use libcontainer::oci_spec::runtime::Mount as OciMount;
use wharf_model::keywords::Keyword;

use super::device_edits;
use super::error::SpecError;
use super::{ContainerSpec, IpcMode, Mount, MountKind, Network, Submounts};
use crate::host::{CgroupMode, HostFacts};
use crate::layout::CGROUP_TARGET;

/// Default size of `/dev/shm` in bytes, as in Docker.
const DEFAULT_SHM_SIZE: u64 = 64 * 1024 * 1024;

/// Path of the init program in containers that use it.
pub(crate) const INIT_TARGET: &str = "/dev/init";

/// Returns all mounts of a container. `init` is the path of the init program on the host, for specs that use
/// it.
pub(crate) fn build_oci_mounts(
    spec: &ContainerSpec,
    host: &HostFacts,
    init: Option<&Path>,
) -> Result<Vec<OciMount>, SpecError> {
    let mut mounts = build_default_mounts(spec, host);
    let mut custom: Vec<OciMount> = Vec::new();
    let files = [
        ("/etc/hosts", &spec.hosts_file),
        ("/etc/resolv.conf", &spec.resolv_conf_file),
        ("/etc/hostname", &spec.hostname_file),
    ];
    let options: &[&str] = if spec.read_only { &["rbind", "rprivate", "ro"] } else { &["rbind", "rprivate"] };
    for (target, source) in files {
        if let Some(source) = source {
            custom.push(new_bind_mount(source, target, options));
        }
    }
    if spec.init
        && let Some(init) = init
    {
        custom.push(new_bind_mount(init, INIT_TARGET, &["bind", "ro", "nosuid", "nodev"]));
    }
    for mount in &spec.mounts {
        let converted = convert_mount(mount, host)?;
        // The last mount with a target replaces the earlier ones.
        custom.retain(|m| m.destination() != converted.destination());
        custom.push(converted);
    }
    for mount in &spec.device_mounts {
        let converted = device_edits::convert_mount(mount)?;
        custom.retain(|m| m.destination() != converted.destination());
        custom.push(converted);
    }
    // A custom mount replaces the default mount with the same target.
    mounts.retain(|default| !custom.iter().any(|mount| mount.destination() == default.destination()));
    // A mount must come after the one that contains its target. Mounts at the same depth keep their order.
    custom.sort_by_key(|m| m.destination().components().count());
    mounts.extend(custom);
    Ok(mounts)
}

fn build_default_mounts(spec: &ContainerSpec, host: &HostFacts) -> Vec<OciMount> {
    // Only privileged containers may change kernel settings in `/sys`.
    let sys_access = if spec.privileged { "rw" } else { "ro" };
    // Only the owner of a pid namespace can mount a procfs for it. An agent in a user namespace does not own
    // the host's pid namespace, so it binds the existing `/proc`.
    let proc = if spec.host_pid && host.user_namespace.is_some() {
        new_bind_mount(Path::new("/proc"), "/proc", &["rbind", "rprivate", "nosuid", "noexec", "nodev"])
    } else {
        new_mount("proc", "/proc", &["nosuid", "noexec", "nodev"])
    };
    let mut mounts = vec![
        proc,
        new_mount("tmpfs", "/dev", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        new_mount(
            "devpts",
            "/dev/pts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
    ];
    mounts.push(if needs_host_sysfs(spec, host) {
        new_bind_mount(Path::new("/sys"), "/sys", &["rbind", "rprivate", "nosuid", "noexec", "nodev", "ro"])
    } else {
        new_mount("sysfs", "/sys", &["nosuid", "noexec", "nodev", sys_access])
    });
    if host.cgroup_mode != CgroupMode::None {
        mounts.push(new_mount("cgroup", CGROUP_TARGET, &[sys_access, "nosuid", "noexec", "nodev"]));
    }
    mounts.extend(build_ipc_mounts(spec));
    mounts
}

/// Returns `true` if the container must get a bind mount of the host's `/sys` instead of a new sysfs. A sysfs
/// shows the interfaces of a network namespace, so only the user namespace that owns that network namespace
/// may mount one.
fn needs_host_sysfs(spec: &ContainerSpec, host: &HostFacts) -> bool {
    let has_own_user_namespace = spec.users.is_some();
    match spec.network {
        // The container's user namespace owns the new network namespace.
        Network::Isolated => false,
        // The network namespace exists already, so a new user namespace cannot own it.
        Network::Path(_) => has_own_user_namespace,
        // The same, and the agent itself may be in a user namespace that does not own the host's network.
        Network::Host => {
            has_own_user_namespace || host.user_namespace.is_some_and(|namespace| !namespace.owns_network)
        }
    }
}

/// Returns the mounts `/dev/mqueue` and `/dev/shm`, as far as the container's IPC mode has them.
fn build_ipc_mounts(spec: &ContainerSpec) -> Vec<OciMount> {
    let mut mounts = Vec::new();
    let shm_size = format!("size={}", spec.shm_size.unwrap_or(DEFAULT_SHM_SIZE));
    let host_bind_options = ["rbind", "rprivate", "nosuid", "noexec", "nodev"];
    match spec.ipc {
        IpcMode::Private | IpcMode::None => {
            mounts.push(new_mount("mqueue", "/dev/mqueue", &["nosuid", "noexec", "nodev"]));
        }
        IpcMode::Host if Path::new("/dev/mqueue").exists() => {
            mounts.push(new_bind_mount(Path::new("/dev/mqueue"), "/dev/mqueue", &host_bind_options));
        }
        IpcMode::Host => {}
    }
    match spec.ipc {
        // A container that uses the IPC namespace of another container also uses its `/dev/shm`.
        IpcMode::Private => mounts.push(match &spec.shared_namespaces.shm {
            Some(shm) => new_bind_mount(shm, "/dev/shm", &host_bind_options),
            None => new_mount("tmpfs", "/dev/shm", &["nosuid", "noexec", "nodev", "mode=1777", &shm_size]),
        }),
        IpcMode::Host => mounts.push(new_bind_mount(Path::new("/dev/shm"), "/dev/shm", &host_bind_options)),
        IpcMode::None => {}
    }
    mounts
}

fn convert_mount(mount: &Mount, host: &HostFacts) -> Result<OciMount, SpecError> {
    let target = clean_target(&mount.target)?;
    let access = if mount.read_only { "ro" } else { "rw" };
    match &mount.kind {
        MountKind::Bind { source, propagation, submounts } => {
            if !source.is_absolute() {
                let reason = format!("the source {} must be an absolute path", source.display());
                return Err(SpecError::field("volumes", reason));
            }
            let kind = if *submounts == Submounts::Excluded { "bind" } else { "rbind" };
            let mut options = vec![kind, access, propagation.keyword()];
            // `rro` makes the mounts below read-only too. OCI runtimes that do not know it make only the
            // mount itself read-only.
            if mount.read_only && has_read_only_submounts(*submounts, host)? {
                options.push("rro");
            }
            Ok(new_bind_mount(source, target, &options))
        }
        MountKind::Tmpfs { size, mode, options } => {
            // Starts with the defaults. An option of the user replaces its counterpart, as `exec` replaces
            // `noexec`.
            let mut merged: Vec<String> = ["noexec", "nosuid", "nodev", access].map(str::to_owned).into();
            for option in options {
                if let Some(replaced) = find_replaced_default(option) {
                    merged.retain(|existing| existing != replaced);
                }
                merged.push(option.clone());
            }
            if let Some(size) = size {
                merged.push(format!("size={size}"));
            }
            if !merged.iter().any(|o| o.starts_with("mode=")) {
                merged.push(format!("mode={:o}", mode.unwrap_or(0o1777)));
            }
            let merged: Vec<&str> = merged.iter().map(String::as_str).collect();
            Ok(new_mount("tmpfs", target, &merged))
        }
    }
}

/// Returns whether mounts below a read-only mount have to be read-only, too.
fn has_read_only_submounts(submounts: Submounts, host: &HostFacts) -> Result<bool, SpecError> {
    // The first version with the system call `mount_setattr`.
    let is_supported = host.kernel >= (5, 12);
    match submounts {
        Submounts::Included => Ok(is_supported),
        Submounts::Excluded | Submounts::Writable => Ok(false),
        Submounts::ReadOnly if is_supported => Ok(true),
        Submounts::ReadOnly => {
            let reason = "the kernel cannot make file systems below a mount read-only: upgrade the node to Linux 5.12, \
                          or remove `recursive: readonly`";
            Err(SpecError::field("volumes", reason))
        }
    }
}

/// Returns the default option that is replaced by the given one.
fn find_replaced_default(option: &str) -> Option<&'static str> {
    match option {
        "exec" | "noexec" => Some("noexec"),
        "suid" | "nosuid" => Some("nosuid"),
        "dev" | "nodev" => Some("nodev"),
        "ro" => Some("rw"),
        "rw" => Some("ro"),
        _ => None,
    }
}

/// Returns the target without `.`. Fails if the target is relative, contains `..` or is the root.
pub(super) fn clean_target(target: &Path) -> Result<PathBuf, SpecError> {
    let target_error =
        |reason: &str| SpecError::field("volumes", format!("the target {} {reason}", target.display()));
    if !target.is_absolute() {
        return Err(target_error("must be an absolute path"));
    }
    let mut clean = PathBuf::from("/");
    for component in target.components() {
        match component {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => return Err(target_error("must not contain ..")),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    if clean == Path::new("/") { Err(target_error("cannot be the root of the container")) } else { Ok(clean) }
}

fn new_bind_mount(source: &Path, target: impl Into<PathBuf>, options: &[&str]) -> OciMount {
    let mut mount = new_mount("bind", target, options);
    mount.set_source(Some(source.to_owned()));
    mount
}

/// Returns a mount of a new file system, whose source is by convention the name of its type.
pub(crate) fn new_mount(kind: &str, target: impl Into<PathBuf>, options: &[&str]) -> OciMount {
    let mut mount = OciMount::default();
    mount.set_destination(target.into());
    mount.set_typ(Some(kind.to_owned()));
    mount.set_source(Some(PathBuf::from(kind)));
    mount.set_options(Some(options.iter().map(|o| (*o).to_owned()).collect()));
    mount
}
