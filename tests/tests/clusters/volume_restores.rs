//! The space that snapshots and restores take.

use crate::volume_limits::Disk;
use std::{fs, path::PathBuf};
use wharf_tests::{Cluster, Options, import_busybox};

const MIB: usize = 1 << 20;

/// The volume `files` on ext4 of 100 MiB, of which 10 are the reserve.
struct Node {
    _disk: Disk,
    cluster: Cluster,
    data: PathBuf,
    /// Options that name a repository.
    repository: String,
}

impl Node {
    fn start() -> Self {
        let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_disk() });
        let disk = Disk::mount_with_size(&cluster, "a1", "mkfs.ext4 -m 0 -b 4096", 100 << 20);
        cluster.run_line("volume create files --node a1");
        cluster.run_line(&format!("run --rm -v files:/data {} true", import_busybox(&cluster, "1")));
        fs::create_dir(cluster.path("repository")).expect("create a directory");
        cluster.run_line(&format!("secret create word {}", cluster.write_file("password", "word")));
        let repository = format!("--repository {} --secret password=word", cluster.path("repository"));
        Node { _disk: disk, data: cluster.path("a1/volumes/files/_data").into(), cluster, repository }
    }

    fn write(&self, name: &str, byte: u8, mebibytes: usize) {
        fs::write(self.data.join(name), vec![byte; mebibytes * MIB]).expect("write a file");
    }

    fn read_first_byte(&self, name: &str) -> u8 {
        fs::read(self.data.join(name)).expect("the file exists")[0]
    }
}

#[test]
fn snapshots_share_their_files_and_outlive_a_deletion() {
    let mut node = Node::start();
    let cluster = &node.cluster;
    node.write("film", 1, 30);
    for name in ["one", "two", "three"] {
        fs::write(node.data.join("name"), name).expect("write a file");
        cluster.run_line(&format!("volume snapshot files --name {name}"));
    }
    cluster.run_line("volume rm files --snapshot one --yes");
    cluster.run_line("volume rm files --yes");
    cluster.run_line("volume create files --node a1");
    assert_eq!(cluster.run_line("volume snapshots files -o name"), "", "the name has a new owner");
    cluster.wait_for_exit("volume undelete files --as old", 0, &[]);
    cluster.wait_for_output("volume snapshots old -o name", &["two\nthree"]);
    node.data = cluster.path("a1/volumes/old/_data").into();
    fs::remove_file(node.data.join("film")).expect("remove a file");
    cluster.run_line("volume restore old --snapshot two --yes");
    assert_eq!(node.read_first_byte("film"), 1);

    // A write in place reaches no snapshot.
    node.write("film", 2, 1);
    let copy = cluster.path("film");
    cluster.run_line(&format!("cp --snapshot three old:/film {copy}"));
    assert!(fs::read(copy).expect("the file exists") == vec![1; 30 * MIB]);
}

#[test]
fn a_restore_needs_room_for_one_copy_of_the_backup_and_names_what_is_missing() {
    let node = Node::start();
    let Node { cluster, repository, .. } = &node;
    let restore = format!("volume restore files --backup latest --yes {repository}");
    node.write("film", 1, 33);
    cluster.run_line(&format!("volume backup files {repository}"));
    node.write("film", 2, 33);
    cluster.run_line(&restore);
    assert_eq!(node.read_first_byte("film"), 1);
    let previous = cluster.run_line("volume snapshots files -o name");
    fs::remove_file(node.data.join("film")).expect("remove a file");
    cluster.run_line(&format!("volume restore files --snapshot {} --yes", previous.trim()));
    assert_eq!(node.read_first_byte("film"), 2);
    for name in cluster.run_line("volume snapshots files -o name").lines() {
        cluster.run_line(&format!("volume rm files --snapshot {name} --yes"));
    }

    // Each of these files takes a whole block, so the disk fills during the download.
    fs::remove_file(node.data.join("film")).expect("remove a file");
    for number in 0..5000 {
        fs::write(node.data.join(number.to_string()), "x").expect("write a file");
    }
    cluster.run_line(&format!("volume backup files {repository}"));
    let disk = nix::sys::statvfs::statvfs(&node.data).expect("the disk is mounted");
    node.write("film", 3, (disk.blocks_available() * disk.fragment_size()) as usize / MIB - 13);
    cluster.expect_refusal(&restore, "MiB of disk space are missing");
    assert_eq!(node.read_first_byte("film"), 3);
}
