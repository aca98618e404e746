//! Conversion of a container's kernel limits (`KernelSettings`), block device limits and DNS settings.

use super::Invalid;
use crate::{limits, v1};
use std::net::IpAddr;
use wharf_model::{BlockIo, DeviceRate, DeviceWeight, Dns, KernelSettings};

impl TryFrom<v1::KernelSettings> for KernelSettings {
    type Error = Invalid;

    fn try_from(message: v1::KernelSettings) -> Result<Self, Invalid> {
        limits::check_text("cpuset", &message.cpuset)?;
        if message.memory_swap.is_some_and(|swap| swap < -1) {
            return Err(Invalid::new("memswap_limit", "must not be negative, except -1 for unlimited"));
        }
        let percentage = |value: u32| u8::try_from(value).ok().filter(|value| *value <= 100);
        let memory_swappiness = message.memory_swappiness.map(|value| {
            percentage(value).ok_or_else(|| Invalid::new("mem_swappiness", "must be between 0 and 100"))
        });
        let score = i16::try_from(message.oom_score_adj).ok().filter(|score| (-1000..=1000).contains(score));
        Ok(KernelSettings {
            memory_swap: message.memory_swap,
            memory_swappiness: memory_swappiness.transpose()?,
            oom_score_adj: score
                .ok_or_else(|| Invalid::new("oom_score_adj", "must be between -1000 and 1000"))?,
            oom_kill_disable: message.oom_kill_disable,
            cpu_shares: message.cpu_shares,
            cpu_period: message.cpu_period,
            cpu_quota: message.cpu_quota,
            cpu_rt_period: message.cpu_rt_period,
            cpu_rt_runtime: message.cpu_rt_runtime,
            cpuset: message.cpuset,
            shm_size: message.shm_size,
        })
    }
}

impl From<&KernelSettings> for v1::KernelSettings {
    fn from(settings: &KernelSettings) -> Self {
        v1::KernelSettings {
            memory_swap: settings.memory_swap,
            memory_swappiness: settings.memory_swappiness.map(u32::from),
            oom_score_adj: i32::from(settings.oom_score_adj),
            oom_kill_disable: settings.oom_kill_disable,
            cpu_shares: settings.cpu_shares,
            cpu_period: settings.cpu_period,
            cpu_quota: settings.cpu_quota,
            cpu_rt_period: settings.cpu_rt_period,
            cpu_rt_runtime: settings.cpu_rt_runtime,
            cpuset: settings.cpuset.clone(),
            shm_size: settings.shm_size,
        }
    }
}

impl TryFrom<v1::BlockIo> for BlockIo {
    type Error = Invalid;

    fn try_from(message: v1::BlockIo) -> Result<Self, Invalid> {
        // Messages have one type for weights and rates, so the weight is in the field `rate` after
        // conversion.
        let convert_weight = |value: v1::DeviceValue| {
            let device = convert_device(value)?;
            Ok(DeviceWeight { weight: check_weight(device.rate)?, path: device.path })
        };
        limits::check_count("blkio_config", message.device_weights.len())?;
        Ok(BlockIo {
            weight: message.weight.map(|value| check_weight(u64::from(value))).transpose()?,
            device_weights: message
                .device_weights
                .into_iter()
                .map(convert_weight)
                .collect::<Result<_, Invalid>>()?,
            read_bps: convert_rates(message.read_bps)?,
            write_bps: convert_rates(message.write_bps)?,
            read_iops: convert_rates(message.read_iops)?,
            write_iops: convert_rates(message.write_iops)?,
        })
    }
}

fn check_weight(value: u64) -> Result<u16, Invalid> {
    let weight = u16::try_from(value).ok().filter(|weight| (10..=1000).contains(weight));
    weight.ok_or_else(|| Invalid::new("blkio_config", "a weight must be between 10 and 1000"))
}

fn convert_rates(values: Vec<v1::DeviceValue>) -> Result<Vec<DeviceRate>, Invalid> {
    limits::check_count("blkio_config", values.len())?;
    values.into_iter().map(convert_device).collect()
}

fn convert_device(value: v1::DeviceValue) -> Result<DeviceRate, Invalid> {
    limits::check_text("blkio_config", &value.path)?;
    if !value.path.starts_with('/') {
        return Err(Invalid::new("blkio_config", format!("\"{}\" is not an absolute path", value.path)));
    }
    Ok(DeviceRate { path: value.path, rate: value.value })
}

impl From<&BlockIo> for v1::BlockIo {
    fn from(block_io: &BlockIo) -> Self {
        let weight = |device: &DeviceWeight| v1::DeviceValue {
            path: device.path.clone(),
            value: u64::from(device.weight),
        };
        let rate = |device: &DeviceRate| v1::DeviceValue { path: device.path.clone(), value: device.rate };
        v1::BlockIo {
            weight: block_io.weight.map(u32::from),
            device_weights: block_io.device_weights.iter().map(weight).collect(),
            read_bps: block_io.read_bps.iter().map(rate).collect(),
            write_bps: block_io.write_bps.iter().map(rate).collect(),
            read_iops: block_io.read_iops.iter().map(rate).collect(),
            write_iops: block_io.write_iops.iter().map(rate).collect(),
        }
    }
}

impl TryFrom<v1::Dns> for Dns {
    type Error = Invalid;

    fn try_from(message: v1::Dns) -> Result<Self, Invalid> {
        let v1::Dns { servers, search, options } = message;
        limits::check_count("dns", servers.len())?;
        if let Some(server) = servers.iter().find(|server| server.parse::<IpAddr>().is_err()) {
            return Err(Invalid::new("dns", format!("\"{server}\" is not an address")));
        }
        for (field, list) in [("dns_search", &search), ("dns_opt", &options)] {
            limits::check_texts(field, list.iter())?;
            // Each entry becomes a word in a line of resolv.conf.
            if list.iter().any(|keyword| keyword.is_empty() || keyword.contains(char::is_whitespace)) {
                return Err(Invalid::new(field, "has an entry that is empty or contains white space"));
            }
            list.iter().try_for_each(|keyword| super::check_line(field, keyword))?;
        }
        Ok(Dns { servers, search, options })
    }
}

impl From<&Dns> for v1::Dns {
    fn from(dns: &Dns) -> Self {
        v1::Dns { servers: dns.servers.clone(), search: dns.search.clone(), options: dns.options.clone() }
    }
}
