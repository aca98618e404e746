//! Rollbacks and undos leave written data as it is, whatever the services are called and wherever the data
//! is.

use crate::{
    dependencies::add_dependency,
    world::{
        World,
        spec::{job, modify, replicated, volume_mount},
    },
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_leader::{
    preview::preview_command,
    releases::{
        Kept, RiskKind, create_undo, find_undo_risk, keep_base_images, list_kept_by_plan,
        list_kept_by_release, list_not_undone, plan_service_undo, plan_stack_undo,
    },
};
use wharf_model::{
    BackupPolicy, Condition, DataFinding, FailureAction, FileKind, FileSpec, Mount, MountKind, Schedule,
    ServiceName, ServiceSpec, StackSpec, StandbyPolicy, Submounts, VolumeSpec, ids::Millis,
};
use wharf_replicated::command::{Command, Rollback};

const MINUTE: u64 = 60_000;
/// Sources of two places for data, for each kind of storage that a file names.
const SOURCES: [[&str; 2]; 3] = [
    ["shop_one", "shop_two"],
    ["/srv/one", "/srv/two"],
    ["shop_one-{{.Task.Slot}}", "shop_two-{{.Task.Slot}}"],
];

pub(crate) fn create_world(finding: DataFinding) -> World {
    let mut world = World::at_newest_level(1);
    world.agents.values_mut().for_each(|agent| agent.finding = Some(finding));
    world
}

/// Returns a spec as a Compose file without `update_config` gives it.
fn create_server(image: &str) -> ServiceSpec {
    modify(replicated(image, 1), |spec| {
        spec.rollback_hints.is_default = true;
        spec.template.restart.delay = Millis(1_000);
    })
}

/// Returns a server that has a volume or an absolute path at `/data`.
pub(crate) fn create_writer(image: &str, source: &str) -> ServiceSpec {
    let mut mount = volume_mount(source);
    if source.starts_with('/') {
        let (source, submounts) = (source.to_owned(), Submounts::Included);
        let kind = MountKind::Bind { source, create_host_path: true, propagation: None, submounts };
        mount = Mount { kind, ..mount };
    }
    modify(create_server(image), |spec| spec.template.container.mounts = vec![mount])
}

fn create_build(image: &str, base: &str) -> ServiceSpec {
    modify(create_writer(image, "shop_one"), |spec| {
        spec.rollback_hints.is_built = true;
        base.clone_into(&mut spec.rollback_hints.base_image);
    })
}

fn apply(world: &mut World, services: Vec<(&str, ServiceSpec)>) {
    world.apply("shop", services).unwrap();
    world.run_for(MINUTE);
    world.recreate_replica();
}

/// Returns each service with its image.
fn describe(world: &World) -> String {
    let services = world.state.services_of("shop");
    let described =
        services.map(|service| format!("{}={}", service.name.service, service.spec.template.container.image));
    Vec::from_iter(described).join(" ")
}

fn list_kept(world: &World) -> BTreeMap<String, String> {
    world.state.stack("shop").unwrap().releases.last().unwrap().kept.clone()
}

fn undo(world: &mut World, to: Option<u64>) {
    let (_, rollback) = plan_stack_undo(&world.state, "shop", to).unwrap();
    world.request(Command::RollBack { rollback: Box::new(rollback) }).unwrap();
    world.run_for(MINUTE);
}

#[test]
fn a_rename_returns_unless_it_came_with_another_image() {
    for [source, _] in &SOURCES {
        for (image, expected) in [("pg:16", "db=pg:16 web=web:1"), ("pg:17", "postgres=pg:17 web=web:1")] {
            let mut world = create_world(DataFinding::Written);
            apply(&mut world, vec![("db", create_writer("pg:16", source)), ("web", create_server("web:1"))]);
            let web = add_dependency(create_server("failing:2"), "postgres", Condition::Started);
            apply(&mut world, vec![("postgres", create_writer(image, source)), ("web", web)]);
            assert_eq!(describe(&world), expected, "{source}");
        }
    }
}

#[test]
fn a_service_of_swarm_keeps_an_image_that_has_started_on_its_data() {
    for (finding, expected) in [(DataFinding::Written, "db=failing:17"), (DataFinding::Unwritten, "db=pg:16")]
    {
        let mut world = create_world(finding);
        for image in ["pg:16", "failing:17"] {
            let db = modify(create_writer(image, "shop_one"), |spec| {
                spec.docker_settings = "{}".to_owned();
                spec.update.failure_action = FailureAction::Rollback;
            });
            apply(&mut world, vec![("db", db)]);
        }
        assert_eq!(describe(&world), expected);
    }
}

#[test]
fn a_former_reader_keeps_an_image_that_has_written_its_data() {
    for [source, _] in &SOURCES {
        for (finding, expected) in
            [(DataFinding::Written, "db=failing:17"), (DataFinding::Unwritten, "db=pg:16")]
        {
            let mut world = create_world(finding);
            let reader = modify(create_writer("pg:16", source), |spec| {
                spec.template.container.mounts[0].read_only = true;
            });
            apply(&mut world, vec![("db", reader)]);
            apply(&mut world, vec![("db", create_writer("failing:17", source))]);
            assert_eq!(describe(&world), expected, "{source}");
        }
    }
}

#[test]
fn a_renamed_database_that_another_service_keeps_gets_no_second_writer() {
    for [source, _] in &SOURCES {
        let create_stack = |db: &'static str, app: &str| {
            let app = add_dependency(create_writer(app, "shop_files"), db, Condition::Started);
            vec![("app", app), (db, create_writer("pg:16", source)), ("web", create_server(db))]
        };
        let mut world = create_world(DataFinding::Written);
        apply(&mut world, create_stack("db", "app:1"));
        apply(&mut world, create_stack("postgres", "failing:2"));
        assert_eq!(describe(&world), "app=failing:2 postgres=pg:16 web=db", "{source}");
        assert!(
            list_kept(&world)["db"].contains("cannot be undone: shop/postgres writes to"),
            "{:?}",
            list_kept(&world)
        );
    }
}

#[test]
fn an_undo_behind_a_rename_and_an_upgrade_leaves_the_database_and_those_who_call_it() {
    for [source, _] in &SOURCES {
        let mut world = create_world(DataFinding::Written);
        for (name, image, other) in
            [("db", "pg:16", "a:1"), ("postgres", "pg:16", "a:2"), ("postgres", "pg:17", "a:3")]
        {
            let web = add_dependency(create_server(other), name, Condition::Started);
            apply(
                &mut world,
                vec![(name, create_writer(image, source)), ("web", web), ("x", create_server(other))],
            );
        }
        let list_fates = |kept: Vec<Kept<'_>>| Vec::from_iter(kept.into_iter().map(|kept| kept.fate));
        let fates = ["does not come back", "stays", "returns only in part"];
        let (_, planned) = plan_stack_undo(&world.state, "shop", Some(1)).unwrap();
        assert_eq!(list_fates(list_kept_by_plan(&world.state, &planned)), fates);
        undo(&mut world, Some(1));
        let stack = world.state.stack("shop").unwrap();
        assert_eq!(
            list_fates(list_kept_by_release(&world.state, stack, stack.releases.last().unwrap())),
            fates
        );
        assert_eq!(list_not_undone(stack.release(3).unwrap(), stack.releases.last().unwrap()), ["postgres"]);
        assert_eq!(describe(&world), "postgres=pg:17 web=a:2 x=a:1", "{source}");
        assert_eq!(Vec::from_iter(list_kept(&world).into_keys()), ["db", "postgres", "web"]);
        assert!(list_kept(&world)["web"].starts_with("it can return only as far as release 2: "));
    }
}

#[test]
fn a_completed_job_stays_with_the_database_whose_image_it_has() {
    // The digest makes two names one image, and the name lets the job complete.
    for (tool, expected) in [("job@sha256:17", "job@sha256:17"), ("job@sha256:other", "job@sha256:16")] {
        let create_stack = |db: &str, tool: &str, web: &str| {
            let db = create_writer(db, "shop_one");
            let mounts = db.template.container.mounts.clone();
            let tool = modify(job(tool, 1, 0), |spec| spec.template.container.mounts = mounts);
            let web = add_dependency(create_server(web), "tool", Condition::Completed);
            vec![("db", db), ("tool", add_dependency(tool, "db", Condition::Started)), ("web", web)]
        };
        let mut world = create_world(DataFinding::Written);
        apply(&mut world, create_stack("pg@sha256:16", "job@sha256:16", "web:1"));
        apply(&mut world, create_stack("pg@sha256:17", tool, "failing:2"));
        assert_eq!(describe(&world), format!("db=pg@sha256:17 tool={expected} web=web:1"));
    }
}

#[test]
fn an_undo_that_ends_halfway_brings_back_no_version_that_was_rolled_back() {
    let mut world = create_world(DataFinding::Written);
    for (name, image, web, other) in [
        ("db", "pg:16", "web:1", "x:1"),
        ("postgres", "pg:16", "failing:2", "x:1"),
        ("postgres", "pg:17", "web:3", "x:3"),
    ] {
        let web = add_dependency(create_server(web), name, Condition::Started);
        let db = create_writer(image, "shop_one");
        apply(&mut world, vec![(name, db), ("web", web), ("x", create_server(other))]);
    }
    let (_, rollback) = plan_stack_undo(&world.state, "shop", Some(1)).unwrap();
    assert_eq!(rollback.spec.services["web"].template.container.image, "web:3");
    assert_eq!(rollback.kept["web"], "its earlier version needs db, which cannot return");
}

#[test]
fn the_undo_of_a_service_does_not_wait_for_a_database_that_was_renamed() {
    for to in [None, Some(1)] {
        let mut world = create_world(DataFinding::Written);
        for (name, image, web) in [("db", "pg:16", "web:1"), ("postgres", "pg:17", "failing:2")] {
            let web = add_dependency(create_server(web), name, Condition::Started);
            apply(&mut world, vec![(name, create_writer(image, "shop_one")), ("web", web)]);
        }
        let to = to.and_then(|_| world.service("shop/web").templates.keys().next().copied());
        world.request(create_undo(&world.state, &ServiceName::new("shop", "web"), to).unwrap()).unwrap();
        world.run_for(MINUTE);
        assert_eq!(describe(&world), "postgres=pg:17 web=web:1");
        assert_eq!(Vec::from_iter(world.service("shop/web").spec.depends_on.keys()), ["postgres"]);
        assert_eq!(world.running("shop/web").len(), 1);
        assert!(list_kept(&world)["web"].contains("db, which is gone"), "{:?}", list_kept(&world));
    }
}

#[test]
fn an_undo_does_not_advise_to_run_the_earlier_image_of_a_job_that_stays() {
    let mut world = create_world(DataFinding::Written);
    for (name, digest) in [("db", "16"), ("postgres", "17")] {
        let image = format!("job@sha256:{digest}");
        let db = create_writer(&format!("pg@sha256:{digest}"), "shop_one");
        let tool = add_dependency(job(&image, 1, 0), name, Condition::Started);
        let web = add_dependency(replicated(&image, 0), "tool", Condition::Completed);
        apply(&mut world, vec![(name, db), ("tool", tool), ("web", web)]);
    }
    let (_, rollback) = plan_stack_undo(&world.state, "shop", Some(1)).unwrap();
    assert!(rollback.kept.contains_key("tool"), "{:?}", rollback.kept);
    let create = |spec| Command::RollBack { rollback: Box::new(Rollback { spec, ..rollback.clone() }) };
    let plan = preview_command(&world.state, &rollback.spec, create, &|| false).unwrap().unwrap();
    assert!(plan.notes.iter().all(|note| !note.text.contains("--image")));
}

#[test]
fn a_renamed_application_stays_with_its_renamed_database() {
    let mut world = create_world(DataFinding::Written);
    for (app, db, image, other) in [("app", "db", "pg:16", "x:1"), ("api", "postgres", "pg:17", "x:2")] {
        let caller = add_dependency(create_server("app:1"), db, Condition::Started);
        apply(
            &mut world,
            vec![(app, caller), (db, create_writer(image, "shop_one")), ("x", create_server(other))],
        );
    }
    undo(&mut world, None);
    assert_eq!(describe(&world), "api=app:1 postgres=pg:17 x=x:1");
}

#[test]
fn a_separate_change_of_a_renamed_database_keeps_its_old_name_away() {
    let mut world = create_world(DataFinding::Written);
    let db = create_writer("pg:16", "shop_one");
    apply(&mut world, vec![("db", db.clone()), ("web", create_server("web:1"))]);
    let web = modify(create_server("web:2"), |spec| spec.update.monitor = Millis(10 * MINUTE));
    apply(&mut world, vec![("postgres", db.clone()), ("web", web.clone())]);
    let changed = modify(db, |spec| drop(spec.labels.insert("team".to_owned(), "data".to_owned())));
    apply(&mut world, vec![("postgres", changed), ("web", web)]);
    let (task, now) = (world.running("shop/web").remove(0), world.now);
    world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
    world.run_for(MINUTE);
    assert_eq!(describe(&world), "postgres=pg:16 web=web:1");
}

#[test]
fn a_service_returns_beside_those_with_which_it_has_shared_its_data_but_not_beside_another_stack() {
    for is_split in [false, true] {
        let mut world = create_world(DataFinding::Written);
        let writer = create_writer("app:1", "/srv/one");
        apply(
            &mut world,
            vec![("web", writer.clone()), ("worker", writer.clone()), ("x", create_server("x:1"))],
        );
        apply(&mut world, vec![("web", writer.clone()), ("x", create_server("x:2"))]);
        if is_split {
            world.apply("jobs", vec![("worker", writer)]).unwrap();
            world.run_for(MINUTE);
        }
        undo(&mut world, None);
        assert_eq!(
            describe(&world),
            if is_split { "web=app:1 x=x:1" } else { "web=app:1 worker=app:1 x=x:1" }
        );
    }
}

#[test]
fn a_database_that_has_written_to_other_data_stays_there_until_a_user_consents() {
    for [one, two] in &SOURCES {
        for name in ["db", "postgres"] {
            let mut world = create_world(DataFinding::Written);
            apply(&mut world, vec![("db", create_writer("pg:16", one)), ("web", create_server("web:1"))]);
            let moved = create_writer("pg:16", two);
            let web = add_dependency(create_server("failing:2"), name, Condition::Started);
            apply(&mut world, vec![(name, moved.clone()), ("web", web)]);
            assert_eq!(describe(&world), format!("{name}=pg:16 web=web:1"), "{two}");
            assert_eq!(world.service(&format!("shop/{name}")).spec.template, moved.template, "{two}");
            assert!(list_kept(&world)[name].contains("two"), "{:?}", list_kept(&world));
            if name == "db" {
                let rollback =
                    plan_service_undo(&world.state, &ServiceName::new("shop", name), None).unwrap();
                assert_eq!(find_undo_risk(&world.state, &rollback).unwrap().kind, RiskKind::LeftData);
            }
        }
    }
}

#[test]
fn services_that_have_swapped_their_data_return_only_together() {
    for [one, two] in &SOURCES {
        let create_stack =
            |p: &str, q: &str| vec![("p", create_writer("pg:16", p)), ("q", create_writer("pg:16", q))];
        let mut world = create_world(DataFinding::Written);
        apply(&mut world, create_stack(one, two));
        apply(&mut world, create_stack(two, one));
        let refusal = plan_stack_undo(&world.state, "shop", None).unwrap_err().to_string();
        assert!(refusal.contains("apply the earlier file") && !refusal.contains("--yes"), "{refusal}");
        let refusal =
            create_undo(&world.state, &ServiceName::new("shop", "p"), None).unwrap_err().to_string();
        assert!(refusal.contains("together with shop/q"), "{refusal}");
        apply(&mut world, create_stack(one, two));
        assert_eq!(["shop/p", "shop/q"].map(|name| world.running(name).len()), [1, 1], "{one}");
    }
}

#[test]
fn a_new_service_with_data_of_its_own_is_removed_again() {
    let mut world = create_world(DataFinding::Written);
    apply(&mut world, vec![("web", create_server("web:1"))]);
    let web = add_dependency(create_server("failing:2"), "db", Condition::Started);
    apply(&mut world, vec![("db", create_writer("pg:16", "shop_one")), ("web", web)]);
    assert_eq!(describe(&world), "web=web:1");
}

#[test]
fn unwritten_mounts_keep_no_service_from_returning() {
    for [one, two] in &SOURCES {
        for source in [one, two] {
            let mut world = create_world(DataFinding::Unwritten);
            let first = create_writer("proxy:1", one);
            apply(&mut world, vec![("proxy", first.clone())]);
            apply(&mut world, vec![("proxy", create_writer("failing:2", source))]);
            assert_eq!(world.service("shop/proxy").spec.template, first.template, "{source}");
        }
    }
}

#[test]
fn a_build_returns_to_its_data_unless_its_base_has_changed() {
    for (base, expected) in [("pg:17", "db=db@1"), ("", "db=db@1"), ("pg:18", "db=db@failing")] {
        let mut world = create_world(DataFinding::Written);
        apply(&mut world, vec![("db", create_build("db@1", "pg:17"))]);
        // An apply without a build changes something else in between.
        let mut unbuilt = create_build("db@1", "");
        unbuilt.labels.insert("team".to_owned(), "data".to_owned());
        let services = [("db".to_owned(), unbuilt)].into();
        let mut spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
        keep_base_images(&world.state, &mut spec);
        apply(&mut world, vec![("db", spec.services["db"].clone())]);
        apply(&mut world, vec![("db", create_build("db@failing", base))]);
        assert_eq!(describe(&world), expected, "{base}");
    }
}

/// Returns the settings of a volume with backups at these times.
fn create_protected(cron: &str) -> VolumeSpec {
    let policy = BackupPolicy {
        repository: "/backups".to_owned(),
        secrets: [("password".to_owned(), "shop_pw".to_owned())].into(),
        schedule: Some(Schedule { cron: cron.to_owned(), ..Schedule::default() }),
        ..BackupPolicy::default()
    };
    VolumeSpec { backup: Some(Arc::new(policy)), ..VolumeSpec::default() }
}

/// Applies a stack that has the secret of the backups only if its volume needs it.
fn apply_volume(world: &mut World, volume: VolumeSpec, web: &str) {
    let secret =
        FileSpec { version: "1".to_owned(), data: Some(vec![1].into()), size: 1, ..FileSpec::default() };
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), create_server(web))].into(),
        secrets: volume.backup.iter().map(|_| ("shop_pw".to_owned(), secret.clone())).collect(),
        volumes: [("shop_one".to_owned(), volume)].into(),
        ..StackSpec::default()
    };
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    world.run_for(MINUTE);
    world.recreate_replica();
}

#[test]
fn a_rollback_and_an_undo_bring_back_the_backups_with_their_secret_and_the_standby() {
    for web in ["web:1", "failing:2"] {
        let mut world = create_world(DataFinding::Written);
        let protected =
            VolumeSpec { standby: Some(StandbyPolicy::default()), ..create_protected("0 3 * * *") };
        apply_volume(&mut world, protected.clone(), "web:1");
        apply_volume(&mut world, VolumeSpec::default(), web);
        if web == "web:1" {
            assert_eq!(world.state.volume("shop_one").unwrap().spec, VolumeSpec::default());
            undo(&mut world, None);
        }
        assert_eq!(world.state.volume("shop_one").unwrap().spec, protected, "{web}");
        assert!(world.state.file(FileKind::Secret, "shop_pw").is_some(), "{web}");
    }
}

#[test]
fn an_undo_ends_no_later_backups_and_their_old_secret_leaves_with_its_release() {
    let mut world = create_world(DataFinding::Written);
    apply_volume(&mut world, create_protected("0 3 * * *"), "web:1");
    apply_volume(&mut world, VolumeSpec::default(), "web:2");
    apply_volume(&mut world, create_protected("0 4 * * *"), "web:3");
    for number in [1, 2] {
        undo(&mut world, Some(number));
        assert_eq!(world.state.volume("shop_one").unwrap().spec, create_protected("0 4 * * *"));
    }
    for version in 4..17 {
        apply_volume(&mut world, VolumeSpec::default(), &format!("web:{version}"));
    }
    assert!(world.state.file(FileKind::Secret, "shop_pw").is_none());
}
