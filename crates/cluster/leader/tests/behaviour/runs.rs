//! Runs (services of one task that is never replaced), and tasks that an operator stops or pauses.
//!
//! In the simulated cluster, tasks of `job…` images complete at once, tasks of `failing…` images fail, and
//! others run until they are stopped. The cluster starts at feature level 1.

use crate::world::{
    World,
    spec::{job, modify, replicated},
};
use std::sync::Arc;
use wharf_model::{DesiredState, Mode, Run, ServiceSpec, TaskState, ids::NodeId, level::Level};
use wharf_replicated::{
    command::{Command, TaskReport},
    state::Rejection,
};

/// Returns the spec of a run that is kept after its end.
fn run_spec(image: &str) -> Arc<ServiceSpec> {
    Arc::new(modify(job(image, 1, 1), |spec| spec.run = Some(Run::default())))
}

fn start(
    world: &mut World,
    name: &str,
    spec: Arc<ServiceSpec>,
    node: Option<NodeId>,
) -> Result<(), Rejection> {
    world.request(Command::Run { name: name.to_owned(), spec, node }).map(drop)
}

#[test]
fn a_run_is_placed_on_the_requested_node_if_it_is_eligible() {
    let mut world = World::at_newest_level(2);
    let node = world.node(1);
    start(&mut world, "once", run_spec("web:1"), Some(node)).unwrap();
    let tasks = world.tasks("run/once");
    assert_eq!((tasks.len(), tasks[0].node), (1, Some(node)));
    let conflict = start(&mut world, "once", run_spec("web:1"), None).unwrap_err();
    assert!(
        matches!(conflict.plain(), Rejection::Conflict(message) if message.contains("wharf rm service run/once")),
        "{conflict:?}"
    );
    // If the requested node is not eligible, the scheduler selects another node.
    world.lose_node(node);
    start(&mut world, "twice", run_spec("web:1"), Some(node)).unwrap();
    assert_eq!(world.tasks("run/twice")[0].node, None);
    world.run_for(1_000);
    assert_eq!(world.running("run/twice")[0].node, Some(world.node(0)));
}

#[test]
fn invalid_run_specs_are_rejected() {
    let mut world = World::at_newest_level(1);
    for spec in [
        Arc::new(job("web:1", 1, 1)),
        Arc::new(modify((*run_spec("web:1")).clone(), |spec| {
            spec.mode = Mode::Replicated { replicas: 1 };
        })),
    ] {
        let rejection = start(&mut world, "a", spec, None).unwrap_err();
        assert!(matches!(rejection, Rejection::Invalid(_)), "{rejection:?}");
    }
}

#[test]
fn the_task_of_a_run_is_never_replaced() {
    let mut world = World::at_newest_level(2);
    let removed_after_end = Arc::new(modify((*run_spec("job:1")).clone(), |spec| {
        spec.run = Some(Run { remove: true, ..Run::default() });
    }));
    start(&mut world, "kept", run_spec("failing:1"), None).unwrap();
    start(&mut world, "removed", removed_after_end, None).unwrap();
    start(&mut world, "lost", run_spec("web:1"), None).unwrap();
    world.run_for(5_000);
    let kept = world.tasks("run/kept");
    assert_eq!((kept.len(), kept[0].status.state), (1, TaskState::Failed));
    assert!(
        world.state.service_named(&"run/removed".parse().unwrap()).is_none(),
        "the run is removed after its task"
    );
    let lost = world.running("run/lost");
    world.lose_node(lost[0].node.unwrap());
    world.run_for(60_000);
    let now = world.tasks("run/lost");
    assert!(now.len() == 1 && now[0].id == lost[0].id && !now[0].is_wanted(), "{now:?}");
    // A run cannot be restarted.
    let service = "run/lost".parse().unwrap();
    let rejection = world.request(Command::RestartService { service }).unwrap_err();
    assert!(matches!(rejection.plain(), Rejection::Precondition(_)), "{rejection:?}");
}

#[test]
fn a_stopped_task_is_replaced_in_its_slot() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", replicated("web:1", 3))]).unwrap();
    world.run_until_idle();
    let before = world.running("shop/web");
    let tasks = vec![(before[1].id, DesiredState::Shutdown)];
    world.request(Command::SetDesired { tasks }).unwrap();
    world.run_until_idle();
    let after = world.running("shop/web");
    assert_eq!(world.running_slots("shop/web"), [1, 2, 3]);
    let kept = before.iter().filter(|task| after.iter().any(|other| other.id == task.id)).count();
    assert_eq!(kept, 2, "the other tasks continue to run");
}

/// Clusters below feature level 3 do not have the field `paused`.
#[test]
fn a_pause_is_recorded_from_the_third_level() {
    let mut world = World::with_nodes(1);
    world.apply("shop", vec![("web", replicated("web:1", 1))]).unwrap();
    world.run_until_idle();
    let task = world.running("shop/web").remove(0);
    let report = |paused| TaskReport {
        task: task.id,
        node: world.node(0),
        state: TaskState::Running,
        at: world.now,
        message: "".into(),
        exit: None,
        pid: None,
        ports: Vec::new(),
        addresses: Vec::new(),
        paused,
        container: None,
        node_trouble: false,
        unhealthy: false,
        hindrances: wharf_model::Hindrances::default(),
        data: std::collections::BTreeMap::new(),
        never_started: false,
        exposed_port: None,
        image_volumes: None,
    };
    let pause = report(true);
    let resume = report(false);
    let send_report = |world: &mut World, report: &TaskReport| {
        world.propose(Command::ReportTasks { reports: vec![report.clone()] }).unwrap();
        world.running("shop/web")[0].status.clone()
    };
    assert!(!send_report(&mut world, &pause).paused, "the first level ignores pauses");
    world.propose(Command::RaiseLevel { to: Level::THIRD }).unwrap();
    let status = send_report(&mut world, &pause);
    assert!(status.paused);
    assert_eq!((status.state, status.since), (task.status.state, task.status.since));
    assert!(!send_report(&mut world, &resume).paused);
}

#[test]
fn a_ready_task_reports_what_it_waits_for() {
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("web", replicated("web:1", 1))]).unwrap();
    // Only the leader acts, and not the agents, so the task does not run yet.
    while world.run_leader() {}
    let task = world.tasks("shop/web").remove(0);
    let send_message = |world: &mut World, message: &str| {
        let report = TaskReport {
            task: task.id,
            node: world.node(0),
            state: TaskState::Ready,
            at: world.now,
            message: message.into(),
            exit: None,
            pid: None,
            ports: Vec::new(),
            addresses: Vec::new(),
            paused: false,
            container: None,
            node_trouble: false,
            unhealthy: false,
            hindrances: wharf_model::Hindrances::default(),
            data: std::collections::BTreeMap::new(),
            never_started: false,
            exposed_port: None,
            image_volumes: None,
        };
        world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
        world.tasks("shop/web")[0].status.message.to_string()
    };
    assert_eq!(send_message(&mut world, ""), "");
    assert_eq!(send_message(&mut world, "waiting"), "waiting");
}
