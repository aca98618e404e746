//! Runs a stack of real servers (`tests/servers`) under steady requests, during updates, drains, faults of
//! the network, and while machines, agents and controllers stop. Each failed request needs a reason, and no
//! confirmed order may be lost.

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt, path::PathBuf};
use tempfile::TempDir;
use wharf_tests::{
    ALL_PACKETS, Cluster, Direction, EventView, Options, TaskView, Versions, is_running,
    traffic::{Kind, Outage, Request, Scenario, Traffic, now, print_report},
    wait_for, wait_until,
};

/// Number of tasks of each service.
const REPLICAS: [(&str, usize); 4] = [("shop/proxy", 2), ("shop/app", 2), ("shop/db", 1), ("shop/dns", 1)];
const NODES: usize = 3;
/// Time in milliseconds for all nodes to learn of a change.
const PROPAGATION: u64 = 2_000;
/// Longest time in milliseconds between the last new connection to a container and its stop signal.
const DRAIN: u64 = 6_000;

#[test]
fn each_failed_request_has_a_reason() {
    let mut trial = Trial::start();
    trial.run("no change", |_| Vec::new());
    trial.run("update of the application", |trial| trial.update(|versions| versions.app += 1));
    trial.run("update of the proxy (start-first)", |trial| trial.update(|versions| versions.proxy += 1));
    trial.run("update of the name server (start-first)", |trial| trial.update(|versions| versions.dns += 1));
    trial.run("update of the database (stop-first)", |trial| trial.update(|versions| versions.db += 1));
    for node in 0..NODES {
        let name = format!("drain of a{}: {}", node + 1, trial.list_services(node));
        trial.run(&name, |trial| trial.drain(node));
    }
    trial.run("loss of the leader during an update", Trial::lose_leader);
    trial.run("all nodes cut off, controllers restarted", Trial::cut_off_all_nodes);
    let node = trial.choose_node();
    let name = format!("a{} cut off from controllers: {}", node + 1, trial.list_services(node));
    trial.run(&name, |trial| trial.cut_off_node(node));
    let node = trial.choose_node();
    let name = format!("a{} disconnected: {}", node + 1, trial.list_services(node));
    trial.run(&name, |trial| trial.disconnect_node(node));
    trial.run("restart of the agent while the database stops", Trial::restart_agent);
    let node = trial.choose_node();
    let name = format!("shutdown of a{}: {}", node + 1, trial.list_services(node));
    trial.run(&name, |trial| trial.shut_down_node(node));
    let node = trial.find_database();
    let name = format!("shutdown of a{}: {}", node + 1, trial.list_services(node));
    trial.run(&name, |trial| trial.shut_down_node(node));
    trial.finish();
}

/// Cluster with the stack and its clients.
struct Trial {
    cluster: Cluster,
    /// `None` at the end.
    traffic: Option<Traffic>,
    versions: Versions,
    scenarios: Vec<Scenario>,
    /// Directory of a program that replaces systemctl, which agents use to detect a shutdown.
    programs: TempDir,
}

impl Trial {
    fn start() -> Self {
        let programs = tempfile::tempdir().expect("create a directory");
        let systemctl = programs.path().join("systemctl");
        fs::write(&systemctl, format!("#!/bin/sh\ncat {}\n", state_file(&programs).display()))
            .expect("write a file");
        fs::set_permissions(&systemctl, fs::Permissions::from_mode(0o755)).expect("make it executable");
        let path = std::env::var("PATH").unwrap_or_default();
        let agent_path = format!("{}:{path}", programs.path().display());
        let cluster = Cluster::start_with(Options { agent_path, ..Options::with_real_timeouts() });
        cluster.import_servers();
        let versions = Versions { proxy: 1, app: 1, db: 1, dns: 1 };
        cluster.apply_servers(&versions);
        let addresses: Vec<String> =
            (0..NODES).map(|node| cluster.agent_host(node).address.clone()).collect();
        let traffic = Some(Traffic::start(cluster.client_host(), &addresses));
        let trial = Trial { cluster, traffic, versions, scenarios: Vec::new(), programs };
        trial.wait_for_answers();
        trial
    }

    /// Runs a scenario, which returns what it has interrupted, and waits until all tasks run and each client
    /// gets answers.
    fn run(&mut self, name: &str, scenario: impl FnOnce(&mut Self) -> Vec<Outage>) {
        eprintln!("{} {name}", now());
        self.scenarios.push(Scenario { name: name.to_owned(), start: now(), outages: Vec::new() });
        let mut outages = scenario(self);
        for (service, replicas) in REPLICAS {
            self.cluster.wait_for_running(service, replicas, 90);
        }
        self.wait_for_answers();
        let scenario = self.scenarios.last().expect("it was added");
        let log = self.cluster.database_log(self.find_database());
        outages.extend(find_database_stops(&log, &self.cluster.events(), scenario.start));
        self.scenarios.last_mut().expect("it was added").outages = outages;
    }

    /// Waits until the next requests of each client are successful.
    fn wait_for_answers(&self) {
        let start = now();
        let traffic = self.traffic.as_ref().expect("the clients run");
        let list_interrupted = || traffic.list_interrupted_clients(start, 5);
        wait_until("each client gets answers", 60, list_interrupted, Vec::is_empty);
    }

    fn update(&mut self, change: impl FnOnce(&mut Versions)) -> Vec<Outage> {
        change(&mut self.versions);
        self.cluster.apply_servers(&self.versions);
        Vec::new()
    }

    fn list_tasks(&self, node: usize) -> Vec<TaskView> {
        let name = node_name(node);
        let tasks = REPLICAS.iter().flat_map(|(service, _)| self.cluster.running_tasks(service));
        tasks.filter(|task| task.node == name).collect()
    }

    /// Returns the services whose tasks run on a node, such as `app, db`.
    fn list_services(&self, node: usize) -> String {
        let tasks = self.list_tasks(node);
        let names: BTreeSet<&str> =
            tasks.iter().map(|task| task.service.trim_start_matches("shop/")).collect();
        if names.is_empty() { "no tasks".to_owned() } else { Vec::from_iter(names).join(", ") }
    }

    fn find_database(&self) -> usize {
        let tasks = self.cluster.wait_for_running("shop/db", 1, 60);
        node_index(&tasks[0].node)
    }

    /// Returns the node with the most tasks among those without the database and the name server. These have
    /// a single task, so their clients would have to wait for its successor if the node were lost.
    fn choose_node(&self) -> usize {
        let has_single_task = |node: &usize| {
            self.list_tasks(*node).iter().any(|task| task.service == "shop/db" || task.service == "shop/dns")
        };
        let others = (0..NODES).filter(|node| !has_single_task(node));
        others.max_by_key(|node| self.list_tasks(*node).len()).expect("two tasks are on at most two nodes")
    }

    fn wait_until_node_is(&self, node: usize, state: &str) {
        let name = node_name(node);
        let has_state = |nodes: &Vec<wharf_tests::NodeView>| {
            nodes.iter().any(|node| node.name == name && node.state == state)
        };
        wait_until(&format!("{name} is {state}"), 60, || self.cluster.nodes(), has_state);
    }

    /// Waits until other nodes run the tasks of a node, except for the database.
    fn wait_for_replacements(&self, node: usize) {
        let name = node_name(node);
        for (service, replicas) in REPLICAS.into_iter().filter(|(service, _)| *service != "shop/db") {
            let are_replaced =
                |tasks: &Vec<TaskView>| tasks.len() == replicas && tasks.iter().all(|task| task.node != name);
            let description = format!("{service} runs without {name}");
            wait_until(&description, 60, || self.cluster.running_tasks(service), are_replaced);
        }
    }

    fn drain(&mut self, node: usize) -> Vec<Outage> {
        let name = node_name(node);
        self.cluster.run_ok(&["node", "drain", &name]);
        self.wait_for_replacements(node);
        self.cluster.run_ok(&["node", "activate", &name]);
        Vec::new()
    }

    fn lose_leader(&mut self) -> Vec<Outage> {
        let leader = self.cluster.leader();
        self.cluster.kill_controller(leader);
        wait_until("another controller leads", 30, || self.cluster.leader(), |new| *new != leader);
        self.update(|versions| versions.app += 1);
        self.cluster.start_controller(leader);
        Vec::new()
    }

    /// Interrupts the connections between all nodes and controllers, and restarts the controllers meanwhile.
    fn cut_off_all_nodes(&mut self) -> Vec<Outage> {
        let list_ids = |trial: &Self| -> BTreeSet<String> {
            (0..NODES).flat_map(|node| trial.list_tasks(node)).map(|task| task.id).collect()
        };
        let before = list_ids(self);
        let nodes: Vec<&str> =
            (0..NODES).map(|node| self.cluster.agent_host(node).address.as_str()).collect();
        for controller in 0..3 {
            self.cluster.controller_host(controller).drop_packets(Direction::Both, &nodes, ALL_PACKETS);
        }
        for node in 0..NODES {
            self.wait_until_node_is(node, "unknown");
        }
        for controller in 0..3 {
            self.cluster.kill_controller(controller);
        }
        for controller in 0..3 {
            self.cluster.start_controller(controller);
        }
        wait_for("a leader", 60, || self.cluster.find_leader("20s"));
        self.wait_for_answers();
        for controller in 0..3 {
            self.cluster.controller_host(controller).accept_packets();
        }
        self.cluster.wait_until_nodes_are_ready();
        assert_eq!(before, list_ids(self), "a task was replaced");
        Vec::new()
    }

    /// Interrupts the connections between a node and the controllers until its tasks are replaced. Clients
    /// and other nodes still reach the node.
    fn cut_off_node(&mut self, node: usize) -> Vec<Outage> {
        let controllers: Vec<&str> =
            (0..3).map(|controller| self.cluster.controller_host(controller).address.as_str()).collect();
        self.cluster.agent_host(node).drop_packets(Direction::Both, &controllers, ALL_PACKETS);
        self.wait_until_node_is(node, "down");
        self.wait_for_replacements(node);
        self.wait_for_answers();
        self.cluster.agent_host(node).accept_packets();
        self.cluster.wait_until_nodes_are_ready();
        Vec::new()
    }

    fn disconnect_node(&mut self, node: usize) -> Vec<Outage> {
        let from = now();
        self.cluster.agent_host(node).disconnect();
        self.wait_until_node_is(node, "down");
        let down = now() + PROPAGATION;
        self.wait_for_replacements(node);
        (0..NODES)
            .filter(|other| *other != node)
            .for_each(|other| self.wait_until_attempts_are_forgotten(other));
        self.cluster.agent_host(node).reconnect();
        let connected = now() + PROPAGATION;
        self.cluster.wait_until_nodes_are_ready();
        vec![
            Outage { node: Some(node), ..Outage::new("sent to the disconnected node", from, connected) },
            Outage::new("forwarded to the disconnected node", from, down),
        ]
    }

    /// The kernel remembers the task of an unanswered connection for two minutes. A client that used its port
    /// again would be refused.
    fn wait_until_attempts_are_forgotten(&self, node: usize) {
        let command = ["conntrack", "-L", "-p", "tcp", "--state", "SYN_SENT", "--dst-nat"];
        let list_attempts = || self.cluster.agent_host(node).read_output(&command);
        wait_until("no connection leads to a lost task", 30, list_attempts, String::is_empty);
    }

    /// Restarts the agent after the database got its stop signal. Until the new agent runs, the database
    /// cannot end, because one of its processes is stopped.
    fn restart_agent(&mut self) -> Vec<Outage> {
        let node = self.find_database();
        let server = self.list_tasks(node).into_iter().find(|task| task.service == "shop/db");
        let server = server.and_then(|task| task.pid).expect("a running task has a process");
        let checkpointer = find_child(server, "checkpointer");
        let count_stops = |cluster: &Cluster| cluster.database_log(node).matches(STOP_MESSAGE).count();
        let before = count_stops(&self.cluster);
        kill(checkpointer, Signal::SIGSTOP).expect("stop a process");
        self.cluster.run_ok(&["restart", "shop/db", "--detach"]);
        wait_for("the database stops", 60, || (count_stops(&self.cluster) > before).then_some(()));
        self.cluster.kill_agent(node);
        let count_sessions = |cluster: &Cluster| {
            cluster.read_log(&node_name(node)).matches("connected to the leading controller").count()
        };
        let sessions = count_sessions(&self.cluster);
        self.cluster.start_agent(node);
        wait_for("a new session of the agent", 60, || {
            (count_sessions(&self.cluster) > sessions).then_some(())
        });
        assert!(is_running(server), "the database was killed");
        kill(checkpointer, Signal::SIGCONT).expect("continue a process");
        wait_for("the end of the database", 60, || (!is_running(server)).then_some(()));
        Vec::new()
    }

    /// Shuts a machine down, and starts it again when its tasks are replaced.
    fn shut_down_node(&mut self, node: usize) -> Vec<Outage> {
        let tasks = self.list_tasks(node);
        fs::write(state_file(&self.programs), "stopping\n").expect("write a file");
        self.cluster.agent(node).expect("the agent is running").signal(Signal::SIGTERM);
        wait_for("the end of the containers", 90, || {
            (!tasks.iter().filter_map(|task| task.pid).any(is_running)).then_some(())
        });
        let off = now();
        self.cluster.cut_power(node);
        self.wait_until_node_is(node, "down");
        self.wait_for_replacements(node);
        fs::write(state_file(&self.programs), "running\n").expect("write a file");
        self.cluster.restore_power(node);
        self.cluster.wait_until_nodes_are_ready();
        let outage = Outage::new("sent to a machine that was off", off, now() + PROPAGATION);
        vec![Outage { node: Some(node), ..outage }]
    }

    /// Prints the report, and checks the failed requests and the confirmed orders.
    fn finish(mut self) {
        let requests = self.traffic.take().expect("the clients run").stop();
        let events = self.cluster.events();
        let log = self.cluster.database_log(self.find_database());
        // The outages of any scenario count for all requests.
        self.scenarios[0].outages.extend(find_moved_queries(&events, &requests));
        let unexplained = print_report(&self.scenarios, &requests);

        for message in ["immediate shutdown", "not properly shut down"] {
            assert!(!log.contains(message), "the database was not stopped correctly:\n{log}");
        }
        let query = "SELECT id FROM orders";
        let psql =
            ["exec", "shop/db.1", "--", "psql", "-h", "/tmp", "-U", "shop", "-d", "postgres", "-Atc", query];
        let stored: BTreeSet<u64> =
            self.cluster.run_ok(&psql).lines().filter_map(|line| line.trim().parse().ok()).collect();
        let is_confirmed = |request: &&Request| request.kind == Kind::Order && request.error.is_none();
        let confirmed: BTreeSet<u64> =
            requests.iter().filter(is_confirmed).map(|request| request.order).collect();
        let lost: Vec<&u64> = confirmed.difference(&stored).collect();
        assert!(lost.is_empty(), "{} of {} confirmed orders are lost: {lost:?}", lost.len(), confirmed.len());

        let described = describe(&unexplained, &events);
        assert!(
            unexplained.is_empty(),
            "{} requests failed without a reason:\n{described}",
            unexplained.len()
        );
    }
}

impl Drop for Trial {
    /// Prints what happened until a scenario failed.
    fn drop(&mut self) {
        if let Some(traffic) = self.traffic.take() {
            let unexplained = print_report(&self.scenarios, &traffic.stop());
            eprintln!("{}", describe(&unexplained, &[]));
        }
    }
}

/// Message of PostgreSQL when it gets its stop signal.
const STOP_MESSAGE: &str = "received fast shutdown request";

/// Returns when the database was stopped since `time`, from its log and the cluster's events. Each line of
/// the log starts with its time in seconds.
fn find_database_stops(log: &str, events: &[EventView], time: u64) -> Vec<Outage> {
    let find_times = |message: &str| -> Vec<u64> {
        let lines = log.lines().filter(|line| line.contains(message));
        let milliseconds = lines.filter_map(|line| line.split(' ').next()?.replace('.', "").parse().ok());
        milliseconds.filter(|found| *found >= time).collect()
    };
    let starts = find_times("database system is ready");
    let find_end = |stop: u64| {
        let start = *starts.iter().find(|start| **start > stop)?;
        let is_start =
            |event: &&EventView| event.at >= start && event.name == "shop/db.1" && event.action == "running";
        Some(events.iter().find(is_start)?.at + PROPAGATION)
    };
    let describe_stop = |stop: u64| Outage {
        kinds: vec![Kind::Order],
        fails_at_once: true,
        ..Outage::new("the database was stopped", stop - DRAIN, find_end(stop).unwrap_or(stop))
    };
    find_times(STOP_MESSAGE).into_iter().map(describe_stop).collect()
}

/// Returns the queries that a name server had not answered yet when their node moved the client to the next
/// task. The kernel tracks one target for each UDP client, so each client may lose one answer for each stop.
fn find_moved_queries(events: &[EventView], requests: &[Request]) -> Vec<Outage> {
    let stops = events.iter().filter(|event| event.name == "shop/dns.1" && event.action == "shutdown");
    let moves = stops.flat_map(|stop| {
        (0..NODES).map(|node| Outage {
            kinds: vec![Kind::Name],
            node: Some(node),
            ..Outage::new("unanswered when its task was withdrawn", stop.at - DRAIN, stop.at)
        })
    });
    moves.filter_map(|outage| outage.limit_to_first_lost_answer(requests)).collect()
}

/// Lists failed requests, and the cluster's events at these times.
fn describe(requests: &[Request], events: &[EventView]) -> String {
    let is_near = |event: &&EventView| {
        requests.iter().any(|request| {
            event.at + 3_000 > request.start && event.at < request.start + request.duration + 500
        })
    };
    let describe_event = |event: &EventView| {
        let EventView { at, kind, name, action, message } = event;
        (*at, format!("    {kind} {name} {action} {message}"))
    };
    let describe_request = |request: &Request| {
        let Request { kind, node, start, duration, error, .. } = request;
        let error = error.as_deref().unwrap_or_default();
        (*start, format!("{kind:?} through {} failed after {duration} ms: {error}", node_name(*node)))
    };
    let mut lines: Vec<(u64, String)> = events.iter().filter(is_near).map(describe_event).collect();
    lines.extend(requests.iter().map(describe_request));
    lines.sort();
    lines.into_iter().map(|(time, line)| format!("{time} {line}\n")).collect()
}

fn state_file(programs: &TempDir) -> PathBuf {
    programs.path().join("state")
}

fn node_name(index: usize) -> String {
    format!("a{}", index + 1)
}

fn node_index(name: &str) -> usize {
    name.trim_start_matches('a').parse::<usize>().expect("the node has a number") - 1
}

/// Returns the child of a process whose command line contains `name`.
fn find_child(parent: u32, name: &str) -> Pid {
    let children =
        fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).expect("the process runs");
    let has_name =
        |pid: &&str| fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(name));
    let child = children.split_whitespace().find(has_name).expect("the process has this child");
    Pid::from_raw(child.parse().expect("the kernel lists numbers"))
}
