//! Backups on bad days, with the real restic: a lost node, a missing or damaged repository, a silent server,
//! and other users.

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};
use serde_json::Value;
use std::{
    fs, io,
    net::TcpListener,
    path::PathBuf,
    process::{Command, Stdio},
    thread,
};
use wharf_tests::{Cluster, Options, import_busybox, share_root_mount, wait_for, wait_until};

fn read_json(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&cluster.run_line(line)).expect("the output is JSON")
}

/// Applies a stack whose volume `data` has backups with these settings.
fn apply(cluster: &Cluster, stack: &str, image: &str, settings: &str) {
    let password = cluster.write_file("password", "correct horse");
    cluster.apply(&format!(
        r#"name: {stack}
services:
  db: {{image: "{image}", command: [sleep, 1h], stop_signal: SIGKILL, volumes: ["data:/data"]}}
volumes:
  data: {{x-wharf-backup: {{secrets: {{password: word, access_key: word, secret_key: word}}, {settings}}}}}
secrets:
  word: {{file: {password}}}
"#
    ));
}

fn create_repository(cluster: &Cluster) -> String {
    let repository = cluster.path("repository");
    fs::create_dir(&repository).expect("create a directory");
    repository
}

fn find_orders(cluster: &Cluster, agent: usize) -> PathBuf {
    cluster.agent_dirs(agent).1.join("volumes/shop_data/_data/orders")
}

fn lose_node(cluster: &mut Cluster, agent: usize) {
    cluster.kill_agent(agent);
    cluster.run_line(&format!("node rm a{} --force --yes", agent + 1));
}

#[test]
fn a_volume_on_a_nearly_full_disk_is_saved_while_its_programs_run() {
    let agent_disk_size = Some(96 << 20);
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 1, agent_disk_size, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    apply(&cluster, "shop", &image, &format!("repository: {}", create_repository(&cluster)));
    let orders = fs::File::create(find_orders(&cluster, 0)).expect("create a file");
    cluster.allow_error("this node takes no new tasks");
    // Restic cannot compress these bytes, so its temporary file is larger than the free space.
    let disk = nix::sys::statvfs::fstatvfs(&orders).expect("measure the disk");
    let size = disk.blocks_available() * disk.fragment_size() - (3 << 20);
    let mut random = io::Read::take(fs::File::open("/dev/urandom").expect("open a file"), size);
    io::copy(&mut random, &mut &orders).expect("fill the disk");
    cluster.expect_refusal("volume backup shop_data", "programs: run");
    cluster.run_line("volume backup shop_data --programs run");
}

#[test]
fn the_advised_restore_goes_to_a_node_that_meets_the_constraints() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 3, ..Options::realistic() });
    let image = import_busybox(&cluster, "1");
    cluster.run_line("volume create shop_data --node a1");
    apply(&cluster, "shop", &image, &format!("repository: {}", create_repository(&cluster)));
    let stack = fs::read_to_string(cluster.path("stack.yaml")).expect("read a file");
    cluster
        .apply(&stack.replace("db: {", "db: {deploy: {placement: {constraints: [node.hostname != a2]}}, "));
    fs::write(find_orders(&cluster, 0), "precious").expect("write a file");
    cluster.run_line("volume backup shop_data");
    lose_node(&mut cluster, 0);
    let has_remedy = |text: &String| text.contains("--backup latest --node a");
    let status = wait_until("the problem names the restore", 120, || cluster.read_status("shop"), has_remedy);
    assert!(status.contains("--backup latest --node a3"), "{status}");
}

#[test]
fn the_volume_of_a_lost_node_is_restored_and_an_empty_one_gets_no_backup() {
    // `check_unshared_directory` copies the mounts, which must not include those of other tests.
    share_root_mount();
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 3, ..Options::realistic() });
    let image = import_busybox(&cluster, "1");
    let repository = create_repository(&cluster);
    cluster.run_line("volume create shop_data --node a1");
    apply(&cluster, "shop", &image, &format!("repository: {repository}, keep: {{daily: 7}}"));
    fs::write(find_orders(&cluster, 0), "precious").expect("write a file");
    cluster.run_line("volume backup shop_data");
    let good = cluster.run_line("volume backups shop_data -o name");
    let restore = "volume restore shop_data --backup latest --yes";
    cluster.expect_refusal(&format!("{restore} --node a2"), "if that node is lost: wharf node rm a1");

    cluster.kill_agent(0);
    cluster.run_err(&["volume", "backup", "shop_data"]);
    let is_lost = |nodes: &String| !nodes.contains("ready");
    wait_until("the node is lost", 90, || cluster.run_line("get nodes a1"), is_lost);
    // This only saves time, and the node may be down already.
    let _ = cluster.run(&["node", "down", "a1", "--yes"]);
    let read_problems = || cluster.read_status("");
    wait_until("the advice names the data", 60, read_problems, |text| text.contains("data of 1 volume"));
    let removed = cluster.run(&["node", "rm", "a1", "--force", "--yes"]);
    let printed = String::from_utf8_lossy(&removed.stderr);
    assert!(printed.contains("The last backup of shop_data is") && !printed.contains("move"), "{removed:?}");
    assert!(printed.contains("may still serve clients"), "{printed}");
    let has_remedy =
        |text: &String| text.contains("wharf volume restore shop_data --backup latest --node a2");
    let status = wait_until("the problem names the restore", 60, || cluster.read_status("shop"), has_remedy);
    assert!(status.contains("Its last good backup is") && !status.contains("Add or activate"), "{status}");
    let advice = "wharf volume restore shop_data --backup latest --node NODE";
    wait_until(
        "the task names the command",
        60,
        || cluster.tasks("shop/db"),
        |tasks| tasks.iter().any(|task| task.message.contains(advice)),
    );
    assert_eq!(cluster.run_line("volume backups shop_data -o name"), good);
    assert_eq!(cluster.run_line("volume backups shop_data --node a3 -o name"), good);
    cluster.expect_refusal(restore, advice);
    // A restore that fails must not let the service start with an empty volume.
    cluster.expect_refusal("volume restore shop_data --backup none --node a2 --yes", "nothing was restored");
    assert_eq!(read_json(&cluster, "volume inspect shop_data")[0]["homes"][0]["state"], "gone");
    let restored = cluster.run(&Vec::from_iter(restore.split(' ').chain(["--node", "a2"])));
    let printed = format!("{restored:?}");
    assert!(restored.status.success() && !printed.contains("no suitable node"), "{printed}");
    assert_eq!(cluster.run_line("exec shop/db -- cat /data/orders"), "precious");
    wait_until(
        "the restore ends the problems",
        60,
        || cluster.read_status("shop"),
        |text| !text.contains("shop"),
    );
    check_unshared_directory(&mut cluster, &repository);

    // The last backup is lost together with its node.
    let listed = cluster.run_line("volume backups shop_data -o name");
    let last = listed.lines().last().expect("the volume has backups");
    let files = fs::read_dir(format!("{repository}/snapshots")).expect("the repository exists");
    let file = files.flatten().find(|file| file.file_name().to_string_lossy().starts_with(last));
    fs::remove_file(file.expect("each backup has a file").path()).expect("delete a file");
    lose_node(&mut cluster, 1);
    cluster.run_line("volume use shop_data --node a3 --force");
    wait_until(
        "the task starts",
        60,
        || cluster.wait_for_running("shop/db", 1, 60),
        |tasks| tasks[0].node == "a3",
    );
    cluster.expect_refusal("volume backup shop_data", "are paused");
    cluster.wait_for_output("volume ls", &["paused"]);
    let restored = cluster.run(&Vec::from_iter(restore.split(' ')));
    let printed = format!("{restored:?}");
    assert!(restored.status.success() && printed.contains("is not in this repository"), "{printed}");
    assert_eq!(fs::read_to_string(find_orders(&cluster, 2)).expect("the file was restored"), "precious");
    cluster.run_line("volume backup shop_data");
    assert!(
        cluster.run_line("volume backups shop_data -o name").starts_with(&good),
        "a backup by hand stays for a day"
    );
}

/// Gives a3 its own directory at the path of the repository for a while. The volume is on a2.
fn check_unshared_directory(cluster: &mut Cluster, repository: &str) {
    let back_up = |cluster: &Cluster| {
        let output = cluster.run(&["volume", "backup", "shop_data"]);
        assert!(output.status.success(), "{output:?}");
        format!("{output:?}")
    };
    cluster.kill_agent(2);
    thread::scope(|scope| {
        scope.spawn(|| {
            let none = None::<&str>;
            unshare(CloneFlags::CLONE_NEWNS).expect("root may create a mount namespace");
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none).expect("the root is a mount");
            mount(Some("tmpfs"), repository, Some("tmpfs"), MsFlags::empty(), none).expect("mount a tmpfs");
            cluster.start_agent(2);
        });
    });
    let warning = format!("{repository} on a2, but not on a3");
    wait_until("the backup warns", 90, || back_up(cluster), |text| text.contains(&warning));
    wait_until("the status warns", 60, || cluster.read_status("shop"), |text| text.contains(&warning));

    cluster.kill_agent(2);
    back_up(cluster);
    let volume = cluster.run_line("volume inspect shop_data");
    assert!(volume.contains(&warning), "the warning stays while no node can tell: {volume}");
    cluster.start_agent(2);
    let list = || cluster.run(&["volume", "backups", "shop_data", "--node", "a3"]);
    wait_until("a3 reads the repository", 90, list, |output| output.status.success());
    assert!(!back_up(cluster).contains("not shared"));
    wait_until("the warning ends", 60, || cluster.read_status("shop"), |text| !text.contains(&warning));
}

#[test]
fn trouble_with_a_repository_is_visible_and_blocks_nothing() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::realistic() });
    let image = import_busybox(&cluster, "1");
    // The kernel accepts connections, and nobody answers.
    let server = cluster.agent_host(0).spawn(async { TcpListener::bind("127.0.0.1:0") });
    let server = server.join().expect("the thread ends").expect("listen");
    let address = server.local_addr().expect("it has an address");
    apply(&cluster, "idle", &image, &format!("repository: 's3:http://{address}/idle'"));
    thread::scope(|scope| {
        // This takes a minute, in which the other checks run.
        scope.spawn(|| cluster.expect_refusal("volume backup idle_data", "no progress for 60 s"));
        check_cancellation(&cluster, &image, &format!("s3:http://{address}/hang"));
        let repository = create_repository(&cluster);
        check_lost_repository(&cluster, &image, &repository);
        check_foreign_lock(&cluster, &repository);
        check_other_stacks(&cluster, &image, &repository);
    });
}

fn check_cancellation(cluster: &Cluster, image: &str, repository: &str) {
    apply(cluster, "hang", image, &format!("repository: '{repository}'"));
    cluster.run_line("volume snapshot hang_data --name good");
    apply(cluster, "hang", image, &format!("repository: '{repository}', schedule: '* * * * * *'"));
    let find_job = |kind: &str| {
        let jobs = read_json(cluster, "volume jobs -o json");
        jobs.as_array()?.iter().find(|job| job["kind"] == kind).cloned()
    };
    let backup = wait_for("the backup", 60, || find_job("scheduled backup"));
    let id = backup["id"].as_str().expect("a job has an id");
    assert!(String::from_utf8_lossy(&cluster.run(&["volume", "ls"]).stderr).contains(id));
    for (user, role, refusal) in
        [("vera", "view:hang", "role deploy"), ("ann", "deploy:shop", "there is no job")]
    {
        let file = cluster.path(&format!("{user}.json"));
        cluster.run_line(&format!("user add {user} --role {role} --context-file {file}"));
        cluster.run_line(&format!("context add {file} --name {user}"));
        cluster.expect_refusal(&format!("--context {user} volume cancel {id}"), refusal);
    }
    assert_eq!(cluster.run_line("--context ann volume jobs -o name"), "");
    thread::scope(|scope| {
        let restore =
            scope.spawn(|| cluster.run_line("volume restore hang_data --snapshot good --yes --detach"));
        let names_backup = |job: &Value| {
            job["step"].as_str().is_some_and(|step| step.contains(&format!("wharf volume cancel {id}")))
        };
        wait_for("the restore to wait", 60, || find_job("restore").filter(names_backup));
        cluster.run_line(&format!("volume cancel {id}"));
        restore.join().expect("the restore is successful");
    });
    let read_failure =
        || read_json(cluster, "volume inspect hang_data")[0]["failed_backup"]["message"].clone();
    wait_until("the failure is recorded", 60, read_failure, |message| message == "a user has cancelled it");
}

fn check_lost_repository(cluster: &Cluster, image: &str, repository: &str) {
    apply(cluster, "shop_eu", image, &format!("repository: {repository}"));
    cluster.run_line("volume backup shop_eu_data");
    for index in fs::read_dir(format!("{repository}/index")).expect("the repository has an index").flatten() {
        fs::remove_file(index.path()).expect("remove a file");
    }
    cluster.expect_refusal("volume check shop_eu_data", "restic check");
    assert!(cluster.events().iter().any(|event| event.action == "repository check failed"));
    let listed = cluster.run(&["volume", "ls"]);
    assert!(String::from_utf8_lossy(&listed.stderr).contains("restic check"), "{listed:?}");
    let token = cluster.run_line("auth token add metrics --role view:*");
    let (_, metrics) = cluster.read_metrics_port(0, "/metrics", token.trim());
    let is_failure =
        |line: &str| line.starts_with("wharf_volume_backup_check_failed") && line.ends_with(" 1");
    assert!(metrics.lines().any(|line| is_failure(line) && line.contains("shop_eu_data")), "{metrics}");
    fs::remove_dir_all(repository).and_then(|()| fs::create_dir(repository)).expect("empty the directory");
    cluster.expect_refusal("volume backup shop_eu_data", "has had backups, but is missing now");
    assert_eq!(fs::read_dir(repository).expect("the directory exists").count(), 0);
    cluster.run_line("volume backup shop_eu_data --new-repository");
    cluster.run_line("volume check shop_eu_data");
}

fn check_foreign_lock(cluster: &Cluster, repository: &str) {
    let mut restic = Command::new("restic");
    let password = cluster.path("password");
    restic.args(["--no-cache", "--repo", repository, "--password-file", &password, "backup", "--stdin"]);
    // It has a lock until its input ends.
    let mut other = restic.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("run restic");
    let find_lock = || {
        let mut locks = fs::read_dir(format!("{repository}/locks")).ok()?.flatten();
        // A lock has another name while it is being written.
        locks.find(|lock| lock.file_name().len() == 64)
    };
    wait_for("a lock of restic", 60, find_lock);
    thread::scope(|scope| {
        let input = other.stdin.take();
        scope.spawn(|| cluster.run_line("volume check shop_eu_data"));
        let list_jobs = || cluster.run_line("volume jobs -o json");
        wait_until("the check waits", 60, list_jobs, |jobs| jobs.contains("has locked the repository"));
        drop(input);
    });
    other.wait().expect("restic ends");
}

fn check_other_stacks(cluster: &Cluster, image: &str, repository: &str) {
    let id = cluster.run_line("volume backups shop_eu_data -o name");
    let moved = format!("{repository}-moved");
    fs::rename(repository, &moved).expect("rename a directory");
    cluster.expect_refusal("volume backup shop_eu_data", "does not exist");
    fs::rename(&moved, repository).expect("rename a directory");
    cluster.run_line("rm shop_eu --yes");
    let failure = &read_json(cluster, "volume inspect shop_eu_data")[0]["failed_backup"];
    assert!(failure.is_null(), "a failure ends with its stack: {failure}");
    // A later secret has the name of the one that went with the stack.
    cluster.run_line(&format!("secret create shop_eu_word {}", cluster.write_file("other", "other")));
    cluster.expect_refusal("volume backup shop_eu_data", "no stack declares these backups");
    cluster.run_line("volume rm shop_eu_data --yes");
    wait_until(
        "the volume is gone",
        60,
        || cluster.run_line("volume ls -o name"),
        |names| !names.contains("shop_eu"),
    );

    apply(cluster, "shop", image, &format!("repository: {repository}"));
    assert_eq!(cluster.run_line("volume backups shop_data --of shop_eu_data -o name"), id);
    let restore =
        format!("--context ann volume restore shop_data --backup {} --of shop_eu_data --yes", id.trim());
    cluster.expect_refusal(&restore, "there is no such backup");
}
