//! Converts the settings that isolate a container from the node and from other containers, such as
//! namespaces, capabilities and devices.

use wharf_model as cluster;
use wharf_model::ContainerSpec;
use wharf_runtime::spec as runtime;

use super::SpecError;

/// Sets the container's isolation from the node and from other containers.
pub(super) fn set_isolation(container: &mut runtime::ContainerSpec, spec: &ContainerSpec) {
    let isolation = &spec.isolation;
    container.privileged = isolation.privileged;
    container.no_new_privileges = isolation.no_new_privileges.unwrap_or(false);
    container.seccomp = isolation.seccomp.clone();
    container.apparmor.clone_from(&isolation.apparmor);
    container.unmasked = isolation.has_unmasked_paths;
    container.ipc = isolation.ipc;
    container.host_pid = isolation.host_pid;
    container.host_uts = isolation.host_uts;
    container.cgroup_namespace = isolation.cgroup;
    let device = |node: &cluster::DeviceNode| runtime::Device {
        source: node.source.clone().into(),
        target: node.target.clone().into(),
        permissions: node.permissions.clone(),
        rights: runtime::DeviceRights::default(),
    };
    container.devices = spec.devices.nodes.iter().map(device).collect();
    container.device_rules.clone_from(&spec.devices.rules);
    container.cap_add.clone_from(&spec.cap_add);
    container.cap_drop.clone_from(&spec.cap_drop);
    container.group_add.clone_from(&spec.group_add);
    container.domainname.clone_from(&spec.domainname);
    container.tty = spec.terminal.tty;
    container.stdin_open = spec.terminal.stdin_open;
    container.awaits_client = spec.terminal.awaits_client;
    // In the spec, (0, 0) means that no size is given.
    container.terminal_size = Some(spec.terminal.size).filter(|size| *size != (0, 0));
}

/// Checks whether a container can have a user namespace.
///
/// # Errors
/// If the container is privileged, uses the node's network, or shares the PID or IPC namespace of the node or
/// of another container. It can share the network of another container, which the shim enters before the user
/// namespace.
pub fn check_user_namespace(spec: &ContainerSpec) -> Result<(), SpecError> {
    let isolation = &spec.isolation;
    let conflicts = [
        ("privileged", isolation.privileged),
        ("pid", isolation.host_pid || spec.shared_namespaces.pid.is_some()),
        ("ipc", isolation.ipc == cluster::IpcMode::Host || spec.shared_namespaces.ipc.is_some()),
        ("network_mode", spec.network_mode == cluster::NetworkMode::Host),
    ];
    match conflicts.iter().find(|(_, applies)| *applies) {
        Some((field, _)) => Err(SpecError::new(
            field,
            "not possible in the user namespace that this node creates for containers: add userns_mode: host to the service",
        )),
        None => Ok(()),
    }
}
