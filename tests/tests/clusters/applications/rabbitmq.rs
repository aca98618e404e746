//! RabbitMQ, which finds its data by its host name. An entry is a persistent message in a durable queue.

use super::{
    ADDRESS, Application, CopyKind, Service, images, run_client, split_lines, steps::check_all_steps,
};
use wharf_tests::Cluster;

#[test]
fn confirmed_messages_survive_each_step() {
    check_all_steps::<RabbitMq>();
}

struct RabbitMq;

impl Application for RabbitMq {
    const STACK: &str = "rabbitmq";
    const SERVICES: &[Service] = &[Service {
        name: "broker",
        image: "rabbitmq",
        stop_signal: "SIGTERM",
        stop_message: "SIGTERM received",
    }];
    const COPY: CopyKind = CopyKind::Snapshot;

    /// The client declares its queue with each connection.
    fn set_up(cluster: &Cluster) -> Self {
        assert_eq!(cluster.run_line("exec rabbitmq/broker hostname").trim(), "warren");
        RabbitMq
    }

    fn write(&mut self, cluster: &Cluster, entry: &str) -> Result<(), String> {
        run_script(cluster, &["publish", entry]).map(drop)
    }

    fn read(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        Ok(split_lines(&run_script(cluster, &["read"])?))
    }
}

fn run_script(cluster: &Cluster, arguments: &[&str]) -> Result<String, String> {
    // Only Debian's own Python finds the package python3-pika.
    let mut python = cluster.client_host().command("/usr/bin/python3");
    run_client(python.arg(format!("{}/rabbitmq/client.py", images::DIRECTORY)).arg(ADDRESS).args(arguments))
}
