//! Constants and helpers for the usage history (measurements of CPU, memory and requests over time) and for
//! the logs of removed tasks. Agents store this data, controllers merge it, and clients show it, so all three
//! must agree on these rules. A *mark* is an event in a chart, such as a deployment. Times are in
//! milliseconds.

use crate::v1::{ReadableStacks, RemovedLog, Reservation, UsageHistory, UsageMark, UsagePoint, UsageSeries};

/// Milliseconds of a minute.
pub const MINUTE: u64 = 60_000;
/// Milliseconds of an hour.
pub const HOUR: u64 = 60 * MINUTE;
/// Milliseconds of a day.
pub const DAY: u64 = 24 * HOUR;

/// Resolutions in which agents store measurements, as pairs of the duration of a sample and its retention
/// time.
pub const RESOLUTIONS: [(u64, u64); 3] = [(MINUTE, 25 * HOUR), (10 * MINUTE, 2 * DAY), (HOUR, 8 * DAY)];
/// Largest number of points in a series.
pub const MAX_POINTS: u32 = 200;
/// Largest number of series in a response.
pub const MAX_SERIES: usize = 1000;
/// Largest number of marks in a response.
pub const MAX_MARKS: usize = 500;
/// Largest number of hashes in [`crate::v1::StoredNames`], the list of names for which a node has
/// measurements or logs.
pub const MAX_STORED_NAMES: usize = 10_000;
/// Largest number of routes in [`crate::v1::RecentUsage`].
pub const MAX_RECENT_ROUTES: usize = 1000;
/// Number of consecutive failed requests after which an HTTP route is considered broken. An agent reports at
/// most this many failures.
pub const FAILURE_STREAK: usize = 5;
/// Time for which the success or failure of a route's last request is remembered, in milliseconds.
pub const OUTCOME_LIFETIME: u64 = 7 * 24 * HOUR;
/// Largest number of volumes whose sizes an agent reports.
pub const MAX_LARGEST_VOLUMES: usize = 3;
/// Largest number of containers whose sizes an agent reports.
pub const MAX_LARGEST_CONTAINERS: usize = 3;
/// Greatest length of the directory that it names for each, in bytes.
pub const MAX_DIRECTORY_BYTES: usize = 200;

/// Kind of a mark for a new version of a service.
pub const DEPLOYMENT: &str = "deployment";
/// Kind of a mark for a program that was started again.
pub const RESTART: &str = "restart";

/// Returns the names by which users find a service or route, such as `["shop/web", "web", "shop"]`.
#[must_use]
pub fn list_names<'a>(stack: &'a str, full_name: &'a str) -> [&'a str; 3] {
    [full_name, full_name.split_once('/').map_or(full_name, |(_, name)| name), stack]
}

/// Returns the stack of a name such as `shop/`, which never means a service or a route.
fn parse_stack_name(name: &str) -> Option<&str> {
    name.strip_suffix('/').filter(|stack| !stack.is_empty())
}

/// Returns whether a name that a user has typed selects a service or route.
#[must_use]
pub fn is_selected_by(name: &str, stack: &str, full_name: &str) -> bool {
    match parse_stack_name(name) {
        Some(wanted) => wanted == stack,
        None => list_names(stack, full_name).contains(&name),
    }
}

/// Returns the hash that a node lists if it may have something for a name that a user has typed.
#[must_use]
pub fn hash_typed_name(name: &str) -> u32 {
    hash_name(parse_stack_name(name).unwrap_or(name))
}

/// Returns the names by which users find a replica, such as `["shop/web.3", "web.3"]`.
#[must_use]
pub fn list_replica_names(full_name: &str) -> [&str; 2] {
    [full_name, full_name.split_once('/').map_or(full_name, |(_, name)| name)]
}

/// Returns the part of a removal's plan about the history that only this node has.
#[must_use]
pub fn describe_lost_history(node: &str) -> String {
    format!(
        "node {node}: its logs and measurements go, so wharf logs, proxy logs and stats --since will lack them"
    )
}

/// Returns the hash of a name (FNV-1a). Agents and controllers compare these hashes, so the function must
/// stay the same in all versions.
#[must_use]
pub fn hash_name(name: &str) -> u32 {
    name.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

impl ReadableStacks {
    /// Returns whether the user may read data of a stack whose recording began at the time `origin`.
    ///
    /// With `all`, the user may read everything. Otherwise, `created` has the creation time of each readable
    /// stack. Older data is refused, because it belongs to an earlier stack with the same name.
    #[must_use]
    pub fn allows(&self, stack: &str, origin: u64) -> bool {
        self.all || self.created.get(stack).is_some_and(|created| origin >= *created)
    }
}

impl RemovedLog {
    /// Returns the names by which users find the log, in the order of their precedence.
    #[must_use]
    pub fn list_names(&self) -> [&str; 5] {
        let [service, short_service, stack] = list_names(&self.stack, &self.service);
        [service, &self.task, short_service, stack, &self.task_id]
    }
}

impl UsageHistory {
    /// Returns the series that reach up to the present, each with the amounts that it has used last.
    pub fn list_recent(&self) -> impl Iterator<Item = (&UsageSeries, Reservation)> {
        // The last step has just begun, so some nodes may lack it. It serves only if the one before has no
        // point.
        let since = self.until.saturating_sub(self.step.saturating_mul(2));
        self.series.iter().filter_map(move |series| {
            let point = series.points.iter().find(|point| point.at >= since)?;
            Some((series, Reservation { nano_cpus: (point.cpus * 1e9) as u64, memory: point.memory }))
        })
    }
}

impl UsagePoint {
    /// Adds what another node has measured at the same time.
    pub fn add(&mut self, other: &UsagePoint) {
        self.cpus += other.cpus;
        self.peak_memory = self.peak_memory.max(other.peak_memory);
        for (sum, value) in [
            (&mut self.memory, other.memory),
            (&mut self.read, other.read),
            (&mut self.written, other.written),
            (&mut self.received, other.received),
            (&mut self.sent, other.sent),
            (&mut self.disk_used, other.disk_used),
            (&mut self.requests, other.requests),
            (&mut self.errors, other.errors),
            (&mut self.timed_requests, other.timed_requests),
            (&mut self.request_micros, other.request_micros),
            (&mut self.slow_requests, other.slow_requests),
        ] {
            *sum = sum.saturating_add(value);
        }
    }

    /// Returns the mean duration of the requests in microseconds, if there were any.
    #[must_use]
    pub fn compute_mean_duration(&self) -> Option<u64> {
        self.request_micros.checked_div(self.timed_requests)
    }
}

impl UsageMark {
    /// Describes the mark for people.
    #[must_use]
    pub fn describe(&self) -> String {
        // Each mark that is not a deployment is a restart. Without a service, it is a restart of the agent.
        match (self.kind.as_str(), self.service.as_str()) {
            (DEPLOYMENT, service) => format!("{service} was deployed"),
            (_, "") if self.count > 1 => format!("the agent started {} times", self.count),
            (_, "") => "the agent started".to_owned(),
            (_, service) if self.count > 1 => format!("{service} restarted {} times", self.count),
            (_, service) => format!("{service} restarted"),
        }
    }
}

/// Formats microseconds for people.
#[must_use]
pub fn format_micros(micros: u64) -> String {
    match micros {
        0..10_000 => format!("{:.1} ms", micros as f64 / 1e3),
        10_000..1_000_000 => format!("{} ms", micros / 1000),
        _ => format!("{:.1} s", micros as f64 / 1e6),
    }
}
