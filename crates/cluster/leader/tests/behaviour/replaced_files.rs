//! Which tasks get the new content of a secret that was replaced outside of its stack.

use crate::{
    access::{parse_rights, permit},
    world::{
        World,
        spec::{job, modify, replicated},
    },
};
use std::sync::Arc;
use wharf_leader::data_effects::apply_command;
use wharf_model::{
    FileKind, FileSpec, FileUse, Mode, NodeDescription, ReleaseOutcome, Schedule, ServiceName, ServiceSpec,
    StackSpec, TaskTemplate, TroubleCause, Values, ids::Millis, level::Level,
};
use wharf_replicated::{
    access::{STACK_LABEL, SocketUpdate, record_author},
    command::Command,
    handlers::check_command,
};

const APP: &str = "shop/app";

fn get_name() -> ServiceName {
    ServiceName::new("shop", "app")
}

/// Stores the secret `key`, which belongs to the stack `owner`.
fn store(world: &mut World, owner: &str, version: &str) {
    let command = Command::StoreFile {
        kind: FileKind::Secret,
        name: "key".to_owned(),
        labels: [(STACK_LABEL.to_owned(), owner.to_owned())].into(),
        version: version.to_owned(),
        data: b"encrypted".to_vec().into(),
        size: 1,
        replace: true,
    };
    world.request(command).unwrap();
}

/// Deploys a service with the secret, and then replaces that.
fn deploy_and_replace(world: &mut World, owner: &str, mut service: ServiceSpec) {
    store(world, owner, "old");
    service.template.container.files = vec![FileUse {
        kind: FileKind::Secret,
        source: "key".to_owned(),
        version: String::new(),
        target: "/run/secrets/key".to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o444,
    }];
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("app".to_owned(), service)].into(),
        secrets: [("key".to_owned(), FileSpec { external: true, ..FileSpec::default() })].into(),
        ..StackSpec::default()
    };
    request(world, Command::ApplyStack { spec, expected_version: None });
    store(world, owner, "new");
}

fn start(service: ServiceSpec) -> World {
    let mut world = World::at_newest_level(2);
    deploy_and_replace(&mut world, "shop", service);
    world
}

fn request(world: &mut World, command: Command) {
    world.request(command).unwrap();
    world.run_for(60_000);
}

fn restart() -> Command {
    Command::RestartService { service: get_name() }
}

fn list_running_versions(world: &World) -> Vec<String> {
    let tasks = world.running(APP);
    tasks
        .iter()
        .map(|task| world.state.template_of(task).unwrap().container.files[0].version.clone())
        .collect()
}

fn find_last_version(world: &World) -> String {
    let task = world.tasks(APP).pop().unwrap();
    world.state.template_of(&task).unwrap().container.files[0].version.clone()
}

fn is_outdated(world: &World) -> bool {
    !world.state.list_replaced_files(world.service(APP)).is_empty()
}

#[test]
fn scaling_and_drains_keep_the_content_and_a_restart_takes_the_new_one() {
    let mut world = start(replicated("web:1", 1));
    request(&mut world, Command::ScaleServices { replicas: vec![(get_name(), 2)] });
    // Docker's clients send the whole spec, without the versions of its files.
    let service = world.service(APP);
    let mut spec = ServiceSpec { mode: Mode::Replicated { replicas: 3 }, ..(*service.spec).clone() };
    spec.template.container.files[0].version.clear();
    let scale = Command::ApplyService {
        service: get_name(),
        spec: Arc::new(spec),
        expected_version: service.version,
    };
    request(&mut world, scale);
    let node = world.node(0);
    request(&mut world, Command::DrainNode { node });
    assert_eq!(list_running_versions(&world), ["old"; 3]);
    assert!(is_outdated(&world));

    let one_off = world.state.create_one_off(world.service(APP), TaskTemplate::default()).unwrap();
    assert_eq!(one_off.container.files[0].version, "new");
    request(&mut world, restart());
    assert_eq!(list_running_versions(&world), ["new"; 3]);
    assert!(!is_outdated(&world));
    world.recreate_replica();
}

#[test]
fn a_restart_with_a_new_content_keeps_the_own_files() {
    let mut world = start(replicated("web:1", 1));
    let first = world.running(APP).remove(0);
    world.request(restart()).unwrap();
    world.run_leader();
    world.schedule();
    let second = world.tasks(APP).pop().unwrap();
    assert_eq!(Vec::from_iter(world.state.list_predecessors(&second).iter().map(|task| task.id)), [first.id]);
}

#[test]
fn a_content_that_fails_is_rolled_back_by_default() {
    let mut world = start(modify(replicated("web:1", 1), |spec| {
        spec.rollback_hints.is_default = true;
        spec.update.monitor = Millis::from_secs(5);
    }));
    world.request(restart()).unwrap();
    let number = world.state.stack("shop").unwrap().version;
    let version = world.service(APP).template_version;
    // A restart with the same content would be good by now.
    world.run_for(3_000);
    for _ in 0..120 {
        for task in world.running(APP).iter().filter(|task| task.template_version == version) {
            let now = world.now;
            world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
        }
        world.deliver_reports();
        world.run_for(500);
    }
    let release = world.state.stack("shop").unwrap().release(number).unwrap();
    assert_eq!(release.outcome, ReleaseOutcome::RolledBack);
    assert_eq!(list_running_versions(&world), ["old"]);
    assert!(is_outdated(&world));
}

#[test]
fn a_schedule_keeps_the_content_and_a_requested_run_takes_the_new_one() {
    let mut world = start(modify(job("job:1", 1, 1), |spec| {
        spec.schedule = Some(Schedule { cron: "* * * * *".to_owned(), ..Schedule::default() });
    }));
    world.run_for(130_000);
    assert_eq!(find_last_version(&world), "old");
    let count = world.tasks(APP).len();
    world.request(restart()).unwrap();
    world.run_for(0);
    assert_eq!((find_last_version(&world).as_str(), world.tasks(APP).len()), ("new", count + 1));
    assert!(!is_outdated(&world));

    let mut world = start(modify(job("job:1", 1, 1), |spec| spec.parameters = ["FILE".to_owned()].into()));
    let values = Values::from([("FILE".to_owned(), "a".to_owned())]);
    request(&mut world, Command::QueueRun { service: get_name(), values });
    assert_eq!(find_last_version(&world), "new");
}

#[test]
fn a_restart_below_level_ten_keeps_the_content() {
    let mut world = World::with_nodes(1);
    world.propose(Command::RaiseLevel { to: Level::NINTH }).unwrap();
    deploy_and_replace(&mut world, "shop", replicated("web:1", 1));
    request(&mut world, restart());
    assert_eq!(list_running_versions(&world), ["old"]);
}

#[test]
fn a_restart_lends_no_rights_to_a_new_content() {
    let check = |world: &World, roles: &str| {
        check_command(&world.state, &parse_rights(roles), &restart()).err().map(|refusal| refusal.0)
    };
    // The user may have written what an admin's privileged service would get.
    let world =
        start(modify(replicated("web:1", 1), |spec| spec.template.container.isolation.privileged = true));
    assert!(check(&world, "deploy:shop").unwrap().contains("privileged"));
    assert_eq!(check(&world, "operate:shop"), None);

    // The stack of the user has lost its permit.
    let mut world = World::at_newest_level(1);
    let mut service = replicated("web:1", 1);
    record_author(&world.state, &parse_rights("deploy:shop"), None, &mut service, SocketUpdate::Whole);
    deploy_and_replace(&mut world, "blog", service);
    assert!(check(&world, "deploy:shop").unwrap().contains("secret:key"));
    permit(&mut world, "shop", &["secret:key"]);
    assert_eq!(check(&world, "deploy:shop"), None);
}

#[test]
fn a_forced_update_frees_a_full_disk_only_if_it_brings_a_replaced_secret() {
    let mut world = start(replicated("web:1", 1));
    let frees_disk = |world: &World, command: Command| {
        world.state.frees_disk_by_change(world.service(APP), &apply_command(&world.state, &command).unwrap())
    };
    let force = |world: &World| {
        let service = world.service(APP);
        let mut spec = (*service.spec).clone();
        spec.template.restarted += 1;
        spec.template.container.files[0].version.clear();
        Command::ApplyService { service: get_name(), spec: Arc::new(spec), expected_version: service.version }
    };
    assert!(!frees_disk(&world, force(&world)), "the disk has space");

    let node = world.running(APP)[0].node.unwrap();
    let description = NodeDescription {
        trouble: "its disk is full".to_owned(),
        trouble_cause: Some(TroubleCause::Disk),
        ..(*world.state.node(node).unwrap().description).clone()
    };
    world.propose(Command::DescribeNode { node, description }).unwrap();
    assert!(frees_disk(&world, restart()));
    assert!(frees_disk(&world, force(&world)));
    store(&mut world, "shop", "old");
    assert!(!frees_disk(&world, force(&world)), "the secret has the content that runs");
}
