//! A name that changes hands, with the real restic: backups, snapshots and points stay with their volume.

use std::{fs, path::Path, time::SystemTime};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

fn add_repository(cluster: &Cluster) {
    let (repository, password) =
        (cluster.path("repository"), cluster.write_file("password", "correct horse battery"));
    fs::create_dir(&repository).expect("create a directory");
    cluster.run_ok(&["backup", "--repository", &repository, "--password-file", &password]);
}

fn add_user(cluster: &Cluster, name: &str, stack: &str) {
    let file = cluster.path(&format!("{name}.json"));
    cluster.run_line(&format!("user add {name} --role deploy:{stack} --context-file {file}"));
    cluster.run_line(&format!("context add {file} --name {name}"));
    cluster.run_line(&format!("permit add {stack} backup:cluster"));
}

fn apply_bank(cluster: &Cluster, image: &str, volume: &str) {
    let file = format!(
        "name: bank
services:
  db:
    image: '{image}'
    command: sleep 1h
    stop_signal: SIGKILL
    volumes: ['data:/data']
    deploy: {{update_config: {{monitor: 1s}}}}
volumes: {{data: {{name: {volume}}}}}
"
    );
    cluster.run_ok(&["apply", "-f", &cluster.write_file("bank.yaml", &file), "--yes", "--accept-loss"]);
}

/// Repeats a command that is refused until a node has caught up.
fn run_when_possible(cluster: &Cluster, line: &str) {
    let words = Vec::from_iter(line.split(' '));
    wait_until(line, 60, || cluster.run(&words), |output| output.status.success());
}

/// Returns the file `rows` of a volume, or of one of its copies.
fn read_rows(cluster: &Cluster, user: &str, options: &str, volume: &str) -> String {
    let target = cluster.path("copied");
    run_when_possible(cluster, &format!("--context {user} cp {options}{volume}:/rows {target}"));
    let text = fs::read_to_string(&target).expect("read a file");
    fs::remove_file(target).expect("remove a file");
    text
}

fn write_rows(cluster: &Cluster, volume: &str, text: &str) {
    run_when_possible(cluster, &format!("cp {} {volume}:/rows", cluster.write_file("rows", text)));
}

fn list_backups(cluster: &Cluster, user: &str, volume: &str) -> Vec<String> {
    let listed = cluster.run_line(&format!("--context {user} volume backups {volume} -o name"));
    listed.lines().map(str::to_owned).collect()
}

#[test]
fn the_next_owner_of_a_name_gets_neither_backups_nor_points() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    add_repository(&cluster);
    add_user(&cluster, "ann", "shop");
    add_user(&cluster, "bob", "bank");
    cluster.run_line("--context ann volume create shop_old --node a1");
    write_rows(&cluster, "shop_old", "first of ann");
    cluster.run_line("--context ann volume backup shop_old");
    let of_ann = list_backups(&cluster, "ann", "shop_old");

    cluster.run_line("--context bob volume create pgdata --node a1");
    apply_bank(&cluster, &import_busybox(&cluster, "1"), "pgdata");
    write_rows(&cluster, "pgdata", "accounts");
    let image = import_busybox(&cluster, "2");
    apply_bank(&cluster, &image, "pgdata");
    assert_eq!(read_rows(&cluster, "bob", "--point 1 ", "pgdata"), "accounts");
    cluster.run_line("volume backup pgdata");
    let of_bank = list_backups(&cluster, "bob", "pgdata").pop().expect("it has a backup");
    cluster.run_line("volume move pgdata --to a2");
    apply_bank(&cluster, &image, "bank_data");

    // The node with the point is away during the removal.
    let points = cluster.path("a1/volumes/.points/pgdata");
    let is_moved = |exists: &bool| !exists;
    wait_until(
        "a1 has deleted its copy",
        60,
        || Path::new(&cluster.path("a1/volumes/pgdata/_data")).exists(),
        is_moved,
    );
    assert!(Path::new(&points).exists());
    cluster.kill_agent(0);
    run_when_possible(&cluster, "volume rm pgdata --erase --yes");
    cluster.start_agent(0);
    wait_until("a1 has deleted the point", 60, || Path::new(&points).exists(), |exists| !exists);

    cluster.run_line("--context ann volume rm shop_old --yes");
    run_when_possible(&cluster, "--context ann volume undelete shop_old --as pgdata");
    assert_eq!(read_rows(&cluster, "ann", "", "pgdata"), "first of ann");
    let target = cluster.path("stolen");
    cluster.expect_refusal(
        &format!("--context ann cp --point 1 pgdata:/rows {target}"),
        "releases with one: none",
    );
    for line in [
        format!("cp --backup {of_bank} pgdata:/rows {target}"),
        format!("volume restore pgdata --backup {of_bank} --yes"),
    ] {
        cluster.expect_refusal(&format!("--context ann {line}"), "no such backup");
    }
    cluster.expect_refusal(&format!("--context ann volume rm pgdata --backup {of_bank} --yes"), "no backup");
    cluster.expect_refusal("rollout undo bank/db --yes", "a volume of another stack has this name now");
    check_own_backups(&cluster, &of_ann);

    // The first owner gets its backups again with the name.
    cluster.run_line("--context ann volume rm pgdata --erase --yes");
    run_when_possible(&cluster, "--context bob volume create pgdata --node a2");
    assert_eq!(list_backups(&cluster, "bob", "pgdata").last(), Some(&of_bank));
    assert_eq!(read_rows(&cluster, "bob", "--backup latest ", "pgdata"), "accounts");

    // A point stays with its volume when the stack goes.
    write_rows(&cluster, "bank_data", "loans");
    apply_bank(&cluster, &import_busybox(&cluster, "3"), "bank_data");
    cluster.run_line("down bank --yes");
    assert_eq!(read_rows(&cluster, "bob", "--point 3 ", "bank_data"), "loans");
}

/// Ann's volume has the backups `earlier` under its first name, and gets another one under its new name.
fn check_own_backups(cluster: &Cluster, earlier: &[String]) {
    assert_eq!(list_backups(cluster, "ann", "pgdata"), earlier);
    assert_eq!(read_rows(cluster, "ann", "--backup latest ", "pgdata"), "first of ann");
    write_rows(cluster, "pgdata", "lost");
    // The backup of the bank is newer, and an admin may read it.
    cluster.run_line("volume restore pgdata --backup latest --yes");
    assert_eq!(read_rows(cluster, "ann", "", "pgdata"), "first of ann");

    write_rows(cluster, "pgdata", "second of ann");
    cluster.run_line("--context ann volume backup pgdata");
    assert_eq!(list_backups(cluster, "ann", "pgdata").len(), 2);
    assert_eq!(read_rows(cluster, "ann", "--backup latest ", "pgdata"), "second of ann");
    cluster.run_line(&format!("--context ann volume rm pgdata --backup {} --yes", earlier[0]));
    assert!(!list_backups(cluster, "ann", "pgdata").contains(&earlier[0]));
}

#[test]
fn the_next_owner_of_a_name_gets_no_snapshot_that_a_node_has_kept() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    add_user(&cluster, "ann", "shop");
    add_user(&cluster, "bob", "bank");
    let start = SystemTime::now() - std::time::Duration::from_secs(1);
    cluster.run_line("--context bob volume create pgdata --node a1");
    write_rows(&cluster, "pgdata", "accounts");
    cluster.run_line("--context bob volume snapshot pgdata --name bank");
    assert_eq!(read_rows(&cluster, "bob", "--snapshot bank ", "pgdata"), "accounts");

    // The node keeps the snapshot, like one that was out of the cluster during the removal.
    let (points, aside) = (cluster.path("a1/volumes/.points/pgdata"), cluster.path("a1/volumes/.aside"));
    fs::rename(&points, &aside).expect("rename a directory");
    run_when_possible(&cluster, "volume rm pgdata --erase --yes");
    run_when_possible(&cluster, "--context ann volume create pgdata --node a1");
    write_rows(&cluster, "pgdata", "orders");
    fs::rename(&aside, &points).expect("rename a directory");

    // Earlier versions and standbys leave directories, which have only their time.
    for (name, time) in [("bank-plain", start), ("shop-plain", SystemTime::now())] {
        let directory = cluster.path(&format!("a1/volumes/pgdata/snapshots/{name}"));
        fs::create_dir_all(format!("{directory}/_data")).expect("create a directory");
        fs::write(format!("{directory}/_data/rows"), name).expect("write a file");
        fs::File::open(directory).and_then(|opened| opened.set_modified(time)).expect("set a time");
    }

    cluster.run_line("--context ann volume snapshot pgdata --name shop");
    assert_eq!(cluster.run_line("--context ann volume snapshots pgdata -o name").trim(), "shop-plain\nshop");
    assert_eq!(read_rows(&cluster, "ann", "--snapshot shop-plain ", "pgdata"), "shop-plain");
    for name in ["bank", "bank-plain"] {
        for line in [
            format!("cp --snapshot {name} pgdata:/rows {}", cluster.path("stolen")),
            format!("volume restore pgdata --snapshot {name} --yes"),
            format!("volume rm pgdata --snapshot {name} --yes"),
        ] {
            cluster.expect_refusal(&format!("--context ann {line}"), &format!("no snapshot {name}"));
        }
    }
    let all = cluster.run_line("volume snapshots pgdata -o name");
    assert_eq!(all.trim(), "bank-plain\nbank\nshop-plain\nshop");
}

#[test]
fn the_backups_under_a_former_name_expire() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    add_repository(&cluster);
    let image = import_busybox(&cluster, "1");
    let apply = |volume: &str| {
        let file = format!(
            "name: bank
services:
  db: {{image: '{image}', command: sleep 1h, stop_signal: SIGKILL, volumes: ['data:/data']}}
volumes:
  data: {{name: {volume}, x-wharf-backup: {{schedule: '@every 5s', keep: {{last: 1}}}}}}
"
        );
        cluster.run_ok(&["apply", "-f", &cluster.write_file("bank.yaml", &file), "--yes", "--accept-loss"]);
    };
    // A list fails or waits while restic deletes.
    let list = |volume: &str| {
        let output = cluster.run(&["volume", "backups", volume, "-o", "name"]);
        Vec::from_iter(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned))
    };
    apply("bank_old");
    write_rows(&cluster, "bank_old", "accounts");
    wait_until("the first backup exists", 120, || list("bank_old"), |ids| !ids.is_empty());
    cluster.run_line("down bank --yes");
    run_when_possible(&cluster, "volume rm bank_old --yes");
    run_when_possible(&cluster, "volume undelete bank_old --as bank_new");
    let earlier = wait_until("the volume has its backups", 120, || list("bank_new"), |ids| !ids.is_empty());

    apply("bank_new");
    let has_only_new = |ids: &Vec<String>| !ids.is_empty() && !ids.iter().any(|id| earlier.contains(id));
    wait_until("the earlier backups have expired", 120, || list("bank_new"), has_only_new);
}
