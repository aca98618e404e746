//! Rejects invalid values that would otherwise fail only when the container starts.

use std::ops::RangeInclusive;

use caps::Capability;

use crate::{
    containers::{
        request::{Config, HostConfig},
        signal::parse_signal,
    },
    error::ApiError,
};

/// Range of `oom_score_adj`. If memory runs out, the kernel prefers to kill processes with a high value.
const OOM_SCORES: RangeInclusive<i32> = -1000..=1000;

pub(super) fn check(config: &Config, host: &HostConfig) -> Result<(), ApiError> {
    if !config.stop_signal.is_empty() {
        parse_signal(&config.stop_signal)?;
    }
    if !host.isolation.is_empty() && !host.isolation.eq_ignore_ascii_case("default") {
        return Err(ApiError::invalid(format!(
            "Invalid isolation: {:?} - linux only supports 'default'",
            host.isolation
        )));
    }
    if !OOM_SCORES.contains(&host.oom_score_adj) {
        return Err(ApiError::invalid(format!(
            "Invalid value {}, range for oom score adj is [-1000, 1000]",
            host.oom_score_adj
        )));
    }
    check_capabilities("CapAdd", host.cap_add.as_deref().unwrap_or_default())?;
    check_capabilities("CapDrop", host.cap_drop.as_deref().unwrap_or_default())
}

fn check_capabilities(field: &str, names: &[String]) -> Result<(), ApiError> {
    for name in names {
        let upper = name.to_ascii_uppercase();
        let plain = upper.strip_prefix("CAP_").unwrap_or(&upper);
        let full_name = format!("CAP_{plain}");
        if plain != "ALL" && full_name.parse::<Capability>().is_err() {
            return Err(ApiError::invalid(format!("invalid {field}: unknown capability: {full_name:?}")));
        }
    }
    Ok(())
}
