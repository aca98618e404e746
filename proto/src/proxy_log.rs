//! Selects requests in the access logs of the proxies. Agents filter their own logs. The leader repeats that,
//! because agents of the previous release know neither these filters nor the reader's rights.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use serde::Deserialize;
use wharf_units::to_utc;

use crate::{
    history::{is_selected_by, list_replica_names},
    v1::ReadProxyLogRequest,
};

/// Largest number of lines in a response.
pub const MAX_LINES: u32 = 5000;
/// Last millisecond that is formatted: the start of the year 9000.
const MAX_MILLIS: u64 = 221_845_392_000_000;

/// Fields of a line by which it is selected.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LoggedRequest {
    /// Start in RFC 3339 with milliseconds, so that the texts sort like the times.
    #[serde(rename = "StartUTC")]
    pub start: String,
    downstream_status: u32,
    /// Nanoseconds.
    duration: u64,
    /// Empty for a request without a route.
    stack: String,
    router_name: String,
    task: String,
    #[serde(rename = "TaskID")]
    task_id: String,
    problem: Option<String>,
}

impl LoggedRequest {
    fn has_name(&self, name: &str) -> bool {
        let route = format!("{}/{}", self.stack, self.router_name);
        // The name of a replica is that of its service, a dot and its slot.
        let is_replica_or_service = |replica: &&str| {
            replica.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        is_selected_by(name, &self.stack, &route)
            || list_replica_names(&self.task).iter().any(is_replica_or_service)
            || self.task_id == name
    }
}

/// The conditions of a request for the log, with its times in the form of the lines.
pub struct RequestFilter<'a> {
    request: &'a ReadProxyLogRequest,
    since: String,
    until: String,
    /// Creation time of each readable stack; `None` if everything is readable.
    readable: Option<BTreeMap<&'a str, String>>,
}

pub(crate) fn format_time(millis: u64) -> String {
    format!("{:.3}", to_utc(UNIX_EPOCH + Duration::from_millis(millis.min(MAX_MILLIS))))
}

impl<'a> RequestFilter<'a> {
    /// Creates the filter. A leader of the previous release asks only for admins, and sends no `readable`.
    #[must_use]
    pub fn new(request: &'a ReadProxyLogRequest) -> Self {
        let readable = request.readable.as_ref().filter(|readable| !readable.all).map(|readable| {
            readable.created.iter().map(|(stack, created)| (stack.as_str(), format_time(*created))).collect()
        });
        RequestFilter {
            request,
            since: format_time(request.since.unwrap_or(0)),
            until: format_time(request.until.unwrap_or(MAX_MILLIS)),
            readable,
        }
    }

    /// Returns whether the reader may see a line, and has asked for it.
    #[must_use]
    pub fn selects(&self, line: &LoggedRequest) -> bool {
        let ReadProxyLogRequest { names, statuses, min_duration, only_problems, .. } = self.request;
        // Older requests belong to an earlier stack of the same name.
        let is_readable = self.readable.as_ref().is_none_or(|stacks| {
            stacks.get(line.stack.as_str()).is_some_and(|created| line.start >= *created)
        });
        is_readable
            && line.start >= self.since
            && line.start <= self.until
            && line.duration / 1_000_000 >= *min_duration
            && (!*only_problems || line.problem.is_some())
            && (statuses.is_empty()
                || statuses.iter().any(|range| (range.first..=range.last).contains(&line.downstream_status)))
            && (names.is_empty() || names.iter().any(|name| line.has_name(name)))
    }
}
