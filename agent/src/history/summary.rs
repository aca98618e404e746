//! Aggregates samples (the stored sums of resource usage in an interval) into the answer to a `UsageQuery`.
//!
//! The query's time range is divided into steps. The answer has a series with one point per step for each
//! selected subject (the node, a service or a route), and *marks* for the restarts and deployments in the
//! range. Subjects that the user may not read are left out.

use std::collections::{BTreeMap, BTreeSet};

use wharf_proto::history::{DEPLOYMENT, MAX_MARKS, MAX_SERIES, RESTART, is_selected_by, list_replica_names};
use wharf_proto::v1::{Kind, UsageHistory, UsageMark, UsagePoint, UsageQuery, UsageSeries};

use super::sample::{Sample, Series, Subject, Totals, Value, align};

/// Sums of the samples so far, by the start of their step.
pub(super) struct Summary<'a> {
    query: &'a UsageQuery,
    /// Milliseconds in which the agent has measured, by the start of the step.
    measured: BTreeMap<u64, u64>,
    /// Sums by the subject's name, stack and replica, and then by the start of the step.
    series: BTreeMap<(String, String, String), BTreeMap<u64, Totals>>,
    /// Number of restarts, by the start of the step and the service or replica.
    restarts: BTreeMap<(u64, String), u64>,
    /// Time and service of each deployment.
    deployments: BTreeSet<(u64, String)>,
    is_truncated: bool,
}

impl<'a> Summary<'a> {
    pub(super) fn new(query: &'a UsageQuery) -> Self {
        Summary {
            query,
            measured: BTreeMap::new(),
            series: BTreeMap::new(),
            restarts: BTreeMap::new(),
            deployments: BTreeSet::new(),
            is_truncated: false,
        }
    }

    /// Adds a sample to the step in which it starts, unless that step is outside of the query's range.
    pub(super) fn add(&mut self, sample: &Sample) {
        let query = self.query;
        let step_start = align(sample.start, query.step);
        let range = query.since..query.until;
        if !range.contains(&step_start) {
            return;
        }
        *self.measured.entry(step_start).or_default() += sample.millis;
        for Series { subject, totals } in &sample.series {
            let replicas = select_replicas(query, subject);
            // A query for the node also shows the marks of its services.
            let wants_marks = !replicas.is_empty() || query.kind() == Kind::Node;
            if !wants_marks || !may_read(query, subject, sample.start) {
                continue;
            }
            if totals.get(Value::Restarts) > 0 {
                let own_names =
                    replicas.iter().map(|name| if name.is_empty() { &subject.name } else { name });
                for name in own_names.chain(replicas.is_empty().then_some(&subject.name)) {
                    *self.restarts.entry((step_start, name.clone())).or_default() +=
                        totals.get(Value::Restarts);
                }
            }
            let deployments = totals.deployments.iter().filter(|at| range.contains(*at));
            self.deployments.extend(deployments.map(|at| (*at, subject.name.clone())));
            for replica in replicas {
                let key = (subject.name.clone(), subject.stack.clone(), replica);
                if self.series.len() < MAX_SERIES || self.series.contains_key(&key) {
                    self.series.entry(key).or_default().entry(step_start).or_default().add_all(totals);
                } else {
                    self.is_truncated = true;
                }
            }
        }
    }

    /// Returns the answer. Of the marks, it keeps the newest `MAX_MARKS`.
    pub(super) fn finish(self) -> UsageHistory {
        let series = self.series.into_iter().map(|((name, stack, replica), steps)| {
            let convert = |(at, totals): (u64, Totals)| {
                // At least 1, because `create_point` divides by it.
                let measured_millis = self.measured.get(&at).copied().unwrap_or(0).max(1);
                create_point(at, &totals, measured_millis)
            };
            UsageSeries { name, stack, replica, points: steps.into_iter().map(convert).collect() }
        });
        let mark = |kind: &str, (at, service), count| UsageMark { at, kind: kind.to_owned(), service, count };
        let mut marks: Vec<UsageMark> =
            self.deployments.into_iter().map(|key| mark(DEPLOYMENT, key, 0)).collect();
        marks.extend(self.restarts.into_iter().map(|(key, count)| mark(RESTART, key, count)));
        marks.sort_by_key(|mark| mark.at);
        marks.drain(..marks.len().saturating_sub(MAX_MARKS));
        UsageHistory {
            series: series.collect(),
            marks,
            truncated: self.is_truncated,
            ..UsageHistory::default()
        }
    }
}

/// Returns the series of the answer to which a subject contributes: the name of its replica, an empty name
/// for the sum of all replicas, both or none.
fn select_replicas(query: &UsageQuery, subject: &Subject) -> Vec<String> {
    if subject.kind != query.kind {
        return Vec::new();
    }
    let is_whole_named = is_named(subject, &query.names);
    let replica = subject.format_replica();
    let is_summed = is_whole_named && (!query.by_replica || replica.is_none());
    let replica = replica.filter(|replica| {
        (is_whole_named && query.by_replica)
            || query.names.iter().any(|name| list_replica_names(replica).contains(&name.as_str()))
    });
    is_summed.then(String::new).into_iter().chain(replica).collect()
}

/// Returns whether one of `names` is the subject's full name, its short name or its stack. No names select
/// all.
fn is_named(subject: &Subject, names: &[String]) -> bool {
    names.is_empty() || names.iter().any(|name| is_selected_by(name, &subject.stack, &subject.name))
}

/// Returns whether the user of the query may see the subject in a sample that begins at `start`. The
/// permission covers a stack only from its creation, so that it does not reveal an earlier stack of the same
/// name.
fn may_read(query: &UsageQuery, subject: &Subject, start: u64) -> bool {
    // A route has no creation time, so the start of the sample is used instead: a sample that began before
    // the stack was created may contain requests of an earlier stack of the same name.
    let origin = if subject.is(Kind::Service) { subject.created } else { start };
    subject.is(Kind::Node)
        || query.readable.as_ref().is_some_and(|readable| readable.allows(&subject.stack, origin))
}

/// Converts the sums of a step, in which the agent has measured for `millis`, into averages and rates. The
/// numbers of requests remain sums.
fn create_point(at: u64, totals: &Totals, millis: u64) -> UsagePoint {
    let per_second = |value| totals.get(value).saturating_mul(1000) / millis;
    UsagePoint {
        at,
        cpus: per_second(Value::CpuMicros) as f64 / 1e6,
        memory: per_second(Value::MemoryKibSeconds).saturating_mul(1024),
        peak_memory: totals.peak_kib.saturating_mul(1024),
        read: per_second(Value::BytesRead),
        written: per_second(Value::BytesWritten),
        received: per_second(Value::BytesReceived),
        sent: per_second(Value::BytesSent),
        disk_used: per_second(Value::DiskKibSeconds).saturating_mul(1024),
        requests: totals.get(Value::Requests),
        errors: totals.get(Value::Errors),
        timed_requests: totals.get(Value::TimedRequests),
        request_micros: totals.get(Value::RequestMicros),
        slow_requests: totals.get(Value::SlowRequests),
    }
}

#[cfg(test)]
mod tests {
    use wharf_proto::history::MINUTE;
    use wharf_proto::v1::ReadableStacks;

    use super::*;

    /// Answers a query about four minutes. The stack `shop` was created again shortly after the start of the
    /// second one.
    fn answer(kind: Kind, name: &str, readable: ReadableStacks) -> UsageHistory {
        let names = name.split_terminator(' ').map(str::to_owned).collect();
        let readable = Some(readable);
        let (until, step) = (4 * MINUTE, 2 * MINUTE);
        let query =
            UsageQuery { kind: kind.into(), names, since: 0, until, step, readable, by_replica: false };
        let mut summary = Summary::new(&query);
        for minute in 0..5 {
            let create = |kind: Kind, name: &str, created, totals: Totals| {
                let stack = name.split('/').next().unwrap().to_owned();
                Series {
                    subject: Subject {
                        kind: kind.into(),
                        stack,
                        name: name.to_owned(),
                        created,
                        replica: String::new(),
                    },
                    totals,
                }
            };
            let created = if minute == 0 { 1 } else { MINUTE + 5 };
            let mut web = Totals::from([(Value::CpuMicros, 60_000_000), (Value::MemoryKibSeconds, 120)]);
            web.add_deployment(created);
            let series = vec![
                create(Kind::Node, "", 0, [(Value::BytesSent, 600)].into()),
                create(Kind::Service, "shop/web", created, web),
                create(Kind::Service, "blog/db", 1, [(Value::Restarts, 1)].into()),
                create(Kind::Route, "shop/web", 0, [(Value::Requests, 3)].into()),
            ];
            summary.add(&Sample { start: minute * MINUTE, millis: MINUTE, series });
        }
        summary.finish()
    }

    fn list_marks(history: &UsageHistory) -> Vec<String> {
        history.marks.iter().map(UsageMark::describe).collect()
    }

    #[test]
    fn points_have_means_of_levels_and_rates_and_sums_of_requests() {
        let all = || ReadableStacks { all: true, ..ReadableStacks::default() };
        for name in ["shop", "web", "shop/web"] {
            let history = answer(Kind::Service, name, all());
            let point = |at| UsagePoint { at, cpus: 1.0, memory: 2048, ..UsagePoint::default() };
            assert_eq!(
                (history.series.len(), &history.series[0].points),
                (1, &vec![point(0), point(2 * MINUTE)])
            );
            assert_eq!(list_marks(&history), ["shop/web was deployed"; 2]);
        }
        assert_eq!(answer(Kind::Route, "", all()).series[0].points[0].requests, 6);
        let node = answer(Kind::Node, "", all());
        assert_eq!((node.series.len(), node.series[0].points[0].sent), (1, 10));
        assert_eq!(list_marks(&node)[0], "blog/db restarted 2 times");
    }

    #[test]
    fn replicas_are_summed_unless_they_are_asked_for_and_older_samples_have_only_sums() {
        let kind = Kind::Service.into();
        let series = ["", ".1", ".2"].map(|replica| {
            let (stack, name) = ("shop".to_owned(), "shop/web".to_owned());
            let subject = Subject { kind, stack, name, created: 1, replica: replica.to_owned() };
            Series { subject, totals: [(Value::BytesSent, 60), (Value::Restarts, 1)].into() }
        });
        let sample = Sample { start: 0, millis: MINUTE, series: series.to_vec() };
        let ask = |name: &str, by_replica| {
            let readable = Some(ReadableStacks { all: true, ..ReadableStacks::default() });
            let names = vec![name.to_owned()];
            let query =
                UsageQuery { kind, names, since: 0, until: MINUTE, step: MINUTE, readable, by_replica };
            let mut summary = Summary::new(&query);
            summary.add(&sample);
            let history = summary.finish();
            let rows =
                history.series.iter().map(|series| format!("{}={}", series.replica, series.points[0].sent));
            Vec::from_iter(rows.chain(list_marks(&history)))
        };
        assert_eq!(ask("shop", false), ["=3", "shop/web restarted 3 times"]);
        assert_eq!(ask("web.2", false), ["shop/web.2=1", "shop/web.2 restarted"]);
        assert_eq!(ask("shop", true)[..3], ["=1", "shop/web.1=1", "shop/web.2=1"]);
    }

    #[test]
    fn users_get_nothing_of_other_stacks_or_of_an_earlier_one_with_the_same_name() {
        let shop = || ReadableStacks { all: false, created: [("shop".to_owned(), MINUTE + 5)].into() };
        let services = answer(Kind::Service, "", shop());
        assert_eq!((services.series.len(), services.series[0].points[0].cpus), (1, 0.5));
        assert_eq!(list_marks(&answer(Kind::Node, "", shop())), ["shop/web was deployed"]);
        let requests = &answer(Kind::Route, "shop", shop()).series[0].points;
        assert_eq!(Vec::from_iter(requests.iter().map(|point| point.at)), [2 * MINUTE]);
    }
}
