//! Methods that query a cluster's objects. Frequent queries use an open connection, and run `wharf` only if
//! that fails.

use crate::{
    cluster::Cluster,
    view::{ControllerView, EventView, NodeView, ServiceView, TaskView},
    wait::wait_until,
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use wharf_client::objects::list_request;
use wharf_proto::v1::{GetRequest, Kind};

fn select_tasks(service: &str) -> GetRequest {
    assert!(service.contains('/'), "name the service {service} with its stack");
    GetRequest { service: service.to_owned(), ..list_request(Kind::Task) }
}

impl Cluster {
    /// Runs `wharf` and parses its JSON output. Returns `None` if the command fails.
    pub(crate) fn try_json<T: DeserializeOwned>(&self, args: &[&str]) -> Option<T> {
        let output = self.run(args);
        if output.status.success() { serde_json::from_slice(&output.stdout).ok() } else { None }
    }

    /// Runs `wharf`, which must succeed, and parses its JSON output.
    fn list<T: DeserializeOwned>(&self, args: &[&str]) -> Vec<T> {
        let printed = self.run_ok(args);
        serde_json::from_str(&printed)
            .unwrap_or_else(|error| panic!("wharf {}: {error}: {printed}", args.join(" ")))
    }

    /// Lists the controllers.
    #[must_use]
    pub fn controllers(&self) -> Vec<ControllerView> {
        self.list(&["get", "controllers", "-o", "json"])
    }

    /// Lists the nodes.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeView> {
        self.read_objects(list_request(Kind::Node))
            .unwrap_or_else(|| self.list(&["get", "nodes", "-o", "json"]))
    }

    /// Waits until every running agent has had a session since its start, and every node is ready. The state
    /// alone would not tell: a node stays ready during a restart of its agent, and a joining one is not
    /// listed.
    ///
    /// # Panics
    /// If this takes too long.
    pub fn wait_until_nodes_are_ready(&self) {
        wait_until("every agent has connected", 60, || self.list_starting_agents(), Vec::is_empty);
        wait_until(
            "every node is ready",
            60,
            || self.nodes(),
            |nodes| nodes.iter().all(|node| node.state == "ready"),
        );
    }

    /// Lists the releases of a stack, oldest first. Returns `None` if no controller answers soon.
    #[must_use]
    pub fn try_releases(&self, stack: &str) -> Option<Vec<Value>> {
        let names = vec![stack.to_owned()];
        let request = GetRequest { names, all: true, brief: true, ..list_request(Kind::Stack) };
        self.read_objects::<Value>(request)?.pop()?["releases"].as_array().cloned()
    }

    /// Lists recent events.
    #[must_use]
    pub fn events(&self) -> Vec<EventView> {
        self.list(&["events", "-o", "json"])
    }

    /// Returns what `wharf status` prints with these arguments, which are separated by spaces. Repeats the
    /// command until it prints a list, because its exit code is 1 both for problems and for an error.
    ///
    /// # Panics
    /// If this takes too long.
    #[must_use]
    pub fn read_status(&self, args: &str) -> String {
        let args = Vec::from_iter(["status"].into_iter().chain(args.split_whitespace()));
        let run = || self.run(&args);
        let output = wait_until("wharf status answers", 120, run, |output| {
            output.status.success() || !output.stdout.is_empty()
        });
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Lists all problems. Waits until the list is complete, which that of a new leader is not.
    ///
    /// # Panics
    /// If this takes too long.
    #[must_use]
    pub fn list_problems(&self) -> Vec<Value> {
        let read =
            || serde_json::from_str::<Value>(&self.read_status("-o json")).expect("the status is JSON");
        let list = wait_until("the list of problems is complete", 120, read, |list| list["incomplete"] == "");
        list["problems"].as_array().expect("the status has a list").clone()
    }

    /// Returns a service.
    ///
    /// # Panics
    /// If there is no such service.
    #[must_use]
    pub fn service(&self, name: &str) -> ServiceView {
        let request = GetRequest { names: vec![name.to_owned()], ..list_request(Kind::Service) };
        let read = self.read_objects(request).and_then(|mut services| services.pop());
        read.or_else(|| self.list(&["get", "services", name, "-o", "json"]).pop())
            .expect("a named service is listed")
    }

    /// Lists the tasks of a service that have not ended.
    #[must_use]
    pub fn tasks(&self, service: &str) -> Vec<TaskView> {
        let request = select_tasks(service);
        self.read_objects(request)
            .unwrap_or_else(|| self.list(&["get", "tasks", "--service", service, "-o", "json"]))
    }

    /// Lists all tasks of a service, including the tasks that have ended.
    #[must_use]
    pub fn all_tasks(&self, service: &str) -> Vec<TaskView> {
        let request = GetRequest { all: true, ..select_tasks(service) };
        self.read_objects(request)
            .unwrap_or_else(|| self.list(&["get", "tasks", "--service", service, "--all", "-o", "json"]))
    }

    /// Lists the running tasks of a service on ready nodes, sorted by name.
    #[must_use]
    pub fn running_tasks(&self, service: &str) -> Vec<TaskView> {
        select_running(self.tasks(service))
    }

    /// Waits until a service has exactly `count` tasks and all run, and returns them.
    pub fn wait_for_running(&self, service: &str, count: usize, seconds: u64) -> Vec<TaskView> {
        let condition = format!("{service} has {count} running tasks and no others");
        let tasks = wait_until(
            &condition,
            seconds,
            || self.tasks(service),
            |tasks| {
                tasks.iter().all(|task| task.state == "running" && task.desired == "running")
                    && tasks.len() == count
            },
        );
        select_running(tasks)
    }

    /// Waits until `node` is down and `count` tasks of a service run on other nodes.
    ///
    /// # Panics
    /// If this takes too long.
    pub fn wait_for_failover(&self, node: &str, service: &str, count: usize) {
        wait_until(
            &format!("{node} is down"),
            30,
            || self.nodes(),
            |nodes| nodes.iter().any(|found| found.name == node && found.state == "down"),
        );
        wait_until(
            &format!("{count} tasks run on the other nodes"),
            30,
            || self.running_tasks(service),
            |tasks| tasks.len() == count && tasks.iter().all(|task| task.node != node),
        );
    }
}

/// Returns the tasks that run on ready nodes and should keep running, sorted by name.
fn select_running(mut tasks: Vec<TaskView>) -> Vec<TaskView> {
    tasks.retain(|task| task.state == "running" && task.desired == "running" && task.node_state == "ready");
    tasks.sort_by(|a, b| a.name.cmp(&b.name));
    tasks
}
