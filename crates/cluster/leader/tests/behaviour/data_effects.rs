//! The check of a finished change: which effects on written data it names, for each kind of storage.

use crate::{
    data_records::{DB, PATH, VOLUME, create_service, write},
    world::{
        World,
        spec::{job, modify, replicated},
    },
};
use std::sync::Arc;
use wharf_leader::data_effects::{DeclaredVolumes, apply_command, list_images_to_read, predict_data_effects};
use wharf_model::{
    BackupPolicy, FileSpec, Mode, MountKind, Schedule, ServiceSpec, StackSpec, StandbyPolicy, VolumeSpec,
    ids::Millis,
};
use wharf_replicated::command::{Command, ImageVolumeReport, TaskReport};

/// Sources of mounts, each with another one of its kind.
const SOURCES: [(&str, &str); 3] =
    [(VOLUME, "shop_other"), (PATH, "/srv/other"), ("shop_data-{{.Task.Slot}}", "shop_other-{{.Task.Slot}}")];
const NONE: [&str; 0] = [];

fn create_stack(name: &str, services: Vec<(&str, ServiceSpec)>) -> StackSpec {
    let services = services.into_iter().map(|(name, spec)| (name.to_owned(), spec)).collect();
    StackSpec { name: name.to_owned(), services, ..StackSpec::default() }
}

fn apply(world: &mut World, spec: StackSpec) {
    world.request(Command::ApplyStack { spec, expected_version: None }).expect("the spec is valid");
    world.run_for(60_000);
}

/// Returns a world in which each service of `shop` has written to `/data`.
fn start(services: Vec<(&str, ServiceSpec)>) -> World {
    let mut world = World::at_newest_level(1);
    let names = Vec::from_iter(services.iter().map(|(name, _)| format!("shop/{name}")));
    apply(&mut world, create_stack("shop", services));
    for name in names {
        write(&mut world, &name);
    }
    world
}

/// Returns a world in which `shop/db` has written to the `VOLUME /data` of its image.
fn start_with_image_volume() -> World {
    let mut world = World::at_newest_level(1);
    apply(&mut world, create_stack("shop", vec![("db", replicated("db:1", 1))]));
    let volumes = ImageVolumeReport { written: ["/data".to_owned()].into(), ..ImageVolumeReport::default() };
    let last = world.delivered_reports.last().expect("the task has reported").clone();
    let reports = vec![TaskReport { image_volumes: Some(Arc::new(volumes)), ..last }];
    world.propose(Command::ReportTasks { reports }).expect("reports are never rejected");
    write(&mut world, DB);
    world
}

fn take_down(world: &mut World) {
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).expect("the stack exists");
    world.run_for(60_000);
}

/// Returns `SERVICE KIND` for each effect, with `!` if the file does not show it.
fn predict_with(world: &World, spec: StackSpec, images: &[(&str, &str)]) -> Vec<String> {
    let declared: DeclaredVolumes = images
        .iter()
        .map(|(image, paths)| ((*image).to_owned(), paths.split_whitespace().map(str::to_owned).collect()))
        .collect();
    let stack = spec.name.clone();
    let command = Command::ApplyStack { spec, expected_version: None };
    let effects = predict_data_effects(&world.state, &command, &stack, &declared).expect("the spec is valid");
    let lines = effects.iter().map(|effect| {
        let mark = if effect.is_shown_by_file { "" } else { "!" };
        format!("{} {}{mark}", effect.service.service, effect.kind.to_keyword())
    });
    lines.collect()
}

fn predict(world: &World, services: Vec<(&str, ServiceSpec)>) -> Vec<String> {
    predict_with(world, create_stack("shop", services), &[])
}

#[test]
fn each_kind_of_storage_has_the_same_effects() {
    for (source, other) in SOURCES {
        let db = |image| create_service(image, source);
        let world = start(vec![("db", db("db:1"))]);
        let check = |services, expected: &[&str]| assert_eq!(predict(&world, services), expected, "{source}");
        check(vec![("db", db("db:1"))], &NONE);
        check(vec![("postgres", db("db:1"))], &NONE);
        check(vec![("db", db("db:2"))], &["db another-image"]);
        check(vec![("postgres", db("db:2"))], &["postgres another-image"]);
        check(vec![("db", create_service("db:1", other))], &["db other-data"]);
        let typo =
            modify(db("db:1"), |spec| "/dta".clone_into(&mut spec.template.container.mounts[0].target));
        check(vec![("db", typo)], &["db other-target"]);
        check(vec![("db", replicated("db:1", 1))], &["db left-behind"]);
        check(vec![("web", replicated("web:1", 1))], &["db left-behind"]);
        check(vec![("db", db("db:1")), ("copy", db("db:1"))], &["copy another-writer"]);
    }
}

#[test]
fn adopted_files_are_guarded_until_a_change_has_deleted_them() {
    let paths = ["/var/lib/a,b".to_owned()];
    let (label, value) = ServiceSpec::create_adopted_files_label(&paths);
    let mut adopted = replicated("db:1", 1);
    adopted.labels.insert(label, value);
    assert_eq!(adopted.list_adopted_files(), paths);
    let mut world = World::at_newest_level(1);
    apply(&mut world, create_stack("shop", vec![("db", adopted)]));
    // The user's files do not have the label.
    apply(&mut world, create_stack("shop", vec![("db", replicated("db:1", 1))]));
    assert_eq!(predict(&world, vec![("db", replicated("db:1", 2))]), NONE);
    for changed in [
        ("db", replicated("db:2", 1)),
        ("db", create_service("db:1", VOLUME)),
        ("web", replicated("db:1", 1)),
    ] {
        assert_eq!(predict(&world, vec![changed]), ["db own-files-deleted!"]);
    }
    apply(&mut world, create_stack("shop", vec![("db", replicated("db:2", 1))]));
    assert_eq!(predict(&world, vec![("db", replicated("db:3", 1))]), NONE);
}

#[test]
fn data_that_no_task_has_started_on_has_no_effects() {
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("db", create_service("db:1", VOLUME))]).unwrap();
    assert_eq!(predict(&world, vec![("db", create_service("db:2", "shop_other"))]), NONE);
}

#[test]
fn the_record_tells_what_a_removed_stack_has_used_last() {
    for (source, other) in SOURCES {
        let mut world = start(vec![("db", create_service("db:1", other))]);
        apply(&mut world, create_stack("shop", vec![("db", create_service("db:1", source))]));
        write(&mut world, DB);
        take_down(&mut world);
        let check = |name, spec, expected: &[&str]| {
            assert_eq!(predict(&world, vec![(name, spec)]), expected, "{source}");
        };
        check("db", create_service("db:1", source), &NONE);
        check("db", create_service("db:2", source), &["db another-image"]);
        check("postgres", create_service("db:2", source), &["postgres another-image"]);
        check("db", create_service("db:1", other), &["db other-data"]);
    }
}

#[test]
fn sharing_that_has_existed_is_no_further_writer() {
    let share = |image| create_service(image, VOLUME);
    let mut world = start(vec![("web", share("app:1")), ("worker", share("app:1"))]);
    assert_eq!(predict(&world, vec![("web", share("app:1")), ("jobs", share("app:1"))]), NONE);
    assert_eq!(predict(&world, vec![("web", share("app:1"))]), NONE);
    let reader = modify(share("nginx:1"), |spec| spec.template.container.mounts[0].read_only = true);
    assert_eq!(
        predict(&world, vec![("web", share("app:1")), ("worker", share("app:1")), ("nginx", reader)]),
        NONE
    );
    take_down(&mut world);
    assert_eq!(predict(&world, vec![("web", share("app:1")), ("worker", share("app:1"))]), NONE);
}

#[test]
fn another_stack_is_a_further_writer_of_a_directory_around_the_data() {
    let world = start(vec![("db", create_service("db:1", PATH))]);
    let staging = |source| {
        predict_with(&world, create_stack("staging", vec![("db", create_service("db:1", source))]), &[])
    };
    assert_eq!(staging(PATH), ["db another-writer"]);
    assert_eq!(staging("/srv"), ["db another-writer"]);
    assert_eq!(staging("/srv/db/inner"), ["db another-writer"]);
    assert_eq!(staging("/srv/db2"), NONE);
    assert_eq!(staging("/"), NONE);
}

#[test]
fn an_unwritten_mount_within_written_data_is_a_further_writer_only_once() {
    let services =
        || vec![("db", create_service("db:1", PATH)), ("proxy", create_service("proxy:1", "/srv/db/tls"))];
    let mut world = start(vec![("db", create_service("db:1", PATH))]);
    assert_eq!(predict(&world, services()), ["proxy another-writer"]);
    world.apply("shop", services()).unwrap();
    assert_eq!(predict(&world, services()), NONE);
}

#[test]
fn a_second_replica_is_named_once_and_only_for_shared_data() {
    let scale = |source, replicas| {
        modify(create_service("db:1", source), |spec| spec.mode = Mode::Replicated { replicas })
    };
    let mut world = start(vec![("db", scale(VOLUME, 1))]);
    assert_eq!(predict(&world, vec![("db", scale(VOLUME, 2))]), ["db more-tasks"]);
    apply(&mut world, create_stack("shop", vec![("db", scale(VOLUME, 2))]));
    assert_eq!(predict(&world, vec![("db", scale(VOLUME, 3))]), NONE);

    let world = start(vec![("db", scale(SOURCES[2].0, 2))]);
    for replicas in [0, 1, 3] {
        assert_eq!(predict(&world, vec![("db", scale(SOURCES[2].0, replicas))]), NONE);
    }
}

#[test]
fn an_earlier_image_needs_consent_on_written_data() {
    let db = |image: &str| vec![("db", create_service(image, VOLUME))];
    for (first, second) in [("db:9.6", "db:17-alpine"), ("db:3fa9c21", "db:1be07d4"), ("db:old", "other:new")]
    {
        let mut world = start(db(first));
        assert_eq!(predict(&world, db(second)), ["db another-image"], "{second}");
        apply(&mut world, create_stack("shop", db(second)));
        write(&mut world, DB);
        assert_eq!(predict(&world, db(first)), ["db another-image!"], "{first}");
        apply(&mut world, create_stack("shop", db(first)));
        write(&mut world, DB);
        assert_eq!(predict(&world, db(second)), ["db another-image"], "{second} can be tried again");
    }

    // A lower version need not have run here, and the data remembers its image after a `down`.
    let mut world = start(db("db:2"));
    assert_eq!(predict(&world, db("db:1")), ["db another-image!"]);
    take_down(&mut world);
    assert_eq!(predict(&world, db("db:1")), ["db another-image!"]);
}

#[test]
fn an_image_that_has_not_started_can_be_reverted() {
    let db = |image: &str| create_service(image, VOLUME);
    let mut world = start(vec![("db", db("db:1"))]);
    let spec = create_stack("shop", vec![("db", db("db:2"))]);
    world.request(Command::ApplyStack { spec, expected_version: None }).expect("the spec is valid");
    let effects = predict(&world, vec![("db", db("db:1"))]);
    assert!(effects.iter().all(|effect| !effect.ends_with('!')), "{effects:?}");
}

#[test]
fn an_own_build_can_be_reverted_unless_it_is_a_database() {
    let revert = |earlier: ServiceSpec, later: ServiceSpec| {
        let mut world = start(vec![("db", later)]);
        let (host, cache) = ("registry.test".to_owned(), Some(true));
        let set = Command::SetRegistry { host, mirrors: None, plain_http: None, default: None, cache };
        world.request(set).expect("the host is valid");
        predict(&world, vec![("db", earlier)])
    };
    let pull = |image: &str| create_service(&format!("registry.test/{image}"), VOLUME);
    assert_eq!(revert(pull("shop:1"), pull("shop:2")), ["db another-image"]);
    assert_eq!(revert(pull("postgres:16"), pull("postgres:17")), ["db another-image!"]);
    let build = |image: &str, base: &str| {
        modify(create_service(image, VOLUME), |spec| {
            spec.rollback_hints.is_built = true;
            base.clone_into(&mut spec.rollback_hints.base_image);
        })
    };
    assert_eq!(revert(build("shop:1", "node:20"), build("shop:2", "node:22")), ["db another-image"]);
    assert_eq!(revert(build("shop:1", "mysql:8"), build("shop:2", "mysql:9")), ["db another-image!"]);
}

#[test]
fn a_second_server_of_a_database_needs_consent() {
    let db = |source, replicas| {
        modify(create_service("postgres:17", source), |spec| spec.mode = Mode::Replicated { replicas })
    };
    assert_eq!(predict(&World::at_newest_level(1), vec![("db", db(VOLUME, 2))]), ["db more-tasks!"]);
    let mut world = start(vec![("db", db(VOLUME, 1))]);
    assert_eq!(
        predict(&world, vec![("db", db(VOLUME, 1)), ("copy", db(VOLUME, 1))]),
        ["copy another-writer!"]
    );
    for (replicas, expected) in [(1, &["db more-tasks!"][..]), (0, &["db more-tasks!"][..]), (2, &NONE[..])] {
        apply(&mut world, create_stack("shop", vec![("db", db(VOLUME, replicas))]));
        assert_eq!(predict(&world, vec![("db", db(VOLUME, 3))]), expected, "from {replicas}");
    }
    let world = start(vec![("db", db(SOURCES[2].0, 1))]);
    assert_eq!(predict(&world, vec![("db", db(SOURCES[2].0, 2))]), NONE);
}

#[test]
fn another_subpath_is_other_data() {
    let mount = |subpath: &str| {
        let kind = MountKind::Volume {
            name: Some(VOLUME.to_owned()),
            nocopy: false,
            subpath: Some(subpath.to_owned()),
        };
        modify(create_service("db:1", VOLUME), |spec| spec.template.container.mounts[0].kind = kind)
    };
    let mut world = start(vec![("db", mount("first"))]);
    assert_eq!(predict(&world, vec![("db", mount("second"))]), ["db other-data"]);
    assert_eq!(predict(&world, vec![("db", mount("first")), ("copy", mount("second"))]), NONE);
    assert_eq!(predict(&world, vec![("postgres", mount("second"))]), ["postgres other-data"]);
    take_down(&mut world);
    for name in ["db", "postgres"] {
        assert_eq!(predict(&world, vec![(name, mount("first"))]), NONE);
        assert_eq!(predict(&world, vec![(name, mount("second"))]), [format!("{name} other-data")]);
    }
}

/// Returns a service with `outer` at `/data`, and `inner` at `target`.
fn nest(outer: &str, inner: &str, target: &str) -> ServiceSpec {
    let mut mount = create_service("db:1", inner).template.container.mounts.remove(0);
    target.clone_into(&mut mount.target);
    let mut spec = create_service("db:1", outer);
    spec.template.container.mounts.push(mount);
    spec
}

#[test]
fn a_new_mount_within_data_hides_a_part_of_it() {
    for (source, other) in SOURCES {
        let nested = |inner| nest(source, inner, "/data/tables");
        let read = |inner| modify(nested(inner), |spec| spec.template.container.mounts[1].read_only = true);
        let in_memory = modify(nested(other), |spec| {
            let kind = MountKind::Tmpfs { size: None, mode: None, options: Vec::new() };
            spec.template.container.mounts[1].kind = kind;
        });
        for spec in [nested(other), read("shop_other"), in_memory] {
            let mut plain = start(vec![("db", create_service("db:1", source))]);
            let mut covered = start(vec![("db", spec.clone())]);
            for is_down in [false, true] {
                if is_down {
                    take_down(&mut plain);
                    take_down(&mut covered);
                }
                for name in ["db", "postgres"] {
                    let effects = predict(&plain, vec![(name, spec.clone())]);
                    assert_eq!(effects, [format!("{name} volume-covers")], "{source}, down: {is_down}");
                }
                assert_eq!(predict(&covered, vec![("db", spec.clone())]), NONE, "{source}, down: {is_down}");
            }
        }
    }
}

#[test]
fn settings_and_the_same_files_within_data_hide_nothing() {
    let mut world = start(vec![("db", create_service("db:1", PATH))]);
    let read = modify(nest(PATH, "/srv/Caddyfile", "/data/Caddyfile"), |spec| {
        spec.template.container.mounts[1].read_only = true;
    });
    let specs = [
        read,
        nest(PATH, "/srv/db.conf", "/data/db.conf"),
        nest(PATH, "/srv/other", "/database"),
        nest(PATH, "/srv/db/tables", "/data/tables"),
    ];
    for is_down in [false, true] {
        if is_down {
            take_down(&mut world);
        }
        for spec in &specs {
            assert_eq!(predict(&world, vec![("db", spec.clone())]), NONE, "{spec:?}, down: {is_down}");
        }
    }
}

#[test]
fn a_rename_does_not_hide_another_target() {
    let mut world = start(vec![("db", create_service("db:1", VOLUME))]);
    let typo = || {
        modify(create_service("db:1", VOLUME), |spec| {
            "/dta".clone_into(&mut spec.template.container.mounts[0].target);
        })
    };
    assert_eq!(predict(&world, vec![("postgres", typo())]), ["postgres other-target"]);
    take_down(&mut world);
    assert_eq!(predict(&world, vec![("postgres", typo())]), ["postgres other-target"]);
}

#[test]
fn a_rename_after_a_down_is_no_further_writer_beside_a_job_or_a_server() {
    let share = |image| create_service(image, VOLUME);
    let dump = || ("dump", modify(share("dump:1"), |spec| spec.mode = job("dump:1", 1, 1).mode));
    let mut world = start(vec![("db", share("db:1")), ("web", share("app:1"))]);
    take_down(&mut world);
    for name in ["db", "postgres"] {
        assert_eq!(predict(&world, vec![(name, share("db:1")), ("web", share("app:1"))]), NONE);
    }
    assert_eq!(predict(&world, vec![("postgres", share("db:1")), ("site", share("app:1")), dump()]), NONE);
    let doubled = vec![("db", share("db:1")), ("copy", share("db:1")), ("web", share("app:1"))];
    assert!(predict(&world, doubled).contains(&"copy another-writer".to_owned()));
}

#[test]
fn no_file_shows_that_an_image_moves_its_volume() {
    let update = |world: &World, spec, paths| {
        predict_with(world, create_stack("shop", vec![("db", spec)]), &[("db:1", "/data"), ("db:2", paths)])
    };
    let mut world = start_with_image_volume();
    let bare = || replicated("db:2", 1);
    assert_eq!(update(&world, bare(), "/data/"), ["db another-image"]);
    assert_eq!(update(&world, bare(), "/other"), ["db volume-moved!"]);
    assert_eq!(update(&world, bare(), ""), ["db volume-moved!"]);
    assert_eq!(predict(&world, vec![("db", bare())]), ["db unread-image!", "db another-image"]);
    let following = modify(create_service("db:2", "shop_db_data-1"), |spec| {
        "/other".clone_into(&mut spec.template.container.mounts[0].target);
    });
    assert_eq!(update(&world, following, "/other"), ["db another-image"]);
    take_down(&mut world);
    assert_eq!(update(&world, bare(), "/other"), ["db volume-moved!"]);

    // A named volume stays at the old path, where the program no longer looks.
    let world = start(vec![("db", create_service("db:1", VOLUME))]);
    let named = || create_service("db:2", VOLUME);
    assert_eq!(update(&world, named(), "/other"), ["db volume-moved!", "db another-image"]);
    assert_eq!(update(&world, named(), "/data /data/tables"), ["db volume-covers!", "db another-image"]);
    for harmless in ["", "/data /cache", "/data /database"] {
        assert_eq!(update(&world, named(), harmless), ["db another-image"]);
    }
}

#[test]
fn a_rename_does_not_hide_a_moved_volume() {
    let named = (start(vec![("db", create_service("db:1", VOLUME))]), create_service("db:2", VOLUME));
    for (world, renamed) in [named, (start_with_image_volume(), replicated("db:2", 1))] {
        let spec = create_stack("shop", vec![("postgres", renamed)]);
        let command = Command::ApplyStack { spec: spec.clone(), expected_version: None };
        let after = apply_command(&world.state, &command).unwrap();
        assert_eq!(Vec::from_iter(list_images_to_read(&world.state, &after, "shop")), ["db:1", "db:2"]);
        let effects = predict_with(&world, spec, &[("db:1", "/data"), ("db:2", "/other")]);
        assert!(effects[0].ends_with('!'), "{effects:?}");
    }
}

#[test]
fn the_volume_of_an_image_is_lost_unseen_only_if_its_program_goes_on() {
    let world = start_with_image_volume();
    assert_eq!(predict(&world, vec![("db", create_service("db:1", VOLUME))]), ["db other-data!"]);
    assert_eq!(predict(&world, vec![("db", create_service("db:1", "shop_db_data-1"))]), NONE);
    assert_eq!(predict(&world, vec![("postgres", replicated("db:1", 1))]), NONE);
    assert_eq!(predict(&world, vec![("web", replicated("web:1", 1))]), ["db left-behind"]);
    let ambiguous = vec![("first", replicated("db:1", 1)), ("second", replicated("db:1", 1))];
    assert_eq!(predict(&world, ambiguous), ["db left-behind!"]);
    let disposable = modify(replicated("db:1", 1), |spec| {
        spec.template.container.disposable_paths.insert("/data".to_owned());
    });
    assert_eq!(predict(&world, vec![("db", disposable)]), ["db left-behind"]);
}

#[test]
fn a_path_that_is_no_longer_disposable_is_told_of_its_older_data() {
    let mut world = start_with_image_volume();
    let disposable = modify(replicated("db:1", 1), |spec| {
        spec.template.container.disposable_paths.insert("/data".to_owned());
    });
    apply(&mut world, create_stack("shop", vec![("db", disposable.clone())]));
    assert_eq!(predict(&world, vec![("db", disposable)]), NONE);
    for is_down in [false, true] {
        if is_down {
            take_down(&mut world);
        }
        for name in ["db", "postgres"] {
            let effects = predict(&world, vec![(name, replicated("db:1", 1))]);
            assert_eq!(effects, [format!("{name} other-data")], "{is_down}");
        }
    }
    apply(&mut world, create_stack("shop", vec![("db", replicated("db:1", 1))]));
    take_down(&mut world);
    assert_eq!(predict(&world, vec![("db", replicated("db:1", 1))]), NONE);
}

#[test]
fn new_replicas_are_told_of_what_earlier_ones_have_left() {
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    let held = ["shop_db_data-1", "shop_db_data-2"].map(str::to_owned).to_vec();
    world.propose(Command::ReportVolumes { node, held: Some(held) }).unwrap();
    let replicas = || vec![("db", replicated("db:1", 2))];
    assert_eq!(predict(&world, replicas()), ["db left-on-nodes"]);
    let mut advised = create_service("db:1", "shop_db_data-{{.Task.Slot}}");
    advised.mode = Mode::Replicated { replicas: 2 };
    assert_eq!(predict(&world, vec![("db", advised)]), NONE);
    apply(&mut world, create_stack("shop", replicas()));
    assert_eq!(predict(&world, replicas()), NONE);
}

#[test]
fn two_services_that_swap_their_names_lose_their_data() {
    let mut world = start_with_image_volume();
    let (bare, named) = (|| replicated("db:1", 1), || create_service("db:1", VOLUME));
    apply(&mut world, create_stack("shop", vec![("db", bare()), ("cache", named())]));
    write(&mut world, "shop/cache");
    let swapped = create_stack("shop", vec![("db", named()), ("cache", bare())]);
    assert_eq!(predict_with(&world, swapped, &[("db:1", "/data")]), ["cache other-data", "db other-data!"]);
}

#[test]
fn a_further_writer_does_not_hide_that_a_renamed_service_starts_empty() {
    let dump = || {
        modify(create_service("dump:1", VOLUME), |spec| {
            "/source".clone_into(&mut spec.template.container.mounts[0].target);
        })
    };
    let world = start(vec![("db", create_service("db:1", VOLUME)), ("dump", dump())]);
    let renamed = ("postgres", create_service("db:1", "shop_other"));
    assert_eq!(predict(&world, vec![renamed, ("dump", dump())]), ["postgres other-data"]);
    assert_eq!(predict(&world, vec![("dump", dump())]), NONE);
}

#[test]
fn a_rename_in_two_steps_is_named_again_when_its_service_starts_empty() {
    let web = || ("web", replicated("web:1", 1));
    let named = (start(vec![("db", create_service("db:1", VOLUME))]), create_service("db:1", "shop_other"));
    let unnamed = (start_with_image_volume(), replicated("db:1", 1));
    for ((mut world, renamed), effect) in [(named, "postgres other-data"), (unnamed, "postgres other-data!")]
    {
        apply(&mut world, create_stack("shop", vec![web()]));
        assert_eq!(predict(&world, vec![web(), ("cache", create_service("cache:1", "shop_cache"))]), NONE);
        assert_eq!(predict(&world, vec![web(), ("postgres", renamed.clone())]), [effect]);
        apply(&mut world, create_stack("shop", vec![web(), ("postgres", renamed.clone())]));
        assert_eq!(predict(&world, vec![web(), ("postgres", renamed)]), NONE);
    }
}

#[test]
fn only_the_images_of_changed_services_with_data_are_read() {
    let world = start(vec![("db", create_service("db:1", VOLUME)), ("web", replicated("web:1", 1))]);
    let list = |db| {
        let spec =
            create_stack("shop", vec![("db", create_service(db, VOLUME)), ("web", replicated("web:2", 1))]);
        let after =
            apply_command(&world.state, &Command::ApplyStack { spec, expected_version: None }).unwrap();
        Vec::from_iter(list_images_to_read(&world.state, &after, "shop"))
    };
    assert_eq!(list("db:1"), NONE);
    assert_eq!(list("db:2"), ["db:1", "db:2"]);
}

#[test]
fn a_new_stack_name_is_told_of_the_volume_under_the_old_one() {
    let mut world = start(vec![("db", create_service("db:1", VOLUME))]);
    take_down(&mut world);
    let store = |source| {
        predict_with(&world, create_stack("store", vec![("db", create_service("db:1", source))]), &[])
    };
    assert_eq!(store("store_data"), ["db other-stack"]);
    assert_eq!(store("store_cache"), NONE);
    assert_eq!(store(VOLUME), ["db taken-over"]);
}

#[test]
fn another_stack_is_told_that_it_gets_the_data_of_a_stopped_one() {
    for source in [VOLUME, PATH] {
        let staging = || create_stack("staging", vec![("db", create_service("db:1", source))]);
        let mut world = start(vec![("db", create_service("db:1", source))]);
        world.request(Command::ScaleServices { replicas: vec![(DB.parse().unwrap(), 0)] }).unwrap();
        world.run_for(60_000);
        assert_eq!(predict_with(&world, staging(), &[]), ["db taken-over"]);
        apply(&mut world, staging());
        assert_eq!(predict_with(&world, staging(), &[]), NONE);
    }
}

#[test]
fn backups_and_standbys_end_with_their_keys_or_their_declaration() {
    let declare = |volume: Option<VolumeSpec>| {
        let mut spec = create_stack("shop", vec![("db", create_service("db:1", VOLUME))]);
        spec.volumes.extend(volume.map(|volume| (VOLUME.to_owned(), volume)));
        let secret =
            FileSpec { version: "1".to_owned(), data: Some(vec![1].into()), size: 1, ..FileSpec::default() };
        spec.secrets.insert("password".to_owned(), secret);
        spec
    };
    let back_up = |schedule| {
        let secrets = [("password".to_owned(), "password".to_owned())].into();
        let policy =
            BackupPolicy { repository: "/backups".to_owned(), secrets, schedule, ..BackupPolicy::default() };
        Some(VolumeSpec { backup: Some(Arc::new(policy)), ..VolumeSpec::default() })
    };
    let hourly = || back_up(Some(Schedule { cron: "@hourly".to_owned(), ..Schedule::default() }));
    let mut world = start(vec![("db", create_service("db:1", VOLUME))]);
    apply(&mut world, declare(hourly()));
    assert_eq!(predict_with(&world, declare(hourly()), &[]), NONE);
    let external = VolumeSpec { external: true, ..VolumeSpec::default() };
    for volume in [None, Some(VolumeSpec::default()), Some(external), back_up(None)] {
        assert_eq!(predict_with(&world, declare(volume), &[]), ["db backup-ends"]);
    }
    take_down(&mut world);
    assert_eq!(predict_with(&world, declare(hourly()), &[]), NONE);
    assert_eq!(predict_with(&world, declare(Some(VolumeSpec::default())), &[]), ["db backup-ends"]);

    let standby = Some(StandbyPolicy { max_loss: Millis::from_secs(60) });
    apply(&mut world, declare(Some(VolumeSpec { standby, ..VolumeSpec::default() })));
    assert_eq!(predict_with(&world, declare(Some(VolumeSpec::default())), &[]), ["db standby-ends"]);
}

#[test]
fn the_project_of_a_removed_stack_stays_with_its_written_data() {
    for is_written in [true, false] {
        let mut world = World::at_newest_level(1);
        let contents = [(Arc::from("v1"), Arc::default())].into();
        world.request(Command::StoreProjectContents { stack: "shop".to_owned(), contents }).unwrap();
        let service = if is_written { create_service("db:1", VOLUME) } else { replicated("db:1", 1) };
        let spec = create_stack("shop", vec![("db", service)]);
        apply(&mut world, StackSpec { project: "v1".to_owned(), ..spec });
        if is_written {
            write(&mut world, DB);
        }
        assert_eq!(world.state.find_last_project("shop"), Some("v1"));
        take_down(&mut world);
        assert_eq!(world.state.find_last_project("shop"), is_written.then_some("v1"));
    }
}
