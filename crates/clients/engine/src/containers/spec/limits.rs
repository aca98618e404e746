//! Limits of CPUs, memory, processes, block devices and system resources. Most error messages have Docker's
//! wording.

use std::{collections::BTreeMap, ops::RangeInclusive};

use wharf_proto::v1;

use crate::{
    containers::request::{HostConfig, RateDevice, Ulimit},
    error::{ApiError, reject_if},
};

/// Smallest memory limit, as in Docker: less is not enough to start a program.
const MIN_MEMORY: u64 = 6 << 20;

/// Periods of CPU quotas that the kernel accepts, in microseconds.
const CPU_PERIODS: RangeInclusive<i64> = 1000..=1_000_000;
/// Smallest CPU quota that the kernel accepts, in microseconds.
const MIN_CPU_QUOTA: i64 = 1000;

/// Converts the limits of CPUs, memory and processes. The scheduler considers only reservations, which
/// standalone containers do not have: `MemoryReservation` is checked as in Docker, but has no effect.
pub(in crate::containers) fn convert_scheduler_limits(host: &HostConfig) -> Result<v1::Resources, ApiError> {
    let memory = check_not_negative("Memory", host.memory)?;
    reject_if(memory > 0 && memory < MIN_MEMORY, "Minimum memory limit allowed is 6MB")?;
    if host.nano_cpus > 0 && (host.cpu_period > 0 || host.cpu_quota > 0) {
        return Err(ApiError::invalid(
            "Conflicting options: Nano CPUs and CPU Period or CPU Quota cannot both be set.",
        ));
    }
    if host.cpu_period != 0 && !CPU_PERIODS.contains(&host.cpu_period) {
        return Err(ApiError::invalid(
            "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)",
        ));
    }
    // Only positive quotas are checked, because -1 means that there is no limit.
    if host.cpu_quota > 0 && host.cpu_quota < MIN_CPU_QUOTA {
        return Err(ApiError::invalid("CPU cfs quota can not be less than 1ms (i.e. 1000)"));
    }
    if host.memory > 0 && host.memory_reservation > host.memory {
        return Err(ApiError::invalid(
            "Minimum memory limit can not be less than memory reservation limit, see usage",
        ));
    }
    let limits = v1::Reservation { nano_cpus: check_not_negative("NanoCpus", host.nano_cpus)?, memory };
    // For clients, both 0 and -1 mean that there is no limit. The spec has 0 for that.
    let pids_limit = host.pids_limit.and_then(|limit| u64::try_from(limit).ok()).unwrap_or_default();
    Ok(v1::Resources { limits: Some(limits), pids_limit, reservations: None })
}

/// Converts further limits, which few containers use, such as for swap space and CPU shares.
pub(in crate::containers) fn convert_kernel_settings(
    host: &HostConfig,
) -> Result<v1::KernelSettings, ApiError> {
    if host.memory_swap > 0 && host.memory_swap < host.memory {
        return Err(ApiError::invalid(
            "Minimum memoryswap limit should be larger than memory limit, see usage",
        ));
    }
    if host.memory_swap > 0 && host.memory == 0 {
        return Err(ApiError::invalid(
            "You should always set the Memory limit when using Memoryswap limit, see usage",
        ));
    }
    // -1 means the kernel's default, and other negative values are invalid. The controller rejects values
    // above 100.
    let swappiness = host.memory_swappiness.filter(|value| *value != -1).map(u32::try_from).transpose();
    Ok(v1::KernelSettings {
        memory_swap: (host.memory_swap != 0).then_some(host.memory_swap),
        memory_swappiness: swappiness
            .map_err(|_| ApiError::invalid("MemorySwappiness: the valid range is 0 to 100"))?,
        oom_score_adj: host.oom_score_adj,
        oom_kill_disable: host.oom_kill_disable.unwrap_or(false),
        cpu_shares: check_not_negative("CpuShares", host.cpu_shares)?,
        cpu_period: check_not_negative("CpuPeriod", host.cpu_period)?,
        cpu_quota: host.cpu_quota,
        cpu_rt_period: check_not_negative("CpuRealtimePeriod", host.cpu_realtime_period)?,
        cpu_rt_runtime: host.cpu_realtime_runtime,
        cpuset: host.cpuset_cpus.clone(),
        shm_size: check_not_negative("ShmSize", host.shm_size)?,
    })
}

pub(super) fn convert_block_io(host: &HostConfig) -> v1::BlockIo {
    let rates = |devices: &Option<Vec<RateDevice>>| {
        let rate = |device: &RateDevice| v1::DeviceValue { path: device.path.clone(), value: device.rate };
        devices.iter().flatten().map(rate).collect()
    };
    let weights = host.blkio_weight_device.iter().flatten();
    v1::BlockIo {
        weight: (host.blkio_weight > 0).then(|| host.blkio_weight.into()),
        device_weights: weights
            .map(|device| v1::DeviceValue { path: device.path.clone(), value: device.weight.into() })
            .collect(),
        read_bps: rates(&host.blkio_device_read_bps),
        write_bps: rates(&host.blkio_device_write_bps),
        read_iops: rates(&host.blkio_device_read_iops),
        write_iops: rates(&host.blkio_device_write_iops),
    }
}

/// Converts limits of system resources, such as open files.
pub(crate) fn convert_ulimits(limits: &[Ulimit]) -> BTreeMap<String, v1::Ulimit> {
    let limits = limits.iter();
    limits.map(|limit| (limit.name.clone(), v1::Ulimit { soft: limit.soft, hard: limit.hard })).collect()
}

fn check_not_negative(name: &str, value: i64) -> Result<u64, ApiError> {
    u64::try_from(value).map_err(|_| ApiError::invalid(format!("{name}: {value} must not be negative")))
}
