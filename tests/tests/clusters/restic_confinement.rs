//! The files that restic can reach during a backup and a restore.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;
use std::time::Duration;

use wharf_tests::{Cluster, Options, Process, import_busybox, wait_for};

#[test]
fn restic_follows_no_link_of_a_volume_and_sees_no_other_files() {
    let directory = tempfile::tempdir().expect("create a directory");
    let root = directory.path().to_str().expect("temporary paths are UTF-8");
    fs::create_dir(format!("{root}/repository")).expect("create a directory");
    fs::write(format!("{root}/marker"), "of the node\n").expect("write a file");
    // The script runs the real restic, and then notes what it can read itself.
    let script = format!(
        "#!/bin/sh\n/usr/bin/restic \"$@\" || exit\n[ -d _data ] || exit 0\n\
         cat {root}/marker _data/outer _data/file >>{root}/repository/seen 2>/dev/null\n\
         cat _data/inner >/dev/null 2>&1 && echo link >>{root}/repository/seen\nexit 0\n"
    );
    fs::write(format!("{root}/restic"), script).expect("write a file");
    fs::set_permissions(format!("{root}/restic"), Permissions::from_mode(0o755)).expect("change the mode");
    let agent_path = format!("{root}:{}", std::env::var("PATH").expect("the test has a PATH"));
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 1, agent_path, ..Options::with_real_disk() });
    let image = import_busybox(&cluster, "1");
    let password = cluster.write_file("password", "word");
    cluster.apply(&format!(
        "name: shop
services:
  db: {{image: {image}, command: sleep 1000, stop_signal: SIGKILL, volumes: [data:/data]}}
volumes:
  data: {{x-wharf-backup: {{repository: {root}/repository, secrets: {{password: word}}, programs: run}}}}
secrets: {{word: {{file: {password}}}}}
"
    ));
    let data = cluster.agent_dirs(0).1.join("volumes/shop_data/_data");
    fs::write(data.join("file"), "of the volume\n").expect("write a file");
    symlink(format!("{root}/marker"), data.join("outer")).expect("create a link");
    symlink("file", data.join("inner")).expect("create a link");

    // The files that restic gets of the node may be replaced at any moment. This one stands for /etc/group.
    std::thread::scope(|scope| {
        let backup = scope.spawn(|| cluster.run_ok(&["volume", "backup", "shop_data"]));
        while !backup.is_finished() {
            fs::write(format!("{root}/new"), "").expect("write a file");
            fs::rename(format!("{root}/new"), format!("{root}/ssh")).expect("replace a file");
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    fs::remove_file(data.join("inner")).expect("remove a link");
    cluster.run_ok(&["volume", "restore", "shop_data", "--backup", "latest", "--yes", "--detach"]);
    let seen = fs::read_to_string(format!("{root}/repository/seen")).expect("the script has run");
    assert!(seen.lines().count() >= 2 && seen.lines().all(|line| line == "of the volume"), "{seen}");
    assert!(data.join("outer").is_symlink());
    assert_eq!(fs::read_to_string(data.join("inner")).expect("the link is restored"), "of the volume\n");
}

#[test]
fn restic_reaches_a_server_by_its_name_with_the_keys_in_secrets() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_disk() });
    let [server_key, user_key] = ["server-key", "user-key"].map(|name| {
        let created = Command::new("ssh-keygen")
            .args(["-q", "-t", "ed25519", "-N", "", "-f", &cluster.path(name)])
            .status();
        assert!(created.expect("run ssh-keygen").success());
        cluster.path(name)
    });
    let served = cluster.path("served");
    let log = cluster.path("server.log");
    fs::create_dir(&served).expect("create a directory");
    // The server is in the node's own network namespace, so the port is free.
    let mut rclone = cluster.agent_host(0).command("rclone");
    rclone.args([
        "serve",
        "sftp",
        "--config",
        "",
        "--dir-cache-time",
        "0s",
        "--addr",
        "127.0.0.1:2222",
        "--key",
        &server_key,
    ]);
    rclone.args(["--authorized-keys", &format!("{user_key}.pub"), &served]);
    let _server = Process::spawn(rclone, log.as_ref());
    wait_for("the server", 60, || fs::read_to_string(&log).ok().filter(|text| text.contains("listening")));

    let public_key = fs::read_to_string(format!("{server_key}.pub")).expect("the key has a public part");
    let known_hosts = cluster.write_file("known-hosts", &format!("[localhost]:2222 {public_key}"));
    let image = import_busybox(&cluster, "1");
    let password = cluster.write_file("password", "word");
    // Unlike OpenSSH, this server sends no exit status, which only `restic init` takes for a failure.
    let mut init = Command::new("restic");
    init.args([
        "init",
        "--quiet",
        "--no-cache",
        "--repo",
        &format!("{served}/shop"),
        "--password-file",
        &password,
    ]);
    assert!(init.output().expect("run restic").status.success());
    cluster.apply(&format!(
        "name: shop
services:
  db: {{image: {image}, command: sleep 1000, stop_signal: SIGKILL, volumes: [data:/data]}}
volumes:
  data:
    x-wharf-backup:
      repository: sftp://backup@localhost:2222//shop
      secrets: {{password: word, ssh_key: key, known_hosts: hosts}}
secrets: {{word: {{file: {password}}}, key: {{file: {user_key}}}, hosts: {{file: {known_hosts}}}}}
"
    ));
    let orders = cluster.agent_dirs(0).1.join("volumes/shop_data/_data/orders");
    fs::write(&orders, "precious").expect("write a file");
    cluster.run_ok(&["volume", "backup", "shop_data"]);
    assert_eq!(fs::read_dir(format!("{served}/shop/snapshots")).expect("the repository exists").count(), 1);
    fs::remove_file(&orders).expect("remove a file");
    cluster.run_ok(&["volume", "restore", "shop_data", "--backup", "latest", "--yes", "--detach"]);
    assert_eq!(fs::read_to_string(&orders).expect("the file is restored"), "precious");
}
