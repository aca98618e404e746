//! Converts the settings of `docker run` for namespaces, privileges and devices.

use std::collections::BTreeSet;

use wharf_proto::v1;

use super::References;
use crate::{
    containers::{
        container::Container,
        request::{DeviceRequest, HostConfig},
    },
    error::ApiError,
};

/// Prefix of a namespace mode that names another container.
const CONTAINER: &str = "container:";
/// CDI kind of a GPU that is requested by its id without naming a vendor. As in Docker, it is NVIDIA's.
const DEFAULT_GPU_KIND: &str = "nvidia.com/gpu";
/// Capabilities that select parts of a GPU's driver. They are ignored, because nodes provide the whole
/// driver.
const DRIVER_CAPABILITIES: [&str; 8] =
    ["compat32", "compute", "display", "graphics", "ngx", "nvidia", "utility", "video"];

/// Returns the name or id of the container whose namespace a mode selects.
pub(in crate::containers) fn parse_namespace_owner(mode: &str) -> Option<&str> {
    mode.strip_prefix(CONTAINER)
}

/// Returns the mode with which a spec joins the namespace of the container `owner`: `service:NAME`, because a
/// container of `docker run` is stored as a service.
///
/// Both containers have to be on the same node, so the owner's service is added to `beside`, the set of
/// services whose node the new container must share. Fails if the owner is a task of an ordinary service.
pub(super) fn share_namespace(owner: &Container, beside: &mut BTreeSet<String>) -> Result<String, ApiError> {
    let name = owner.run_name().ok_or_else(|| {
        ApiError::invalid(format!("{}: namespaces of a service's tasks cannot be shared", owner.name()))
    })?;
    beside.insert(owner.service.name.clone());
    Ok(format!("service:{name}"))
}

/// Sets the namespaces, privileges and devices of a container. `beside` is explained at [`share_namespace`].
pub(super) fn set_isolation(
    container: &mut v1::ContainerSpec,
    host: &HostConfig,
    references: &References<'_>,
    beside: &mut BTreeSet<String>,
) -> Result<(), ApiError> {
    let mut isolation = v1::Isolation {
        privileged: host.privileged,
        // Programs such as sudo gain privileges unless the request forbids it.
        no_new_privileges: Some(false),
        ..v1::Isolation::default()
    };
    set_security(&mut isolation, host)?;
    match host.ipc_mode.as_str() {
        // Every private namespace can be shared with other containers.
        "" | "private" | "shareable" => {}
        mode @ ("host" | "none") => mode.clone_into(&mut isolation.ipc),
        mode => match parse_namespace_owner(mode) {
            Some(owner) => isolation.ipc = share_namespace(references.container(owner)?, beside)?,
            None => return Err(ApiError::invalid(format!("Invalid IPC mode: {mode}"))),
        },
    }
    match host.pid_mode.as_str() {
        "" | "private" => {}
        "host" => isolation.host_pid = true,
        mode => match parse_namespace_owner(mode) {
            Some(owner) => isolation.pid = share_namespace(references.container(owner)?, beside)?,
            None => return Err(invalid_mode("PidMode", mode)),
        },
    }
    isolation.host_uts = is_host_mode("UTSMode", &host.uts_mode)?;
    isolation.host_users = is_host_mode("UsernsMode", &host.userns_mode)?;
    match host.cgroupns_mode.as_str() {
        mode @ ("" | "private" | "host") => mode.clone_into(&mut isolation.cgroup),
        mode => return Err(invalid_mode("CgroupnsMode", mode)),
    }
    container.isolation = Some(isolation);
    container.devices = Some(convert_devices(host)?);
    Ok(())
}

/// Returns whether a mode selects the namespace of the node.
fn is_host_mode(field: &str, mode: &str) -> Result<bool, ApiError> {
    match mode {
        "" | "private" => Ok(false),
        "host" => Ok(true),
        mode => Err(invalid_mode(field, mode)),
    }
}

fn invalid_mode(field: &str, mode: &str) -> ApiError {
    ApiError::invalid(format!("{field}: invalid mode {mode:?}"))
}

/// Applies the values of `--security-opt`, such as `seccomp=unconfined`.
fn set_security(isolation: &mut v1::Isolation, host: &HostConfig) -> Result<(), ApiError> {
    for option in host.security_opt.iter().flatten() {
        let (name, value) = option.split_once(['=', ':']).unwrap_or((option.as_str(), ""));
        let invalid = || ApiError::invalid(format!("invalid --security-opt: {option:?}"));
        match (name, value) {
            ("no-new-privileges", "" | "true") => isolation.no_new_privileges = Some(true),
            ("no-new-privileges", "false") => isolation.no_new_privileges = Some(false),
            // `Seccomp` without a profile turns the filter off. No `Seccomp` at all selects the default
            // profile.
            ("seccomp", "unconfined") => isolation.seccomp = Some(v1::Seccomp { profile: None }),
            ("seccomp", "builtin") => isolation.seccomp = None,
            // Clients send the content of the file.
            ("seccomp", profile) if profile.starts_with('{') => {
                isolation.seccomp = Some(v1::Seccomp { profile: Some(profile.to_owned()) });
            }
            ("systempaths", "unconfined") => isolation.unmasked = true,
            ("apparmor", profile) => profile.clone_into(&mut isolation.apparmor),
            // Containers have no SELinux labels, so there is nothing to disable.
            ("label", _) => {}
            _ => return Err(invalid()),
        }
    }
    // `docker run --security-opt systempaths=unconfined` sends two empty lists instead of the option. The
    // module `unsupported` rejects lists with other paths than the default ones.
    if let (Some(masked), Some(read_only)) = (&host.masked_paths, &host.readonly_paths) {
        isolation.unmasked |= masked.is_empty() && read_only.is_empty();
    }
    Ok(())
}

fn convert_devices(host: &HostConfig) -> Result<v1::Devices, ApiError> {
    let or_default =
        |text: &String, default: &str| if text.is_empty() { default.to_owned() } else { text.clone() };
    let nodes = host.devices.iter().flatten().map(|device| v1::DeviceNode {
        source: device.path_on_host.clone(),
        target: or_default(&device.path_in_container, &device.path_on_host),
        permissions: or_default(&device.cgroup_permissions, "rwm"),
    });
    let requests = host.device_requests.iter().flatten().map(convert_device_request);
    Ok(v1::Devices {
        nodes: nodes.collect(),
        rules: host.device_cgroup_rules.clone().unwrap_or_default(),
        requests: requests.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect(),
    })
}

/// Returns the kind of devices that a request asks for. The result is one of:
///
/// * a kind of the Container Device Interface (CDI), such as `nvidia.com/gpu`
/// * a class without a vendor, such as `gpu`, which stands for the devices of all vendors
/// * an empty string for the driver `cdi`, whose requests have complete device names
fn find_device_kind(request: &DeviceRequest) -> Result<&str, ApiError> {
    let mut capabilities = request.capabilities.iter().flatten().flatten().map(String::as_str);
    match request.driver.as_str() {
        "nvidia" => Ok(DEFAULT_GPU_KIND),
        "amd" | "amdgpu" => Ok("amd.com/gpu"),
        "intel" => Ok("intel.com/gpu"),
        "cdi" => Ok(""),
        // Without a driver, a capability names the class.
        "" => Ok(capabilities.find(|name| !DRIVER_CAPABILITIES.contains(name)).unwrap_or("gpu")),
        kind if kind.contains('/') => Ok(kind),
        driver => Err(ApiError::invalid(format!(
            "could not select device driver {driver:?}: use nvidia, amd, intel or cdi"
        ))),
    }
}

/// Converts a request for devices such as GPUs. A request with ids gives one request per device, by its CDI
/// name: the id `0` is `nvidia.com/gpu=0`. A request without ids gives one request for a number of devices of
/// a kind.
fn convert_device_request(request: &DeviceRequest) -> Result<Vec<v1::DeviceRequest>, ApiError> {
    let kind = find_device_kind(request)?;
    let ids = request.device_ids.as_deref().unwrap_or_default();
    if !ids.is_empty() {
        let kind_with_vendor = if kind.contains('/') { kind } else { DEFAULT_GPU_KIND };
        let request_by_name = |id: &String| {
            // An id with `=` is a complete CDI name already.
            let name = if id.contains('=') { id.clone() } else { format!("{kind_with_vendor}={id}") };
            v1::DeviceRequest { name, ..v1::DeviceRequest::default() }
        };
        return Ok(ids.iter().map(request_by_name).collect());
    }
    if kind.is_empty() {
        return Err(ApiError::invalid(
            "DeviceRequests: the driver cdi needs names of devices: vendor.com/class=name",
        ));
    }
    // A negative number means all devices, which is `None` in the spec.
    let count = u32::try_from(request.count).ok();
    Ok(vec![v1::DeviceRequest { kind: kind.to_owned(), count, ..v1::DeviceRequest::default() }])
}
