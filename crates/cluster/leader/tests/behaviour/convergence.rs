//! A new leader corrects what interrupted or outdated commands of the previous one have left behind. Replicas
//! that execute the same commands have the same state. A `World` is a simulated cluster.

use crate::world::{
    World,
    spec::{modify, replicated},
};
use wharf_leader::orchestrator::{ReconcileQueue, Scope, reconcile};
use wharf_model::{
    DesiredState, Slot,
    ids::{Millis, TaskId},
};
use wharf_replicated::{
    command::{Command, NewTask},
    state::State,
};

#[test]
fn a_new_leader_completes_an_interrupted_reconciliation() {
    // The leader fails after the first commands of its reconciliation.
    for proposed in 0..3 {
        let mut world = World::at_newest_level(3);
        world.apply("shop", vec![("web", replicated("web:1", 4))]).unwrap();
        world.run_until_idle();
        let lost = world.node(1);
        world.lose_node(lost);
        let changes = reconcile(&world.state, &Scope::All, world.now, &world.limits);
        for command in changes.commands.into_iter().take(proposed) {
            world.propose(command).unwrap();
        }
        // The next leader examines all services.
        world.queue = ReconcileQueue::with_all_services();
        // One minute, in milliseconds.
        world.run_for(60_000);
        assert_eq!(world.running("shop/web").len(), 4, "after {proposed} commands");
    }
}

#[test]
fn tasks_created_for_an_outdated_state_are_removed() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", replicated("web:1", 2))]).unwrap();
    world.run_until_idle();
    let service = world.service("shop/web").id;
    // Slots 1 and 2 have tasks already. The other slots do not exist.
    let tasks = (1..=5)
        .map(|number| NewTask {
            service,
            slot: Slot::Replica(number),
            template_version: 1,
            desired: DesiredState::Running,
            hold_until: None,
        })
        .collect();
    world.propose(Command::CreateTasks { tasks }).unwrap();
    // There is no such task.
    world.propose(Command::SetDesired { tasks: vec![(TaskId(9_999), DesiredState::Remove)] }).unwrap();
    world.run_until_idle();
    assert_eq!(world.running_slots("shop/web"), [1, 2]);
    assert_eq!(world.tasks("shop/web").len(), 2);
}

#[test]
fn a_replayed_log_results_in_the_same_state() {
    let mut world = World::at_newest_level(3);
    // Tasks of this image fail, and are replaced after a second.
    world
        .apply(
            "shop",
            vec![(
                "web",
                modify(replicated("failing:1", 4), |spec| spec.template.restart.delay = Millis(1_000)),
            )],
        )
        .unwrap();
    world.run_for(10_000);
    world.apply("shop", vec![("web", replicated("web:2", 4))]).unwrap();
    // Checks that a snapshot contains the complete state.
    world.recreate_replica();
    world.run_until_idle();
    let mut replayed = State::default();
    for envelope in &world.log {
        // Commands that were rejected are rejected again.
        let _ = replayed.execute(envelope);
    }
    assert_eq!(replayed, world.state);
    assert_eq!(world.replica, world.state);
}
