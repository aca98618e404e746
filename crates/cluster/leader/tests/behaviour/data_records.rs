//! The record of data: what the reports of nodes change in it, for each kind of storage, and what they
//! cannot.

use crate::{
    access::refuse,
    trust::distrust,
    volume_backups::{self, create_world, find_due},
    world::{World, spec::replicated},
};
use wharf_model::{
    DataFinding, DataId, DataRecord, DirectoryKey, MAX_DATA_WRITERS, Mode, Mount, MountKind, ServiceSpec,
    StackSpec, Task, TaskState, VolumeSpec,
    ids::{NodeId, Timestamp},
    level::Level,
};
use wharf_replicated::{
    access::Rights,
    command::{Command, FoundDirectory, ImageVolumeReport, TaskReport},
    event::Event,
    notices::list_notices,
    state::apply as apply_event,
};

pub(crate) const DB: &str = "shop/db";
pub(crate) const PATH: &str = "/srv/db";
pub(crate) const VOLUME: &str = "shop_data";
/// Volume that mounts a directory of its node.
const BOUND: &str = "shop_disk";

/// Returns a service that mounts a volume or a path at `/data`.
pub(crate) fn create_service(image: &str, source: &str) -> ServiceSpec {
    let kind = match DataId::parse(source) {
        DataId::Volume(_) => {
            MountKind::Volume { name: Some(source.to_owned()), nocopy: false, subpath: None }
        }
        DataId::Path(_) => MountKind::Bind {
            source: source.to_owned(),
            create_host_path: true,
            propagation: None,
            submounts: Default::default(),
        },
    };
    let mut spec = replicated(image, 1);
    spec.template.container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
    spec
}

/// Applies the stack `shop`, and lets no time pass.
fn submit(world: &mut World, service: ServiceSpec) {
    let options = [("type", "none"), ("o", "bind"), ("device", "/mnt/disk")];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("db".to_owned(), service)].into(),
        volumes: [(BOUND.to_owned(), VolumeSpec { options, ..VolumeSpec::default() })].into(),
        ..StackSpec::default()
    };
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
}

fn apply(world: &mut World, service: ServiceSpec) {
    submit(world, service);
    world.run_for(60_000);
}

/// Returns the newest task of `shop/db` after its placement. Its node has said nothing about it.
fn place(world: &mut World) -> Task {
    while world.run_leader() {}
    world.tasks(DB).into_iter().max_by_key(|task| task.id).unwrap()
}

fn create_report(task: &Task, state: TaskState, finding: DataFinding) -> TaskReport {
    let data = [("/data".to_owned(), finding)].into();
    TaskReport { task: task.id, node: task.node.unwrap(), state, data, ..TaskReport::default() }
}

fn report(world: &mut World, task: &Task, state: TaskState, finding: DataFinding) {
    world.propose(Command::ReportTasks { reports: vec![create_report(task, state, finding)] }).unwrap();
}

/// Lets the running tasks of a service write to `/data`.
pub(crate) fn write(world: &mut World, service: &str) {
    for task in world.running(service) {
        report(world, &task, TaskState::Running, DataFinding::Written);
    }
}

/// Lets the first task of `shop/db` write to the `VOLUME` of its image.
pub(crate) fn write_image_volume(world: &mut World) {
    let volumes = ImageVolumeReport { written: ["/data".to_owned()].into(), ..ImageVolumeReport::default() };
    let written = create_report(&world.running(DB)[0], TaskState::Running, DataFinding::Written);
    let reports = vec![TaskReport { image_volumes: Some(volumes.into()), ..written }];
    world.propose(Command::ReportTasks { reports }).unwrap();
}

fn find_record<'a>(world: &'a World, source: &str) -> &'a DataRecord {
    world.state.find_data(&DataId::parse(source)).unwrap()
}

fn list_writers(world: &World, source: &str) -> Vec<String> {
    let writers = find_record(world, source).list_writers().iter();
    writers.map(|writer| format!("{} {} {}", writer.service, writer.target, writer.image)).collect()
}

fn accept(source: &str, node: NodeId) -> Command {
    match DataId::parse(source) {
        DataId::Volume(_) => Command::UseVolume { name: source.to_owned(), node },
        DataId::Path(_) => Command::AcceptPath { path: source.to_owned(), node },
    }
}

#[test]
fn a_mount_becomes_data_with_its_first_write_and_stays_so() {
    for source in [VOLUME, BOUND, PATH] {
        let id = DataId::parse(source);
        let mut world = World::at_newest_level(2);
        submit(&mut world, create_service("db:1", source));
        let task = place(&mut world);
        assert!(!world.state.may_be_written(&id), "nothing has started on {source}");
        report(&mut world, &task, TaskState::Running, DataFinding::Unwritten);
        assert!(!world.state.may_be_written(&id) && list_writers(&world, source).is_empty(), "{source}");

        let written = create_report(&task, TaskState::Running, DataFinding::Written);
        assert!(!world.state.has_report(&written), "its only news is the write to {source}");
        write(&mut world, DB);
        assert!(world.state.has_report(&written), "{source}");
        report(&mut world, &task, TaskState::Running, DataFinding::Unwritten);
        assert!(world.state.may_be_written(&id) && find_record(&world, source).is_written(), "{source}");
        assert_eq!(list_writers(&world, source), ["shop/db /data db:1"]);
        world.recreate_replica();
    }
}

#[test]
fn an_empty_start_after_a_down_is_a_notice_until_its_dismissal_or_the_next_down() {
    for source in [BOUND, PATH] {
        let id = format!("started-empty:{source}");
        let is_shown = |world: &World| {
            let notices = list_notices(&world.state, &Rights::ADMIN, "shop");
            notices.into_iter().filter_map(|notice| notice.id).any(|shown| shown.to_string() == id)
        };
        let apply_anew = |world: &mut World, finding| {
            world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
            world.run_for(60_000);
            apply(world, create_service("db:1", source));
            let task = world.running(DB)[0].clone();
            report(world, &task, TaskState::Running, finding);
            task
        };
        let mut world = World::at_newest_level(1);
        apply(&mut world, create_service("db:1", source));
        write(&mut world, DB);
        let task = apply_anew(&mut world, DataFinding::StartedEmpty);
        assert!(is_shown(&world), "{source}");
        world.request(Command::DismissNotice { id: id.parse().unwrap() }).unwrap();
        report(&mut world, &task, TaskState::Running, DataFinding::StartedEmpty);
        assert!(!is_shown(&world), "{source}: the report only repeats it");
        apply_anew(&mut world, DataFinding::StartedEmpty);
        assert!(is_shown(&world), "{source}: it has happened again");
        world.recreate_replica();
        apply_anew(&mut world, DataFinding::Written);
        assert!(!is_shown(&world), "{source}: this service has found its data");
    }
}

#[test]
fn the_volume_of_an_image_has_its_writer_from_the_report_that_creates_it() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, replicated("db:1", 1));
    write_image_volume(&mut world);
    assert_eq!(list_writers(&world, "shop_db_data-1"), ["shop/db /data db:1"]);
}

#[test]
fn a_directory_that_was_not_watched_from_its_start_may_be_written() {
    for source in [BOUND, PATH] {
        let mut world = World::at_newest_level(2);
        // The agents of this world report no findings, like older ones.
        apply(&mut world, create_service("db:1", source));
        apply(&mut world, create_service("db:2", source));
        let task = world.running(DB).remove(0);
        report(&mut world, &task, TaskState::Running, DataFinding::Unwritten);
        assert!(world.state.may_be_written(&DataId::parse(source)), "{source}");
        assert!(!find_record(&world, source).is_written(), "{source}");
    }
}

#[test]
fn a_file_of_settings_is_no_data_once_an_upgraded_agent_has_looked_at_it() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, create_service("db:1", PATH));
    assert!(world.state.may_be_written(&DataId::parse(PATH)));
    let task = world.running(DB).remove(0);
    report(&mut world, &task, TaskState::Running, DataFinding::Unwritten);
    assert!(!world.state.may_be_written(&DataId::parse(PATH)));
}

#[test]
fn writers_outlive_their_stack_and_go_with_their_volume() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, create_service("db:1", VOLUME));
    write(&mut world, DB);
    apply(&mut world, create_service("db:2", VOLUME));
    world.apply("shop", vec![("postgres", create_service("db:3", VOLUME))]).unwrap();
    world.run_for(60_000);
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_for(60_000);
    assert_eq!(list_writers(&world, VOLUME), ["shop/db /data db:2", "shop/postgres /data db:3"]);
    assert_eq!(world.state.list_data_written_by("shop").count(), 1);

    let home = find_record(&world, VOLUME).list_homes().next().unwrap();
    let other = [world.node(0), world.node(1)].into_iter().find(|node| *node != home).unwrap();
    world.request(Command::UseVolume { name: VOLUME.to_owned(), node: other }).unwrap();
    assert_eq!(find_record(&world, VOLUME).find_last_writer().unwrap().node, other);

    world.request(Command::RemoveVolume { name: VOLUME.to_owned(), force: true }).unwrap();
    world.delete_volumes(other);
    assert_eq!(world.state.list_data_written_by("shop").count(), 0);
    world.recreate_replica();
}

#[test]
fn many_replicas_do_not_push_another_service_out_of_the_writers() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, create_service("db:1", VOLUME));
    let mut many = replicated("web:1", 80);
    many.template.container.mounts = create_service("web:1", VOLUME).template.container.mounts;
    world.apply("shop", vec![("web", many)]).unwrap();
    world.run_for(600_000);
    let writers = list_writers(&world, VOLUME);
    assert_eq!((writers.len(), writers[0].as_str()), (MAX_DATA_WRITERS, "shop/db /data db:1"));
}

#[test]
fn a_node_speaks_only_about_the_writable_mounts_of_its_own_tasks() {
    let mut world = World::at_newest_level(2);
    let mut reader = create_service("db:1", VOLUME);
    reader.template.container.mounts[0].read_only = true;
    apply(&mut world, reader);
    let task = world.running(DB).remove(0);
    let before = find_record(&world, VOLUME).clone();
    let other = [world.node(0), world.node(1)].into_iter().find(|node| Some(*node) != task.node).unwrap();
    let missing = create_report(&task, TaskState::Running, DataFinding::Missing);
    let reports = vec![
        create_report(&task, TaskState::Running, DataFinding::Written),
        TaskReport { node: other, ..missing.clone() },
        TaskReport { data: [(PATH.to_owned(), DataFinding::Missing)].into(), ..missing },
    ];
    world.propose(Command::ReportTasks { reports }).unwrap();
    assert_eq!(*find_record(&world, VOLUME), before);
    assert!(world.state.find_data(&DataId::parse(PATH)).is_none());
}

#[test]
fn missing_data_ends_when_it_is_back_or_accepted() {
    for (source, is_accepted) in [(BOUND, false), (BOUND, true), (PATH, false), (PATH, true)] {
        let mut world = World::at_newest_level(1);
        let node = world.node(0);
        apply(&mut world, create_service("db:1", source));
        write(&mut world, DB);
        let old = world.running(DB).remove(0);
        let services =
            vec![("db", create_service("db:1", source)), ("second", create_service("db:1", source))];
        let spec = StackSpec {
            name: "shop".to_owned(),
            services: services.into_iter().map(|(name, spec)| (name.to_owned(), spec)).collect(),
            volumes: world.state.stack("shop").unwrap().volumes.clone(),
            ..StackSpec::default()
        };
        world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
        while world.run_leader() {}
        let waiting = world.tasks("shop/second").remove(0);
        report(&mut world, &waiting, TaskState::Preparing, DataFinding::Missing);
        report(&mut world, &old, TaskState::Running, DataFinding::Written);
        assert!(find_record(&world, source).is_missing_on(node), "an older task has the old {source}");
        world.recreate_replica();

        if is_accepted {
            assert_eq!(refuse(&world, &accept(source, node)), "");
            world.request(accept(source, node)).unwrap();
        } else {
            report(&mut world, &waiting, TaskState::Preparing, DataFinding::Written);
        }
        let record = find_record(&world, source);
        assert_eq!(
            (record.is_missing(), record.find_acceptance(node).is_some()),
            (false, is_accepted),
            "{source}"
        );
    }
}

#[test]
fn only_missing_data_of_ones_own_stacks_can_be_accepted() {
    let mut world = World::at_newest_level(1);
    let command = accept(PATH, world.node(0));
    let unknown = refuse(&world, &command);
    world.apply("blog", vec![("db", create_service("db:1", PATH))]).unwrap();
    world.run_for(60_000);
    assert!(!unknown.is_empty() && refuse(&world, &command) == unknown, "the refusal reveals nothing");
    assert!(world.request(command).unwrap_err().to_string().contains("no task waits"));
}

#[test]
fn a_volume_of_another_stack_follows_its_directory_unless_that_is_still_written() {
    for is_removed in [true, false] {
        let mut world = World::at_newest_level(2);
        apply(&mut world, create_service("db:1", BOUND));
        write(&mut world, DB);
        let home = world.running(DB)[0].node.unwrap();
        let bound = world.state.volume(BOUND).unwrap().spec.clone();
        if is_removed {
            world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
        }
        // Only the data can now lead a task to that node.
        world.request(Command::UseVolume { name: "other_data".to_owned(), node: home }).unwrap();
        let mut busy = create_service("other:1", "other_data");
        busy.mode = Mode::Replicated { replicas: 3 };
        world.apply("other", vec![("busy", busy)]).unwrap();
        world.run_for(60_000);

        let spec = StackSpec {
            name: "store".to_owned(),
            services: [("db".to_owned(), create_service("db:1", "store_disk"))].into(),
            volumes: [("store_disk".to_owned(), bound)].into(),
            ..StackSpec::default()
        };
        world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
        world.run_for(60_000);
        assert_eq!(world.running("store/db")[0].node == Some(home), is_removed);
    }
}

/// Lets a node say that `shop/db.1` has last used the path there at the time `used`.
fn report_found(world: &mut World, node: NodeId, used: u64) {
    let key = DirectoryKey { service: DB.parse().unwrap(), slot: 1, source: PATH.into() };
    let directories = vec![FoundDirectory { key, used: Timestamp(used) }];
    world.propose(Command::ReportFoundDirectories { node, directories }).unwrap();
}

#[test]
fn a_slot_returns_to_the_node_that_has_last_had_its_path_in_an_earlier_cluster() {
    for uses in [[(1, 5), (2, 9)], [(2, 9), (1, 5)]] {
        let mut world = World::at_newest_level(3);
        for (index, used) in uses {
            let node = world.node(index);
            report_found(&mut world, node, used);
        }
        world.recreate_replica();
        assert!(world.state.may_be_written(&DataId::parse(PATH)));
        apply(&mut world, create_service("db:1", PATH));
        let (other, home) = (world.node(0), world.node(2));
        assert_eq!(world.running(DB)[0].node, Some(home));

        world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
        world.run_for(60_000);
        report_found(&mut world, other, 20);
        assert!(find_record(&world, PATH).list_homes().eq([home]), "this cluster has used the path");
    }
}

#[test]
fn a_path_with_placeholders_leads_each_slot_to_its_node_in_a_new_cluster_and_after_a_rename() {
    let mut world = World::at_newest_level(3);
    let homes = [world.node(2), world.node(1)];
    for (slot, node) in (1..).zip(homes) {
        let key =
            DirectoryKey { service: DB.parse().unwrap(), slot, source: format!("{PATH}-{slot}").into() };
        let directories = vec![FoundDirectory { key, used: Timestamp(5) }];
        world.propose(Command::ReportFoundDirectories { node, directories }).unwrap();
    }
    let mut spec = create_service("db:1", "/srv/db-{{.Task.Slot}}");
    spec.mode = Mode::Replicated { replicas: 2 };
    for name in ["db", "postgres"] {
        world.apply("shop", vec![(name, spec.clone())]).unwrap();
        world.run_for(60_000);
        let mut tasks = world.running(&format!("shop/{name}"));
        tasks.sort_by_key(|task| task.slot);
        assert_eq!(Vec::from_iter(tasks.iter().filter_map(|task| task.node)), homes, "{name}");
    }
}

#[test]
fn only_the_first_report_of_a_trusted_node_brings_a_path() {
    let mut world = World::at_newest_level(2);
    let [known, untrusted] = [world.node(0), world.node(1)];
    world.propose(Command::ReportVolumes { node: known, held: Some(Vec::new()) }).unwrap();
    distrust(&mut world, untrusted);
    for node in [known, untrusted] {
        report_found(&mut world, node, 5);
    }
    assert!(world.state.find_data(&DataId::parse(PATH)).is_none());
}

#[test]
fn no_backup_is_due_while_the_data_is_missing() {
    let mut world = create_world();
    volume_backups::apply(&mut world, "shop", "@hourly", "password").unwrap();
    world.run_for(2 * 3_600_000);
    assert!(find_due(&world).is_some());
    let task = world.running(DB).remove(0);
    report(&mut world, &task, TaskState::Running, DataFinding::Missing);
    assert_eq!(find_due(&world), None);
    write(&mut world, DB);
    assert!(find_due(&world).is_some());
}

#[test]
fn older_levels_keep_the_stored_form_of_a_volume() {
    let mut world = World::with_nodes(1);
    world.propose(Command::RaiseLevel { to: Level::EIGHTH }).unwrap();
    apply(&mut world, create_service("db:1", VOLUME));
    assert!(world.state.may_be_written(&DataId::parse(VOLUME)));

    let mut state = world.state.clone();
    apply_event(
        &mut state,
        &Event::VolumeMissing { name: VOLUME.into(), node: world.node(0), is_missing: true },
    );
    let stored = serde_json::to_value(state.volume(VOLUME).unwrap()).unwrap();
    let keys = Vec::from_iter(stored.as_object().unwrap().keys().map(String::as_str));
    assert!(keys.contains(&"nodes") && keys.contains(&"missing_on") && !keys.contains(&"data"), "{keys:?}");
}
