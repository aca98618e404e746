//! Computes a usage graph: chooses the time step between its points, and adds up the series of all nodes.
//!
//! Agents store older measurements at a coarser resolution (`RESOLUTIONS` lists each resolution with its
//! maximum age), so the step depends on how far back a request reaches. A *mark* is an event that is shown in
//! the graph, such as a deployment. Times are in milliseconds, and 0 in a request selects the default.

use std::collections::BTreeMap;

use wharf_proto::{
    history::{DAY, DEPLOYMENT, HOUR, MAX_MARKS, MAX_POINTS, MAX_SERIES, MINUTE, RESOLUTIONS},
    v1::{MissingNode, UsageHistory, UsageMark, UsagePoint, UsageQuery, UsageRequest, UsageSeries},
};

/// Lengths of steps in minutes.
const STEPS: [u64; 12] = [1, 2, 5, 10, 20, 30, 60, 120, 180, 360, 720, 1440];

/// Returns the query for the agents, with the shortest step that the stored resolution and the number of
/// points allow. Returns `None` if the requested period is empty, or older than all stored data.
pub(super) fn choose_steps(request: &UsageRequest, now: u64) -> Option<UsageQuery> {
    // The coarsest resolution is kept longest.
    let (_, longest_retention) = RESOLUTIONS[2];
    let until = if request.until == 0 { now } else { request.until.min(now) };
    let since = request.since.max(now.saturating_sub(longest_retention));
    if since > until {
        return None;
    }
    // The finest resolution that reaches back to `since`.
    let stored = RESOLUTIONS.into_iter().find(|(_, max_age)| now - since <= *max_age);
    let resolution = stored.map_or(HOUR, |(resolution, _)| resolution);
    let max_points = if request.points == 0 { MAX_POINTS } else { request.points.min(MAX_POINTS) };
    // A step must consist of whole stored samples, and the period must touch at most `max_points` steps.
    let fits =
        |step: &u64| step.is_multiple_of(resolution) && until / step - since / step < u64::from(max_points);
    let step = STEPS.into_iter().map(|minutes| minutes * MINUTE).find(fits).unwrap_or(DAY);
    // Widen the period to whole steps. With a step of 10 minutes, 12:03 to 12:27 becomes 12:00 to 12:30.
    let since = since / step * step;
    let until = (until / step + 1) * step;
    Some(UsageQuery {
        kind: request.kind,
        by_replica: request.by_replica,
        since,
        until,
        step,
        ..UsageQuery::default()
    })
}

/// Sum of the answers so far.
#[derive(Default)]
pub(super) struct UsageSum {
    /// The points of each series by their time. A series is identified by its name, stack and replica.
    series: BTreeMap<(String, String, String), BTreeMap<u64, UsagePoint>>,
    /// Counts by time, kind and service.
    marks: BTreeMap<(u64, String, String), u64>,
    is_truncated: bool,
}

impl UsageSum {
    /// Adds a part of a node's answer.
    pub(super) fn add(&mut self, query: &UsageQuery, part: UsageHistory) {
        let is_in_range = |at: u64| (query.since..query.until).contains(&at);
        self.is_truncated |= part.truncated;
        for series in part.series {
            let sums = self.series.entry((series.name, series.stack, series.replica)).or_default();
            for point in series.points.iter().filter(|point| is_in_range(point.at)) {
                let at = point.at / query.step * query.step;
                sums.entry(at).or_insert(UsagePoint { at, ..UsagePoint::default() }).add(point);
            }
            // Dropping the last series in sort order gives the same result in whichever order the nodes
            // answer.
            if self.series.len() > MAX_SERIES {
                self.series.pop_last();
                self.is_truncated = true;
            }
        }
        for mark in part.marks.into_iter().filter(|mark| is_in_range(mark.at)) {
            // All nodes of a service report the same deployment, so its counts are not added up.
            let added = if mark.kind == DEPLOYMENT { 0 } else { mark.count };
            let count = self.marks.entry((mark.at, mark.kind, mark.service)).or_default();
            *count = count.saturating_add(added);
            if self.marks.len() > MAX_MARKS {
                self.marks.pop_first();
            }
        }
    }

    pub(super) fn finish(self, query: &UsageQuery, missing_nodes: Vec<MissingNode>) -> UsageHistory {
        let series = self.series.into_iter().map(|((name, stack, replica), points)| UsageSeries {
            name,
            stack,
            replica,
            points: points.into_values().collect(),
        });
        let marks =
            self.marks.into_iter().map(|((at, kind, service), count)| UsageMark { at, kind, service, count });
        UsageHistory {
            series: series.collect(),
            marks: marks.collect(),
            missing_nodes,
            since: query.since,
            until: query.until,
            step: query.step,
            truncated: self.is_truncated,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::history::RESTART;

    const NOW: u64 = 20_000 * DAY + 1234;

    #[test]
    fn steps_are_as_short_as_the_number_of_points_and_the_age_allow() {
        let choose = |since_ago: u64, until_ago: u64, points| {
            let request = UsageRequest {
                since: NOW - since_ago,
                until: NOW - until_ago,
                points,
                ..UsageRequest::default()
            };
            choose_steps(&request, NOW)
                .map(|query| (query.step / MINUTE, (query.until - query.since) / query.step))
        };
        assert_eq!(
            [HOUR, DAY, 7 * DAY].map(|ago| choose(ago, 0, 0).unwrap()),
            [(1, 61), (10, 145), (60, 169)]
        );
        assert_eq!(choose(HOUR, 0, 13), Some((5, 13)));
        assert_eq!(choose(13 * HOUR, 12 * HOUR, 0), Some((1, 61)));
        assert_eq!(choose(31 * HOUR, 30 * HOUR, 0), Some((10, 7)));
        assert_eq!(choose(NOW, 0, u32::MAX), Some((60, 193)));
        assert_eq!((choose(HOUR, DAY, 0), choose(30 * DAY, 20 * DAY, 0)), (None, None));
    }

    #[test]
    fn the_values_and_restarts_of_nodes_add_up_and_a_deployment_counts_once() {
        let query = UsageQuery { since: 10, until: 30, step: 10, ..UsageQuery::default() };
        let point = |at, memory| UsagePoint { at, memory, ..UsagePoint::default() };
        let mark =
            |kind: &str| UsageMark { at: 10, kind: kind.to_owned(), service: "a/b".to_owned(), count: 1 };
        let mut sum = UsageSum::default();
        for points in [vec![point(10, 1), point(30, 9)], vec![point(10, 2), point(20, 4)]] {
            let series = vec![UsageSeries { points, ..UsageSeries::default() }];
            let marks = vec![mark(DEPLOYMENT), mark(RESTART)];
            sum.add(&query, UsageHistory { series, marks, ..UsageHistory::default() });
        }
        let history = sum.finish(&query, Vec::new());
        assert_eq!(history.series[0].points, [point(10, 3), point(20, 4)]);
        let marks = Vec::from_iter(history.marks.iter().map(UsageMark::describe));
        assert_eq!(marks, ["a/b was deployed", "a/b restarted 2 times"]);
    }
}
