//! Jobs with a schedule. In the simulated cluster, containers of `job` images complete, containers of
//! `failing` images exit with an error, and all others run until they are stopped.

use crate::world::{
    World,
    spec::{job, modify, replicated, restart_policy},
};
use ExecutionState::{Complete, Failed, Replaced, Running, Skipped};
use proptest::{
    prelude::*,
    test_runner::{Config, RngSeed},
};
use std::collections::BTreeMap;
use wharf_leader::orchestrator::{ReconcileQueue, Scope, reconcile};
use wharf_model::{
    ExecutionState, Mode, Overlap, RestartCondition, Schedule, ServiceName, ServiceSpec, StackSpec,
    TaskState,
    ids::{Millis, Timestamp},
    level::Level,
};
use wharf_replicated::{
    command::Command,
    event::Event,
    state::{RecoveryController, State},
};

const JOB: &str = "shop/job";
const MINUTE: u64 = 60_000;

/// Returns a job that is due every minute, and is not restarted.
fn every_minute(image: &str, overlap: Overlap) -> ServiceSpec {
    modify(job(image, 1, 1), |spec| {
        spec.schedule = Some(Schedule { cron: "* * * * *".to_owned(), overlap, ..Schedule::default() });
        spec.template.restart.condition = RestartCondition::None;
    })
}

fn start_with(spec: ServiceSpec) -> World {
    let mut world = World::at_newest_level(2);
    apply(&mut world, spec);
    world
}

fn apply(world: &mut World, spec: ServiceSpec) {
    world.apply("shop", vec![("job", spec)]).unwrap();
    world.run_for(0);
}

fn list_states(world: &World) -> Vec<ExecutionState> {
    world.service(JOB).executions.iter().map(|execution| execution.state).collect()
}

fn last_message(world: &World) -> String {
    world.service(JOB).executions.last().unwrap().message.to_string()
}

fn start_now(world: &mut World) -> Result<(), String> {
    let outcome = world.request(Command::RestartService { service: ServiceName::new("shop", "job") });
    world.run_for(0);
    outcome.map(drop).map_err(|rejection| rejection.to_string())
}

#[test]
fn a_job_runs_at_its_times_and_not_when_it_is_created_or_changed() {
    let mut world = start_with(every_minute("job:1", Overlap::Skip));
    assert_eq!(world.tasks(JOB), []);
    world.run_for(2 * MINUTE);
    apply(&mut world, every_minute("job:2", Overlap::Skip));
    assert_eq!((list_states(&world), world.tasks(JOB).len()), (vec![Complete, Complete], 2));
    world.run_for(30 * MINUTE);
    let executions = &world.service(JOB).executions;
    assert_eq!((executions.len(), executions[9].number), (10, 32));
    assert!(world.tasks(JOB).iter().all(|task| task.restarts == 0), "a new run is no restart");
    // The tasks, which have the logs, are kept as long as the executions.
    for execution in executions {
        let task = world.state.task(execution.first_task.unwrap()).unwrap();
        assert_eq!((Some(task.created), task.template_version), (execution.due, 2));
    }
    world.recreate_replica();
}

fn init_cluster(world: &mut World) {
    let [id, ca_cert, ca_key] = ["c", "certificate", "key"].map(str::to_owned);
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: BTreeMap::new() }).unwrap();
}

#[test]
fn a_restored_cluster_follows_no_schedule_until_it_is_activated() {
    let mut world = start_with(every_minute("job:1", Overlap::Skip));
    init_cluster(&mut world);
    world.restore_backup(world.state.clone());
    for node in [world.node(0), world.node(1)] {
        world.propose(Command::ReportVolumes { node, held: Some(Vec::new()) }).unwrap();
    }
    world.run_for(3 * MINUTE);
    assert_eq!(list_states(&world), []);
    start_now(&mut world).unwrap();
    assert_eq!(list_states(&world), [Complete], "a user can still start it");

    world.request(Command::ActivateCluster).unwrap();
    world.run_for(MINUTE);
    let last = world.service(JOB).executions.last().unwrap();
    assert!(last.due.is_some() && last.state == Complete, "{last:?}");
}

#[test]
fn a_recovery_is_no_restore() {
    let mut world = World::at_newest_level(1);
    init_cluster(&mut world);
    let mut state = world.state.clone();
    let controller = wharf_model::ids::ControllerId(900);
    let command =
        Command::SetControllerAddress { controller, name: "c".to_owned(), address: "c:7400".to_owned() };
    let _ = state.execute(&wharf_replicated::command::Envelope {
        at: world.now,
        request: None,
        command,
        audit: None,
    });
    let survivor = RecoveryController::Survivor(state.controllers().next().unwrap().id);
    state.recover_with(&survivor, world.now).unwrap();
    assert!(!state.is_silent());
}

#[test]
fn a_job_that_is_still_running_is_skipped_awaited_or_replaced() {
    for (overlap, while_running, afterwards) in [
        (Overlap::Skip, vec![Running, Skipped], vec![Failed, Skipped]),
        (Overlap::Wait, vec![Running], vec![Failed, Skipped, Running]),
        (Overlap::Replace, vec![Replaced, Replaced, Running], vec![Replaced, Replaced, Failed]),
    ] {
        let mut world = start_with(every_minute("slow:1", overlap));
        world.run_for(3 * MINUTE);
        assert_eq!(list_states(&world), while_running);
        let [task] = &world.running(JOB)[..] else { panic!("one task runs") };
        let now = world.now;
        world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
        world.run_for(0);
        assert_eq!(list_states(&world), afterwards);
    }
}

#[test]
fn of_missed_times_only_the_last_one_runs_and_only_within_the_deadline() {
    for (deadline, expected) in [(None, vec![Skipped, Complete]), (Some(10_000), vec![Skipped])] {
        let mut spec = every_minute("job:1", Overlap::Skip);
        spec.schedule.as_mut().unwrap().start_deadline = deadline.map(Millis);
        let mut world = start_with(spec);
        // A year without a leader ends 40 s after a due time.
        world.now = world.now.plus_millis(365 * 24 * 60 * MINUTE);
        world.run_for(0);
        assert_eq!(list_states(&world), expected);
        world.run_for(MINUTE);
        assert_eq!(list_states(&world)[expected.len()..], [Complete]);
    }
}

#[test]
fn a_failed_run_is_repeated_only_by_its_restart_policy() {
    let spec = every_minute("failing:1", Overlap::Skip);
    let mut world = start_with(spec.clone());
    world.run_for(MINUTE);
    assert_eq!((list_states(&world), world.tasks(JOB).len()), (vec![Failed], 1));
    assert_eq!(last_message(&world), "exit code 1");
    let policy = restart_policy(RestartCondition::OnFailure, 0, Some(2));
    apply(&mut world, modify(spec, |spec| spec.template.restart = policy));
    // Each run has its own attempts.
    world.run_for(2 * MINUTE);
    assert_eq!((list_states(&world), world.tasks(JOB).len()), (vec![Failed; 3], 7));
}

#[test]
fn a_run_on_a_lost_node_is_not_repeated_and_continues_if_the_node_returns_in_time() {
    let mut world = start_with(every_minute("slow:1", Overlap::Skip));
    world.run_for(MINUTE / 2);
    let task = world.running(JOB).remove(0);
    world.lose_node(task.node.unwrap());
    world.run_for(10_000);
    world.return_node(task.node.unwrap());
    world.run_for(0);
    assert_eq!(
        (list_states(&world), world.running(JOB)[0].id, world.tasks(JOB).len()),
        (vec![Running], task.id, 1)
    );
    world.lose_node(task.node.unwrap());
    world.run_for(MINUTE);
    assert_eq!(list_states(&world), [Failed, Running]);
    assert!(world.service(JOB).executions[0].message.ends_with("is down"));
    world.return_node(task.node.unwrap());
    world.run_for(0);
    assert_eq!(world.state.task(task.id).unwrap().status.state, TaskState::Shutdown);
}

#[test]
fn an_update_leaves_a_running_task_alone_and_replaces_one_without_a_node() {
    let too_large = modify(every_minute("slow:1", Overlap::Skip), |spec| {
        spec.template.resources.reservations.memory = 1 << 30;
    });
    let mut world = start_with(too_large);
    world.run_for(MINUTE);
    apply(&mut world, every_minute("slow:2", Overlap::Skip));
    assert_eq!(world.running_images(JOB), ["slow:2"]);
    apply(&mut world, every_minute("slow:3", Overlap::Skip));
    assert_eq!((list_states(&world), world.running_images(JOB)), (vec![Running], vec!["slow:2".to_owned()]));
}

#[test]
fn users_start_and_suspend_jobs() {
    let mut world = start_with(every_minute("job:1", Overlap::Skip));
    start_now(&mut world).unwrap();
    assert_eq!((list_states(&world), world.service(JOB).executions[0].due), (vec![Complete], None));
    let scale =
        |replicas| Command::ScaleServices { replicas: vec![(ServiceName::new("shop", "job"), replicas)] };
    world.request(scale(0)).unwrap();
    world.run_for(5 * MINUTE);
    assert!(start_now(&mut world).unwrap_err().contains("wharf scale shop/job=1"));
    world.request(scale(2)).unwrap();
    world.run_for(0);
    assert_eq!(list_states(&world), [Complete], "the times of the suspension are not missed ones");
    apply(&mut world, every_minute("slow:1", Overlap::Skip));
    world.run_for(MINUTE);
    assert!(start_now(&mut world).unwrap_err().contains("still running"));
}

#[test]
fn a_global_job_is_suspended_like_others() {
    let mut world = start_with(ServiceSpec { mode: Mode::GlobalJob, ..every_minute("job:1", Overlap::Skip) });
    let scale =
        |replicas| Command::ScaleServices { replicas: vec![(ServiceName::new("shop", "job"), replicas)] };
    assert!(world.request(scale(2)).unwrap_err().to_string().contains("0 suspends it"));
    world.request(scale(0)).unwrap();
    assert_eq!(world.service(JOB).spec.level(), Level::SIXTH);
    world.run_for(5 * MINUTE);
    assert!(start_now(&mut world).unwrap_err().contains("wharf scale shop/job=1"));
    world.request(scale(1)).unwrap();
    world.run_for(MINUTE);
    assert_eq!((list_states(&world), world.tasks(JOB).len()), (vec![Complete], 2));
}

#[test]
fn each_listed_run_keeps_its_first_and_its_last_attempt() {
    let mut world = start_with(modify(every_minute("failing:1", Overlap::Skip), |spec| {
        spec.template.restart = restart_policy(RestartCondition::OnFailure, 100, Some(3));
    }));
    world.run_for(13 * MINUTE);
    let service = world.service(JOB);
    let tasks = world.tasks(JOB);
    assert_eq!(service.executions.len(), 10);
    for run in service.executions.iter().filter(|run| run.state == Failed) {
        let own = tasks.iter().filter(|task| service.find_execution(task) == Some(run));
        let own = Vec::from_iter(own.map(|task| task.id));
        assert!(own.len() >= 2 && own.contains(&run.first_task.unwrap()), "run {}: {own:?}", run.number);
    }
    assert!(tasks.len() <= 25, "{}", tasks.len());
}

#[test]
fn a_global_job_runs_on_the_nodes_that_are_ready() {
    let mut world = start_with(ServiceSpec { mode: Mode::GlobalJob, ..every_minute("job:1", Overlap::Skip) });
    for (lost, tasks) in [(0, 2), (1, 3)] {
        world.run_for(MINUTE);
        assert_eq!(world.tasks(JOB).len(), tasks);
        world.lose_node(world.node(lost));
    }
    world.run_for(MINUTE);
    assert_eq!(list_states(&world), [Complete, Complete, Failed]);
    assert_eq!(last_message(&world), "no node can run it");
}

#[test]
fn a_service_that_gets_a_schedule_stops_and_needs_the_fifth_level() {
    let mut world = start_with(replicated("slow:1", 1));
    let spec = every_minute("slow:1", Overlap::Skip);
    apply(&mut world, spec.clone());
    assert_eq!(world.running(JOB), []);
    assert_eq!(
        StackSpec { services: [("job".to_owned(), spec)].into(), ..StackSpec::default() }.level(),
        Level::FIFTH
    );
}

#[test]
fn a_run_replaces_the_previous_one_although_a_command_is_lost() {
    let mut world = start_with(every_minute("slow:1", Overlap::Replace));
    world.run_for(MINUTE);
    world.now = Timestamp((world.now.0 / MINUTE + 1) * MINUTE);
    world.orchestrate(&Scope::All);
    let commands = reconcile(&world.state, &Scope::All, world.now, &world.limits).commands;
    for command in commands.into_iter().filter(|command| !matches!(command, Command::SetDesired { .. })) {
        world.propose(command).unwrap();
    }
    world.run_for(0);
    assert_eq!(list_states(&world), [Replaced, Running]);
}

/// Counts how often the log has handled each due time, and how many tasks it has created.
fn count_in_log(world: &World) -> (BTreeMap<Timestamp, Vec<ExecutionState>>, usize) {
    let mut state = State::default();
    let mut handled = BTreeMap::<_, Vec<_>>::new();
    let mut tasks = 0;
    for event in world.log.iter().flat_map(|envelope| state.execute(envelope).1) {
        match event {
            Event::ExecutionRecorded { execution, .. } if matches!(execution.state, Running | Skipped) => {
                handled.entry(execution.due.unwrap()).or_default().push(execution.state);
            }
            Event::TaskCreated { .. } => tasks += 1,
            _ => {}
        }
    }
    (handled, tasks)
}

proptest! {
    #![proptest_config(Config { cases: 150, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    /// Leaders fail between any two commands, their commands arrive late and twice, and nodes and reports are
    /// lost.
    #[test]
    fn each_due_time_is_handled_once_whatever_fails(
        steps in prop::collection::vec((0..9_u8, 0..4_usize), 40..120),
        image in prop::sample::select(vec!["job:1", "slow:1", "failing:1"]),
        overlap in prop::sample::select(vec![Overlap::Skip, Overlap::Replace]),
    ) {
        let mut world = start_with(every_minute(image, overlap));
        let (created, mut delayed) = (world.now, Vec::new());
        for (action, number) in steps {
            let node = world.node(number % 2);
            match action {
                0 => {
                    let commands = reconcile(&world.state, &Scope::All, world.now, &world.limits).commands;
                    for command in commands.iter().take(number) {
                        world.propose(command.clone()).unwrap();
                    }
                    delayed.extend(commands);
                    world.queue = ReconcileQueue::with_all_services();
                }
                1 => delayed.iter().skip(number).for_each(|command| drop(world.propose(command.clone()))),
                2 => world.lose_node(node),
                3 => world.return_node(node),
                4 => world.recreate_replica(),
                5 | 6 => drop(world.run_round()),
                // The next due time comes, and the leader has not seen it yet.
                _ => {
                    world.run_for(0);
                    world.now = Timestamp((world.now.0 / MINUTE + 1) * MINUTE);
                }
            }
        }
        world.run_for(0);
        let (handled, tasks) = count_in_log(&world);
        let due_times = (created.0 / MINUTE + 1..=world.now.0 / MINUTE).map(|minute| Timestamp(minute * MINUTE));
        prop_assert!(handled.keys().copied().eq(due_times), "{handled:?}");
        prop_assert!(handled.values().all(|states| states.len() == 1), "{handled:?}");
        prop_assert_eq!(handled.values().filter(|states| states[0] == Running).count(), tasks);
    }
}

/// Starts a stack in which the labels of `web` declare a job that runs a command in it.
fn start_with_command(replicas: u32) -> World {
    let command = modify(every_minute("job:1", Overlap::Skip), |spec| {
        spec.template.container.exec_in = Some("web".to_owned());
        spec.declared_by = Some("web".to_owned());
    });
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("job", command), ("web", replicated("web:1", replicas))]).unwrap();
    world.run_for(0);
    world
}

#[test]
fn a_command_runs_once_in_a_task_of_its_service_even_on_a_cordoned_node() {
    let mut world = start_with_command(2);
    let web = world.running("shop/web");
    for node in web.iter().filter_map(|task| task.node) {
        let availability = wharf_model::Availability::Cordoned;
        world.request(Command::SetAvailability { node, availability }).unwrap();
    }
    start_now(&mut world).unwrap();
    let [task] = &world.tasks(JOB)[..] else { panic!("a run has one task") };
    assert!(web.iter().any(|web| web.node == task.node));
    assert_eq!(list_states(&world), [Complete]);
}

#[test]
fn a_command_waits_for_its_service_and_is_removed_with_it() {
    let mut world = start_with_command(0);
    start_now(&mut world).unwrap();
    assert!(world.unplaced_reason(JOB).contains("waits for a task of shop/web"));
    let service = ServiceName::new("shop", "web");
    world.request(Command::ScaleServices { replicas: vec![(service.clone(), 1)] }).unwrap();
    world.run_for(0);
    assert_eq!(list_states(&world), [Complete]);
    world.request(Command::RemoveService { service, volumes: false }).unwrap();
    world.run_for(0);
    assert_eq!(world.state.services().count(), 0);
}
