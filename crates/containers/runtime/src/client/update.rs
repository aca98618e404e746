//! Changes the limits of a running container by writing the files of its cgroup, as for `docker update`.

use std::io;
use std::path::{Path, PathBuf};

use super::cgroup::cgroup_dir;
use super::io_error;
use crate::api::RuntimeError;
use crate::host::HostFacts;
use crate::spec::{CPU_PERIOD, ContainerSpec, Resources, SpecError, build_oci_resources};

/// File of a cgroup with its new content.
#[derive(Debug, PartialEq, Eq)]
struct LimitFile {
    path: PathBuf,
    value: String,
    /// The value means "no limit". The file may then be missing, because nothing was limited before.
    is_default: bool,
}

/// Replaces the limits of a cgroup. Absent limits are removed.
pub(crate) fn update_limits(
    host: &HostFacts,
    cgroup_path: &Path,
    limits: &Resources,
) -> Result<(), RuntimeError> {
    let files = list_limit_files(host, cgroup_path, limits)
        .map_err(|error| RuntimeError::Runtime(error.to_string()))?;
    for file in files {
        match std::fs::write(&file.path, &file.value) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && file.is_default => {}
            written => written.map_err(|e| io_error("cannot write", &file.path, e))?,
        }
    }
    Ok(())
}

/// Returns the files to write, in order.
fn list_limit_files(
    host: &HostFacts,
    cgroup_path: &Path,
    limits: &Resources,
) -> Result<Vec<LimitFile>, SpecError> {
    // `build_oci_resources` takes a whole container spec, so the limits are put into a dummy spec.
    let mut spec = ContainerSpec::new("update", "/", Vec::new());
    spec.resources = limits.clone();
    let resources = build_oci_resources(&spec, host)?;
    let mut files = Vec::new();
    // Adds a controller's file, whose name is `v1` or `v2`, depending on the cgroup version. An empty name
    // means that the version has no such file. Without a `value`, the file gets `default`, which means "no
    // limit".
    let mut set = |controller: &str, v1: &str, v2: &str, value: Option<String>, default: &str| {
        let Some(mount) = host.controller_mount(controller) else { return };
        let name = if mount.v2 { v2 } else { v1 };
        if !name.is_empty() {
            let is_default = value.is_none();
            let path = cgroup_dir(mount, cgroup_path).join(name);
            files.push(LimitFile { path, value: value.unwrap_or_else(|| default.to_owned()), is_default });
        }
    };
    let is_v2 = |controller| host.controller_mount(controller).is_some_and(|mount| mount.v2);
    // Values that exist only in cgroup v2 are in the OCI spec's map `unified`, by file name.
    let v2_file = |name: &str| resources.unified().as_ref().and_then(|files| files.get(name).cloned());

    let memory = resources.memory().unwrap_or_default();
    let no_limit = if is_v2("memory") { "max" } else { "-1" };
    if host.swap_accounting {
        // With cgroup v1, the limit for memory must never exceed the one for memory and swap together. So the
        // latter is removed first, and set again below.
        set("memory", "memory.memsw.limit_in_bytes", "", /* value */ None, no_limit);
    }
    set("memory", "memory.limit_in_bytes", "memory.max", memory.limit().map(|v| v.to_string()), no_limit);
    if host.swap_accounting {
        let swap = v2_file("memory.swap.max").or_else(|| memory.swap().map(|v| v.to_string()));
        set("memory", "memory.memsw.limit_in_bytes", "memory.swap.max", swap, no_limit);
    }
    let reservation = memory.reservation().map(|v| v.to_string());
    let no_reservation = if is_v2("memory") { "0" } else { "-1" };
    set("memory", "memory.soft_limit_in_bytes", "memory.low", reservation, no_reservation);

    let cpu = resources.cpu().clone().unwrap_or_default();
    let period = cpu.period().unwrap_or(CPU_PERIOD);
    let quota = cpu.quota().filter(|quota| *quota > 0);
    let v1_period = cpu.period().map(|period| period.to_string());
    set("cpu", "cpu.cfs_period_us", "", v1_period, &CPU_PERIOD.to_string());
    set("cpu", "cpu.cfs_quota_us", "", quota.map(|quota| quota.to_string()), "-1");
    set("cpu", "", "cpu.max", quota.map(|quota| format!("{quota} {period}")), &format!("max {period}"));
    set("cpu", "cpu.shares", "", cpu.shares().map(|v| v.to_string()), "1024");
    set("cpu", "", "cpu.weight", v2_file("cpu.weight"), "100");
    if let Some(cpus) = cpu.cpus().clone() {
        set("cpuset", "cpuset.cpus", "cpuset.cpus", Some(cpus), "");
    } else {
        // In cgroup v2, an empty list means the CPUs of the parent. It is written as a newline, because an
        // empty write has no effect. Cgroup v1 has no such value.
        set("cpuset", "", "cpuset.cpus", /* value */ None, "\n");
    }
    set("pids", "pids.max", "pids.max", resources.pids().as_ref().map(|p| p.limit().to_string()), "max");
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::CgroupMode;

    /// Returns the written files as `NAME=CONTENT`.
    fn format_limits(mode: CgroupMode, limits: &Resources) -> Vec<String> {
        let files = list_limit_files(&HostFacts::for_test(mode), Path::new("/w/c"), limits).unwrap();
        let format_file = |file: LimitFile| {
            let name = file.path.file_name().unwrap().to_str().unwrap().to_owned();
            format!("{name}={}", file.value.trim())
        };
        files.into_iter().map(format_file).collect()
    }

    #[test]
    fn new_limits_replace_all_previous_ones() {
        let limits = Resources {
            memory: Some(64 << 20),
            nano_cpus: Some(500_000_000),
            pids: Some(7),
            cpuset: Some("0".to_owned()),
            ..Resources::default()
        };
        let half = ["cpu.cfs_period_us=100000", "cpu.cfs_quota_us=50000", "cpu.shares=1024"];
        let v1 = format_limits(CgroupMode::V1, &limits);
        // The limit for memory and swap together is removed first, and set again after the memory limit. By
        // default, a container may use as much swap as memory.
        let memory = ["memory.memsw.limit_in_bytes=-1", "memory.limit_in_bytes=67108864"];
        assert_eq!(v1[..2], memory);
        assert_eq!(v1[2..4], ["memory.memsw.limit_in_bytes=134217728", "memory.soft_limit_in_bytes=-1"]);
        assert_eq!(v1[4..7], half);
        assert_eq!(v1[7..], ["cpuset.cpus=0", "pids.max=7"]);
        let v2 = format_limits(CgroupMode::V2, &limits);
        assert_eq!(v2[..3], ["memory.max=67108864", "memory.swap.max=67108864", "memory.low=0"]);
        assert_eq!(v2[3..], ["cpu.max=50000 100000", "cpu.weight=100", "cpuset.cpus=0", "pids.max=7"]);
    }

    #[test]
    fn absent_limits_are_removed() {
        let none = Resources::default();
        let v2 = format_limits(CgroupMode::V2, &none);
        assert_eq!(v2[..3], ["memory.max=max", "memory.swap.max=max", "memory.low=0"]);
        assert_eq!(v2[3..], ["cpu.max=max 100000", "cpu.weight=100", "cpuset.cpus=", "pids.max=max"]);
        assert!(format_limits(CgroupMode::V1, &none).contains(&"memory.limit_in_bytes=-1".to_owned()));
        assert!(format_limits(CgroupMode::None, &none).is_empty());
    }
}
