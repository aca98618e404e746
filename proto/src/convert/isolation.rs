//! Conversion of a container's isolation from its node (namespaces, privileges and the system call filter),
//! devices and terminal.

use super::keywords::parse_keyword;
use super::{Invalid, device};
use crate::{
    limits::{self, reject_if},
    v1,
};
use wharf_model::{APPARMOR_DEFAULT, DeviceNode, Devices, Isolation, Seccomp, Terminal, keywords::Keyword};

impl TryFrom<v1::Isolation> for Isolation {
    type Error = Invalid;

    fn try_from(message: v1::Isolation) -> Result<Self, Invalid> {
        // Without a `Seccomp` message, Docker's filter applies. A message without a profile means no filter.
        let seccomp = match message.seccomp {
            None => Seccomp::Default,
            Some(v1::Seccomp { profile: None }) => Seccomp::Unconfined,
            Some(v1::Seccomp { profile: Some(profile) }) => {
                limits::check_text("security_opt.seccomp", &profile)?;
                Seccomp::Profile(profile)
            }
        };
        Ok(Isolation {
            privileged: message.privileged,
            no_new_privileges: message.no_new_privileges,
            seccomp,
            apparmor: convert_apparmor_profile(message.apparmor)?,
            has_unmasked_paths: message.unmasked,
            ipc: parse_keyword("ipc", &message.ipc)?,
            host_pid: message.host_pid,
            host_uts: message.host_uts,
            host_users: message.host_users,
            cgroup: parse_keyword("cgroup", &message.cgroup)?,
        })
    }
}

/// Checks the name of an AppArmor profile. Returns `None` for the default profile, which Compose files and
/// Docker clients name `docker-default`.
fn convert_apparmor_profile(name: String) -> Result<Option<String>, Invalid> {
    let is_invalid = name.len() > 255 || name.contains(char::is_control);
    reject_if(is_invalid, "security_opt.apparmor", format_args!("is not the name of a profile"))?;
    let is_default = ["", "docker-default", APPARMOR_DEFAULT].contains(&name.as_str());
    Ok(if is_default { None } else { Some(name) })
}

impl From<&Isolation> for v1::Isolation {
    fn from(isolation: &Isolation) -> Self {
        v1::Isolation {
            privileged: isolation.privileged,
            no_new_privileges: isolation.no_new_privileges,
            seccomp: match &isolation.seccomp {
                Seccomp::Default => None,
                Seccomp::Unconfined => Some(v1::Seccomp { profile: None }),
                Seccomp::Profile(profile) => Some(v1::Seccomp { profile: Some(profile.clone()) }),
            },
            apparmor: isolation.apparmor.clone().unwrap_or_default(),
            unmasked: isolation.has_unmasked_paths,
            ipc: isolation.ipc.keyword().to_owned(),
            host_pid: isolation.host_pid,
            host_uts: isolation.host_uts,
            host_users: isolation.host_users,
            cgroup: isolation.cgroup.keyword().to_owned(),
            // `namespaces::add_service_references` sets this field.
            pid: String::new(),
        }
    }
}

impl TryFrom<v1::Devices> for Devices {
    type Error = Invalid;

    fn try_from(message: v1::Devices) -> Result<Self, Invalid> {
        limits::check_count("devices", message.nodes.len())?;
        limits::check_texts("device_cgroup_rules", message.rules.iter())?;
        let nodes = message.nodes.into_iter().map(convert_device_node).collect::<Result<_, _>>()?;
        limits::check_count("devices", message.requests.len())?;
        let requests =
            message.requests.into_iter().map(device::convert_device_request).collect::<Result<_, _>>()?;
        Ok(Devices { nodes, rules: message.rules, requests })
    }
}

fn convert_device_node(message: v1::DeviceNode) -> Result<DeviceNode, Invalid> {
    for path in [&message.source, &message.target] {
        limits::check_text("devices", path)?;
        reject_if(!path.starts_with('/'), "devices", format_args!("\"{path}\" is not an absolute path"))?;
    }
    let permissions = message.permissions;
    if permissions.is_empty() || permissions.len() > 3 || !permissions.chars().all(|c| "rwm".contains(c)) {
        let reason = format!("{permissions:?} are not valid permissions: use one or more of r, w and m");
        return Err(Invalid::new("devices", reason));
    }
    Ok(DeviceNode { source: message.source, target: message.target, permissions })
}

impl From<&Devices> for v1::Devices {
    fn from(devices: &Devices) -> Self {
        let node = |node: &DeviceNode| v1::DeviceNode {
            source: node.source.clone(),
            target: node.target.clone(),
            permissions: node.permissions.clone(),
        };
        v1::Devices {
            nodes: devices.nodes.iter().map(node).collect(),
            rules: devices.rules.clone(),
            requests: devices.requests.iter().map(v1::DeviceRequest::from).collect(),
        }
    }
}

impl From<v1::Terminal> for Terminal {
    fn from(message: v1::Terminal) -> Self {
        let clamp = |number| u16::try_from(number).unwrap_or(u16::MAX);
        Terminal {
            tty: message.tty,
            stdin_open: message.stdin_open,
            awaits_client: message.awaits_client,
            size: (clamp(message.rows), clamp(message.columns)),
        }
    }
}

impl From<&Terminal> for v1::Terminal {
    fn from(terminal: &Terminal) -> Self {
        v1::Terminal {
            tty: terminal.tty,
            stdin_open: terminal.stdin_open,
            awaits_client: terminal.awaits_client,
            rows: terminal.size.0.into(),
            columns: terminal.size.1.into(),
        }
    }
}
