//! Kernel settings that are not part of `deploy.resources`: their keys, their parser and their printed form.
//! All three are in this file, so that a new setting needs no other file of this crate.

use std::ops::RangeInclusive;

use wharf_model::{BlockIo, ContainerSpec, DeviceRate, DeviceWeight, KernelSettings, Resources};

use super::field::{Field, Object};
use crate::print::{Mapping, Print, Value};
use crate::report::Report;
use crate::schema::{Key, Kind, Merge, key};

/// Keys of a service that [`parse_kernel_settings`] reads, in alphabetical order.
pub(crate) const KEYS: &[Key] = &[
    key("cpu_period", Kind::Value, Merge::Replace),
    key("cpu_quota", Kind::Value, Merge::Replace),
    key("cpu_rt_period", Kind::Value, Merge::Replace),
    key("cpu_rt_runtime", Kind::Value, Merge::Replace),
    key("cpu_shares", Kind::Value, Merge::Replace),
    key("cpuset", Kind::Value, Merge::Replace),
    key("mem_swappiness", Kind::Value, Merge::Replace),
    key("memswap_limit", Kind::Value, Merge::Replace),
    key("oom_kill_disable", Kind::Value, Merge::Replace),
    key("oom_score_adj", Kind::Value, Merge::Replace),
    key("shm_size", Kind::Value, Merge::Replace),
];

/// Periods of the CPU bandwidth limit that the kernel accepts, in microseconds.
const CPU_PERIOD_RANGE: RangeInclusive<i64> = 1_000..=1_000_000;
/// Smallest CPU quota that the kernel accepts, in microseconds.
const MIN_QUOTA: i64 = 1_000;
/// Weights of block devices that Docker accepts.
const WEIGHT_RANGE: RangeInclusive<i64> = 10..=1_000;

/// Parses the kernel settings of a service. `resources` contains the limits that they must not contradict.
pub(super) fn parse_kernel_settings(
    service: &Object<'_>,
    resources: &Resources,
    report: &mut Report,
) -> KernelSettings {
    let get_field = |key: &str| service.field(key);
    let settings = KernelSettings {
        cpu_period: get_field("cpu_period")
            .and_then(|field| parse_period(&field, CPU_PERIOD_RANGE, report))
            .unwrap_or(0),
        cpu_quota: service.parse("cpu_quota", report, parse_quota).unwrap_or(0),
        cpu_rt_period: get_field("cpu_rt_period")
            .and_then(|field| parse_period(&field, 1..=i64::MAX, report))
            .unwrap_or(0),
        cpu_rt_runtime: service.parse("cpu_rt_runtime", report, parse_microseconds).unwrap_or(0),
        // 262144 is the largest value that the kernel accepts.
        cpu_shares: parse_number(service, "cpu_shares", 0..=262_144, report).unwrap_or(0),
        cpuset: service.parse("cpuset", report, parse_cpuset).unwrap_or_default(),
        // -1 means the default, as in Docker. It does not fit into the unsigned field, so it becomes `None`.
        memory_swappiness: parse_number(service, "mem_swappiness", -1..=100, report),
        memory_swap: get_field("memswap_limit")
            .and_then(|field| parse_swap_limit(&field, resources.limits.memory, report)),
        oom_kill_disable: service.parse_flag("oom_kill_disable", report),
        oom_score_adj: parse_number(service, "oom_score_adj", -1_000..=1_000, report).unwrap_or(0),
        shm_size: service.parse("shm_size", report, Field::parse_bytes).unwrap_or(0),
    };
    if resources.limits.nano_cpus != 0 {
        for key in ["cpu_period", "cpu_quota"] {
            if let Some(field) = get_field(key) {
                let hint = "both limit the processor time: remove one of them";
                field.error_hint(report, "cannot be combined with cpus", hint);
            }
        }
    }
    settings
}

/// Prints the kernel settings of a container, and its limits of block devices. As in Compose, sizes are
/// printed as text.
pub(crate) fn print_kernel_settings(container: &ContainerSpec) -> Mapping {
    let settings = &container.kernel_settings;
    Mapping::default()
        .with_set("blkio_config", &container.block_io)
        .with_set("cpu_period", &settings.cpu_period)
        .with_set("cpu_quota", &settings.cpu_quota)
        .with_set("cpu_rt_period", &settings.cpu_rt_period)
        .with_set("cpu_rt_runtime", &settings.cpu_rt_runtime)
        .with_set("cpu_shares", &settings.cpu_shares)
        .with_set("cpuset", &settings.cpuset)
        .with("mem_swappiness", &settings.memory_swappiness)
        .with_text("memswap_limit", settings.memory_swap)
        .with_set("oom_kill_disable", &settings.oom_kill_disable)
        .with_set("oom_score_adj", &settings.oom_score_adj)
        .with_set_text("shm_size", &settings.shm_size)
}

/// Parses an integer in `range`. Returns `None` if the key is absent, or if the integer does not fit into
/// `T`.
fn parse_number<T: TryFrom<i64>>(
    object: &Object<'_>,
    key: &str,
    range: RangeInclusive<i64>,
    report: &mut Report,
) -> Option<T> {
    T::try_from(object.field(key)?.parse_integer(report, range)?).ok()
}

/// Parses microseconds, given as a number or as a duration.
fn parse_microseconds(field: &Field<'_>, report: &mut Report) -> Option<i64> {
    let text = field.raw_text().unwrap_or_default();
    if text.ends_with('s') || text.ends_with('m') || text.ends_with('h') {
        return field.parse_duration(report).and_then(|duration| i64::try_from(duration.as_micros()).ok());
    }
    field.parse_integer(report, 0..=i64::MAX)
}

/// Parses a period in microseconds. Returns `None` for 0, which selects the default.
fn parse_period(field: &Field<'_>, range: RangeInclusive<i64>, report: &mut Report) -> Option<u64> {
    let value = parse_microseconds(field, report).filter(|value| *value != 0)?;
    if !range.contains(&value) {
        let from = range.start();
        let to = range.end();
        return field.reject(report, format_args!("{value} microseconds are not between {from} and {to}"));
    }
    u64::try_from(value).ok()
}

/// Parses a quota. 0 and -1 mean no quota, as in Docker.
fn parse_quota(field: &Field<'_>, report: &mut Report) -> Option<i64> {
    if field.raw_text() == Some("-1") {
        return None;
    }
    let value = parse_microseconds(field, report).filter(|value| *value != 0)?;
    if value < MIN_QUOTA {
        return field
            .reject(report, format_args!("{value} microseconds are too few: the minimum is {MIN_QUOTA}"));
    }
    Some(value)
}

fn parse_cpuset(field: &Field<'_>, report: &mut Report) -> Option<String> {
    let text = field.parse_text(report)?;
    if text.is_empty() {
        return None;
    }
    let is_valid = text.split(',').all(|part| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let number = |text: &str| text.parse::<u32>().ok();
        number(first).zip(number(last)).is_some_and(|(first, last)| first <= last)
    });
    if is_valid {
        return Some(text);
    }
    field.reject_with_hint(
        report,
        format_args!("{text:?} is not a list of processors"),
        "write a list such as 0-2,7",
    )
}

/// Parses the limit of memory and swap together. -1 means unlimited swap, and 0 means no setting.
fn parse_swap_limit(field: &Field<'_>, memory_limit: u64, report: &mut Report) -> Option<i64> {
    if field.raw_text() == Some("-1") {
        return Some(-1);
    }
    let bytes = field.parse_bytes(report).filter(|bytes| *bytes != 0)?;
    match memory_limit {
        0 => {
            let hint = "it limits memory and swap together: set mem_limit too";
            field.reject_with_hint(report, "requires a memory limit", hint)
        }
        _ if bytes < memory_limit => {
            let message = "is smaller than the memory limit, which it includes";
            field.reject(report, message)
        }
        _ => i64::try_from(bytes).ok(),
    }
}

/// Parses `blkio_config`.
pub(super) fn parse_block_io(field: &Field<'_>, report: &mut Report) -> BlockIo {
    let Some(object) = field.parse_object(report) else { return BlockIo::default() };
    BlockIo {
        read_bps: object.parse("device_read_bps", report, parse_device_rates),
        read_iops: object.parse("device_read_iops", report, parse_device_rates),
        write_bps: object.parse("device_write_bps", report, parse_device_rates),
        write_iops: object.parse("device_write_iops", report, parse_device_rates),
        weight: object.parse("weight", report, parse_weight),
        device_weights: object.parse("weight_device", report, parse_device_weights),
    }
}

fn parse_device_rates(field: &Field<'_>, report: &mut Report) -> Vec<DeviceRate> {
    let rates = parse_device_values(field, "rate", report, parse_rate);
    rates.into_iter().map(|(path, rate)| DeviceRate { path, rate }).collect()
}

fn parse_device_weights(field: &Field<'_>, report: &mut Report) -> Vec<DeviceWeight> {
    let weights = parse_device_values(field, "weight", report, parse_weight);
    weights.into_iter().map(|(path, weight)| DeviceWeight { path, weight }).collect()
}

fn parse_weight(field: &Field<'_>, report: &mut Report) -> Option<u16> {
    field.parse_integer(report, WEIGHT_RANGE).and_then(|weight| u16::try_from(weight).ok())
}

fn parse_rate(field: &Field<'_>, report: &mut Report) -> Option<u64> {
    match field.raw_text().map(wharf_units::parse_bytes) {
        Some(Ok(0)) => field.reject(report, "must be greater than 0"),
        _ => field.parse_bytes(report),
    }
}

/// Parses a list such as `[{path: /dev/sda, rate: 10m}]`, where `key` is `rate`. Returns each device's path
/// with its value. The last value of a device has precedence.
fn parse_device_values<T>(
    field: &Field<'_>,
    key: &str,
    report: &mut Report,
    parse_value: fn(&Field<'_>, &mut Report) -> Option<T>,
) -> Vec<(String, T)> {
    let mut values: Vec<(String, T)> = Vec::new();
    for item in field.parse_items(report) {
        let Some(object) = item.parse_object(report) else { continue };
        let (Some(path), Some(value_field)) = (object.field("path"), object.field(key)) else {
            item.error(report, format_args!("requires the keys path and {key}"));
            continue;
        };
        let path_text = path.parse_non_empty_text(report);
        let (Some(device), Some(value)) = (path_text, parse_value(&value_field, report)) else { continue };
        if !device.starts_with('/') {
            path.error(report, format_args!("{device:?} is not an absolute path"));
            continue;
        }
        values.retain(|(other, _)| *other != device);
        values.push((device, value));
    }
    values
}

impl Print for BlockIo {
    fn print(&self) -> Value {
        Mapping::default()
            .with("weight", &self.weight)
            .with_set("weight_device", &self.device_weights)
            .with_set("device_read_bps", &self.read_bps)
            .with_set("device_read_iops", &self.read_iops)
            .with_set("device_write_bps", &self.write_bps)
            .with_set("device_write_iops", &self.write_iops)
            .into()
    }
}

impl Print for DeviceWeight {
    fn print(&self) -> Value {
        Mapping::default().with("path", &self.path).with("weight", &self.weight).into()
    }
}

impl Print for DeviceRate {
    fn print(&self) -> Value {
        Mapping::default().with("path", &self.path).with("rate", &self.rate.to_string()).into()
    }
}
