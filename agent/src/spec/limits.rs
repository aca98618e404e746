//! Converts the resource limits of a container for the runtime.

use wharf_model as cluster;
use wharf_model::ContainerSpec;
use wharf_runtime::spec as runtime;

use super::SpecError;
use crate::tasks::task::TaskAssignment;

/// The kernel's default for cpu shares.
const DEFAULT_CPU_SHARES: u64 = 1024;
/// The kernel's maximum for cpu shares.
const MAX_CPU_SHARES: u64 = 262_144;
const NANOS_PER_CPU: u64 = 1_000_000_000;

/// Sets the container's resource limits.
pub(super) fn set_limits(
    container: &mut runtime::ContainerSpec,
    task: &TaskAssignment,
    spec: &ContainerSpec,
) -> Result<(), SpecError> {
    let kernel_settings = &spec.kernel_settings;
    container.ulimits = convert_ulimits(spec)?;
    container.resources = convert_resources(task, kernel_settings);
    container.block_io.clone_from(&spec.block_io);
    container.shm_size = non_zero(kernel_settings.shm_size);
    container.oom_score_adj = Some(kernel_settings.oom_score_adj.into());
    Ok(())
}

/// Returns `None` for 0, which means that no value is specified.
fn non_zero(value: u64) -> Option<u64> {
    (value > 0).then_some(value)
}

fn convert_ulimits(spec: &ContainerSpec) -> Result<Vec<runtime::Ulimit>, SpecError> {
    spec.ulimits.iter().map(|(name, limit)| convert_ulimit(name, limit.soft, limit.hard)).collect()
}

/// Converts a ulimit; -1 means unlimited.
pub fn convert_ulimit(name: &str, soft: i64, hard: i64) -> Result<runtime::Ulimit, SpecError> {
    let name = name.to_ascii_lowercase();
    let value = |value: i64| match value {
        -1 => Ok(u64::MAX),
        value => u64::try_from(value).map_err(|_| {
            SpecError::new("ulimits", format!("{name}: {value} is negative; use -1 for unlimited"))
        }),
    };
    let soft = value(soft)?;
    let hard = value(hard)?;
    Ok(runtime::Ulimit { name, soft, hard })
}

/// Returns the limits of the cgroup of a task's container, or no limits if the task's spec is not valid. The
/// runtime can change them while the container runs.
#[must_use]
pub fn choose_cgroup_limits(task: &TaskAssignment) -> runtime::Resources {
    task.container.as_ref().map(|spec| convert_resources(task, &spec.kernel_settings)).unwrap_or_default()
}

/// Returns the cpu shares for a reservation: the default number, plus the same number for each reserved
/// processor. So even a small reservation gives a container more time than a container without one when
/// processors are busy.
fn calculate_cpu_shares(reserved_nano_cpus: u64) -> u64 {
    let extra_shares = reserved_nano_cpus.saturating_mul(DEFAULT_CPU_SHARES) / NANOS_PER_CPU;
    (DEFAULT_CPU_SHARES + extra_shares).min(MAX_CPU_SHARES)
}

/// Converts the limits of cpu, memory and processes. `kernel_settings` contains further limits, which few
/// services use.
fn convert_resources(task: &TaskAssignment, kernel_settings: &cluster::KernelSettings) -> runtime::Resources {
    let limits = &task.resources.limits;
    let reserved = &task.resources.reservations;
    let non_zero_signed = |value: i64| (value != 0).then_some(value);
    runtime::Resources {
        nano_cpus: non_zero(limits.nano_cpus),
        cpu_shares: non_zero(kernel_settings.cpu_shares)
            .or_else(|| non_zero(reserved.nano_cpus).map(calculate_cpu_shares)),
        cpu_period: non_zero(kernel_settings.cpu_period),
        cpu_quota: non_zero_signed(kernel_settings.cpu_quota),
        cpu_rt_period: non_zero(kernel_settings.cpu_rt_period),
        cpu_rt_runtime: non_zero_signed(kernel_settings.cpu_rt_runtime),
        cpuset: (!kernel_settings.cpuset.is_empty()).then(|| kernel_settings.cpuset.clone()),
        memory: non_zero(limits.memory),
        memory_reservation: non_zero(reserved.memory),
        memory_swap: kernel_settings.memory_swap,
        memory_swappiness: kernel_settings.memory_swappiness.map(u64::from),
        oom_kill_disable: kernel_settings.oom_kill_disable,
        pids: non_zero(task.resources.pids_limit),
    }
}
