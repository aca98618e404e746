//! Canaries: which tasks run before the promotion, and what decides it.

use crate::world::{
    World,
    spec::{global, host_port, modify, replicated, volume_mount},
};
use proptest::prelude::*;
use wharf_leader::{
    canary::{Measurements, awaits_promotion, has_only_canaries, judge},
    orchestrator::{ReconcileQueue, Scope, find_unreplaced_tasks, follow_drain, reconcile},
    preview::{NoteKind, preview},
    releases::create_undo,
};
use wharf_model::{
    Availability, Canary, CanaryVerdict, DataFinding, Quota, RestartCondition, RolloutState, ServiceSpec,
    StackSpec, Task, ids::TaskId,
};
use wharf_replicated::{access::measure_usage, command::Command, diff::diff_specs};
use wharf_routes::control::Answers;

const WEB: &str = "shop/web";

fn create_web(image: &str, replicas: u32) -> ServiceSpec {
    modify(replicated(image, replicas), |spec| {
        spec.canary = Some(Canary::default());
        spec.labels.insert("traefik.enable".to_owned(), "true".to_owned());
        spec.labels.insert("traefik.http.routers.web.rule".to_owned(), "Host(`shop.test`)".to_owned());
    })
}

fn create_writer(image: &str, replicas: u32) -> ServiceSpec {
    modify(create_web(image, replicas), |spec| {
        spec.template.container.mounts = vec![volume_mount("shop_data-{{.Task.Slot}}")];
    })
}

fn change_settings(spec: ServiceSpec, change: impl FnOnce(&mut Canary)) -> ServiceSpec {
    modify(spec, |spec| change(spec.canary.as_mut().unwrap()))
}

fn apply(world: &mut World, spec: ServiceSpec) {
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_for(1_000);
}

fn start(old: ServiceSpec, new: ServiceSpec) -> World {
    let mut world = World::at_newest_level(3);
    apply(&mut world, old);
    apply(&mut world, new);
    world
}

fn request(world: &mut World, command: Command) {
    world.request(command).unwrap();
    world.run_for(1_000);
}

fn promote() -> Command {
    Command::PromoteRollout { service: WEB.parse().unwrap() }
}

fn scale(replicas: u32) -> Command {
    Command::ScaleServices { replicas: vec![(WEB.parse().unwrap(), replicas)] }
}

/// Returns the tags of the running tasks, with the share of each canary.
fn describe(world: &World) -> String {
    let service = world.service(WEB);
    let mut tags: Vec<String> = world
        .running(WEB)
        .iter()
        .zip(world.running_images(WEB))
        .map(|(task, image)| {
            if service.is_canary(task) {
                format!("{}@{}%", &image[4..], service.find_canary_share(task))
            } else {
                image[4..].to_owned()
            }
        })
        .collect();
    tags.sort();
    tags.join(" ")
}

fn list_old_tasks(world: &World) -> Vec<TaskId> {
    world.running(WEB).iter().filter(|task| !world.service(WEB).is_canary(task)).map(|task| task.id).collect()
}

fn find_canary(world: &World) -> Task {
    world.running(WEB).into_iter().find(|task| world.service(WEB).is_canary(task)).unwrap()
}

fn fail(world: &mut World, id: TaskId) {
    let node = world.state.task(id).unwrap().node.unwrap();
    let now = world.now;
    world.agents.get_mut(&node).unwrap().fail(id, now);
}

fn read_rollout(world: &World) -> (RolloutState, String) {
    let rollout = world.service(WEB).rollout.as_ref().unwrap();
    (rollout.state, rollout.message.to_string())
}

/// Returns answers of which some have failed, and some others took a second.
fn answer(requests: u64, errors: u64, slow: u64) -> Answers {
    let mut answers = Answers::default();
    for number in 0..requests {
        answers.add(&Answers::of_request(number < errors, if number + slow >= requests { 1_000 } else { 5 }));
    }
    answers
}

fn create_verdict(world: &World, new: Answers, old: Answers) -> Command {
    judge(&world.state, world.service(WEB), &Measurements { new, old, is_partial: false }, world.now).unwrap()
}

fn decide(world: &World, new: Answers, old: Answers) -> (CanaryVerdict, String) {
    let Command::JudgeCanary { verdict, message, .. } = create_verdict(world, new, old) else {
        unreachable!()
    };
    (verdict, message.to_string())
}

#[test]
fn the_figures_decide() {
    use CanaryVerdict::{Failed, Open, Passed};
    let mut world = start(create_web("web:1", 3), create_web("web:2", 3));
    let good = answer(900, 0, 0);
    assert_eq!(decide(&world, answer(100, 0, 0), good).0, Open, "the duration is not over");
    assert_eq!(decide(&world, answer(100, 0, 100), good).0, Open, "a new task may be slow at first");
    assert_eq!(decide(&world, answer(1, 1, 0), answer(9, 0, 0)).0, Open);
    let expected = "the canary has more errors: 5 of 5 requests failed and 0 took over 100ms (old version: 0 of 45, and 0)";
    assert_eq!(decide(&world, answer(5, 5, 0), answer(45, 0, 0)), (Failed, expected.to_owned()));
    world.run_for(60_000);
    for (new, old, verdict, text) in [
        (answer(0, 0, 0), answer(0, 0, 0), Open, "waits for 50 requests"),
        (answer(49, 0, 49), good, Open, "waits for 50 requests"),
        (answer(50, 0, 0), good, Passed, "has passed"),
        (answer(100, 1, 0), good, Open, "may be worse"),
        (answer(1_000, 1, 0), answer(9_000, 0, 0), Passed, "1 of 1000"),
        (answer(1_000, 20, 0), answer(9_000, 0, 0), Failed, "more errors"),
        (answer(100, 30, 0), answer(900, 250, 0), Passed, "250 of 900"),
        (answer(60, 60, 0), answer(193, 193, 0), Open, "both versions fail"),
        (answer(100, 90, 0), answer(900, 720, 0), Open, "both versions fail"),
        (answer(100, 0, 100), answer(900, 900, 0), Passed, "900 of 900"),
        (Answers { refused: 5, ..answer(5, 5, 0) }, good, Failed, "refused the connection"),
        (answer(100, 0, 4), good, Passed, "4 took over 100ms"),
        (answer(100, 0, 50), good, Failed, "is slower"),
        (answer(100, 0, 50), answer(900, 0, 450), Passed, "0 took over 1.6s"),
    ] {
        let found = decide(&world, new, old);
        assert!(found.0 == verdict && found.1.contains(text), "{text}: {found:?}");
    }
    let partial = Measurements { new: answer(100, 0, 0), old: good, is_partial: true };
    let command = judge(&world.state, world.service(WEB), &partial, world.now);
    assert!(matches!(command, Some(Command::JudgeCanary { verdict: Open, .. })));
}

#[test]
fn old_tasks_run_until_the_promotion_and_survive_a_rejection() {
    let mut world = start(create_web("web:1", 3), create_web("web:1", 3));
    let old = list_old_tasks(&world);
    apply(&mut world, create_web("web:2", 3));
    world.run_for(3_600_000);
    assert_eq!(describe(&world), "1 1 1 2@10%");
    let rejection = create_verdict(&world, answer(9, 9, 0), answer(90, 0, 0));
    let canary = find_canary(&world);
    world.propose(rejection.clone()).unwrap();
    assert_eq!(
        (world.service(WEB).is_canary(&canary), world.service(WEB).find_canary_share(&canary)),
        (true, 0)
    );
    world.run_for(1_000);
    assert_eq!((describe(&world), list_old_tasks(&world)), ("1 1 1".to_owned(), old));
    let (state, reason) = read_rollout(&world);
    assert!(state == RolloutState::RolledBack && reason.contains("9 of 9 requests failed"), "{reason}");
    assert!(world.request(promote()).unwrap_err().to_string().contains("has no canary"));

    // The same version is tried anew, and a late verdict of an earlier leader does not count.
    apply(&mut world, create_web("web:2", 3));
    world.propose(rejection).unwrap();
    world.recreate_replica();
    world.queue = ReconcileQueue::with_all_services();
    world.run_for(60_000);
    assert_eq!(describe(&world), "1 1 1 2@10%");
    let canary = find_canary(&world);
    world.propose(create_verdict(&world, answer(50, 0, 0), answer(450, 0, 0))).unwrap();
    world.run_for(1_000);
    assert_eq!((describe(&world).as_str(), read_rollout(&world).0), ("2 2 2", RolloutState::Completed));
    assert!(list_old_tasks(&world).contains(&canary.id));

    // Neither a return nor a restart needs a canary.
    apply(&mut world, create_web("web:1", 3));
    request(&mut world, Command::RestartService { service: WEB.parse().unwrap() });
    assert_eq!((describe(&world).as_str(), read_rollout(&world).0), ("1 1 1", RolloutState::Completed));
}

#[test]
fn restarts_lost_nodes_and_new_slots_do_not_spread_the_canary() {
    let mut world = start(create_web("web:1", 2), create_web("web:2", 2));
    list_old_tasks(&world).into_iter().for_each(|task| fail(&mut world, task));
    world.run_for(10_000);
    assert_eq!(describe(&world), "1 1 2@10%");
    world.lose_node(find_canary(&world).node.unwrap());
    world.run_for(1_000);
    assert_eq!(describe(&world), "1 1 2@10%");
    request(&mut world, scale(11));
    assert_eq!(describe(&world), format!("{}2@10% 2@10%", "1 ".repeat(11)));
    request(&mut world, scale(0));
    request(&mut world, scale(1));
    assert_eq!(describe(&world), "1 2@10%");
    let canary = find_canary(&world).id;
    world.run_for(30_000);
    fail(&mut world, canary);
    world.run_for(1_000);
    let expected =
        (RolloutState::RolledBack, "the canary has ended; shop/web.1 failed: exit code 1".to_owned());
    assert_eq!((describe(&world).as_str(), read_rollout(&world)), ("1", expected));
}

#[test]
fn a_second_change_replaces_the_canary() {
    let mut world = start(create_web("web:1", 2), create_web("web:2", 2));
    let old = list_old_tasks(&world);
    apply(&mut world, create_web("web:3", 2));
    assert_eq!(describe(&world), "1 1 3@10%");
    let canary = find_canary(&world).id;
    apply(&mut world, change_settings(create_web("web:3", 2), |canary| canary.share = 30));
    assert_eq!((describe(&world).as_str(), find_canary(&world).id), ("1 1 3@30%", canary));
    apply(&mut world, create_web("web:1", 2));
    assert_eq!((describe(&world).as_str(), list_old_tasks(&world)), ("1 1", old.clone()));
    apply(&mut world, create_web("web:3", 2));
    request(&mut world, Command::UndoRollout { service: WEB.parse().unwrap(), to: None });
    assert_eq!((describe(&world).as_str(), list_old_tasks(&world)), ("1 1", old));
    apply(&mut world, create_web("web:3", 2));
    apply(&mut world, modify(create_web("web:3", 2), |spec| spec.canary = None));
    assert_eq!(describe(&world), "3 3");
}

#[test]
fn blue_green_starts_all_tasks_first_and_a_quota_counts_them() {
    let create = |image, memory| {
        let spec = modify(create_web(image, 2), |spec| spec.template.resources.limits.memory = memory);
        change_settings(spec, |canary| (canary.blue_green, canary.share) = (true, 0))
    };
    let mut world = start(create("web:1", 100), create("web:2", 10));
    assert_eq!(describe(&world), "1 1 2@0% 2@0%");
    assert!(awaits_promotion(&world.state, world.service(WEB)));
    // New slots would get the larger, old version.
    world.request(scale(3)).unwrap();
    let quota = Quota { stacks: vec!["shop".parse().unwrap()], ..Quota::default() };
    let usage = measure_usage(&world.state, &quota).into_values().next().unwrap();
    assert_eq!((usage.tasks, usage.memory), (6, 330));
    world.run_for(1_000);
    world.request(promote()).unwrap();
    world.run_leader();
    assert_eq!(describe(&world), "2 2 2");
}

#[test]
fn only_a_user_promotes_what_cannot_be_measured() {
    let create = |image| modify(create_web(image, 1), |spec| spec.labels.clear());
    let mut world = start(create("web:1"), create("web:2"));
    world.run_for(60_000);
    let (verdict, reason) = decide(&world, Answers::default(), Answers::default());
    assert!(verdict == CanaryVerdict::Open && reason.contains("wharf rollout promote shop/web"), "{reason}");
    apply(&mut world, change_settings(create("web:2"), |canary| canary.min_requests = 0));
    assert_eq!(decide(&world, Answers::default(), Answers::default()).0, CanaryVerdict::Passed);
    apply(&mut world, change_settings(create_web("web:2", 1), |canary| canary.auto_promote = false));
    assert_eq!(decide(&world, answer(100, 0, 0), answer(900, 0, 0)).0, CanaryVerdict::Open);
    assert_eq!(decide(&world, answer(100, 100, 0), answer(900, 0, 0)).0, CanaryVerdict::Failed);
}

#[test]
fn a_canary_that_writes_data_takes_one_slot_but_not_the_last() {
    let mut world = start(create_writer("web:1", 3), create_writer("web:2", 3));
    assert_eq!(describe(&world), "1 1 2@10%");
    let slot = find_canary(&world).slot;
    apply(&mut world, create_writer("web:3", 3));
    assert_eq!((describe(&world).as_str(), find_canary(&world).slot), ("1 1 3@10%", slot));
    request(&mut world, scale(1));
    assert_eq!(describe(&world), "3@10%", "the old image must not get the data of this slot");
    assert!(has_only_canaries(&world.state, world.service(WEB)), "so it gets all requests");
    assert!(awaits_promotion(&world.state, world.service(WEB)));
    request(&mut world, scale(2));
    assert_eq!(describe(&world), "1 3@10%");
    assert!(!has_only_canaries(&world.state, world.service(WEB)));

    let build = |image| modify(create_writer(image, 3), |spec| spec.rollback_hints.is_built = true);
    let mut world = start(build("web:1"), build("web:2"));
    request(&mut world, scale(1));
    assert_eq!(describe(&world), "1");
    request(&mut world, scale(2));
    world.propose(create_verdict(&world, answer(9, 9, 0), answer(90, 0, 0))).unwrap();
    world.run_for(1_000);
    assert_eq!(describe(&world), "1 1");
}

/// Starts a canary on three replicas with this volume, and rejects it by its errors or by its end.
fn reject_writer(volume: &str, finding: DataFinding, has_crashed: bool) -> World {
    let mut world = World::at_newest_level(1);
    world.agents.values_mut().for_each(|agent| agent.finding = Some(finding));
    for image in ["web:1", "web:2"] {
        let mounts = vec![volume_mount(volume)];
        apply(&mut world, modify(create_web(image, 3), |spec| spec.template.container.mounts = mounts));
    }
    if has_crashed {
        let canary = find_canary(&world).id;
        fail(&mut world, canary);
    } else {
        world.propose(create_verdict(&world, answer(9, 9, 0), answer(90, 0, 0))).unwrap();
    }
    world.run_for(60_000);
    world
}

#[test]
fn no_old_task_starts_on_data_that_only_a_rejected_canary_has_had() {
    const OWN: &str = "shop_data-{{.Task.Slot}}";
    for has_crashed in [false, true] {
        assert_eq!(describe(&reject_writer("shop_data", DataFinding::Written, has_crashed)), "1 1 1");
        assert_eq!(describe(&reject_writer(OWN, DataFinding::Unwritten, has_crashed)), "1 1 1");

        let mut world = reject_writer(OWN, DataFinding::Written, has_crashed);
        let (state, message) = read_rollout(&world);
        assert!(state == RolloutState::Paused && message.contains("may have converted"), "{message}");
        assert_eq!(describe(&world), "1 1 2@0%");
        request(&mut world, scale(2));
        request(&mut world, scale(3));
        assert_eq!(describe(&world), "1 1 2@0%", "the slot has returned with its data");
        let undo = create_undo(&world.state, &WEB.parse().unwrap(), /* to */ None).unwrap();
        request(&mut world, undo);
        world.run_for(60_000);
        assert_eq!(describe(&world), "1 1 1");
    }
}

#[test]
fn no_old_task_stops_to_make_room() {
    let create =
        |image| modify(create_web(image, 3), |spec| spec.template.placement.max_replicas_per_node = 1);
    let mut world = start(create("web:1"), create("web:2"));
    assert_eq!(describe(&world), "1 1 1");
    request(&mut world, promote());
    assert_eq!(describe(&world), "2 2 2");
}

#[test]
fn a_plan_shows_the_whole_update() {
    let world = start(create_web("web:1", 3), create_web("web:1", 3));
    let services = [("web".to_owned(), create_web("web:2", 3))].into();
    let plan =
        preview(&world.state, &StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() })
            .unwrap();
    assert_eq!(plan.placements.len(), 3);
    assert!(plan.notes.iter().all(|note| note.kind != NoteKind::Rollout), "{:?}", plan.notes);
}

#[test]
fn services_whose_requests_cannot_be_divided_are_rejected() {
    let blue_green = Canary { blue_green: true, ..Canary::default() };
    let with_port =
        modify(create_web("web:1", 2), |spec| spec.template.container.ports = vec![host_port(80)]);
    for (spec, reason) in [
        (global("web:1"), "replicated"),
        (with_port, "a port of its node"),
        (create_writer("web:1", 2), "two writers"),
    ] {
        assert!(blue_green.check(&spec).unwrap_err().0.contains(reason), "{reason}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32, failure_persistence: None, rng_seed: crate::random::read_seed(), ..ProptestConfig::default()
    })]

    /// The world checks that no slot has two writers.
    #[test]
    fn the_service_settles_after_random_changes_and_faults(
        writes in any::<bool>(),
        is_built in any::<bool>(),
        steps in prop::collection::vec((0_u8..11, 0_u32..12, 0_u8..8), 1..25),
    ) {
        let create_spec = if writes { create_writer } else { create_web };
        let create = |image: &str, replicas: u32| {
            modify(create_spec(image, replicas), |spec| spec.rollback_hints.is_built = is_built)
        };
        let (mut world, mut replicas) = (start(create("web:1", 3), create("web:2", 3)), 3);
        let mut delayed = Vec::new();
        for (kind, number, rounds) in steps {
            let (node, tasks) = (world.node(number as usize % 3), world.running(WEB));
            // Commands that are impossible now are rejected.
            match kind {
                0 | 1 => drop(world.apply("shop", vec![("web", create(&format!("web:{}", number % 4), replicas))])),
                2 => {
                    replicas = number % 5;
                    world.request(scale(replicas)).unwrap();
                }
                3 => drop(world.request(promote())),
                4 => drop(world.request(Command::UndoRollout { service: WEB.parse().unwrap(), to: None })),
                5 if !tasks.is_empty() => fail(&mut world, tasks[number as usize % tasks.len()].id),
                6 => world.lose_node(node),
                7 => world.return_node(node),
                8 => set_availability(&mut world, number as usize % 3, Availability::Drained),
                9 => delayed = reconcile(&world.state, &Scope::All, world.now, &world.limits).commands,
                _ => std::mem::take(&mut delayed).into_iter().for_each(|command| drop(world.propose(command))),
            }
            for _ in 0..rounds {
                world.now = world.now.plus_millis(100);
                world.run_round();
            }
        }
        for index in 0..3 {
            world.return_node(world.node(index));
            set_availability(&mut world, index, Availability::Active);
        }
        world.run_until_idle();
        if world.service(WEB).runs_canary() {
            let canaries = wharf_leader::canary::count_tasks(world.service(WEB)) as usize;
            let old = replicas as usize - if writes { canaries } else { 0 };
            let found = (list_old_tasks(&world).len(), world.running(WEB).len());
            if writes && !is_built {
                // Each slot whose data an outside image has had keeps its canary.
                let has_enough = found.0 <= old || world.service(WEB).is_paused();
                prop_assert!(has_enough && found.1 == old + canaries, "{}", describe(&world));
            } else {
                prop_assert_eq!(found, (old, old + canaries), "{}", describe(&world));
            }
            world.request(promote()).unwrap();
            world.run_until_idle();
        }
        if !world.service(WEB).is_paused() {
            let image = world.service(WEB).spec.template.container.image.clone();
            prop_assert_eq!(world.running_images(WEB), vec![image; replicas as usize]);
            prop_assert_eq!(list_old_tasks(&world).len(), replicas as usize);
        }
    }
}

fn set_availability(world: &mut World, index: usize, availability: Availability) {
    let node = world.node(index);
    world.request(Command::SetAvailability { node, availability }).unwrap();
}

#[test]
fn an_old_task_without_restarts_is_reported_while_the_canary_runs() {
    let create =
        |image| modify(create_web(image, 3), |spec| spec.template.restart.condition = RestartCondition::None);
    let mut world = start(create("web:1"), create("web:2"));
    let slot = find_canary(&world).slot;
    let old = world.running(WEB).into_iter().find(|task| task.slot != slot).unwrap();
    fail(&mut world, old.id);
    world.run_for(1_000);
    assert_eq!(read_rollout(&world).0, RolloutState::Updating);
    assert_eq!(find_unreplaced_tasks(&world.state, world.service(WEB)), [old.id]);
}

#[test]
fn a_plan_shows_the_share_as_a_percentage() {
    let before = create_web("web:1", 2);
    let after = change_settings(before.clone(), |canary| canary.share = 20);
    assert_eq!(diff_specs("shop", &before, &after)[0].to_string(), "deploy.x-wharf-canary.share: 10% -> 20%");
}

#[test]
fn a_paced_drain_keeps_the_budget_and_the_canaries() {
    for index in 0..3 {
        let mut world = start(create_web("web:1", 6), create_web("web:2", 6));
        let before = describe(&world);
        let node = world.node(index);
        world.request(Command::DrainNode { node }).unwrap();
        while world.run_round() {
            assert!(list_old_tasks(&world).len() >= 5);
        }
        assert!(follow_drain(&world.state, node, world.now).is_done());
        assert_eq!(describe(&world), before);
    }
}

#[test]
fn a_paced_drain_ends_while_a_canary_writes_data() {
    for index in 0..3 {
        let mut world = start(create_writer("web:1", 3), create_writer("web:2", 3));
        let before = describe(&world);
        let node = world.node(index);
        request(&mut world, Command::DrainNode { node });
        assert!(follow_drain(&world.state, node, world.now).is_done());
        request(&mut world, Command::SetAvailability { node, availability: Availability::Active });
        assert_eq!(describe(&world), before);
    }
}
