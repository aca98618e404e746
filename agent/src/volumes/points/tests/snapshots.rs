//! What becomes of snapshots over time, on a full disk, and without their agent.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime};

use tokio_util::sync::CancellationToken;

use super::super::{Draft, Keeping, Live, Loaded, Restore, WHOLE_VOLUME, expiry};
use super::{Disk, MIB, Node, create_wiki, migrate};
use crate::fixtures::StoredNode;
use crate::volumes::room::make_room;
use crate::volumes::snapshots::Snapshots;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn open(path: &Path, volumes: &Path) -> Live {
    let mut live = Live::open(path, volumes, CancellationToken::new()).unwrap();
    live.location = WHOLE_VOLUME.to_owned();
    live
}

impl Node {
    fn snapshots(&self) -> Snapshots {
        Snapshots::of(&self.volumes, "wiki")
    }

    fn list_snapshots(&self) -> Vec<String> {
        self.snapshots().list().unwrap().into_iter().map(|snapshot| snapshot.id).collect()
    }

    fn take_snapshot(&self, name: &str, live: Live) {
        let mut draft = Draft::begin(self.store(), live, Keeping::OnNode).unwrap();
        draft.run_round(true).unwrap();
        draft.keep_snapshot(name).unwrap();
    }

    fn restore(&self, snapshot: &str, previous: &str, live: &Live) {
        let store = self.store();
        let point = store.find_snapshot(snapshot).unwrap().unwrap();
        let restore = Restore::of(&store, previous);
        restore.keep(&Loaded::share(&store, &point, live.is_in_place).unwrap()).unwrap();
        restore.apply(live).and_then(|()| restore.finish()).unwrap();
    }
}

#[test]
fn only_the_snapshots_of_restores_expire_or_give_way() {
    let node = Node::new(Disk::Ext4, 100);
    let live = || open(&node.data, &node.volumes);
    node.write("film", 10 * MIB);
    node.take_snapshot("own", live());
    let old = node.describe();
    for name in ["a", "b", "c", "d"] {
        node.write("film", 10 * MIB);
        node.restore("own", name, &live());
    }
    assert_eq!(node.store().list_of_releases().unwrap(), []);
    assert!(expiry::expire(&node.volumes, SystemTime::now()).unwrap());
    assert_eq!(node.list_snapshots(), ["own", "b", "c", "d"]);

    make_room(&node.volumes, 35 << 20).unwrap_err();
    let mark = File::open(node.volumes.join(".points/wiki/replaced@b.needed")).unwrap();
    mark.set_modified(SystemTime::now() - DAY).unwrap();
    node.run("cat /dev/zero >filler || true");
    make_room(&node.volumes, 0).unwrap();
    assert_eq!(node.list_snapshots(), ["own", "c", "d"]);
    assert!(expiry::describe_given_up(&node.volumes).unwrap().contains("snapshot b of wiki"));

    node.run("rm filler");
    expiry::expire(&node.volumes, SystemTime::now() + 1000 * DAY).unwrap();
    assert_eq!(node.list_snapshots(), ["own"]);
    node.write("film", MIB);
    node.restore("own", "e", &live());
    assert_eq!(node.describe(), old);
}

#[test]
fn snapshots_become_plain_directories_and_fill_a_new_volume() {
    for disk in [Disk::Ext4, Disk::Btrfs] {
        let node = create_wiki(disk);
        node.run("rm uploads/[678]");
        let old = node.describe();
        let mut live = node.open(CancellationToken::new());
        "wiki.volume-id.7".clone_into(&mut live.owner);
        node.take_snapshot("one", live);
        migrate(&node);

        let (store, scratch) = (node.store(), node.volumes.join("scratch"));
        let restore = Restore::of(&store, "before");
        restore.keep(&Loaded::share(&store, "snapshot@one", false).unwrap()).unwrap();
        fs::remove_dir_all(&node.data).unwrap();
        restore.create(&scratch, &node.data).and_then(|()| restore.finish()).unwrap();
        assert!(restore.is_done().unwrap());
        assert_eq!(node.describe(), old);

        let listed = node.snapshots().list().unwrap();
        assert_eq!(listed[0].stack, "wiki.volume-id.7");
        node.snapshots().unpack().unwrap();
        assert_eq!(node.snapshots().list().unwrap(), listed);
        node.run("cd ..; rm -r _data ../.points; mv snapshots/one/_data .");
        assert_eq!(node.describe(), old);
    }
}

#[test]
fn a_snapshot_fits_a_project_in_place_and_its_upload() {
    let node = Node::new(Disk::Ext4, 64);
    node.run("mkdir -p content/d; echo a >content/d/file; ln content/d/file content/link");
    let in_place = || {
        let mut live = open(&node.data.join("content"), &node.volumes);
        live.is_in_place = true;
        live
    };
    node.take_snapshot("in-place", in_place());
    node.run("echo b >content/link");
    node.restore("in-place", "uploaded", &open(&node.data, &node.volumes));
    node.run("test $(cat content/d/file) = a; test content/link -ef content/d/file");
    node.restore("uploaded", "last", &in_place());
    node.run("test $(cat content/d/file) = b; test content/link -ef content/d/file");
}

#[test]
fn a_snapshot_of_level_9_is_restored_and_stays_as_it_is() {
    let node = StoredNode::unpack(9);
    let (volumes, data) = (node.find("data/volumes"), node.find("data/volumes/shop_data/_data"));
    let snapshots = Snapshots::of(&volumes, "shop_data");
    let (store, directory) = (snapshots.points(), snapshots.find_data("one").unwrap());
    let saved = fs::read(directory.join("file")).unwrap();
    super::run(&data, "echo changed >file; rm -r logs");
    let restore = Restore::of(&store, "before");
    restore.keep(&Loaded::copy(&store, open(&directory, &volumes)).unwrap()).unwrap();
    restore.apply(&open(&data, &volumes)).and_then(|()| restore.finish()).unwrap();
    super::run(&data, "diff -r . ../snapshots/one/_data; test twin -ef logs/large; echo later >file");
    assert_eq!(fs::read(directory.join("file")).unwrap(), saved);
    assert_eq!(snapshots.list().unwrap().len(), 3);
}

#[test]
fn a_snapshot_of_level_10_has_its_owner_also_after_a_reset() {
    let node = StoredNode::unpack(10);
    let [point, directory] = ["data/volumes", "reset/volumes"].map(|volumes| {
        let snapshots = Snapshots::of(&node.find(volumes), "shop_data").list().unwrap();
        snapshots.into_iter().find(|snapshot| snapshot.id == "one").unwrap().stack
    });
    assert!(point.starts_with("shop"), "{point}");
    assert_eq!(directory, point);
}

#[test]
fn a_snapshot_of_level_10_is_restored() {
    let node = StoredNode::unpack(10);
    let (volumes, data) = (node.find("data/volumes"), node.find("data/volumes/shop_data/_data"));
    let snapshots = Snapshots::of(&volumes, "shop_data");
    assert_eq!(snapshots.list().unwrap().len(), 2);
    let store = snapshots.points();
    let point = store.find_snapshot("one").unwrap().unwrap();
    super::run(&data, "echo changed >file; rm -r logs twin");
    let restore = Restore::of(&store, "before");
    restore.keep(&Loaded::share(&store, &point, /* is_in_place */ false).unwrap()).unwrap();
    restore.apply(&open(&data, &volumes)).and_then(|()| restore.finish()).unwrap();
    super::run(
        &data,
        "test $(cat file) = saved; test twin -ef logs/large; yes | head -c 2000000 | cmp - twin",
    );
}
