//! Commands of a user that lead to situations which random commands rarely reach.

use wharf_model::{
    Affinity, Condition, Dependency, Distance, FailureAction, Mode, Mount, MountKind, RestartCondition,
    ScalePolicy, Schedule, ServiceName, ServiceSpec, StackSpec, Submounts, ids::Millis,
};
use wharf_replicated::{command::Command, state::State};
use wharf_sim::run::Script;

/// The simulation follows the data of volumes with this ending.
const VOLUME: &str = "shop_moved";

pub const DATABASE: Script = &[|_| apply_database("db:1")];
/// The containers of images `bad…` crash.
pub const CRASHING_UPDATE: Script = &[|_| apply_database("db:1"), |_| apply_database("bad:2")];
pub const STARTS_DURING_MOVES: Script = &[
    |_| apply_database("db:1"),
    |_| scale_database(1),
    |_| scale_database(1),
    |_| scale_database(0),
    move_volume,
    |_| scale_database(1),
    |_| scale_database(0),
    move_volume,
    |_| scale_database(1),
];
pub const MONITORED_UPDATE: Script = &[|_| apply_monitored("web:1"), |_| apply_monitored("web:2")];
/// A service needs a database in several ways, and later gets a second replica.
pub const NEEDS: Script = &[|_| apply_needs(1), |_| apply_needs(2)];
pub const GLOBAL_SERVICE: Script = &[|_| apply("shop", create_service("web:1", Mode::Global))];
pub const SCHEDULED_JOB: Script = &[|_| apply_scheduled_job()];
/// The first stack fills two nodes, and the second one needs the room of one task.
pub const PREEMPTION: Script =
    &[|_| apply_with_priority("blog", 10, 0), |_| apply_with_priority("shop", 1, 10)];

fn create_service(image: &str, mode: Mode) -> ServiceSpec {
    let mut spec = ServiceSpec { mode, ..ServiceSpec::default() };
    image.clone_into(&mut spec.template.container.image);
    spec
}

fn apply(stack: &str, service: ServiceSpec) -> Command {
    let services = [("app".to_owned(), service)].into();
    let spec = StackSpec { name: stack.to_owned(), services, ..StackSpec::default() };
    Command::ApplyStack { spec, expected_version: None }
}

fn apply_database(image: &str) -> Command {
    let mut db = create_service(image, Mode::Replicated { replicas: 1 });
    let kind = MountKind::Volume { name: Some(VOLUME.to_owned()), nocopy: false, subpath: None };
    db.template.container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
    db.template.restart.condition = RestartCondition::Any;
    db.template.restart.delay = Millis(0);
    db.update.failure_action = FailureAction::Rollback;
    apply("shop", db)
}

fn scale_database(replicas: u32) -> Command {
    Command::ScaleServices { replicas: vec![(ServiceName::new("shop", "app"), replicas)] }
}

fn move_volume(state: &State) -> Command {
    let is_home = |node| state.volume(VOLUME).is_some_and(|volume| volume.data.is_on(node));
    let to = state.nodes().map(|node| node.id).find(|node| !is_home(*node)).expect("there are several nodes");
    Command::MoveVolume { name: VOLUME.to_owned(), to }
}

fn apply_monitored(image: &str) -> Command {
    let mut web = create_service(image, Mode::Replicated { replicas: 2 });
    web.update.choose_monitor(Millis(9_000));
    apply("shop", web)
}

fn apply_needs(replicas: u32) -> Command {
    let mut db = create_service("db:1", Mode::Replicated { replicas: 1 });
    let (source, submounts) = ("/srv/data".to_owned(), Submounts::Included);
    let kind = MountKind::Bind { source, create_host_path: true, propagation: None, submounts };
    db.template.container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
    db.scale = Some(Box::new(ScalePolicy { min: 0, ..ScalePolicy::default() }));
    let mut web = create_service("web:1", Mode::Replicated { replicas });
    let dependency = Dependency { condition: Condition::Healthy, required: true, restart: false };
    web.depends_on.insert("db".to_owned(), dependency);
    web.template.placement.affinities.push(Affinity::new(Distance::Near, "db", /* required */ true));
    let services = [("db".to_owned(), db), ("web".to_owned(), web)].into();
    let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
    Command::ApplyStack { spec, expected_version: None }
}

fn apply_scheduled_job() -> Command {
    let mut job = create_service("job:1", Mode::ReplicatedJob { completions: 3, concurrent: 3 });
    job.template.restart.condition = RestartCondition::None;
    job.schedule = Some(Schedule { cron: "@every 10s".to_owned(), ..Schedule::default() });
    apply("shop", job)
}

fn apply_with_priority(stack: &str, replicas: u32, priority: i32) -> Command {
    let mut service = create_service("web:1", Mode::Replicated { replicas });
    service.template.resources.reservations.memory = 400;
    service.template.placement.priority = priority;
    apply(stack, service)
}
