//! Routes, judged by the answers that their visitors get.

use crate::{HOUR, MINUTE, NOW, list_commands};
use wharf_model::ids::Timestamp;
use wharf_problems::{
    Traffic, blame_dependency, describe_lost_proxies, find_node_problem, find_route_errors,
    find_route_problem, list_at_once,
};
use wharf_proto::v1::{Node, Problem, Route, RouteOutcomes, RouteRequests};

fn judge(counts: RouteRequests, outcomes: &RouteOutcomes, replaced: u64, is_listed: bool) -> Problem {
    let route = Route {
        name: "web".to_owned(),
        service: "shop/web".to_owned(),
        urls: vec!["https://shop.test".to_owned()],
        tasks: 1,
        ..Route::default()
    };
    find_route_errors(&route, Traffic { counts: &counts, outcomes, replaced, is_listed }, Timestamp(NOW))
        .unwrap_or_default()
}

/// Returns the outcomes of a route whose last failure has this age, with this number of failures since the
/// last success.
fn fail(streak: usize, age: u64) -> RouteOutcomes {
    RouteOutcomes { last_failure: NOW - age, streak: vec![NOW - age; streak], ..RouteOutcomes::default() }
}

#[test]
fn a_route_is_a_problem_without_tasks_or_with_many_errors() {
    let route = Route::default();
    assert!(find_route_problem(&route, true).is_some() && find_route_problem(&route, false).is_none());
    for (requests, errors, severity) in
        [(0, 0, ""), (9, 9, ""), (101, 10, ""), (100, 10, "warning"), (20, 10, "critical")]
    {
        // Older agents report no outcomes.
        let judge = |counts| judge(counts, &RouteOutcomes::default(), NOW, false).severity;
        let counts =
            RouteRequests { requests, errors, latest_requests: 1, latest_errors: 1, ..Default::default() };
        assert_eq!(judge(counts), severity);
        assert_eq!(
            judge(RouteRequests { latest_requests: 10, latest_errors: 0, ..counts }),
            "",
            "it has recovered"
        );
        let sudden =
            RouteRequests { requests: 100_000, latest_requests: requests, latest_errors: errors, ..counts };
        assert_eq!(judge(sudden), severity);
    }
}

#[test]
fn a_quiet_site_is_broken_after_five_failures_however_old_they_are() {
    assert_eq!(judge(RouteRequests::default(), &fail(4, HOUR), 0, false).id, "");
    let refused = RouteOutcomes { cause: "Connection refused".to_owned(), ..fail(5, HOUR) };
    let problem = judge(RouteRequests::default(), &refused, 0, false);
    assert_eq!(problem.title, "shop.test (route web of shop/web) answers with errors");
    assert!(problem.severity == "critical" && problem.reason.ends_with("Connection refused"), "{problem:?}");
    assert_eq!(list_commands(&problem)[1..], ["wharf get routes -o wide", "curl -I https://shop.test"]);
    let repaired = judge(RouteRequests::default(), &refused, NOW, true);
    assert!(repaired.reason.ends_with("nobody has visited it since."), "{repaired:?}");
}

#[test]
fn one_refused_request_shows_that_nothing_listens() {
    let refused = |streak| RouteOutcomes { cause: "Connection refused".to_owned(), ..fail(streak, HOUR) };
    let problem = judge(RouteRequests::default(), &refused(1), 0, false);
    assert!(problem.severity == "warning" && problem.reason.starts_with("Nothing listened"), "{problem:?}");
    assert_eq!(list_commands(&problem)[1..], ["wharf get routes -o wide", "curl -I https://shop.test"]);
    assert_eq!(
        judge(RouteRequests::default(), &refused(0), 0, false).id,
        "",
        "a request has succeeded since"
    );
    assert_eq!(judge(RouteRequests::default(), &refused(1), NOW, false).id, "", "its tasks are new");
}

#[test]
fn unanswered_requests_count_only_if_they_are_the_majority() {
    let outcomes = RouteOutcomes { is_unanswered: true, ..fail(0, 0) };
    let count =
        |unanswered| RouteRequests { requests: 100, unanswered, latest_unanswered: 1, ..Default::default() };
    assert_eq!(judge(count(49), &outcomes, 0, false).id, "", "visitors leave a page that polls");
    let problem = judge(count(50), &outcomes, 0, false);
    assert!(problem.severity == "critical" && problem.title.ends_with("does not answer"), "{problem:?}");
    assert_eq!(list_commands(&problem)[1], "wharf restart shop/web");
}

#[test]
fn no_problem_begins_after_a_repair_and_a_listed_one_ends_a_minute_later() {
    let counts = RouteRequests { requests: 18, errors: 15, latest_requests: 3, ..Default::default() };
    let is_problem =
        |outcomes, replaced, is_listed| !judge(counts, &outcomes, replaced, is_listed).id.is_empty();
    assert!(!is_problem(fail(0, 20_000), 0, false), "its latest requests have succeeded");
    assert!(is_problem(fail(0, 20_000), 0, true), "occasional errors must not end and begin it again");
    assert!(!is_problem(fail(0, MINUTE), 0, true));
    assert!(!is_problem(fail(5, MINUTE), NOW, false), "nobody has visited the new tasks");
    assert!(is_problem(fail(5, MINUTE), NOW, true));
    assert!(!is_problem(fail(0, 20_000), NOW, true), "the new tasks have answered");
    assert!(!is_problem(fail(5, HOUR), NOW - MINUTE, true), "a quiet site needs no visit");
    assert!(is_problem(fail(5, 0), NOW - MINUTE, true), "the new tasks fail, too");
}

#[test]
fn the_loss_of_the_last_node_with_a_proxy_causes_the_problems_of_routes() {
    let node = Node { name: "a1".to_owned(), state: "down".to_owned(), since: 1, ..Node::default() };
    let problems =
        list_at_once(&[describe_lost_proxies(&Route::default(), "a1"), find_node_problem(&node).unwrap()]);
    let route = &problems[1];
    assert_eq!([&route.kind, &route.severity, &route.cause], ["route-down", "critical", "node-lost:a1"]);
}

#[test]
fn errors_behind_a_route_are_one_problem_with_the_lost_node_of_the_database() {
    let mut errors = judge(RouteRequests::default(), &fail(5, 0), 0, false);
    blame_dependency(&mut errors, "shop/db", "has no healthy task");
    assert!(errors.reason.ends_with("shop/web depends on shop/db, which has no healthy task."), "{errors:?}");
    assert_eq!(errors.service, "shop/db");
    assert_eq!(list_commands(&errors)[0], "wharf logs --all --tail 50 shop/db");
    let node = Node { name: "a1".to_owned(), state: "down".to_owned(), since: 1, ..Node::default() };
    let problems =
        list_at_once(&[Problem { node: "a1".to_owned(), ..errors }, find_node_problem(&node).unwrap()]);
    assert_eq!(problems[1].cause, "node-lost:a1");
}

#[test]
fn no_restart_is_offered_while_no_task_is_healthy() {
    let outcomes = RouteOutcomes { is_unanswered: true, ..fail(5, 0) };
    let counts = RouteRequests::default();
    let traffic = Traffic { counts: &counts, outcomes: &outcomes, replaced: 0, is_listed: false };
    let problem = find_route_errors(&Route::default(), traffic, Timestamp(NOW)).unwrap();
    assert!(problem.remedies.iter().all(|remedy| !remedy.command.contains("restart")), "{problem:?}");
}
