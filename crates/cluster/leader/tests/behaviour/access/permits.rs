//! Each known way to root on a node needs a permit.

use super::{apply, bind, create_service, create_stack, create_volume, permit, refuse, run};
use crate::world::{
    World,
    spec::{host_port, volume_mount},
};
use std::sync::Arc;
use wharf_model::{
    BackupPolicy, CgroupNamespace, ContainerSpec, CsiDriver, CsiRole, DeviceNode, Hook, IpcMode, Mount,
    MountKind, NetworkDriver, NetworkMode, NetworkSpec, Seccomp, StackSpec, Ulimit, VolumeSpec,
};
use wharf_replicated::{access::Privilege, command::Command};

#[test]
fn each_way_to_root_on_a_node_needs_its_own_permit() {
    type Change = fn(&mut ContainerSpec);
    let cases: [(&str, Change); 35] = [
        ("privileged", |c| c.isolation.privileged = true),
        ("privileged", |c| c.hooks.pre_stop.push(Hook { privileged: true, ..Hook::default() })),
        ("privileged", |c| c.hooks.pre_start.push(Hook { privileged: true, ..Hook::default() })),
        ("host-network", |c| c.network_mode = NetworkMode::Host),
        ("host-namespaces", |c| c.isolation.host_pid = true),
        ("host-namespaces", |c| c.isolation.ipc = IpcMode::Host),
        ("host-namespaces", |c| c.isolation.host_uts = true),
        ("host-namespaces", |c| c.isolation.host_users = true),
        ("host-namespaces", |c| c.isolation.cgroup = CgroupNamespace::Host),
        ("unconfined", |c| c.isolation.seccomp = Seccomp::Unconfined),
        ("unconfined", |c| c.isolation.seccomp = Seccomp::Profile("{}".to_owned())),
        ("unconfined", |c| c.isolation.apparmor = Some("unconfined".to_owned())),
        ("unconfined", |c| c.isolation.has_unmasked_paths = true),
        ("capability:SYS_ADMIN", |c| c.cap_add.push("cap_sys_admin".to_owned())),
        ("capability:ALL", |c| c.cap_add.push("all".to_owned())),
        ("sysctl:kernel.shmmax", |c| drop(c.sysctls.insert("kernel.shmmax".to_owned(), "1".to_owned()))),
        ("bind:/", |c| c.mounts.push(bind("/", false))),
        ("bind-ro:/run", |c| c.mounts.push(bind("/run", true))),
        ("bind-ro:/run/wharf", |c| c.mounts.push(bind("/run/wharf", true))),
        ("bind-ro:/run/wharf/docker.sock", |c| c.mounts.push(bind("/run/wharf/docker.sock", true))),
        ("bind:/var/run/docker.sock", |c| c.mounts.push(bind("/var/run/docker.sock", false))),
        ("tmpfs-option:dev", |c| {
            c.mounts.push(Mount {
                kind: MountKind::Tmpfs { size: None, mode: None, options: vec!["exec,dev".to_owned()] },
                ..bind("", false)
            });
        }),
        ("device:/dev/sda", |c| {
            c.devices.nodes.push(DeviceNode {
                source: "/dev/sda".to_owned(),
                target: "/d".to_owned(),
                permissions: "r".to_owned(),
            });
        }),
        ("volume-subpath", |c| {
            c.mounts.push(Mount {
                kind: MountKind::Volume {
                    name: Some("shop_data".to_owned()),
                    nocopy: false,
                    subpath: Some("a".to_owned()),
                },
                ..bind("", false)
            });
        }),
        ("device-rules", |c| c.devices.rules.push("b 8:* rmw".to_owned())),
        ("priority", |c| c.kernel_settings.oom_score_adj = -1000),
        ("priority", |c| c.kernel_settings.cpu_rt_runtime = 950_000),
        ("priority", |c| _ = c.ulimits.insert("RTPRIO".to_owned(), Ulimit { soft: 99, hard: 99 })),
        ("runtime:runc", |c| c.runtime = Some("runc".to_owned())),
        ("annotations", |c| {
            drop(c.annotations.insert("org.systemd.property.ExecStopPost".to_owned(), "x".to_owned()));
        }),
        ("log-driver:syslog", |c| c.logging.driver = Some("syslog".to_owned())),
        ("log-driver:default", |c| {
            drop(c.logging.options.insert("syslog-address".to_owned(), "unix:///run/x".to_owned()));
        }),
        ("port:22", |c| c.ports.push(host_port(22))),
        ("port:7400", |c| c.ports.push(host_port(7400))),
        ("csi-driver:disks", |c| {
            c.csi_driver = Some(CsiDriver { name: "disks".to_owned(), role: CsiRole::All });
        }),
    ];
    for (needed, change) in cases {
        let mut world = World::at_newest_level(1);
        let service = create_service(change);
        let others: Vec<&str> =
            cases.iter().map(|(other, _)| *other).filter(|other| *other != needed).collect();
        permit(&mut world, "shop", &others);
        permit(&mut world, "shop2", &["all"]);
        let single = Command::ApplyService {
            service: "shop/web".parse().unwrap(),
            spec: service.clone().into(),
            expected_version: 0,
        };
        let commands =
            [apply(create_stack("shop", service.clone())), single, run(&world, "one", "shop", service)];
        for command in &commands {
            assert!(
                refuse(&world, command).ends_with(&format!("wharf permit add shop {needed}")),
                "{needed}: {}",
                refuse(&world, command)
            );
        }
        permit(&mut world, "sh*", &[needed]);
        assert_eq!(commands.map(|command| refuse(&world, &command)), ["", "", ""]);
    }
}

#[test]
fn ordinary_settings_need_no_permit() {
    let service = create_service(|container| {
        container.cap_add = vec!["NET_BIND_SERVICE".to_owned(), "CAP_CHOWN".to_owned()];
        container.sysctls.insert("net.core.somaxconn".to_owned(), "1024".to_owned());
        container.ports = [1024, 8080, 8443].map(host_port).into();
        container.mounts =
            ["shop_data", "cache", "shop_db-{{.Task.Slot}}", "{{.Service.Name}}-{{.Task.Slot}}"]
                .map(volume_mount)
                .into();
        container.logging.options.insert("tag".to_owned(), "web".to_owned());
    });
    let mut stack = create_stack("shop", service);
    stack.volumes.insert("shop_data".to_owned(), create_volume(&[("size", "1g")]));
    stack.networks.insert(
        "shop_default".to_owned(),
        NetworkSpec { subnet: "10.70.0.0/16".parse().ok(), ..NetworkSpec::default() },
    );
    assert_eq!(refuse(&World::at_newest_level(1), &apply(stack)), "");
}

#[test]
fn a_permit_for_a_path_does_not_include_what_links_in_it_lead_to() {
    let mut world = World::at_newest_level(1);
    permit(&mut world, "shop", &["bind:/srv/shop/", "bind-ro:/etc/localtime"]);
    let is_allowed = |mount: Mount| {
        refuse(&world, &apply(create_stack("shop", create_service(|c| c.mounts.push(mount))))).is_empty()
    };
    assert!(
        is_allowed(bind("/srv/shop", false))
            && is_allowed(bind("/srv/shop", true))
            && is_allowed(bind("/etc/localtime", true))
    );
    for path in
        ["/srv/shop/link", "/srv/shop2", "/srv/shop/..", "/srv/shop/link/..", "/srv", "/etc/localtime"]
    {
        assert!(!is_allowed(bind(path, false)), "{path}");
    }
    let disguised =
        create_service(|c| c.mounts.push(bind("/{{.Service.Labels.path}}/../run/wharf/cluster.sock", false)));
    assert!(refuse(&world, &apply(create_stack("shop", disguised))).contains("needs 'bind:"));
    assert!(Privilege::check_entry("bind:/srv/shop/*").unwrap_err().0.contains("links"));
    let refusal = refuse(
        &world,
        &apply(create_stack("shop", create_service(|c| c.mounts.push(bind("/x'; rm -r /", false))))),
    );
    assert!(refusal.ends_with(r"shop 'bind:/x'\''; rm -r /'"), "admins copy this command: {refusal}");
}

#[test]
fn volumes_and_networks_that_reach_the_node_need_permits() {
    let mut world = World::at_newest_level(1);
    permit(&mut world, "shop", &["volume-type:nfs"]);
    let backup = BackupPolicy { repository: "/etc".to_owned(), ..BackupPolicy::default() };
    for (needed, spec) in [
        ("bind:/", create_volume(&[("type", "none"), ("o", "bind"), ("device", "/")])),
        ("bind:/", create_volume(&[("type", "nfs"), ("o", "ro,rbind"), ("device", "/")])),
        ("volume-type:ext4", create_volume(&[("type", "ext4"), ("device", "/dev/sda1")])),
        ("volume-driver:rclone", VolumeSpec { driver: "rclone".to_owned(), ..VolumeSpec::default() }),
        ("backup:/etc", VolumeSpec { backup: Some(Arc::new(backup)), ..VolumeSpec::default() }),
    ] {
        let stack = StackSpec {
            name: "shop".to_owned(),
            volumes: [("shop_data".to_owned(), spec.clone())].into(),
            ..StackSpec::default()
        };
        // A volume that is created directly gets its options even if it claims to be external.
        let spec = VolumeSpec {
            labels: [("wharf.stack".to_owned(), "shop".to_owned())].into(),
            external: true,
            ..spec
        };
        for command in [apply(stack), Command::CreateVolume { name: "data".to_owned(), spec, node: None }] {
            assert!(refuse(&world, &command).ends_with(needed), "{needed}: {}", refuse(&world, &command));
        }
    }
    for (needed, spec) in [
        (
            "subnet:192.168.0.0/16",
            NetworkSpec { subnet: "192.168.0.0/16".parse().ok(), ..NetworkSpec::default() },
        ),
        ("cni:shop_lan", NetworkSpec { driver: NetworkDriver::Cni, ..NetworkSpec::default() }),
    ] {
        let stack = StackSpec {
            name: "shop".to_owned(),
            networks: [("shop_lan".to_owned(), spec)].into(),
            ..StackSpec::default()
        };
        assert!(refuse(&world, &apply(stack)).ends_with(needed), "{needed}");
    }
}

#[test]
fn one_refusal_names_all_permits_that_a_stack_lacks() {
    let mut world = World::at_newest_level(1);
    permit(&mut world, "shop", &["port:22"]);
    let mut web = create_service(|container| {
        container.mounts = vec![bind("/etc/hostname", true), volume_mount("shop_data")];
        container.ports.push(host_port(22));
    });
    web.labels.insert("wharf.route".to_owned(), "shop.test:80".to_owned());
    // The API adds this mark to the specs of users.
    web.labels.insert(wharf_routes::labels::LIMITED_LABEL.to_owned(), "true".to_owned());
    web.template.placement.priority = 5;
    let mut stack = create_stack("shop", web);
    stack.services.insert("db".to_owned(), create_service(|container| container.isolation.privileged = true));
    let backup = BackupPolicy { repository: "/backups".to_owned(), ..BackupPolicy::default() };
    let volume = VolumeSpec { backup: Some(Arc::new(backup)), ..create_volume(&[("type", "nfs")]) };
    stack.volumes.insert("shop_data".to_owned(), volume);
    let command = apply(stack);

    let refusal = refuse(&world, &command);
    let mut named = Vec::from_iter(refusal.rsplit("wharf permit add shop ").next().unwrap().split(' '));
    named.sort_unstable();
    let expected =
        "backup:/backups bind-ro:/etc/hostname high-priority:5 host:shop.test privileged volume-type:nfs";
    assert_eq!(named.join(" "), expected, "{refusal}");
    permit(&mut world, "sh*", &named);
    assert_eq!(refuse(&world, &command), "");
}
