//! Converts Docker's health checks to Wharf's. Docker has times in nanoseconds, and Wharf in milliseconds.

use wharf_model::ids::Millis;
use wharf_proto::v1;

use crate::{containers::request::Healthcheck, error::ApiError};

/// Docker's default for both the interval and the timeout.
const DEFAULT_TIME: Millis = Millis::from_secs(30);
/// Docker's default for the number of retries.
const DEFAULT_RETRIES: u32 = 3;
/// Docker's default for the interval during the start period.
const DEFAULT_START_INTERVAL: Millis = Millis::from_secs(5);

/// Converts a health check. Settings that are absent get Docker's defaults. A check without a test is
/// disabled: callers have already considered the check of the image.
pub(crate) fn convert_health_check(check: &Healthcheck) -> Result<v1::HealthCheck, ApiError> {
    let disabled = || v1::HealthCheck { test: vec!["NONE".to_owned()], ..v1::HealthCheck::default() };
    let words = check.test.as_deref().unwrap_or_default();
    let test = match words {
        [] => return Ok(disabled()),
        [kind, ..] if kind == "NONE" => return Ok(disabled()),
        [kind, _, ..] if kind == "CMD" => words.to_vec(),
        [kind, line @ ..] if kind == "CMD-SHELL" && !line.is_empty() => vec![kind.clone(), line.join(" ")],
        [kind, ..] => {
            return Err(ApiError::invalid(format!(
                "Healthcheck.Test: {kind:?} must be NONE, or CMD or CMD-SHELL with a command"
            )));
        }
    };
    let millis = |name: &str, nanos: i64, default: u64| match u64::try_from(nanos) {
        Ok(0) => Ok(default),
        Ok(nanos) if nanos >= 1_000_000 => Ok(nanos / 1_000_000),
        _ => Err(ApiError::invalid(format!("{name} in Healthcheck cannot be less than 1ms"))),
    };
    let retries = u32::try_from(check.retries)
        .map_err(|_| ApiError::invalid("Retries in Healthcheck cannot be negative"))?;
    Ok(v1::HealthCheck {
        test,
        interval: millis("Interval", check.interval, DEFAULT_TIME.0)?,
        timeout: millis("Timeout", check.timeout, DEFAULT_TIME.0)?,
        retries: if retries == 0 { DEFAULT_RETRIES } else { retries },
        start_period: millis("StartPeriod", check.start_period, 0)?,
        start_interval: millis("StartInterval", check.start_interval, DEFAULT_START_INTERVAL.0)?,
    })
}
