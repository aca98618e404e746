//! Problems of HTTP routes: invalid labels, no healthy task, no proxy, and failing requests.
//!
//! A request fails with an *error* (a status from 500 on), or is *unanswered* if the visitor gives up before
//! the response. Failing requests are detected in two ways:
//!
//! * A *streak* means that the last few requests have all failed. This also works for routes with little
//!   traffic.
//! * The *counts* give the share of failures in the last 15 seconds (the fields `latest_*`) and in the last 5
//!   minutes.
//!
//! A service is *asleep* if it was scaled to zero while idle, and starts again at the next request.

use std::time::Duration;
use wharf_model::ids::Timestamp;

use wharf_proto::{
    history::FAILURE_STREAK,
    remedies::RemedyKind,
    v1::{Problem, Remedy, Route, RouteOutcomes, RouteRequests},
};
use wharf_units::CommandLine;

use crate::{
    Kind, Severity,
    problem::{advise, create_problem, offer_apply, offer_restart},
    stored_texts::is_refused,
};

/// Smallest number of failed requests in a window that is a problem.
const MIN_FAILURES: u64 = 10;
/// Smallest share of failed requests in a window that is a problem.
const MIN_FAILURE_PERCENT: u64 = 10;
/// Share of failures in percent from which a problem is critical. Below it, unanswered requests are ignored,
/// because visitors also leave working pages that poll or load slowly.
const MAJORITY_PERCENT: u64 = 50;
/// Time after its last failure for which a route with occasional errors stays a problem.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// Requests of a route at all nodes.
#[derive(Clone, Copy, Debug)]
pub struct Traffic<'a> {
    /// Numbers of requests and failures in the two windows.
    pub counts: &'a RouteRequests,
    /// Times and cause of the latest failures. Without any, `last_failure` is 0.
    pub outcomes: &'a RouteOutcomes,
    /// Time at which the tasks or the version behind the route were last replaced, in milliseconds since the
    /// Unix epoch.
    pub replaced: u64,
    /// True if the route's failures were already a problem in the previous list, and had no other problem as
    /// their cause.
    pub is_listed: bool,
}

/// Returns a problem if no request passes a route. `needs_tasks` is false if its service is stopped or
/// asleep, or if the route has no service.
#[must_use]
pub fn find_route_problem(route: &Route, needs_tasks: bool) -> Option<Problem> {
    if route.unusable {
        let remedies =
            vec![advise("Correct the labels. To see all routes:", &["get", "routes", "-o", "wide"])];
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
        let remedies = vec![advise("See why:", &["describe", &route.service])];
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
        advise("See why the other nodes run none:", &["proxy", "show"]),
        advise("If they are not trusted, trust one:", &["node", "label", "NODE", "wharf.trusted=true"]),
    ];
    let problem =
        describe(route, Kind::RouteDown, Severity::Critical, "cannot be reached", &reason, remedies);
    Problem { node: node.to_owned(), ..problem }
}

/// Returns the problem of a route at whose port no proxy listens. `owner` is a service that has taken the
/// port.
#[must_use]
pub fn describe_missing_proxy(route: &Route, port: u16, owner: Option<&str>) -> Problem {
    let mut remedies = vec![advise("See why each node serves no routes:", &["proxy", "show"])];
    let reason = match owner {
        Some(owner) => {
            remedies.push(offer_apply(&format!(
                "Give {owner} another port, or a route (x-wharf-route) instead, in its Compose file. Then:"
            )));
            format!("No proxy serves it: {owner} publishes port {port}, and no node has it left for a proxy.")
        }
        None => "No proxy serves it: no node runs one, or the port of the proxies is turned off.".to_owned(),
    };
    remedies.push(advise(
        "If its labels are meant for another proxy:",
        &["proxy", "set", "--traefik-labels", "off"],
    ));
    describe(route, Kind::RouteDown, Severity::Critical, "cannot be reached", &reason, remedies)
}

/// Returns a problem if the last requests of a route have all failed, or many of the last minutes.
#[must_use]
pub fn find_route_errors(route: &Route, traffic: Traffic<'_>, now: Timestamp) -> Option<Problem> {
    let Traffic { counts, outcomes, replaced, is_listed } = traffic;
    // Failures of tasks that have since been replaced do not start a problem. A listed problem ends once the
    // new tasks have answered, or have had no failure for a while, so that a quiet site needs no visit.
    let failed_before_replacement = outcomes.last_failure > 0 && outcomes.last_failure < replaced;
    let is_repaired = outcomes.streak.is_empty() || Timestamp(replaced).plus(RECOVERY_TIME) <= now;
    if failed_before_replacement && (!is_listed || is_repaired) {
        return None;
    }
    let has_full_streak = outcomes.streak.len() >= FAILURE_STREAK;
    // Other failures may be those of one page. A refusal hits every visitor, so one is enough.
    let is_closed = !outcomes.streak.is_empty() && is_refused(outcomes);
    let judgement = if is_still_failing(traffic, now) { judge_counts(counts) } else { None };
    let (severity, mut reason) = if has_full_streak {
        let reason = format!("Its last {FAILURE_STREAK} requests have failed, and none has succeeded since.");
        (Severity::Critical, reason)
    } else if let Some(judgement) = judgement {
        judgement
    } else if is_closed {
        (Severity::Warning, "Nothing listened at its port for its last request.".to_owned())
    } else {
        return None;
    };
    let service = &route.service;
    let mut remedies = vec![advise("Read the log of its tasks:", &["logs", "--tail", "50", service])];
    if outcomes.is_unanswered {
        reason += " Visitors give up before they get an answer.";
    } else if !outcomes.cause.is_empty() {
        reason += &format!(" The proxy says: {}", outcomes.cause);
    }
    // A refusal means that nothing listens on the port. A hanging program causes timeouts instead.
    if is_refused(outcomes) {
        remedies.push(advise(
            "Compare the port at which it listens with that of the route:",
            &["get", "routes", "-o", "wide"],
        ));
    } else if (outcomes.is_unanswered || !outcomes.cause.is_empty()) && !route.asleep && route.tasks > 0 {
        // Without a healthy task, a restart would only begin the wait for one again.
        remedies.push(offer_restart("If its program hangs:", service));
    }
    if has_full_streak || is_closed {
        if route.asleep || outcomes.last_failure < replaced {
            reason += " These tasks no longer run, but nobody has visited it since.";
        }
        let visit = |url: &String| {
            let text = "After a repair, a successful request ends this problem:";
            Remedy::new(text, &CommandLine::new(["curl", "-I", url.as_str()]))
        };
        // Nobody can visit a wildcard.
        remedies.extend(route.urls.iter().find(|url| !url.contains('*')).map(visit));
    }
    let title = if outcomes.is_unanswered { "does not answer" } else { "answers with errors" };
    Some(describe(route, Kind::RouteErrors, severity, title, &reason, remedies))
}

/// Turns the problem of a route's errors into one of `service`, on which the route's own service depends.
/// `finding` continues the sentence about it.
pub fn blame_dependency(problem: &mut Problem, service: &str, finding: &str) {
    problem.reason += &format!(" {} depends on {service}, which {finding}.", problem.service);
    // These kinds apply to the problem's service, which changes here.
    problem.remedies.retain(|remedy| {
        !matches!(remedy.kind(), RemedyKind::TaskLog | RemedyKind::Restart | RemedyKind::RollBack)
    });
    problem.remedies.insert(
        0,
        advise(&format!("Read the log of {service}:"), &["logs", "--all", "--tail", "50", service]),
    );
    service.clone_into(&mut problem.service);
}

/// Returns whether a route's failures are current, so that old failures in the long window are not reported.
fn is_still_failing(Traffic { counts, outcomes, is_listed, .. }: Traffic<'_>, now: Timestamp) -> bool {
    if counts.latest_errors > 0 || counts.latest_unanswered > 0 || !outcomes.streak.is_empty() {
        return true;
    }
    // A listed problem should not flap between occasional errors. So it ends only after enough successful
    // requests in the short window, or after some time without failures.
    let has_recovered =
        counts.latest_requests >= MIN_FAILURES || Timestamp(outcomes.last_failure).plus(RECOVERY_TIME) <= now;
    is_listed && !has_recovered
}

/// Returns the severity and the reason if many requests have failed, in the short window or else in the long
/// window.
fn judge_counts(counts: &RouteRequests) -> Option<(Severity, String)> {
    judge_window(counts.latest_requests, counts.latest_errors, counts.latest_unanswered)
        .or_else(|| judge_window(counts.requests, counts.errors, counts.unanswered))
}

fn judge_window(requests: u64, errors: u64, unanswered: u64) -> Option<(Severity, String)> {
    let find_percent = |part: u64| part.saturating_mul(100).checked_div(requests);
    let errors_and_unanswered = errors.saturating_add(unanswered);
    // Unanswered requests count as failures only if most requests fail; see `MAJORITY_PERCENT`.
    let (severity, failures) = if find_percent(errors_and_unanswered)? >= MAJORITY_PERCENT {
        (Severity::Critical, errors_and_unanswered)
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
