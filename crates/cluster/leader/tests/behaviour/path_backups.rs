//! Default backups of host paths: which get a stand-in, and what that means for their services.

use crate::{
    access::permit,
    data_records::{DB, PATH, create_service, write},
    default_backups::{DAY, apply, describe_omissions, list_due, set_repository},
    trust::distrust,
    world::World,
};
use wharf_model::{Author, NodeDescription, ServiceSpec, VolumeSpec};
use wharf_replicated::{
    backup::{find_stack_without_stand_in, has_other_writer, list_paths_to_measure, name_stand_in},
    command::{Command, DirectoryReport},
};

const STAND_IN: &str = "shop_path.srv.db";

/// Returns a cluster in which `db` has written its path on one of two nodes.
fn start(db: ServiceSpec) -> World {
    let mut world = start_unwritten(db);
    write(&mut world, DB);
    world
}

fn start_unwritten(db: ServiceSpec) -> World {
    let mut world = World::at_newest_level(2);
    for node in Vec::from_iter(world.state.nodes().cloned()) {
        let description = NodeDescription { keeps_points: true, ..(*node.description).clone() };
        world.propose(Command::DescribeNode { node: node.id, description }).expect("the node exists");
    }
    set_repository(&mut world);
    apply(&mut world, db, None);
    world
}

fn measure(world: &mut World, omission: &str) {
    let node = world.running(DB)[0].node.expect("the task runs");
    let (stack, path, omission) = ("shop".to_owned(), PATH.to_owned(), omission.to_owned());
    world
        .propose(Command::RecordPathMeasurement { stack, path, node, omission })
        .expect("it is never rejected");
    world.recreate_replica();
}

fn is_due(world: &mut World) -> bool {
    world.run_for(DAY);
    list_due(world).concat().contains(STAND_IN)
}

#[test]
fn a_path_is_saved_with_its_stack_while_it_is_small() {
    let mut world = start(create_service("db:1", PATH));
    assert_eq!(list_paths_to_measure(&world.state).len(), 1);
    measure(&mut world, "it has more than 10 GiB");
    assert!(world.state.volume(STAND_IN).is_none());
    let said = describe_omissions(&world);
    assert!(said.starts_with("not-saved:/srv/db") && said.contains("more than 10 GiB"), "{said}");
    world.request(Command::DismissNotice { id: "not-saved:/srv/db".parse().unwrap() }).unwrap();
    assert_eq!(describe_omissions(&world), "");

    measure(&mut world, "");
    world.run_for(DAY);
    assert_eq!(list_due(&world), ["shop_files shop_path.srv.db"]);

    measure(&mut world, "it has more than 10 GiB");
    assert!(!is_due(&mut world));
    assert!(describe_omissions(&world).contains("leave out /srv/db, because it has more"));
    measure(&mut world, "");
    apply(&mut world, ServiceSpec { author: Author::User(Vec::new()), ..create_service("db:1", PATH) }, None);
    assert!(is_due(&mut world) && list_paths_to_measure(&world.state).len() == 1);
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    assert!(!is_due(&mut world));
}

#[test]
fn a_directory_that_no_container_has_written_is_saved_or_named() {
    let mut world = start_unwritten(create_service("db:1", PATH));
    let task = world.running(DB).remove(0);
    let reports = vec![DirectoryReport { task: task.id, path: PATH.into(), is_local: true }];
    world.propose(Command::ReportDirectories { node: task.node.unwrap(), reports }).unwrap();
    measure(&mut world, "");
    assert!(is_due(&mut world));
    assert_eq!(describe_omissions(&world), "");

    for (source, is_named) in [(PATH, true), ("/etc/localtime", false), ("/srv/app.sock", false)] {
        let mut reader = create_service("db:1", source);
        reader.template.container.mounts[0].read_only = true;
        let mut world = start_unwritten(reader);
        let said = describe_omissions(&world);
        assert_eq!(said.starts_with(&format!("not-saved:{source}")), is_named, "{said}");
        let id = format!("not-saved:{source}").parse().unwrap();
        assert_eq!(world.request(Command::DismissNotice { id }).is_ok(), is_named);
        assert_eq!(describe_omissions(&world), "");
    }
}

#[test]
fn a_write_makes_a_directory_below_etc_data() {
    let cases = [("/etc/pihole", true), ("/usr/local/app", true), ("/etc/ssl/certs", false), ("/etc", false)];
    for (source, is_data) in cases {
        let mut world = start_unwritten(create_service("db:1", source));
        let node = world.running(DB)[0].node.unwrap();
        assert_eq!(world.state.directories_on(node).count(), 0, "{source}");
        write(&mut world, DB);
        let (stack, path) = ("shop".to_owned(), source.to_owned());
        world.propose(Command::RecordPathMeasurement { stack, path, node, omission: String::new() }).unwrap();
        world.run_for(DAY);
        world.recreate_replica();
        assert_eq!(list_due(&world).concat().contains("shop_path."), is_data, "{source}");
        assert_eq!(describe_omissions(&world), "");

        world.lose_node(node);
        world.run_for(60_000);
        let is_elsewhere = world.running(DB).iter().any(|task| task.node != Some(node));
        assert_eq!(is_elsewhere, !is_data, "{source}");
    }
}

#[test]
fn a_path_needs_both_permits_and_a_trusted_node() {
    let mut world = start(ServiceSpec { author: Author::User(Vec::new()), ..create_service("db:1", PATH) });
    for (permits, lacking) in [(&[][..], "backup:cluster"), (&["backup:cluster"][..], "bind:/srv/db")] {
        if !permits.is_empty() {
            permit(&mut world, "shop", permits);
        }
        measure(&mut world, "");
        assert!(world.state.volume(STAND_IN).is_none());
        assert!(describe_omissions(&world).ends_with(lacking), "{}", describe_omissions(&world));
    }
    permit(&mut world, "shop", &["backup:cluster", "bind:/srv/db"]);
    measure(&mut world, "");
    assert!(is_due(&mut world));
    let node = world.running(DB)[0].node.unwrap();
    distrust(&mut world, node);
    assert!(!is_due(&mut world) && describe_omissions(&world).contains("is not trusted"));
}

#[test]
fn a_restore_stops_the_writers_and_brings_them_to_the_new_node() {
    let mut world = start(create_service("db:1", PATH));
    measure(&mut world, "");
    let old = world.running(DB)[0].node.unwrap();
    assert!(!has_other_writer(&world.state, world.state.volume(STAND_IN).unwrap(), old, &[STAND_IN]));
    assert!(world.request(Command::RemoveVolume { name: STAND_IN.to_owned(), force: false }).is_err());
    world.propose(Command::HoldVolumes { names: vec![STAND_IN.to_owned()], number: 7 }).unwrap();
    world.run_for(60_000);
    assert!(world.running(DB).is_empty() && world.running("shop/web").len() == 1);
    world.propose(Command::ReleaseVolumes { number: 7 }).unwrap();
    world.run_for(60_000);
    assert_eq!(world.running(DB)[0].node, Some(old));

    world.lose_node(old);
    world.run_for(60_000);
    world.propose(Command::RemoveNode { node: old, force: true }).unwrap();
    world.run_for(60_000);
    assert!(world.running(DB).is_empty());
    let new = world.state.nodes().next().unwrap().id;
    world.propose(Command::AcceptVolumeData { name: STAND_IN.to_owned(), node: new }).unwrap();
    world.run_for(60_000);
    assert_eq!(world.running(DB)[0].node, Some(new));
    assert!(is_due(&mut world));
}

#[test]
fn an_ordinary_volume_does_not_pass_for_a_stand_in() {
    let mut world = start(create_service("db:1", PATH));
    assert_eq!(find_stack_without_stand_in(&world.state, STAND_IN).as_deref(), Some("shop"));
    assert_eq!(find_stack_without_stand_in(&world.state, "shop_path.srv.other"), None);
    let name = STAND_IN.to_owned();
    world.request(Command::CreateVolume { name, spec: VolumeSpec::default(), node: None }).unwrap();
    assert_eq!(find_stack_without_stand_in(&world.state, STAND_IN).as_deref(), Some("shop"));

    let mut world = start(create_service("db:1", PATH));
    measure(&mut world, "");
    assert_eq!(find_stack_without_stand_in(&world.state, STAND_IN), None);
}

#[test]
fn different_paths_have_different_stand_ins() {
    let long = format!("/{}", "a".repeat(300));
    let paths = ["/srv/db", "/srv.db", "/srv db", "/srv/dü", long.as_str(), &long[..299]];
    let names = paths.map(|path| name_stand_in("shop", path));
    assert_eq!(names[0], STAND_IN);
    assert_eq!(std::collections::BTreeSet::from_iter(&names).len(), paths.len());
    assert!(names.iter().all(|name| name.is_ascii() && name.len() < 120), "{names:?}");
}
