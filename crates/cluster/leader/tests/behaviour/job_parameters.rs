//! Jobs with parameters. In the simulated cluster, containers of `job` images complete, containers of
//! `failing` images exit with an error, and all others run until they are stopped.

use crate::world::{
    World,
    spec::{job, modify, restart_policy},
};
use ExecutionState::{Cancelled, Complete, Failed, Running, Waiting};
use proptest::{
    prelude::*,
    test_runner::{Config, RngSeed},
};
use wharf_leader::orchestrator::ReconcileQueue;
use wharf_model::{
    Availability, ExecutionState, KEPT_PARAMETER_RUNS, MAX_WAITING_RUNS, RestartCondition, ServiceName,
    ServiceSpec, Task, Values, check_values, level::Level,
};
use wharf_replicated::{access::Rights, command::Command, handlers::check_command, state::Reply};

const JOB: &str = "shop/job";

/// Returns a job that needs FILE, and has a default for SIZE.
fn create_job(image: &str, limit: u32) -> ServiceSpec {
    modify(job(image, limit, limit), |spec| {
        spec.parameters = ["FILE".to_owned(), "SIZE".to_owned()].into();
        spec.template.container.environment.insert("SIZE".to_owned(), "80".to_owned());
        spec.template.restart.condition = RestartCondition::None;
    })
}

fn start_with(spec: ServiceSpec) -> World {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("job", spec)]).unwrap();
    world.run_for(0);
    world
}

fn get_name() -> ServiceName {
    JOB.parse().unwrap()
}

fn create_values(values: &[(&str, &str)]) -> Values {
    values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn queue(values: &[(&str, &str)]) -> Command {
    Command::QueueRun { service: get_name(), values: create_values(values) }
}

fn cancel(number: u64) -> Command {
    Command::CancelRuns { service: get_name(), numbers: [number].into() }
}

fn scale(limit: u32) -> Command {
    Command::ScaleServices { replicas: vec![(get_name(), limit)] }
}

/// Makes a request, and returns the states of the runs afterwards.
fn request(world: &mut World, command: Command) -> Vec<ExecutionState> {
    world.request(command).unwrap();
    world.run_for(0);
    list_states(world)
}

fn list_states(world: &World) -> Vec<ExecutionState> {
    world.service(JOB).executions.iter().map(|run| run.state).collect()
}

fn list_running_files(world: &World) -> Vec<String> {
    let find_file = |task: &Task| world.service(JOB).find_execution(task).unwrap().values["FILE"].clone();
    world.running(JOB).iter().map(find_file).collect()
}

fn fail(world: &mut World, task: &Task) {
    let now = world.now;
    world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
}

#[test]
fn runs_wait_in_order_for_a_free_slot() {
    let mut world = start_with(create_job("slow:1", 2));
    assert_eq!(world.tasks(JOB), []);
    for (number, file) in (1..).zip(["a", "b", "c", "d", "e"]) {
        assert_eq!(world.request(queue(&[("FILE", file)])), Ok(Reply::Run(number)));
    }
    world.run_for(0);
    assert_eq!(list_states(&world), [Running, Running, Waiting, Waiting, Waiting]);
    let second = world.running(JOB).remove(1);
    fail(&mut world, &second);
    world.run_for(0);
    assert_eq!(list_running_files(&world), ["a", "c"]);
    assert_eq!(world.running(JOB)[1].restarts, 0, "a new run is no restart");
    world.recreate_replica();

    assert_eq!(request(&mut world, cancel(4)), [Running, Failed, Running, Cancelled, Waiting]);
    // A lower limit stops no run, and the one in the second slot counts.
    request(&mut world, scale(1));
    assert_eq!(request(&mut world, cancel(1)), [Cancelled, Failed, Running, Cancelled, Waiting]);
    assert_eq!(list_running_files(&world), ["c"]);
    // A change applies to runs that start later.
    world.apply("shop", vec![("job", create_job("job:2", 2))]).unwrap();
    world.run_for(0);
    assert_eq!(list_states(&world), [Cancelled, Failed, Running, Cancelled, Complete]);
    assert_eq!(world.running_images(JOB), ["slow:1"]);
}

#[test]
fn a_restart_keeps_the_values_and_each_run_has_its_own_attempts() {
    let mut world = start_with(modify(create_job("failing:1", 1), |spec| {
        spec.template.restart = restart_policy(RestartCondition::OnFailure, 100, Some(2));
    }));
    for file in ["a", "b"] {
        world.request(queue(&[("FILE", file)])).unwrap();
    }
    world.limits.max_ended_tasks = 10;
    world.run_until_idle();
    let job = world.service(JOB);
    let tasks = world.tasks(JOB);
    let files =
        Vec::from_iter(tasks.iter().map(|task| job.find_execution(task).unwrap().values["FILE"].as_str()));
    assert_eq!((files, list_states(&world)), (vec!["a", "a", "a", "b", "b", "b"], vec![Failed, Failed]));
}

#[test]
fn a_run_on_a_lost_node_keeps_its_slot_until_a_user_cancels_it() {
    let mut world = start_with(create_job("slow:1", 1));
    request(&mut world, queue(&[("FILE", "a")]));
    request(&mut world, queue(&[("FILE", "b")]));
    world.lose_node(world.running(JOB)[0].node.unwrap());
    world.run_for(3_600_000);
    assert_eq!(list_states(&world), [Running, Waiting]);
    assert_eq!(request(&mut world, cancel(1)), [Cancelled, Running]);
    assert_eq!(list_running_files(&world), ["b"]);
}

#[test]
fn a_run_whose_node_was_lost_or_drained_before_its_start_still_runs_once() {
    for is_drained in [false, true] {
        let mut world = start_with(create_job("job:1", 1));
        world.request(queue(&[("FILE", "a")])).unwrap();
        world.run_leader();
        let node = world.tasks(JOB)[0].node.unwrap();
        if is_drained {
            world.request(Command::SetAvailability { node, availability: Availability::Drained }).unwrap();
        } else {
            world.lose_node(node);
            world.run_for(60_000);
            assert_eq!(list_states(&world), [Running]);
            world.return_node(node);
        }
        world.run_for(1_000);
        let tasks = world.tasks(JOB);
        let started = tasks.iter().filter(|task| task.status.has_started()).count();
        assert_eq!((list_states(&world), started), (vec![Complete], 1), "{tasks:#?}");
    }
}

#[test]
fn only_operators_start_runs_and_only_with_declared_parameters() {
    let mut world = start_with(create_job("slow:1", 0));
    for (role, is_allowed) in [("view:shop", false), ("deploy:other", false), ("operate:shop", true)] {
        let rights: Rights = [role].into_iter().map(|role| role.parse().unwrap()).collect();
        for command in [queue(&[("FILE", "a")]), cancel(1)] {
            assert_eq!(check_command(&world.state, &rights, &command).is_ok(), is_allowed, "{role}");
            assert_eq!(command.level(), Level::SIXTH);
        }
    }
    assert_eq!(create_job("slow:1", 1).level(), Level::SIXTH);
    assert!(!format!("{:?}", queue(&[("FILE", "private")]).describe(&world.state)).contains("private"));
    for (command, reason) in [
        (
            queue(&[("FILE", "a"), ("LD_PRELOAD", "x")]),
            "no parameter LD_PRELOAD; its parameters are: FILE, SIZE",
        ),
        (queue(&[("SIZE", "1")]), "needs a value for FILE"),
        (cancel(7), "has no run 7"),
        (Command::RestartService { service: get_name() }, "wharf job start shop/job"),
    ] {
        let rejection = world.request(command).unwrap_err().to_string();
        assert!(rejection.contains(reason), "{rejection}");
    }
    for (name, value) in
        [("A", "a\0"), ("A", "<encrypted:KEY>"), ("A=B", ""), ("", ""), ("A", "x".repeat(2048).as_str())]
    {
        assert!(check_values(&create_values(&[(name, value)])).is_err(), "{name}={value}");
    }
    assert_eq!(check_values(&create_values(&[("A", "x".repeat(2047).as_str())])), Ok(()));

    // A waiting run is neither dropped with the parameters, nor does it set one that was withdrawn.
    assert_eq!(request(&mut world, queue(&[("FILE", "a"), ("SIZE", "1")])), [Waiting]);
    assert!(world.apply("shop", vec![("job", job("slow:1", 1, 1))]).is_err());
    let without_size = modify(create_job("slow:1", 1), |spec| spec.parameters.retain(|name| name != "SIZE"));
    world.apply("shop", vec![("job", without_size)]).unwrap();
    assert_eq!(request(&mut world, queue(&[("FILE", "b")])), [Failed, Running]);
}

#[test]
fn the_queue_and_the_list_of_ended_runs_are_limited() {
    let mut world = start_with(create_job("job:1", 0));
    for _ in 0..MAX_WAITING_RUNS {
        world.propose(queue(&[("FILE", "a")])).unwrap();
    }
    let rejection = world.propose(queue(&[("FILE", "a")])).unwrap_err().to_string();
    assert!(rejection.contains("1000 waiting runs"), "{rejection}");
    world.propose(Command::CancelRuns { service: get_name(), numbers: (2..=1000).collect() }).unwrap();
    world.run_for(1000);
    request(&mut world, scale(1));
    // The run that has ended last stays, although it is the oldest one.
    let runs = &world.service(JOB).executions;
    assert_eq!((runs.len(), runs[0].number, runs[0].state), (KEPT_PARAMETER_RUNS, 1, Complete));
    assert_eq!(world.propose(queue(&[("FILE", "a")])), Ok(Reply::Run(1001)));
}

proptest! {
    #![proptest_config(Config { cases: 20, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

    #[test]
    fn each_run_starts_once_in_order_and_within_the_limit(steps in prop::collection::vec((0..9_u8, 0..4_usize), 0..60)) {
        let mut world = start_with(create_job("slow:1", 2));
        world.limits.max_ended_tasks = 100;
        for (step, number) in steps {
            let node = world.node(number % 2);
            match step {
                0 | 1 => drop(world.request(queue(&[("FILE", "a")]))),
                2 => drop(world.request(cancel(number as u64))),
                3 => world.running(JOB).get(number).into_iter().for_each(|task| fail(&mut world, task)),
                4 if number < 2 => world.lose_node(node),
                4 => world.return_node(node),
                // A new leader repeats a command of the previous one.
                5 => {
                    world.queue = ReconcileQueue::with_all_services();
                    world.propose(Command::StartWaitingRuns { service: world.service(JOB).id }).unwrap();
                }
                6 => world.run_for(1000),
                _ => (0..number).for_each(|_| { world.run_round(); }),
            }
            let (job, tasks) = (world.service(JOB), world.tasks(JOB));
            let started = Vec::from_iter(job.executions.iter().filter_map(|run| run.first_task));
            let states = list_states(&world);
            let mut after_first_waiting = states.iter().skip_while(|state| **state != Waiting);
            prop_assert!(started.is_sorted() && started.len() == tasks.len(), "{job:#?}");
            prop_assert!(after_first_waiting.all(|state| matches!(state, Waiting | Cancelled)));
            prop_assert!(states.iter().filter(|state| **state == Running).count() <= 2);
        }
        (0..2).for_each(|index| world.return_node(world.node(index)));
        world.run_for(1000);
        while let Some(task) = world.running(JOB).pop() {
            fail(&mut world, &task);
            world.run_for(1000);
        }
        prop_assert!(world.service(JOB).executions.iter().all(|run| matches!(run.state, Failed | Cancelled)));
    }
}
