//! Tests of the examiner, with the real orchestrator and scheduler.

use std::sync::Arc;

use super::{
    examiner::{Examiner, Facts},
    queue::Part,
};
use crate::{
    base::test_commands::apply_shop,
    replica::{Batch, Change},
};
use wharf_leader::{
    orchestrator::{Limits, Scope, reconcile},
    routing::Routing,
    scheduler::schedule,
};
use wharf_model::{
    Availability, Mount, MountKind, NodeDescription, NodeState, Port, PortMode, ServiceName, ServiceSpec,
    StackSpec, TaskState, VolumeSpec,
    ids::{NodeId, Timestamp},
    level::Level,
};
use wharf_problems::ProblemList;
use wharf_replicated::{
    command::{Command, Envelope, TaskReport},
    state::State,
};

/// Leader of a cluster with the node a1, and with the services shop/web and shop/db.
#[derive(Default)]
struct Leader {
    state: State,
    examiner: Examiner,
    list: ProblemList,
    now: Timestamp,
}

impl Leader {
    fn start() -> (Self, NodeId) {
        let mut leader = Leader { now: Timestamp(1), ..Leader::default() };
        let description = NodeDescription { hostname: "a1".to_owned(), ..NodeDescription::default() };
        leader.execute(Command::RegisterNode { description });
        let node = leader.state.node_named("a1").unwrap().id;
        leader.execute(Command::SetNodeStates { nodes: vec![(node, NodeState::Ready, String::new())] });
        let mut spec = ServiceSpec::default();
        spec.template.container.image = "web:1".to_owned();
        leader.execute(apply_shop([("web", spec.clone()), ("db", spec)]));
        leader.pass(0);
        (leader, node)
    }

    fn execute(&mut self, command: Command) {
        let (outcome, events) =
            self.state.execute(&Envelope { at: self.now, request: None, command, audit: None });
        outcome.unwrap();
        self.examiner.queue.observe(&self.state, &Change::Batch(Arc::new(Batch { index: 0, events })));
    }

    /// Lets time pass, and runs the leader's decisions. Returns whether the examiner has compiled a list.
    fn pass(&mut self, millis: u64) -> bool {
        self.now = self.now.plus_millis(millis);
        for _ in 0..3 {
            let commands = reconcile(&self.state, &Scope::All, self.now, &Limits::default()).commands;
            commands.into_iter().for_each(|command| self.execute(command));
            schedule(&self.state, self.state.now())
                .commands()
                .into_iter()
                .for_each(|command| self.execute(command));
        }
        self.examine()
    }

    fn examine(&mut self) -> bool {
        let facts = Facts {
            state: Arc::new(self.state.clone()),
            routing: Arc::new(Routing::derive(&self.state)),
            controllers: Vec::new(),
            timing: wharf_problems::Timing::default(),
            measurements: None,
            has_connections: true,
            has_measurements: true,
            now: self.now,
        };
        self.examiner.examine(&facts).map(|list| self.list = list).is_some()
    }

    fn list_problems(&self) -> Vec<String> {
        let problems = self.list.problems.iter();
        problems.map(|problem| format!("{} {}{}", problem.id, problem.cause, problem.planned)).collect()
    }
}

#[test]
fn only_events_and_deadlines_cause_work() {
    let (mut leader, _) = Leader::start();
    assert!(leader.list.is_complete && !leader.pass(60_000));
    // No agent starts the tasks, and no event tells that.
    assert!(leader.pass(1));
    assert_eq!(leader.list_problems(), ["slow-start:shop/db ", "slow-start:shop/web "]);

    let mut spec = ServiceSpec::default();
    spec.template.container.image = "blog:1".to_owned();
    let spec = StackSpec {
        name: "blog".to_owned(),
        services: [("web".to_owned(), spec)].into(),
        ..StackSpec::default()
    };
    leader.execute(Command::ApplyStack { spec, expected_version: None });
    let blog = leader.state.service_named(&ServiceName::new("blog", "web")).unwrap().id;
    assert_eq!(
        Vec::from_iter(std::iter::from_fn(|| leader.examiner.queue.take_next())),
        [Part::Service(blog)]
    );
}

#[test]
fn a_lost_node_causes_the_problems_of_its_services_and_a_new_leader_finds_the_same() {
    let (mut leader, node) = Leader::start();
    leader.execute(Command::SetNodeStates { nodes: vec![(node, NodeState::Down, "gone".to_owned())] });
    leader.pass(1);
    let expected = ["node-lost:a1 ", "no-node:shop/db node-lost:a1", "no-node:shop/web node-lost:a1"];
    assert_eq!(leader.list_problems(), expected);
    (leader.examiner, leader.list) = Default::default();
    leader.examine();
    assert_eq!(leader.list_problems(), expected);
}

/// Adds the service blog/db, and returns the name of its volume.
fn apply_database(leader: &mut Leader) -> String {
    leader.execute(Command::RaiseLevel { to: Level::NEWEST });
    let volume = "blog_data".to_owned();
    let kind = MountKind::Volume { name: Some(volume.clone()), nocopy: false, subpath: None };
    let mut db = ServiceSpec::default();
    db.template.container.image = "db:1".to_owned();
    db.template.container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
    let spec = StackSpec {
        name: "blog".to_owned(),
        services: [("db".to_owned(), db)].into(),
        volumes: [(volume.clone(), VolumeSpec::default())].into(),
        ..StackSpec::default()
    };
    leader.execute(Command::ApplyStack { spec, expected_version: None });
    volume
}

/// Lets the last task of blog/db reach a state.
fn report_database(leader: &mut Leader, node: NodeId, state: TaskState) {
    let service = leader.state.service_named(&ServiceName::new("blog", "db")).unwrap().id;
    let task = leader.state.tasks_of(service).map(|task| task.id).max().unwrap();
    let report = TaskReport { task, node, state, at: leader.now, ..TaskReport::default() };
    leader.execute(Command::ReportTasks { reports: vec![report] });
    leader.pass(1);
}

#[test]
fn a_crash_loop_ends_when_a_task_runs_after_a_restore() {
    let (mut leader, node) = Leader::start();
    let volume = apply_database(&mut leader);
    let is_failing =
        |leader: &Leader| leader.list.problems.iter().any(|problem| problem.id == "service-failing:blog/db");
    for _ in 0..3 {
        leader.pass(40_000);
        report_database(&mut leader, node, TaskState::Running);
        report_database(&mut leader, node, TaskState::Failed);
    }
    assert!(is_failing(&leader), "{:?}", leader.list_problems());

    leader.execute(Command::HoldVolumes { names: vec![volume], number: 1 });
    report_database(&mut leader, node, TaskState::Shutdown);
    leader.execute(Command::ReleaseVolumes { number: 1 });
    leader.pass(40_000);
    report_database(&mut leader, node, TaskState::Running);
    assert!(!is_failing(&leader), "{:?}", leader.list_problems());
}

#[test]
fn the_wait_for_a_restore_is_planned_work() {
    let (mut leader, _) = Leader::start();
    let volume = apply_database(&mut leader);
    leader.execute(Command::HoldVolumes { names: vec![volume], number: 1 });
    leader.pass(1);
    leader.pass(30_000);
    assert_eq!(leader.list_problems(), ["no-node:blog/db volume-copy"]);
}

#[test]
fn a_recent_update_is_a_suspect_but_a_restart_is_not() {
    let (mut leader, _) = Leader::start();
    let name = ServiceName::new("shop", "web");
    let mut spec = ServiceSpec::default();
    spec.template.container.image = "web:2".to_owned();
    let changes = [apply_shop([("web", spec)]), Command::RestartService { service: name.clone() }];
    for (change, count) in changes.into_iter().zip([1, 0]) {
        leader.execute(change);
        let mut service = (**leader.state.service_named(&name).unwrap()).clone();
        let rollout = service.rollout.as_mut().unwrap();
        (rollout.state, rollout.from) = (wharf_model::RolloutState::Completed, rollout.to - 1);
        let mut problem = wharf_proto::v1::Problem::default();
        wharf_diagnosis::suspect_update(&mut problem, &leader.state, &service, leader.now);
        assert_eq!(problem.remedies.len(), count, "{problem:?}");
    }
}

#[test]
fn a_route_whose_port_a_service_has_taken_is_critical() {
    let (mut leader, _) = Leader::start();
    leader.execute(Command::RaiseLevel { to: Level::NEWEST });
    let mut web = ServiceSpec::default();
    web.template.container.image = "web:1".to_owned();
    let mut dns = web.clone();
    web.template.container.labels.insert("wharf.route".to_owned(), "shop.test:80".to_owned());
    web.template.container.joins_ingress = true;
    let port = Port { target: 443, published: Some(443), mode: PortMode::Ingress, ..Port::default() };
    dns.template.container.ports = vec![port];
    leader.execute(apply_shop([("site", web), ("dns", dns)]));
    leader.pass(1);
    leader.pass(80_000);
    let problem = leader.list.problems.iter().find(|problem| problem.id == "route-down:shop/site");
    let problem = problem.unwrap_or_else(|| panic!("{:?}", leader.list_problems()));
    assert_eq!(problem.severity, "critical");
    assert!(problem.reason.contains("shop/dns publishes port 443"), "{problem:?}");
}

#[test]
fn a_drain_is_planned_work() {
    let (mut leader, node) = Leader::start();
    leader.execute(Command::SetAvailability { node, availability: Availability::Drained });
    leader.pass(1);
    leader.pass(3_000);
    assert_eq!(leader.list_problems(), ["no-node:shop/db drain", "no-node:shop/web drain"]);
}
