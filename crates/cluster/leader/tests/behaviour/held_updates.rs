//! Updates that cannot go on, because they are paused, or no node matches them.

use crate::{
    placement::set_label,
    scale_down::{deploy, list_nodes, scale, set_availability, with_own_volumes},
    world::{
        World,
        spec::{global, host_port, modify, replicated, update_config, with_volume},
    },
};
use wharf_leader::{
    orchestrator::Scope,
    preview::{Fate, plan_drain, preview_drain},
    scheduler::explain_no_eligible_node,
};
use wharf_model::{
    Availability, FailureAction, Mode, Order, PortMode, ReleaseOutcome, ServiceSpec, Slot, Task, TaskState,
};
use wharf_replicated::command::Command;

const WEB: &str = "shop/web";

fn constrain(spec: ServiceSpec, constraint: &str) -> ServiceSpec {
    modify(spec, |spec| spec.template.placement.constraints.push(constraint.parse().expect("it is valid")))
}

fn find_last_outcome(world: &World) -> Option<ReleaseOutcome> {
    Some(world.state.stack("shop")?.releases.last()?.outcome)
}

/// Returns a cluster in which the update from `good` to `failing` is paused.
fn pause_update(good: ServiceSpec, failing: ServiceSpec) -> World {
    let mut world = World::at_newest_level(3);
    deploy(&mut world, good);
    let update = update_config(1, Order::StopFirst, FailureAction::Pause);
    deploy(&mut world, modify(failing, |spec| spec.update = update));
    assert!(world.service(WEB).is_paused());
    world
}

/// Returns the template version of the last task of a slot.
fn find_version(world: &World, slot: u32) -> Option<u64> {
    Some(world.state.slot_tasks(world.service(WEB).id, Slot::Replica(slot)).last()?.template_version)
}

#[test]
fn an_edit_that_no_node_matches_stops_no_task() {
    for spec in [global("web:1"), replicated("web:1", 3)] {
        for image in ["web:1", "web:2"] {
            let mut world = World::at_newest_level(3);
            deploy(&mut world, spec.clone());
            let before = world.running(WEB);
            let edited = modify(spec.clone(), |spec| spec.template.container.image = image.to_owned());
            deploy(&mut world, constrain(edited, "node.labels.disk==sdd"));
            assert_eq!(world.running(WEB), before);
            assert_eq!(find_last_outcome(&world), Some(ReleaseOutcome::Open));
            deploy(&mut world, spec.clone());
            assert_eq!(world.running(WEB), before);
        }
    }
}

#[test]
fn a_task_whose_successor_has_no_node_is_restarted() {
    let mut world = World::at_newest_level(2);
    deploy(&mut world, replicated("web:1", 1));
    deploy(&mut world, constrain(replicated("web:2", 1), "node.labels.disk==ssd"));
    let task = world.running(WEB).remove(0);
    world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, world.now);
    world.run_for(60_000);
    assert_eq!(world.running_images(WEB), ["web:1"]);
    set_label(&mut world, 1, "disk", "ssd");
    world.run_for(60_000);
    assert_eq!(world.running_images(WEB), ["web:2"]);
}

#[test]
fn a_global_service_goes_on_with_its_last_version_until_a_node_matches() {
    let mut world = World::at_newest_level(2);
    deploy(&mut world, global("web:1"));
    deploy(&mut world, constrain(global("web:2"), "node.labels.disk==ssd"));
    assert!(!explain_no_eligible_node(&world.state, world.service(WEB)).unwrap().is_temporary);
    let task = world.running(WEB).remove(0);
    world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, world.now);
    world.add_node(4_000_000_000, 1_000);
    world.run_for(60_000);
    assert_eq!(world.running_images(WEB), ["web:1"; 3]);

    set_label(&mut world, 1, "disk", "ssd");
    world.run_for(60_000);
    assert_eq!(world.running_images(WEB), ["web:2"]);
    assert_eq!(find_last_outcome(&world), Some(ReleaseOutcome::Good));
    set_label(&mut world, 1, "disk", "hdd");
    world.run_for(60_000);
    assert_eq!(world.running(WEB), [], "the last label stops the last task");
}

#[test]
fn such_an_edit_stops_a_global_service_of_swarm() {
    let spec = modify(global("web:1"), |spec| spec.docker_settings = "{}".to_owned());
    let mut world = World::at_newest_level(2);
    deploy(&mut world, spec.clone());
    deploy(&mut world, constrain(spec, "node.labels.disk==sdd"));
    assert_eq!(world.running(WEB), []);
}

#[test]
fn new_and_moved_replicas_of_a_paused_update_get_the_last_good_version() {
    let mut world = pause_update(replicated("web:1", 3), replicated("failing:2", 3));
    // The last good version is not the previous one.
    let update = update_config(1, Order::StopFirst, FailureAction::Pause);
    deploy(&mut world, modify(replicated("failing:3", 3), |spec| spec.update = update));
    scale(&mut world, 6);
    assert_eq!(world.running_images(WEB), ["web:1"; 5]);
    let failing = world.tasks(WEB).into_iter().find(Task::is_wanted).unwrap().node.unwrap();
    let index = world.agents.keys().position(|node| *node == failing).unwrap();
    set_availability(&mut world, index, Availability::Drained);
    world.run_for(600_000);
    assert_eq!(world.running_images(WEB), ["web:1"; 6]);
    assert!(world.service(WEB).is_paused());
}

#[test]
fn the_last_good_version_does_not_wait_for_the_restart_delay_of_the_failed_one() {
    let mut world = pause_update(replicated("web:1", 3), replicated("failing:2", 3));
    world.run_for(600_000);
    let waiting = world.tasks(WEB).into_iter().find(|task| task.is_wanted() && task.hold_until.is_some());
    let node = waiting.unwrap().node.unwrap();
    world.request(Command::DrainNode { node }).unwrap();
    world.run_for(1_000);
    assert_eq!(world.running_images(WEB), ["web:1"; 3]);
}

#[test]
fn a_drain_after_an_edit_that_no_node_matches_moves_the_replicas_as_planned() {
    for is_paced in [true, false] {
        let mut world = World::at_newest_level(2);
        deploy(&mut world, replicated("web:1", 2));
        deploy(&mut world, constrain(replicated("web:1", 2), "node.labels.disk==sdd"));
        let node = world.running(WEB)[0].node.unwrap();
        let plan = plan_drain(&world.state, node, /* moves_volumes */ false).unwrap();
        assert!(matches!(plan.tasks[0].fate, Fate::Restarts(_)), "{plan:?}");
        assert_eq!(preview_drain(&world.state, node).unwrap(), []);
        let at_once = Command::SetAvailability { node, availability: Availability::Drained };
        world.request(if is_paced { Command::DrainNode { node } } else { at_once }).unwrap();
        world.run_for(60_000);
        assert_eq!(world.running(WEB).iter().filter(|task| task.node != Some(node)).count(), 2);
    }
}

#[test]
fn a_new_node_gets_the_last_good_version_of_a_global_service() {
    let mut world = pause_update(with_volume(global("web:1")), with_volume(global("failing:2")));
    world.add_node(4_000_000_000, 1_000);
    world.run_for(60_000);
    assert_eq!(list_nodes(&world, WEB), [1, 2, 3]);
}

#[test]
fn the_last_good_version_gets_no_data_on_which_the_failed_one_has_started() {
    type Mount = fn(ServiceSpec) -> ServiceSpec;
    let cases: [(Mount, &str, u64); 3] =
        [(with_volume, "failing:2", 2), (with_volume, "missing:2", 1), (with_own_volumes, "failing:2", 1)];
    for (mount, image, version) in cases {
        let mut world = pause_update(mount(replicated("db:1", 2)), mount(replicated(image, 2)));
        scale(&mut world, 3);
        assert_eq!(find_version(&world, 3), Some(version), "{image}");
    }
    // The data is the same after the failed tasks have gone.
    let mut world = pause_update(with_volume(replicated("db:1", 1)), with_volume(replicated("failing:2", 1)));
    scale(&mut world, 0);
    scale(&mut world, 1);
    assert_eq!(find_version(&world, 1), Some(2));
}

#[test]
fn a_version_to_which_no_rollback_is_possible_gets_no_new_replica() {
    let port = wharf_model::Port { mode: PortMode::Ingress, ..host_port(80) };
    let published = modify(replicated("web:1", 1), |spec| spec.template.container.ports.push(port));
    let mut world = pause_update(published.clone(), replicated("failing:2", 1));
    world.apply("other", vec![("web", published)]).unwrap();
    scale(&mut world, 2);
    assert_eq!(find_version(&world, 2), Some(2));
}

#[test]
fn a_global_job_that_loses_its_only_node_to_a_drain_runs_when_the_node_is_back() {
    let create = |image| modify(global(image), |spec| spec.mode = Mode::GlobalJob);
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("web", create("job:1"))]).unwrap();
    world.run_for(60_000);
    world.apply("shop", vec![("web", create("job:2"))]).unwrap();
    world.orchestrate(&Scope::All);
    set_availability(&mut world, 0, Availability::Drained);
    world.run_for(60_000);
    assert_eq!(find_last_outcome(&world), Some(ReleaseOutcome::Open));
    set_availability(&mut world, 0, Availability::Active);
    world.run_for(60_000);
    assert_eq!(find_last_outcome(&world), Some(ReleaseOutcome::Good));
}

/// Lets the new task on the first node fail, and drains that node before the task's next attempt.
fn fail_before_drain(world: &mut World) {
    while world.running_images(WEB) != ["web:2"; 2] {
        assert!(world.run_round(), "the new tasks start");
    }
    for task in world.running(WEB) {
        let node = task.node.unwrap();
        let is_first = node == world.node(0);
        let agent = world.agents.get_mut(&node).unwrap();
        if is_first {
            agent.fail(task.id, world.now);
        } else if world.state.service(task.service).unwrap().spec.mode.is_job() {
            agent.set_state(task.id, TaskState::Complete, world.now);
        }
    }
    world.deliver_reports();
    set_availability(world, 0, Availability::Drained);
    world.run_for(60_000);
}

#[test]
fn the_update_of_a_global_job_fails_if_a_failed_task_cannot_be_repeated_on_its_node() {
    let create = |image| modify(global(image), |spec| spec.mode = Mode::GlobalJob);
    let mut world = World::at_newest_level(2);
    deploy(&mut world, create("job:1"));
    world.apply("shop", vec![("web", create("web:2"))]).unwrap();
    fail_before_drain(&mut world);
    let rollout = world.service(WEB).rollout.as_ref().unwrap();
    assert!(!rollout.state.is_active() && rollout.message.contains("failed: exit code 1"), "{rollout:?}");
}

#[test]
fn a_new_global_service_does_not_wait_for_a_drained_node_on_which_it_has_failed() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", global("web:2"))]).unwrap();
    fail_before_drain(&mut world);
    assert_eq!(find_last_outcome(&world), Some(ReleaseOutcome::Good));
}

#[test]
fn a_rollback_goes_on_after_a_lost_task_of_its_version_has_returned() {
    let create = |image| {
        modify(with_own_volumes(replicated(image, 3)), |spec| {
            spec.update = update_config(1, Order::StopFirst, FailureAction::Pause);
            spec.rollback = spec.update.clone();
        })
    };
    let mut world = World::at_newest_level(3);
    deploy(&mut world, create("web:1"));
    let node = world.running(WEB)[0].node.unwrap();
    world.lose_node(node);
    world.run_for(1_000);
    deploy(&mut world, create("web:2"));
    world.request(Command::UndoRollout { service: WEB.parse().unwrap(), to: None }).unwrap();
    world.run_round();
    world.return_node(node);
    world.run_for(600_000);
    assert_eq!(world.running_images(WEB), ["web:1"; 3]);
    assert!(!world.service(WEB).rollout.as_ref().unwrap().state.is_active());
}
