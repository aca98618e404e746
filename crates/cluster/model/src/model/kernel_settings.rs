//! Kernel settings of containers that are not part of [`super::Resources`], such as CPU shares and limits of
//! block devices.

use super::is_default;
use crate::level::Level;
use serde::{Deserialize, Serialize};

/// Kernel settings of a container besides [`super::Resources`]. `None` and 0 leave the kernel's default.
///
/// Add new settings of containers here: the client and the controllers pass this struct on as a whole, so a
/// new field needs few other changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KernelSettings {
    /// Bytes of memory and swap together; -1 means unlimited swap.
    pub memory_swap: Option<i64>,
    /// Tendency of the kernel to swap out the container's memory, 0 to 100.
    pub memory_swappiness: Option<u8>,
    /// Adjustment of the container's score for the kernel's OOM killer, -1000 to 1000.
    pub oom_score_adj: i16,
    /// True if processes wait for memory instead of being killed when the limit is reached.
    pub oom_kill_disable: bool,
    /// Relative weight when CPUs are busy; 1024 is the kernel's default.
    pub cpu_shares: u64,
    /// Microseconds of a CPU bandwidth period.
    pub cpu_period: u64,
    /// Microseconds of CPU time in each period.
    pub cpu_quota: i64,
    /// Microseconds of a period for real-time processes.
    pub cpu_rt_period: u64,
    /// Microseconds of CPU time for real-time processes in each period.
    pub cpu_rt_runtime: i64,
    /// CPUs that the container may use: `0-2,7`.
    pub cpuset: String,
    /// Size of `/dev/shm` in bytes.
    pub shm_size: u64,
}

impl KernelSettings {
    /// Returns the feature level that a controller must support to read these settings.
    ///
    /// The body lists all fields, so that a new field causes a compile error here. Give that field
    /// `#[serde(skip_serializing_if = "is_default")]`, and return the newest level if it is set.
    #[must_use]
    pub fn level(&self) -> Level {
        let KernelSettings {
            memory_swap: _,
            memory_swappiness: _,
            oom_score_adj: _,
            oom_kill_disable: _,
            cpu_shares: _,
            cpu_period: _,
            cpu_quota: _,
            cpu_rt_period: _,
            cpu_rt_runtime: _,
            cpuset: _,
            shm_size: _,
        } = self;
        if is_default(self) { Level::FIRST } else { Level::THIRD }
    }
}

/// Block device limits of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockIo {
    /// Relative weight, 10 to 1000.
    pub weight: Option<u16>,
    /// Relative weights by device.
    pub device_weights: Vec<DeviceWeight>,
    /// Bytes read per second, by device.
    pub read_bps: Vec<DeviceRate>,
    /// Bytes written per second, by device.
    pub write_bps: Vec<DeviceRate>,
    /// Reads per second, by device.
    pub read_iops: Vec<DeviceRate>,
    /// Writes per second, by device.
    pub write_iops: Vec<DeviceRate>,
}

/// Relative weight on one block device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceWeight {
    /// Path of the device on the node.
    pub path: String,
    /// Relative weight, 10 to 1000.
    pub weight: u16,
}

/// Largest rate on one block device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRate {
    /// Path of the device on the node.
    pub path: String,
    /// Limit per second.
    pub rate: u64,
}
