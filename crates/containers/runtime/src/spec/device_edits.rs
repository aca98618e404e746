//! Mounts and hooks that devices need, such as the libraries of a GPU's driver. They come from the container
//! edits in a device's specification for the Container Device Interface (CDI).

use std::path::PathBuf;

use libcontainer::oci_spec::runtime::{Hook, Hooks, Mount as OciMount};
use serde::{Deserialize, Serialize};

use super::error::SpecError;
use super::mounts::{clean_target, new_mount};

/// Mount that a device needs, in the terms of the OCI runtime spec.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceMount {
    /// Path on the host.
    pub source: PathBuf,
    /// Path in the container.
    pub target: PathBuf,
    /// Filesystem type; empty for a bind mount.
    pub kind: String,
    /// Options as for `mount -o`.
    pub options: Vec<String>,
}

/// Program of the host that a device needs at some point of a container's lifecycle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceHook {
    /// Name of the point in the OCI runtime spec, such as `createContainer`. The agent accepts no other
    /// names.
    pub point: String,
    /// Path of the program.
    pub path: PathBuf,
    /// Arguments; the first one is the program's name.
    pub args: Vec<String>,
    /// Environment as `KEY=value`.
    pub env: Vec<String>,
    /// Timeout in seconds.
    pub timeout: Option<i64>,
}

/// Converts a device's mount. It is a bind mount if its options say so, or if it has no filesystem type.
pub(super) fn convert_mount(mount: &DeviceMount) -> Result<OciMount, SpecError> {
    let is_bind = |option: &String| option == "bind" || option == "rbind";
    let mut options = mount.options.clone();
    if mount.kind.is_empty() && !options.iter().any(is_bind) {
        options.push("rbind".to_owned());
    }
    let kind = if options.iter().any(is_bind) { "bind" } else { &mount.kind };
    let mut converted = new_mount(kind, clean_target(&mount.target)?, &[]);
    converted.set_source(Some(mount.source.clone())).set_options(Some(options));
    Ok(converted)
}

pub(super) fn convert_hooks(device_hooks: &[DeviceHook]) -> Result<Option<Hooks>, SpecError> {
    if device_hooks.is_empty() {
        return Ok(None);
    }
    let select = |point: &str| {
        let selected: Vec<Hook> =
            device_hooks.iter().filter(|hook| hook.point == point).map(convert_hook).collect();
        (!selected.is_empty()).then_some(selected)
    };
    let mut hooks = Hooks::default();
    hooks.set_prestart(select("prestart"));
    hooks.set_create_runtime(select("createRuntime"));
    hooks.set_create_container(select("createContainer"));
    hooks.set_start_container(select("startContainer"));
    hooks.set_poststart(select("poststart"));
    hooks.set_poststop(select("poststop"));
    Ok(Some(hooks))
}

fn convert_hook(device_hook: &DeviceHook) -> Hook {
    let mut hook = Hook::default();
    let non_empty = |texts: &Vec<String>| (!texts.is_empty()).then(|| texts.clone());
    hook.set_path(device_hook.path.clone())
        .set_args(non_empty(&device_hook.args))
        .set_env(non_empty(&device_hook.env))
        .set_timeout(device_hook.timeout);
    hook
}
