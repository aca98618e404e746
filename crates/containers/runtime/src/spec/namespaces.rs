//! Chooses the Linux namespaces of a container. Each is new, or shared with the host or with another
//! container.

use std::path::PathBuf;

use libcontainer::oci_spec::runtime::{LinuxNamespace, LinuxNamespaceType};
use serde::{Deserialize, Serialize};

use super::{CgroupNamespace, ContainerSpec, IpcMode, Network};
use crate::host::{CgroupMode, HostFacts};

/// Namespaces of another container that this container uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedNamespaces {
    /// IPC namespace, for shared memory, semaphores and message queues.
    pub ipc: Option<PathBuf>,
    /// `/dev/shm` of the other container, as a path on the host.
    pub shm: Option<PathBuf>,
    /// Pid namespace.
    pub pid: Option<PathBuf>,
    /// UTS namespace. The container then must have no host name or domain name of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uts: Option<PathBuf>,
    /// User namespace. [`ContainerSpec::users`] must be its range of ids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<PathBuf>,
}

/// Returns the namespaces that the container does not share with the host.
pub(crate) fn choose_oci_namespaces(spec: &ContainerSpec, host: &HostFacts) -> Vec<LinuxNamespace> {
    let new = |kind: LinuxNamespaceType| {
        let mut namespace = LinuxNamespace::default();
        namespace.set_typ(kind);
        namespace
    };
    let mut list = vec![new(LinuxNamespaceType::Mount)];
    // With a path, the container joins that existing namespace. Without one, it gets a new namespace.
    let new_or_joined = |kind: LinuxNamespaceType, path: &Option<PathBuf>| {
        let mut namespace = new(kind);
        namespace.set_path(path.clone());
        namespace
    };
    if spec.users.is_some() {
        list.push(new_or_joined(LinuxNamespaceType::User, &spec.shared_namespaces.user));
    }
    if !spec.host_pid {
        list.push(new_or_joined(LinuxNamespaceType::Pid, &spec.shared_namespaces.pid));
    }
    if spec.ipc != IpcMode::Host {
        list.push(new_or_joined(LinuxNamespaceType::Ipc, &spec.shared_namespaces.ipc));
    }
    if !spec.host_uts {
        list.push(new_or_joined(LinuxNamespaceType::Uts, &spec.shared_namespaces.uts));
    }
    match &spec.network {
        Network::Host => {}
        Network::Isolated => list.push(new(LinuxNamespaceType::Network)),
        Network::Path(path) => {
            list.push(new_or_joined(LinuxNamespaceType::Network, &Some(path.clone())));
        }
    }
    // With cgroup v1, a container gets no namespace by default, because bind mounts restrict its view to its
    // own cgroups.
    let has_cgroup_namespace = match spec.cgroup_namespace {
        CgroupNamespace::Private => true,
        CgroupNamespace::Host => false,
        CgroupNamespace::Default => host.cgroup_mode == CgroupMode::V2,
    };
    if has_cgroup_namespace {
        list.push(new(LinuxNamespaceType::Cgroup));
    }
    list
}
