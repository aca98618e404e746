//! The recipe in `deploy/examples/patroni`, with Debian's PostgreSQL, Patroni and etcd.

use std::{collections::BTreeSet, fs, path::Path, time::Instant};
use wharf_tests::{ALL_PACKETS, Cluster, Direction, Options, Process, standby::find_index, wait_until};

/// Seconds for any step, on a busy machine.
const TIMEOUT: u64 = 240;

fn read_file(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect("the file exists")
}

/// Returns the output of a query on the member in a slot, which is empty if it fails.
fn query(cluster: &Cluster, slot: usize, statement: &str) -> String {
    let task = format!("pg/db.{slot}");
    let output =
        cluster.run(&["exec", &task, "--", "psql", "-h", "/tmp", "-U", "postgres", "-Atc", statement]);
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits until a synchronous replica can take over, and returns the slot of the primary.
fn wait_for_primary(cluster: &Cluster) -> usize {
    let list = || cluster.run(&["exec", "pg/db", "--", "patronictl", "list"]);
    let members = wait_until("a replica is synchronous", TIMEOUT, list, |output| {
        let text = String::from_utf8_lossy(&output.stdout);
        text.contains("Leader") && text.contains("Sync Standby")
    });
    let members = String::from_utf8_lossy(&members.stdout);
    let leader = members.lines().find(|line| line.contains("Leader")).expect("a member leads");
    (1..=3).find(|slot| leader.contains(&format!("db-{slot}"))).expect("members are named after slots")
}

#[test]
fn patroni_loses_no_confirmed_write_with_the_machine_of_its_primary() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, ..Options::realistic() });
    let image = format!("image: {}", cluster.import_server("patroni"));
    cluster.write_file("patroni.yml", &read_file("../deploy/examples/patroni/patroni.yml"));
    cluster.write_file("postgres-password", "first\n");
    cluster.write_file("member-password", "second\n");
    cluster.apply(&read_file("../deploy/examples/patroni/compose.yaml").replace("build: .", &image));
    let primary = wait_for_primary(&cluster);
    let tasks = cluster.wait_for_running("pg/db", 3, TIMEOUT);
    let node = find_index(&tasks[primary - 1].node);

    // Commits of a client beside the primary continue in a partition, unless they wait for a replica.
    let client = read_file("servers/patroni_client.py");
    let start_client = |slot: usize| {
        let task = format!("pg/db.{slot}");
        let log = cluster.path(&format!("client-{slot}.log"));
        let first = (slot * 1_000_000).to_string();
        let command = cluster.client_command(&["exec", &task, "--", "python3", "-c", &client, &first]);
        Process::spawn(command, Path::new(&log))
    };
    let near = start_client(primary);
    let far = start_client(primary % 3 + 1);
    for client in [&near, &far] {
        wait_until("the client commits", TIMEOUT, || client.output(), |log| list_commits(log).len() >= 20);
    }
    let others = [1, 2].map(|offset| cluster.agent_host((node + offset) % 3).address.as_str());
    let start = Instant::now();
    cluster.agent_host(node).drop_packets(Direction::Both, &others, ALL_PACKETS);
    let waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let read = || query(&cluster, primary, waiting) + &near.output();
    // On a busy machine, the primary may already have stepped down.
    wait_until("commits wait or fail", TIMEOUT, read, |text| {
        text.starts_with('1') || text.contains("failed")
    });
    cluster.cut_power(node);

    let find_successor =
        |log: &str| list_commits(log).pop().map(|(slot, _)| slot).filter(|slot| *slot != primary);
    let log =
        wait_until("another member commits", TIMEOUT, || far.output(), |log| find_successor(log).is_some());
    eprintln!("another member commits after {:.1?}", start.elapsed());
    let commits = [list_commits(&log), list_commits(&near.output())].concat();
    let list_missing = |cluster: &Cluster, slot: usize| -> Vec<u64> {
        let stored: BTreeSet<u64> =
            query(cluster, slot, "SELECT id FROM orders").lines().map(|id| id.parse().unwrap()).collect();
        commits.iter().map(|(_, id)| *id).filter(|id| !stored.contains(id)).collect()
    };
    let missing = list_missing(&cluster, find_successor(&log).unwrap());
    assert!(missing.is_empty(), "confirmed writes are lost: {missing:?}");
    eprintln!("it has all {} confirmed writes", commits.len());

    cluster.restore_power(node);
    wait_until(
        "the former primary follows",
        TIMEOUT,
        || list_missing(&cluster, primary).len(),
        |count| *count == 0,
    );
}

/// Returns the slot of the primary and the id of each commit in the output of a client.
fn list_commits(log: &str) -> Vec<(usize, u64)> {
    let parse = |line: &str| {
        let (slot, id) = line.strip_prefix("ok db-")?.strip_suffix('\n')?.split_once(' ')?;
        Some((slot.parse().ok()?, id.parse().ok()?))
    };
    log.split_inclusive('\n').filter_map(parse).collect()
}
