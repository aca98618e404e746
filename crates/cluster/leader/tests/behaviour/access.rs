//! Decisions about what users may do. Each known way to the data of another stack has a case.

mod authority;
mod authors;
mod connections;
mod passwords;
mod permits;
mod quotas;
mod random;

use crate::world::{
    World,
    spec::{modify, replicated, volume_mount},
};
use wharf_model::{
    AccessKind, AccessValue, Account, AccountKind, ContainerSpec, FileKind, FileSpec, Group, Lifecycle, Mode,
    Mount, MountKind, NetworkSpec, NetworkUse, NewAuthority, Permit, Run, ServiceSpec, StackSpec, Submounts,
    VolumeSpec, docker_socket::CLUSTER_SOCKET,
};
use wharf_replicated::{
    access::{
        Action, Privilege, Rights, SocketUpdate, assign_socket_account, check_entry, find_socket_rights,
        share_declared_networks,
    },
    command::Command,
    handlers::check_command,
    state::Rejection,
};

pub fn parse_rights(roles: &str) -> Rights {
    roles.split_whitespace().map(|role| role.parse().unwrap()).collect()
}

fn store(world: &mut World, name: &str, value: AccessValue) {
    let expected_version = world.state.access_record(value.kind(), name).map_or(0, |record| record.version);
    world
        .request(Command::StoreAccess { name: name.to_owned(), value: Box::new(value), expected_version })
        .unwrap();
}

pub fn permit(world: &mut World, stacks: &str, allowed: &[&str]) {
    allowed.iter().for_each(|entry| Privilege::check_entry(entry).unwrap());
    let allowed = allowed.iter().map(ToString::to_string).collect();
    store(world, stacks, AccessValue::Permit(Permit { stacks: stacks.parse().unwrap(), allowed }));
}

pub fn add_user(world: &mut World, name: &str, roles: &str, groups: &[&str]) {
    let grants = parse_rights(roles).grants().to_vec();
    let groups = groups.iter().map(ToString::to_string).collect();
    let account = Account {
        id: name.into(),
        kind: AccountKind::User,
        grants,
        groups,
        expires: None,
        secret: None,
        provider: String::new(),
        addresses: Vec::new(),
    };
    store(world, name, AccessValue::Account(account));
}

fn create_service(change: impl FnOnce(&mut ContainerSpec)) -> ServiceSpec {
    modify(replicated("web:1", 1), |spec| change(&mut spec.template.container))
}

fn create_stack(name: &str, service: ServiceSpec) -> StackSpec {
    StackSpec {
        name: name.to_owned(),
        services: [("web".to_owned(), service)].into(),
        ..StackSpec::default()
    }
}

fn apply(spec: StackSpec) -> Command {
    Command::ApplyStack { spec, expected_version: None }
}

fn run(world: &World, name: &str, stack: &str, service: ServiceSpec) -> Command {
    let mut spec = ServiceSpec {
        mode: Mode::ReplicatedJob { completions: 1, concurrent: 1 },
        run: Some(Run::default()),
        ..service
    };
    spec.template.container.labels.insert("com.docker.compose.project".to_owned(), stack.to_owned());
    spec.template.container.lifecycle = Some(Lifecycle::default());
    Command::Run { name: name.to_owned(), spec: spec.into(), node: Some(world.node(0)) }
}

/// Returns the refusal for a user who may deploy `shop`, or an empty text.
pub fn refuse(world: &World, command: &Command) -> String {
    check_command(&world.state, &parse_rights("deploy:shop"), command)
        .err()
        .map(|refusal| refusal.0)
        .unwrap_or_default()
}

fn bind(source: &str, read_only: bool) -> Mount {
    let kind = MountKind::Bind {
        source: source.to_owned(),
        create_host_path: false,
        propagation: None,
        submounts: Submounts::Included,
    };
    Mount { kind, target: "/mnt".to_owned(), read_only }
}

fn create_volume(options: &[(&str, &str)]) -> VolumeSpec {
    VolumeSpec {
        options: options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        ..VolumeSpec::default()
    }
}

#[test]
fn a_pattern_matches_whole_names_unless_it_ends_with_a_star() {
    let rights = parse_rights("deploy:web operate:team-a-* view:r*");
    assert!(rights.allows(Action::Deploy, "web") && !rights.allows(Action::Read, "web2"));
    assert!(
        rights.allows(Action::Exec, "team-a-x")
            && !rights.allows(Action::Deploy, "team-a-x")
            && !rights.allows(Action::Read, "team-a")
    );
    assert!(
        rights.allows(Action::Read, "red") && !rights.allows(Action::Read, "run"),
        "the stack run has the containers of admins"
    );
    assert!(rights.includes(&parse_rights("view:team-a-b* operate:web")));
    for wider in ["view:team-*", "view:web*", "deploy:team-a-x", "view:*", "admin"] {
        assert!(!rights.includes(&parse_rights(wider)), "{wider}");
    }
    assert!(!parse_rights("deploy:*").allows(Action::Manage, "web"));
    for invalid in ["", "deploy", "deploy:", "admin:shop", "root:shop", "view:a*b", "view:a b", "view:**"] {
        assert!(invalid.parse::<wharf_model::Grant>().is_err(), "{invalid}");
    }
}

#[test]
fn objects_of_other_stacks_cannot_be_used_taken_or_reserved() {
    let mut world = World::at_newest_level(1);
    let mut bank = create_stack("bank", create_service(|c| c.mounts.push(volume_mount("ledger"))));
    bank.volumes.insert("bank_data".to_owned(), VolumeSpec::default());
    bank.networks.insert("proxy".to_owned(), NetworkSpec::default());
    bank.configs.insert(
        "bank_key".to_owned(),
        FileSpec { version: "1".to_owned(), data: Some(vec![1].into()), ..FileSpec::default() },
    );
    world.request(apply(bank)).unwrap();
    world.request(apply(StackSpec { name: "shop_eu".to_owned(), ..StackSpec::default() })).unwrap();
    world.request(run(&world, "vault", "bank", replicated("web:1", 1))).unwrap();
    let shop = || StackSpec { name: "shop".to_owned(), ..StackSpec::default() };
    let mount =
        |name: &str| apply(create_stack("shop", create_service(|c| c.mounts.push(volume_mount(name)))));
    let join = || {
        apply(create_stack(
            "shop",
            create_service(|c| drop(c.networks.insert("proxy".to_owned(), NetworkUse::default()))),
        ))
    };
    let own_labels = [("wharf.stack".to_owned(), "shop".to_owned())];
    let commands = [
        mount("bank_data"),
        mount("ledger"),
        mount("future_data"),
        mount("shop_eu_data"),
        mount("{{.Service.Labels.victim}}"),
        mount(r#"shop_a{{index .Service.Labels "/../bank_data/_data/x"}}"#),
        join(),
        apply(StackSpec { volumes: [("bank_data".to_owned(), VolumeSpec::default())].into(), ..shop() }),
        apply(StackSpec {
            configs: [("bank_key".to_owned(), FileSpec { external: true, ..FileSpec::default() })].into(),
            ..shop()
        }),
        run(&world, "one", "bank", replicated("web:1", 1)),
        run(&world, "one", "shop", create_service(|c| c.shared_namespaces.pid = Some("vault".to_owned()))),
        run(
            &world,
            "one",
            "shop",
            create_service(|c| c.shared_namespaces.network = Some("later".to_owned())),
        ),
        Command::LabelFile { kind: FileKind::Config, name: "bank_key".to_owned(), labels: own_labels.into() },
        Command::RemoveVolume { name: "bank_data".to_owned(), force: true },
        // This command creates a missing volume.
        Command::UseVolume { name: "bank_later".to_owned(), node: world.node(0) },
        Command::RemoveService { service: "run/vault".parse().unwrap(), volumes: true },
        Command::ScaleServices {
            replicas: ["shop/web", "bank/web"].map(|name| (name.parse().unwrap(), 0)).into(),
        },
    ];
    for (index, command) in commands.iter().enumerate() {
        assert_ne!(refuse(&world, command), "", "{index}");
    }
    let volumes = [("bank_eu_data".to_owned(), VolumeSpec::default())].into();
    let longer = apply(StackSpec { name: "bank_eu".to_owned(), volumes, ..shop() });
    assert_eq!(check_command(&world.state, &parse_rights("deploy:bank_eu"), &longer), Ok(()));
    permit(&mut world, "shop", &["all"]);
    assert!(refuse(&world, &join()).ends_with("network:proxy"));
    permit(&mut world, "shop", &["network:proxy"]);
    assert_eq!(refuse(&world, &join()), "");
    assert_ne!(refuse(&world, &Command::RemoveNetwork { name: "proxy".to_owned() }), "");
}

#[test]
fn a_privileged_service_of_an_admin_gives_nothing_to_the_users_of_its_stack() {
    let mut world = World::at_newest_level(1);
    let privileged = create_service(|c| c.isolation.privileged = true);
    let beside = create_service(|c| c.shared_namespaces.pid = Some("plain".to_owned()));
    let beside = modify(beside, |spec| spec.template.container.isolation.privileged = true);
    world
        .apply(
            "shop",
            vec![("web", privileged.clone()), ("plain", replicated("web:1", 1)), ("beside", beside)],
        )
        .unwrap();
    let rights = parse_rights("deploy:shop");
    for name in ["shop/web", "shop/plain"] {
        let service = world.service(name);
        assert!(
            check_entry(&world.state, &rights, service, &service.spec.template.container).is_err(),
            "{name}"
        );
    }
    let change = |spec: ServiceSpec| Command::ApplyService {
        service: "shop/web".parse().unwrap(),
        spec: spec.into(),
        expected_version: 1,
    };
    assert_eq!(
        refuse(
            &world,
            &change(modify(privileged.clone(), |spec| spec.mode = Mode::Replicated { replicas: 3 }))
        ),
        ""
    );
    assert_ne!(
        refuse(&world, &change(modify(privileged, |spec| spec.template.container.image = "mine".to_owned()))),
        ""
    );
    assert_ne!(
        refuse(
            &world,
            &apply(create_stack("shop", create_service(|c| c.exec_in = Some("beside".to_owned()))))
        ),
        ""
    );
    world.apply("shop", vec![("web", replicated("web:2", 1))]).unwrap();
    let undo = Command::UndoRollout { service: "shop/web".parse().unwrap(), to: None };
    assert!(refuse(&world, &undo).ends_with("privileged"));
    // The release is unfinished, so the planned undo also restores the two other services.
    assert!(refuse(&world, &world.prepare(undo).unwrap()).contains("privileged"));
}

#[test]
fn a_socket_has_the_rights_of_its_creator() {
    let mut world = World::at_newest_level(1);
    for (name, roles) in [("ann", "deploy:shop"), ("bob", "deploy:shop"), ("eve", "deploy:shop deploy:bank")]
    {
        add_user(&mut world, name, roles, &[]);
    }
    let plain = create_service(|c| c.mounts.push(bind(CLUSTER_SOCKET, true)));
    let write = |world: &World, user: Option<&str>, previous: Option<&ServiceSpec>, update| {
        let rights = user
            .map_or(Rights::ADMIN, |id| Rights::of_account(&world.state, world.state.account(id).unwrap().1));
        let mut spec = plain.clone();
        assign_socket_account(&world.state, (user, &rights), previous, &mut spec, update).unwrap();
        spec
    };
    let describe = |world: &World, spec: &ServiceSpec| {
        find_socket_rights(&world.state, &spec.template.container).unwrap().to_string()
    };
    let [of_admin, of_ann, of_eve] =
        [None, Some("ann"), Some("eve")].map(|user| write(&world, user, None, SocketUpdate::Whole));
    assert_eq!(
        (describe(&world, &of_admin), describe(&world, &of_ann)),
        ("admin".to_owned(), "deploy:shop".to_owned())
    );
    assert!(refuse(&world, &apply(create_stack("shop", of_admin.clone()))).contains("would have admin"));
    // Neither a colleague nor an admin replaces its tasks, or raises their rights.
    for user in [Some("bob"), Some("eve"), None] {
        assert_eq!(write(&world, user, Some(&of_ann), SocketUpdate::Whole), of_ann);
    }
    for stronger in [&of_admin, &of_eve] {
        assert_eq!(write(&world, Some("ann"), Some(stronger), SocketUpdate::Partial), of_ann);
    }
    let label = |account: Option<&str>, role: &str| {
        let mut spec =
            modify(plain.clone(), |spec| drop(spec.labels.insert("wharf.role".to_owned(), role.to_owned())));
        assign_socket_account(&world.state, (account, &Rights::ADMIN), None, &mut spec, SocketUpdate::Whole)
            .ok()?;
        // Running tasks keep their limit when the service loses its label.
        spec.labels.clear();
        Some(describe(&world, &spec))
    };
    assert_eq!(label(None, "view").as_deref(), Some("view:*"));
    assert_eq!(label(Some("ann"), "admin").as_deref(), Some("deploy:shop"));
    assert_eq!(label(None, "veiw"), None);
    world.request(Command::RemoveAccess { kind: AccessKind::Account, name: "ann".to_owned() }).unwrap();
    assert_eq!(describe(&world, &write(&world, None, Some(&of_ann), SocketUpdate::Partial)), "no role");
    assert_eq!(
        describe(&world, &write(&world, Some("bob"), Some(&of_ann), SocketUpdate::Whole)),
        "deploy:shop"
    );
}

#[test]
fn a_new_group_does_not_get_the_members_of_a_removed_one() {
    let mut world = World::at_newest_level(1);
    let group = |roles: &str| AccessValue::Group(Group { grants: parse_rights(roles).grants().to_vec() });
    let describe =
        |world: &World| Rights::of_account(&world.state, world.state.account("ann").unwrap().1).to_string();
    store(&mut world, "team", group("deploy:shop"));
    add_user(&mut world, "ann", "view:blog", &["team"]);
    world.recreate_replica();
    assert_eq!(describe(&world), "view:blog, deploy:shop");
    let expected_version = world.state.access_record(AccessKind::Group, "team").unwrap().version;
    world.request(Command::RemoveAccess { kind: AccessKind::Group, name: "team".to_owned() }).unwrap();
    store(&mut world, "team", group("deploy:bank"));
    assert_eq!(describe(&world), "view:blog");
    let late = Command::StoreAccess { name: "team".to_owned(), value: Box::new(group("")), expected_version };
    assert!(matches!(world.request(late), Err(Rejection::Conflict(_))));
}

#[test]
fn volumes_do_not_carry_rights_between_admins_and_users() {
    let mut world = World::at_newest_level(1);
    add_user(&mut world, "ann", "deploy:shop", &[]);
    let mut shop = create_stack("shop", create_service(|c| c.mounts.push(volume_mount("shop_host"))));
    shop.volumes.insert(
        "shop_host".to_owned(),
        create_volume(&[("type", "none"), ("o", "bind"), ("device", "/etc")]),
    );
    shop.volumes.insert("pgdata".to_owned(), VolumeSpec::default());
    world.request(apply(shop)).unwrap();
    let web = world.service("shop/web");
    assert!(refuse(&world, &run(&world, "one", "shop", (*web.spec).clone())).ends_with("bind:/etc"));
    let entry = check_entry(&world.state, &parse_rights("operate:shop"), web, &web.spec.template.container);
    assert!(entry.unwrap_err().0.ends_with("bind:/etc"));
    let declare = |external| {
        let volumes = [("pgdata".to_owned(), VolumeSpec { external, ..VolumeSpec::default() })].into();
        check_command(
            &world.state,
            &Rights::ADMIN,
            &apply(StackSpec { name: "bank".to_owned(), volumes, ..StackSpec::default() }),
        )
    };
    assert!(
        declare(false).unwrap_err().0.contains("the users of stack shop can read it")
            && declare(true).is_ok()
    );
}

#[test]
fn a_declared_network_is_not_shared_with_other_users() {
    let declare = |stack: &str| {
        let networks = [("proxy".to_owned(), NetworkSpec::default())].into();
        StackSpec { name: stack.to_owned(), networks, ..StackSpec::default() }
    };
    // The roles of another account, those of the requester, and whether the stacks share the network.
    for (other, requester, is_shared) in [
        ("view:shop", Rights::ADMIN, true),
        ("deploy:*", Rights::ADMIN, true),
        ("deploy:shop", Rights::ADMIN, false),
        ("view:shop", parse_rights("deploy:bank"), false),
    ] {
        let mut world = World::at_newest_level(1);
        add_user(&mut world, "ann", other, &[]);
        world.request(apply(declare("shop"))).unwrap();
        let mut bank = declare("bank");
        let shared = share_declared_networks(&world.state, &requester, &mut bank);
        assert_eq!((shared.len() == 1, bank.networks["proxy"].external), (is_shared, is_shared), "{other}");
        let result = world.request(apply(bank));
        assert_eq!(result.is_ok(), is_shared, "{other}: {result:?}");
    }
}

#[test]
fn a_network_that_becomes_external_stays_with_its_users() {
    let mut world = World::at_newest_level(1);
    add_user(&mut world, "ann", "deploy:shop", &[]);
    for external in [false, true, true] {
        let networks = [("lan".to_owned(), NetworkSpec { external, ..NetworkSpec::default() })].into();
        let command = apply(StackSpec { name: "shop".to_owned(), networks, ..StackSpec::default() });
        assert_eq!(refuse(&world, &command), "");
        world.request(command).unwrap();
    }
}

#[test]
fn a_rotation_does_not_wait_for_a_user_who_was_reset_since_its_start() {
    let mut world = World::at_newest_level(1);
    let (id, ca_cert, ca_key) = Default::default();
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: [].into() }).unwrap();
    add_user(&mut world, "ann", "view:shop", &[]);
    world.run_for(1000);
    let authority = NewAuthority {
        ca_cert: String::new(),
        ca_key: String::new(),
        hash: String::new(),
        replaced_hash: String::new(),
    };
    world.propose(Command::StartRotation { authority, tokens: [].into() }).unwrap();
    let is_awaited = |world: &World| {
        world.state.list_identities().iter().any(|known| known.name == "ann" && known.needs_new_authority)
    };
    add_user(&mut world, "ann", "view:blog", &[]);
    assert!(is_awaited(&world));
    let account = Account { id: "reset".into(), ..world.state.account("ann").unwrap().1.clone() };
    store(&mut world, "ann", AccessValue::Account(account));
    assert!(!is_awaited(&world));
}
