//! Nodes, controllers, their disks and their clocks.

use crate::{HOUR, MINUTE, NOW, list_commands};
use std::time::Duration;
use wharf_model::ids::Timestamp;
use wharf_problems::{
    Disk, LargeContainer, Timing, find_clock_problem, find_controller_problems, find_disk_problem,
    find_node_problem, find_timing_problems, list_at_once,
};
use wharf_proto::v1::{Controller, Node, Problem};

fn create_node(state: &str) -> Node {
    Node { name: "a1".to_owned(), state: state.to_owned(), since: 1, ..Node::default() }
}

fn judge_trouble(cause: &str) -> Problem {
    let mut node = create_node("ready");
    let description = node.description.get_or_insert_default();
    description.trouble = "something is broken".to_owned();
    description.trouble_cause = cause.to_owned();
    find_node_problem(&node).unwrap_or_default()
}

#[test]
fn a_takeover_from_docker_is_critical_while_it_stands_still_or_has_two_writers() {
    use wharf_proto::adoption::{REVIVED_TOPIC, STALLED_TOPIC};
    let mut node = create_node("ready");
    node.description.get_or_insert_default().taken_ports.push("80/tcp".to_owned());
    for (topic, kind) in [(STALLED_TOPIC, "adoption-stalled"), (REVIVED_TOPIC, "docker-revived")] {
        node.description.get_or_insert_default().limitations.insert(topic.to_owned(), "shop".to_owned());
        let problem = find_node_problem(&node).unwrap();
        assert!(problem.kind == kind && problem.severity == "critical", "{problem:?}");
        assert!(list_commands(&problem).join("\n").contains("wharf adopt --undo"), "{problem:?}");
    }
}

#[test]
fn another_user_of_adopted_data_is_a_problem_only_while_it_runs() {
    use wharf_proto::adoption::{GUESTS_TOPIC, VISITS_TOPIC};
    let mut node = create_node("ready");
    node.description.get_or_insert_default().limitations.insert(VISITS_TOPIC.to_owned(), "dump".to_owned());
    assert!(find_node_problem(&node).is_none());
    node.description.get_or_insert_default().limitations.insert(GUESTS_TOPIC.to_owned(), "dump".to_owned());
    assert_eq!(find_node_problem(&node).unwrap().kind, "docker-revived");
}

#[test]
fn the_remedy_of_a_troubled_node_fits_the_cause() {
    for (cause, remedy) in
        [("disk", "image prune"), ("network", "doctor"), ("database", "journalctl -k"), ("", "journalctl")]
    {
        let problem = judge_trouble(cause);
        let commands = list_commands(&problem).join("\n");
        assert!(commands.contains(remedy) && commands.contains("prune") == (cause == "disk"), "{problem:?}");
        assert_eq!(problem.severity, "critical");
    }
}

#[test]
fn a_silent_node_is_critical_if_it_keeps_tasks() {
    for (tasks, severity) in [(0, "warning"), (1, "critical")] {
        assert_eq!(find_node_problem(&Node { tasks, ..create_node("unknown") }).unwrap().severity, severity);
    }
}

#[test]
fn a_full_disk_is_critical_and_names_its_volumes_beside_another_disk() {
    let create_disk = |path, available| Disk { path, size: 1 << 30, available, hourly_growth: 0 };
    let disks = [create_disk("/", 80 << 20), create_disk("/data", 0)];
    let volumes = [("a".to_owned(), 1 << 20), ("b".to_owned(), 800 << 20)].into();
    let problem = find_disk_problem("a1", disks.into_iter(), &volumes, &[]).unwrap();
    assert_eq!((&*problem.severity, &*problem.title), ("critical", "The disk of node a1 is full"));
    assert!(problem.reason.starts_with("/data has") && problem.reason.contains(" / has"), "{problem:?}");
    let cause = list_at_once(&[problem, judge_trouble("disk")]).remove(0);
    assert!(cause.kind == "node-troubled" && cause.details[0].starts_with("volume b has 800"), "{cause:?}");
    assert!(cause.remedies.iter().any(|remedy| remedy.command.ends_with("/agent/volumes")), "{cause:?}");
}

#[test]
fn a_full_disk_names_its_container_in_details_and_remedies() {
    let disk = Disk { path: "/", size: 1 << 30, available: 0, hourly_growth: 0 };
    let container = LargeContainer {
        name: "shop/web.1".to_owned(),
        service: "shop/web".to_owned(),
        bytes: 800 << 20,
        directory: "/my tmp".to_owned(),
        is_running: true,
        is_emptied_by_restart: true,
    };
    let volumes = [("a".to_owned(), 3 << 20)].into();
    let problem = find_disk_problem("a1", [disk].into_iter(), &volumes, &[container]).unwrap();
    let cause = list_at_once(&[problem, judge_trouble("disk")]).remove(0);
    assert!(cause.details[0].starts_with("container shop/web.1 has 800"), "{cause:?}");
    let private = cause.remedies.iter().filter(|remedy| remedy.belongs_to_details());
    assert_eq!(
        Vec::from_iter(private.map(|remedy| remedy.command.as_str())),
        ["wharf exec shop/web.1 -- ls -lhAS '/my tmp'", "wharf restart shop/web --accept-loss"]
    );
}

#[test]
fn the_title_says_what_troubles_a_controller() {
    let controller = Controller {
        name: "c1".to_owned(),
        reachable: true,
        message: "its disk is nearly full".to_owned(),
        has_full_disk: true,
        ..Controller::default()
    };
    assert_eq!(find_controller_problems(&[controller])[0].title, "The disk of controller c1 is nearly full");
}

#[test]
fn wrong_clocks_and_a_past_outage_are_problems() {
    let judge = |timing| find_timing_problems(timing, Timestamp(NOW)).pop().unwrap_or_default().title;
    let at = |clocks| Timing { clocks: Some(Timestamp(clocks)), ..Timing::default() };
    assert_eq!(judge(at(NOW - MINUTE)), "");
    assert_eq!(judge(at(NOW - HOUR)), "The cluster's time is ahead");
    assert_eq!(judge(at(NOW + 48 * HOUR)), "The controllers' clocks have jumped ahead");
    let after = |outage, term_age| Timing {
        outage: Duration::from_millis(outage),
        term_age: Duration::from_millis(term_age),
        clocks: None,
    };
    assert_eq!(judge(after(83_000, 0)), "The cluster had no leader for 83 s");
    assert_eq!([judge(after(5_000, 0)), judge(after(83_000, 5 * MINUTE))], ["", ""]);
    assert_eq!(find_clock_problem("a1", 30_000), None);
    assert!(find_clock_problem("a1", -3_600_000).unwrap().reason.starts_with("It is 60 min behind"));
}

#[test]
fn the_name_of_a_node_is_one_word_in_each_remedy() {
    let name = "a1; it's";
    let rename = |node| Node { name: name.to_owned(), ..node };
    let mut full = rename(create_node("ready"));
    let description = full.description.get_or_insert_default();
    description.trouble = "its disk is full".to_owned();
    description.trouble_cause = "disk".to_owned();
    let nodes = [rename(create_node("down")), full];
    let problems = nodes.iter().map(|node| find_node_problem(node).unwrap());
    for problem in problems.chain([wharf_problems::describe_loss_risk(name, 1)]) {
        let commands = list_commands(&problem).join("\n");
        assert!(commands.contains(r" 'a1; it'\''s'") && !commands.contains(name), "{commands}");
    }
}

#[test]
fn the_problems_of_time_end_with_their_causes() {
    let mut tracker = wharf_problems::ProblemTracker::default();
    let mut list_ids = |offset: i64, term_age: u64| {
        let (outage, now) = (Duration::from_secs(83), Timestamp(NOW + term_age));
        let mut found = find_timing_problems(
            Timing { outage, term_age: Duration::from_millis(term_age), clocks: None },
            now,
        );
        found.extend(find_clock_problem("a1", offset));
        tracker.record((), found);
        Vec::from_iter(tracker.compile(now).problems.into_iter().map(|problem| problem.id))
    };
    assert_eq!(list_ids(3_600_000, 0), ["quorum-lost:cluster"]);
    assert_eq!(list_ids(3_600_000, MINUTE), ["quorum-lost:cluster", "node-clock-wrong:a1"]);
    assert_eq!(list_ids(10, 2 * MINUTE), ["quorum-lost:cluster"]);
    assert!(list_ids(10, 5 * MINUTE).is_empty());
}

#[test]
fn the_full_disk_of_a_node_with_a_controller_is_one_problem() {
    for (name, has_wrong_clock, expected) in [("a1", false, 1), ("a1", true, 2), ("c1", false, 2)] {
        let mut problems = find_controller_problems(&[Controller {
            name: name.to_owned(),
            reachable: true,
            message: "its disk is nearly full".to_owned(),
            has_full_disk: true,
            has_wrong_clock,
            ..Controller::default()
        }]);
        let disk = Disk { path: "/", size: 1 << 30, available: 0, hourly_growth: 0 };
        problems.extend(find_disk_problem("a1", [disk].into_iter(), &Default::default(), &[]));
        problems.push(judge_trouble("disk"));
        let listed = list_at_once(&problems);
        assert_eq!(wharf_problems::split_consequences(&listed).len(), expected, "{listed:?}");
    }
}

#[test]
fn a_machine_that_needs_a_reboot_has_no_problem() {
    let mut node = create_node("ready");
    let limitations = &mut node.description.get_or_insert_default().limitations;
    limitations.insert(wharf_model::REBOOT_TOPIC.to_owned(), "it has updates".to_owned());
    assert!(find_node_problem(&node).is_none());
}
