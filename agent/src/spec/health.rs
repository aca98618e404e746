//! Determines a container's health check: the task's, the image's, or the image's command with the task's
//! intervals.

use wharf_image::{Healthcheck, ImageConfig};
use wharf_model::{ContainerSpec, HealthCheck, HealthTest, ids::Millis};

/// Returns the health check of a container, if it has one.
pub fn find_health_check(spec: &ContainerSpec, image: &ImageConfig) -> Option<HealthCheck> {
    let image_check = image.healthcheck.as_ref().map(convert_image_check);
    let check = match &spec.healthcheck {
        // `HealthTest::Image` means that the task sets only intervals, and takes the command from the image.
        Some(task_check) if task_check.test == HealthTest::Image => merge(task_check, image_check?),
        Some(task_check) => task_check.clone(),
        None => image_check?,
    };
    if check.test == HealthTest::Disabled {
        return None;
    }
    // Apply Docker's defaults.
    Some(HealthCheck {
        interval: value_or(check.interval, Millis::from_secs(30)),
        timeout: value_or(check.timeout, Millis::from_secs(30)),
        retries: if check.retries == 0 { 3 } else { check.retries },
        start_interval: value_or(check.start_interval, Millis::from_secs(5)),
        ..check
    })
}

/// Combines the image's command with the intervals that the task specifies.
fn merge(task_check: &HealthCheck, image_check: HealthCheck) -> HealthCheck {
    HealthCheck {
        interval: value_or(task_check.interval, image_check.interval),
        timeout: value_or(task_check.timeout, image_check.timeout),
        retries: if task_check.retries == 0 { image_check.retries } else { task_check.retries },
        start_period: value_or(task_check.start_period, image_check.start_period),
        start_interval: value_or(task_check.start_interval, image_check.start_interval),
        test: image_check.test,
    }
}

/// Returns the default for 0, which means that no value is specified.
fn value_or(value: Millis, default: Millis) -> Millis {
    if value.is_zero() { default } else { value }
}

/// Converts the health check of an image. A check in an unknown form counts as disabled.
fn convert_image_check(check: &Healthcheck) -> HealthCheck {
    let test = match check.test.split_first() {
        Some((first, [line])) if first == "CMD-SHELL" => HealthTest::Shell(line.clone()),
        Some((first, words)) if first == "CMD" && !words.is_empty() => HealthTest::Exec(words.into()),
        _ => HealthTest::Disabled,
    };
    let millis = |nanos: u64| Millis(nanos.div_ceil(1_000_000));
    HealthCheck {
        test,
        interval: millis(check.interval),
        timeout: millis(check.timeout),
        retries: u32::try_from(check.retries).unwrap_or(u32::MAX),
        start_period: millis(check.start_period),
        start_interval: millis(check.start_interval),
    }
}
