//! Wharf in the comparison with Nomad.

use super::system::{APPLICATION, MACHINES, Request, System, Workload};
use anyhow::Result;
use std::process::Command;
use wharf_tests::{Cluster, Host, Options, import_busybox};

/// Cluster with its registry.
pub struct Wharf {
    cluster: Cluster,
    image: String,
}

impl Wharf {
    pub fn start() -> Self {
        let cluster = Cluster::start_with(Options::realistic());
        let image = import_busybox(&cluster, "1");
        Wharf { cluster, image }
    }

    /// Writes the Compose file, and returns its path.
    fn write_file(&self, workload: Workload) -> String {
        let Workload { services, replicas, parallelism, .. } = workload;
        let (image, arguments) = (&self.image, workload.format_arguments());
        let services = (0..services).map(|index| {
            format!(
                "  s{index}:
    image: {image}
    entrypoint: [/bin/busybox]
    command: {arguments}
    stop_signal: SIGKILL
    deploy:
      replicas: {replicas}
      update_config: {{parallelism: {parallelism}, monitor: 1s}}
"
            )
        });
        let text = format!("name: {APPLICATION}\nservices:\n{}", Vec::from_iter(services).concat());
        self.cluster.write_file("compose.yaml", &text)
    }
}

impl System for Wharf {
    fn prepare(&self, request: Request) -> Result<Command> {
        let create = |args: &[&str]| self.cluster.client_command(args);
        Ok(match request {
            Request::Apply(workload) => {
                create(&["apply", "--yes", "--detach", "-f", &self.write_file(workload)])
            }
            Request::Plan(workload) => create(&["plan", "-f", &self.write_file(workload)]),
            Request::Scale(replicas) => {
                create(&["scale", "--detach", &format!("{APPLICATION}/s0={replicas}")])
            }
            Request::ListTasks => create(&["get", "tasks"]),
            Request::ListNodes => create(&["get", "nodes"]),
            Request::Drain => create(&["node", "drain", "--yes", "--detach", "a1"]),
            Request::Remove => create(&["down", "--yes", APPLICATION]),
        })
    }

    fn plan_exit_code(&self) -> i32 {
        0
    }

    fn wait_until_settled(&self) -> Result<()> {
        // Wharf accepts changes at any time.
        Ok(())
    }

    fn add_host(&self, name: &str, last: u8) -> Host {
        self.cluster.add_host(name, last)
    }

    fn first_node(&self) -> &Host {
        self.cluster.agent_host(0)
    }

    fn find_leader(&self) -> Result<&Host> {
        Ok(self.cluster.controller_host(self.cluster.leader()))
    }

    fn list_hosts(&self) -> Vec<&Host> {
        let cluster = &self.cluster;
        let machines =
            (0..MACHINES).flat_map(|index| [cluster.controller_host(index), cluster.agent_host(index)]);
        machines.chain([cluster.registry_host()]).collect()
    }
}
