//! Resource limits of a container, and their conversion for both versions of cgroups.

use std::collections::HashMap;

use libcontainer::oci_spec::runtime::{
    LinuxCpu, LinuxMemory, LinuxPids, LinuxResources, PosixRlimit, PosixRlimitBuilder, PosixRlimitType,
};
use nix::sys::resource::{Resource, getrlimit};
use serde::{Deserialize, Serialize};

use super::ContainerSpec;
use super::block_io::build_oci_block_io;
use super::error::SpecError;
use crate::host::{CgroupMode, HostFacts};

/// Length of a CPU bandwidth period in microseconds, which is the kernel's default.
pub(crate) const CPU_PERIOD: u64 = 100_000;
/// Default soft limit for open files, as systemd sets it for services. It is low because select(2) does not
/// support more descriptors, and some programs iterate over all numbers up to the limit. Programs that need
/// more descriptors raise it themselves.
const DEFAULT_SOFT_OPEN_FILES: u64 = 1024;
/// Default hard limit for open files, as systemd sets it for services.
const DEFAULT_HARD_OPEN_FILES: u64 = 524_288;
/// Range of `cpu.shares` in cgroup v1.
const MIN_SHARES: u64 = 2;
const MAX_SHARES: u64 = 262_144;
/// Largest `cpu.weight` in cgroup v2.
const MAX_WEIGHT: u64 = 10_000;

/// Limits of a container's cgroup. Absent values are not limited.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// CPU limit in billionths of a CPU.
    pub nano_cpus: Option<u64>,
    /// Relative CPU weight; the kernel's default is 1024.
    pub cpu_shares: Option<u64>,
    /// Length of a CPU bandwidth period in microseconds, an alternative to `nano_cpus`.
    pub cpu_period: Option<u64>,
    /// CPU time per period in microseconds, an alternative to `nano_cpus`.
    pub cpu_quota: Option<i64>,
    /// Length of a period for real-time tasks in microseconds.
    pub cpu_rt_period: Option<u64>,
    /// CPU time of real-time tasks per period in microseconds.
    pub cpu_rt_runtime: Option<i64>,
    /// Allowed CPUs, such as `0-2,7`.
    pub cpuset: Option<String>,
    /// Memory limit in bytes.
    pub memory: Option<u64>,
    /// Soft memory limit in bytes, which applies when memory is short.
    pub memory_reservation: Option<u64>,
    /// Limit for memory and swap together in bytes; -1 for no limit. If absent, the container may use as much
    /// swap as memory, as in Docker.
    pub memory_swap: Option<i64>,
    /// Tendency to swap out memory, from 0 to 100.
    pub memory_swappiness: Option<u64>,
    /// Let processes wait for memory instead of killing them.
    pub oom_kill_disable: bool,
    /// Largest number of processes and threads.
    pub pids: Option<u64>,
}

/// Resource limit of a process, as set by `ulimit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ulimit {
    /// Lower-case name without `RLIMIT_`, such as `nofile`.
    pub name: String,
    /// Soft limit; `u64::MAX` is unlimited.
    pub soft: u64,
    /// Hard limit; `u64::MAX` is unlimited.
    pub hard: u64,
}

/// Converts the limits of the process to the format of the OCI spec, and adds the default for open files.
pub(crate) fn build_oci_rlimits(ulimits: &[Ulimit], host: &HostFacts) -> Result<Vec<PosixRlimit>, SpecError> {
    let convert = |ulimit: &Ulimit| {
        let name = format!("RLIMIT_{}", ulimit.name.to_ascii_uppercase());
        let kind: PosixRlimitType = name
            .parse()
            .map_err(|_| SpecError::field("ulimits", format!("unknown limit {:?}", ulimit.name)))?;
        PosixRlimitBuilder::default()
            .typ(kind)
            .soft(ulimit.soft)
            .hard(ulimit.hard)
            .build()
            .map_err(|e| SpecError::field("ulimits", e.to_string()))
    };
    let sets_open_files = ulimits.iter().any(|limit| limit.name == "nofile");
    let default_open_files = if sets_open_files { None } else { Some(choose_open_files_limit(host)) };
    ulimits.iter().chain(&default_open_files).map(convert).collect()
}

/// Returns the default limit for open files, or the agent's own limit if that is lower and the agent may not
/// raise it.
fn choose_open_files_limit(host: &HostFacts) -> Ulimit {
    let inherited = getrlimit(Resource::RLIMIT_NOFILE).map_or(DEFAULT_HARD_OPEN_FILES, |(_, hard)| hard);
    let hard = if host.may_raise_limits() {
        DEFAULT_HARD_OPEN_FILES
    } else {
        DEFAULT_HARD_OPEN_FILES.min(inherited)
    };
    Ulimit { name: "nofile".to_owned(), soft: DEFAULT_SOFT_OPEN_FILES.min(hard), hard }
}

/// Returns the kernel's resource for a limit's name in the OCI spec.
pub(crate) fn find_kernel_resource(name: &str) -> Option<Resource> {
    Some(match name {
        "RLIMIT_AS" => Resource::RLIMIT_AS,
        "RLIMIT_CORE" => Resource::RLIMIT_CORE,
        "RLIMIT_CPU" => Resource::RLIMIT_CPU,
        "RLIMIT_DATA" => Resource::RLIMIT_DATA,
        "RLIMIT_FSIZE" => Resource::RLIMIT_FSIZE,
        "RLIMIT_LOCKS" => Resource::RLIMIT_LOCKS,
        "RLIMIT_MEMLOCK" => Resource::RLIMIT_MEMLOCK,
        "RLIMIT_MSGQUEUE" => Resource::RLIMIT_MSGQUEUE,
        "RLIMIT_NICE" => Resource::RLIMIT_NICE,
        "RLIMIT_NOFILE" => Resource::RLIMIT_NOFILE,
        "RLIMIT_NPROC" => Resource::RLIMIT_NPROC,
        "RLIMIT_RSS" => Resource::RLIMIT_RSS,
        "RLIMIT_RTPRIO" => Resource::RLIMIT_RTPRIO,
        "RLIMIT_RTTIME" => Resource::RLIMIT_RTTIME,
        "RLIMIT_SIGPENDING" => Resource::RLIMIT_SIGPENDING,
        "RLIMIT_STACK" => Resource::RLIMIT_STACK,
        _ => return None,
    })
}

/// Converts the limits to the format of the OCI spec, without the devices.
///
/// # Errors
/// If the host does not support one of the limits.
pub(crate) fn build_oci_resources(
    spec: &ContainerSpec,
    host: &HostFacts,
) -> Result<LinuxResources, SpecError> {
    let limits = &spec.resources;
    let mut all = LinuxResources::default();
    all.set_devices(None);
    all.set_cpu(convert_cpu_limits(limits, host)?);
    all.set_memory(convert_memory_limits(limits, host)?);
    if host.cgroup_mode == CgroupMode::V2 {
        let files = list_v2_files(limits, host)?;
        all.set_unified((!files.is_empty()).then_some(files));
    }
    if let Some(pids) = limits.pids {
        require_controller(host, "pids", "processes")?;
        let mut limit = LinuxPids::default();
        limit.set_limit(to_i64(pids));
        all.set_pids(Some(limit));
    }
    all.set_block_io(build_oci_block_io(&spec.block_io, host)?);
    Ok(all)
}

/// Returns the names and contents of cgroup v2 files. They replace those fields of the OCI spec that each
/// runtime would convert to v2 in its own way: CPU shares and swap.
fn list_v2_files(limits: &Resources, host: &HostFacts) -> Result<HashMap<String, String>, SpecError> {
    let mut files = HashMap::new();
    if let Some(shares) = limits.cpu_shares
        && host.has_controller("cpu")
    {
        files.insert("cpu.weight".to_owned(), convert_shares_to_weight(shares).to_string());
    }
    if let Some(swap) = convert_swap_limit(limits)?
        && host.swap_accounting
        && host.has_controller("memory")
    {
        files.insert("memory.swap.max".to_owned(), swap);
    }
    Ok(files)
}

/// Converts shares of cgroup v1 to a weight of cgroup v2, as runc does since 1.3.2 and crun since 1.23. The
/// defaults of both versions correspond (1024 and 100), and so do their smallest and largest values.
fn convert_shares_to_weight(shares: u64) -> u64 {
    if shares <= MIN_SHARES {
        return 1;
    }
    if shares >= MAX_SHARES {
        return MAX_WEIGHT;
    }
    #[allow(clippy::cast_precision_loss, reason = "it is below 2^18")]
    let log = (shares as f64).log2();
    // The exponent is the parabola through these three points: 2 shares give 10^0, 1024 give 10^2, and 262144
    // give 10^4.
    let weight = 10f64.powf((log * log + 125.0 * log) / 612.0 - 7.0 / 34.0).ceil();
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is from 1 to 10000")]
    let weight = weight as u64;
    weight.clamp(1, MAX_WEIGHT)
}

/// Returns the content of `memory.swap.max` for cgroup v2, or `None` if the container has no memory limit.
/// That file counts only swap, whereas Docker's `memory_swap` counts memory and swap together.
fn convert_swap_limit(limits: &Resources) -> Result<Option<String>, SpecError> {
    // As in Docker, 0 means not set, and a negative value means unlimited swap.
    let total = limits.memory_swap.unwrap_or(0);
    let swap_error = |reason: &str| Err(SpecError::field("memswap_limit", reason));
    let Some(memory) = limits.memory else {
        return if total > 0 {
            swap_error("limits memory and swap together: set mem_limit too")
        } else {
            Ok(None)
        };
    };
    if total == 0 {
        // By default, the container may use as much swap as memory.
        return Ok(Some(memory.to_string()));
    }
    if total < 0 {
        return Ok(Some("max".to_owned()));
    }
    match total.unsigned_abs().checked_sub(memory) {
        Some(swap) => Ok(Some(swap.to_string())),
        None => swap_error("limits memory and swap together: it must not be lower than mem_limit"),
    }
}

/// Returns an error if the host lacks a cgroup controller. `limit` names the limited resource in the error.
pub(super) fn require_controller(host: &HostFacts, controller: &str, limit: &str) -> Result<(), SpecError> {
    if host.has_controller(controller) {
        return Ok(());
    }
    let why = if host.is_rootless() {
        ": its agent runs without root, and the controller is not delegated to it"
    } else {
        ""
    };
    Err(SpecError::Host(format!(
        "cannot limit {limit}: its {controller} cgroup controller is not available{why}"
    )))
}

/// Returns the section `cpu` of the OCI spec, or `None` if nothing in it is set.
fn convert_cpu_limits(limits: &Resources, host: &HostFacts) -> Result<Option<LinuxCpu>, SpecError> {
    let mut cpu = LinuxCpu::default();
    let mut is_limited = false;
    let has_time_limit =
        limits.nano_cpus.is_some() || limits.cpu_period.is_some() || limits.cpu_quota.is_some();
    // A time limit is an error without the controller, but shares are then only left out. They also represent
    // a CPU reservation, which the cluster's scheduler honours without the kernel.
    if has_time_limit || (limits.cpu_shares.is_some() && host.has_controller("cpu")) {
        require_controller(host, "cpu", "cpus")?;
        // With cgroup v2, `list_v2_files` converts the shares to a weight.
        let shares = if host.cgroup_mode == CgroupMode::V2 { None } else { limits.cpu_shares };
        cpu.set_shares(shares).set_quota(limits.cpu_quota).set_period(limits.cpu_period);
        if let Some(nano_cpus) = limits.nano_cpus {
            // Half a CPU is a quota of half the period. The kernel accepts no quota below 1000 microseconds.
            let quota = (u128::from(nano_cpus) * u128::from(CPU_PERIOD) / 1_000_000_000).max(1000);
            cpu.set_quota(Some(i64::try_from(quota).unwrap_or(i64::MAX))).set_period(Some(CPU_PERIOD));
        }
        is_limited = true;
    }
    if limits.cpu_rt_period.is_some() || limits.cpu_rt_runtime.is_some() {
        if !host.rt_scheduling {
            let reason = "cannot limit real-time tasks by container (cpu_rt_period, cpu_rt_runtime): this needs cgroup v1 and \
                          a kernel with CONFIG_RT_GROUP_SCHED";
            return Err(SpecError::Host(reason.to_owned()));
        }
        cpu.set_realtime_period(limits.cpu_rt_period).set_realtime_runtime(limits.cpu_rt_runtime);
        is_limited = true;
    }
    if let Some(cpus) = &limits.cpuset {
        require_controller(host, "cpuset", "the allowed cpus (cpuset)")?;
        cpu.set_cpus(Some(check_cpuset(cpus, host.cpus)?));
        is_limited = true;
    }
    Ok(is_limited.then_some(cpu))
}

/// Checks a list of CPUs such as `0-2,7`.
fn check_cpuset(text: &str, online: u32) -> Result<String, SpecError> {
    let cpuset_error = |reason: String| SpecError::field("cpuset", reason);
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let number = |text: &str| text.trim().parse::<u32>().ok();
        match (number(first), number(last)) {
            (Some(first), Some(last)) if first <= last => {}
            _ => return Err(cpuset_error(format!("{text:?} is not a list of CPUs such as 0-2,7"))),
        }
        // `online` is only the count of CPUs. Their numbers can have gaps, so a number above the count may be
        // valid, and only numbers from 1024 on are rejected.
        if first.trim().parse::<u32>().is_ok_and(|first| first >= online.max(1024)) {
            return Err(cpuset_error(format!("this host has no CPU {first}")));
        }
    }
    Ok(text.to_owned())
}

/// Returns the section `memory` of the OCI spec, or `None` if there is nothing to set or the host ignores
/// memory limits.
fn convert_memory_limits(limits: &Resources, host: &HostFacts) -> Result<Option<LinuxMemory>, SpecError> {
    // Limit for memory and swap together. 0 means not set. A negative value means unlimited, which needs to
    // be written only if memory is limited.
    let total = limits.memory_swap.filter(|total| *total > 0 || (*total < 0 && limits.memory.is_some()));
    let has_limit = limits.memory.is_some() || total.is_some();
    let mut has_v1_settings = limits.memory_swappiness.is_some() || limits.oom_kill_disable;
    if has_v1_settings && host.cgroup_mode == CgroupMode::V2 {
        // As in Docker, this is not an error, because many Compose files from the time of cgroup v1 have
        // these settings.
        tracing::warn!("ignoring mem_swappiness and oom_kill_disable of a container: they need cgroup v1");
        has_v1_settings = false;
    }
    // A reservation alone does not require the controller: the cluster's scheduler honours it without the
    // kernel.
    let has_reservation = limits.memory_reservation.is_some() && host.has_controller("memory");
    if !(has_limit || has_reservation || has_v1_settings) {
        return Ok(None);
    }
    // Raspberry Pi OS turns the memory controller off. As in Docker, containers then run without their
    // limits, and the agent reports that. Only a rootless agent goes on, and rejects them below.
    if host.ignores_memory_limits() {
        return Ok(None);
    }
    require_controller(host, "memory", "memory")?;
    let mut memory = LinuxMemory::default();
    memory.set_limit(limits.memory.map(to_i64));
    memory.set_reservation(limits.memory_reservation.map(to_i64));
    // As in Docker, the container may use as much swap as memory, unless the spec limits both together.
    let memory_and_swap = total.or(limits.memory.map(|bytes| to_i64(bytes.saturating_mul(2))));
    // With cgroup v2, `list_v2_files` sets the swap limit.
    if host.swap_accounting && host.cgroup_mode != CgroupMode::V2 {
        memory.set_swap(memory_and_swap);
    }
    if has_v1_settings {
        memory.set_swappiness(limits.memory_swappiness);
        memory.set_disable_oom_killer(limits.oom_kill_disable.then_some(true));
    }
    Ok(Some(memory))
}

fn to_i64(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(mode: CgroupMode, limits: Resources) -> Result<LinuxResources, SpecError> {
        let mut spec = ContainerSpec::new("c", "/r", vec!["true".to_owned()]);
        spec.resources = limits;
        build_oci_resources(&spec, &HostFacts::for_test(mode))
    }

    #[test]
    fn limits_are_converted_for_both_cgroup_versions() {
        for mode in [CgroupMode::V1, CgroupMode::V2] {
            let converted = convert(
                mode,
                Resources {
                    nano_cpus: Some(1_500_000_000),
                    cpu_shares: Some(512),
                    cpuset: Some("0-1".to_owned()),
                    memory: Some(64 << 20),
                    pids: Some(7),
                    ..Resources::default()
                },
            )
            .unwrap();
            let cpu = converted.cpu().clone().unwrap();
            assert_eq!((cpu.quota(), cpu.period()), (Some(150_000), Some(100_000)));
            assert_eq!(cpu.cpus().as_deref(), Some("0-1"));
            let memory = converted.memory().unwrap();
            assert_eq!(memory.limit(), Some(64 << 20));
            assert_eq!(converted.pids().unwrap().limit(), 7);
            let file = |name: &str| converted.unified().as_ref().and_then(|files| files.get(name).cloned());
            match mode {
                CgroupMode::V2 => {
                    assert_eq!((cpu.shares(), memory.swap()), (None, None));
                    // The conversion is not linear: half of the default shares is more than half of the
                    // default weight.
                    assert_eq!(file("cpu.weight").as_deref(), Some("59"));
                    assert_eq!(file("memory.swap.max"), Some((64 << 20).to_string()));
                }
                // With cgroup v1, the limit is for memory and swap together.
                _ => assert_eq!((cpu.shares(), memory.swap()), (Some(512), Some(128 << 20))),
            }
        }
        let none = convert(CgroupMode::V2, Resources::default()).unwrap();
        assert_eq!((none.cpu(), none.unified()), (&None, &None));
    }

    /// The values are from runc's tests and release notes.
    #[test]
    fn weights_are_the_same_as_in_runc() {
        for (shares, weight) in [(0, 1), (2, 1), (102, 17), (1024, 100), (2048, 174), (262_144, 10_000)] {
            assert_eq!(convert_shares_to_weight(shares), weight, "{shares}");
        }
        let mut weights = (2..=262_144).map(convert_shares_to_weight);
        let mut last = weights.next().unwrap();
        assert!(weights.all(|weight| std::mem::replace(&mut last, weight) <= weight));
    }

    #[test]
    fn swap_limits_are_converted_for_both_cgroup_versions() {
        const MIB: u64 = 1 << 20;
        let request = |memory: Option<u64>, total: Option<i64>| Resources {
            memory: memory.map(|memory| memory * MIB),
            memory_swap: total.map(|total| if total > 0 { total << 20 } else { total }),
            ..Resources::default()
        };
        let file = |memory, total| {
            let converted = convert(CgroupMode::V2, request(memory, total)).unwrap();
            assert!(converted.memory().is_none_or(|memory| memory.swap().is_none()));
            converted.unified().as_ref().and_then(|files| files.get("memory.swap.max").cloned())
        };
        assert_eq!(file(Some(64), Some(64)).as_deref(), Some("0"), "no swap at all");
        assert_eq!(file(Some(64), Some(96)), Some((32 * MIB).to_string()));
        assert_eq!(file(Some(64), Some(0)), Some((64 * MIB).to_string()), "0 means not set");
        assert_eq!(file(Some(64), Some(-1)).as_deref(), Some("max"));
        assert_eq!(file(None, Some(-1)), None);
        let v1 = convert(CgroupMode::V1, request(None, Some(-1))).unwrap();
        assert_eq!(v1.memory(), &None, "there is no limit by default");
        let v1 = convert(CgroupMode::V1, request(Some(64), Some(-1))).unwrap();
        assert_eq!(v1.memory().unwrap().swap(), Some(-1));
        for (memory, total) in [(None, 64), (Some(64), 32)] {
            let refused = convert(CgroupMode::V2, request(memory, Some(total))).unwrap_err().to_string();
            assert!(refused.contains("mem_limit"), "{refused}");
        }
    }

    #[test]
    fn memory_is_limited_without_swap_accounting() {
        for mode in [CgroupMode::V1, CgroupMode::V2] {
            let mut spec = ContainerSpec::new("c", "/r", vec!["true".to_owned()]);
            spec.resources = Resources { memory: Some(64 << 20), ..Resources::default() };
            let host = HostFacts { swap_accounting: false, ..HostFacts::for_test(mode) };
            let converted = build_oci_resources(&spec, &host).unwrap();
            let memory = converted.memory().unwrap();
            assert_eq!((memory.limit(), memory.swap(), converted.unified()), (Some(64 << 20), None, &None));
        }
    }

    #[test]
    fn open_files_have_the_default_limits() {
        let host = HostFacts::for_test(CgroupMode::V2);
        let limit = |ulimits: &[Ulimit]| {
            let all = build_oci_rlimits(ulimits, &host).unwrap();
            all.iter().map(|limit| (limit.typ(), limit.soft(), limit.hard())).collect::<Vec<_>>()
        };
        assert_eq!(limit(&[]), [(PosixRlimitType::RlimitNofile, 1024, 524_288)]);
        let requested = Ulimit { name: "nofile".to_owned(), soft: 5, hard: 6 };
        assert_eq!(limit(&[requested]), [(PosixRlimitType::RlimitNofile, 5, 6)]);
    }

    #[test]
    fn real_time_limits_are_rejected_on_cgroup_v2() {
        let limits = Resources { cpu_rt_runtime: Some(1000), ..Resources::default() };
        assert!(convert(CgroupMode::V1, limits.clone()).is_ok());
        let refused = convert(CgroupMode::V2, limits).unwrap_err().to_string();
        assert!(refused.contains("cpu_rt_runtime"), "{refused}");
    }

    #[test]
    fn swappiness_and_the_oom_killer_are_only_set_on_cgroup_v1() {
        let limits = Resources {
            memory: Some(1 << 30),
            memory_swappiness: Some(10),
            oom_kill_disable: true,
            ..Resources::default()
        };
        let tuning = |mode| {
            let memory = convert(mode, limits.clone()).unwrap().memory().unwrap();
            (memory.limit(), memory.swappiness(), memory.disable_oom_killer())
        };
        assert_eq!(tuning(CgroupMode::V1), (Some(1 << 30), Some(10), Some(true)));
        assert_eq!(tuning(CgroupMode::V2), (Some(1 << 30), None, None));
    }

    #[test]
    fn lists_of_cpus_are_validated() {
        for invalid in ["", "a", "3-1", "0,,1", "9999"] {
            assert!(check_cpuset(invalid, 4).is_err(), "{invalid:?}");
        }
        assert!(check_cpuset("0-2,7", 8).is_ok());
    }
}
