//! A return brings back the files of each kind of data, also from the point's backup and on a full disk.

use std::fs;

use wharf_tests::{Cluster, Options, import_busybox, wait_until};

use crate::volume_limits::Disk;

/// The film takes more than half of the room, so the point leaves it in a backup.
const STACK: &str = r#"name: tv
services:
  app:
    image: IMAGE
    command: [sh, -c, 'for file in /films/title /path/title /project/title /title; do
      cat /etc/version >>$$file; done; exec sleep 1h']
    stop_signal: SIGKILL
    volumes: ['films:/films', 'ROOT/path:/path', './project:/project', 'ROOT/title:/title']
    deploy: {update_config: {monitor: 1s}, rollback_config: {monitor: 1s}}
volumes:
  films: {x-wharf-backup: {repository: ROOT/repository, keep: {last: 1}, secrets: {password: word}}}
secrets: {word: {file: ./word}}
"#;

#[test]
fn saved_files_and_paths_of_the_node_return() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_disk() });
    let _disk = Disk::mount_with_size(&cluster, "a1", "mkfs.ext4 -m 0", 220 << 20);
    let root = cluster.path("node");
    fs::create_dir_all(format!("{root}/path")).unwrap();
    fs::create_dir(format!("{root}/repository")).unwrap();
    fs::write(format!("{root}/title"), "").unwrap();
    cluster.write_file("word", "word");
    let apply = |tag: &str| {
        let stack = STACK.replace("ROOT", &root).replace("IMAGE", &import_busybox(&cluster, tag));
        cluster.run_line(&format!("apply --yes -f {}", cluster.write_file("stack.yaml", &stack)))
    };
    let run = |script: &str| cluster.run_ok(&["exec", "tv/app", "sh", "-ec", script]);
    let read_titles = || run("cat /films/title /path/title /project/title /title | xargs");
    let hash_films = || run("cd /films; cat *.mp4 | md5sum; stat -c '%u %a %Y' *.mp4");

    apply("1");
    run(r"cd /films; yes | head -c 70000000 >a.mp4; echo short >$(printf '[\377]*.mp4')");
    let old = hash_films();
    apply("2");
    assert_eq!(cluster.run_line("volume backups tv_films -o name").lines().count(), 1);
    assert_eq!(run("stat -c %h /films/a.mp4").trim(), "1");
    assert_eq!(read_titles().trim(), "1 2 1 2 1 2 1 2");
    run("cd /films; for film in *.mp4; do echo converted >>$film; done; chown -R 9 .");
    let converted = hash_films();
    // Retention must spare the backup of the point.
    cluster.run_line("volume backup tv_films");

    cluster.run_line("rollout undo tv --with-data --yes --dry-run");
    assert_eq!(hash_films(), converted);
    cluster.run_line("rollout undo tv --with-data --yes");
    assert_eq!(read_titles().trim(), "1 1 1 1 1 1 1 1");
    assert_eq!(hash_films(), old);
    cluster.run_line("rollout undo tv --with-data --yes");
    assert_eq!(read_titles().trim(), "1 2 2 1 2 2 1 2 2 1 2 2");
    assert_eq!(hash_films(), converted);
}

/// Version 2 damages the database, fills the disk, and crashes.
const SHOP: &str = r#"name: shop
services:
  app:
    image: IMAGE
    init: true
    restart: always
    volumes: ['db:/db']
    command: [sh, -c, 'grep -q 2 /etc/version || exec httpd -f -p 80;
      echo damage 1<>/db/app.sqlite; cat /dev/zero >>/db/temporary; exit 1']
    healthcheck: {test: 'netstat -ltn | grep -q :80', start_interval: 200ms, start_period: 20s}
    deploy: {update_config: {monitor: 2s}, rollback_config: {monitor: 1s}}
volumes: {db: }
"#;

#[test]
fn an_update_starts_only_with_all_files_and_returns_on_a_full_disk() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_disk() });
    let _disk = Disk::mount_with_size(&cluster, "a1", "mkfs.ext4 -m 0", 200 << 20);
    let [first, second] = ["1", "2"].map(|tag| SHOP.replace("IMAGE", &import_busybox(&cluster, tag)));
    let update = || {
        let (_, output) = cluster.run_err(&["apply", "--yes", "-f", &cluster.write_file("2.yaml", &second)]);
        Vec::from_iter(output.split_whitespace()).join(" ")
    };
    let run = |script: &str| cluster.run_ok(&["exec", "shop/app", "sh", "-ec", script]);
    cluster.apply(&first);
    run("yes orders | head -c 100000000 >/db/app.sqlite");
    let container = run("hostname; cat /proc/1/stat | cut -d' ' -f22");

    let output = update();
    for part in [
        "MiB of disk space are missing",
        "--repository",
        "x-wharf-restore-point: false",
        "--no-restore-point",
    ] {
        assert!(output.contains(part), "{part:?} is missing in: {output}");
    }
    assert_eq!(run("hostname; cat /proc/1/stat | cut -d' ' -f22"), container, "nothing has stopped");

    run("truncate -s 60000000 /db/app.sqlite");
    let old = run("cd /db; md5sum *; stat -c %h *");
    let output = update();
    assert!(output.contains("no confirmed write is lost"), "{output}");
    assert_eq!(run("cd /db; md5sum *; stat -c %h *"), old);
    cluster.wait_for_exit("status", 1, &["given up"]);

    // With a repository, a database returns that does not fit on its disk twice.
    let repository = cluster.path("repository");
    fs::create_dir(&repository).unwrap();
    let password = cluster.write_file("password", "3f1c0b7a9d5e48c2a6b4d8e0f2a1c3b5");
    cluster.run_line(&format!("backup --repository {repository} --password-file {password}"));
    run("yes orders | head -c 110000000 >/db/app.sqlite");
    let old = run("cd /db; md5sum *; stat -c %h *");
    let output = update();
    assert!(output.contains("no confirmed write is lost"), "{output}");
    assert_eq!(run("cd /db; md5sum *; stat -c %h *"), old);
}

/// Two applications, of which the second has more data than fits on the disk twice.
const NEIGHBOURS: &str = r#"name: home
x-server: &server
  command: httpd -f -p 80
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 1s}}
services:
  blog: {<<: *server, image: 'BLOG', ports: ['8080:80'], volumes: ['pages:/pages']}
  player: {<<: *server, image: 'PLAYER', ports: ['8081:80'], volumes: ['films:/films']}
volumes:
  pages:
  films: {x-wharf-backup: {repository: 'REPOSITORY', secrets: {password: word}}}
secrets: {word: {file: ./word}}
"#;

#[test]
fn the_broken_repository_of_another_application_stops_no_update() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_disk() });
    let _disk = Disk::mount_with_size(&cluster, "a1", "mkfs.ext4 -m 0", 200 << 20);
    let repository = cluster.path("repository");
    fs::create_dir(&repository).unwrap();
    cluster.write_file("word", "word");
    let [first, second] = ["1", "2"].map(|tag| import_busybox(&cluster, tag));
    let stack = NEIGHBOURS.replace("REPOSITORY", &repository).replace("PLAYER", &first);
    let write = |image: &str| cluster.write_file("stack.yaml", &stack.replace("BLOG", image));
    cluster.run_ok(&["apply", "--yes", "-f", &write(&first)]);
    cluster.run_ok(&["exec", "home/blog", "sh", "-ec", "echo first >/pages/title"]);
    cluster.run_ok(&["exec", "home/player", "sh", "-ec", "yes | head -c 110000000 >/films/a.mp4"]);
    fs::remove_dir_all(&repository).unwrap();
    fs::write(&repository, "").unwrap();

    let file = write(&second);
    let plan = || {
        let output = cluster.run(&["plan", "-f", &file]);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        Vec::from_iter(text.split_whitespace()).join(" ")
    };
    wait_until("the plan has the films", 90, plan, |text| text.contains("a restore point keeps home_films"));
    cluster.run_ok(&["apply", "--yes", "-f", &file]);
    assert_eq!(cluster.run_line("exec home/blog cat /etc/version").trim(), "2");
    let title = cluster.path("title");
    cluster.run_line(&format!("cp --point 1 home_pages:/title {title}"));
    assert_eq!(fs::read_to_string(title).unwrap(), "first\n");

    // An undo without room for its point changes nothing, so the update does not count as undone.
    cluster.run_ok(&["exec", "home/blog", "sh", "-ec", "yes | head -c 45000000 >/pages/large"]);
    cluster.expect_refusal("rollout undo home/blog --accept-loss --yes", "of disk space are missing");
    let list_outcomes = || {
        let releases = cluster.try_releases("home").unwrap_or_default();
        Vec::from_iter(releases.iter().skip(1).take(2).map(|release| release["outcome"].clone()))
    };
    wait_until("the update is good", 30, list_outcomes, |outcomes| *outcomes == ["good", "rolled back"]);
    assert_eq!(cluster.run_line("exec home/blog cat /etc/version").trim(), "2");
}
