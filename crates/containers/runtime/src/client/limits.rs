//! Lists the cgroup files that the shim writes itself when it creates a container with the embedded OCI
//! runtime, libcontainer.
//!
//! Usually these are only the limits that libcontainer ignores. On a cgroup v1 host without a devices
//! controller, libcontainer sets no limits at all, so the shim writes all of them.

use std::path::{Path, PathBuf};

use libcontainer::oci_spec::runtime::{LinuxMemory, LinuxResources};

use super::cgroup::cgroup_dir;
use crate::host::{CgroupMount, HostFacts};

/// Returns the cgroup v1 files of all limits and their content, in the order in which they must be written.
pub(crate) fn list_all_limits(
    resources: &LinuxResources,
    host: &HostFacts,
    cgroup_path: &Path,
) -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
    let mut set = |controller: &str, name: &str, value: Option<String>| {
        if let (Some(mount), Some(value)) = (host.controller_mount(controller), value) {
            files.push((cgroup_dir(mount, cgroup_path).join(name), value));
        }
    };
    if let Some(memory) = resources.memory() {
        // The limit for memory must be set first, as the one for memory and swap must not be lower.
        set("memory", "memory.limit_in_bytes", memory.limit().map(|v| v.to_string()));
        set("memory", "memory.memsw.limit_in_bytes", memory.swap().map(|v| v.to_string()));
        set("memory", "memory.soft_limit_in_bytes", memory.reservation().map(|v| v.to_string()));
        set("memory", "memory.swappiness", memory.swappiness().map(|v| v.to_string()));
    }
    if let Some(cpu) = resources.cpu() {
        set("cpu", "cpu.shares", cpu.shares().map(|v| v.to_string()));
        set("cpu", "cpu.cfs_period_us", cpu.period().map(|v| v.to_string()));
        set("cpu", "cpu.cfs_quota_us", cpu.quota().map(|v| v.to_string()));
        set("cpu", "cpu.rt_period_us", cpu.realtime_period().map(|v| v.to_string()));
        set("cpu", "cpu.rt_runtime_us", cpu.realtime_runtime().map(|v| v.to_string()));
        set("cpuset", "cpuset.cpus", cpu.cpus().clone());
    }
    if let Some(block_io) = resources.block_io() {
        let weight =
            |mount: &CgroupMount| if has_cfq_weights(mount) { "blkio.weight" } else { "blkio.bfq.weight" };
        // Without this controller, `set` adds no file, so the name does not matter.
        let name = host.controller_mount("blkio").map_or("", weight);
        set("blkio", name, block_io.weight().map(|v| v.to_string()));
        for (name, rates) in [
            ("blkio.throttle.read_bps_device", block_io.throttle_read_bps_device()),
            ("blkio.throttle.write_bps_device", block_io.throttle_write_bps_device()),
            ("blkio.throttle.read_iops_device", block_io.throttle_read_iops_device()),
            ("blkio.throttle.write_iops_device", block_io.throttle_write_iops_device()),
        ] {
            for rate in rates.iter().flatten() {
                set("blkio", name, Some(format!("{}:{} {}", rate.major(), rate.minor(), rate.rate())));
            }
        }
    }
    set("pids", "pids.max", resources.pids().as_ref().map(|p| p.limit().to_string()));
    files.extend(list_ignored_limits(resources, host, cgroup_path));
    files
}

/// Returns the cgroup files and their content for the limits that libcontainer ignores: disabling the OOM
/// killer, and the I/O weights of single devices.
pub(crate) fn list_ignored_limits(
    resources: &LinuxResources,
    host: &HostFacts,
    cgroup_path: &Path,
) -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
    let disabled = resources.memory().as_ref().and_then(LinuxMemory::disable_oom_killer);
    if let (Some(true), Some(mount)) = (disabled, host.controller_mount("memory")) {
        files.push((cgroup_dir(mount, cgroup_path).join("memory.oom_control"), "1".to_owned()));
    }
    let weights = resources.block_io().as_ref().and_then(|io| io.weight_device().clone()).unwrap_or_default();
    let mount = host.controller_mount("blkio").or_else(|| host.controller_mount("io"));
    if let Some(mount) = mount {
        let name = match (mount.v2, has_cfq_weights(mount)) {
            (true, _) => "io.bfq.weight",
            (false, true) => "blkio.weight_device",
            (false, false) => "blkio.bfq.weight_device",
        };
        let file = cgroup_dir(mount, cgroup_path).join(name);
        files.extend(weights.iter().map(|device| {
            let value =
                format!("{}:{} {}", device.major(), device.minor(), device.weight().unwrap_or_default());
            (file.clone(), value)
        }));
    }
    files
}

/// Returns `true` if the kernel has the weights of the CFQ scheduler instead of BFQ's.
fn has_cfq_weights(mount: &CgroupMount) -> bool {
    mount.path.join("blkio.weight").exists()
}
