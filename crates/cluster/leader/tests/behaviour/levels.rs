//! Feature levels that specs, descriptions and reports need. A feature level is a version of commands and
//! stored data. A cluster uses only levels that all its controllers support.

use wharf_model::{
    BlockIo, ContainerSpec, DeviceRequest, Devices, Dns, HealthCheck, HealthTest, Isolation, KernelSettings,
    Mount, MountKind, NodeDescription, NodeDevice, PullPolicy, ServiceSpec, SharedNamespaces, StackSpec,
    TaskTemplate, Terminal, ids::Millis, level::Level,
};
use wharf_replicated::command::Command;

/// Returns the feature level of a command that applies a stack with this container.
fn find_required_level(container: ContainerSpec) -> Level {
    let template = TaskTemplate { container, ..TaskTemplate::default() };
    let service = ServiceSpec { template, ..ServiceSpec::default() };
    let spec = StackSpec { services: [("web".to_owned(), service)].into(), ..StackSpec::default() };
    Command::ApplyStack { spec, expected_version: None }.level()
}

fn create_container(change: impl FnOnce(&mut ContainerSpec)) -> ContainerSpec {
    let mut container = ContainerSpec::default();
    change(&mut container);
    container
}

fn create_tmpfs(options: &[&str]) -> Mount {
    let options = options.iter().map(|option| (*option).to_owned()).collect();
    let kind = MountKind::Tmpfs { size: None, mode: None, options };
    Mount { kind, target: "/t".to_owned(), read_only: false }
}

#[test]
fn specs_without_later_features_need_the_first_level() {
    assert_eq!(find_required_level(ContainerSpec::default()), Level::FIRST);
    assert_eq!(find_required_level(create_container(|c| c.image = "web:1".to_owned())), Level::FIRST);
    assert_eq!(find_required_level(create_container(|c| c.mounts = vec![create_tmpfs(&[])])), Level::FIRST);
    assert_eq!(StackSpec::default().level(), Level::FIRST);
}

#[test]
fn shared_namespaces_and_devices_need_the_fourth_level() {
    let volume = |name: &str| {
        let kind = MountKind::Volume { name: Some(name.to_owned()), nocopy: false, subpath: None };
        Mount { kind, target: "/t".to_owned(), read_only: false }
    };
    let shared_namespaces = SharedNamespaces { ipc: Some("db".to_owned()), ..SharedNamespaces::default() };
    let requests = vec![DeviceRequest::Named("x.org/y=0".to_owned())];
    for container in [
        // Templates in the names of volumes need this level. The fixed name below does not.
        create_container(|c| c.mounts = vec![volume("data-{{.Task.Slot}}")]),
        create_container(|c| c.shared_namespaces = shared_namespaces),
        create_container(|c| c.devices = Devices { requests, ..Devices::default() }),
    ] {
        assert_eq!(find_required_level(container.clone()), Level::FOURTH, "{container:?}");
    }
    assert_eq!(find_required_level(create_container(|c| c.mounts = vec![volume("data")])), Level::FIRST);
    let device = NodeDevice { name: "x.org/y=0".to_owned(), aliases: Vec::new(), tasks: 1 };
    let node = NodeDescription { devices: vec![device], ..NodeDescription::default() };
    assert_eq!((node.level(), node.lowered_to(Level::THIRD).level()), (Level::FOURTH, Level::FIRST));
}

#[test]
fn later_features_need_the_third_level() {
    let check = HealthCheck {
        test: HealthTest::Image,
        interval: Millis(0),
        timeout: Millis(0),
        retries: 0,
        start_period: Millis(0),
        start_interval: Millis(0),
    };
    let all = [
        create_container(|c| c.isolation = Isolation { privileged: true, ..Isolation::default() }),
        create_container(|c| c.devices = Devices { rules: vec!["c 1:3 r".to_owned()], ..Devices::default() }),
        create_container(|c| c.kernel_settings = KernelSettings { shm_size: 1, ..KernelSettings::default() }),
        create_container(|c| c.block_io = BlockIo { weight: Some(10), ..BlockIo::default() }),
        create_container(|c| c.dns = Dns { servers: vec!["9.9.9.9".to_owned()], ..Dns::default() }),
        create_container(|c| c.terminal = Terminal { tty: true, ..Terminal::default() }),
        create_container(|c| c.group_add = vec!["audio".to_owned()]),
        create_container(|c| c.annotations = [("a".to_owned(), "b".to_owned())].into()),
        create_container(|c| c.domainname = Some("lan".to_owned())),
        create_container(|c| c.mac_address = Some("02:42:ac:11:00:02".to_owned())),
        create_container(|c| c.pull_policy = PullPolicy::Always),
        create_container(|c| c.mounts = vec![create_tmpfs(&["uid=7"])]),
        create_container(|c| c.healthcheck = Some(check)),
    ];
    for container in all {
        assert_eq!(find_required_level(container.clone()), Level::THIRD, "{container:?}");
    }
}

/// Older controllers would ignore the setting, and so get another state than the leader.
#[test]
fn a_single_service_needs_the_level_of_its_spec() {
    let mut spec = crate::world::spec::replicated("web:1", 1);
    let find_level = |spec: &wharf_model::ServiceSpec| {
        let service = wharf_model::ServiceName::new("shop", "web");
        Command::ApplyService { service, spec: spec.clone().into(), expected_version: 0 }.level()
    };
    assert_eq!(find_level(&spec), Level::FOURTH);
    spec.update.chose_default_monitor = true;
    assert_eq!(find_level(&spec), Level::FIFTH);
}
