//! One-offs: runs with the settings of a service. `World` simulates a cluster.

use crate::world::{
    World,
    spec::{host_port, job, modify, replicated, volume_mount},
};
use std::sync::Arc;
use wharf_model::{
    DirectoryKey, HealthTest, Mount, MountKind, NetworkUse, Run, ServiceName, ServiceSpec, Submounts,
    TaskTemplate,
};
use wharf_replicated::command::Command;

fn bind_mount(source: &str) -> Mount {
    let kind = MountKind::Bind {
        source: source.to_owned(),
        create_host_path: true,
        propagation: None,
        submounts: Submounts::Included,
    };
    Mount { kind, target: source.to_owned(), read_only: false }
}

/// Returns the command that creates a one-off of `shop/web`.
fn request_one_off(world: &World, name: &str, requested: TaskTemplate) -> Command {
    let service = world.service("shop/web");
    let spec = ServiceSpec {
        labels: service.name.to_one_off_labels(),
        template: world.state.create_one_off(service, requested).unwrap(),
        run: Some(Run { is_one_off: true, ..Run::default() }),
        ..job("", 1, 1)
    };
    Command::Run { name: name.to_owned(), spec: Arc::new(spec), node: None }
}

#[test]
fn a_one_off_has_the_settings_of_its_service_but_not_its_identity() {
    let mut world = World::at_newest_level(2);
    let web = modify(replicated("web:1", 1), |spec| {
        let container = &mut spec.template.container;
        container.environment.insert("PLACE".to_owned(), "{{.Service.Name}}.{{.Task.Slot}}".to_owned());
        container.environment.insert("LITERAL".to_owned(), r#"{{"{{"}}.Node.ID}}"#.to_owned());
        container.labels.insert("traefik.enable".to_owned(), "false".to_owned());
        container.command = Some(vec!["serve".to_owned()]);
        container.user = Some("app".to_owned());
        container.ports.push(host_port(8080));
        container.mounts.push(Mount { target: "/a".to_owned(), ..volume_mount("shop_data") });
        container.mounts.push(Mount { target: "/b".to_owned(), ..volume_mount("shop_web_b-{{.Task.Slot}}") });
    });
    world.apply("shop", vec![("web", web)]).unwrap();
    world.run_until_idle();
    let mut service = world.service("shop/web").clone();
    let network = NetworkUse { aliases: vec!["www".to_owned()], ..NetworkUse::default() };
    Arc::make_mut(&mut service.spec).template.container.networks.insert("shop_default".to_owned(), network);
    let mut requested = TaskTemplate::default();
    requested.container.entrypoint = Some(vec!["sh".to_owned()]);
    let container = world.state.create_one_off(&service, requested).unwrap().container;
    assert_eq!(container.environment["PLACE"], "shop_web.1");
    // The task of the run expands this once more.
    assert_eq!(container.environment["LITERAL"], r#"{{"{{"}}.Node.ID}}"#);
    assert_eq!((container.user.as_deref(), &container.command), (Some("app"), &None));
    assert_eq!(Vec::from_iter(container.volume_names()), ["shop_data"]);
    assert_eq!(container.mounts.len(), 2);
    assert_eq!(container.networks["shop_default"], NetworkUse::default());
    assert!(container.ports.is_empty() && container.labels.is_empty(), "{container:?}");
    assert_eq!(container.healthcheck.unwrap().test, HealthTest::Disabled);

    let task = world.running("shop/web").remove(0);
    let command = request_one_off(&world, "once", TaskTemplate::default());
    world.request(command).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("run/once")[0].node, task.node);
    assert_eq!(world.running("shop/web")[0].id, task.id);
}

#[test]
fn a_service_starts_where_its_one_off_has_written() {
    let mut world = World::at_newest_level(3);
    let web = |replicas| {
        modify(replicated("web:1", replicas), |spec| {
            spec.template.container.mounts.push(bind_mount("/srv/web"));
        })
    };
    world.apply("shop", vec![("web", web(0))]).unwrap();
    let mut requested = TaskTemplate::default();
    requested.container.mounts.push(bind_mount("/srv/backup"));
    let command = request_one_off(&world, "once", requested);
    world.request(command).unwrap();
    world.run_until_idle();
    let node = world.running("run/once")[0].node;
    let directories = world.state.directories_of_stack("shop").cloned();
    let expected =
        DirectoryKey { service: ServiceName::new("shop", "web"), slot: 1, source: "/srv/web".into() };
    assert_eq!(Vec::from_iter(directories), [expected]);
    // Without the directory, the service would prefer one of the empty nodes.
    world.apply("shop", vec![("web", web(1))]).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/web")[0].node, node);
}
