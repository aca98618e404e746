//! Redis Cluster with three members. An entry is an element of three lists, one on each member. The client
//! asks the first member, and follows its redirects.

use super::{
    Application, CopyKind, Service, run_client, split_lines, steps::check_all_steps, wait_for_answer,
};
use wharf_tests::Cluster;

/// Keys whose hash slots belong to the first, second and third member.
const KEYS: [&str; 3] = ["b", "c", "a"];

#[test]
fn the_keys_of_a_cluster_survive_each_step() {
    check_all_steps::<Redis>();
}

struct Redis;

const fn describe_member(name: &'static str) -> Service {
    Service { name, image: "redis", stop_signal: "SIGTERM", stop_message: "Received SIGTERM" }
}

impl Application for Redis {
    const STACK: &str = "redis";
    const SERVICES: &[Service] = &[describe_member("one"), describe_member("two"), describe_member("three")];
    const COPY: CopyKind = CopyKind::Snapshot;

    fn set_up(cluster: &Cluster) -> Self {
        for Service { name, .. } in Self::SERVICES {
            wait_for_answer(&format!("{name} answers"), || run_cli(cluster, &format!("-h {name} PING")));
        }
        run_cli(cluster, "--cluster create one:6379 two:6379 three:6379 --cluster-yes")
            .expect("create a cluster");
        Redis
    }

    fn write(&mut self, cluster: &Cluster, entry: &str) -> Result<(), String> {
        for (key, Service { name, .. }) in KEYS.iter().zip(Self::SERVICES) {
            run_cli(cluster, &format!("-c RPUSH {key} {entry}"))?;
            assert_eq!(run_cli(cluster, &format!("-h {name} KEYS *"))?.trim(), *key, "the keys of {name}");
        }
        Ok(())
    }

    fn read(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        // This fails unless the members agree, and each has the addresses of the others.
        for Service { name, .. } in Self::SERVICES {
            let members = run_cli(cluster, &format!("-h {name} CLUSTER NODES"))?;
            if members.matches(" connected ").count() != KEYS.len() || members.contains("fail") {
                return Err(format!("{name} does not reach all members:\n{members}"));
            }
        }
        let [first, second, third] = KEYS.map(|key| run_cli(cluster, &format!("-c LRANGE {key} 0 -1")));
        let (first, second, third) = (first?, second?, third?);
        assert_eq!([&first, &first], [&second, &third], "each member has the same entries");
        Ok(split_lines(first.trim()))
    }
}

/// Runs Redis' client in the first member, because only containers can resolve the announced names.
fn run_cli(cluster: &Cluster, line: &str) -> Result<String, String> {
    // With `-e`, an error of the server makes the client fail.
    let mut exec = cluster.client_command(&["exec", "redis/one", "--", "redis-cli", "-e"]);
    run_client(exec.args(line.split(' ')))
}
