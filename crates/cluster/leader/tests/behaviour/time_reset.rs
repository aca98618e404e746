//! Setting the cluster's time back.

use crate::world::{
    World,
    spec::{job, modify, replicated, restart_policy, with_volume},
};
use wharf_leader::orchestrator::ReconcileQueue;
use wharf_model::{BackupPolicy, RestartCondition, Schedule, ServiceSpec, ids::Timestamp};
use wharf_replicated::{
    backup::{StoredBackup, find_expired},
    command::Command,
    state::SnapshotItem,
};

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;

fn apply(world: &mut World, image: &str) {
    let schedule = Some(Schedule { cron: "* * * * *".to_owned(), ..Schedule::default() });
    let slow_restart = |spec: &mut ServiceSpec| {
        spec.template.restart = restart_policy(RestartCondition::Any, 10 * MINUTE, None);
    };
    let services = vec![
        ("db", with_volume(replicated(image, 1))),
        ("migrate", job(&image.replace("db", "job"), 1, 1)),
        ("report", ServiceSpec { schedule, ..job("job:1", 1, 1) }),
        ("worker", modify(replicated("worker:1", 1), slow_restart)),
    ];
    world.apply("shop", services).unwrap();
    world.run_for(2 * MINUTE);
}

/// Returns the times in the state that its controllers have recorded, without the time of the reset itself.
fn list_times(world: &World) -> Vec<u64> {
    let mut times = Vec::new();
    for mut item in world.state.snapshot_items() {
        if let SnapshotItem::Task(task) = &mut item {
            let task = std::sync::Arc::make_mut(task);
            task.status.started = None;
            task.hold_until = None;
        }
        let text = format!("{item:?}");
        if text.contains("set back") {
            continue;
        }
        let numbers = text.split("Timestamp(").skip(1).filter_map(|rest| rest.split(')').next());
        times.extend(numbers.map(|number| number.parse::<u64>().unwrap()));
    }
    times
}

#[test]
fn schedules_and_delays_continue_from_the_new_time_and_nothing_runs_again() {
    let mut world = World::at_newest_level(2);
    world.now = Timestamp(DAY);
    apply(&mut world, "db:1");
    let to = world.now.plus_millis(10 * MINUTE + 30_000);
    world.now = world.now.plus_millis(70 * DAY);
    apply(&mut world, "db:2");
    let worker = world.running("shop/worker").remove(0);
    let now = world.now;
    world.agents.get_mut(&worker.node.unwrap()).unwrap().fail(worker.id, now);
    world.run_for(MINUTE);
    let list_ids = |world: &World| {
        Vec::from_iter(
            ["shop/db", "shop/migrate"].iter().flat_map(|name| world.tasks(name)).map(|task| task.id),
        )
    };
    let ids = list_ids(&world);
    let before = list_times(&world);

    let from = std::mem::replace(&mut world.now, to);
    world.propose(Command::SetTimeBack { from, to }).unwrap();
    world.queue = ReconcileQueue::with_all_services();
    let after = list_times(&world);
    assert_eq!((world.state.now(), after.iter().max()), (to, Some(&to.0)));
    // The first time is the state's own.
    let pairs = Vec::from_iter(before.iter().zip(&after).skip(1));
    for (old, new) in &pairs {
        assert!(pairs.iter().all(|(other_old, other_new)| old.cmp(other_old) == new.cmp(other_new)), "{old}");
    }
    world.recreate_replica();
    assert!(world.propose(Command::SetTimeBack { from: to, to }).is_err());

    let runs = world.service("shop/report").executions.last().unwrap().number;
    world.run_for(3 * MINUTE);
    assert_eq!(world.service("shop/report").executions.last().unwrap().number, runs + 3);
    assert_eq!(world.running("shop/worker").len(), 0, "the rest of its delay is nine minutes");
    world.run_for(7 * MINUTE);
    assert_eq!((world.running("shop/worker").len(), list_ids(&world)), (1, ids));
}

#[test]
fn backups_with_a_future_date_do_not_push_out_new_ones() {
    let create =
        |day: u64| StoredBackup { id: day.to_string(), at: Timestamp(day * DAY), ..Default::default() };
    let backups = [70, 71, 2, 3].map(create);
    let policy = BackupPolicy { keep: [("last".to_owned(), 3)].into(), ..BackupPolicy::default() };
    assert_eq!(find_expired(&policy, &backups, Timestamp(3 * DAY)), [&backups[0]]);
}
