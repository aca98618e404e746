//! Problems of HTTP routes: invalid labels, no healthy task, no proxy, and failing requests.
//!
//! Failing requests are detected in two ways. A *streak* means that the last few requests have all failed,
//! which also works for routes with little traffic. The *counts* give the share of failures in a short
//! ("latest") and a longer window.

use std::time::Duration;
use wharf_cluster::ids::Timestamp;

use wharf_proto::{
    history::FAILURE_STREAK,
    v1::{Problem, Remedy, Route, RouteOutcomes, RouteRequests},
};

use crate::{
    Kind, Severity,
    problem::{advise, create_problem, offer_restart},
};

/// Smallest number of failed requests in a window that is a problem.
const MIN_FAILURES: u64 = 10;
/// Smallest share of failed requests in a window that is a problem.
const MIN_FAILURE_PERCENT: u64 = 10;
/// Share of failures in percent from which a problem is critical. Below it, requests that the visitor has
/// abandoned ("unanswered") are ignored, because visitors also leave pages that poll or load slowly.
const MAJORITY_PERCENT: u64 = 50;
/// Time after its last failure for which a route with occasional errors stays a problem.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// Requests of a route at all nodes.
#[derive(Clone, Copy, Debug)]
pub struct Traffic<'a> {
    /// Numbers of the last minutes.
    pub counts: &'a RouteRequests,
    /// Latest results. Older agents report none.
    pub outcomes: &'a RouteOutcomes,
    /// Time at which the tasks or the version behind the route were last replaced.
    pub replaced: u64,
    /// True if its failures are already listed as a problem of their own.
    pub is_listed: bool,
}

/// Returns a problem if no request passes a route. `needs_tasks` is false if its service is stopped or
/// asleep, or if the route has no service.
#[must_use]
pub fn find_route_problem(route: &Route, needs_tasks: bool) -> Option<Problem> {
    if route.unusable {
        let remedies = vec![advise("Correct the labels. To see all routes:", "wharf get routes -o wide")];
        return Some(describe(
            route,
            Kind::RouteUnusable,
            Severity::Critical,
            "serves nobody",
            &route.problem,
            remedies,
        ));
    }
    (needs_tasks && route.tasks == 0).then(|| {
        let remedies = vec![advise("See why:", format!("wharf describe {}", route.service))];
        describe(
            route,
            Kind::RouteDown,
            Severity::Critical,
            "answers with 503",
            "No task is healthy.",
            remedies,
        )
    })
}

/// Returns the problem of a route if all nodes with a proxy are down. `node` is the name of the first of
/// them.
#[must_use]
pub fn describe_lost_proxies(route: &Route, node: &str) -> Problem {
    let reason = format!("No proxy serves it: node {node} is down, and no other node that is up runs one.");
    let remedies = vec![
        advise("See why the other nodes run none:", "wharf proxy show"),
        advise("If they are not trusted, trust one:", "wharf node label NODE wharf.trusted=true"),
    ];
    let problem =
        describe(route, Kind::RouteDown, Severity::Critical, "cannot be reached", &reason, remedies);
    Problem { node: node.to_owned(), ..problem }
}

/// Returns a problem if the last requests of a route have all failed, or many of the last minutes.
#[must_use]
pub fn find_route_errors(route: &Route, traffic: Traffic<'_>, now: Timestamp) -> Option<Problem> {
    let Traffic { counts, outcomes, replaced, is_listed } = traffic;
    // Failures of former tasks begin no problem. A listed problem ends only when a request succeeds.
    let failed_before_replacement = outcomes.last_failure > 0 && outcomes.last_failure < replaced;
    if !is_listed && failed_before_replacement {
        return None;
    }
    let (severity, mut reason) = if outcomes.streak.len() >= FAILURE_STREAK {
        let reason = format!("Its last {FAILURE_STREAK} requests have failed, and none has succeeded since.");
        (Severity::Critical, reason)
    } else {
        let has_recovered = counts.latest_requests >= MIN_FAILURES
            || Timestamp(outcomes.last_failure).plus(RECOVERY_TIME) <= now;
        let has_recent_failures =
            counts.latest_errors > 0 || counts.latest_unanswered > 0 || !outcomes.streak.is_empty();
        let is_current = has_recent_failures || (is_listed && !has_recovered);
        if !is_current {
            return None;
        }
        judge_counts(counts)?
    };
    let service = &route.service;
    let mut remedies = vec![advise("Read the log of its tasks:", format!("wharf logs --tail 50 {service}"))];
    if outcomes.is_unanswered {
        reason += " Visitors give up before they get an answer.";
    } else if !outcomes.cause.is_empty() {
        reason += &format!(" The proxy says: {}", outcomes.cause);
    }
    // "Connection refused" comes from the kernel, and means that nothing listens on the port. A hanging
    // program causes timeouts instead.
    if outcomes.cause.contains("Connection refused") {
        remedies.push(advise(
            "Compare the port at which it listens with that of the route:",
            "wharf get routes -o wide",
        ));
    } else if (outcomes.is_unanswered || !outcomes.cause.is_empty()) && !route.asleep {
        remedies.push(offer_restart("If its program hangs:", service));
    }
    if outcomes.streak.len() >= FAILURE_STREAK {
        if route.asleep || outcomes.last_failure < replaced {
            reason += " These tasks no longer run, but nobody has visited it since.";
        }
        let visit = |url: &String| {
            advise("After a repair, a successful request ends this problem:", format!("curl -I '{url}'"))
        };
        // People copy the command into a shell.
        remedies.extend(route.urls.iter().find(|url| !url.contains(['\'', '*'])).map(visit));
    }
    let title = if outcomes.is_unanswered { "does not answer" } else { "answers with errors" };
    Some(describe(route, Kind::RouteErrors, severity, title, &reason, remedies))
}

/// Returns the severity and the reason if many requests have failed, in the short window or else in the long
/// window.
fn judge_counts(counts: &RouteRequests) -> Option<(Severity, String)> {
    judge_window(counts.latest_requests, counts.latest_errors, counts.latest_unanswered)
        .or_else(|| judge_window(counts.requests, counts.errors, counts.unanswered))
}

fn judge_window(requests: u64, errors: u64, unanswered: u64) -> Option<(Severity, String)> {
    let find_percent = |part: u64| part.saturating_mul(100).checked_div(requests);
    let failures = errors.saturating_add(unanswered);
    let (severity, failures) = if find_percent(failures)? >= MAJORITY_PERCENT {
        (Severity::Critical, failures)
    } else {
        (Severity::Warning, errors)
    };
    if failures < MIN_FAILURES || find_percent(failures)? < MIN_FAILURE_PERCENT {
        return None;
    }
    let result =
        if failures > errors { "no answer, or a status from 500 on" } else { "a status from 500 on" };
    Some((severity, format!("{failures} of its last {requests} requests got {result}.")))
}

fn describe(
    route: &Route,
    kind: Kind,
    severity: Severity,
    title: &str,
    reason: &str,
    remedies: Vec<Remedy>,
) -> Problem {
    let Route { stack, name, service, .. } = route;
    let title = match route.urls.first().and_then(|url| url.split_once("://")) {
        Some((_, host)) => format!("{host} (route {name} of {service}) {title}"),
        None => format!("Route {name} of {service} {title}"),
    };
    let problem = create_problem(kind, &format!("{stack}/{name}"), severity, title, reason, remedies);
    Problem { stack: stack.clone(), service: service.clone(), ..problem }
}
