//! Settings that Wharf does not support. They are rejected if the container would behave differently without
//! them.

use wharf_cluster::model::{MASKED_PATHS, READONLY_PATHS};

use crate::{containers::request::HostConfig, error::ApiError};

/// End of further paths that Docker masks, one for each CPU.
const THERMAL_THROTTLE: &str = "/thermal_throttle";

/// Rejects settings that are not supported, and returns warnings about settings without effect.
pub(super) fn check(host: &HostConfig) -> Result<Vec<String>, ApiError> {
    // Tools send the default paths when they create a container again. Two empty lists unmask all paths (see
    // `isolation.rs`).
    let is_set = |list: &Option<Vec<String>>| {
        let mut paths = list.iter().flatten();
        paths.any(|path| {
            let is_default = |default: &&str| path == *default;
            !MASKED_PATHS.iter().chain(&READONLY_PATHS).any(is_default) && !path.ends_with(THERMAL_THROTTLE)
        })
    };
    let rejected = [
        ("CpusetMems", !host.cpuset_mems.is_empty()),
        ("StorageOpt", !host.storage_opt.is_empty()),
        ("Cgroup", !host.cgroup.is_empty()),
        ("MaskedPaths", is_set(&host.masked_paths)),
        ("ReadonlyPaths", is_set(&host.readonly_paths)),
    ];
    if let Some((name, _)) = rejected.iter().find(|(_, is_rejected)| *is_rejected) {
        return Err(ApiError::invalid(format!("HostConfig.{name} is not supported by Wharf")));
    }
    let is_empty = |list: &Option<Vec<String>>| list.as_ref().is_some_and(Vec::is_empty);
    // A privileged container has no such paths anyway.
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
