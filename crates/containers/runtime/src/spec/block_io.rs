//! Conversion of the limits for block devices to the OCI spec.

use std::os::unix::fs::{FileTypeExt, MetadataExt};

use libcontainer::oci_spec::runtime::{
    LinuxBlockIo, LinuxBlockIoBuilder, LinuxThrottleDevice, LinuxThrottleDeviceBuilder, LinuxWeightDevice,
    LinuxWeightDeviceBuilder,
};
use nix::sys::stat::{major, minor};

use super::error::SpecError;
use super::{BlockIo, DeviceRate, DeviceWeight};
use crate::host::{HostFacts, IoWeights};

/// Converts the limits to the format of the OCI spec. Returns `None` if there are none. As in Docker, weights
/// that the kernel does not support are left out: they express only a preference, and the container works
/// without them.
pub(crate) fn build_oci_block_io(
    limits: &BlockIo,
    host: &HostFacts,
) -> Result<Option<LinuxBlockIo>, SpecError> {
    if *limits == BlockIo::default() {
        return Ok(None);
    }
    // The controller is called `blkio` in cgroup v1, and `io` in v2.
    if !host.has_controller("blkio") && !host.has_controller("io") {
        let reason =
            "cannot limit block devices (blkio_config): its blkio cgroup controller is not available";
        return Err(SpecError::Host(reason.to_owned()));
    }
    let IoWeights { total: supports_weight, by_device: supports_device_weights } = host.io_weights;
    let ignores_weight = limits.weight.is_some() && !supports_weight;
    let ignores_device_weights = !limits.device_weights.is_empty() && !supports_device_weights;
    if ignores_weight || ignores_device_weights {
        tracing::warn!(
            "the kernel does not support weights for block devices: ignoring those of a container"
        );
    }
    let mut builder = LinuxBlockIoBuilder::default();
    if supports_weight && let Some(weight) = limits.weight {
        builder = builder.weight(weight);
    }
    let weights: Vec<LinuxWeightDevice> = if supports_device_weights {
        limits.device_weights.iter().map(convert_weight).collect::<Result<_, _>>()?
    } else {
        Vec::new()
    };
    builder
        .weight_device(weights)
        .throttle_read_bps_device(convert_rates(&limits.read_bps)?)
        .throttle_write_bps_device(convert_rates(&limits.write_bps)?)
        .throttle_read_iops_device(convert_rates(&limits.read_iops)?)
        .throttle_write_iops_device(convert_rates(&limits.write_iops)?)
        .build()
        .map(Some)
        .map_err(|e| SpecError::field("blkio_config", e.to_string()))
}

fn convert_weight(device: &DeviceWeight) -> Result<LinuxWeightDevice, SpecError> {
    let (major, minor) = find_block_device(&device.path)?;
    let built = LinuxWeightDeviceBuilder::default().major(major).minor(minor).weight(device.weight).build();
    built.map_err(|e| SpecError::field("blkio_config", e.to_string()))
}

fn convert_rates(devices: &[DeviceRate]) -> Result<Vec<LinuxThrottleDevice>, SpecError> {
    let convert_rate = |device: &DeviceRate| {
        let (major, minor) = find_block_device(&device.path)?;
        let built = LinuxThrottleDeviceBuilder::default().major(major).minor(minor).rate(device.rate).build();
        built.map_err(|e| SpecError::field("blkio_config", e.to_string()))
    };
    devices.iter().map(convert_rate).collect()
}

/// Returns the major and minor number of a block device.
fn find_block_device(path: &str) -> Result<(i64, i64), SpecError> {
    let device_error = |reason: String| SpecError::field("blkio_config", format!("{path}: {reason}"));
    let metadata = std::fs::metadata(path).map_err(|e| device_error(e.to_string()))?;
    if !metadata.file_type().is_block_device() {
        return Err(device_error("is not a block device of this host".to_owned()));
    }
    let number = |part: u64| i64::try_from(part).map_err(|e| device_error(e.to_string()));
    Ok((number(major(metadata.rdev()))?, number(minor(metadata.rdev()))?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::CgroupMode;

    #[test]
    fn weights_are_left_out_if_the_kernel_does_not_support_them() {
        let weight = DeviceWeight { path: "/dev/missing".to_owned(), weight: 100 };
        let limits = BlockIo { weight: Some(300), device_weights: vec![weight], ..BlockIo::default() };
        let host = HostFacts::for_test(CgroupMode::V1);
        assert!(build_oci_block_io(&limits, &host).is_err(), "the device is looked up");
        let host = HostFacts { io_weights: IoWeights::default(), ..host };
        let converted = build_oci_block_io(&limits, &host).unwrap().unwrap();
        assert_eq!((converted.weight(), converted.weight_device().as_deref()), (None, Some(&[][..])));
    }
}
