//! A sample: the usage of a node, its services and its routes in one interval. Except for the peak of
//! memory, all values are sums, so samples merge by addition.
//!
//! These protobuf messages are stored on disk. New fields and values are added at the end, and earlier
//! versions ignore them.

use std::collections::BTreeMap;

use prost::Message;
use wharf_proto::v1::Kind;
use wharf_routes::control::RequestSums;

/// Largest number of series that replicas add to a stored sample. More would shorten the history of all.
const MAX_EXTRA_SERIES: usize = 100;

/// Measurements of one interval.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Sample {
    /// Start, in milliseconds since 1970.
    #[prost(uint64, tag = "1")]
    pub(super) start: u64,
    /// Length of the interval in milliseconds, without gaps in which the agent did not measure.
    #[prost(uint64, tag = "2")]
    pub(super) millis: u64,
    #[prost(message, repeated, tag = "3")]
    pub(super) series: Vec<Series>,
}

/// Measurements of one subject.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Series {
    #[prost(message, required, tag = "1")]
    pub(super) subject: Subject,
    #[prost(message, required, tag = "2")]
    pub(super) totals: Totals,
}

/// The node, a service or a route, or the part of one replica in it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(super) struct Subject {
    /// A [`Kind`].
    #[prost(int32, tag = "1")]
    pub(super) kind: i32,
    /// Stack of the subject, which decides who may read the measurements; empty for the node.
    #[prost(string, tag = "2")]
    pub(super) stack: String,
    /// Full name of the service or route; empty for the node.
    #[prost(string, tag = "3")]
    pub(super) name: String,
    /// Creation time of a service; 0 for the others.
    #[prost(uint64, tag = "4")]
    pub(super) created: u64,
    /// For a service, the end of a replica's name, such as `.3`. For a route, its whole name. Empty for the
    /// usage that is attributed to no replica.
    #[prost(string, tag = "5")]
    pub(super) replica: String,
}

impl Subject {
    pub(super) fn is(&self, kind: Kind) -> bool {
        self.kind == i32::from(kind)
    }

    /// Returns the full name of the replica, such as `shop/web.3`, if there is one.
    pub(super) fn format_replica(&self) -> Option<String> {
        let start = if self.is(Kind::Service) { self.name.as_str() } else { "" };
        (!self.replica.is_empty()).then(|| format!("{start}{}", self.replica))
    }
}

/// Sums of one subject.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Totals {
    /// Sums, indexed by [`Value`]. Entries beyond the end are 0.
    #[prost(uint64, repeated, tag = "1")]
    values: Vec<u64>,
    /// Times of the deployments that have brought new tasks.
    #[prost(uint64, repeated, tag = "2")]
    pub(super) deployments: Vec<u64>,
    /// Highest memory of a single container, in KiB.
    #[prost(uint64, tag = "3")]
    pub(super) peak_kib: u64,
}

/// Index of a sum in [`Totals`]. Gauges, such as memory, are multiplied by their duration, so that they can
/// be summed too.
#[derive(Clone, Copy, Debug)]
pub(super) enum Value {
    CpuMicros,
    MemoryKibSeconds,
    BytesRead,
    BytesWritten,
    BytesReceived,
    BytesSent,
    Restarts,
    DiskKibSeconds,
    Requests,
    Errors,
    TimedRequests,
    RequestMicros,
    SlowRequests,
}

impl Totals {
    pub(super) fn get(&self, value: Value) -> u64 {
        self.values.get(value as usize).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, value: Value, amount: u64) {
        self.add_at(value as usize, amount);
    }

    fn add_at(&mut self, index: usize, amount: u64) {
        if amount > 0 {
            self.values.resize(self.values.len().max(index + 1), 0);
            self.values[index] = self.values[index].saturating_add(amount);
        }
    }

    /// Records the time of a deployment once. The time 0 means that it is unknown.
    pub(super) fn add_deployment(&mut self, at: u64) {
        if at > 0 && !self.deployments.contains(&at) {
            self.deployments.push(at);
        }
    }

    pub(super) fn add_all(&mut self, other: &Totals) {
        self.peak_kib = self.peak_kib.max(other.peak_kib);
        for (index, amount) in other.values.iter().enumerate() {
            self.add_at(index, *amount);
        }
        for at in &other.deployments {
            self.add_deployment(*at);
        }
    }

    /// Returns by how much each counter has grown since `earlier`. A counter that has fallen gives 0.
    pub(super) fn subtract(&self, earlier: &Totals) -> Totals {
        let before = earlier.values.iter().copied().chain(std::iter::repeat(0));
        let values = self.values.iter().zip(before).map(|(now, before)| now.saturating_sub(before));
        Totals { values: values.collect(), ..Totals::default() }
    }
}

impl<const N: usize> From<[(Value, u64); N]> for Totals {
    fn from(amounts: [(Value, u64); N]) -> Self {
        let mut totals = Totals::default();
        for (value, amount) in amounts {
            totals.add(value, amount);
        }
        totals
    }
}

impl From<&RequestSums> for Totals {
    fn from(sums: &RequestSums) -> Self {
        Totals::from([
            (Value::Requests, sums.requests),
            (Value::Errors, sums.errors),
            (Value::TimedRequests, sums.timed),
            (Value::RequestMicros, sums.micros),
            (Value::SlowRequests, sums.slow),
        ])
    }
}

/// Sums up the replicas of the subjects that have the most, until at most [`MAX_EXTRA_SERIES`] series are
/// left beyond one for each subject.
pub(super) fn limit_replicas(series: Vec<Series>) -> Vec<Series> {
    let mut by_subject: BTreeMap<Subject, Vec<Series>> = BTreeMap::new();
    for part in series {
        by_subject.entry(Subject { replica: String::new(), ..part.subject.clone() }).or_default().push(part);
    }
    let mut subjects = Vec::from_iter(by_subject);
    subjects.sort_by_key(|(_, parts)| parts.len());
    let mut extra = 0;
    let mut limited = Vec::new();
    for (subject, parts) in subjects {
        extra += parts.len() - 1;
        if extra <= MAX_EXTRA_SERIES {
            limited.extend(parts);
        } else {
            let mut totals = Totals::default();
            for part in &parts {
                totals.add_all(&part.totals);
            }
            limited.push(Series { subject, totals });
        }
    }
    limited
}

/// Converts a map of sums into a list of series.
pub(super) fn list_series(totals: BTreeMap<Subject, Totals>) -> Vec<Series> {
    totals.into_iter().map(|(subject, totals)| Series { subject, totals }).collect()
}

/// Merges samples into one, which starts with the first of them.
pub(super) fn merge_samples(samples: &[Sample]) -> Sample {
    let mut totals: BTreeMap<Subject, Totals> = BTreeMap::new();
    for series in samples.iter().flat_map(|sample| &sample.series) {
        totals.entry(series.subject.clone()).or_default().add_all(&series.totals);
    }
    Sample {
        start: samples.first().map_or(0, |first| first.start),
        millis: samples.iter().map(|sample| sample.millis).fold(0, u64::saturating_add),
        series: list_series(totals),
    }
}

/// Rounds `time` down to a multiple of `length`.
pub(super) fn align(time: u64, length: u64) -> u64 {
    time - time % length.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_with_very_many_replicas_is_stored_as_their_sum() {
        let create = |name: &'static str, replicas: usize| {
            (1..=replicas).map(move |slot| Series {
                subject: Subject { name: name.to_owned(), replica: format!(".{slot}"), ..Subject::default() },
                totals: [(Value::CpuMicros, 1)].into(),
            })
        };
        let limited = limit_replicas(create("many", 101).chain(create("two", 2)).collect());
        let found = limited.iter().map(|Series { subject, totals }| {
            (subject.name.as_str(), subject.replica.as_str(), totals.get(Value::CpuMicros))
        });
        assert_eq!(Vec::from_iter(found), [("two", ".1", 1), ("two", ".2", 1), ("many", "", 101)]);
    }
}
