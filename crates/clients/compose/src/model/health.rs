//! Health check of a service.

use std::time::Duration;

use wharf_model::HealthTest;

/// Health check of a container. Absent values come from the image, or else from the defaults.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Healthcheck {
    /// Command of the check.
    pub test: HealthTest,
    /// Interval between checks.
    pub interval: Option<Duration>,
    /// Longest duration of a check.
    pub timeout: Option<Duration>,
    /// Number of consecutive failures after which the container is unhealthy.
    pub retries: Option<u32>,
    /// Time after the start in which failures are ignored.
    pub start_period: Option<Duration>,
    /// Interval between checks during the start period.
    pub start_interval: Option<Duration>,
}
