//! Tests of the problems of machines, backups and certificates, and of their list.

use std::sync::Arc;

use wharf_model as model;
use wharf_model::ids::{NodeId, Timestamp};
use wharf_proto::v1::{BackupResult, Controller, Node, Problem, SiteCertificate, Volume};
use wharf_replicated::access::Rights;

use crate::{
    Disk, Kind, ProblemTracker, Severity, find_backup_problem, find_certificate_problems,
    find_controller_problems, find_disk_problem, find_node_problem, find_overdue_time, list_at_once,
    problem::create_problem, select_problems,
};

const HOUR: u64 = 3_600_000;

fn read_title(problem: Option<Problem>) -> String {
    problem.map(|problem| problem.title).unwrap_or_default()
}

#[test]
fn a_node_is_a_problem_unless_it_works_or_was_drained() {
    for (state, availability, trouble, title) in [
        ("ready", "active", "", ""),
        ("down", "active", "", "Node a1 is down"),
        ("unknown", "active", "", "Node a1 does not answer"),
        ("ready", "active", "its disk is full", "Node a1 cannot start tasks"),
        ("down", "drained", "", ""),
    ] {
        let state = state.to_owned();
        let availability = availability.to_owned();
        let mut node = Node { name: "a1".to_owned(), state, availability, since: 1, ..Node::default() };
        trouble.clone_into(&mut node.description.get_or_insert_default().trouble);
        assert_eq!(read_title(find_node_problem(&node)), title, "{node:?}");
    }
}

#[test]
fn a_lost_address_is_named_with_the_command_that_replaces_it() {
    for state in ["ready", "down"] {
        let message = "its machine no longer has the address 10.0.0.1".to_owned();
        let mut node =
            Node { name: "a1".to_owned(), state: state.to_owned(), message, since: 1, ..Node::default() };
        let description = node.description.get_or_insert_default();
        description.address = "10.0.0.1".to_owned();
        description.address_lost = true;
        let problem = find_node_problem(&node).unwrap();
        let remedies =
            Vec::from_iter(problem.remedies.iter().map(|remedy| remedy.format_line(None))).concat();
        assert!(format!("{} {}", problem.title, problem.reason).contains("10.0.0.1"), "{problem:?}");
        assert!(remedies.contains("wharf machine add") && !remedies.contains("node rm"), "{remedies}");
    }
}

#[test]
fn a_controller_is_a_problem_if_it_is_unreachable_or_reports_one() {
    for (reachable, message, title) in [
        (true, "", ""),
        (false, "", "Controller c1 is unreachable"),
        (true, "its clock is wrong", "Controller c1 has a problem"),
    ] {
        let name = "c1".to_owned();
        let message = message.to_owned();
        let controller = Controller { name, reachable, message, ..Controller::default() };
        assert_eq!(read_title(find_controller_problems(&[controller]).pop()), title);
    }
}

#[test]
fn backups_are_a_problem_if_they_fail_or_are_paused() {
    let volume = || Volume { name: "data".to_owned(), backups_declared: true, ..Volume::default() };
    let end_with =
        |message: &str| Some(BackupResult { message: message.to_owned(), ..BackupResult::default() });
    for (volume, title) in [
        (Volume { repository_check: end_with(""), ..volume() }, ""),
        (Volume { backups_paused: true, ..volume() }, "The backups of data are paused"),
        (Volume { failed_backup: end_with("no space"), ..volume() }, "The backup of data has failed"),
        (
            Volume { repository_check: end_with("a pack is missing"), ..volume() },
            "The repository of data has failed its check",
        ),
        (Volume { backups_paused: true, backups_declared: false, ..volume() }, ""),
    ] {
        assert_eq!(read_title(find_backup_problem(&volume, false, Timestamp(0))), title);
    }
}

#[test]
fn a_certificate_is_a_problem_if_a_stack_will_lack_it() {
    for (state, expires_soon, title) in [
        ("valid", false, ""),
        ("valid", true, "The certificate for shop.test expires on 1970-01-01"),
        ("expired", true, "The certificate for shop.test has expired"),
        ("failed", false, "shop.test has no certificate"),
    ] {
        let mut certificate = SiteCertificate {
            name: "shop.test".to_owned(),
            state: state.to_owned(),
            expires: Some(0),
            expires_soon,
            ..SiteCertificate::default()
        };
        assert!(find_certificate_problems(&certificate).is_empty(), "no stack uses it");
        certificate.stacks.push("shop".to_owned());
        assert_eq!(read_title(find_certificate_problems(&certificate).pop()), title);
    }
}

#[test]
fn a_backup_is_overdue_when_the_next_one_is_due_or_after_six_hours() {
    for (cron, hours) in [("@hourly", 2), ("@daily", 30)] {
        let schedule = Some(model::Schedule { cron: cron.to_owned(), ..model::Schedule::default() });
        let mut volume = model::Volume::default();
        volume.spec.backup =
            Some(Arc::new(model::BackupPolicy { schedule, ..model::BackupPolicy::default() }));
        volume.backups.handled_until = Timestamp(0);
        assert_eq!(find_overdue_time(&volume), None, "it has no data");
        volume.data = model::DataRecord::create_on(NodeId(1), "a1");
        assert_eq!(find_overdue_time(&volume), Some(Timestamp(hours * HOUR)));
    }
}

#[test]
fn a_disk_is_a_problem_if_it_is_nearly_full_or_fills_within_a_day() {
    for (size, available, hourly_growth, is_problem) in [
        (50, 4, 0, true),
        (50, 6, 0, false),
        (1000, 40, 0, false),
        (100, 20, 1, true),
        (200, 30, 1, false),
        (100, 30, 10, false),
        (0, 0, 0, false),
    ] {
        let [size, available, hourly_growth] = [size, available, hourly_growth].map(|gib: u64| gib << 30);
        let disk = Disk { path: "/", size, available, hourly_growth };
        assert_eq!(
            find_disk_problem("a1", [disk].into_iter(), &Default::default(), &[]).is_some(),
            is_problem,
            "{disk:?}"
        );
    }
}

/// Returns a warning about the object `STACK/NAME` or `NODE`.
fn create(kind: Kind, name: &str, node: &str) -> Problem {
    let stack = name.split_once('/').unwrap_or_default().0.to_owned();
    let service = if stack.is_empty() { String::new() } else { name.to_owned() };
    let node = node.to_owned();
    Problem {
        stack,
        service,
        node,
        ..create_problem(kind, name, Severity::Warning, String::new(), "", Vec::new())
    }
}

fn list_causes(problems: &[Problem]) -> Vec<(&str, &str)> {
    problems.iter().map(|problem| (&*problem.id, &*problem.cause)).collect()
}

#[test]
fn a_lost_node_is_one_problem_with_consequences_until_they_outlast_it() {
    let mut tracker = ProblemTracker::default();
    let service = Problem { severity: "critical".to_owned(), ..create(Kind::NoNode, "shop/db", "a1") };
    let others = [create(Kind::RouteDown, "shop/db", ""), create(Kind::ControllerUnreachable, "a1", "")];
    tracker.record("node", vec![create(Kind::NodeLost, "a1", "a1")]);
    tracker.record("others", [service].into_iter().chain(others).collect());
    let problems = tracker.compile(Timestamp(HOUR)).problems;
    let lost = "node-lost:a1";
    let expected = [
        (lost, ""),
        ("controller-unreachable:a1", lost),
        ("no-node:shop/db", lost),
        ("route-down:shop/db", lost),
    ];
    assert_eq!(list_causes(&problems), expected);
    assert_eq!(problems[0].severity, "critical", "a cause is as bad as its consequences");
    assert_eq!(select_problems(&problems, &Rights::ADMIN, "shop").len(), 3);
    assert!(select_problems(&problems, &Rights::ADMIN, "blog").is_empty());
    assert!(select_problems(&problems, &Rights::default(), "").is_empty());

    tracker.record("node", Vec::new());
    assert_eq!(list_causes(&tracker.compile(Timestamp(2 * HOUR)).problems)[0], ("no-node:shop/db", lost));
    assert!(
        !tracker.has_changed(Timestamp(2 * HOUR + 59_999))
            && tracker.has_changed(Timestamp(2 * HOUR + 60_000))
    );
    let problems = tracker.compile(Timestamp(2 * HOUR + 60_000)).problems;
    assert_eq!(
        list_causes(&problems)[..2],
        [("no-node:shop/db", ""), ("route-down:shop/db", "no-node:shop/db")]
    );
    assert_eq!(problems[0].since, HOUR);
}

fn create_wait(service: &str, dependencies: &str) -> Problem {
    Problem {
        dependencies: dependencies.split(' ').map(str::to_owned).collect(),
        ..create(Kind::ServiceWaiting, service, "")
    }
}

#[test]
fn only_its_dependencies_explain_why_a_service_waits() {
    let waits = [("s/a", "s/db"), ("s/b", "s/a"), ("s/c", "s/well"), ("s/x", "s/y"), ("s/y", "s/x")];
    let mut found = Vec::from(waits.map(|(service, dependencies)| create_wait(service, dependencies)));
    found.push(create(Kind::ServiceFailing, "s/db", ""));
    let problems = list_at_once(&found);
    let causes = Vec::from_iter(problems.iter().map(|problem| &*problem.cause));
    assert_eq!(causes, ["", "service-failing:s/db", "service-failing:s/db", "", "", ""]);
}

#[test]
fn a_problem_that_is_not_listed_yet_has_not_ended() {
    let mut tracker = ProblemTracker::default();
    tracker
        .record((), vec![create(Kind::NoNode, "shop/web", ""), create_wait("shop/app", "shop/db shop/web")]);
    let mut list = tracker.compile(Timestamp(HOUR));
    assert!(list.problems.is_empty(), "a consequence does not appear before its cause");
    assert!(!list.has_ended("node-lost:a1"));
    list.is_complete = true;
    assert!(
        list.has_ended("node-lost:a1")
            && !list.has_ended("no-node:shop/web")
            && !list.has_ended("disk-filling:a1")
    );
    assert!(tracker.has_changed(Timestamp(HOUR + 3_000)));
    assert_eq!(tracker.compile(Timestamp(HOUR + 3_000)).problems.len(), 2);
}

#[test]
fn planned_work_explains_a_problem_for_a_quarter_of_an_hour() {
    let mut tracker = ProblemTracker::default();
    let node = Problem { planned: "shutdown".to_owned(), ..create(Kind::NodeLost, "a1", "a1") };
    tracker.record((), vec![node, create(Kind::NoNode, "shop/db", "a1")]);
    assert!(tracker.compile(Timestamp(HOUR)).problems.iter().all(|problem| problem.planned == "shutdown"));
    assert!(tracker.has_changed(Timestamp(HOUR + HOUR / 4)));
    assert!(
        tracker.compile(Timestamp(HOUR + HOUR / 4)).problems.iter().all(|problem| problem.planned.is_empty())
    );
}

#[test]
fn the_manual_explains_each_kind() {
    let page = include_str!("../../../../docs/problems.md");
    for kind in Kind::ALL {
        assert!(page.contains(&format!("| `{}` |", kind.name())), "{kind:?}");
    }
}
