//! Standalone containers: they exist until they are removed, and their nodes start and stop them. For the
//! cluster, each one is a service of the stack `run` with a single task.

use crate::{
    access::parse_rights,
    data_records::{VOLUME, create_service, write},
    world::{
        World,
        spec::{host_port, job, modify, replicated, volume_mount},
    },
};
use std::{net::Ipv4Addr, sync::Arc};
use wharf_leader::{
    data_effects::{
        DeclaredVolumes, apply_command, check_started_databases, find_second_server, list_container_effects,
        predict_data_effects,
    },
    scheduler::choose_container_node,
};
use wharf_model::{
    Availability, ContainerPhase, ContainerState, DataFinding, EndpointMode, Exit, Lifecycle, NetworkDriver,
    NetworkSpec, NetworkUse, Port, PortMode, Protocol, PublishedPort, Run, ServiceSpec, SharedNamespaces,
    StackSpec, Switch, TaskState, VolumeSpec,
    ids::{NodeId, ServiceId},
};
use wharf_replicated::{
    access::{ImageRead, check_image_read},
    command::{Command, TaskReport},
    databases::ACCEPT_LOSS_LABEL,
    state::{Outcome, Rejection, Reply},
};

/// Returns the spec of a standalone container: a job with one task, marked by `run` and `lifecycle`.
fn create_container(change: impl FnOnce(&mut ServiceSpec)) -> ServiceSpec {
    let spec = modify(job("web:1", 1, 1), |spec| {
        spec.run = Some(Run::default());
        spec.template.container.lifecycle = Some(Lifecycle::default());
    });
    modify(spec, change)
}

fn request(world: &mut World, name: &str, spec: ServiceSpec, node: Option<NodeId>) -> Outcome {
    world.request(Command::Run { name: name.to_owned(), spec: spec.into(), node })
}

/// Creates a container on a node, and waits until it is prepared.
fn create(world: &mut World, name: &str, spec: ServiceSpec, node: NodeId) -> ServiceId {
    let Ok(Reply::Service(id)) = request(world, name, spec, Some(node)) else {
        panic!("the container was not created")
    };
    world.run_until_idle();
    id
}

/// Returns a report of a container's node. `exit_code` is the exit code of the last start, if it has ended.
fn report(world: &World, id: ServiceId, phase: ContainerPhase, exit_code: Option<i32>) -> TaskReport {
    let task = world.state.tasks_of(id).next().unwrap();
    let template = world.state.template_of(task).unwrap();
    let ports = template.container.published_ports().filter(|(.., mode)| *mode == PortMode::Host);
    let published =
        ports.map(|(published, ..)| PublishedPort { published, target: 80, ..Default::default() });
    TaskReport {
        task: task.id,
        node: task.node.unwrap(),
        state: TaskState::Running,
        at: world.now,
        message: "".into(),
        exit: exit_code.map(|code| Exit { code, oom_killed: false, signal: None }),
        pid: None,
        ports: if phase == ContainerPhase::Running { published.collect() } else { Vec::new() },
        addresses: Vec::new(),
        paused: false,
        container: Some(Arc::new(ContainerState { phase, ..ContainerState::default() })),
        node_trouble: false,
        unhealthy: false,
        hindrances: wharf_model::Hindrances::default(),
        data: std::collections::BTreeMap::new(),
        never_started: false,
        exposed_port: None,
        image_volumes: None,
    }
}

/// Lets a container start or end.
fn set_phase(world: &mut World, id: ServiceId, phase: ContainerPhase, exit_code: Option<i32>) {
    let reports = vec![report(world, id, phase, exit_code)];
    world.propose(Command::ReportTasks { reports }).unwrap();
}

fn get_visible_state(world: &World, id: ServiceId) -> TaskState {
    world.state.tasks_of(id).next().unwrap().status.visible_state()
}

#[test]
fn a_container_can_be_started_several_times() {
    let mut world = World::at_newest_level(2);
    let node = world.node(1);
    let id = create(&mut world, "web", create_container(|_| {}), node);
    assert_eq!(world.tasks("run/web")[0].node, Some(node));
    assert_eq!(get_visible_state(&world, id), TaskState::Ready);
    for code in [0, 3] {
        set_phase(&mut world, id, ContainerPhase::Running, None);
        assert_eq!(get_visible_state(&world, id), TaskState::Running);
        assert_eq!(world.tasks("run/web")[0].status.exit, None);
        set_phase(&mut world, id, ContainerPhase::Exited, Some(code));
        let expected = if code == 0 { TaskState::Complete } else { TaskState::Failed };
        assert_eq!(get_visible_state(&world, id), expected);
        world.run_until_idle();
    }
    let tasks = world.tasks("run/web");
    assert!(tasks.len() == 1 && tasks[0].is_wanted(), "{tasks:?}");
    // Checks that a snapshot contains the complete state.
    world.recreate_replica();
}

#[test]
fn the_last_report_of_a_command_counts() {
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    let id = create(&mut world, "web", create_container(|_| {}), node);
    set_phase(&mut world, id, ContainerPhase::Running, None);
    let exited = report(&world, id, ContainerPhase::Exited, Some(1));
    let running = report(&world, id, ContainerPhase::Running, None);
    world.propose(Command::ReportTasks { reports: vec![exited, running] }).unwrap();
    assert_eq!(get_visible_state(&world, id), TaskState::Running);
}

#[test]
fn a_container_is_only_created_on_a_node_that_can_run_it() {
    let mut world = World::at_newest_level(2);
    let first = world.node(0);
    let second = world.node(1);
    // A standalone container never changes its node, so the command that creates it must name the node.
    let missing = request(&mut world, "web", create_container(|_| {}), None).unwrap_err();
    assert!(matches!(missing, Rejection::NotFound(_)), "{missing:?}");
    world.propose(Command::SetAvailability { node: first, availability: Availability::Cordoned }).unwrap();
    let rejected = request(&mut world, "web", create_container(|_| {}), Some(first)).unwrap_err();
    assert!(
        matches!(&rejected, Rejection::Precondition(reason) if reason.contains("cordoned")),
        "{rejected:?}"
    );
    assert!(world.state.service_named(&"run/web".parse().unwrap()).is_none());
    create(&mut world, "web", create_container(|_| {}), second);
    let taken = request(&mut world, "web", create_container(|_| {}), Some(second)).unwrap_err();
    assert!(matches!(taken.plain(), Rejection::Conflict(_)), "{taken:?}");
}

#[test]
fn a_container_stays_on_a_drained_or_lost_node() {
    let mut world = World::at_newest_level(2);
    let node = world.node(0);
    let id = create(&mut world, "web", create_container(|_| {}), node);
    set_phase(&mut world, id, ContainerPhase::Running, None);
    world.propose(Command::SetAvailability { node, availability: Availability::Drained }).unwrap();
    world.run_until_idle();
    assert_eq!(get_visible_state(&world, id), TaskState::Running);
    world.lose_node(node);
    // Tasks of services are given up after a day, but not containers.
    let three_days = 3 * 24 * 60 * 60 * 1000;
    world.run_for(three_days);
    world.return_node(node);
    world.run_until_idle();
    let task = world.tasks("run/web").remove(0);
    assert!(task.is_wanted() && task.node == Some(node), "{task:?}");

    world.lose_node(node);
    world.propose(Command::RemoveNode { node, force: true }).unwrap();
    world.run_until_idle();
    assert_eq!(world.tasks("run/web")[0].status.state, TaskState::Orphaned);
}

#[test]
fn ports_are_occupied_only_while_a_container_runs() {
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    let with_port = || create_container(|spec| spec.template.container.ports = vec![host_port(8080)]);
    let first = create(&mut world, "first", with_port(), node);
    let second = create(&mut world, "second", with_port(), node);
    set_phase(&mut world, first, ContainerPhase::Running, None);
    world.recreate_replica();
    let web = modify(replicated("web:1", 1), |spec| spec.template.container.ports = vec![host_port(8080)]);
    world.apply("shop", vec![("web", web)]).unwrap();
    world.run_until_idle();
    assert!(world.unplaced_reason("shop/web").contains("port 8080/tcp is taken"));
    set_phase(&mut world, first, ContainerPhase::Exited, Some(0));
    world.run_until_idle();
    assert_eq!(world.running("shop/web").len(), 1);
    assert_eq!(get_visible_state(&world, second), TaskState::Ready);
}

#[test]
fn two_running_containers_cannot_publish_the_same_port_on_every_node() {
    let mut world = World::at_newest_level(2);
    let ingress = |published| Port { target: 80, published, mode: PortMode::Ingress, ..Port::default() };
    let with_port =
        |published| create_container(move |spec| spec.template.container.ports = vec![ingress(published)]);
    let node = world.node(0);
    let other_node = world.node(1);
    let first = create(&mut world, "first", with_port(Some(80)), node);
    let second = create(&mut world, "second", with_port(Some(80)), other_node);
    let owner = |world: &World| world.state.publishing_service(80, Protocol::Tcp);
    let may_start = |world: &World, id| world.state.check_ports(world.state.service(id).unwrap()).is_ok();
    assert!(owner(&world).is_none() && may_start(&world, first) && may_start(&world, second));
    set_phase(&mut world, second, ContainerPhase::Running, None);
    assert_eq!(owner(&world), Some(second));
    assert!(!may_start(&world, first) && may_start(&world, second));
    world.recreate_replica();
    set_phase(&mut world, second, ContainerPhase::Exited, Some(0));
    assert!(owner(&world).is_none() && may_start(&world, first));

    // Ports without a number get different ones.
    let numbers = ["third", "fourth"].map(|name| {
        let id = create(&mut world, name, with_port(None), node);
        world.state.service(id).unwrap().spec.template.container.ports[0].published.unwrap()
    });
    assert_ne!(numbers[0], numbers[1]);
}

#[test]
fn a_container_with_rm_is_removed_with_its_anonymous_volumes() {
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    let anonymous = VolumeSpec {
        labels: [("com.docker.volume.anonymous".to_owned(), String::new())].into(),
        ..VolumeSpec::default()
    };
    for (name, spec) in [("a1", anonymous), ("data", VolumeSpec::default())] {
        world.request(Command::CreateVolume { name: name.to_owned(), spec, node: Some(node) }).unwrap();
    }
    let spec = create_container(|spec| {
        spec.run = Some(Run { remove: true, ..Run::default() });
        spec.template.container.mounts = vec![volume_mount("a1"), volume_mount("data")];
    });
    let id = create(&mut world, "once", spec, node);
    set_phase(&mut world, id, ContainerPhase::Running, None);
    world.run_until_idle();
    assert!(world.state.service(id).is_some());
    set_phase(&mut world, id, ContainerPhase::Exited, Some(0));
    world.run_until_idle();
    assert!(world.state.service(id).is_none(), "the container is removed after its exit");
    world.delete_volumes(node);
    assert!(world.state.volume("a1").is_none() && world.state.volume("data").is_some());
}

#[test]
fn a_container_is_renamed_with_its_names_in_networks() {
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    let network = NetworkSpec { driver: NetworkDriver::Bridge, ..NetworkSpec::default() };
    for name in ["back", "front"] {
        world.request(Command::CreateNetwork { name: name.to_owned(), spec: network.clone() }).unwrap();
    }
    let aliases = || vec!["new_web".to_owned(), "web".to_owned()];
    let spec = create_container(|spec| {
        let settings = NetworkUse { aliases: aliases(), ..NetworkUse::default() };
        spec.template.container.networks = [("back".to_owned(), settings)].into();
    });
    let id = create(&mut world, "new_web", spec, node);
    let task = world.tasks("run/new_web")[0].id;
    let connect = |address| Command::ConnectTask {
        task,
        network: "front".to_owned(),
        aliases: aliases(),
        address: Some(address),
    };
    let subnet = world.state.network("front").unwrap().subnet;
    // Containers cannot have the last address of a subnet.
    assert!(matches!(world.request(connect(subnet.last_address())), Err(Rejection::Invalid(_))));
    let address = Ipv4Addr::from_bits(subnet.network_address().to_bits() + 9);
    world.request(connect(address)).unwrap();
    assert_eq!(world.tasks("run/new_web")[0].fixed_addresses.get("front"), Some(&address));
    create(&mut world, "other", create_container(|_| {}), node);

    let rename = |world: &mut World, name: &str| {
        world.request(Command::RenameContainer { service: id, name: name.to_owned() })
    };
    assert!(matches!(rename(&mut world, "other"), Err(Rejection::Conflict(_))));
    assert!(matches!(rename(&mut world, "new_web"), Err(Rejection::Invalid(_))));
    rename(&mut world, "db").unwrap();
    assert!(world.state.service_named(&"run/new_web".parse().unwrap()).is_none());
    let service = world.service("run/db");
    assert_eq!(service.id, id);
    let expected = ["db".to_owned(), "web".to_owned()];
    let task = world.tasks("run/db").remove(0);
    let template = world.state.template_of(&task).unwrap();
    assert_eq!(template.container.networks["back"].aliases, expected);
    assert_eq!(task.connections.get("front"), Some(&Some(expected.to_vec())));
    world.recreate_replica();
    // The old name is free.
    create(&mut world, "new_web", create_container(|_| {}), node);

    // In networks, the container of a node's user has a name without the node.
    rename(&mut world, "sql@node-1").unwrap();
    assert_eq!(world.tasks("run/sql@node-1")[0].connections["front"].as_ref().unwrap()[0], "sql");
    rename(&mut world, "db@node-1").unwrap();
    assert_eq!(world.tasks("run/db@node-1")[0].connections["front"].as_ref().unwrap()[0], "db");
}

#[test]
fn a_container_can_use_the_namespaces_of_another_one_on_its_node() {
    let mut world = World::at_newest_level(2);
    let node = world.node(0);
    let other_node = world.node(1);
    create(&mut world, "db", create_container(|_| {}), node);
    let db = world.tasks("run/db")[0].id;
    let sidecar = || {
        let shared_namespaces =
            SharedNamespaces { network: Some("db".to_owned()), ..SharedNamespaces::default() };
        create_container(move |spec| spec.template.container.shared_namespaces = shared_namespaces)
    };
    let rejected = request(&mut world, "sidecar", sidecar(), Some(other_node)).unwrap_err();
    assert!(
        matches!(&rejected, Rejection::Precondition(reason) if reason.contains("run/db.1")),
        "{rejected:?}"
    );
    create(&mut world, "sidecar", sidecar(), node);
    let allocation = world.tasks("run/sidecar")[0].allocation.clone().unwrap();
    assert_eq!(allocation.namespace_owners, [("db".to_owned(), db)].into());
}

#[test]
fn containers_of_a_project_share_a_node_if_possible() {
    let mut world = World::at_newest_level(3);
    let project = |name: &str| {
        let labels = [("project".to_owned(), name.to_owned())].into();
        create_container(move |spec| spec.labels = labels)
    };
    // Label of the containers whose node is preferred.
    let near = Some(("project", "shop"));
    let last = world.node(2);
    create(&mut world, "web", project("shop"), last);
    let choose = |world: &World, near| choose_container_node(&world.state, "db", &project("shop"), near);
    assert_eq!(choose(&world, near).unwrap(), last);
    assert_ne!(choose(&world, Some(("project", "other"))).unwrap(), last, "containers are spread");
    world.propose(Command::SetAvailability { node: last, availability: Availability::Cordoned }).unwrap();
    assert_ne!(choose(&world, near).unwrap(), last);
    for node in [world.node(0), world.node(1)] {
        world.lose_node(node);
    }
    let reason = choose(&world, near).unwrap_err().to_string();
    assert!(reason.contains("not ready") && reason.contains("cordoned"), "{reason}");
}

#[test]
fn a_container_has_its_fixed_address_in_a_network_across_nodes() {
    let mut world = World::at_newest_level(2);
    let node = world.node(0);
    let other_node = world.node(1);
    let subnet = Some("172.28.0.0/24".parse().unwrap());
    let spec = NetworkSpec { attachable: true, subnet, ..NetworkSpec::default() };
    world.request(Command::CreateNetwork { name: "back".to_owned(), spec }).unwrap();
    let with_address = |address: Option<&str>| {
        let address = address.map(|address| address.parse().unwrap());
        let settings = NetworkUse { address, ..NetworkUse::default() };
        create_container(move |spec| {
            spec.endpoint_mode = EndpointMode::Dnsrr;
            spec.template.container.networks = [("back".to_owned(), settings)].into();
        })
    };
    // The first node in the network gets the subnet 172.28.0.16/28.
    create(&mut world, "first", with_address(None), node);
    let routed = |world: &World, id| {
        let network = world.state.network("back").unwrap();
        world.state.find_routed_address(id, network).map(|(node, address)| (node, address.to_string()))
    };
    let db = create(&mut world, "db", with_address(Some("172.28.0.5")), other_node);
    assert_eq!(routed(&world, db), Some((other_node, "172.28.0.5".to_owned())));
    // Compose creates the successor of a container before it stops the container. Only one of them can run.
    let successor = create(&mut world, "successor", with_address(Some("172.28.0.5")), node);
    let may_start =
        |world: &World, id| world.state.check_fixed_addresses(world.state.service(id).unwrap()).is_ok();
    assert!(may_start(&world, db) && may_start(&world, successor));
    set_phase(&mut world, db, ContainerPhase::Running, None);
    assert!(may_start(&world, db) && !may_start(&world, successor));
    assert_eq!(routed(&world, db), Some((other_node, "172.28.0.5".to_owned())));
    assert_eq!(routed(&world, successor), None);
    set_phase(&mut world, db, ContainerPhase::Exited, Some(0));
    assert!(may_start(&world, successor));
    set_phase(&mut world, successor, ContainerPhase::Running, None);
    assert_eq!(routed(&world, successor), Some((node, "172.28.0.5".to_owned())));
    world
        .propose(Command::RemoveService { service: "run/successor".parse().unwrap(), volumes: false })
        .unwrap();
    world.run_until_idle();
    // The address of a service is not available for containers.
    let shared = with_address(Some("172.28.0.5"));
    let service = modify(shared, |spec| {
        spec.endpoint_mode = EndpointMode::Vip;
        spec.template.container.lifecycle = None;
    });
    let taken = request(&mut world, "copy", service, None);
    assert!(matches!(&taken, Err(Rejection::Invalid(reason)) if reason.contains("run/db")), "{taken:?}");

    // An address in a node's subnet is only available there, and needs no route of its own.
    let in_subnet = || with_address(Some("172.28.0.20"));
    let rejected = request(&mut world, "web", in_subnet(), Some(other_node)).unwrap_err();
    assert!(
        matches!(&rejected, Rejection::Precondition(reason) if reason.contains("172.28.0.20")),
        "{rejected:?}"
    );
    let web = create(&mut world, "web", in_subnet(), node);
    assert_eq!(routed(&world, web), None);

    // The address can change while the container exists.
    let task = world.tasks("run/db")[0].id;
    let network = || "back".to_owned();
    world.request(Command::DisconnectTask { task, network: network() }).unwrap();
    assert_eq!(routed(&world, db), None);
    let address = Some("172.28.0.200".parse().unwrap());
    world.request(Command::ConnectTask { task, network: network(), aliases: Vec::new(), address }).unwrap();
    assert_eq!(routed(&world, db), Some((other_node, "172.28.0.200".to_owned())));
    world.recreate_replica();
}

#[test]
fn a_network_can_be_removed_while_its_containers_are_stopped() {
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    let network = NetworkSpec { driver: NetworkDriver::Bridge, ..NetworkSpec::default() };
    let create_network = Command::CreateNetwork { name: "back".to_owned(), spec: network };
    let remove_network = || Command::RemoveNetwork { name: "back".to_owned() };
    world.request(create_network.clone()).unwrap();
    let spec = create_container(|spec| {
        spec.template.container.networks = [("back".to_owned(), NetworkUse::default())].into();
    });
    let id = create(&mut world, "web", spec, node);
    set_phase(&mut world, id, ContainerPhase::Running, None);
    let in_use = world.request(remove_network()).unwrap_err();
    assert!(matches!(&in_use, Rejection::Precondition(reason) if reason.contains("run/web")), "{in_use:?}");
    set_phase(&mut world, id, ContainerPhase::Exited, Some(0));
    world.request(remove_network()).unwrap();

    // A new network with the same name does not replace it.
    world.request(create_network).unwrap();
    let task = world.tasks("run/web").remove(0);
    assert!(!world.state.is_network_available(&task, "back"));
    let disconnect = || Command::DisconnectTask { task: task.id, network: "back".to_owned() };
    world.request(disconnect()).unwrap();
    assert!(matches!(world.request(disconnect()), Err(Rejection::NotFound(_))));
    world.recreate_replica();
}

/// Returns a container with the data of a database, as Docker's API creates it: the spec has only the id of
/// its image.
fn create_database(image: &str, command: &str) -> ServiceSpec {
    create_container(|spec| {
        let container = &mut spec.template.container;
        container.mounts = create_service(image, VOLUME).template.container.mounts;
        container.entrypoint = Some(vec!["docker-entrypoint.sh".to_owned()]);
        container.command = Some(command.split(' ').map(str::to_owned).collect());
        container.lifecycle = Some(Lifecycle { image_name: image.to_owned(), ..Lifecycle::default() });
    })
}

fn list_harms(world: &World, spec: &ServiceSpec) -> Vec<&'static str> {
    let effects = list_container_effects(&world.state, "new", spec, Some(world.node(0)));
    effects.iter().map(|effect| effect.kind.to_keyword()).collect()
}

#[test]
fn only_a_server_is_kept_from_the_data_of_a_running_database() {
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("db", create_service("postgres:17.2", VOLUME))]).unwrap();
    world.run_for(60_000);
    write(&mut world, "shop/db");
    for command in ["postgres", "-c fsync=off", "/usr/bin/postgres -D /data"] {
        assert_eq!(list_harms(&world, &create_database("postgres:17.2", command)), ["another-writer"]);
    }
    let client = modify(create_database("postgres:17.2", "-h db"), |spec| {
        spec.template.container.entrypoint = Some(vec!["psql".to_owned()]);
    });
    let accepted = modify(create_database("postgres:17.2", "postgres"), |spec| {
        spec.template.container.labels.insert(ACCEPT_LOSS_LABEL.to_owned(), "true".to_owned());
    });
    for spec in
        [create_database("postgres:16", "pg_dumpall"), create_database("busybox", "-x"), client, accepted]
    {
        assert!(list_harms(&world, &spec).is_empty(), "{spec:?}");
    }
}

#[test]
fn a_shell_counts_as_the_server_that_its_script_starts() {
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("db", create_service("postgres:17.2", VOLUME))]).unwrap();
    world.run_for(60_000);
    for (script, is_server) in [
        ("exec postgres", true),
        ("chown postgres /data&&exec gosu postgres postgres -D /data", true),
        ("# it's late\nsleep 1; A=/b su-exec postgres /usr/bin/postgres", true),
        ("docker-entrypoint.sh postgres", true),
        ("exec docker-entrypoint.sh -c fsync=off", true),
        ("su postgres -c 'cd /; postgres'", true),
        ("bash", false),
        ("gosu postgres pg_dump -h $(hostname) \\\n postgres | gzip", false),
        ("docker-entrypoint.sh psql -U postgres -c 'select 1; postgres'", false),
    ] {
        let words = ["sh", "-ec", script].map(str::to_owned);
        // The entrypoint may have any part of the words.
        for split in 0..=words.len() {
            let spec = modify(create_database("postgres:17.2", "sh"), |spec| {
                spec.template.container.entrypoint = Some(words[..split].to_vec());
                spec.template.container.command = Some(words[split..].to_vec());
            });
            assert_eq!(!list_harms(&world, &spec).is_empty(), is_server, "{script}, split at {split}");
        }
    }
    assert!(list_harms(&world, &create_database("postgres:17.2", "bash -l")).is_empty());
}

#[test]
fn a_stopped_database_on_a_shared_volume_counts_for_other_nodes() {
    let mut world = World::at_newest_level(2);
    let options = [("type", "nfs"), ("o", "addr=192.0.2.1"), ("device", ":/data")];
    let options = options.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let spec = VolumeSpec { options, ..VolumeSpec::default() };
    world.request(Command::CreateVolume { name: VOLUME.to_owned(), spec, node: None }).unwrap();
    let (own, other, spec) = (world.node(0), world.node(1), create_database("postgres:17.2", "postgres"));
    let id = create(&mut world, "db", spec.clone(), own);
    set_phase(&mut world, id, ContainerPhase::Exited, Some(0));
    for (node, count) in [(Some(own), 0), (Some(other), 1), (None, 1)] {
        assert_eq!(list_container_effects(&world.state, "new", &spec, node).len(), count, "{node:?}");
    }
}

#[test]
fn a_database_in_a_container_gets_no_twin_and_no_earlier_image() {
    let mut world = World::at_newest_level(1);
    let of_compose = |image: &str, number: &str| {
        let labels =
            [("project", "shop"), ("service", "db"), ("container-number", number), ("oneoff", "False")];
        let labels = labels.map(|(key, value)| (format!("com.docker.compose.{key}"), value.to_owned()));
        modify(create_database(image, "postgres"), |spec| {
            spec.template.container.labels = labels.into();
        })
    };
    let node = world.node(0);
    let id = create(&mut world, "db", of_compose("postgres:17.2", "1"), node);
    let data = [("/data".to_owned(), DataFinding::Written)].into();
    let reports = vec![TaskReport { data, ..report(&world, id, ContainerPhase::Running, None) }];
    world.propose(Command::ReportTasks { reports }).unwrap();

    assert_eq!(list_harms(&world, &of_compose("postgres:17.2", "2")), ["another-writer"]);
    assert!(list_harms(&world, &of_compose("postgres:17.4", "1")).is_empty(), "Compose recreates it");
    assert_eq!(list_harms(&world, &of_compose("postgres:17.1", "1")), ["another-image"]);
    assert_eq!(list_harms(&world, &of_compose("postgres:18.0", "1")), ["major-version"]);
    let services = [("db".to_owned(), create_service("postgres:17.2", VOLUME))].into();
    let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
    let command = Command::ApplyStack { spec, expected_version: None };
    let needs_consent = |world: &World| {
        let effects = predict_data_effects(&world.state, &command, "shop", &DeclaredVolumes::new()).unwrap();
        effects.iter().any(|effect| !effect.is_shown_by_file)
    };
    assert!(needs_consent(&world));

    set_phase(&mut world, id, ContainerPhase::Exited, Some(0));
    assert!(list_harms(&world, &of_compose("postgres:17.2", "2")).is_empty() && !needs_consent(&world));
}

#[test]
fn a_database_counts_from_its_command_on() {
    let run = |name: &str| {
        let mut spec = create_database("postgres:17.2", "postgres");
        spec.template.container.lifecycle = None;
        "postgres:17.2".clone_into(&mut spec.template.container.image);
        Command::Run { name: name.to_owned(), spec: spec.into(), node: None }
    };
    let services = [("db".to_owned(), create_service("postgres:17.2", VOLUME))].into();
    let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
    let apply = Command::ApplyStack { spec, expected_version: None };
    for (first, second) in [(&apply, &run("b")), (&run("a"), &apply), (&run("a"), &run("b"))] {
        let world = World::at_newest_level(2);
        assert_eq!(find_second_server(&world.state, second), None);
        // The leader has created no task yet.
        let after = apply_command(&world.state, first).unwrap();
        assert!(find_second_server(&after, second).is_some(), "{first:?}, then {second:?}");
    }
}

#[test]
fn a_stopped_database_does_not_start_beside_a_container_on_its_data() {
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("db", create_service("postgres:17.2", VOLUME))]).unwrap();
    world.run_for(60_000);
    let switch = |switch| Command::SwitchServices { stack: "shop".to_owned(), services: Vec::new(), switch };
    world.request(switch(Switch::Stop { timeout: None })).unwrap();
    world.run_for(60_000);
    let (node, spec) = (world.node(0), create_database("postgres:17.2", "postgres"));
    assert!(list_harms(&world, &spec).is_empty());
    let id = create(&mut world, "repair", spec, node);

    set_phase(&mut world, id, ContainerPhase::Running, None);
    let refusal = check_started_databases(&world.state, &switch(Switch::Start)).unwrap_err();
    assert!(refusal.0.contains("stop that container first"), "{refusal:?}");
    set_phase(&mut world, id, ContainerPhase::Exited, Some(0));
    check_started_databases(&world.state, &switch(Switch::Start)).unwrap();
}

#[test]
fn the_image_of_a_container_is_closed_to_viewers() {
    let mut world = World::at_newest_level(1);
    let (host, cache) = ("r.test".to_owned(), Some(true));
    world
        .propose(Command::SetRegistry { host, mirrors: None, plain_http: None, default: None, cache })
        .unwrap();
    let allows =
        |world: &World, roles, read| check_image_read(&world.state, &parse_rights(roles), read).is_ok();
    for (name, image, read) in [
        ("pushed", "r.test/wiki:1", ImageRead::Repository("wiki")),
        ("built", "tool:1", ImageRead::Store("tool:1")),
    ] {
        assert!(allows(&world, "view:blog", read), "{image}");
        let spec = create_container(|spec| {
            let lifecycle = Lifecycle { image_name: image.to_owned(), ..Lifecycle::default() };
            spec.template.container.lifecycle = Some(lifecycle);
        });
        let node = world.node(0);
        create(&mut world, name, spec, node);
        assert!(!allows(&world, "view:blog", read) && allows(&world, "deploy:blog", read), "{image}");
    }
}
