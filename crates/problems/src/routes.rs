//! Problems of routes.

use wharf_proto::v1::{Problem, Remedy, Route, RouteRequests};

use crate::{
    Kind, Severity,
    problem::{advise, create_problem},
};

/// Smallest number of errors that are a problem, and their smallest share of the requests in percent.
const MIN_ERRORS: u64 = 10;
const MIN_ERROR_PERCENT: u64 = 10;

/// Returns a problem if no request passes a route. `needs_tasks` is false if people have stopped its service, or if it has none.
#[must_use]
pub fn find_route_problem(route: &Route, needs_tasks: bool) -> Option<Problem> {
    if route.unusable {
        let remedy = advise("Correct the labels. To see all routes:", "wharf get routes -o wide");
        return Some(describe(
            route,
            Kind::RouteUnusable,
            Severity::Critical,
            "serves nobody",
            &route.problem,
            remedy,
        ));
    }
    (needs_tasks && route.tasks == 0).then(|| {
        let remedy = advise("See why:", format!("wharf describe {}", route.service));
        describe(
            route,
            Kind::RouteDown,
            Severity::Critical,
            "answers with 503",
            "No task is healthy.",
            remedy,
        )
    })
}

/// Returns a problem if many requests of the last minutes got a status from 500 on, unless the latest ones show a recovery.
#[must_use]
pub fn find_route_errors(route: &Route, counts: &RouteRequests) -> Option<Problem> {
    let has_recovered = counts.latest_requests >= MIN_ERRORS && counts.latest_errors == 0;
    let windows = [(counts.latest_requests, counts.latest_errors), (counts.requests, counts.errors)];
    let (requests, errors, percent) = windows.into_iter().find_map(|(requests, errors)| {
        let percent = errors.saturating_mul(100).checked_div(requests)?;
        (errors >= MIN_ERRORS && percent >= MIN_ERROR_PERCENT).then_some((requests, errors, percent))
    })?;
    (!has_recovered).then(|| {
        let severity = if percent >= 50 { Severity::Critical } else { Severity::Warning };
        let reason = format!("{errors} of its last {requests} requests got a status from 500 on.");
        let remedy = advise("Read the log of its tasks:", format!("wharf logs --since 5m {}", route.service));
        describe(route, Kind::RouteErrors, severity, "answers with errors", &reason, remedy)
    })
}

fn describe(
    route: &Route,
    kind: Kind,
    severity: Severity,
    title: &str,
    reason: &str,
    remedy: Remedy,
) -> Problem {
    let Route { stack, name, service, .. } = route;
    let title = format!("Route {name} of {service} {title}");
    let problem = create_problem(kind, &format!("{stack}/{name}"), severity, title, reason, vec![remedy]);
    Problem { stack: stack.clone(), service: service.clone(), ..problem }
}
