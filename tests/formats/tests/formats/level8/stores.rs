//! The sparse stores of a writer and its standby, with their former copies.

use crate::fixtures::{TIMEOUT, unpack, wait_for_file};
use serde_json::Value;
use std::path::PathBuf;
use wharf_tests::{Cluster, Options, wait_until};

/// Former copy of the standby. Its name has the epoch, and the end of the name of its round.
const STANDBY_COPY: &str = "standby-31-759e3f";

/// Starts a cluster that knows the volume `shop_ledger`, and unpacks archives on the agents with these
/// indexes. The controller is down then, so the agents have only what is stored.
fn start_with_archives(archives: &[(usize, &str)]) -> Cluster {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_disk() });
    cluster.run_line("volume create shop_ledger");
    cluster.kill_controller(0);
    for &(index, archive) in archives {
        cluster.kill_agent(index);
        unpack(&format!("level8/{archive}.tar.gz"), &locate_volumes(&cluster, index));
        cluster.start_agent(index);
    }
    cluster
}

fn locate_volumes(cluster: &Cluster, agent: usize) -> PathBuf {
    cluster.agent_dirs(agent).1.join("volumes")
}

/// Waits until the cluster lists a former copy whose name begins with `start`, and returns the name.
fn wait_for_former_copy(cluster: &Cluster, node: &str, start: &str) -> String {
    let list = || cluster.read_json(&["get", "volumes", "shop_ledger"])[0]["all_copies"].take();
    let find = |copies: &Value| {
        let copies = copies.as_array().expect("a list of copies").iter();
        let former = copies.filter(|copy| copy["node"] == node && copy["role"] == "former");
        let mut names = former.filter_map(|copy| copy["snapshot"].as_str());
        names.find(|name| name.starts_with(start)).map(str::to_owned)
    };
    let what = format!("{node} has the former copy {start}");
    find(&wait_until(&what, TIMEOUT, list, |copies| find(copies).is_some())).expect("the copy is listed")
}

/// Starts the volume from a former copy, and checks its data.
fn use_former_copy(cluster: &Cluster, agent: usize, snapshot: &str, expected: &str) {
    let node = format!("a{}", agent + 1);
    wait_for_former_copy(cluster, &node, snapshot);
    cluster.run_line(&format!("volume use shop_ledger --node {node} --snapshot {snapshot} --force"));
    wait_for_file(&locate_volumes(cluster, agent).join("shop_ledger/_data/file"), expected);
}

#[test]
fn a_writer_and_its_standby_give_their_data_and_the_writes_that_a_failover_has_lost() {
    let mut cluster = start_with_archives(&[(0, "writer"), (1, "standby")]);
    wait_for_file(&locate_volumes(&cluster, 0).join("shop_ledger/_data/file"), "latest\n");

    // The leader knows no node with data of the volume, so the standby keeps its copy as a former one.
    cluster.kill_agent(0);
    cluster.start_controller(0);
    // The writer may have sent another round, which gives the name another end.
    let copy = wait_for_former_copy(&cluster, "a2", "standby-31-");
    let file = format!("shop_ledger/snapshots/{copy}/_data/file");
    wait_for_file(&locate_volumes(&cluster, 1).join(file), "latest\n");

    cluster.start_agent(0);
    cluster.wait_until_nodes_are_ready();
    cluster.wait_for_output("volume snapshots shop_ledger --node a1", &["before-failover-17"]);
    use_former_copy(&cluster, 0, "before-failover-17", "lost-on-a1\n");
}

#[test]
fn a_former_copy_in_a_store_and_a_store_of_level_7_that_has_become_sparse_give_their_data() {
    let mut cluster = start_with_archives(&[(0, "grown"), (1, "linked")]);
    wait_for_file(&locate_volumes(&cluster, 0).join("shop_orders/_data/file"), "orders\n");
    wait_for_file(&locate_volumes(&cluster, 0).join("shop_index/_data/file"), "index\n");
    cluster.start_controller(0);
    use_former_copy(&cluster, 1, STANDBY_COPY, "latest\n");
}

#[test]
fn a_saved_former_copy_gives_its_data_without_its_store() {
    let mut cluster = start_with_archives(&[(1, "saved")]);
    cluster.start_controller(0);
    use_former_copy(&cluster, 1, STANDBY_COPY, "latest\n");
}
