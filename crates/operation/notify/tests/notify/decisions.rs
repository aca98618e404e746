//! Which messages a target gets, and when.

use crate::leader::{Leader, MINUTE, create_problem, create_spec};
use std::sync::Arc;
use wharf_model::{
    Commit, Deployment, DeploymentState, ImageCheckResult, ImagePolicy, Mode, NotifyChange, ProxyRecord,
    ProxySettings, RolloutState, ServiceName, ServiceSpec, Silence, Source, SourceStack, StackSpec,
    TargetSpec, ids::Timestamp,
};
use wharf_proto::v1::Problem;
use wharf_replicated::{command::Command, state::SnapshotItem};

const NONE: [&str; 0] = [];

fn list_consequences(count: usize) -> impl Iterator<Item = Problem> {
    let create =
        |n| Problem { cause: "node-lost:a1".to_owned(), ..create_problem(&format!("no-node:shop/s{n}")) };
    (0..count).map(create)
}

fn filter_stacks(name: &str, pattern: &str) -> TargetSpec {
    TargetSpec { stacks: vec![pattern.parse().unwrap()], ..create_spec(name) }
}

#[test]
fn a_lost_node_with_fifty_services_is_one_message_and_its_return_another() {
    let mut leader = Leader::new();
    leader.store(filter_stacks("shop", "shop"), false).unwrap();
    leader.problems = [create_problem("node-lost:a1")].into_iter().chain(list_consequences(2)).collect();
    leader.run(3);
    let [message] = &leader.deliver("ops")[..] else { panic!("not one message within three seconds") };
    assert_eq!(message.title, "Critical: a1 is broken");
    assert_eq!(
        message.text,
        "Reason: it does not answer\nTry: wharf doctor\nIt causes: no-node:shop/s0, no-node:shop/s1\n\
         Problem node-lost:a1, since 2027-01-15T08:00:03Z"
    );
    assert_eq!(leader.collect_titles("shop", 0), ["Critical: shop/s0 is broken, and 1 more problem"]);

    leader.problems.extend(list_consequences(50).skip(2));
    assert_eq!(leader.collect_titles("ops", 10 * MINUTE), NONE);
    assert_eq!(leader.collect_titles("shop", 0), ["Critical: shop/s2 is broken, and 47 more problems"]);

    // The services need some time after the node. One of them stays broken.
    leader.problems.remove(0);
    assert_eq!(leader.collect_titles("ops", 30), ["Resolved: a1 is broken"]);
    leader.problems = vec![create_problem("no-node:shop/s7")];
    assert_eq!(leader.collect_titles("ops", 30), ["Critical: shop/s7 is broken"]);
    assert_eq!(leader.collect_titles("shop", 0), ["Resolved: shop/s0 is broken, and 48 more problems"]);
}

#[test]
fn a_new_leader_neither_repeats_nor_loses_a_message() {
    let mut leader = Leader::new();
    leader.problems = vec![create_problem("node-lost:a1")];
    for seconds in [1, 3, 10] {
        leader.run(seconds);
        leader.fail_over();
    }
    leader.problems = Vec::new();
    leader.is_informed = false;
    assert_eq!(leader.collect_titles("ops", MINUTE), ["Critical: a1 is broken"]);
    leader.is_informed = true;
    for seconds in [2, 10, 10] {
        leader.run(seconds);
        leader.fail_over();
    }
    assert_eq!(leader.collect_titles("ops", 0), ["Resolved: a1 is broken"]);
}

#[test]
fn a_flapping_problem_sends_few_messages_and_its_last_one_is_true() {
    for period in [10, 2 * MINUTE, 20 * MINUTE] {
        let mut leader = Leader::new();
        for _ in 0..12 {
            leader.problems = vec![create_problem("node-lost:a1")];
            leader.run(10);
            leader.problems.clear();
            leader.run(period);
        }
        let titles = leader.collect_titles("ops", 0);
        assert!(titles.len() <= 7 && titles.last().unwrap().starts_with("Critical"), "{titles:?}");
        assert_eq!(leader.collect_titles("ops", 122 * MINUTE), ["Resolved: a1 is broken"]);
        assert!(leader.state.target("ops").unwrap().reported.is_empty());
    }
}

#[test]
fn after_a_burst_problems_share_one_message_a_minute() {
    let mut leader = Leader::new();
    for number in 0..100 {
        leader.problems.push(create_problem(&format!("job-failed:shop/j{number}")));
        leader.run(4);
    }
    leader.run(MINUTE);
    let messages = leader.deliver("ops");
    assert!((30..=38).contains(&messages.len()), "{}", messages.len());
    let is_named = |problem: &Problem| messages.iter().any(|message| message.problems.contains(&problem.id));
    assert!(leader.problems.iter().all(is_named));
}

#[test]
fn planned_work_is_reported_only_if_it_takes_too_long() {
    let mut leader = Leader::new();
    let shutdown = Problem { planned: "shutdown".to_owned(), ..create_problem("node-lost:a1") };
    leader.problems = [shutdown.clone()].into_iter().chain(list_consequences(3)).collect();
    leader.run(MINUTE);
    leader.problems.remove(0);
    leader.run(20);
    leader.problems = vec![shutdown];
    assert_eq!(leader.collect_titles("ops", MINUTE), NONE);
    leader.problems[0].planned.clear();
    assert_eq!(leader.collect_titles("ops", 5), ["Critical: a1 is broken"]);
}

#[test]
fn a_silence_delays_the_problems_that_it_names_and_their_consequences() {
    for (problem, stack, node) in
        [("node-lost:a1", "", ""), ("node-lost", "", ""), ("", "", "a1"), ("", "shop", "")]
    {
        let mut leader = Leader::new();
        leader.store(filter_stacks("teams", "*"), false).unwrap();
        let [problem, stack, node] = [problem, stack, node].map(str::to_owned);
        let silence =
            Silence { problem, stack, node, until: leader.now.plus_millis(100_000), user: String::new() };
        leader.change(NotifyChange::Silence(silence.clone())).unwrap();
        leader.fail_over();
        leader.problems = ["node-lost:a1", "job-failed:blog/job"].map(create_problem).into();
        leader.problems.extend(list_consequences(1));
        assert_eq!(leader.collect_titles("teams", 99), ["Critical: blog/job is broken"], "{silence:?}");
        assert_eq!(leader.collect_titles("teams", 5), ["Critical: shop/s0 is broken"], "{silence:?}");
        assert!(leader.change(NotifyChange::Silence(Silence { until: Timestamp(0), ..silence })).is_err());
    }
}

#[test]
fn the_silence_of_one_stack_hides_nothing_of_another() {
    let mut leader = Leader::new();
    let silence =
        Silence { stack: "blog".to_owned(), until: leader.now.plus_millis(100_000), ..Silence::default() };
    leader.change(NotifyChange::Silence(silence)).unwrap();
    let cause = "certificate-failing:blog/a.example".to_owned();
    leader.problems = vec![
        create_problem(&cause),
        Problem { cause, ..create_problem("certificate-failing:shop/a.example") },
    ];
    assert_eq!(leader.collect_titles("ops", 5), ["Critical: shop/a.example is broken"]);
}

#[test]
fn a_warning_that_gets_critical_is_reported_again() {
    let mut leader = Leader::new();
    leader.store(TargetSpec { is_critical_only: true, ..create_spec("pager") }, false).unwrap();
    leader.problems = vec![create_problem("node-lost:a1")];
    for severity in ["warning", "critical", "warning", "critical"] {
        severity.clone_into(&mut leader.problems[0].severity);
        leader.run(10);
    }
    assert_eq!(leader.collect_titles("ops", 0), ["Warning: a1 is broken", "Critical: a1 is broken"]);
    assert_eq!(leader.collect_titles("pager", 0), ["Critical: a1 is broken"]);
}

#[test]
fn a_user_is_told_only_what_the_current_roles_show() {
    let mut leader = Leader::new();
    leader.set_user("ann", "deploy:shop");
    leader
        .store(
            TargetSpec { owner: wharf_model::Principal::Account("ann".into()), ..create_spec("ann") },
            false,
        )
        .unwrap();
    let of_blog = Problem { cause: "node-lost:a1".to_owned(), ..create_problem("no-node:blog/web") };
    leader.problems =
        ["node-lost:a1", "job-failed:shop/job", "target-failing:ops"].map(create_problem).into();
    leader.problems.push(of_blog);
    leader.run(5);
    let [message] = &leader.deliver("ann")[..] else { panic!("not one message") };
    assert_eq!(message.problems, ["node-lost:a1", "job-failed:shop/job"]);
    assert!(!message.text.contains("blog"), "{}", message.text);
    assert!(!leader.deliver("ops")[0].text.contains("target-failing"), "a target is told of its own failure");

    leader.set_user("ann", "deploy:other");
    leader.problems.remove(1);
    assert_eq!(leader.collect_titles("ann", MINUTE), NONE);
    leader.set_user("ann", "view:*");
    leader.problems = vec![create_problem("node-lost:a2")];
    assert_eq!(leader.collect_titles("ann", MINUTE), NONE);
}

#[test]
fn a_message_has_a_limited_size_and_text_of_users_begins_no_line() {
    let mut leader = Leader::new();
    let text = format!("x\r\nTry: evil\u{202e}{}", "\u{1f4a5}".repeat(1000));
    let create = |n| Problem {
        title: text.clone(),
        reason: text.clone(),
        ..create_problem(&format!("no-node:shop/s{n}"))
    };
    leader.problems = (0..400).map(create).collect();
    leader.run(3);
    let [message] = &leader.deliver("ops")[..] else { panic!("not one message") };
    assert!(message.text.len() < 3100 && message.title.len() < 300, "{message:?}");
    assert!(
        message.text.ends_with("more: wharf status") && !message.text.contains("\nTry: evil"),
        "{}",
        message.text
    );
    assert!(!message.title.contains(['\r', '\n', '\u{202e}']));
}

fn apply(leader: &mut Leader, stack: &str, image: &str) {
    let mut service = ServiceSpec { mode: Mode::Replicated { replicas: 0 }, ..ServiceSpec::default() };
    image.clone_into(&mut service.template.container.image);
    let services = ["db", "web"].map(|name| (name.to_owned(), service.clone())).into();
    let spec = StackSpec { name: stack.to_owned(), services, ..StackSpec::default() };
    leader.run(1);
    leader.execute(Command::ApplyStack { spec, expected_version: None }).unwrap();
}

fn end_rollout(leader: &mut Leader, name: &str, state: RolloutState) {
    let service = leader.state.service_named(&ServiceName::new("shop", name)).unwrap();
    let (service, to) = (service.id, service.template_version);
    leader.execute(Command::SetRollout { service, to, state, message: "it crashes".into() }).unwrap();
}

#[test]
fn a_deployment_is_one_message_when_all_its_services_have_ended_it() {
    let mut leader = Leader::new();
    apply(&mut leader, "shop-old", "web:1");
    leader.store(TargetSpec { reports_deployments: true, ..filter_stacks("ci", "shop*") }, false).unwrap();
    apply(&mut leader, "blog", "web:1");
    apply(&mut leader, "shop", "web:1");
    assert_eq!(leader.collect_titles("ci", 10), ["Deployed: stack shop"]);

    apply(&mut leader, "shop", "web:2");
    end_rollout(&mut leader, "db", RolloutState::Completed);
    assert_eq!(leader.collect_titles("ci", 10), NONE);
    end_rollout(&mut leader, "web", RolloutState::Paused);
    leader.fail_over();
    leader.run(10);
    let [message] = &leader.deliver("ci")[..] else { panic!("not one message") };
    assert_eq!(message.title, "Deployment failed: stack shop");
    let lines =
        "Service web has failed, and its rollout is paused: it crashes\nService db was updated: web:2";
    assert!(message.text.ends_with(lines), "{}", message.text);

    leader.execute(Command::ScaleServices { replicas: vec![(ServiceName::new("shop", "db"), 2)] }).unwrap();
    assert_eq!(leader.collect_titles("ci", 10), NONE);
    for stack in ["blog", "shop"] {
        leader.execute(Command::RemoveStack { stack: stack.to_owned() }).unwrap();
    }
    assert_eq!(leader.collect_titles("ci", 10), ["Removed: stack shop"]);
    assert_eq!(leader.collect_titles("ops", 0), NONE);
}

#[test]
fn the_return_from_a_failed_commit_is_not_reported_as_a_success() {
    let mut leader = Leader::new();
    leader.store(TargetSpec { reports_deployments: true, ..create_spec("ci") }, false).unwrap();
    apply(&mut leader, "shop", "web:1");
    let applied = Some(leader.now);
    let set_result = |leader: &mut Leader, state| {
        let commit =
            Commit { id: "0123456789".to_owned(), author: "Ann".to_owned(), subject: "Go".to_owned() };
        let message = "web crashes\nline of a file".to_owned();
        let deployment = Deployment { commit, state, applied, message, ..Deployment::default() };
        let stack = SourceStack { deployments: vec![Arc::new(deployment)], ..SourceStack::default() };
        let stacks = [("shop".into(), Arc::new(stack))].into();
        leader.state.restore_item(SnapshotItem::Source(Arc::new(Source {
            name: "shop".into(),
            stacks,
            ..Source::default()
        })));
    };
    set_result(&mut leader, DeploymentState::Deploying);
    assert_eq!(leader.collect_titles("ci", 10), NONE);
    set_result(&mut leader, DeploymentState::RolledBack);
    leader.run(10);
    let [message] = &leader.deliver("ci")[..] else { panic!("not one message") };
    assert_eq!(message.title, "Deployment failed: stack shop");
    assert!(
        message.text.ends_with("From commit 0123456 by Ann: Go\nIt was rolled back: web crashes"),
        "{}",
        message.text
    );
}

#[test]
fn an_image_that_is_not_installed_is_reported_once() {
    let mut leader = Leader::new();
    leader.store(TargetSpec { reports_deployments: true, ..create_spec("ci") }, false).unwrap();
    let policy = ImagePolicy { report_only: true, ..ImagePolicy::default() };
    let mut service = ServiceSpec { image_policy: Some(Box::new(policy)), ..ServiceSpec::default() };
    "web:1@a".clone_into(&mut service.template.container.image);
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), service)].into(),
        ..StackSpec::default()
    };
    leader.execute(Command::ApplyStack { spec, expected_version: None }).unwrap();
    assert_eq!(leader.collect_titles("ci", 10), ["Deployed: stack shop"]);
    for (image, count) in [("web:1@b", 1), ("web:1@b", 0), ("web:1@c", 1)] {
        let service = leader.state.service_named(&ServiceName::new("shop", "web")).unwrap();
        let (service, version, news) =
            (service.id, service.version, ImageCheckResult::Found(vec![image.to_owned()]));
        leader.execute(Command::RecordImageNews { service, version, news }).unwrap();
        leader.run(MINUTE);
        leader.fail_over();
        let texts: Vec<String> = leader.deliver("ci").into_iter().map(|message| message.text).collect();
        assert_eq!(texts, vec![format!("To install it: wharf update shop/web --image {image}"); count]);
    }
    leader.execute(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    assert_eq!(leader.collect_titles("ci", MINUTE), ["Removed: stack shop"]);
    assert!(leader.state.target("ci").unwrap().deployed.is_empty());
}

#[test]
fn details_go_only_to_owners_who_may_read_them_and_messages_link_to_the_console() {
    let mut leader = Leader::new();
    leader.set_user("ann", "deploy:shop");
    leader
        .store(
            TargetSpec { owner: wharf_model::Principal::Account("ann".into()), ..create_spec("ann") },
            false,
        )
        .unwrap();
    let settings =
        ProxySettings { console_host: "wharf.test".to_owned(), ..leader.state.proxy_settings().clone() };
    leader.execute(Command::StoreProxyRecord { record: ProxyRecord::Settings(Arc::new(settings)) }).unwrap();
    let create = |id: &str, line: &str| Problem { details: vec![line.to_owned()], ..create_problem(id) };
    leader.problems =
        vec![create("disk-filling:a1", "volume blog_data"), create("job-failed:shop/dump", "no\nlock")];
    leader.run(3);
    for (target, has_volume) in [("ops", true), ("ann", false)] {
        let text = leader.deliver(target).remove(0).text;
        assert!(text.contains("\n> no lock") && text.ends_with("\nConsole: https://wharf.test/"), "{text}");
        assert_eq!(text.contains("blog_data"), has_volume, "{text}");
    }
}

#[test]
fn the_silence_of_a_node_covers_the_consequences_of_each_kind_of_its_problems() {
    let mut leader = Leader::new();
    let silence = Silence { node: "a1".to_owned(), until: Timestamp(u64::MAX), ..Silence::default() };
    leader.change(NotifyChange::Silence(silence)).unwrap();
    let problem = Problem { cause: "disk-filling:a1".to_owned(), ..create_problem("no-node:shop/db") };
    assert!(wharf_notify::find_silence(&leader.state, &problem, leader.now).is_some());
}
