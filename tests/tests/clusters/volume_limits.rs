//! Volumes on btrfs, XFS and ext4: size limits, and the space for copies.
//!
//! Many kernels for tests have no project quotas, which limits on XFS and ext4 need. So only their refusal is
//! tested.

use std::{
    fs::{self, File},
    process::Command,
};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// File system with the volumes of an agent. It is unmounted on drop.
pub(crate) struct Disk(String);

impl Disk {
    /// Creates a file system with a command such as `mkfs.xfs`, and mounts it.
    fn mount(cluster: &Cluster, agent: &str, format: &str) -> Self {
        // This is the smallest size of XFS.
        Disk::mount_with_size(cluster, agent, format, 300 << 20)
    }

    pub(crate) fn mount_with_size(cluster: &Cluster, agent: &str, format: &str, bytes: u64) -> Self {
        let file = cluster.path(&format!("{agent}.disk"));
        let directory = cluster.path(&format!("{agent}/volumes"));
        File::create_new(&file).and_then(|file| file.set_len(bytes)).expect("create a file");
        fs::create_dir_all(&directory).expect("create a directory");
        run(&format!("{format} -q {file}"));
        run(&format!("mount -o loop {file} {directory}"));
        Disk(directory)
    }

    fn enable_btrfs_quotas(&self) {
        run(&format!("btrfs quota enable {}", self.0));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The test has its result already.
        let _ = Command::new("umount").args(["--lazy", &self.0]).status();
    }
}

pub(crate) fn run(line: &str) {
    let (program, args) = line.split_once(' ').expect("the command has arguments");
    let output = Command::new(program).args(args.split(' ')).output().expect("the program exists");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Starts two nodes, and returns an image.
fn start_cluster() -> (Cluster, String) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_disk() });
    let image = import_busybox(&cluster, "1");
    (cluster, image)
}

fn apply(cluster: &Cluster, image: &str, size: &str) {
    cluster.apply(&format!(
        "name: shop
services:
  db: {{image: '{image}', command: [sleep, 1d], stop_signal: SIGKILL, volumes: ['data:/data']}}
volumes:
  data: {{driver_opts: {{size: {size}}}}}
"
    ));
}

/// Starts the service on a1, and writes a file that must follow the volume.
fn start_service(cluster: &Cluster, image: &str) {
    cluster.run_line("node cordon a2");
    apply(cluster, image, "8M");
    cluster.run_line("node activate a2");
    cluster.run_ok(&["exec", "shop/db.1", "--", "sh", "-c", "echo first >/data/kept"]);
    check_limit(cluster, "a1", 8);
    cluster.wait_for_output("volume ls", &["/8MiB"]);
}

/// Checks that the task on `node` can write more than half of its limit, but not more than the limit.
#[track_caller]
pub(crate) fn check_limit(cluster: &Cluster, node: &str, mib: u64) {
    let list_tasks = || cluster.running_tasks("shop/db");
    wait_until("the task runs", 60, list_tasks, |tasks| tasks.len() == 1 && tasks[0].node == node);
    let script = "cat /data/kept; dd if=/dev/zero of=/data/large bs=256K count=128 2>&1; stat -c %s /data/large; \
                  rm /data/large; sync /data";
    let output = cluster.run_ok(&["exec", "shop/db.1", "--", "sh", "-c", script]);
    let is_refused = output.contains("quota exceeded");
    let written: u64 = output.lines().last().and_then(|line| line.parse().ok()).unwrap_or_default();
    assert!(output.contains("first") && is_refused && (mib << 19..=mib << 20).contains(&written), "{output}");
}

/// Checks the limit of the volume on `node` after a snapshot, a restore and a change.
fn check_later_limits(cluster: &Cluster, image: &str, node: &str) {
    cluster.run_line("exec shop/db.1 -- dd if=/dev/urandom of=/data/saved bs=1M count=5");
    cluster.run_line("volume snapshot shop_data --name large");
    cluster.run_ok(&["exec", "shop/db.1", "--", "sh", "-c", "rm /data/saved; sync /data"]);
    check_limit(cluster, node, 8);
    cluster.run_line("volume snapshot shop_data --name one");
    cluster.run_line("volume restore shop_data --snapshot one --yes");
    check_limit(cluster, node, 8);
    apply(cluster, image, "20M");
    cluster.run_line("restart shop/db");
    check_limit(cluster, node, 20);
}

/// Takes the steps that the refusal to add a limit to a volume names.
fn check_steps_to_a_limit(cluster: &Cluster, image: &str) {
    let repository = cluster.path("repository");
    fs::create_dir(&repository).expect("create a directory");
    let password = cluster.write_file("password", "3f1c0b7a9d5e48c2a6b4d8e0f2a1c3b5");
    cluster.run_line(&format!("backup --repository {repository} --password-file {password}"));
    cluster.run_line("volume create plain --node a1");
    cluster.run_line(&format!("run --rm -v plain:/data {image} touch /data/kept"));
    cluster.run_line("volume backup plain");
    cluster.run_line("volume create plain2 --node a1 -o size=8M");
    cluster.run_line("volume restore plain2 --backup latest --of plain --yes");
    let script = "ls /data; dd if=/dev/zero of=/data/large bs=256K count=128 2>&1; rm /data/large; true";
    let output = cluster.run_ok(&["run", "--rm", "-v", "plain2:/data", image, "sh", "-c", script]);
    assert!(output.contains("kept") && output.contains("quota exceeded"), "{output}");
}

/// Creates the volume `large` on a1, whose disk has no room for a second copy. `prepare` gets its file while
/// that is empty.
fn create_large_volume(cluster: &Cluster, image: &str, prepare: impl FnOnce(&str)) {
    cluster.run_line("volume create large --node a1");
    cluster.run_line(&format!("run --rm -v large:/data {image} touch /data/disk"));
    let file = cluster.path("a1/volumes/large/_data/disk");
    prepare(&file);
    fs::write(file, vec![7; 160 << 20]).expect("write a file");
}

#[test]
fn a_limit_follows_its_volume_and_is_never_ignored() {
    let (cluster, image) = start_cluster();
    let disks = ["a1", "a2"].map(|agent| Disk::mount(&cluster, agent, "mkfs.btrfs --mixed"));
    cluster.run_line("volume create small --node a1 --opt size=8M");
    cluster.expect_refusal(&format!("run --rm -v small:/data {image} true"), "btrfs quota enable");
    disks[0].enable_btrfs_quotas();
    start_service(&cluster, &image);

    let (_, error) = cluster.run_err(&["volume", "move", "shop_data", "--to", "a2"]);
    assert!(error.contains("stays on a1") && error.contains("btrfs quota enable"), "{error}");
    disks[1].enable_btrfs_quotas();
    cluster.run_line("volume move shop_data --to a2");
    check_limit(&cluster, "a2", 8);
    let list_entries =
        || Vec::from_iter(fs::read_dir(&disks[0].0).unwrap().flatten().map(|entry| entry.file_name()));
    wait_until("the old copy is deleted", 60, list_entries, |names| names.iter().all(|name| name == "small"));
    check_later_limits(&cluster, &image, "a2");
    check_steps_to_a_limit(&cluster, &image);

    // The snapshot has to share the data of the file.
    create_large_volume(&cluster, &image, |file| run(&format!("chattr +C {file}")));
    cluster.run_line("volume snapshot large --name one");
}

#[test]
fn xfs_and_ext4_without_quotas_refuse_limits_and_only_xfs_shares_data() {
    let (cluster, image) = start_cluster();
    let _disks =
        [("a1", "mkfs.xfs"), ("a2", "mkfs.ext4")].map(|(agent, format)| Disk::mount(&cluster, agent, format));
    for (node, advice) in [("a1", "mount it with the option prjquota"), ("a2", "tune2fs -O project,quota")] {
        cluster.run_line(&format!("volume create on-{node} --node {node} --opt size=8M"));
        cluster.expect_refusal(&format!("run --rm -v on-{node}:/data {image} true"), advice);
    }
    cluster.run_line("volume create other --node a2");
    cluster
        .run_line(&format!("run --rm -v other:/data {image} dd if=/dev/zero of=/data/file bs=1M count=140"));
    cluster.expect_refusal("volume snapshot other", "MiB of disk space");
    create_large_volume(&cluster, &image, |_| {});
    cluster.expect_refusal("volume move large --to a2", "MiB of disk space");
    cluster.run_line("volume snapshot large");
}
