//! Snapshots and backups of volumes, with the real restic.

use serde_json::Value;
use std::{
    fs,
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};
use wharf_tests::{Cluster, Options, Process, import_busybox, wait_for, wait_until};

const PASSWORD: &str = "correct horse\n";

fn start_cluster() -> Cluster {
    Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() })
}

/// Returns the directory of a volume on the only node.
fn find_volume(cluster: &Cluster, volume: &str) -> PathBuf {
    cluster.agent_dirs(0).1.join("volumes").join(volume)
}

fn inspect(cluster: &Cluster, volume: &str) -> Value {
    let volumes: Value =
        serde_json::from_str(&cluster.run_ok(&["volume", "inspect", volume])).expect("the output is JSON");
    volumes[0].clone()
}

fn count_lines(file: &Path) -> usize {
    fs::read_to_string(file).expect("the file exists").lines().count()
}

/// Returns a stack whose program adds a line to the first volume, and then one to the second.
fn create_stack(image: &str, labels: &str, first_volume: &str) -> String {
    format!(
        r#"name: shop
services:
  db:
    image: {image}
    command: [sh, -c, "while :; do echo x >>/first/lines; usleep 20000; echo x >>/second/lines; done"]
    stop_signal: SIGKILL
    volumes: ["first:/first", "second:/second"]
    labels: {{{labels}}}
volumes:
  first: {{{first_volume}}}
  second:
"#
    )
}

#[test]
fn a_snapshot_of_a_stack_has_one_moment_and_can_be_restored() {
    let mut cluster = start_cluster();
    let labels = "wharf.backup.before: echo dump >/first/dump, wharf.backup.after: rm /first/dump";
    // The stack uses this volume without owning it.
    cluster.run_ok(&["volume", "create", "shop_second"]);
    cluster.apply(&create_stack(&import_busybox(&cluster, "1"), labels, ""));
    let first = find_volume(&cluster, "shop_first");
    let second = find_volume(&cluster, "shop_second");
    // With this file, the copy of the second volume takes longer.
    fs::write(second.join("_data/large"), vec![7; 20 << 20]).expect("write a file");
    let task = cluster.wait_for_running("shop/db", 1, 60)[0].id.clone();

    cluster.run_ok(&["volume", "snapshot", "--stack", "shop", "--name", "one"]);
    let copy_out = |snapshot: &str, path: &str| {
        let target = cluster.path(&format!("{snapshot}-{}", path.replace('/', "")));
        cluster.run_line(&format!("cp --snapshot {snapshot} {path} {target}"));
        PathBuf::from(target)
    };
    let [in_first, in_second] =
        ["shop_first:/lines", "shop_second:/lines"].map(|path| count_lines(&copy_out("one", path)));
    assert!(in_first == in_second || in_first == in_second + 1, "{in_first} and {in_second} lines");
    assert!(copy_out("one", "shop_first:/dump").exists() && !first.join("_data/dump").exists());
    let wait_for_writes = || {
        let before = count_lines(&first.join("_data/lines"));
        wait_until(
            "the program writes",
            60,
            || count_lines(&first.join("_data/lines")),
            |lines| *lines > before,
        );
    };
    wait_for_writes();
    assert_eq!(cluster.wait_for_running("shop/db", 1, 60)[0].id, task, "the task was only paused");
    assert!(
        cluster
            .run_err(&["volume", "snapshot", "shop_first", "--name", "one"])
            .1
            .contains("already has a snapshot")
    );
    wait_until(
        "the size is known",
        60,
        || inspect(&cluster, "shop_second")["size"].as_u64(),
        |size| *size > Some(20 << 20),
    );

    // The previous data is kept, and the service runs again.
    fs::write(first.join("_data/later"), "").expect("write a file");
    let (_, missing) =
        cluster.run_err(&["volume", "restore", "--stack", "shop", "--snapshot", "two", "--yes"]);
    assert!(
        missing.contains("nothing was restored") && missing.contains("there is no snapshot two"),
        "{missing}"
    );
    // The second volume cannot lose this file, so the first one is changed back.
    let fixed = second.join("_data/fixed");
    fs::write(&fixed, "fixed").expect("write a file");
    let set_flag =
        |flag| assert!(Command::new("chattr").arg(flag).arg(&fixed).status().expect("run chattr").success());
    set_flag("+i");
    let failed = cluster.run(&["volume", "restore", "--stack", "shop", "--snapshot", "one", "--yes"]);
    set_flag("-i");
    assert!(
        String::from_utf8_lossy(&failed.stderr).contains("shop_first has its previous data again"),
        "{failed:?}"
    );
    assert!(first.join("_data/later").exists());
    wait_for_writes();
    cluster.run_ok(&["volume", "restore", "--stack", "shop", "--snapshot", "one", "--yes", "--detach"]);
    assert!(first.join("_data/dump").exists() && !first.join("_data/later").exists());
    let snapshots = cluster.run_ok(&["volume", "snapshots", "shop_first", "-o", "name"]);
    let previous = snapshots.strip_prefix("one\n").expect("the oldest snapshot is the first").trim();
    assert!(copy_out(previous, "shop_first:/later").exists(), "{snapshots}");
    wait_for_writes();
    cluster.run_ok(&["volume", "rm", "shop_first", "--snapshot", "one", "--yes"]);
    assert_eq!(cluster.run_ok(&["volume", "snapshots", "shop_first", "-o", "name"]).trim(), previous);

    // An agent that is killed during a copy leaves its container paused, and a mark. The next one resumes the
    // container.
    let task = cluster.wait_for_running("shop/db", 1, 60)[0].id.clone();
    cluster.run_ok(&["pause", "shop/db.1"]);
    cluster.kill_agent(0);
    fs::write(cluster.agent_dirs(0).0.join("tasks").join(task).join("paused-for-copy"), "")
        .expect("write a file");
    cluster.start_agent(0);
    wait_for_writes();
    check_order_of_commands(&cluster);
    check_starting_task(&cluster);
}

/// Checks that the command before a copy waits until its task is healthy.
fn check_starting_task(cluster: &Cluster) {
    let check = "    healthcheck: {test: 'test -e /first/healthy', start_period: 10m, start_interval: 200ms}\n    labels:";
    let stack = create_stack(&import_busybox(cluster, "1"), "wharf.backup.before: 'true'", "");
    let file = cluster.write_file("starting.yaml", &stack.replace("    labels:", check));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    wait_until(
        "the task starts",
        60,
        || cluster.all_tasks("shop/db"),
        |tasks| tasks.iter().any(|task| task.state == "starting"),
    );
    let command = cluster.client_command(&["volume", "snapshot", "shop_first", "--name", "awaited"]);
    let snapshot = Process::spawn(command, Path::new(&cluster.path("snapshot.log")));
    wait_until("the job waits", 60, || snapshot.output(), |output| output.contains("is starting"));
    fs::write(find_volume(cluster, "shop_first").join("_data/healthy"), "").expect("write a file");
    wait_until("the snapshot is made", 60, || snapshot.output(), |output| output.contains("awaited"));
}

/// Checks that a job begins only after the commands of the previous one, also if that has failed.
fn check_order_of_commands(cluster: &Cluster) {
    let labels = "wharf.backup.before: 'echo before >>/first/order; false', \
                  wharf.backup.after: 'sleep 0.5; echo after >>/first/order'";
    cluster.apply(&create_stack(&import_busybox(cluster, "1"), labels, ""));
    std::thread::scope(|scope| {
        for name in ["a", "b"] {
            scope.spawn(move || cluster.run_err(&["volume", "snapshot", "shop_first", "--name", name]));
        }
    });
    let order = fs::read_to_string(find_volume(cluster, "shop_first").join("_data/order"));
    assert_eq!(order.expect("the commands have run"), "before\nafter\nbefore\nafter\n");
}

#[test]
fn a_backup_by_schedule_is_restored_on_another_cluster_and_by_restic() {
    let mut cluster = start_cluster();
    let repository = tempfile::tempdir().expect("create a directory");
    let repository = repository.path().join("backups");
    let location = repository.to_str().expect("temporary paths are UTF-8");
    let image = import_busybox(&cluster, "1");
    let password = cluster.write_file("password", PASSWORD);
    let apply = |cluster: &Cluster, schedule: &str| {
        let backup = format!(
            "x-wharf-backup: {{repository: {location}, secrets: {{password: word}}, keep: {{last: 1}}, {schedule}}}"
        );
        let stack = create_stack(&image, "docker-volume-backup.stop-during-backup: 'true'", &backup);
        cluster.apply(&format!("{stack}secrets: {{word: {{file: {password}}}}}\n"));
    };
    apply(&cluster, "");
    let data = find_volume(&cluster, "shop_first").join("_data");
    fs::write(data.join("orders"), "secret orders").expect("write a file");
    chown(&data, Some(7), Some(8)).expect("root may change owners");

    // With a schedule, a missing directory is a failure at once.
    apply(&cluster, "schedule: '@yearly'");
    let read_failure = || inspect(&cluster, "shop_first")["failed_backup"]["message"].to_string();
    wait_until("the directory is missed", 60, read_failure, |failure| failure.contains("does not exist"));
    apply(&cluster, "");

    // A failure stops nothing, and is an event.
    let task = cluster.wait_for_running("shop/db", 1, 60)[0].id.clone();
    let (_, output) = cluster.run_err(&["volume", "backup", "shop_first"]);
    assert!(output.contains(&format!("node a1: the directory {location} does not exist")), "{output}");
    assert!(!read_failure().contains("ahead of the schedule"), "the second failure is recorded");
    assert!(
        cluster.events().iter().any(|event| event.name == "shop_first" && event.action == "backup failed")
    );
    cluster.wait_for_output("volume ls", &["failed"]);
    assert_eq!(cluster.wait_for_running("shop/db", 1, 60)[0].id, task);

    fs::create_dir(&repository).expect("create a directory");
    cluster.run_ok(&["volume", "backup", "--stack", "shop"]);
    assert_ne!(cluster.wait_for_running("shop/db", 1, 60)[0].id, task, "the label stops the service");
    let read_id =
        |cluster: &Cluster| inspect(cluster, "shop_first")["last_backup"]["id"].as_str().map(str::to_owned);
    let first_id = read_id(&cluster).expect("the backup is recorded");

    // The lock of a restic that was killed must not keep old backups from being deleted.
    let mut restic = Command::new("restic");
    restic.args(["--no-cache", "--repo", location, "--password-file", &password, "backup", "--stdin"]);
    let mut killed = restic.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("run restic");
    let has_lock = || {
        let mut locks = fs::read_dir(repository.join("locks")).expect("the repository has locks").flatten();
        // A lock has another name while it is being written.
        locks.any(|lock| lock.file_name().len() == 64).then_some(())
    };
    wait_for("a lock of restic", 60, has_lock);
    killed.kill().and_then(|()| killed.wait()).expect("kill restic");

    // The schedule has one time in a year. It comes while no controller runs. A slow `apply` is repeated.
    let mut delay = Duration::from_secs(2);
    let (due, earlier_id) = loop {
        delay *= 2;
        let earlier_id = read_id(&cluster);
        let due = jiff::Timestamp::now() + delay;
        apply(&cluster, &format!("schedule: '{}'", due.strftime("%-S %-M %-H %-d %-m *")));
        if jiff::Timestamp::now() + Duration::from_secs(2) < due {
            break (due, earlier_id);
        }
        // That time may have caused a backup. It is not the missed one, which has to delete it.
        apply(&cluster, "");
        let list_jobs = || cluster.run_ok(&["volume", "jobs", "-o", "name"]);
        wait_until("no backup runs", 180, list_jobs, String::is_empty);
    };
    cluster.kill_controller(0);
    wait_for("the time of the schedule", 60, || (jiff::Timestamp::now() > due).then_some(()));
    cluster.start_controller(0);
    let id =
        wait_for("the missed backup", 180, || read_id(&cluster).filter(|id| Some(id) != earlier_id.as_ref()));
    let list = || cluster.run_ok(&["volume", "backups", "shop_first", "-o", "name"]);
    assert_eq!(list(), format!("{first_id}\n{id}\n"), "a backup by hand stays");
    cluster.run_ok(&["volume", "rm", "shop_first", "--backup", &first_id, "--yes"]);
    let read_check = || inspect(&cluster, "shop_first")["repository_check"]["message"].clone();
    wait_until("the repository is checked", 60, read_check, |failure| failure == "");

    // The next scheduled backup deletes the previous one, and says so.
    apply(&cluster, "schedule: '* * * * * *'");
    let deleted = format!("deleted backup {id} of ");
    wait_for("a deletion", 180, || {
        cluster.events().into_iter().find(|event| event.message.contains(&deleted))
    });
    apply(&cluster, "");
    wait_until("no backup runs", 180, || cluster.run_ok(&["volume", "jobs", "-o", "name"]), String::is_empty);
    let kept = list();
    assert!(!kept.contains(&id) && !kept.contains(&first_id), "{kept}");
    assert!(!wharf_tests::directory_contains(&repository, "secret orders"));
    drop(cluster);

    restore_elsewhere(location);
}

fn restore_elsewhere(location: &str) {
    let other = start_cluster();
    let password = other.write_file("password", PASSWORD);
    other.run_ok(&["secret", "create", "word", &password]);
    other.run_ok(&["volume", "create", "copy", "--node", "a1"]);
    let origin =
        ["--backup", "latest", "--of", "shop_first", "--repository", location, "--secret", "password=word"];
    other.run_ok(&[&["volume", "restore", "copy", "--yes"][..], &origin].concat());
    let target = other.path("by-restic");
    let mut restic = Command::new("restic");
    restic.args([
        "--no-cache",
        "--repo",
        location,
        "--password-file",
        &password,
        "restore",
        "latest",
        "--tag",
        "shop_first",
        "--target",
        &target,
    ]);
    assert!(restic.stdout(Stdio::null()).status().expect("run restic").success());
    for restored in [find_volume(&other, "copy").join("_data"), Path::new(&target).join("_data")] {
        assert_eq!(
            fs::read_to_string(restored.join("orders")).expect("the file was restored"),
            "secret orders"
        );
        assert_eq!(restored.metadata().map(|metadata| (metadata.uid(), metadata.gid())).ok(), Some((7, 8)));
    }
}
