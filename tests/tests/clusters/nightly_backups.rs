//! Backups that no file asks for, with the real restic: what they save, what `wharf status` says about them,
//! and the ways back to a stack or a single file.

use std::{fs, os::unix::fs::PermissionsExt};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

use crate::volume_limits::Disk;

const ODD_NAME: &str = "a[1]*.txt";

fn set_repository(cluster: &Cluster, directory: &str) -> String {
    fs::create_dir_all(directory).expect("create a directory");
    let password = cluster.write_file("password", "correct horse battery");
    let output = cluster.run(&["backup", "--repository", directory, "--password-file", &password]);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn run_shell(cluster: &Cluster, script: &str) -> String {
    cluster.run_ok(&["exec", "wiki/app", "--", "sh", "-c", script])
}

#[test]
fn a_file_without_keys_gets_backups_of_one_moment_with_single_files() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let said = set_repository(&cluster, &cluster.path("beside"));
    assert!(said.contains("same disk") && said.contains("\"0 3 * * *\""), "{said}");
    cluster.wait_for_output("status", &["notice: the repository", "To choose another repository"]);
    // The cluster's files are in a file system of their own.
    let other_disk = tempfile::tempdir().expect("create a directory");
    let said = set_repository(&cluster, other_disk.path().to_str().expect("temporary paths are UTF-8"));
    assert!(!said.contains("same disk"), "{said}");

    let image = import_busybox(&cluster, "1");
    let films = cluster.path("films");
    fs::create_dir(&films).expect("create a directory");
    let title = cluster.write_file("title", "");
    let file = format!(
        "name: wiki
services:
  app:
    image: {image}
    command: sleep 1000
    stop_signal: SIGKILL
    volumes: [db:/db, ./uploads:/uploads, cache:/cache, unused:/unused, '{films}:/films', '{title}:/title']
volumes: {{db: {{}}, unused: {{}}, cache: {{x-wharf-backup: false}}}}
"
    );
    cluster.apply(&file);
    let write = |text: &str| {
        let files =
            format!("/db/rows '/uploads/d/{ODD_NAME}' /uploads/d/a1.txt /cache/page /films/one /title");
        run_shell(&cluster, &format!("mkdir -p /uploads/d && echo {text} | tee {files}"));
    };
    write("old");
    let names = cluster.wait_for_output("volume ls -o name", &["wiki_path."]);
    let stand_in =
        names.lines().find(|name| name.starts_with("wiki_path.")).expect("it is listed").to_owned();
    let omitted = format!("not-saved:{title}");
    cluster.wait_for_exit("status", 1, &[&format!("wharf volume dismiss {omitted}")]);
    cluster.run_line(&format!("volume dismiss {omitted}"));
    let status = cluster.wait_for_output("status", &["wiki_db", "wiki_dir.uploads"]);
    assert!(!status.contains(&format!("not-saved:{films}")), "{status}");
    assert!(!status.contains("wiki_cache") && !status.contains("same disk"), "{status}");
    assert_eq!(cluster.run_line("volume backups wiki_db -o name"), "");
    for line in [
        "volume restore wiki_db --backup latest --yes",
        "volume check wiki_db",
        "cp --backup latest wiki_db:/ -",
    ] {
        cluster.expect_refusal(line, "has no backup yet");
    }

    // The second round deletes the first, because only the newest backup of a day stays.
    cluster.run_ok(&["backup", "--volumes", "@every 5s"]);
    let is_deletion = |name: &str, events: &[String]| {
        events.iter().any(|event| event.starts_with(name) && event.contains("deleted backup"))
    };
    let read_events = || {
        let events = cluster.events().into_iter().filter(|event| event.action == "backed up");
        Vec::from_iter(events.map(|event| format!("{} {}", event.name, event.message)))
    };
    let events = wait_until("old backups are deleted", 240, read_events, |events| {
        is_deletion("wiki_db", events)
            && is_deletion("wiki_unused", events)
            && is_deletion(&stand_in, events)
            && is_deletion("wiki_dir.uploads", events)
    });
    assert!(!events.iter().any(|event| event.contains("wiki_cache")), "{events:?}");
    cluster.run_ok(&["backup", "--volumes", "@yearly"]);
    let read_jobs = || cluster.run_line("volume jobs");
    wait_until("the last round has ended", 120, read_jobs, |jobs| !jobs.contains("scheduled"));

    cluster.run_line("volume snapshot wiki_dir.uploads --name earlier");
    write("new");
    check_single_files(&cluster);
    cluster.run_line("volume restore --stack wiki --backup latest --yes");
    let restored = run_shell(&cluster, "cat /db/rows /uploads/d/a1.txt /films/one /cache/page");
    assert_eq!(restored, "old\nold\nold\nnew\n");
    cluster.expect_refusal(&format!("--context ann cp {stand_in}:/one -"), "wharf permit add wiki bind:");

    write("before");
    let updated = import_busybox(&cluster, "2");
    cluster.apply(&file.replace(&image, &updated));
    write("after");
    let target = cluster.path("of-point");
    cluster.expect_refusal(&format!("cp --point 2 wiki_db:/rows {target}"), "the releases with one: 1");
    cluster.run_line(&format!("cp --point 1 wiki_dir.uploads:/d/a1.txt {target}"));
    assert_eq!(fs::read_to_string(&target).expect("read a file"), "before\n");

    cluster.run_line("backup --volumes off");
    let status = cluster.wait_for_output("status", &[]);
    assert!(!status.contains("not-saved") && !status.contains("each night"), "{status}");
    // The files of the host are not Wharf's to delete.
    cluster.run_line("down wiki --volumes --yes");
    wait_until(
        "the stand-in is gone",
        60,
        || cluster.run_line("volume ls -o name"),
        |list| !list.contains(&stand_in),
    );
    assert_eq!(fs::read_to_string(format!("{films}/one")).expect("read a file"), "after\n");
}

#[test]
fn a_host_path_keeps_its_backups_when_it_grows() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    set_repository(&cluster, &cluster.path("repository"));
    let (image, mail) = (import_busybox(&cluster, "1"), cluster.path("mail"));
    fs::create_dir(&mail).expect("create a directory");
    let keys = format!("command: sleep 1000, stop_signal: SIGKILL, volumes: ['{mail}:/mail']");
    cluster.apply(&format!("name: wiki\nservices:\n  app: {{image: '{image}', {keys}}}\n"));
    run_shell(&cluster, "echo first >/mail/first");
    let stand_in = cluster.wait_for_output("volume ls -o name", &["wiki_path."]).trim().to_owned();
    cluster.run_line("volume backup --stack wiki");
    cluster.expect_refusal("volume snapshot --stack wiki", &format!("leaving out {stand_in}"));

    // Links are the cheapest way beyond the limit of 100,000 files.
    for number in 0..=100_000 {
        let original = format!("{mail}/{}", number - number % 1_000);
        if number % 1_000 == 0 {
            fs::write(&original, "").expect("write a file");
        } else {
            fs::hard_link(&original, format!("{mail}/{number}")).expect("create a link");
        }
    }
    cluster.run_ok(&["backup", "--volumes", "@every 5s"]);
    let count_backups = || {
        let events = cluster.events().into_iter();
        events.filter(|event| event.action == "backed up" && event.name == stand_in).count()
    };
    wait_until("the grown directory is saved", 300, count_backups, |count| *count > 1);
}

#[test]
fn the_backups_of_a_host_path_outlast_its_stand_in() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    set_repository(&cluster, &cluster.path("repository"));
    let (image, films) = (import_busybox(&cluster, "1"), cluster.path("films"));
    fs::create_dir(&films).expect("create a directory");
    let file = format!(
        "name: wiki
services:
  app: {{image: '{image}', command: sleep 1000, stop_signal: SIGKILL, volumes: [db:/db, '{films}:/films']}}
volumes: {{db: {{}}}}
"
    );
    let start = |text: &str| {
        cluster.apply(&file);
        run_shell(&cluster, &format!("echo {text} | tee /db/rows /films/one"));
        let names = cluster.wait_for_output("volume ls -o name", &["wiki_path."]);
        names.lines().find(|name| name.starts_with("wiki_path.")).expect("it is listed").to_owned()
    };
    let stand_in = start("old");
    cluster.run_line("volume backup --stack wiki");
    let list = format!("volume backups {stand_in} -o name");
    let id = cluster.run_line(&list);
    assert_eq!(id.lines().count(), 1, "{id}");

    cluster.run_line("down wiki --volumes --yes");
    let read_names = || cluster.run_line("volume ls -o name");
    wait_until("the volumes are gone", 60, read_names, |names| !names.contains("wiki_"));
    assert_eq!(cluster.run_line(&list), id);

    start("new");
    cluster.wait_for_output("volume ls -o json", &[id.trim()]);
    // The named volume knows no backup, and still has its part.
    cluster.run_line("volume restore --stack wiki --backup latest --yes");
    assert_eq!(run_shell(&cluster, "cat /db/rows /films/one"), "old\nold\n");
}

fn check_single_files(cluster: &Cluster) {
    let target = cluster.path("copied");
    for origin in ["--backup latest", "--snapshot earlier"] {
        fs::create_dir(&target).expect("create a directory");
        cluster.run_line(&format!("cp {origin} wiki_dir.uploads:/d/{ODD_NAME} {target}"));
        cluster.run_line(&format!("cp {origin} wiki_dir.uploads:/d {target}"));
        for name in [ODD_NAME, "d/a1.txt"] {
            assert_eq!(fs::read_to_string(format!("{target}/{name}")).expect("read a file"), "old\n");
        }
        cluster.expect_refusal(&format!("cp {origin} wiki_dir.uploads:/none {target}"), "does not exist");
        cluster.expect_refusal(&format!("cp {origin} {target} wiki_dir.uploads:/"), "cannot be changed");
        fs::remove_dir_all(&target).expect("remove a directory");
    }
    // A user needs the permit that a restore needs.
    let file = cluster.path("ann.json");
    cluster.run_line(&format!("user add ann --role deploy:wiki --context-file {file}"));
    cluster.run_line(&format!("context add {file} --name ann"));
    let line = format!("--context ann cp --backup latest wiki_db:/rows {target}");
    cluster.expect_refusal(&line, "wharf permit add wiki backup:cluster");
    cluster.run_line("permit add wiki backup:cluster");
    cluster.run_line(&line);
    assert_eq!(fs::read_to_string(&target).expect("read a file"), "old\n");
}

#[test]
fn the_backup_of_a_restore_point_does_not_expire() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let _disk = Disk::mount_with_size(&cluster, "a1", "mkfs.ext4 -m 0", 220 << 20);
    set_repository(&cluster, &cluster.path("repository"));
    let apply = |tag: &str| {
        let keys = "command: sleep 1000, stop_signal: SIGKILL, volumes: ['films:/films']";
        let image = import_busybox(&cluster, tag);
        cluster.apply(&format!(
            "name: wiki\nservices:\n  app: {{image: '{image}', {keys}}}\nvolumes: {{films: }}\n"
        ));
    };
    apply("1");
    // The film takes more than half of the room, so only the point's backup has it after the next write.
    let original = run_shell(&cluster, "yes | head -c 70000000 >/films/a; md5sum /films/a");
    apply("2");
    let of_point = cluster.run_line("volume backups wiki_films -o name");
    assert_eq!(of_point.lines().count(), 1, "{of_point}");
    run_shell(&cluster, "echo converted >/films/a");

    cluster.run_ok(&["backup", "--volumes", "@every 5s"]);
    let read_messages = || Vec::from_iter(cluster.events().into_iter().map(|event| event.message));
    wait_until("an old backup is deleted", 240, read_messages, |all| all.concat().contains("deleted backup"));
    cluster.run_ok(&["backup", "--volumes", "@yearly"]);
    let read_jobs = || cluster.run_line("volume jobs");
    wait_until("the last round has ended", 120, read_jobs, |jobs| !jobs.contains("scheduled"));
    cluster.run_line("rollout undo wiki --with-data --yes");
    assert_eq!(run_shell(&cluster, "md5sum /films/a"), original);
}

#[test]
fn a_node_whose_restic_cannot_read_the_repository_is_a_problem() {
    let directory = tempfile::tempdir().expect("create a directory");
    let root = directory.path().to_str().expect("temporary paths are UTF-8");
    // The script answers as restic 0.11 does, while the repository has a marker.
    let script = format!(
        "#!/bin/sh\nif [ -e {root}/repository/old ] && [ \"$1\" = snapshots ]; then\n\
         echo 'Fatal: Fatal: config cannot be loaded: unsupported repository version' >&2; exit 1\nfi\n\
         exec /usr/bin/restic \"$@\"\n"
    );
    fs::write(format!("{root}/restic"), script).expect("write a file");
    fs::set_permissions(format!("{root}/restic"), fs::Permissions::from_mode(0o755))
        .expect("change the mode");
    let agent_path = format!("{root}:{}", std::env::var("PATH").expect("the test has a PATH"));
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 1, agent_path, ..Options::default() });
    fs::create_dir(format!("{root}/repository")).expect("create a directory");
    fs::write(format!("{root}/repository/old"), "").expect("write a file");
    set_repository(&cluster, &format!("{root}/repository"));

    let expected = ["repository-unusable:a1", "install version 0.14", "wharf backup --now"];
    cluster.wait_for_exit("status -o json", 1, &expected);
    fs::remove_file(format!("{root}/repository/old")).expect("remove a file");
    cluster.run_line("backup --now");
    cluster.wait_for_output("status", &[]);
}
