//! Tests of the creation of a container's spec, from the assignment of a task and the configuration of its
//! image.

use super::*;
use std::collections::BTreeMap;
use wharf_image::Healthcheck;
use wharf_model::{
    DesiredState, Dns, HealthCheck, HealthTest, Isolation, KernelSettings, Mount, MountKind, Reservation,
    Resources, Ulimit,
    ids::{Millis, TaskId},
};

fn task(spec: ContainerSpec) -> TaskAssignment {
    TaskAssignment {
        namespace_owners: BTreeMap::new(),
        skips_pre_start: false,
        is_cluster_silent: false,
        would_escape_isolation: false,
        own_addresses: BTreeMap::new(),
        devices: Vec::new(),
        blocks_metadata: false,
        is_awaited: false,
        holds_clients: false,
        route_ports: Vec::new(),
        follows_compose: false,
        awaits_release: false,
        release_timeout: std::time::Duration::ZERO,
        drain: std::time::Duration::ZERO,
        survives_unhealthy_start: false,
        restart: None,
        runs_once: false,
        keeps_files: false,
        has_adopted_files: false,
        ends_by_restart: false,
        begins_by_restart: false,
        stop_timeout: None,
        predecessors: Vec::new(),
        moving: None,
        origin: None,
        allowed_sources: wharf_model::AllowedSources::default(),
        id: TaskId(35),
        name: "shop/web.3".into(),
        stack: "shop".into(),
        service: "shop/web".into(),
        service_id: "2".into(),
        slot: 3,
        desired: DesiredState::Running,
        container: Ok(spec),
        image_name: None,
        resources: Resources::default(),
        volume_options: BTreeMap::new(),
        volume_limits: BTreeMap::new(),
        standby_volumes: Vec::new(),
        existing_volumes: Vec::new(),
        accepted_data: None,
        image_volumes: None,
        plugin_volumes: BTreeMap::new(),
        placed_directories: Vec::new(),
        depends_on: Vec::new(),
        awaited_services: Vec::new(),
        reboot_plan: None,
    }
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn image() -> ImageConfig {
    ImageConfig { entrypoint: words("/entry -v"), cmd: words("serve all"), ..ImageConfig::default() }
}

fn context(rootfs: &Path) -> NodeContext<'_> {
    NodeContext {
        rootfs,
        netns: Some(Path::new("/run/netns/z")),
        files: Path::new("/run/files"),
        mounts: Vec::new(),
        cgroup_parent: "/wharf/c.1",
        node: "node-1",
        users: None,
    }
}

fn convert(spec: &ContainerSpec) -> Result<runtime::ContainerSpec, SpecError> {
    create_container_spec(&task(spec.clone()), spec, &image(), context(Path::new("/r")))
}

#[test]
fn commands_are_merged_as_in_docker() {
    let merged = |entrypoint: Option<&str>, command: Option<&str>| {
        let spec = ContainerSpec {
            entrypoint: entrypoint.map(words),
            command: command.map(words),
            ..ContainerSpec::default()
        };
        choose_command(&spec, &image()).map(|args| args.join(" "))
    };
    assert_eq!(merged(None, None).unwrap(), "/entry -v serve all");
    assert_eq!(merged(None, Some("check")).unwrap(), "/entry -v check");
    assert_eq!(merged(Some("/bin/sh"), None).unwrap(), "/bin/sh");
    assert_eq!(merged(Some("/bin/sh"), Some("-c ls")).unwrap(), "/bin/sh -c ls");
    assert_eq!(merged(Some(""), Some("ls")).unwrap(), "ls");
    assert!(merged(Some(""), None).unwrap_err().to_string().contains("set command or entrypoint"));
}

#[test]
fn variables_of_the_task_replace_wharfs_and_those_replace_the_images() {
    let mut image = image();
    image.env = words("PATH=/image MODE=image WHARF_STACK=forged");
    let spec = ContainerSpec {
        environment: BTreeMap::from([("MODE".to_owned(), "task".to_owned())]),
        ..ContainerSpec::default()
    };
    let env = build_environment(&task(spec.clone()), &spec, &image, "node-1");
    assert!(env.contains(&"PATH=/image".to_owned()));
    assert!(env.contains(&"MODE=task".to_owned()) && !env.contains(&"MODE=image".to_owned()));
    assert!(env.contains(&"WHARF_STACK=shop".to_owned()));
    assert!(env.contains(&"WHARF_TASK_NAME=shop/web.3".to_owned()));
}

#[test]
fn host_names_are_derived_from_task_names() {
    assert_eq!(choose_hostname(None, "shop/web.3"), "web-3");
    assert_eq!(choose_hostname(None, "shop/My_App.1"), "my-app-1");
    assert_eq!(choose_hostname(Some("db"), "shop/web.3"), "db");
    assert_eq!(choose_hostname(None, "shop/___"), "task");
    assert!(choose_hostname(None, &"x".repeat(200)).len() <= 63);
}

#[test]
fn a_container_has_the_settings_of_its_task() {
    let mut limited = task(ContainerSpec {
        working_dir: Some("srv".into()),
        user: Some("web".into()),
        ulimits: BTreeMap::from([("NOFILE".to_owned(), Ulimit { soft: 10, hard: -1 })]),
        labels: BTreeMap::from([("run.oci.keep_original_groups".to_owned(), "1".to_owned())]),
        annotations: BTreeMap::from([("requested".to_owned(), "yes".to_owned())]),
        ..ContainerSpec::default()
    });
    limited.resources = Resources {
        limits: Reservation { nano_cpus: 500_000_000, memory: 64 << 20 },
        pids_limit: 10,
        reservations: Reservation { nano_cpus: 250_000_000, memory: 0 },
    };
    let spec = limited.container.clone().unwrap();
    let mut image = image();
    image.labels.insert("run.oci.seccomp_bpf_data".to_owned(), "AAAA".to_owned());
    let created = create_container_spec(&limited, &spec, &image, context(Path::new("/rootfs"))).unwrap();
    // Ids are written in base 36, so `z` is 35.
    assert_eq!(created.id, "z");
    assert_eq!(created.cwd, Path::new("/srv"));
    assert_eq!(created.user, runtime::User::Name("web".into()));
    assert_eq!(created.network, runtime::Network::Path("/run/netns/z".into()));
    assert_eq!(created.hostname.as_deref(), Some("web-3"));
    assert_eq!(created.resources.nano_cpus, Some(500_000_000));
    // 1024 is the kernel's default, and a quarter of a processor adds a quarter of it.
    assert_eq!(created.resources.cpu_shares, Some(1280), "more than a container without reservation");
    assert_eq!((created.resources.memory, created.resources.memory_reservation), (Some(64 << 20), None));
    assert_eq!(created.resources.pids, Some(10));
    assert_eq!(created.ulimits, [runtime::Ulimit { name: "nofile".into(), soft: 10, hard: u64::MAX }]);
    assert_eq!(created.annotations["wharf.service"], "shop/web");
    let others = created.annotations.keys().filter(|name| !name.starts_with("wharf."));
    assert_eq!(others.collect::<Vec<_>>(), ["requested"], "labels are no annotations");
    assert_eq!(created.cgroup_path(), "/wharf/c.1/z");
}

#[test]
fn containers_in_the_nodes_network_have_its_host_name() {
    let spec = ContainerSpec { network_mode: NetworkMode::Host, ..ContainerSpec::default() };
    let created = convert(&spec).unwrap();
    assert_eq!((created.network, created.hostname), (runtime::Network::Host, None));
}

#[test]
fn isolation_and_limits_are_applied() {
    let spec = ContainerSpec {
        isolation: Isolation { privileged: true, host_uts: true, ..Isolation::default() },
        kernel_settings: KernelSettings {
            cpu_shares: 7,
            memory_swap: Some(-1),
            shm_size: 1 << 20,
            ..KernelSettings::default()
        },
        group_add: vec!["audio".into()],
        mac_address: Some("02:42:ac:11:00:02".into()),
        ..ContainerSpec::default()
    };
    let created = convert(&spec).unwrap();
    assert!(created.privileged && created.host_uts && !created.no_new_privileges);
    assert_eq!((created.hostname, created.shm_size), (None, Some(1 << 20)));
    assert_eq!((created.resources.cpu_shares, created.resources.memory_swap), (Some(7), Some(-1)));
    assert_eq!(created.group_add, ["audio"]);
    assert_eq!(parse_mac_address(&spec), Ok(Some([2, 0x42, 0xac, 0x11, 0, 2])));
    let mut plain = ContainerSpec::default();
    assert!(!convert(&plain).unwrap().no_new_privileges, "set-user-id programs work, as in Docker");
    plain.isolation.no_new_privileges = Some(true);
    assert!(convert(&plain).unwrap().no_new_privileges);
    let spec = ContainerSpec { network_mode: NetworkMode::Host, ..spec };
    assert!(parse_mac_address(&spec).unwrap_err().to_string().contains("mac_address"));
}

#[test]
fn invalid_limits_are_rejected() {
    let spec = ContainerSpec {
        ulimits: BTreeMap::from([("nofile".to_owned(), Ulimit { soft: -5, hard: 1 })]),
        ..ContainerSpec::default()
    };
    let error = convert(&spec).unwrap_err();
    assert!(error.to_string().contains("-5"), "{error}");
}

#[test]
fn the_stop_signal_is_the_tasks_the_images_or_the_default() {
    let mut image = image();
    let mut spec = ContainerSpec::default();
    assert_eq!(find_stop_signal(&spec, &image), Ok(libc::SIGTERM));
    image.stop_signal = "SIGQUIT".into();
    assert_eq!(find_stop_signal(&spec, &image), Ok(libc::SIGQUIT));
    spec.stop_signal = Some("int".into());
    assert_eq!(find_stop_signal(&spec, &image), Ok(libc::SIGINT));
    spec.stop_signal = Some("SIGNOPE".into());
    assert!(find_stop_signal(&spec, &image).unwrap_err().to_string().contains("stop_signal"));
}

#[test]
fn the_images_health_check_is_used_unless_the_task_replaces_it() {
    let mut image = image();
    let mut spec = ContainerSpec::default();
    assert_eq!(find_health_check(&spec, &image), None);
    image.healthcheck =
        Some(Healthcheck { test: words("CMD /check"), interval: 2_000_000_000, ..Healthcheck::default() });
    let check = find_health_check(&spec, &image).unwrap();
    assert_eq!(check.test, HealthTest::Exec(words("/check")));
    assert_eq!(
        (check.interval, check.timeout, check.retries, check.start_period),
        (Millis(2000), Millis(30_000), 3, Millis(0))
    );
    let own = HealthCheck {
        test: HealthTest::Image,
        interval: Millis(500),
        timeout: Millis(0),
        retries: 7,
        ..check.clone()
    };
    spec.healthcheck = Some(own);
    let merged = find_health_check(&spec, &image).unwrap();
    assert_eq!((merged.test, merged.interval), (HealthTest::Exec(words("/check")), Millis(500)));
    assert_eq!((merged.timeout, merged.retries), (Millis(30_000), 7));
    assert_eq!(find_health_check(&spec, &ImageConfig::default()), None, "there is no check");
    spec.healthcheck = Some(HealthCheck { test: HealthTest::Disabled, ..check });
    assert_eq!(find_health_check(&spec, &image), None);
}

#[test]
fn a_named_image_volume_applies_only_to_a_declared_path_and_renumbers_nothing() {
    let mount = |path: &str| Mount {
        kind: MountKind::Volume { name: Some("named".to_owned()), nocopy: false, subpath: None },
        target: path.to_owned(),
        read_only: false,
    };
    let spec = ContainerSpec { mounts: vec![mount("/data"), mount("/gone")], ..ContainerSpec::default() };
    let plan = crate::tasks::task::ImageVolumePlan {
        follows_slot: true,
        is_kept: true,
        first_tasks: ["/data", "/gone"].map(|path| (path.to_owned(), TaskId(1))).into(),
        last_task_elsewhere: TaskId(0),
        superseded_paths: Vec::new(),
        is_spared: true,
    };
    let task = TaskAssignment { image_volumes: Some(plan), ..task(spec.clone()) };
    let image = ImageConfig { volumes: words("/data/ /logs"), ..image() };
    let requests = list_task_mounts(&task, &spec, &image, Path::new("/v")).unwrap();
    let describe = |request: &MountRequest| match &request.source {
        MountSource::Volume { directory, .. } => {
            format!("{} {}", request.target.display(), directory.display())
        }
        other => format!("{other:?}"),
    };
    let described: Vec<String> = requests.iter().map(describe).collect();
    assert_eq!(described, ["/data /v/named/_data", "/logs /v/.anonymous/z/1/_data"]);
}

#[test]
fn image_volumes_that_no_mount_covers_are_anonymous() {
    let mut image = image();
    image.volumes = vec!["/data/".into(), "/cache".into()];
    let volume = MountKind::Volume { name: Some("shop_data".into()), nocopy: false, subpath: None };
    let spec = ContainerSpec {
        mounts: vec![Mount { kind: volume, target: "/data".into(), read_only: false }],
        ..ContainerSpec::default()
    };
    let requests = list_mount_requests(TaskId(35), &spec, &image, Path::new("/v")).unwrap();
    let directories: Vec<_> = requests
        .iter()
        .map(|request| match &request.source {
            MountSource::Volume { directory, .. } => {
                (request.target.to_str().unwrap(), directory.to_str().unwrap())
            }
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(directories, [("/data", "/v/shop_data/_data"), ("/cache", "/v/.anonymous/z/0/_data")]);
}

#[test]
fn the_name_of_a_volume_cannot_leave_the_directory_of_volumes() {
    for name in ["shop_a/../../etc", "..", ".anonymous"] {
        let kind = MountKind::Volume { name: Some(name.into()), nocopy: false, subpath: None };
        let spec = ContainerSpec {
            mounts: vec![Mount { kind, target: "/data".into(), read_only: false }],
            ..ContainerSpec::default()
        };
        assert!(list_mount_requests(TaskId(1), &spec, &image(), Path::new("/v")).is_err(), "{name}");
    }
}

#[test]
fn unsafe_mount_targets_are_rejected() {
    for target in ["/a/../..", "a", "/"] {
        let kind = MountKind::Tmpfs { size: None, mode: None, options: Vec::new() };
        let spec = ContainerSpec {
            mounts: vec![Mount { kind, target: target.into(), read_only: false }],
            ..ContainerSpec::default()
        };
        assert!(list_mount_requests(TaskId(1), &spec, &image(), Path::new("/v")).is_err(), "{target}");
    }
}

#[test]
fn hosts_and_resolv_conf_fit_the_containers_network() {
    let extra = [("db".to_owned(), "10.0.0.9".to_owned()), ("node".to_owned(), "host-gateway".to_owned())];
    let text = create_hosts_file("10.89.0.5".parse().ok(), "10.89.0.1".parse().ok(), "web.3", None, &extra);
    assert!(text.contains("10.89.0.5\tweb.3 web\n"), "{text}");
    assert!(text.contains("10.0.0.9\tdb\n") && text.contains("10.89.0.1\tnode\n"), "{text}");
    assert!(create_hosts_file(None, None, "web", Some("lan"), &[]).ends_with("127.0.0.1\tweb.lan web\n"));
    let node = "search lan\nnameserver 127.0.0.53\nnameserver 9.9.9.9\nnameserver ::1\n";
    let none = Dns::default();
    // `true` stands for a container with a network namespace of its own, from which loopback addresses lead
    // nowhere.
    assert_eq!(adapt_resolv_conf(node, true, &none), "search lan\nnameserver 9.9.9.9\n");
    assert_eq!(adapt_resolv_conf(node, false, &none), node);
    let mut own = Dns { servers: words("1.1.1.1"), search: words("a b"), options: words("ndots:2") };
    assert_eq!(adapt_resolv_conf(node, true, &own), "nameserver 1.1.1.1\nsearch a b\noptions ndots:2\n");
    own.search = words(".");
    assert_eq!(adapt_resolv_conf(node, true, &own), "nameserver 1.1.1.1\noptions ndots:2\n");
}

#[test]
fn only_the_addresses_of_selected_hosts_are_replaced() {
    // Only IPv4 addresses are replaced.
    let hosts = "127.0.0.1\tlocalhost\n::1\tweb-1\n10.0.0.7\tweb-1.shop web-1\n# written by the container\n";
    let address = "10.0.0.9".parse().unwrap();
    let replaced = replace_host_address(hosts, address, |names| names.split(' ').any(|name| name == "web-1"));
    assert_eq!(replaced, hosts.replace("10.0.0.7", "10.0.0.9"));
    assert_eq!(replace_host_address(hosts, address, |names| names == "web-1"), hosts);
    let links = "127.0.0.1\tlocalhost\n10.64.1.9\tdb\n10.64.1.7\tdb.a db\n";
    assert_eq!(remove_hosts(links, &["db"]), "127.0.0.1\tlocalhost\n10.64.1.7\tdb.a db\n");
}

#[test]
fn containers_in_networks_use_the_nodes_dns_server() {
    let node = "search lan\nnameserver 9.9.9.9\noptions edns0\n";
    let server = "10.64.1.1".parse().unwrap();
    let options = "options ndots:0 timeout:1 attempts:5\n";
    let generate = |dns: &Dns| create_network_resolv_conf(node, server, dns);
    assert_eq!(generate(&Dns::default()), format!("search lan\nnameserver 10.64.1.1\n{options}"));
    let mut own = Dns { servers: words("1.1.1.1"), search: words("a b"), options: words("ndots:2 rotate") };
    let expected = "nameserver 10.64.1.1\nsearch a b\noptions timeout:1 attempts:5 ndots:2 rotate\n";
    assert_eq!(generate(&own), expected);
    own = Dns { servers: words("127.0.0.1"), ..Dns::default() };
    assert_eq!(generate(&own), format!("search lan\nnameserver 127.0.0.1\n{options}"));
}
