//! The stack `ledger`, whose volume has failed over. Its last write is only in a former copy.

use crate::programs::TIMEOUT;
use serde_json::Value;
use std::fs;
use wharf_tests::{Cluster, standby::find_index, wait_until};

pub const SERVICE: &str = "ledger/db";

const STACK: &str = "
name: ledger
services:
  db: {image: 'IMAGE', volumes: ['rows:/data']}
volumes:
  rows: {x-wharf-standby: {max_loss: 10m}}
";

/// Place of the former copy.
pub struct Ledger {
    node: String,
    snapshot: String,
}

impl Ledger {
    /// Applies the stack, and cuts the power of its node for a while.
    pub fn create(cluster: &mut Cluster, image: &str) -> Self {
        cluster.apply(&STACK.replace("IMAGE", image));
        cluster.wait_for_output("volume ls", &["s old)"]);
        let node = cluster.wait_for_running(SERVICE, 1, TIMEOUT).remove(0).node;
        let writer = find_index(&node);
        cluster.kill_agent(writer);
        let file = cluster.agent_dirs(writer).1.join("volumes/ledger_rows/_data/last");
        fs::write(file, "lost").expect("write a file");
        cluster.cut_power(writer);
        cluster.wait_for_failover(&node, SERVICE, 1);
        cluster.restore_power(writer);

        let list = || cluster.read_json(&["get", "volumes", "ledger_rows"])[0]["all_copies"].take();
        let find = |copies: &Value| {
            let mut names = copies.as_array()?.iter().filter_map(|copy| copy["snapshot"].as_str());
            names.find(|name| name.starts_with("before-failover-")).map(str::to_owned)
        };
        let copies = wait_until("the former copy is listed", TIMEOUT, list, |copies| find(copies).is_some());
        Ledger { node, snapshot: find(&copies).expect("the copy is listed") }
    }

    /// Starts the volume from its former copy, and checks that this brings the last write back.
    pub fn expect_former_copy(&self, cluster: &Cluster) {
        let read = format!("exec {SERVICE} cat /data/last");
        cluster.expect_refusal(&read, "No such file");
        cluster.run_line(&format!(
            "volume use ledger_rows --node {} --snapshot {} --force",
            self.node, self.snapshot
        ));
        wait_until(
            "the last write is back",
            TIMEOUT,
            || cluster.run(&Vec::from_iter(read.split(' '))),
            |output| output.stdout == b"lost",
        );
    }
}
