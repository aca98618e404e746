//! The check of a task's data before its start, with real disks: what it stops, and what it must not stop.

use crate::{stores::reset_agent, volume_limits::run};
use nix::mount::{MntFlags, umount2};
use std::{
    fs::{self, File},
    path::Path,
};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Keys of a service that does nothing.
const IDLE: &str = "restart: always, command: [sleep, 1h], stop_signal: SIGKILL";

/// File system that keeps its device number as long as it exists. The node sees it at `mnt`.
struct Disk {
    directory: String,
    mount_point: String,
}

impl Disk {
    fn create(cluster: &Cluster, name: &str) -> Self {
        let file = cluster.path(&format!("{name}.disk"));
        File::create_new(&file).and_then(|file| file.set_len(8 << 20)).expect("create a file");
        run(&format!("mkfs.ext4 -q {file}"));
        Disk::attach(cluster, name)
    }

    fn attach(cluster: &Cluster, name: &str) -> Self {
        let disk = Disk { directory: cluster.path(name), mount_point: cluster.path("mnt") };
        run(&format!("mkdir -p {} {}", disk.directory, disk.mount_point));
        run(&format!("mount -o loop {0}.disk {0}", disk.directory));
        disk
    }

    /// Returns the same file system with another device number.
    fn renumber(&self, cluster: &Cluster, name: &str) -> Self {
        run(&format!("sync -f {}", self.directory));
        run(&format!("cp {}.disk {}.disk", self.directory, cluster.path(name)));
        Disk::attach(cluster, name)
    }

    fn mount(&self) {
        run(&format!("mount --bind {} {}", self.directory, self.mount_point));
    }

    fn unmount(&self) {
        while umount2(self.mount_point.as_str(), MntFlags::MNT_DETACH).is_ok() {}
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.unmount();
        // The test has its result already.
        let _ = umount2(self.directory.as_str(), MntFlags::MNT_DETACH);
    }
}

fn start_cluster(agents: u8) -> (Cluster, String) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    (cluster, image)
}

fn run_in(cluster: &Cluster, task: &str, script: &str) -> String {
    let run = || cluster.run(&["exec", task, "--", "sh", "-c", script]);
    String::from_utf8_lossy(&wait_until(script, 60, run, |output| output.status.success()).stdout)
        .into_owned()
}

fn reboot(cluster: &mut Cluster, meanwhile: impl FnOnce(&Cluster)) {
    cluster.cut_power(0);
    meanwhile(cluster);
    cluster.restore_power(0);
}

/// Starts `db` with a path on the disk, and `photos` with a volume there that has a backup. Both write a row.
fn start_shop(cluster: &Cluster, image: &str) {
    let (disk, repository) = (cluster.path("mnt"), cluster.path("repository"));
    let password = cluster.write_file("password", "correct horse");
    run(&format!("mkdir {disk}/media {repository}"));
    cluster.apply(&format!(
        r#"name: shop
services:
  db: {{image: "{image}", {IDLE}, volumes: ["{disk}/db:/data"]}}
  photos: {{image: "{image}", {IDLE}, volumes: ["media:/data"]}}
volumes:
  media:
    driver_opts: {{type: none, o: bind, device: {disk}/media}}
    x-wharf-backup: {{repository: {repository}, keep: {{last: 1}}, secrets: {{password: word}}}}
secrets:
  word: {{file: {password}}}
"#
    ));
    for task in ["shop/db.1", "shop/photos.1"] {
        run_in(cluster, task, "echo order >/data/rows");
    }
    cluster.run_line("volume backup shop_media");
}

fn expect_rows(cluster: &Cluster) {
    for task in ["shop/db.1", "shop/photos.1"] {
        assert_eq!(run_in(cluster, task, "cat /data/rows"), "order\n", "{task}");
    }
}

fn list_missing(cluster: &Cluster) -> Vec<String> {
    let ids =
        cluster.list_problems().into_iter().filter_map(|problem| Some(problem["id"].as_str()?.to_owned()));
    ids.filter(|id| id.starts_with("data-missing:")).collect()
}

fn wait_for_missing(cluster: &Cluster, count: usize) {
    wait_until(&format!("{count} problems of data"), 60, || list_missing(cluster), |ids| ids.len() == count);
}

#[test]
fn tasks_and_backups_wait_for_their_disk_or_for_a_user() {
    let (mut cluster, image) = start_cluster(1);
    let disk = Disk::create(&cluster, "first");
    disk.mount();
    start_shop(&cluster, &image);
    let backups = cluster.run_line("volume backups shop_media -o name");
    let (db, media) = (cluster.path("mnt/db"), cluster.path("mnt/media"));

    // The disk has covered an empty directory.
    reboot(&mut cluster, |_| {
        disk.unmount();
        fs::create_dir(&media).expect("create a directory");
    });
    wait_for_missing(&cluster, 2);
    cluster.expect_refusal("volume backup shop_media", "is missing on a1");
    assert!(!Path::new(&db).exists() && cluster.running_tasks("shop/photos").is_empty());
    // Another kind of mount does not end the wait for the same directory.
    let other =
        format!("name: other\nservices:\n  db: {{image: '{image}', {IDLE}, volumes: ['{media}:/data']}}\n");
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &cluster.write_file("other.yaml", &other)]);
    wait_for_missing(&cluster, 3);
    cluster.run_line("down other --yes");
    wait_for_missing(&cluster, 2);
    // Nor does another path on the same disk.
    let other = other.replace(&media, &cluster.path("mnt/media/2027"));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &cluster.write_file("other.yaml", &other)]);
    wait_for_missing(&cluster, 3);
    cluster.run_line("down other --yes");
    disk.mount();
    expect_rows(&cluster);
    wait_for_missing(&cluster, 0);

    reboot(&mut cluster, |_| disk.unmount());
    wait_for_missing(&cluster, 2);
    let status = cluster.read_status("shop");
    for (name, task) in [(db.as_str(), "shop/db.1"), ("shop_media", "shop/photos.1")] {
        let command = format!("volume use {name} --node a1");
        assert!(status.contains(&command), "{status}");
        cluster.run_line(&command);
        assert_eq!(run_in(&cluster, task, "ls /data"), "");
    }
    wait_for_missing(&cluster, 0);
    cluster.expect_refusal("volume backup shop_media", "--resume");
    assert_eq!(cluster.run_line("volume backups shop_media -o name"), backups);
    cluster.run_line("volume restore shop_media --backup latest --yes");
    assert_eq!(run_in(&cluster, "shop/photos.1", "cat /data/rows"), "order\n");

    // The disk comes back, and hides the restored files. Nothing was written to the other directory.
    reboot(&mut cluster, |_| disk.mount());
    cluster.wait_for_output("get tasks shop/photos", &["is back at"]);
    assert_eq!(run_in(&cluster, "shop/db.1", "cat /data/rows"), "order\n");
}

#[test]
fn a_renumbered_disk_and_a_copy_on_a_new_disk_need_no_command() {
    let (mut cluster, image) = start_cluster(1);
    let first = Disk::create(&cluster, "first");
    first.mount();
    start_shop(&cluster, &image);

    let renumbered = first.renumber(&cluster, "renumbered");
    reboot(&mut cluster, |_| {
        first.unmount();
        renumbered.mount();
    });
    expect_rows(&cluster);

    let new = Disk::create(&cluster, "new");
    cluster.run_line("scale shop/db=0 shop/photos=0");
    run(&format!("cp -r {0}/media {0}/db {1}", renumbered.directory, new.directory));
    renumbered.unmount();
    new.mount();
    cluster.run_line("scale shop/db=1 shop/photos=1");
    expect_rows(&cluster);
    run_in(&cluster, "shop/photos.1", "touch /data/later");
    assert!(Path::new(&new.directory).join("media/later").exists(), "the volume is still on the old disk");
    cluster.run_line("volume backup shop_media");
    assert_eq!(list_missing(&cluster), [""; 0]);

    // A running task stays on its disk, and so do its copies.
    first.mount();
    cluster.run_line("cp shop_media:/later -");
}

#[test]
fn a_task_waits_for_a_disk_within_its_directory() {
    let (mut cluster, image) = start_cluster(1);
    let app = cluster.path("app");
    let mut disk = Disk::create(&cluster, "first");
    disk.mount_point = format!("{app}/db");
    fs::create_dir_all(&disk.mount_point).expect("create a directory");
    fs::write(Path::new(&app).join("settings"), "").expect("write a file");
    disk.mount();
    cluster.apply(&format!(
        "name: shop\nservices:\n  db: {{image: '{image}', {IDLE}, volumes: ['{app}:/app']}}\n"
    ));
    run_in(&cluster, "shop/db.1", "echo order >/app/db/rows");

    reboot(&mut cluster, |_| disk.unmount());
    wait_for_missing(&cluster, 1);
    disk.mount();
    assert_eq!(run_in(&cluster, "shop/db.1", "cat /app/db/rows"), "order\n");
}

#[test]
fn a_task_waits_for_a_disk_at_the_directory_of_its_volume() {
    let (mut cluster, image) = start_cluster(1);
    cluster.apply(&format!(
        "name: shop\nservices:\n  db: {{image: '{image}', {IDLE}, volumes: ['data:/data']}}\nvolumes: {{data: {{}}}}\n"
    ));
    run_in(&cluster, "shop/db.1", "echo old >/data/rows");
    let mut disk = Disk::create(&cluster, "first");
    disk.mount_point = cluster.agent_dirs(0).1.join("volumes/shop_data/_data").display().to_string();
    // The times of files are compared in seconds.
    std::thread::sleep(std::time::Duration::from_secs(1));
    fs::write(Path::new(&disk.directory).join("rows"), "order\n").expect("write a file");
    disk.mount();
    cluster.run_line("restart shop/db");
    assert_eq!(run_in(&cluster, "shop/db.1", "cat /data/rows"), "order\n");

    reboot(&mut cluster, |_| disk.unmount());
    wait_for_missing(&cluster, 1);
    cluster.wait_for_output("get tasks shop/db", &["nothing is mounted at"]);
    cluster.expect_refusal("exec shop/db -- true", "nothing is mounted at");
    disk.mount();
    assert_eq!(run_in(&cluster, "shop/db.1", "cat /data/rows"), "order\n");

    reboot(&mut cluster, |_| disk.unmount());
    wait_for_missing(&cluster, 1);
    cluster.run_line("volume use shop_data --node a1");
    assert_eq!(run_in(&cluster, "shop/db.1", "cat /data/rows"), "old\n");
}

#[test]
fn an_emptied_spool_shared_uploads_and_a_monitor_need_no_command() {
    let (cluster, image) = start_cluster(2);
    let (spool, uploads) = (cluster.path("spool"), cluster.path("uploads"));
    let apply = |version: u32| {
        cluster.apply(&format!(
            r#"name: shop
x-base: &base {{image: "{image}", {IDLE}, environment: {{VERSION: "{version}"}}}}
services:
  mail: {{<<: *base, volumes: ["{spool}:/spool", "cache:/cache"], deploy: {{update_config: {{monitor: 0s}}}}}}
  web: {{<<: *base, volumes: ["{uploads}:/uploads"], deploy: {{replicas: 3, update_config: {{monitor: 0s}}}}}}
  monitor:
    <<: *base
    volumes: [{{type: bind, source: /, target: /host, bind: {{recursive: disabled}}}}]
    deploy: {{mode: global, update_config: {{monitor: 0s}}}}
volumes:
  cache:
"#
        ))
    };
    apply(1);
    run_in(&cluster, "shop/mail.1", "touch /spool/letter /cache/page");
    run_in(&cluster, "shop/web.3", "echo logo >/uploads/logo");
    apply(2);
    assert_eq!(run_in(&cluster, "shop/web.1", "echo $VERSION; cat /uploads/logo"), "2\nlogo\n");
    run_in(&cluster, "shop/mail.1", "rm /cache/page");
    // The node does not see the spool between these two steps.
    cluster.run_line("scale shop/mail=0");
    fs::remove_file(Path::new(&spool).join("letter")).expect("delete a file");
    apply(3);
    cluster.run_line("scale shop/mail=1");
    assert_eq!(run_in(&cluster, "shop/mail.1", "echo $VERSION; find /spool /cache -type f"), "3\n");
    let status = cluster.wait_for_output("status shop", &[]);
    assert!(!status.contains("notice:"), "{status}");
}

#[test]
fn a_node_brings_its_paths_along_after_a_reset() {
    let (mut cluster, image) = start_cluster(2);
    let stack = format!(
        "name: shop\nservices:\n  db: {{image: '{image}', {IDLE}, volumes: ['{}:/data']}}\n",
        cluster.path("db")
    );
    cluster.run_line("node cordon a1");
    cluster.apply(&stack);
    cluster.run_line("node activate a1");
    run_in(&cluster, "shop/db.1", "echo order >/data/rows");
    cluster.run_line("restart shop/db");

    // The state forgets the path and its node, as that of a new cluster does not know them.
    cluster.run_line("down shop --yes");
    cluster.run_line("volume rm shop/db.1 --yes");
    cluster.kill_agent(1);
    cluster.run_line("node rm a2 --force --yes");
    reset_agent(&cluster, 1);
    cluster.join_agent(1);
    cluster.wait_until_nodes_are_ready();

    // The cordon would keep away a task that the path does not bind.
    cluster.run_line("node cordon a2");
    cluster.apply(&stack);
    assert_eq!(cluster.wait_for_running("shop/db", 1, 60)[0].node, "a2");
}
