//! A sleeping service together with dependencies, jobs, updates, backups, the scheduler and plans. The
//! cooldown is 5 seconds.

use crate::world::{
    World,
    spec::{job, modify, replicated, with_volume},
};
use std::collections::BTreeSet;
use wharf_leader::{
    preview::{Fate, Sleeper, diff_specs, plan_drain, plan_node_loss, preview, preview_drain},
    scaling::{Loads, Purpose, Scaler, Traffic},
};
use wharf_model::{
    Activity::{self, Asleep, Running, Stopped, Waking},
    Affinity, Author, Availability, Condition, CopyMode, Dependency, Distance, ExecutionState, FailureAction,
    RestartCondition, RolloutState, ScalePolicy, Schedule, ServiceSpec, StackSpec,
    ids::Millis,
};
use wharf_replicated::{
    backup::{choose_copy_mode, list_services_to_keep_awake},
    command::Command,
    sleep::{explain_missing_node, is_about_to_run},
};

const WEB: &str = "shop/web";
const DB: &str = "shop/db";
/// Seconds in which a chain of idle services falls asleep.
const IDLE: u64 = 25;

type Services = Vec<(&'static str, ServiceSpec)>;

fn sleeper(image: &str) -> ServiceSpec {
    let policy = ScalePolicy { min: 0, cooldown: Millis(5_000), ..ScalePolicy::default() };
    ServiceSpec { scale: Some(Box::new(policy)), ..replicated(image, 1) }
}

fn depend(spec: ServiceSpec, other: &str, condition: Condition) -> ServiceSpec {
    let dependency = Dependency { condition, required: true, restart: false };
    modify(spec, |spec| spec.depends_on = [(other.to_owned(), dependency)].into())
}

fn reserve(spec: ServiceSpec, memory: u64) -> ServiceSpec {
    modify(spec, |spec| spec.template.resources.reservations.memory = memory)
}

fn near(spec: ServiceSpec, other: &str) -> ServiceSpec {
    modify(spec, |spec| spec.template.placement.affinities = vec![Affinity::new(Distance::Near, other, true)])
}

fn once(image: &str) -> ServiceSpec {
    modify(job(image, 1, 1), |spec| spec.template.restart.condition = RestartCondition::None)
}

fn yearly() -> ServiceSpec {
    let schedule = Schedule { cron: "0 0 1 1 *".to_owned(), ..Schedule::default() };
    ServiceSpec { schedule: Some(schedule), ..once("job:1") }
}

/// Returns a database that can sleep, its migration, and `web`, which waits for the migration.
fn create_chain(migration: &str, web: ServiceSpec) -> Services {
    vec![
        ("db", sleeper("db:1")),
        ("migrate", depend(once(migration), "db", Condition::Started)),
        ("web", depend(web, "migrate", Condition::Completed)),
    ]
}

/// Cluster with the scaler of its leader. Each service has a route.
struct Rig {
    world: World,
    scaler: Scaler,
    /// Service with an open request.
    requested: Option<&'static str>,
    leased: Option<(&'static str, Purpose)>,
}

impl Rig {
    /// Starts a stack, and lets it become idle.
    fn new(nodes: usize, services: Services) -> Self {
        let mut rig = Rig {
            world: World::at_newest_level(nodes),
            scaler: Scaler::default(),
            requested: None,
            leased: None,
        };
        rig.apply("shop", services);
        rig.run(IDLE);
        rig
    }

    fn apply(&mut self, stack: &str, services: Services) {
        self.world.apply(stack, services).unwrap();
        self.world.run_for(1000);
    }

    /// Runs only the scaler, once.
    fn scale(&mut self) {
        let find_id = |name: &str| self.world.service(name).id;
        let mut loads = Loads { has_all_traffic: true, ..Loads::default() };
        loads.traffic.extend(self.world.state.services().map(|service| (service.id, Traffic::default())));
        loads
            .traffic
            .extend(self.requested.map(|name| (find_id(name), Traffic { milli_requests: 0, open: 1 })));
        loads.leases.extend(self.leased.map(|(name, purpose)| (find_id(name), purpose)));
        for command in self.scaler.decide(&self.world.state, &loads, self.world.now) {
            self.world.propose(command).unwrap();
        }
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.scale();
            self.world.run_for(1000);
        }
    }

    fn activity(&self, name: &str) -> Activity {
        self.world.state.activity(self.world.service(name))
    }

    fn awake_reason(&self, name: &str) -> &str {
        &self.world.service(name).scaling.awake_reason
    }

    fn set_replicas(&mut self, name: &str, replicas: u32) {
        self.world
            .request(Command::ScaleServices { replicas: vec![(name.parse().unwrap(), replicas)] })
            .unwrap();
    }
}

#[test]
fn a_service_wakes_with_the_files_that_it_has_slept_with() {
    let mut rig = Rig::new(2, vec![("web", sleeper("web:1"))]);
    assert_eq!(rig.activity(WEB), Asleep);
    let slept = rig.world.tasks(WEB).remove(0);
    assert!(slept.is_final() && rig.world.state.keeps_files(&slept));
    rig.requested = Some(WEB);
    rig.scale();
    rig.world.run_leader();
    rig.world.schedule();
    let next = rig.world.tasks(WEB).pop().unwrap();
    assert_eq!(
        Vec::from_iter(rig.world.state.list_predecessors(&next).iter().map(|task| task.id)),
        [slept.id]
    );
    rig.run(5);
    assert_eq!(Vec::from_iter(rig.world.tasks(WEB).iter().map(|task| task.id)), [next.id]);
    // A user's scaling keeps nothing.
    rig.set_replicas(WEB, 0);
    rig.run(5);
    assert!(rig.world.tasks(WEB).is_empty());
}

#[test]
fn a_service_is_stopped_asleep_waking_or_running_and_says_why_it_is_awake() {
    let mut rig = Rig::new(1, vec![("web", sleeper("web:1"))]);
    assert_eq!((rig.activity(WEB), rig.awake_reason(WEB)), (Asleep, ""));
    rig.requested = Some(WEB);
    rig.scale();
    assert_eq!(rig.activity(WEB), Waking);
    rig.run(1);
    assert_eq!(rig.activity(WEB), Running);
    let entries = rig.world.log.len();
    for requested in [None, Some(WEB), None, Some(WEB)] {
        rig.requested = requested;
        rig.run(3);
        assert!(rig.awake_reason(WEB).contains("has had requests"), "{}", rig.awake_reason(WEB));
    }
    assert_eq!(rig.world.log.len(), entries, "requests cause no entries");
    rig.world.recreate_replica();
    rig.set_replicas(WEB, 0);
    rig.run(2);
    assert_eq!((rig.activity(WEB), rig.awake_reason(WEB)), (Stopped, ""));
    let differences = diff_specs("shop", &rig.world.service(WEB).spec, &sleeper("web:1"));
    assert_eq!(
        Vec::from_iter(differences.iter().map(ToString::to_string)),
        ["deploy.replicas: 0 (stopped by hand) -> 1"]
    );
}

#[test]
fn a_database_stays_awake_below_a_chain_and_wakes_before_it() {
    let rig = Rig::new(2, create_chain("job:1", replicated("web:1", 1)));
    assert_eq!((rig.activity(DB), rig.awake_reason(DB)), (Running, "shop/web needs it through shop/migrate"));

    let mut rig = Rig::new(2, create_chain("job:1", sleeper("web:1")));
    assert_eq!([WEB, DB].map(|name| rig.activity(name)), [Asleep, Asleep]);
    rig.requested = Some(WEB);
    rig.run(1);
    assert_eq!(rig.world.unplaced_reason(WEB), "waiting for db to be healthy");
    rig.run(1);
    assert_eq!([WEB, DB].map(|name| rig.activity(name)), [Running, Running]);
}

#[test]
fn a_service_that_has_completed_needs_nothing() {
    let init =
        modify(replicated("job:1", 1), |spec| spec.template.restart.condition = RestartCondition::None);
    let rig = Rig::new(1, vec![("db", sleeper("db:1")), ("init", depend(init, "db", Condition::Healthy))]);
    assert_eq!(rig.activity(DB), Asleep);
}

#[test]
fn each_run_of_a_job_wakes_what_it_needs_and_waits_for_it() {
    let command = modify(yearly(), |spec| spec.template.container.exec_in = Some("db".to_owned()));
    for dump in [depend(yearly(), "db", Condition::Started), near(yearly(), "db"), command] {
        let mut rig = Rig::new(2, vec![("db", sleeper("db:1")), ("dump", dump)]);
        for _ in 0..2 {
            assert_eq!(rig.activity(DB), Asleep);
            rig.world.request(Command::RestartService { service: "shop/dump".parse().unwrap() }).unwrap();
            rig.world.run_for(1000);
            let job = rig.world.service("shop/dump");
            assert_eq!(job.waits, [job.template_version], "{:?}", job.unplaced);
            rig.scale();
            while rig.activity(DB) == Waking {
                assert!(rig.world.tasks("shop/dump").last().unwrap().node.is_none(), "db is not healthy yet");
                assert!(rig.world.run_round());
            }
            assert!(rig.world.queue.needs_scheduling());
            rig.run(IDLE);
            assert_eq!(
                rig.world.service("shop/dump").executions.last().unwrap().state,
                ExecutionState::Complete
            );
        }
    }
}

#[test]
fn a_required_neighbour_wakes_unless_a_user_asks_from_another_stack() {
    let mut rig = Rig::new(2, vec![("db", sleeper("db:1")), ("web", near(sleeper("web:1"), "db"))]);
    rig.requested = Some(WEB);
    rig.run(IDLE);
    assert_eq!((rig.activity(WEB), rig.awake_reason(DB)), (Running, "shop/web must be near it"));
    rig.requested = None;
    let of_user = ServiceSpec { author: Author::User(Vec::new()), ..near(replicated("web:1", 1), DB) };
    rig.run(IDLE);
    rig.apply("other", vec![("web", of_user)]);
    rig.run(2);
    assert_eq!(rig.activity(DB), Asleep);
    rig.apply("admins", vec![("web", near(replicated("web:1", 1), DB))]);
    rig.run(2);
    assert_eq!(rig.world.running("admins/web").len(), 1);
}

#[test]
fn nobody_waits_for_a_service_whose_sleeping_dependency_has_lost_its_node() {
    let web = depend(sleeper("web:1"), "db", Condition::Started);
    let mut rig = Rig::new(2, vec![("db", with_volume(sleeper("db:1"))), ("web", web)]);
    rig.run(IDLE);
    assert_eq!(rig.activity(DB), Asleep);
    let node = rig.world.state.volume("shop_data").unwrap().data.list_homes().next().unwrap();
    rig.world.lose_node(node);
    rig.leased = Some(("shop/web", Purpose::Command));
    rig.run(3);
    let state = &rig.world.state;
    let web = rig.world.service("shop/web");
    let reason = explain_missing_node(state, web).unwrap_or_default();
    assert!(reason.starts_with("it needs shop/db, which finds no node"), "{reason} {web:?}");
    assert!(!is_about_to_run(state, web.id));
}

#[test]
fn a_lease_wakes_a_service_and_keeps_it_awake() {
    let labels = [("wharf.backup.before", "dump"), ("docker-volume-backup.stop-during-backup", "true")];
    let db = modify(with_volume(sleeper("db:1")), |spec| {
        spec.labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    });
    let mut rig = Rig::new(1, vec![("db", db), ("web", with_volume(sleeper("web:1")))]);
    let db = rig.world.service(DB).id;
    assert_eq!(list_services_to_keep_awake(&rig.world.state, "shop_data"), [db], "web has no command");
    assert_eq!(choose_copy_mode(&rig.world.state, "shop_data"), CopyMode::Stop);
    assert!(is_about_to_run(&rig.world.state, db));
    rig.leased = Some((DB, Purpose::Backup));
    rig.run(IDLE);
    assert_eq!((rig.activity(DB), rig.awake_reason(DB)), (Running, "a copy of its volume needs it"));
    assert!(!is_about_to_run(&rig.world.state, db));
    rig.leased = None;
    rig.run(IDLE);
    assert_eq!(rig.activity(DB), Asleep);
}

#[test]
fn the_previous_version_serves_while_a_migration_has_failed() {
    let mut rig = Rig::new(2, create_chain("job:1", sleeper("web:1")));
    rig.apply("shop", create_chain("failing", sleeper("web:2")));
    rig.requested = Some(WEB);
    rig.run(3);
    assert_eq!(rig.world.running_images(WEB), ["web:1"], "{}", rig.world.unplaced_reason(WEB));
    rig.apply("shop", create_chain("job:2", sleeper("web:2")));
    rig.run(3);
    assert_eq!(rig.world.running_images(WEB), ["web:2"]);

    // A user may have stopped the old version for the migration.
    rig.set_replicas(WEB, 0);
    rig.run(2);
    rig.apply("shop", create_chain("failing:3", sleeper("web:3")));
    rig.run(3);
    assert_eq!(rig.world.running_images(WEB), [""; 0]);
}

#[test]
fn the_last_good_version_replaces_a_task_that_never_started_and_now_waits_for_a_failed_migration() {
    let mut rig = Rig::new(2, create_chain("job:1", replicated("web:1", 1)));
    rig.apply("shop", create_chain("job:2", reserve(replicated("web:2", 1), 1 << 50)));
    rig.run(3);
    let node = rig.world.running(WEB)[0].node.unwrap();
    rig.world.lose_node(node);
    rig.run(3);
    rig.apply("shop", create_chain("failing", replicated("web:3", 1)));
    rig.run(5);
    assert_eq!(rig.world.running_images(WEB), ["web:1"], "{}", rig.world.unplaced_reason(WEB));
}

#[test]
fn the_first_version_serves_if_a_migration_fails_while_the_service_wakes() {
    let mut rig = Rig::new(1, create_chain("job:1", sleeper("web:1")));
    let node = rig.world.node(0);
    rig.world.request(Command::SetAvailability { node, availability: Availability::Cordoned }).unwrap();
    rig.requested = Some(WEB);
    rig.run(2);
    rig.apply("shop", create_chain("failing", sleeper("web:2")));
    rig.world.request(Command::SetAvailability { node, availability: Availability::Active }).unwrap();
    rig.run(5);
    assert_eq!(rig.world.running_images(WEB), ["web:1"], "{}", rig.world.unplaced_reason(WEB));
}

#[test]
fn the_previous_version_serves_if_the_update_that_ends_the_sleep_is_held_up() {
    let mut rig = Rig::new(2, create_chain("job:1", sleeper("web:1")));
    rig.apply("shop", create_chain("failing", replicated("web:2", 1)));
    rig.run(3);
    assert_eq!(rig.world.running_images(WEB), ["web:1"], "{}", rig.world.unplaced_reason(WEB));
}

#[test]
fn the_load_gets_more_tasks_of_the_previous_version_while_a_migration_has_failed() {
    let create_web = |image: &str| {
        let policy = ScalePolicy { min: 1, max: 3, milli_requests: 1_000, ..ScalePolicy::default() };
        ServiceSpec { scale: Some(Box::new(policy)), ..replicated(image, 1) }
    };
    let mut rig = Rig::new(2, create_chain("job:1", create_web("web:1")));
    rig.apply("shop", create_chain("failing", create_web("web:2")));
    let web = rig.world.service(WEB);
    let command =
        Command::ScaleByLoad { service: web.id, version: web.version, replicas: 2, reason: "load".into() };
    rig.world.propose(command).unwrap();
    rig.world.run_for(3_000);
    assert_eq!(rig.world.running_images(WEB), ["web:1"; 2], "{}", rig.world.unplaced_reason(WEB));
}

#[test]
fn the_previous_version_serves_while_the_update_is_paused_unless_the_service_has_data() {
    for (has_data, expected) in [(false, vec!["web:1"]), (true, vec![])] {
        let create = |image: &str| {
            let web = modify(sleeper(image), |spec| spec.update.failure_action = FailureAction::Pause);
            vec![("web", if has_data { with_volume(web) } else { web })]
        };
        let mut rig = Rig::new(2, create("web:1"));
        rig.apply("shop", create("failing"));
        rig.run(IDLE);
        assert_eq!(rig.world.service(WEB).rollout.as_ref().unwrap().state, RolloutState::Paused);
        assert_eq!(rig.world.running_images(WEB), expected);
        rig.apply("shop", create("web:2"));
        rig.run(3);
        assert_eq!(rig.world.running_images(WEB), ["web:2"]);
    }
}

#[test]
fn a_service_keeps_its_room_where_only_one_node_can_run_it() {
    let mut rig = Rig::new(
        2,
        vec![("db", reserve(with_volume(sleeper("db:1")), 600)), ("web", reserve(sleeper("web:1"), 600))],
    );
    let important =
        modify(reserve(replicated("web:1", 2), 600), |spec| spec.template.placement.priority = 10);
    rig.apply("batch", vec![("filler", important)]);
    assert_eq!(rig.world.running("batch/filler").len(), 1, "web could run anywhere, and keeps no room");
    let reason = rig.world.unplaced_reason("batch/filler");
    assert!(reason.contains("a sleeping service keeps its room"), "{reason}");
    rig.requested = Some(DB);
    rig.run(2);
    assert_eq!(rig.activity(DB), Running);
    rig.requested = None;
    rig.run(IDLE);
    assert_eq!((rig.activity(DB), rig.world.running("batch/filler").len()), (Asleep, 1));
    rig.set_replicas(DB, 0);
    rig.run(1);
    assert_eq!(rig.world.running("batch/filler").len(), 2, "a stopped service keeps no room");
}

#[test]
fn only_a_more_important_task_gets_the_room_of_a_service_without_data() {
    let mut rig = Rig::new(1, vec![("web", reserve(sleeper("web:1"), 600))]);
    for (priority, running) in [(0, 0), (10, 1)] {
        let filler =
            modify(reserve(replicated("web:1", 1), 600), |spec| spec.template.placement.priority = priority);
        rig.apply("batch", vec![("filler", filler)]);
        assert_eq!(rig.world.running("batch/filler").len(), running, "priority {priority}");
    }
}

#[test]
fn plans_of_a_loss_and_of_a_drain_count_sleeping_services() {
    let web = depend(sleeper("web:1"), "db", Condition::Healthy);
    let mut rig = Rig::new(
        2,
        vec![("db", reserve(with_volume(sleeper("db:1")), 600)), ("web", web), ("wiki", sleeper("wiki:1"))],
    );
    let home = rig.world.state.volume("shop_data").unwrap().data.list_homes().next().unwrap();
    let other = rig.world.agents.keys().copied().find(|node| *node != home).unwrap();
    for node in [home, other] {
        rig.world.propose(Command::ReportVolumes { node, held: Some(Vec::new()) }).unwrap();
    }
    let state = &rig.world.state;
    let loss = plan_node_loss(state, &BTreeSet::from([home])).unwrap().sleepers;
    for sleepers in [loss, plan_drain(state, home, false).unwrap().sleepers] {
        let [db, web] = &sleepers[..] else { panic!("{sleepers:?}") };
        assert!(matches!(&db.fate, Fate::Stranded(reason) if reason.contains("shop_data")), "{db:?}");
        assert!(matches!(&web.fate, Fate::Stranded(reason) if reason.contains("waiting for db")), "{web:?}");
    }
    assert_eq!(plan_node_loss(state, &BTreeSet::from([other])).unwrap().sleepers, []);
    assert_eq!(preview_drain(state, home).unwrap()[0].service.to_string(), DB);
    let moved = Sleeper { service: DB.parse().unwrap(), node: home, fate: Fate::Restarts(other) };
    let plan = plan_drain(state, home, true).unwrap();
    assert_eq!(plan.sleepers, [moved], "{plan:?}");

    rig.apply("batch", vec![("filler", reserve(replicated("web:1", 1), 600))]);
    let moves = plan_drain(&rig.world.state, home, true).unwrap().moves;
    assert!(moves[0].to.as_ref().is_err_and(|reason| reason.0.contains("not enough memory")), "{moves:?}");

    // Its pending task shows users that it could not wake.
    rig.world.request(Command::SetAvailability { node: home, availability: Availability::Drained }).unwrap();
    rig.run(IDLE);
    assert_eq!((rig.activity(DB), rig.awake_reason(DB)), (Waking, "no node would accept its next task"));
    rig.world.request(Command::SetAvailability { node: home, availability: Availability::Active }).unwrap();
    rig.run(IDLE);
    assert_eq!(rig.activity(DB), Asleep);
}

#[test]
fn a_plan_wakes_what_its_tasks_need_and_names_what_a_job_does_not_wake() {
    let rig = Rig::new(2, create_chain("job:1", sleeper("web:1")));
    let mut services = create_chain("job:2", sleeper("web:2"));
    services.push(("dump", depend(yearly(), "db", Condition::Healthy)));
    let services = services.into_iter().map(|(name, spec)| (name.to_owned(), spec)).collect();
    let plan =
        preview(&rig.world.state, &StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() })
            .unwrap();
    assert_eq!(plan.unplaced, []);
    assert!(plan.placements.iter().any(|task| task.service.to_string() == WEB), "{plan:?}");
    assert!(plan.notes.iter().any(|note| note.text.starts_with("its runs do not wake web;")), "{plan:?}");
}

#[test]
fn a_service_stays_awake_if_a_run_begins_after_the_decision_to_sleep() {
    let mut world = World::at_newest_level(1);
    world
        .apply("shop", vec![("db", sleeper("db:1")), ("dump", depend(yearly(), "db", Condition::Started))])
        .unwrap();
    world.run_for(1000);
    let db = world.service(DB);
    let sleep = Command::ScaleByLoad {
        service: db.id,
        version: db.version,
        replicas: 0,
        reason: "it was idle".into(),
    };
    world.request(Command::RestartService { service: "shop/dump".parse().unwrap() }).unwrap();
    while world.tasks("shop/dump").is_empty() {
        assert!(world.run_round());
    }
    world.propose(sleep).unwrap();
    assert_eq!(world.state.activity(world.service(DB)), Running);
}

#[test]
fn a_new_or_crashed_service_stays_awake_until_it_is_monitored() {
    let web = modify(sleeper("web:1"), |spec| spec.update.monitor = Millis::from_secs(IDLE + 10));
    let mut rig = Rig::new(1, vec![("web", web)]);
    assert_eq!(rig.activity(WEB), Running);
    for crashes in [false, true] {
        rig.run(IDLE);
        assert_eq!(rig.activity(WEB), Asleep);
        rig.requested = Some(WEB);
        rig.run(2);
        rig.requested = None;
        if crashes {
            let task = rig.world.running(WEB).remove(0);
            rig.world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, rig.world.now);
        }
    }
    rig.run(IDLE);
    assert_eq!(rig.activity(WEB), Running);
    rig.run(IDLE);
    assert_eq!(rig.activity(WEB), Asleep);
}
