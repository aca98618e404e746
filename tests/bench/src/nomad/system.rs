//! What the measurements ask of a cluster of Wharf or of Nomad.

use super::observer::{FIRST_PORT, OBSERVER_ADDRESS};
use anyhow::Result;
use std::process::Command;
use wharf_tests::Host;

/// Number of servers, and of nodes.
pub const MACHINES: usize = 3;
/// Name of the stack or job.
pub const APPLICATION: &str = "app";

/// Content of a Compose file, or of a job. Its services are named `s0`, `s1` and so on.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub services: usize,
    /// Number of replicas of each service.
    pub replicas: usize,
    /// Number of replicas that an update replaces at a time. It watches each batch for a second.
    pub parallelism: usize,
    /// Port of the observer to which the containers connect.
    pub port: u16,
}

impl Workload {
    /// Returns the first version of a single service.
    pub fn of(replicas: usize) -> Self {
        Workload { services: 1, replicas, parallelism: 1, port: FIRST_PORT }
    }

    /// Returns the arguments of busybox, as a list in YAML or HCL. The container connects, and then sleeps.
    pub fn format_arguments(self) -> String {
        format!(r#"["nc", "{OBSERVER_ADDRESS}", "{}", "-e", "/bin/busybox", "sleep", "1000000"]"#, self.port)
    }
}

/// Request of a user. None waits for its effects.
#[derive(Clone, Copy, Debug)]
pub enum Request {
    Apply(Workload),
    Plan(Workload),
    /// Scale the service `s0` to this number of replicas.
    Scale(usize),
    ListTasks,
    ListNodes,
    /// Drain the first node.
    Drain,
    /// Remove the application.
    Remove,
}

/// Running cluster. Dropping it ends all its processes.
pub trait System {
    /// Returns the command of the system's own client. What it needs, such as a file, is prepared by then.
    fn prepare(&self, request: Request) -> Result<Command>;
    /// Returns the exit code of a plan that has found changes.
    fn plan_exit_code(&self) -> i32;
    /// Waits until the cluster accepts the next change.
    fn wait_until_settled(&self) -> Result<()>;
    /// Connects a further host to the cluster's network.
    fn add_host(&self, name: &str, last: u8) -> Host;
    fn first_node(&self) -> &Host;
    fn find_leader(&self) -> Result<&Host>;
    /// Returns the hosts of all programs of the cluster.
    fn list_hosts(&self) -> Vec<&Host>;
}
