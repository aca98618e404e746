//! Programs with the restart condition `none` start at most once, whatever happens to their node. Containers
//! of `web` images do not end, so they stand for jobs that take long.

use crate::world::{
    World,
    spec::{job, modify, replicated, update_config, with_volume},
};
use wharf_leader::{orchestrator::find_unreplaced_tasks, preview::preview_drain};
use wharf_model::{
    Availability, DesiredState, FailureAction, Mode, Order, RestartCondition, ServiceSpec, Task, TaskState,
    ids::NodeId,
};
use wharf_replicated::command::{Command, TaskReport};

const JOB: &str = "shop/job";

fn without_restarts(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| spec.template.restart.condition = RestartCondition::None)
}

/// Returns a job, a service, and a service whose successors start first.
fn list_kinds() -> [ServiceSpec; 3] {
    let starting_first = modify(replicated("web:1", 1), |spec| {
        spec.update = update_config(1, Order::StartFirst, FailureAction::Pause);
    });
    [job("web:1", 1, 1), replicated("web:1", 1), starting_first].map(without_restarts)
}

/// Returns a cluster of two nodes in which the first task of `spec` runs.
fn start(spec: ServiceSpec) -> (World, Task, NodeId) {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("job", spec)]).unwrap();
    world.run_until_idle();
    let task = world.running(JOB).remove(0);
    let node = task.node.unwrap();
    (world, task, node)
}

/// Returns the only task of the slot of `first`, which must be `first` itself.
#[track_caller]
fn find_only_task(world: &World, first: &Task) -> Task {
    let tasks = Vec::from_iter(world.tasks(JOB).into_iter().filter(|task| task.slot == first.slot));
    assert!(tasks.len() == 1 && tasks[0].id == first.id, "{tasks:#?}");
    tasks[0].clone()
}

fn set_availability(world: &mut World, node: NodeId, availability: Availability) {
    world.request(Command::SetAvailability { node, availability }).unwrap();
    world.run_until_idle();
}

fn report_end(world: &mut World, task: &Task, state: TaskState, node_trouble: bool) {
    let earlier = world.delivered_reports.iter().find(|report| report.task == task.id).unwrap();
    let reports = vec![TaskReport { state, node_trouble, ..earlier.clone() }];
    world.propose(Command::ReportTasks { reports }).unwrap();
}

#[test]
fn a_lost_task_is_not_replaced_and_continues_when_its_node_returns() {
    for spec in list_kinds() {
        let (mut world, task, node) = start(spec);
        world.lose_node(node);
        world.run_for(60_000);
        let advice = world.state.explain_interruption(&find_only_task(&world, &task)).unwrap();
        assert!(
            advice.contains("may still run there") && advice.ends_with("wharf restart shop/job.1"),
            "{advice}"
        );
        world.return_node(node);
        world.run_until_idle();
        assert!(find_only_task(&world, &task).is_wanted());
    }
}

#[test]
fn a_result_that_arrives_with_the_node_counts() {
    for spec in list_kinds() {
        for state in [TaskState::Complete, TaskState::Failed] {
            let (mut world, task, node) = start(spec.clone());
            world.lose_node(node);
            world.run_for(4_000);
            report_end(&mut world, &task, state, false);
            world.return_node(node);
            world.run_until_idle();
            assert_eq!(find_only_task(&world, &task).status.state, state);
        }
    }
}

#[test]
fn a_task_whose_start_was_not_reported_may_have_started() {
    for spec in list_kinds() {
        let mut world = World::at_newest_level(2);
        world.apply("shop", vec![("job", spec)]).unwrap();
        world.run_leader();
        world.run_agents();
        let task = world.tasks(JOB).remove(0);
        world.lose_node(task.node.unwrap());
        world.run_for(60_000);
        assert_eq!(find_only_task(&world, &task).status.state, TaskState::Assigned);
        world.return_node(task.node.unwrap());
        world.run_until_idle();
        assert_eq!(find_only_task(&world, &task).status.state, TaskState::Running);
    }
}

#[test]
fn no_fate_of_a_node_repeats_a_task_but_a_user_can() {
    let fates: [fn(&mut World, &Task, NodeId); 4] = [
        // The task is given up after a day.
        |world, _, node| world.lose_node(node),
        |world, _, node| assert!(world.request(Command::RemoveNode { node, force: true }).is_ok()),
        |world, _, node| set_availability(world, node, Availability::Drained),
        |world, task, _| report_end(world, task, TaskState::Failed, true),
    ];
    for (spec, fate) in list_kinds().into_iter().flat_map(|spec| fates.map(|fate| (spec.clone(), fate))) {
        let (mut world, task, node) = start(spec);
        fate(&mut world, &task, node);
        world.run_until_idle();
        assert!(world.state.is_interrupted(&find_only_task(&world, &task)));
        assert_eq!(find_unreplaced_tasks(&world.state, world.service(JOB)), [task.id]);
        // `wharf restart` proposes this for an interrupted task.
        world.request(Command::SetDesired { tasks: vec![(task.id, DesiredState::Remove)] }).unwrap();
        world.run_until_idle();
        assert_eq!(world.running(JOB).len(), 1);
    }
}

#[test]
fn a_restart_of_the_service_replaces_a_lost_task_for_good() {
    for spec in list_kinds() {
        let (mut world, task, node) = start(spec);
        world.lose_node(node);
        world.run_for(4_000);
        world.request(Command::RestartService { service: JOB.parse().unwrap() }).unwrap();
        world.run_for(60_000);
        let second = world.running(JOB).remove(0);
        report_end(&mut world, &second, TaskState::Complete, false);
        world.return_node(node);
        world.run_until_idle();
        assert!(
            world.tasks(JOB).iter().all(|other| other.is_final() && [task.id, second.id].contains(&other.id))
        );
    }
}

#[test]
fn a_global_job_is_not_repeated_after_a_drain_which_says_so() {
    let spec = modify(without_restarts(job("web:1", 1, 1)), |spec| spec.mode = Mode::GlobalJob);
    let (mut world, task, node) = start(spec);
    assert!(preview_drain(&world.state, node).unwrap()[0].reason.contains("no second start"));
    set_availability(&mut world, node, Availability::Drained);
    set_availability(&mut world, node, Availability::Active);
    assert_eq!(find_only_task(&world, &task).status.state, TaskState::Shutdown);
}

#[test]
fn a_task_that_has_certainly_not_started_moves() {
    for spec in list_kinds() {
        let mut world = World::at_newest_level(2);
        world.apply("shop", vec![("job", spec)]).unwrap();
        world.run_leader();
        let node = world.tasks(JOB)[0].node.unwrap();
        set_availability(&mut world, node, Availability::Drained);
        assert_eq!(world.running(JOB).len(), 1);
    }
}

#[test]
fn a_copy_of_a_volume_restarts_a_server_but_no_job() {
    for (spec, running) in [(replicated("web:1", 1), 1), (job("web:1", 1, 1), 0)] {
        let (mut world, _, _) = start(with_volume(without_restarts(spec)));
        world.propose(Command::HoldVolumes { names: vec!["shop_data".to_owned()], number: 1 }).unwrap();
        world.run_until_idle();
        world.propose(Command::ReleaseVolumes { number: 1 }).unwrap();
        world.run_until_idle();
        assert_eq!(world.running(JOB).len(), running);
    }
}

#[test]
fn new_placement_rules_do_not_repeat_a_running_job() {
    let spec = without_restarts(job("web:1", 1, 1));
    let (mut world, task, node) = start(spec.clone());
    let constraint = format!("node.hostname!={}", world.state.node_name(node));
    let spec = modify(spec, |spec| spec.template.placement.constraints.push(constraint.parse().unwrap()));
    world.apply("shop", vec![("job", spec)]).unwrap();
    world.run_until_idle();
    assert!(find_only_task(&world, &task).is_wanted());
}
