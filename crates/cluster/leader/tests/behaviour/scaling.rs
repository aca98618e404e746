//! The number of tasks follows the load. Unless a test says otherwise, the target is 10 requests per second,
//! and the cooldown a minute.

use crate::world::{
    World,
    spec::{host_port, modify, replicated, update_config, with_volume},
};
use wharf_leader::scaling::{Loads, Scaler, TaskLoad, Traffic};
use wharf_model::{
    AccessValue, Condition, Dependency, FailureAction, Mode, Order, Quota, ScalePolicy, ScalingObstacle,
    ServiceSpec, ids::Millis,
};
use wharf_replicated::command::Command;

const WEB: &str = "shop/web";
const CPU: u64 = 1_000_000_000;

fn scaled(image: &str, min: u32, max: u32) -> ServiceSpec {
    let policy =
        ScalePolicy { min, max, milli_requests: 10_000, cooldown: Millis(60_000), ..ScalePolicy::default() };
    ServiceSpec { scale: Some(Box::new(policy)), ..replicated(image, 1) }
}

fn change_policy(spec: ServiceSpec, change: fn(&mut ScalePolicy)) -> ServiceSpec {
    modify(spec, |spec| change(spec.scale.as_mut().unwrap()))
}

/// Cluster with the scaler of its leader.
struct Rig {
    world: World,
    scaler: Scaler,
}

impl Rig {
    fn new(services: Vec<(&str, ServiceSpec)>) -> Self {
        let mut world = World::at_newest_level(2);
        world.apply("shop", services).unwrap();
        world.run_for(1000);
        Rig { world, scaler: Scaler::default() }
    }

    /// Lets some seconds pass. Returns the numbers that `web` has had after each, without repetitions.
    fn run(&mut self, seconds: u64, measure: impl Fn(&World) -> Loads) -> Vec<u32> {
        let mut numbers = Vec::new();
        for _ in 0..seconds {
            for command in self.scaler.decide(&self.world.state, &measure(&self.world), self.world.now) {
                self.world.propose(command).unwrap();
            }
            self.world.run_for(1000);
            numbers.push(self.count(WEB));
        }
        numbers.dedup();
        numbers
    }

    fn run_requests(&mut self, seconds: u64, per_second: u64) -> Vec<u32> {
        self.run(seconds, |world| create_traffic(world, per_second, 0))
    }

    fn count(&self, name: &str) -> u32 {
        let Mode::Replicated { replicas } = self.world.service(name).spec.mode else {
            panic!("not replicated")
        };
        replicas
    }

    fn find_obstacle(&self) -> Option<ScalingObstacle> {
        self.world.service(WEB).scaling.obstacle
    }

    fn find_reason(&self, name: &str) -> String {
        self.world.service(name).scaling.changes.last().unwrap().reason.to_string()
    }

    fn scale(&mut self, replicas: u32) -> bool {
        self.world
            .request(Command::ScaleServices { replicas: vec![(WEB.parse().unwrap(), replicas)] })
            .is_ok()
    }
}

fn create_traffic(world: &World, per_second: u64, open: u64) -> Loads {
    let traffic = [(world.service(WEB).id, Traffic { milli_requests: per_second * 1000, open })].into();
    Loads { traffic, has_all_traffic: true, ..Loads::default() }
}

#[test]
fn tasks_come_at_once_and_go_after_the_cooldown() {
    let mut rig = Rig::new(vec![("web", scaled("web:1", 1, 20))]);
    assert_eq!(rig.run_requests(5, 11), [1], "10 % more are tolerated");
    assert_eq!(rig.run_requests(1, 100), [10]);
    assert_eq!(rig.world.running(WEB).len(), 10);
    let reason = "the load is 100 requests per second, and the target for a task is 10 requests per second";
    assert_eq!(rig.find_reason(WEB), reason);
    assert_eq!(rig.run_requests(30, 45), [10]);
    assert_eq!(rig.run_requests(29, 0), [10]);
    assert_eq!(rig.run_requests(70, 0), [10, 5, 1]);
    assert_eq!(rig.run_requests(12, 5000), [20]);
    assert_eq!(rig.find_obstacle(), Some(ScalingObstacle::Maximum));
    rig.world.recreate_replica();
    rig.run_requests(12, 200);
    assert_eq!(rig.find_obstacle(), None);
}

#[test]
fn a_canary_that_keeps_the_tasks_is_an_obstacle() {
    let create = |image| modify(scaled(image, 1, 20), |spec| spec.canary = Some(Default::default()));
    let mut rig = Rig::new(vec![("web", create("web:1"))]);
    rig.run_requests(1, 50);
    rig.world.apply("shop", vec![("web", create("web:2"))]).unwrap();
    assert_eq!((rig.run_requests(70, 0), rig.find_obstacle()), (vec![5], Some(ScalingObstacle::Canary)));
}

#[test]
fn a_load_that_jitters_changes_the_number_at_most_once() {
    for mean in [10, 11, 21, 45] {
        let mut rig = Rig::new(vec![("web", scaled("web:1", 1, 20))]);
        let jitter =
            |world: &World| create_traffic(world, mean * (80 + world.now.0 / 1000 * 17 % 41) / 100, 0);
        rig.run(41, jitter);
        let numbers = rig.run(150, jitter);
        assert_eq!(numbers.len(), 1, "{mean} requests per second: {numbers:?}");
    }
}

#[test]
fn the_highest_need_counts_and_the_start_of_a_task_is_no_load() {
    let spec =
        change_policy(scaled("web:1", 1, 20), |policy| (policy.nano_cpus, policy.memory) = (CPU / 2, 100));
    let mut rig = Rig::new(vec![("web", spec)]);
    let measure = |nano_cpus: u64, memory: u64| {
        move |world: &World| {
            let tasks = world.running(WEB);
            let count = tasks.len() as u64;
            let loads = tasks.iter().map(|task| {
                let is_starting = world.now.millis_since(task.status.running.unwrap()) < 8000;
                (
                    task.id,
                    TaskLoad {
                        nano_cpus: if is_starting { 4 * CPU } else { nano_cpus / count },
                        memory: memory / count,
                    },
                )
            });
            Loads { tasks: loads.collect(), ..create_traffic(world, 15, 0) }
        }
    };
    assert_eq!(rig.run(20, measure(0, 0)), [2]);
    assert_eq!(rig.run(1, measure(2 * CPU, 0)), [4]);
    assert_eq!(rig.find_reason(WEB), "the load is 2 CPUs, and the target for a task is 0.5 CPUs");
    assert_eq!(rig.run(20, measure(CPU, 0)), [4]);
    assert_eq!(rig.run(1, measure(CPU, 600)), [6]);
}

#[test]
fn nothing_is_removed_without_measurements_or_by_a_new_leader() {
    let mut rig = Rig::new(vec![("web", scaled("web:1", 0, 20))]);
    rig.run_requests(1, 50);
    assert_eq!(rig.run(100, |world| Loads { has_all_traffic: false, ..create_traffic(world, 0, 0) }), [5]);
    assert_eq!(rig.find_obstacle(), Some(ScalingObstacle::UncountedRequests));
    assert_eq!(rig.run(100, |_| Loads::default()), [5]);
    assert_eq!(rig.find_obstacle(), Some(ScalingObstacle::NoRoute));
    assert_eq!(rig.run_requests(50, 0), [5]);
    rig.scaler = Scaler::default();
    assert_eq!(rig.run_requests(60, 0), [5]);
    let by_cpu = change_policy(scaled("web:1", 0, 20), |policy| policy.nano_cpus = CPU);
    rig.world.apply("shop", vec![("web", by_cpu)]).unwrap();
    assert_eq!(rig.run_requests(100, 0), [5]);
    assert_eq!(rig.find_obstacle(), Some(ScalingObstacle::UnmeasuredTasks));
}

#[test]
fn updates_and_rollbacks_keep_the_number() {
    let mut rig = Rig::new(vec![("web", scaled("web:1", 1, 20))]);
    let planned = rig.world.state.stack("shop").unwrap().version;
    rig.run_requests(1, 50);
    let version = rig.world.service(WEB).version;
    let tasks = rig.world.running(WEB);
    rig.world.apply("shop", vec![("web", scaled("web:1", 1, 20))]).unwrap();
    assert_eq!(rig.world.state.stack("shop").unwrap().version, planned, "an earlier plan stays valid");
    assert_eq!((rig.world.service(WEB).version, rig.world.running(WEB)), (version, tasks));
    rig.world.apply("shop", vec![("web", scaled("web:2", 1, 20))]).unwrap();
    rig.world.run_for(1000);
    rig.world.request(Command::UndoRollout { service: WEB.parse().unwrap(), to: None }).unwrap();
    rig.world.run_for(1000);
    assert_eq!(rig.world.running_images(WEB), ["web:1"; 5]);
    for (min, max, expected) in [(1, 3, 3), (7, 9, 7)] {
        rig.world.apply("shop", vec![("web", scaled("web:1", min, max))]).unwrap();
        assert_eq!(rig.count(WEB), expected);
    }
    let stale =
        Command::ScaleByLoad { service: rig.world.service(WEB).id, version, replicas: 8, reason: "".into() };
    rig.world.propose(stale).unwrap();
    assert_eq!(rig.count(WEB), 7);
    let failing = modify(scaled("failing", 1, 9), |spec| {
        spec.update = update_config(1, Order::StartFirst, FailureAction::Pause);
    });
    rig.world.apply("shop", vec![("web", failing)]).unwrap();
    rig.world.run_for(1000);
    assert_eq!(rig.run_requests(12, 90), [7]);
    assert_eq!(rig.find_obstacle(), Some(ScalingObstacle::PausedUpdate));
    rig.world.apply("shop", vec![("web", replicated("web:1", 2))]).unwrap();
    assert_eq!((rig.count(WEB), rig.world.service(WEB).scaling.changes.len()), (2, 0));
}

#[test]
fn a_user_chooses_a_number_within_the_limits_or_stops_the_service() {
    let mut rig = Rig::new(vec![("web", scaled("web:1", 2, 5))]);
    assert_eq!(rig.count(WEB), 2);
    assert!(!rig.scale(1) && !rig.scale(6) && rig.scale(4));
    assert_eq!(rig.run_requests(60, 0), [4]);
    assert_eq!(rig.run_requests(5, 0), [4, 2]);
    assert!(rig.scale(0));
    assert_eq!(rig.run_requests(5, 100), [0]);
    // `wharf update` sends the stored specs of the other services.
    rig.world.apply("shop", vec![("web", (*rig.world.service(WEB).spec).clone())]).unwrap();
    assert_eq!(rig.count(WEB), 0);
    rig.world.apply("shop", vec![("web", scaled("web:1", 2, 5))]).unwrap();
    assert_eq!(rig.count(WEB), 2);
    // Docker's clients send the whole spec.
    for (replicas, is_accepted) in [(9, false), (3, true), (0, true)] {
        let service = rig.world.service(WEB);
        let spec = ServiceSpec { mode: Mode::Replicated { replicas }, ..(*service.spec).clone() };
        let command = Command::ApplyService {
            service: service.name.clone(),
            spec: spec.into(),
            expected_version: service.version,
        };
        assert_eq!(rig.world.request(command).is_ok(), is_accepted);
        assert_eq!(rig.count(WEB) == replicas, is_accepted);
    }
    assert_eq!(rig.run_requests(5, 100), [0]);
}

#[test]
fn services_that_share_a_quota_stay_within_it_and_can_always_wake() {
    let services = vec![
        ("web", scaled("web:1", 1, 20)),
        ("api", scaled("api:1", 1, 20)),
        ("wiki", scaled("wiki:1", 0, 1)),
    ];
    let mut rig = Rig::new(services);
    let quota = Quota { stacks: vec!["shop".parse().unwrap()], tasks: Some(8), ..Quota::default() };
    let value = Box::new(AccessValue::Quota(quota));
    rig.world.request(Command::StoreAccess { name: "shop".to_owned(), value, expected_version: 0 }).unwrap();
    let measure = |rates: [u64; 3]| {
        move |world: &World| {
            let ids = ["shop/api", WEB, "shop/wiki"].map(|name| world.service(name).id);
            let traffic =
                ids.into_iter().zip(rates.map(|rate| Traffic { milli_requests: rate * 1000, open: 0 }));
            Loads { traffic: traffic.collect(), has_all_traffic: true, ..Loads::default() }
        }
    };
    rig.run(65, measure([0, 0, 0]));
    rig.run(12, measure([40, 100, 0]));
    assert_eq!(["shop/api", WEB, "shop/wiki"].map(|name| rig.count(name)), [4, 3, 0]);
    assert_eq!(rig.find_obstacle(), Some(ScalingObstacle::Quota));
    rig.run(1, measure([40, 100, 1]));
    assert_eq!(rig.count("shop/wiki"), 1);
}

#[test]
fn a_service_sleeps_and_wakes_with_those_that_depend_on_it() {
    let stack = |image: &str| {
        let dependency = Dependency { condition: Condition::Healthy, required: true, restart: false };
        let web =
            modify(scaled(image, 0, 3), |spec| spec.depends_on = [("db".to_owned(), dependency)].into());
        vec![("web", web), ("db", change_policy(scaled("db:1", 0, 1), |policy| policy.milli_requests = 0))]
    };
    let mut rig = Rig::new(stack("web:1"));
    assert_eq!(rig.run(100, |world| create_traffic(world, 0, 1)), [1], "a request is still open");
    assert_eq!(rig.run_requests(65, 0), [1, 0]);
    assert_eq!((rig.find_reason(WEB).as_str(), rig.count("shop/db")), ("it was idle for 1m0s", 1));
    rig.run_requests(65, 0);
    rig.world.apply("shop", stack("web:1")).unwrap();
    assert_eq!((rig.count(WEB), rig.count("shop/db")), (0, 0));

    rig.run(1, |world| create_traffic(world, 0, 1));
    assert_eq!(rig.find_reason(WEB), "it has a request");
    assert_eq!(rig.world.unplaced_reason(WEB), "waiting for db to be healthy");
    rig.run(1, |world| create_traffic(world, 0, 1));
    assert_eq!(
        (rig.find_reason("shop/db").as_str(), rig.world.running(WEB).len()),
        ("shop/web depends on it", 1)
    );

    assert_eq!(rig.run_requests(130, 0), [1, 0]);
    rig.world.apply("shop", stack("web:2")).unwrap();
    rig.run_requests(2, 0);
    assert_eq!(rig.world.running_images(WEB), ["web:2"], "an update is tried at once");
    assert_eq!(rig.run_requests(65, 0), [1, 0]);
    assert!(rig.scale(0));
    assert_eq!(rig.run_requests(5, 100), [0], "a stopped service does not wake");
}

#[test]
fn a_service_whose_task_has_not_started_stays_awake() {
    let too_large = modify(scaled("web:1", 0, 1), |spec| spec.template.resources.reservations.memory = 5000);
    assert_eq!(Rig::new(vec![("web", too_large)]).run_requests(70, 0), [1]);
}

#[test]
fn a_sleeping_database_wakes_only_where_its_volume_is() {
    let mut rig = Rig::new(vec![("web", with_volume(scaled("db:1", 0, 1)))]);
    let home = rig.world.running(WEB)[0].node.unwrap();
    assert_eq!(rig.run_requests(70, 0), [1, 0]);
    rig.world.lose_node(home);
    assert_eq!(rig.run(5, |world| create_traffic(world, 0, 1)), [1]);
    assert!(rig.world.running(WEB).is_empty(), "the other node has no data");
    rig.world.return_node(home);
    rig.run(5, |world| create_traffic(world, 0, 1));
    assert_eq!(Vec::from_iter(rig.world.running(WEB).iter().map(|task| task.node)), [Some(home)]);
}

#[test]
fn a_service_with_published_ports_cannot_sleep() {
    let with_port =
        |min| modify(scaled("web:1", min, 2), |spec| spec.template.container.ports = vec![host_port(80)]);
    assert!(with_port(0).check_scale().unwrap_err().0.contains("published ports"));
    assert_eq!(with_port(1).check_scale(), Ok(()));
}
