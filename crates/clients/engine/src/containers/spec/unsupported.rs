//! Checks for settings of `docker run` that Wharf does not support. A setting is rejected if the container
//! would behave differently without it. The others only cause a warning.

use wharf_model::{MASKED_PATHS, READONLY_PATHS};

use crate::{containers::request::HostConfig, error::ApiError};

/// Suffix of further paths that Docker masks by default, one for each CPU.
const THERMAL_THROTTLE: &str = "/thermal_throttle";

/// Rejects settings that are not supported, and returns warnings about settings without effect.
pub(super) fn check(host: &HostConfig) -> Result<Vec<String>, ApiError> {
    let rejected = [
        ("CpusetMems", !host.cpuset_mems.is_empty()),
        ("StorageOpt", !host.storage_opt.is_empty()),
        ("Cgroup", !host.cgroup.is_empty()),
        ("MaskedPaths", has_custom_path(host.masked_paths.as_deref())),
        ("ReadonlyPaths", has_custom_path(host.readonly_paths.as_deref())),
    ];
    if let Some((name, _)) = rejected.iter().find(|(_, is_rejected)| *is_rejected) {
        return Err(ApiError::invalid(format!("HostConfig.{name} is not supported by Wharf")));
    }
    let is_empty = |list: &Option<Vec<String>>| list.as_ref().is_some_and(Vec::is_empty);
    // Two empty lists unmask all paths (see `isolation.rs`), but Wharf cannot unmask only one of the two
    // kinds. A privileged container has no masked or read-only paths anyway.
    if !host.privileged && is_empty(&host.masked_paths) != is_empty(&host.readonly_paths) {
        return Err(ApiError::invalid(
            "HostConfig: MaskedPaths and ReadonlyPaths can only be empty together, \
             as with --security-opt systempaths=unconfined",
        ));
    }
    let ignored = [
        ("CgroupParent", !host.cgroup_parent.is_empty()),
        ("MemoryReservation", host.memory_reservation != 0),
        ("KernelMemory", host.kernel_memory != 0),
        ("KernelMemoryTCP", host.kernel_memory_tcp != 0),
        ("CpuCount", host.cpu_count != 0),
        ("CpuPercent", host.cpu_percent != 0),
        ("IOMaximumIOps", host.io_maximum_iops != 0),
        ("IOMaximumBandwidth", host.io_maximum_bandwidth != 0),
    ];
    let ignored = ignored.into_iter().filter(|(_, is_ignored)| *is_ignored);
    Ok(ignored.map(|(name, _)| format!("HostConfig.{name} has no effect in Wharf")).collect())
}

/// Returns whether a list of masked or read-only paths has a path that is not among Docker's defaults. The
/// defaults must be accepted, because tools send them when they recreate a container from `docker inspect`.
fn has_custom_path(paths: Option<&[String]>) -> bool {
    let is_default = |path: &str| {
        MASKED_PATHS.contains(&path) || READONLY_PATHS.contains(&path) || path.ends_with(THERMAL_THROTTLE)
    };
    paths.unwrap_or_default().iter().any(|path| !is_default(path))
}
