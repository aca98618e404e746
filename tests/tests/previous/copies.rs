//! Snapshots, backups, restore points and deleted volumes across an upgrade.

use crate::{
    programs::{TIMEOUT, list_containers, start_previous, upgrade_cluster, upgrade_controllers},
    shop::{read_file, write_file},
};
use std::fs;
use wharf_tests::{Cluster, import_busybox};

const SERVICE: &str = "wiki/app";

const STACK: &str = "
name: wiki
services:
  app:
    image: IMAGE
    command: [sleep, 1h]
    stop_signal: SIGKILL
    volumes: ['data:/data', 'UPLOADS:/uploads']
    deploy: {update_config: {monitor: 0s}, rollback_config: {monitor: 0s}}
volumes:
  data:
";

/// Prints the names, owners, modes and contents of all files.
const LIST_FILES: &str = "find /data /uploads -type f | sort | xargs stat -c '%n %u %a'
    find /data /uploads -type f | sort | xargs md5sum";

fn apply(cluster: &Cluster, version: &str) {
    let image = import_busybox(cluster, version);
    cluster.apply(&STACK.replace("IMAGE", &image).replace("UPLOADS", &cluster.path("uploads")));
}

fn run_script(cluster: &Cluster, script: &str) -> String {
    cluster.run_ok(&["exec", SERVICE, "sh", "-ec", script])
}

/// Makes a snapshot, a backup and a restore point, whose names are the content of `rows` in them. Returns the
/// files of the point.
fn create_copies(cluster: &Cluster) -> String {
    let repository = cluster.path("repository");
    fs::create_dir(&repository).expect("create a directory");
    let password = cluster.write_file("password", "correct horse battery");
    cluster
        .run_line(&format!("backup --repository {repository} --password-file {password} --schedule @yearly"));
    apply(cluster, "1");
    write_file(cluster, SERVICE, "/uploads/logo", "first");
    write_file(cluster, SERVICE, "/data/rows", "snapshot");
    cluster.run_line("volume snapshot wiki_data --name old");
    write_file(cluster, SERVICE, "/data/rows", "backup");
    cluster.run_line("volume backup wiki_data");
    // A point of feature level 9 has a path only once the node has reported a write, as this volume shows.
    cluster.wait_for_output("volume ls", &["wiki_path."]);
    // With so many bytes and a repository, such a point has only links to the live files.
    run_script(
        cluster,
        "cd /data; yes | head -c 70000000 >large; printf point >rows
        for file in kept deleted early late /uploads/logo; do echo $file >$file; done; chown 70 kept",
    );
    let files = run_script(cluster, LIST_FILES);
    apply(cluster, "2");
    run_script(cluster, "cd /data; rm deleted; echo 2 >early; echo 2 >/uploads/logo; mv rows some-rows");
    files
}

/// Uses each of the copies. `backup` is the id of the first backup.
fn expect_copies(cluster: &Cluster, backup: &str, files_of_point: &str) {
    run_script(cluster, "cd /data; echo 2 >late; echo 2 >added; chown 80 kept");
    let backup = format!("--backup {backup}");
    let sources = [("--snapshot old", "snapshot"), (&backup, "backup")];
    for (source, text) in sources.into_iter().chain([("--point 1", "point")]) {
        let target = cluster.path(&format!("rows-of-{text}"));
        cluster.run_line(&format!("cp {source} wiki_data:/rows {target}"));
        assert_eq!(fs::read_to_string(target).expect("read the copy"), text);
    }

    cluster.run_line("rollout undo wiki --with-data --yes");
    assert_eq!(read_file(cluster, SERVICE, "/etc/version"), "1\n");
    assert_eq!(run_script(cluster, LIST_FILES), files_of_point);

    for (source, text) in sources {
        cluster.run_line(&format!("volume restore wiki_data {source} --yes"));
        cluster.wait_for_running(SERVICE, 1, TIMEOUT);
        assert_eq!(run_script(cluster, "ls /data; cat /data/rows"), format!("rows\n{text}"));
    }
}

fn find_first_backup(cluster: &Cluster) -> String {
    let ids = cluster.run_line("volume backups wiki_data -o name");
    ids.lines().next().expect("there is a backup").to_owned()
}

#[test]
fn the_copies_of_the_previous_programs_return_after_the_upgrade() {
    let mut cluster = start_previous(1, 1);
    let files = create_copies(&cluster);
    let backup = find_first_backup(&cluster);
    let image = import_busybox(&cluster, "1");
    let run_with_volume = |cluster: &Cluster, script: &str| {
        cluster.run_ok(&["run", "--rm", "--volume", "old:/data", &image, "sh", "-c", script])
    };
    run_with_volume(&cluster, "printf deleted >/data/rows");
    cluster.wait_for_output("volume rm old --yes", &[]);
    let containers = list_containers(&cluster, &[SERVICE]);

    upgrade_cluster(&mut cluster);
    assert_eq!(list_containers(&cluster, &[SERVICE]), containers, "the container was restarted");
    expect_copies(&cluster, &backup, &files);
    cluster.run_line("volume undelete old");
    assert_eq!(run_with_volume(&cluster, "cat /data/rows"), "deleted");
}

#[test]
fn a_previous_agent_makes_and_returns_copies_for_upgraded_controllers() {
    let mut cluster = start_previous(1, 1);
    upgrade_controllers(&mut cluster);
    cluster.wait_for_output("image ls --node a1", &[]);
    let files = create_copies(&cluster);
    expect_copies(&cluster, &find_first_backup(&cluster), &files);
}
