//! Services that clients create and change one by one, without the rest of their stacks.

use crate::world::{
    World,
    spec::{modify, replicated},
};
use std::collections::BTreeMap;
use wharf_model::{FileKind, FileUse, Mode, NetworkSpec, NetworkUse, ServiceSpec};
use wharf_replicated::{
    command::Command,
    state::{Outcome, Rejection, Reply},
};

/// Creates or changes a service. `expected_version` is the version that it must have; 0 if it must not exist.
fn apply(world: &mut World, name: &str, spec: &ServiceSpec, expected_version: u64) -> Outcome {
    let service = name.parse().unwrap();
    let spec = spec.clone().into();
    world.request(Command::ApplyService { service, spec, expected_version })
}

/// Returns a spec of a client of the Docker Engine API, which is recognised by its `docker_settings`.
fn docker_spec(image: &str) -> ServiceSpec {
    modify(replicated(image, 2), |spec| "[]".clone_into(&mut spec.docker_settings))
}

#[test]
fn a_service_is_created_changed_and_removed_alone() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("db", replicated("db:1", 1))]).unwrap();
    let Ok(Reply::Service(id)) = apply(&mut world, "shop/web", &docker_spec("web:1"), 0) else {
        panic!("the service was not created")
    };
    world.run_until_idle();
    assert_eq!((world.running("shop/web").len(), world.running("shop/db").len()), (2, 1));
    assert!(matches!(apply(&mut world, "shop/web", &docker_spec("web:2"), 0), Err(Rejection::Conflict(_))));
    assert!(matches!(apply(&mut world, "shop/web", &docker_spec("web:2"), 7), Err(Rejection::Conflict(_))));
    assert!(matches!(apply(&mut world, "shop/api", &docker_spec("web:2"), 1), Err(Rejection::NotFound(_))));
    assert_eq!(apply(&mut world, "shop/web", &docker_spec("web:2"), 1), Ok(Reply::Service(id)));
    world.run_until_idle();
    let service = world.service("shop/web");
    assert_eq!((service.version, service.template_version), (2, 2));
    assert!(world.running("shop/web").iter().all(|task| task.template_version == 2));
    world.request(Command::RemoveService { service: "shop/web".parse().unwrap(), volumes: false }).unwrap();
    world.run_until_idle();
    assert!(world.state.stack("shop").is_some(), "the stack has another service");
    // Checks that a snapshot contains the complete state.
    world.recreate_replica();
}

#[test]
fn a_stack_disappears_with_its_last_service() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, "docker/a", &docker_spec("web:1"), 0).unwrap();
    apply(&mut world, "docker/b", &docker_spec("web:1"), 0).unwrap();
    for (name, remains) in [("docker/a", true), ("docker/b", false)] {
        world.request(Command::RemoveService { service: name.parse().unwrap(), volumes: false }).unwrap();
        assert_eq!(world.state.stack("docker").is_some(), remains, "{name}");
        world.run_until_idle();
    }
}

#[test]
fn the_number_of_restarts_is_part_of_the_spec() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, "docker/web", &docker_spec("web:1"), 0).unwrap();
    world.run_until_idle();
    let first = world.running("docker/web")[0].id;
    let restarted = modify(docker_spec("web:1"), |spec| spec.template.restarted = 10);
    apply(&mut world, "docker/web", &restarted, 1).unwrap();
    world.run_until_idle();
    assert!(world.running("docker/web").iter().all(|task| task.id > first));
    let scaled = modify(restarted, |spec| spec.mode = Mode::Replicated { replicas: 1 });
    apply(&mut world, "docker/web", &scaled, 2).unwrap();
    world.run_until_idle();
    assert_eq!(world.service("docker/web").template_version, 2, "scaling replaces no task");
}

#[test]
fn networks_and_secrets_must_exist() {
    let mut world = World::at_newest_level(1);
    let spec = modify(docker_spec("web:1"), |spec| {
        let container = &mut spec.template.container;
        container.networks.insert("back".to_owned(), NetworkUse::default());
        container.files.push(FileUse {
            kind: FileKind::Secret,
            source: "key".to_owned(),
            version: String::new(),
            target: "/run/secrets/key".to_owned(),
            uid: 0,
            gid: 0,
            mode: 0o444,
        });
    });
    assert!(apply(&mut world, "docker/web", &spec, 0).unwrap_err().to_string().contains("secret key"));
    let store = Command::StoreFile {
        kind: FileKind::Secret,
        name: "key".to_owned(),
        labels: BTreeMap::new(),
        version: "v1".to_owned(),
        data: b"encrypted".to_vec().into(),
        size: 1,
        replace: false,
    };
    world.request(store).unwrap();
    assert!(apply(&mut world, "docker/web", &spec, 0).unwrap_err().to_string().contains("network back"));
    let spec_of_network = NetworkSpec::default();
    world.request(Command::CreateNetwork { name: "back".to_owned(), spec: spec_of_network }).unwrap();
    apply(&mut world, "docker/web", &spec, 0).unwrap();
    let service = world.service("docker/web");
    assert_eq!(service.spec.template.container.files[0].version, "v1");
    assert!(world.state.network("back").unwrap().services.contains_key(&service.id));
}

#[test]
fn labels_of_a_secret_change_without_its_content() {
    let mut world = World::at_newest_level(1);
    let labels = BTreeMap::from([("a".to_owned(), "1".to_owned())]);
    let label =
        Command::LabelFile { kind: FileKind::Config, name: "site".to_owned(), labels: labels.clone() };
    assert!(matches!(world.request(label.clone()), Err(Rejection::NotFound(_))));
    let store = Command::StoreFile {
        kind: FileKind::Config,
        name: "site".to_owned(),
        labels: BTreeMap::new(),
        version: "v1".to_owned(),
        data: b"content".to_vec().into(),
        size: 7,
        replace: false,
    };
    world.request(store).unwrap();
    world.request(label).unwrap();
    let file = world.state.file(FileKind::Config, "site").unwrap();
    assert_eq!((&file.labels, &*file.current), (&labels, "v1"));
    assert_eq!(world.state.file_version(FileKind::Config, "site", "v1").unwrap().size, 7);
    world.recreate_replica();
}
