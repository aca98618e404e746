//! The cluster's repository, with the real restic: its schedule, its problem, who can read it, and the way
//! from it to a working cluster on new machines.

use serde_json::Value;
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    path::Path,
    process::{Command, Output},
};
use wharf_tests::{Cluster, Options, directory_contains, import_busybox, wait_for, wait_until};

const PASSWORD: &str = "correct horse battery";
/// Password that follows from `PASSWORD` for the section of the state. The node that stores the state gets
/// it.
const STATE_PASSWORD: &str = "e51176f5e6ec772ad20f611a5dc1dacf";

/// Starts a cluster with one node. Returns it with the options that name an empty repository and its
/// password.
fn start_cluster() -> (Cluster, String) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_timeouts() });
    let repository = cluster.path("repository");
    fs::create_dir(&repository).expect("create a directory");
    let password = cluster.write_file("password", PASSWORD);
    (cluster, format!("--repository {repository} --password-file {password}"))
}

/// Applies a stack with a secret, and writes the stack's name to its volume `data`, which has these settings.
fn apply(cluster: &Cluster, stack: &str, image: &str, volume: &str) {
    let secret = cluster.write_file("token", "open sesame");
    cluster.apply(&format!(
        r#"name: {stack}
services:
  db: {{image: "{image}", command: [sleep, 1h], stop_signal: SIGKILL, volumes: ["data:/data"], secrets: [token]}}
volumes:
  data: {volume}
secrets:
  token: {{file: {secret}}}
"#
    ));
    cluster.run_ok(&[
        "exec",
        &format!("{stack}/db"),
        "--",
        "sh",
        "-c",
        &format!("echo {stack} >/data/orders"),
    ]);
}

/// Waits until `wharf status` is successful, and returns its line about data without a backup.
fn read_hint(cluster: &Cluster) -> String {
    let output =
        wait_until("there is no problem", 90, || cluster.run(&["status"]), |output| output.status.success());
    // The hint on the single controller comes only once the list of problems is complete.
    let hints = String::from_utf8_lossy(&output.stderr);
    // The repository of these tests is beside the node's data, which has a notice.
    let lines = hints.lines().take_while(|line| !line.starts_with("notice: the repository"));
    Vec::from_iter(lines.filter(|line| !line.starts_with("the loss of"))).join("\n")
}

/// Destroys the controller and the node with all their data. Their hosts then stand for new machines.
fn destroy_machines(cluster: &mut Cluster) {
    cluster.kill_controller(0);
    cluster.delete_controller_data(0);
    cluster.kill_agent(0);
    let (run, data) = cluster.agent_dirs(0);
    let program = cluster.program_path("wharf-agent");
    let mut reset = cluster.agent_host(0).command(program.to_str().expect("the path is valid UTF-8"));
    reset.args(["reset", "--yes", "--delete-volumes", "--data-dir"]).arg(&data).arg("--run-dir").arg(&run);
    let reset = reset.output().expect("run the agent");
    assert!(reset.status.success() && !data.join("volumes/shop_data").exists(), "{reset:?}");
    fs::remove_file(cluster.path("admin.json")).expect("delete the context");
    fs::remove_file(cluster.path("token")).expect("delete the secret");
}

/// Starts a web server on the client's host, which is no part of the cluster. Returns its address.
fn serve_outside(cluster: &Cluster) -> String {
    let host = cluster.client_host();
    let bound = host.spawn(async { TcpListener::bind("0.0.0.0:8099") }).join().expect("no panic");
    let listener = bound.expect("the port is free");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            // The request ends with an empty line.
            BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .for_each(drop);
            let _ = stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nsent");
        }
    });
    format!("{}:8099", host.address)
}

/// Takes the steps by hand. `tools/scripts/machine-restore.sh` tests the command that takes all of them.
#[test]
fn the_repository_and_its_password_bring_the_cluster_back_on_new_machines() {
    let (mut cluster, options) = start_cluster();
    let image = import_busybox(&cluster, "1");
    apply(&cluster, "shop", &image, "{}");
    let hint = read_hint(&cluster);
    assert!(
        hint.contains("the cluster's state, nor of volume shop_data") && hint.lines().count() == 1,
        "{hint}"
    );
    // The first backup is the only one of the state, so it has to contain the settings of the repository.
    assert!(cluster.run_line(&format!("backup {options}")).contains("created backup"));
    assert!(read_hint(&cluster).starts_with("no backup of volume shop_data"));
    cluster.run_line("volume backup shop_data");
    assert_eq!(read_hint(&cluster), "");
    // Without --yes, a question would fail first.
    cluster
        .expect_refusal("volume restore check --backup latest --of shop_data", "wharf volume create check");
    destroy_machines(&mut cluster);

    let admin = cluster.path("admin.json");
    cluster.start_controller_with_args(0, &["--bootstrap"]);
    wait_for("the context of the new cluster", 60, || Path::new(&admin).exists().then_some(()));
    cluster.run_line(&format!("context add {admin} --name new --use"));
    cluster.write_file("password", "another long password");
    cluster.expect_refusal(&format!("restore {options} --yes"), "wrong password");
    cluster.write_file("password", PASSWORD);
    let restored = cluster.run_line(&format!("restore {options} --yes"));
    assert!(restored.contains("wharf restore --original-is-gone"), "{restored}");
    cluster.run_line("node rm a1 --force --yes");
    cluster.join_agent(0);
    let read_nodes = || cluster.run_line("get nodes");
    wait_until("the new node is ready", 90, read_nodes, |nodes| nodes.contains("ready"));
    cluster.run_line("volume restore shop_data --backup latest --node a1 --yes");
    cluster.expect_refusal("volume backup shop_data", "--original-is-gone");
    cluster.expect_refusal("backup --now", "--original-is-gone");
    let outside = serve_outside(&cluster);
    let call = || cluster.fetch_from_task("shop/db", &outside);
    assert_eq!(call(), None, "a drill reaches the outside");
    let report = String::from_utf8_lossy(&cluster.run(&["doctor"]).stdout).into_owned();
    assert!(report.contains("these also work: names\n"), "the network is tested in a drill, too: {report}");
    cluster.expect_refusal("node label a1 wharf.outside=mail.test", "is not an address");
    cluster.run_line(&format!("node label a1 wharf.outside={}", cluster.client_host().address));
    wait_until("the allowed address answers", 60, call, Option::is_some);
    cluster.run_line("node label a1 wharf.outside-");
    wait_until("the address is closed again", 60, call, Option::is_none);
    cluster.run_line("restore --original-is-gone --yes");
    wait_until("the isolation ends", 60, call, Option::is_some);
    cluster.run_line("volume backup shop_data");
    cluster.run_line("backup --now");

    assert_eq!(cluster.run_line("exec shop/db -- cat /data/orders"), "shop\n");
    assert_eq!(cluster.run_line("exec shop/db -- cat /run/secrets/token"), "open sesame");
    assert_eq!(read_hint(&cluster), "");
    // The restored cluster could be a drill, so its backup is not chosen silently.
    cluster.expect_refusal(&format!("restore {options} --yes"), "choose one with --backup");
    let id = list_ids(&cluster).remove(0);
    cluster.expect_refusal(&format!("restore {options} --backup {id} --yes"), "not empty");
}

#[test]
fn the_state_follows_a_new_volume_and_a_volume_that_it_lacks_returns() {
    let (cluster, options) = start_cluster();
    cluster.run_line(&format!("backup {options} --schedule @yearly"));
    let first = list_ids(&cluster);
    let image = import_busybox(&cluster, "1");
    apply(&cluster, "shop", &image, "{}");
    cluster.run_line("volume backup shop_data");
    wait_until("the state is saved again", 90, || list_ids(&cluster), |ids| *ids != first);

    // Under another name, the project does not own its volume.
    cluster.run_line("down shop --yes");
    apply(&cluster, "store", &image, "{name: shop_data}");
    let removed = cluster.run_line("down store --volumes --yes");
    assert!(removed.contains("kept volume shop_data (delete: wharf volume rm shop_data)"), "{removed}");
    cluster.run_line("volume rm shop_data --erase --yes");
    let list_volumes = || cluster.run_line("volume ls -o name");
    wait_until("the volume is gone", 60, list_volumes, |names| !names.contains("shop_data"));

    // `wharf machine add --restore` advises these commands for a volume that its state does not know.
    cluster.run_line("volume create shop_data --node a1");
    cluster.run_line("volume restore shop_data --backup latest --yes");
    assert_eq!(cluster.run_line(&format!("run --rm -v shop_data:/data {image} cat /data/orders")), "shop\n");
}

fn list_ids(cluster: &Cluster) -> Vec<String> {
    let backups: Vec<Value> =
        serde_json::from_str(&cluster.run_line("backup --list -o json")).expect("the output is JSON");
    backups.iter().map(|backup| backup["id"].as_str().expect("a backup has an id").to_owned()).collect()
}

fn run_restic(cluster: &Cluster, section: &str, password: &str, args: &[&str]) -> Output {
    let mut restic = Command::new("restic");
    restic
        .args(["--no-cache", "--no-lock", "--repo", &cluster.path(&format!("repository/{section}"))])
        .args(args);
    restic.env("RESTIC_PASSWORD", password).output().expect("run restic")
}

#[test]
fn backups_follow_their_schedule_stay_private_and_report_failures() {
    let (cluster, options) = start_cluster();
    cluster.expect_refusal("backup --now", "has no repository");
    check_schedule(&cluster, &options);
    let image = import_busybox(&cluster, "1");
    apply(&cluster, "shop", &image, "{x-wharf-backup: {keep: {daily: 7}}}");
    cluster.run_line("volume backup --stack shop");
    cluster.expect_refusal("backup --off", "volume shop_data");
    check_passwords(&cluster);

    let section = cluster.path("repository/state");
    let moved = cluster.path("moved");
    fs::rename(&section, &moved).expect("rename a directory");
    cluster.expect_refusal("backup --now", "is missing now");
    // The problem is listed after a delay, in which the other checks run.
    check_other_user(&cluster, &image);
    let find_problem = || {
        let list: Value = serde_json::from_slice(&cluster.run(&["status", "-o", "json"]).stdout).ok()?;
        list["problems"]
            .as_array()?
            .iter()
            .find(|problem| problem["id"] == "state-backup-failing:cluster")
            .cloned()
    };
    let problem = wait_for("the problem", 120, find_problem);
    assert!(!cluster.run_line("--context ann status").contains("backup"));
    fs::rename(&moved, &section).expect("rename a directory");
    let remedy = problem["remedies"][0]["command"].as_str().expect("the problem has a remedy");
    cluster.run_line(remedy.trim_start_matches("wharf "));
    assert_eq!(read_hint(&cluster), "");
}

fn check_schedule(cluster: &Cluster, options: &str) {
    let mut args = vec!["backup", "--keep", "last=1", "--schedule", "@every 5s"];
    args.extend(options.split(' '));
    let printed = cluster.run_ok(&args);
    let find_deletion = || {
        let mut events = cluster.events().into_iter().filter(|event| event.kind == "cluster");
        events.find(|event| event.action == "backed up" && event.message.contains("deleted backup"))
    };
    let deletion = wait_for("a scheduled backup that deletes an earlier one", 180, find_deletion);
    cluster.run_line(&format!("backup {options} --schedule @yearly"));
    let ids = list_ids(cluster);
    assert!(printed.contains(&ids[0]), "a backup by hand stays for a day: {ids:?}, {printed}");
    let deleted = deletion.message.split("deleted backup").last().unwrap_or_default();
    assert!(ids.iter().all(|id| !deleted.contains(id)), "{ids:?}, {deleted}");
    // Settings that do not work replace nothing.
    cluster.write_file("password", "another long password");
    cluster.expect_refusal(&format!("backup {options}"), "settings were not changed");
    cluster.write_file("password", PASSWORD);
}

/// The manual's command restores the checked backup, even if a lost node has left a later attempt.
fn check_manual_restore(cluster: &Cluster, password: &str) {
    // An attempt lacks the tag of its volume. It goes to a copy, so that later steps do not find it.
    let (original, repository) =
        (cluster.path("repository/volumes/shop_data"), cluster.path("repository/copy"));
    assert!(Command::new("cp").args(["-a", &original, &repository]).status().expect("run cp").success());
    let mut restic = Command::new("restic");
    restic.args(["--no-cache", "--repo", &repository, "backup", "--tag", "attempt=0"]);
    let stored =
        restic.arg(cluster.write_file("mixed", "two moments")).env("RESTIC_PASSWORD", password).output();
    assert!(stored.as_ref().is_ok_and(|output| output.status.success()), "{stored:?}");

    let manual = include_str!("../../../docs/backups.md");
    let line =
        manual.lines().find(|line| line.starts_with("    restic ")).expect("the manual has the command");
    let words = line.split_whitespace().skip_while(|word| *word != "restore");
    let target = cluster.path("by-hand");
    let args = words.take_while(|word| *word != "--target").chain(["--target", target.as_str()]);
    let restored = run_restic(cluster, "copy", password, &Vec::from_iter(args));
    assert!(restored.status.success(), "{restored:?}");
    fs::remove_dir_all(repository).expect("remove the copy");
    assert_eq!(fs::read_to_string(format!("{target}/_data/orders")).expect("the file is restored"), "shop\n");
}

/// The passwords that nodes get open only their own section, and do not reveal the state.
fn check_passwords(cluster: &Cluster) {
    let password = cluster.run_line(&format!(
        "backup --restic-password shop_data --password-file {}",
        cluster.path("password")
    ));
    check_manual_restore(cluster, password.trim());
    for (section, password) in [("state", password.trim()), ("volumes/shop_data", STATE_PASSWORD)] {
        let refused = run_restic(cluster, section, password, &["snapshots"]);
        assert!(String::from_utf8_lossy(&refused.stderr).contains("wrong password"), "{refused:?}");
    }
    let stored = run_restic(cluster, "state", STATE_PASSWORD, &["dump", "latest", "/_data/state"]);
    assert!(stored.status.success() && !stored.stdout.is_empty(), "{stored:?}");
    assert!(
        !stored.stdout.windows(8).any(|bytes| bytes == b"WHARFBAK"),
        "the node has got the state in clear"
    );
    assert!(!directory_contains(Path::new(&cluster.path("c1")), PASSWORD));
}

/// With a permit, a user gets the backups of the own volumes, and no others.
fn check_other_user(cluster: &Cluster, image: &str) {
    apply(cluster, "blog", image, "{}");
    let file = cluster.path("ann.json");
    cluster.run_line(&format!("user add ann --role deploy:blog --context-file {file}"));
    cluster.run_line(&format!("context add {file} --name ann"));
    let hint = String::from_utf8_lossy(&cluster.run(&["--context", "ann", "status"]).stderr).into_owned();
    assert!(hint.starts_with("no backup of volume blog_data before the first"), "{hint}");
    cluster.expect_refusal("--context ann volume backup blog_data", "wharf permit add blog backup:cluster");
    cluster.run_line("permit add blog backup:cluster");
    cluster.run_line("--context ann volume backup blog_data");
    assert_eq!(cluster.run_line("--context ann volume backups blog_data -o name").lines().count(), 1);
    let id = cluster.run_line("volume backups shop_data -o name");
    for (line, refusal) in [
        ("backup --list", "admin"),
        ("backup --off", "admin"),
        ("volume backups blog_data --of wharf-state", "role"),
        ("volume backups blog_data --of shop_data", "role"),
        ("volume restore blog_data --backup latest --of shop_data --yes", "role"),
        (&format!("volume restore blog_data --backup {} --yes", id.trim()), "there is no such backup"),
        (&format!("volume rm blog_data --backup {} --yes", id.trim()), "there is no backup"),
    ] {
        cluster.expect_refusal(&format!("--context ann {line}"), refusal);
    }
    assert!(!cluster.run_line("--context ann events").contains("repository set"));
}
