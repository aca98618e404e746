//! Each object that acts later knows who has asked for it, and a user learns nothing about other stacks.

use super::{
    add_user, apply,
    authors::{USER, deploy, request},
    create_service, create_stack, create_volume, parse_rights, permit, refuse,
};
use crate::world::{World, spec::volume_mount};
use std::sync::Arc;
use wharf_leader::image_updates::{Stage, assess};
use wharf_model::{
    Author, BackupPolicy, FileSpec, Hook, ImageCheckResult, ImageLabels, ImagePolicy, Mount, MountKind,
    Schedule, ServiceName, ServiceSpec, Source, StackSpec, Submounts, VolumeSpec, level::Level,
};
use wharf_replicated::{
    access::{
        ImageRead, ImageWrite, Privilege, check_authorship, check_image_read, check_image_write,
        check_source_images, describe_exposed_images, hide_foreign_names, tabulate_image_reads,
    },
    backup::check_scheduled_path,
    command::{Command, SourceChange},
    diff::{Disclosure, diff_specs},
};

fn create_web(image: &str) -> StackSpec {
    create_stack("shop", create_service(|container| image.clone_into(&mut container.image)))
}

/// Returns the authors of the spec and of the current template.
fn list_authors(world: &World) -> [Author; 2] {
    let service = world.service("shop/web");
    [service.spec.author.clone(), service.templates[&service.template_version].author.clone()]
}

fn create_user() -> Author {
    Author::User(parse_rights(USER).grants().to_vec())
}

#[test]
fn an_admin_is_a_stored_author_and_the_upgrade_changes_no_service() {
    let mut world = World::with_nodes(1);
    world.propose(Command::RaiseLevel { to: Level::EIGHTH }).unwrap();
    deploy(&mut world, "admin", create_web("web:1"));
    world.propose(Command::RaiseLevel { to: Level::NINTH }).unwrap();
    deploy(&mut world, "admin", create_web("web:1"));
    assert_eq!(world.service("shop/web").version, 1);
    assert_eq!(list_authors(&world), [Author::Unrecorded, Author::Unrecorded]);
    deploy(&mut world, "admin", create_web("web:2"));
    world.recreate_replica();
    assert_eq!(list_authors(&world), [Author::Admin, Author::Admin]);
}

#[test]
fn a_users_spec_without_an_author_is_refused() {
    let world = World::at_newest_level(1);
    for author in [Author::Unrecorded, Author::Admin, create_user()] {
        let mut stack = create_web("web:1");
        stack.services.get_mut("web").unwrap().author = author.clone();
        let checked = check_authorship(&world.state, &parse_rights(USER), &apply(stack));
        assert_eq!(checked.is_ok(), author == create_user());
    }
}

#[test]
fn a_users_undo_restores_no_authority_of_an_admin() {
    for (roles, expected) in [(USER, create_user()), ("admin", Author::Admin)] {
        let mut world = World::at_newest_level(1);
        deploy(&mut world, "admin", create_web("web:1"));
        deploy(&mut world, USER, create_web("web:2"));
        let undo = Command::UndoRollout { service: ServiceName::new("shop", "web"), to: None };
        assert_eq!(request(&mut world, roles, undo), "");
        world.run_for(60_000);
        assert_eq!(world.running_images("shop/web"), ["web:1"]);
        assert_eq!(list_authors(&world), [expected.clone(), expected], "{roles}");
    }
}

fn create_backed_up(cron: &str) -> StackSpec {
    let policy = BackupPolicy {
        repository: "/backups".to_owned(),
        secrets: [("password".to_owned(), "password".to_owned())].into(),
        schedule: Some(Schedule { cron: cron.to_owned(), ..Schedule::default() }),
        ..BackupPolicy::default()
    };
    let directory = create_volume(&[("type", "none"), ("o", "bind"), ("device", "/srv/db")]);
    StackSpec {
        volumes: [("shop_db".to_owned(), VolumeSpec { backup: Some(Arc::new(policy)), ..directory })].into(),
        secrets: [("password".to_owned(), FileSpec { external: true, ..FileSpec::default() })].into(),
        ..create_stack("shop", create_service(|container| container.mounts = vec![volume_mount("shop_db")]))
    }
}

#[test]
fn a_users_schedule_for_a_directory_of_a_node_ends_with_the_permit() {
    for (cron, goes_on) in [("@hourly", false), ("@daily", true)] {
        let mut world = crate::volume_backups::create_world();
        deploy(&mut world, "admin", create_backed_up("@daily"));
        permit(&mut world, "shop", &["bind:/srv/db", "backup:/backups", "secret:password"]);
        deploy(&mut world, USER, create_backed_up(cron));
        let may_run = |world: &World| {
            check_scheduled_path(&world.state, world.state.volume("shop_db").unwrap()).is_ok()
        };
        assert!(may_run(&world) && world.service("shop/web").spec.author.is_admin());
        permit(&mut world, "shop", &["backup:/backups"]);
        assert_eq!(may_run(&world), goes_on, "{cron}");

        // A policy from before the upgrade may be a user's, if users may use its repository.
        let mut volume = (**world.state.volume("shop_db").unwrap()).clone();
        volume.spec = create_backed_up(cron).volumes["shop_db"].clone();
        assert!(check_scheduled_path(&world.state, &volume).is_err());
    }
}

fn create_with_step(image: &str, privileged: bool) -> StackSpec {
    let step = Hook { image: Some(image.to_owned()), privileged, ..Hook::default() };
    create_stack("shop", create_service(|container| container.hooks.pre_start = vec![step]))
}

fn create_world_with_registry() -> World {
    let mut world = World::at_newest_level(1);
    let (host, cache) = ("r.test".to_owned(), Some(true));
    world
        .propose(Command::SetRegistry { host, mirrors: None, plain_http: None, default: None, cache })
        .unwrap();
    world
}

#[test]
fn the_images_of_a_stack_are_for_its_operators_and_for_stacks_that_may_run_them() {
    let mut world = create_world_with_registry();
    deploy(&mut world, "admin", create_stack("bank", create_service(|_| {})));
    let allows =
        |world: &World, roles, read| check_image_read(&world.state, &parse_rights(roles), read).is_ok();
    let of_bank = [
        ImageRead::Repository("bank/web"),
        ImageRead::Repository("bank-web"),
        ImageRead::Store("bank-web:1"),
        ImageRead::Store("r.test/bank/web:1"),
    ];
    for read in of_bank {
        assert!(allows(&world, "operate:bank", read), "{read:?}");
        assert!(!allows(&world, "view:*", read) && !allows(&world, USER, read), "{read:?}");
    }
    for read in [ImageRead::Repository("docker/images"), ImageRead::Store("sha256:3f")] {
        assert!(allows(&world, USER, read) && !allows(&world, "view:*", read), "{read:?}");
    }
    for open in ["base/python", "docker.io/library/nginx"] {
        assert!(allows(&world, "view:blog", ImageRead::Repository(open)), "{open}");
    }

    let refusal = refuse(&world, &apply(create_web("r.test/bank/web:1")));
    assert!(refusal.ends_with("wharf permit add shop pull:bank/web"), "{refusal}");
    deploy(&mut world, "admin", create_web("r.test/bank/web:1"));
    assert_eq!(refuse(&world, &apply(create_web("r.test/bank/web:2"))), "");
    permit(&mut world, "shop", &["pull:bank/*"]);
    let base = ImageRead::Repository("bank/base");
    assert!(allows(&world, USER, base) && !allows(&world, "view:shop", base));
}

#[test]
fn the_image_of_a_service_is_closed_whatever_its_name() {
    let mut world = create_world_with_registry();
    let allows = |world: &World, roles, name| {
        check_image_read(&world.state, &parse_rights(roles), ImageRead::Repository(name)).is_ok()
    };
    for (stack, image, is_built) in [
        ("bank", "r.test/wiki:1", true),
        ("news", "r.test/tools/postgres:17", false),
        ("mail", "r.test/docker.io/library/nginx:1", false),
    ] {
        let mut service = create_service(|_| {});
        image.clone_into(&mut service.template.container.image);
        service.rollback_hints.is_built = is_built;
        deploy(&mut world, "admin", create_stack(stack, service));
    }
    for roles in ["view:blog", "view:*", "operate:blog"] {
        assert!(!allows(&world, roles, "wiki") && !allows(&world, roles, "tools/postgres"), "{roles}");
        assert!(
            allows(&world, roles, "python") && allows(&world, roles, "docker.io/library/nginx"),
            "{roles}"
        );
    }
    assert!(allows(&world, "operate:bank", "wiki") && allows(&world, "operate:news", "tools/postgres"));
    assert!(!allows(&world, USER, "wiki") && allows(&world, USER, "tools/postgres"));
    assert_eq!(tabulate_image_reads(&world.state, &parse_rights(USER)).get("r.test/wiki"), Some(&false));
    permit(&mut world, "shop", &["pull:wiki"]);
    assert!(allows(&world, USER, "wiki"));
}

#[test]
fn a_user_closes_no_shared_image_by_calling_it_a_build() {
    let mut world = create_world_with_registry();
    let create_built = |image: &str| {
        let mut stack = create_web(image);
        stack.services.get_mut("web").unwrap().rollback_hints.is_built = true;
        stack
    };
    let is_open = |world: &World| {
        check_image_read(&world.state, &parse_rights("deploy:blog"), ImageRead::Repository("python")).is_ok()
    };
    let refusal = refuse(&world, &apply(create_built("r.test/python:3")));
    assert!(refusal.contains("wharf permit add shop push:python"), "{refusal}");

    // The earlier image of a service is not its build.
    deploy(&mut world, USER, create_web("r.test/python:3"));
    deploy(&mut world, USER, create_built("r.test/shop/web:1"));
    assert!(is_open(&world));

    permit(&mut world, "shop", &["push:python"]);
    deploy(&mut world, USER, create_built("r.test/python:3"));
    assert!(!is_open(&world));
}

#[test]
fn the_node_of_a_build_learns_which_images_its_user_may_read() {
    let mut world = create_world_with_registry();
    deploy(&mut world, "admin", create_stack("bank", create_service(|_| {})));
    deploy(&mut world, "admin", create_web("r.test/bank/web:1"));
    permit(&mut world, "shop", &["pull:bank/base*"]);
    permit(&mut world, "blog", &["pull:bank/other"]);
    let table = tabulate_image_reads(&world.state, &parse_rights(USER));
    for key in ["bank", "bank/*", "bank-*", "bank_*", "bank/other"] {
        assert_eq!(table.get(&format!("r.test/{key}")), Some(&false), "{key}");
    }
    for key in ["shop/*", "shop-*", "bank/web", "bank/base*"] {
        assert_eq!(table.get(&format!("r.test/{key}")), Some(&true), "{key}");
    }
}

#[test]
fn a_user_moves_no_tag_that_a_privileged_step_follows() {
    for (image, privileged, may_push) in [
        ("r.test/shop/migrate:1", true, false),
        ("r.test/shop/migrate:1@sha256:a", true, true),
        ("r.test/shop/migrate:1", false, true),
    ] {
        let mut world = create_world_with_registry();
        let mut stack = create_with_step(image, privileged);
        // This needs a permit too, but gives no root.
        stack.services.get_mut("web").unwrap().template.container.kernel_settings.oom_score_adj = -1;
        deploy(&mut world, "admin", stack);
        let check = |write| check_image_write(&world.state, &parse_rights(USER), write).is_ok();
        assert_eq!(check(ImageWrite::Repository("shop/migrate")), may_push, "{image} {privileged}");
        assert_eq!(check(ImageWrite::Push("r.test/shop/migrate:1")), may_push);
        assert!(check(ImageWrite::Repository("shop/web")));
    }
}

#[test]
fn a_user_moves_no_tag_that_another_stack_runs_on_a_directory_of_a_node() {
    let mut world = create_world_with_registry();
    let service = create_service(|container| {
        "r.test/shop/tool:1".clone_into(&mut container.image);
        container.mounts = vec![volume_mount("infra_etc")];
    });
    let mut stack = create_stack("infra", service);
    let directory = create_volume(&[("type", "none"), ("o", "bind"), ("device", "/etc")]);
    stack.volumes.insert("infra_etc".to_owned(), directory);
    deploy(&mut world, "admin", stack);
    let write = ImageWrite::Repository("shop/tool");
    assert!(check_image_write(&world.state, &parse_rights(USER), write).is_err());
}

/// Returns a service with a pinned image of the user's repository, which a step runs too.
fn create_pinned(privileged: bool) -> ServiceSpec {
    create_service(|container| {
        "r.test/shop/web:1@sha256:a".clone_into(&mut container.image);
        container.hooks.pre_start = vec![Hook { privileged, ..Hook::default() }];
    })
}

/// Returns why the user may not push that image, or an empty text.
fn refuse_push(world: &World) -> String {
    let checked = check_image_write(&world.state, &parse_rights(USER), ImageWrite::Repository("shop/web"));
    checked.err().map(|refusal| refusal.0).unwrap_or_default()
}

#[test]
fn a_user_moves_no_tag_that_automatic_updates_run_as_root() {
    let cases = [(true, false, false), (true, true, true), (false, false, true)];
    for (privileged, report_only, may_push) in cases {
        let mut world = create_world_with_registry();
        let image_policy = Some(Box::new(ImagePolicy { report_only, ..ImagePolicy::default() }));
        let service = ServiceSpec { image_policy, ..create_pinned(privileged) };
        deploy(&mut world, "admin", create_stack("shop", service));
        let refusal = refuse_push(&world);
        assert_eq!(refusal.is_empty(), may_push, "{privileged} {report_only}: {refusal}");
        if !may_push {
            assert!(
                refusal.contains("x-wharf-update") && refusal.ends_with("add shop push:shop/web"),
                "{refusal}"
            );
            for entry in ["push:shop/web", "privileged"] {
                permit(&mut world, "shop", &[entry]);
                assert_eq!(refuse_push(&world), "", "{entry}");
            }
        }
    }
}

/// Records a check that finds this image of the user's repository, and returns whether it needs a person.
fn is_held(world: &mut World, version: &str) -> bool {
    let service = world.service("shop/web");
    let news = ImageCheckResult::Found(vec![format!("r.test/shop/web:{version}")]);
    world.propose(Command::RecordImageNews { service: service.id, version: service.version, news }).unwrap();
    world.recreate_replica();
    assess(&world.state, world.service("shop/web"), world.now).unwrap().stage == Stage::Blocked
}

#[test]
fn updates_give_root_to_no_image_from_before_their_guard() {
    let mut world = create_world_with_registry();
    add_user(&mut world, "ann", USER, &[]);
    let follow = |world: &mut World, is_on: bool| {
        let policy = ImagePolicy { follow: "*".to_owned(), ..ImagePolicy::default() };
        let service = ServiceSpec { image_policy: is_on.then(|| Box::new(policy)), ..create_pinned(true) };
        deploy(world, "admin", create_stack("shop", service));
    };
    follow(&mut world, true);
    assert!(is_held(&mut world, "3@sha256:c") && is_held(&mut world, "2@sha256:b"));
    assert!(!is_held(&mut world, "4@sha256:d"));
    follow(&mut world, false);
    follow(&mut world, true);
    assert!(is_held(&mut world, "5@sha256:e"));
    permit(&mut world, "shop", &["push:shop/web"]);
    assert!(!is_held(&mut world, "5@sha256:e"));
}

#[test]
fn labels_give_root_to_no_image_from_the_time_in_which_they_were_off() {
    let mut world = create_world_with_registry();
    let (id, ca_cert, ca_key) = Default::default();
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: [].into() }).unwrap();
    add_user(&mut world, "ann", USER, &[]);
    let mut service = create_pinned(true);
    service.labels.insert("com.centurylinklabs.watchtower.enable".to_owned(), "true".to_owned());
    deploy(&mut world, "admin", create_stack("shop", service));
    for (earlier, later) in [("1@sha256:b", "1@sha256:c"), ("1@sha256:d", "1@sha256:e")] {
        for reads_watchtower in [false, true] {
            let labels = ImageLabels { reads_watchtower, ..ImageLabels::default() };
            world.propose(Command::SetImageLabels { labels }).unwrap();
        }
        assert!(is_held(&mut world, earlier) && !is_held(&mut world, later), "{earlier}");
    }
}

#[test]
fn a_source_may_give_any_image_the_time_zone() {
    let mut world = create_world_with_registry();
    add_user(&mut world, "ann", USER, &[]);
    for (path, is_harmless) in [("/etc/localtime", true), ("/etc", false)] {
        let mut service = create_pinned(false);
        let kind = MountKind::Bind {
            source: path.to_owned(),
            create_host_path: true,
            propagation: None,
            submounts: Submounts::default(),
        };
        service.template.container.mounts = vec![Mount { kind, target: path.to_owned(), read_only: true }];
        assert_eq!(check_source_images(&world.state, &create_stack("shop", service)).is_ok(), is_harmless);
    }
}

#[test]
fn a_user_moves_the_tag_of_updates_that_are_blocked() {
    let mut world = create_world_with_registry();
    permit(&mut world, "shop", &["privileged"]);
    let service = ServiceSpec { image_policy: Some(Box::default()), ..create_pinned(true) };
    deploy(&mut world, USER, create_stack("shop", service));
    permit(&mut world, "shop", &["host:shop.test"]);
    assert_eq!(refuse_push(&world), "");
}

#[test]
fn a_user_moves_no_tag_that_an_admins_source_runs_as_root() {
    for (privileged, is_built, may_push) in [(true, false, false), (true, true, true), (false, false, true)] {
        let mut world = create_world_with_registry();
        let mut service = create_pinned(privileged);
        service.rollback_hints.is_built = is_built;
        deploy(&mut world, "admin", create_stack("shop", service));
        assert_eq!(refuse_push(&world), "");
        let source = Box::new(Source { name: "shop".into(), ..Source::default() });
        world.propose(Command::from(SourceChange::Set { source })).unwrap();
        assert_eq!(refuse_push(&world).is_empty(), may_push, "{privileged} {is_built}");
    }
}

#[test]
fn a_user_cannot_get_around_the_guard_of_an_admins_source() {
    let mut world = create_world_with_registry();
    add_user(&mut world, "ann", USER, &[]);
    let source = Box::new(Source { name: "shop".into(), ..Source::default() });
    world.propose(Command::from(SourceChange::Set { source })).unwrap();
    let mut stack = create_stack("shop", create_pinned(true));
    let mut decoy = create_pinned(false);
    decoy.rollback_hints.is_built = true;
    decoy.author = parse_rights(USER).to_writer(&world.state);
    stack.services.insert("decoy".to_owned(), decoy);
    world.request(apply(stack)).unwrap();
    assert!(refuse_push(&world).contains("through its Git source"));
    let mut commit = create_stack("shop", create_pinned(true));
    "r.test/shop/web:1@sha256:b"
        .clone_into(&mut commit.services.get_mut("web").unwrap().template.container.image);
    // The user may have pushed that build before the source was added.
    let refusal = check_source_images(&world.state, &commit).unwrap_err().0;
    for command in ["apply -p shop --accept-loss", "permit add shop push:shop/web", "source deploy shop"] {
        assert!(refusal.contains(command), "{refusal}");
    }
    let (name, container) = (ServiceName::new("shop", "web"), &commit.services["web"].template.container);
    assert!(describe_exposed_images(&world.state, &name, container).concat().ends_with("(sha256:b)"));
    assert_eq!(check_source_images(&world.state, &create_stack("shop", create_pinned(true))), Ok(()));

    // The user takes the privileges away, pushes, and deploys that image.
    let mut harmless = commit.clone();
    harmless.services.get_mut("web").unwrap().template.container.hooks.pre_start.clear();
    world.request(apply(harmless)).unwrap();
    assert_eq!(refuse_push(&world), "");
    let refusal = check_source_images(&world.state, &commit).unwrap_err().0;
    assert!(refusal.starts_with("service shop/web would run r.test/shop/web:1 with privileged"), "{refusal}");
    let mut built = commit.clone();
    built.services.get_mut("web").unwrap().rollback_hints.is_built = true;
    assert_eq!(check_source_images(&world.state, &built), Ok(()));
    permit(&mut world, "shop", &["push:shop/web"]);
    assert_eq!(check_source_images(&world.state, &commit), Ok(()));
}

#[test]
fn a_plan_shows_the_moved_tag_of_a_step_and_warns_if_users_may_push_it() {
    let create = |digest: &str| create_with_step(&format!("r.test/shop/step:1@sha256:{digest}"), true);
    let mut world = create_world_with_registry();
    deploy(&mut world, "admin", create("a"));
    let differences = diff_specs("shop", &create("a").services["web"], &create("b").services["web"]);
    let lines = differences.into_iter().map(|found| found.disclose(Disclosure::Harmless).to_string());
    assert_eq!(Vec::from_iter(lines), ["pre_start[0].image: another build of r.test/shop/step:1"]);

    let warn = |world: &World, digest: &str| {
        let (name, stack) = (ServiceName::new("shop", "web"), create(digest));
        describe_exposed_images(&world.state, &name, &stack.services["web"].template.container).concat()
    };
    add_user(&mut world, "bob", "deploy:blog", &[]);
    assert_eq!(warn(&world, "b"), "");
    add_user(&mut world, "ann", USER, &[]);
    assert!(warn(&world, "b").starts_with("it runs a new image of r.test/shop/step:1 with privileged, and"));
    assert_eq!(warn(&world, "a"), "");
    permit(&mut world, "shop", &["privileged"]);
    assert_eq!(warn(&world, "b"), "");
}

#[test]
fn a_client_that_pins_no_steps_keeps_their_digests() {
    let mut world = World::at_newest_level(1);
    deploy(&mut world, "admin", create_with_step("migrate:1@sha256:a", true));
    for (sent, expected) in [
        ("migrate:1", "migrate:1@sha256:a"),
        ("migrate:1@sha256:b", "migrate:1@sha256:b"),
        ("migrate:2", "migrate:2"),
    ] {
        let mut spec = create_with_step(sent, true);
        world.state.keep_step_images(&mut spec);
        assert_eq!(spec, create_with_step(expected, true));
    }
}

#[test]
fn only_exact_hosts_and_the_clusters_repository_are_harmless() {
    assert!(["host:shop.test", "backup:cluster"].into_iter().all(Privilege::is_harmless_entry));
    for entry in ["privileged", "host:*", "host:*.test", "host-network", "backup:cluster2", "bind-ro:/etc"] {
        assert!(!Privilege::is_harmless_entry(entry), "{entry}");
    }
}

fn create_with_volume(stack: &str, volume: &str) -> StackSpec {
    StackSpec {
        volumes: [(volume.to_owned(), VolumeSpec::default())].into(),
        ..create_stack(stack, create_service(|container| container.mounts = vec![volume_mount(volume)]))
    }
}

#[test]
fn a_name_that_a_node_lists_blocks_no_first_apply() {
    for (is_trusted, name, is_clear) in [
        (false, "shop_data", true),
        (false, "shop_db_data", true),
        (true, "shop_data", true),
        (true, "shop_eu_data", false),
    ] {
        let mut world = World::at_newest_level(2);
        let node = world.node(1);
        if !is_trusted {
            crate::trust::distrust(&mut world, node);
        }
        world.propose(Command::ReportVolumes { node, held: Some(vec![name.to_owned()]) }).unwrap();
        assert_eq!(world.state.volume(name).is_some(), is_trusted);
        // The last name may be that of data which a stack `shop_eu` has left.
        let refusal = request(&mut world, USER, apply(create_with_volume("shop", name)));
        assert_eq!(refusal.is_empty(), is_clear, "{name}: {refusal}");
        if !is_clear {
            assert!(refusal.ends_with("wharf permit add shop volume:shop_eu_data"), "{refusal}");
            permit(&mut world, "shop", &["volume:shop_eu_data"]);
            deploy(&mut world, USER, create_with_volume("shop", name));
        }
        world.run_for(60_000);
        assert_eq!(world.running("shop/web").len(), 1, "{name}");
    }
}

#[test]
fn refusals_name_no_objects_of_other_stacks() {
    let mut world = World::at_newest_level(1);
    deploy(&mut world, "admin", create_with_volume("shop", "shop_data"));
    let mut hidden = create_with_volume("bank", "ledger");
    hidden.volumes.insert("shop_private".to_owned(), VolumeSpec::default());
    let mounts = &mut hidden.services.get_mut("web").unwrap().template.container.mounts;
    mounts.push(Mount { target: "/shop".to_owned(), ..volume_mount("shop_data") });
    deploy(&mut world, "admin", hidden);

    let remove = |name: &str| Command::RemoveVolume { name: name.to_owned(), force: false };
    let rejection = world.request(remove("shop_data")).unwrap_err().to_string();
    let hide = |roles: &str| hide_foreign_names(&world.state, &parse_rights(roles), &rejection);
    assert_eq!(hide(USER), "volume shop_data is in use by <of another stack>, shop/web");
    assert_eq!(hide("deploy:shop view:bank"), rejection);

    assert!(refuse(&world, &remove("bank_missing")).contains("another stack"));
    assert_eq!(refuse(&world, &remove("shop_missing")), "");
    let clash = refuse(&world, &apply(create_with_volume("shop", "shop_private")));
    assert_eq!(clash, "volume shop_private: the name is taken by another stack: choose another one");

    let pattern = create_service(|container| container.mounts = vec![volume_mount("shop_{{.Task.Slot}}")]);
    for command in
        [remove("ledger"), apply(create_with_volume("shop", "ledger")), apply(create_stack("shop", pattern))]
    {
        let refusal = refuse(&world, &command);
        assert!(refusal.contains("another stack"), "{refusal}");
        assert!(!refusal.contains("bank") && !refusal.contains("private"), "{refusal}");
    }
}
