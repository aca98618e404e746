//! Paths that only an image declares: when they become volumes, and what that means for the tasks of a slot.

use crate::world::{
    World,
    spec::{job, modify, replicated, volume_mount},
};
use std::{borrow::Cow, sync::Arc};
use wharf_leader::{
    data_effects::{DeclaredVolumes, predict_data_effects},
    intent::list_data_images,
};
use wharf_model::{
    Availability, MAX_IMAGE_VOLUMES, Mount, MountKind, Order, ServiceSpec, StackSpec, Task, TaskTemplate,
    level::Level,
};
use wharf_replicated::command::{Command, ImageVolumeReport, TaskReport};

const DB: &str = "shop/db";
const VOLUME: &str = "shop_db_data-1";

fn start(spec: ServiceSpec) -> World {
    let mut world = World::at_newest_level(3);
    apply(&mut world, spec);
    world
}

fn apply(world: &mut World, spec: ServiceSpec) {
    world.apply("shop", vec![("db", spec)]).unwrap();
    world.run_for(60_000);
}

fn create_report(world: &World, task: &Task, written: &[&str], undeclared: &[&str]) -> TaskReport {
    let collect = |paths: &[&str]| paths.iter().map(|path| (*path).to_owned()).collect();
    let volumes = ImageVolumeReport {
        written: collect(written),
        undeclared: collect(undeclared),
        ..ImageVolumeReport::default()
    };
    let last = world.delivered_reports.iter().rfind(|report| report.task == task.id).unwrap();
    TaskReport { image_volumes: Some(Arc::new(volumes)), ..last.clone() }
}

/// Lets the node of each running task report written paths.
fn write(world: &mut World, paths: &[&str]) {
    let reports = world.running(DB).iter().map(|task| create_report(world, task, paths, &[])).collect();
    world.propose(Command::ReportTasks { reports }).unwrap();
}

fn scale(world: &mut World, replicas: u32) {
    world.request(Command::ScaleServices { replicas: vec![(DB.parse().unwrap(), replicas)] }).unwrap();
    world.run_for(60_000);
}

fn list_volumes(world: &World) -> Vec<String> {
    world.state.volumes().map(|volume| volume.name.to_string()).collect()
}

fn lose_node_of(world: &mut World, task: &Task) {
    world.lose_node(task.node.unwrap());
    world.run_for(60_000);
}

#[test]
fn a_single_replica_waits_for_its_node_only_after_a_write() {
    let mut world = start(replicated("db:1", 1));
    write(&mut world, &[]);
    let first = world.running(DB).remove(0);
    lose_node_of(&mut world, &first);
    let second = world.running(DB).remove(0);
    assert_ne!(second.node, first.node);

    write(&mut world, &["/data"]);
    assert_eq!(world.state.volumes_of(&second), [VOLUME]);
    assert_eq!(world.state.services_using_volume(VOLUME).len(), 1);
    assert!(world.state.has_report(&create_report(&world, &second, &["/data"], &[])));
    world.recreate_replica();
    lose_node_of(&mut world, &second);
    assert!(world.running(DB).is_empty());
    assert!(world.unplaced_reason(DB).contains(VOLUME), "{}", world.unplaced_reason(DB));
}

#[test]
fn the_volume_outlives_updates_scaling_and_its_service() {
    let starting_first =
        |image: &str| modify(replicated(image, 1), |spec| spec.update.order = Order::StartFirst);
    let mut world = start(starting_first("db:1"));
    write(&mut world, &["/data"]);
    let node = world.running(DB)[0].node;
    let check = |world: &World| {
        let tasks = world.running(DB);
        assert_eq!((tasks.len(), tasks[0].node), (1, node));
        assert_eq!(world.state.volumes_of(&tasks[0]), [VOLUME]);
    };
    // The world checks that the two tasks never run at the same time.
    apply(&mut world, starting_first("db:2"));
    check(&world);
    for replicas in [3, 1, 0, 1] {
        scale(&mut world, replicas);
    }
    check(&world);
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_for(60_000);
    assert!(world.state.services_using_volume(VOLUME).is_empty());
    apply(&mut world, starting_first("db:2"));
    check(&world);

    // The Compose file takes the volume over.
    let mounts = vec![volume_mount("shop_db_data-{{.Task.Slot}}")];
    apply(&mut world, modify(starting_first("db:2"), |spec| spec.template.container.mounts = mounts));
    check(&world);
}

fn with_anonymous_volume(replicas: u32) -> ServiceSpec {
    let mount = Mount { target: "/data".to_owned(), ..volume_mount("shop_db_data-{{.Task.Slot}}") };
    modify(replicated("db:1", replicas), |spec| spec.template.container.mounts = vec![mount])
}

fn list_warnings(world: &World, spec: ServiceSpec) -> String {
    let services = [("db".to_owned(), spec)].into();
    let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
    let command = Command::ApplyStack { spec, expected_version: None };
    let effects = predict_data_effects(&world.state, &command, "shop", &DeclaredVolumes::new());
    effects
        .expect("the spec is valid")
        .iter()
        .map(|effect| effect.describe(&world.state, &|_| true))
        .collect()
}

#[test]
fn slots_keep_their_anonymous_volumes_when_only_the_image_declares_the_path() {
    let list_places = |world: &World| {
        let tasks = world.running(DB);
        let places = tasks.iter().map(|task| (task.slot, task.node, world.state.volumes_of(task).join(" ")));
        let mut places = Vec::from_iter(places);
        places.sort();
        places
    };
    for (replicas, is_removed) in [(1, false), (2, false), (1, true)] {
        let mut world = start(with_anonymous_volume(replicas));
        let before = list_places(&world);
        assert_eq!(before[0].2, VOLUME);
        assert!(!list_warnings(&world, replicated("db:1", replicas)).contains("stays behind"));
        if is_removed {
            world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
            world.run_for(60_000);
        }
        apply(&mut world, replicated("db:1", replicas));
        write(&mut world, &["/data"]);
        assert_eq!(list_places(&world), before);
        world.recreate_replica();
        apply(&mut world, with_anonymous_volume(replicas));
        assert_eq!(list_places(&world), before);
    }
}

#[test]
fn the_plan_warns_if_an_anonymous_volume_hides_other_data() {
    let mut world = start(replicated("db:1", 1));
    // The name of the image volume gets a suffix.
    let node = world.running(DB)[0].node.unwrap();
    world.propose(Command::ReportVolumes { node, held: Some(vec![VOLUME.to_owned()]) }).unwrap();
    write(&mut world, &["/data"]);
    let warnings = list_warnings(&world, with_anonymous_volume(1));
    assert!(warnings.contains("stays behind in volume shop_db_data-1."), "{warnings}");
}

#[test]
fn a_write_during_the_stop_brings_the_successor_back() {
    let mut world = start(replicated("db:1", 1));
    let first = world.running(DB).remove(0);
    world.agents.get_mut(&first.node.unwrap()).unwrap().ignores_stop = true;
    let availability = |availability| Command::SetAvailability { node: first.node.unwrap(), availability };
    world.request(availability(Availability::Cordoned)).unwrap();
    apply(&mut world, replicated("db:2", 1));
    assert!(world.tasks(DB).iter().any(|task| task.node.is_some() && task.node != first.node));
    world.request(availability(Availability::Active)).unwrap();
    let report = create_report(&world, &first, &["/data"], &[]);
    world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
    world.agents.get_mut(&first.node.unwrap()).unwrap().ignores_stop = false;
    world.run_for(60_000);
    let next = world.running(DB).remove(0);
    assert_eq!((next.node, world.running_images(DB)), (first.node, vec!["db:2".to_owned()]));
    assert_eq!(world.state.volumes_of(&next), [VOLUME]);
}

#[test]
fn replicas_stay_on_their_nodes_but_wait_for_none() {
    let mut world = start(replicated("db:1", 2));
    write(&mut world, &["/data"]);
    let list_nodes = |world: &World| Vec::from_iter(world.running(DB).iter().map(|task| task.node));
    let before = list_nodes(&world);
    apply(&mut world, replicated("db:2", 2));
    assert_eq!(list_nodes(&world), before);
    let first = world.running(DB).remove(0);
    lose_node_of(&mut world, &first);
    assert_eq!(world.running(DB).len(), 2);
    assert!(list_volumes(&world).is_empty());
}

#[test]
fn a_tmpfs_or_an_image_without_the_path_frees_the_slot() {
    let mut world = start(replicated("db:1", 1));
    write(&mut world, &["/data"]);
    let has_volume = |world: &World| !world.state.volumes_of(&world.running(DB)[0]).is_empty();
    apply(&mut world, replicated("db:2", 1));
    let task = world.running(DB).remove(0);
    let report = create_report(&world, &task, &[], &["/data"]);
    world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
    assert!(!has_volume(&world));
    apply(&mut world, replicated("db:1", 1));
    assert!(has_volume(&world), "the earlier image finds its data");

    let kind = MountKind::Tmpfs { size: None, mode: None, options: Vec::new() };
    let mounts = vec![Mount { kind, target: "/data/".to_owned(), read_only: false }];
    apply(&mut world, modify(replicated("db:1", 1), |spec| spec.template.container.mounts = mounts));
    assert!(!has_volume(&world));
    world.request(Command::RemoveVolume { name: VOLUME.to_owned(), force: true }).unwrap();
    assert!(world.service(DB).image_volumes.is_empty());
}

#[test]
fn a_report_gives_a_node_only_a_few_new_volumes_of_its_own_slot() {
    let mut world = start(replicated("db:1", 1));
    let task = world.running(DB).remove(0);
    let other = world.agents.keys().copied().find(|node| Some(*node) != task.node).unwrap();
    let report = TaskReport { node: other, ..create_report(&world, &task, &["/data"], &[]) };
    assert_eq!(report.level(), Level::IMAGE_VOLUMES);
    world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
    write(&mut world, &["data", "/", "/a/../b", "/a/", "/a\n", &"/long".repeat(40)]);
    assert!(list_volumes(&world).is_empty());

    // The usual name belongs to other data.
    world.propose(Command::ReportVolumes { node: other, held: Some(vec![VOLUME.to_owned()]) }).unwrap();
    write(&mut world, &["/data"]);
    assert_eq!(world.state.volumes_of(&task), [format!("{VOLUME}.{}", task.id)]);

    let paths = Vec::from_iter((0..40).map(|number| format!("/{number}")));
    write(&mut world, &Vec::from_iter(paths.iter().map(String::as_str)));
    assert_eq!(world.state.volumes_of(&task).len(), MAX_IMAGE_VOLUMES);
}

#[test]
fn jobs_and_services_of_swarm_get_no_volumes() {
    let of_swarm = modify(replicated("db:1", 1), |spec| spec.docker_settings = "{}".to_owned());
    for spec in [of_swarm, job("db:1", 1, 1)] {
        let mut world = start(spec);
        assert_eq!(world.running(DB).len(), 1);
        write(&mut world, &["/data"]);
        assert!(list_volumes(&world).is_empty());
    }
}

#[test]
fn only_an_image_volume_of_its_own_keeps_the_image_of_a_service() {
    let mut world = start(replicated("db:1@old", 1));
    let count_kept = |world: &World| {
        let services = [("db".to_owned(), replicated("db:1@new", 1))].into();
        let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
        list_data_images(&world.state, &spec).len()
    };
    assert_eq!(count_kept(&world), 0);
    // The name of this volume gets a suffix.
    let node = world.running(DB)[0].node.unwrap();
    world.propose(Command::ReportVolumes { node, held: Some(vec![VOLUME.to_owned()]) }).unwrap();
    write(&mut world, &["/data"]);
    assert_eq!(count_kept(&world), 1);
}

#[test]
fn the_task_with_the_data_of_a_replica_outlives_failing_successors() {
    let mut world = World::at_newest_level(3);
    world.limits.max_ended_tasks = 2;
    world.failing = false;
    apply(&mut world, replicated("missing:1", 2));
    write(&mut world, &[]);
    let first = world.running(DB).remove(0);
    world.failing = true;
    let now = world.now;
    world.agents.get_mut(&first.node.unwrap()).unwrap().fail(first.id, now);
    world.run_for(600_000);
    let ended =
        Vec::from_iter(world.tasks(DB).into_iter().filter(|task| task.is_final() && task.slot == first.slot));
    assert_eq!((ended.len(), ended[0].id), (3, first.id));
}

#[test]
fn a_removed_task_stays_until_its_node_can_know_the_name_of_its_volume() {
    let mut world = start(replicated("db:1", 1));
    let task = world.running(DB).remove(0);
    let other = world.agents.keys().copied().find(|node| Some(*node) != task.node).unwrap();
    world.propose(Command::ReportVolumes { node: other, held: Some(vec![VOLUME.to_owned()]) }).unwrap();
    write(&mut world, &["/data"]);
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_for(2_000);
    assert!(world.state.task(task.id).is_some_and(|task| task.is_final()));
    world.run_for(10_000);
    assert!(world.state.task(task.id).is_none());
}

#[test]
fn a_path_does_not_take_a_name_of_another_stack() {
    let mut world = start(replicated("db:1", 1));
    world.apply("shop_db", vec![("web", replicated("web:1", 1))]).unwrap();
    write(&mut world, &["/web/data"]);
    let task = world.running(DB).remove(0);
    assert_eq!(world.state.volumes_of(&task), [format!("shop_db_web_data-1.{}", task.id)]);
}

#[test]
fn different_paths_have_different_names() {
    for (path, expected) in [
        ("/data", "s_db_data-1"),
        ("//var/lib/./mysql/", "s_db_var_lib_mysql-1"),
        ("/a/b_c", "s_db_a_b.5fc-1"),
        ("/a.b", "s_db_a.2eb-1"),
    ] {
        assert_eq!(wharf_model::format_slot_volume_name("s", "db", path, "1"), expected);
    }
}

#[test]
fn an_untrusted_node_does_not_get_back_a_slot_that_runs_elsewhere() {
    let mut world = start(replicated("db:1", 1));
    let first = world.running(DB).remove(0);
    let lie = create_report(&world, &first, &["/invented"], &[]);
    crate::trust::distrust(&mut world, first.node.unwrap());
    lose_node_of(&mut world, &first);
    let second = world.running(DB).remove(0);
    assert_ne!(second.node, first.node);
    world.propose(Command::ReportTasks { reports: vec![lie] }).unwrap();
    assert!(list_volumes(&world).is_empty());
    assert!(world.state.task(second.id).unwrap().is_wanted());
}

#[test]
fn a_plan_warns_if_a_new_mount_hides_the_data_at_a_path_of_the_image() {
    let mut world = start(replicated("db:1", 1));
    let mounting = crate::world::spec::with_volume(replicated("db:1", 1));
    assert!(!list_warnings(&world, mounting.clone()).contains("stays behind"));
    write(&mut world, &["/data"]);
    let warnings = list_warnings(&world, mounting);
    assert!(warnings.contains("its data in /data stays behind"), "{warnings}");
}

fn rename(world: &mut World, name: &str, spec: ServiceSpec) {
    world.apply("shop", vec![(name, spec)]).unwrap();
    world.run_for(60_000);
}

fn list_volumes_of(world: &World, service: &str) -> Vec<String> {
    let tasks = world.running(service);
    tasks.iter().flat_map(|task| world.state.volumes_of(task)).map(Cow::into_owned).collect()
}

#[test]
fn a_renamed_service_gets_its_volume_when_the_old_task_has_ended() {
    let mut world = start(replicated("db:1", 1));
    write(&mut world, &["/data"]);
    let old = world.running(DB).remove(0);
    world.agents.get_mut(&old.node.unwrap()).unwrap().ignores_stop = true;
    rename(&mut world, "postgres", replicated("db:2", 1));
    world.recreate_replica();
    assert_eq!(world.state.volumes_of(&old), [VOLUME]);
    assert!(world.running("shop/postgres").is_empty());

    world.agents.get_mut(&old.node.unwrap()).unwrap().ignores_stop = false;
    world.run_for(60_000);
    assert_eq!(list_volumes_of(&world, "shop/postgres"), [VOLUME]);

    // It keeps the volume across a removal, and gives it back with the old name.
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_for(60_000);
    rename(&mut world, "postgres", replicated("db:2", 1));
    assert_eq!(list_volumes_of(&world, "shop/postgres"), [VOLUME]);
    rename(&mut world, "db", replicated("db:2", 1));
    assert_eq!(list_volumes_of(&world, DB), [VOLUME]);

    // The rename may also come while the stack is down.
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_for(60_000);
    rename(&mut world, "store", replicated("db:2", 1));
    assert_eq!(list_volumes_of(&world, "shop/store"), [VOLUME]);
}

#[test]
fn the_settings_tell_the_renamed_services_of_one_image_apart() {
    let cache = modify(replicated("db:1", 1), |spec| {
        spec.template.container.mounts = vec![volume_mount("shop_cache")];
    });
    let mut world = World::at_newest_level(3);
    for (db, other) in [("db", "cache"), ("postgres", "redis")] {
        world.apply("shop", vec![(db, replicated("db:1", 1)), (other, cache.clone())]).unwrap();
        world.run_for(60_000);
        if db == "db" {
            write(&mut world, &["/data"]);
        }
    }
    assert_eq!(list_volumes_of(&world, "shop/postgres"), [VOLUME]);
}

#[test]
fn a_newcomer_with_the_earlier_name_of_a_service_has_lost_no_data() {
    let with_volume = |name: &str| {
        let mut spec = replicated("db:1", 1);
        spec.template.container.mounts.push(volume_mount(name));
        spec
    };
    let plain = replicated("db:1", 1);
    for (first, newcomer) in [(plain.clone(), plain), (with_volume("shop_one"), with_volume("shop_two"))] {
        let mut world = start(first.clone());
        write(&mut world, &["/data"]);
        rename(&mut world, "postgres", first.clone());
        let services = [("postgres".to_owned(), first), ("db".to_owned(), newcomer)].into();
        let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
        let command = Command::ApplyStack { spec, expected_version: None };
        let effects = predict_data_effects(&world.state, &command, "shop", &DeclaredVolumes::new()).unwrap();
        assert!(effects.is_empty(), "{effects:?}");
    }
}

#[test]
fn only_a_plain_rename_passes_a_volume_on() {
    for (services, is_passed) in [
        (vec![("one", replicated("other:1@same", 1))], true),
        (vec![("one", replicated("other:1@different", 1))], false),
        (vec![("one", replicated("db:1@same", 1)), ("two", replicated("db:1@same", 1))], false),
    ] {
        let mut world = start(replicated("db:1@same", 1));
        write(&mut world, &["/data"]);
        world.apply("shop", services).unwrap();
        world.run_for(60_000);
        assert_eq!(world.running("shop/one").len(), 1);
        assert_eq!(!list_volumes_of(&world, "shop/one").is_empty(), is_passed);
    }
}

#[test]
fn a_renamed_service_keeps_its_anonymous_volumes_from_a_newcomer_with_its_old_name() {
    let renamed = modify(with_anonymous_volume(2), |spec| {
        spec.template.container.mounts[0].kind = volume_mount("shop_postgres_data-{{.Task.Slot}}").kind;
    });
    let mut world = start(with_anonymous_volume(2));
    rename(&mut world, "postgres", renamed.clone());
    let tasks = world.running("shop/postgres");
    let mut volumes = list_volumes_of(&world, "shop/postgres");
    volumes.sort();
    assert_eq!(volumes, [VOLUME, "shop_db_data-2"]);

    // The stored spec is what a service of an inactive profile has.
    let stored = (*world.state.service_named(&"shop/postgres".parse().unwrap()).unwrap().spec).clone();
    for spec in [renamed, stored] {
        world.apply("shop", vec![("postgres", spec), ("db", with_anonymous_volume(1))]).unwrap();
        world.run_for(60_000);
        assert_eq!(world.running("shop/postgres"), tasks);
        assert_eq!(list_volumes_of(&world, DB), ["shop_db.2_data-1"]);
    }
    for name in ["shop/postgres", DB] {
        let service = world.state.service_named(&name.parse().unwrap()).unwrap();
        let one_off = world.state.create_one_off(service, TaskTemplate::default()).unwrap();
        assert_eq!(one_off.container.volume_names().count(), 0, "a one-off of {name} has its own volume");
    }
}

#[test]
fn a_slot_takes_the_found_volume_of_its_usual_name() {
    for (name, replicas, is_trusted, is_taken) in [
        (VOLUME, 1, true, true),
        ("shop_db_var_lib_my.5fdb-1", 1, true, true),
        ("shop_db_data-2", 1, true, false),
        ("shop_db_data-1.7", 1, true, false),
        (VOLUME, 2, true, false),
        (VOLUME, 1, false, false),
    ] {
        let mut world = World::at_newest_level(3);
        let node = world.node(2);
        if !is_trusted {
            crate::trust::distrust(&mut world, node);
        }
        world.propose(Command::ReportVolumes { node, held: Some(vec![name.to_owned()]) }).unwrap();
        apply(&mut world, replicated("db:1", replicas));
        assert_eq!(list_volumes_of(&world, DB), Vec::from_iter(is_taken.then_some(name)), "{name}");
        assert_eq!(world.running(DB)[0].node == Some(node), is_taken, "{name}");
    }
}

#[test]
fn a_new_service_does_not_start_empty_beside_a_found_volume_of_an_earlier_name() {
    for (name, spec, is_loss) in [
        ("shop_db_data-1 shop_old_data-1", replicated("db:1", 1), true),
        ("shop_db_data-1 shop_db_data-1.7", replicated("db:1", 1), true),
        ("shop_db_data-1 shop_db_data-2", replicated("db:1", 1), false),
        ("shop_old_data-1", replicated("db:1", 1), true),
        ("shop_old_data-1", with_anonymous_volume(1), true),
        ("shop_old_cache-1", replicated("db:1", 1), false),
        (VOLUME, replicated("db:1", 1), false),
    ] {
        let mut world = World::at_newest_level(1);
        let node = world.node(0);
        let held = Some(name.split(' ').map(str::to_owned).collect());
        world.propose(Command::ReportVolumes { node, held }).unwrap();
        let declared = DeclaredVolumes::from([("db:1".to_owned(), vec!["/data".to_owned()])]);
        let services = [("db".to_owned(), spec)].into();
        let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
        let command = Command::ApplyStack { spec, expected_version: None };
        let effects = predict_data_effects(&world.state, &command, "shop", &declared).unwrap();
        assert_eq!(effects.iter().any(|effect| !effect.is_shown_by_file), is_loss, "{name}: {effects:?}");
    }
}

#[test]
fn a_rename_passes_no_volume_on_beside_a_found_one_of_the_new_name() {
    let mut world = start(replicated("db:1", 1));
    write(&mut world, &["/data"]);
    let node = world.running(DB)[0].node.unwrap();
    let held = Some(vec![VOLUME.to_owned(), "shop_postgres_data-1".to_owned()]);
    world.propose(Command::ReportVolumes { node, held }).unwrap();
    rename(&mut world, "postgres", replicated("db:1", 1));
    assert_eq!(list_volumes_of(&world, "shop/postgres"), ["shop_postgres_data-1"]);
}

#[test]
fn after_a_restore_a_slot_waits_for_the_node_that_may_have_its_volume() {
    let mut world = start(replicated("db:1", 1));
    write(&mut world, &[]);
    let node = world.running(DB)[0].node.unwrap();
    world.restore_backup(world.state.clone());
    let nodes = Vec::from_iter(world.agents.keys().copied());
    for other in nodes.into_iter().filter(|other| *other != node) {
        world.return_node(other);
        world.propose(Command::ReportVolumes { node: other, held: Some(Vec::new()) }).unwrap();
    }
    world.lose_node(node);
    world.run_for(60_000);
    let reason = world.unplaced_reason(DB);
    assert!(reason.contains("not connected since the cluster was restored"), "{reason}");

    world.return_node(node);
    world.propose(Command::ReportVolumes { node, held: Some(vec![VOLUME.to_owned()]) }).unwrap();
    apply(&mut world, replicated("db:2", 1));
    assert_eq!(list_volumes_of(&world, DB), [VOLUME]);
}

#[test]
fn after_a_restore_a_slot_finds_its_volume_on_a_node_that_it_has_got_since_the_backup() {
    let mut world = start(replicated("db:1", 1));
    write(&mut world, &[]);
    let first = world.running(DB)[0].node.unwrap();
    world.restore_backup(world.state.clone());
    let mut nodes = Vec::from_iter(world.agents.keys().copied().filter(|node| *node != first));
    let late = nodes.pop().unwrap();
    for node in nodes.into_iter().chain([first]) {
        world.return_node(node);
        world.propose(Command::ReportVolumes { node, held: Some(Vec::new()) }).unwrap();
    }
    apply(&mut world, replicated("db:2", 1));
    let reason = world.unplaced_reason(DB);
    assert!(reason.contains("not connected since the cluster was restored"), "{reason}");

    world.return_node(late);
    world.propose(Command::ReportVolumes { node: late, held: Some(vec![VOLUME.to_owned()]) }).unwrap();
    world.run_for(60_000);
    assert_eq!(list_volumes_of(&world, DB), [VOLUME]);
}

#[test]
fn a_disposable_path_ties_no_task_to_its_node() {
    let disposable = modify(replicated("db:1", 1), |spec| {
        spec.template.container.disposable_paths = ["/data".to_owned()].into();
    });
    assert_eq!(disposable.level(), Level::DISPOSABLE_PATHS);
    let mut world = start(replicated("db:1", 1));
    write(&mut world, &["/data"]);
    apply(&mut world, disposable);
    // An older agent does not know the key.
    write(&mut world, &["/data"]);
    let task = world.running(DB).remove(0);
    lose_node_of(&mut world, &task);
    assert_ne!(world.running(DB)[0].node, task.node);
    assert_eq!(list_volumes(&world), [VOLUME], "the earlier data stays");
    assert!(world.state.services_using_volume(VOLUME).is_empty());
}
