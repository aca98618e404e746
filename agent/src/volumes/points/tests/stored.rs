//! Points and snapshots that real agents of feature levels 9 and 10 have stored.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use tokio_util::sync::CancellationToken;
use wharf_model::DataId;

use super::super::manifest::{Content, Manifest};
use super::super::roles::Role;
use super::{BACKUP, Disk, MIB, Node};
use crate::fixtures::StoredNode;
use crate::volumes::points::{Live, Return, Store, complete_points};
use crate::volumes::snapshots::Snapshots;

#[test]
fn a_stored_point_and_the_data_that_its_return_has_set_aside_come_back() {
    for node in [9, 10].map(StoredNode::unpack) {
        return_to_stored_points(&node);
    }
}

fn return_to_stored_points(node: &StoredNode) {
    let (volumes, data) = (node.find("data/volumes"), node.find("data/volumes/shop_data/_data"));
    let store = Store::of(&volumes, &DataId::parse("shop_data"));
    let mut headers = store.list_headers().unwrap();
    headers.retain(|header| Role::of(&header.summary.name).is_none());
    let [point, aside] = &headers[..] else { panic!("not two points") };
    assert_eq!(aside.set_aside_for, point.summary.name);
    assert!(store.has_begun_return(&aside.summary.name).unwrap());

    for (header, text) in [(aside, "later"), (point, "saved")] {
        fs::remove_file(data.join("link")).unwrap();
        fs::remove_dir_all(data.join("logs")).unwrap();
        let mut live = Live::open(&data, &volumes, CancellationToken::new()).unwrap();
        live.location = "the volume".to_owned();
        let step = Return { store: &store, live: &live, point: &header.summary.name };
        let previous = format!("before-{text}");
        step.prepare().unwrap().check().unwrap();
        step.set_aside(&previous).unwrap();
        step.replace(&previous).unwrap();

        assert_eq!(fs::read_to_string(data.join("file")).unwrap().trim(), text);
        assert_eq!(fs::read_link(data.join("link")).unwrap(), Path::new("file"));
        assert!(fs::read(data.join("logs/large")).unwrap() == b"y\n".repeat(1_000_000));
        let [file, large, twin] =
            ["file", "logs/large", "twin"].map(|name| data.join(name).metadata().unwrap());
        assert_eq!((file.uid(), file.gid(), large.ino()), (70, 71, twin.ino()));
    }
}

/// Takes a point as feature level 9 did on a tight disk: with hard links to the live files.
fn take_linked(node: &Node, name: &str) {
    node.take(name);
    let store = node.store();
    store.settle(name).unwrap();
    let Manifest { header, mut entries } = store.read(name).unwrap();
    for entry in &mut entries {
        let Some(content) = entry.content.as_mut().filter(|content| content.size > 0) else { continue };
        let link = store.locate_file(content.file);
        fs::remove_file(&link).unwrap();
        fs::hard_link(node.data.join(super::super::live::to_path(&entry.path)), link).unwrap();
        *content = Content { is_link: true, is_copy: false, original: None, ..content.clone() };
    }
    store.write(&Manifest::new(header, entries)).unwrap();
}

#[test]
fn a_point_with_links_is_completed_where_there_is_room_or_a_backup() {
    for has_room in [true, false] {
        let node = Node::new(Disk::Ext4, 100);
        for (path, size) in [("film", 12 * MIB), ("deleted", 2 * MIB), ("master.lock", 33)] {
            node.write(path, size);
        }
        let old = node.describe();
        take_linked(&node, "r1");
        node.run("rm deleted");
        let is_incomplete = || node.store().list().unwrap()[0].is_incomplete;
        let other = node.volumes.join("other");
        node.fill(&other, 15 * MIB as u64);
        complete_points(&node.volumes).unwrap();
        assert!(is_incomplete());
        node.run(r#"test "$(stat -c %h master.lock film | xargs)" = "1 2""#);

        if has_room {
            fs::remove_file(&other).unwrap();
        } else {
            node.back_up();
        }
        complete_points(&node.volumes).unwrap();
        assert!(!is_incomplete());
        assert_eq!(node.store().list().unwrap()[0].backup == BACKUP, !has_room);
        node.check_links();
        let _ = fs::remove_file(other);
        node.tamper("film");
        node.return_to("r1", "r2");
        assert_eq!(node.describe(), old);
    }
}

#[test]
fn the_points_of_level_9_are_found_by_their_path() {
    let node = StoredNode::unpack(9);
    let memory = node.read_json::<serde_json::Value>("data/seen-data/*").remove(0);
    let store = Store::of(&node.find("data/volumes"), &DataId::parse(memory["path"].as_str().unwrap()));
    assert_eq!(store.list().unwrap().len(), 2);
}

#[test]
fn of_the_snapshots_of_level_9_only_that_of_the_restore_expires() {
    let node = StoredNode::unpack(9);
    let snapshots = Snapshots::of(&node.find("data/volumes"), "shop_data");
    let names = Vec::from_iter(snapshots.list().unwrap().into_iter().map(|snapshot| snapshot.id));
    assert_eq!(names.len(), 2, "{names:?}");
    for name in names {
        assert_eq!(snapshots.find_expiring(&name).is_some(), name != "one", "{name}");
    }
}
