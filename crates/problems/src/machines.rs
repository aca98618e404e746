//! Problems of controllers and nodes.

use std::collections::BTreeSet;

use wharf_cluster::model::{Availability, NodeState};
use wharf_proto::{
    display::format_bytes,
    v1::{Controller, Node, Problem},
};

use crate::{
    Kind, Severity, Work,
    problem::{advise, create_problem},
};

/// A disk is nearly full with less than this share of its size, in percent, and less than this number of bytes.
const LOW_PERCENT: u64 = 10;
const LOW_BYTES: u64 = 10 << 30;
/// Its growth counts with less than this share. Otherwise the pull of a large image would be a problem.
const TREND_PERCENT: u64 = 25;
/// Number of hours for which its space has to last.
const TREND_HOURS: u64 = 24;

/// Returns the problem of a cluster in which no controller leads.
#[must_use]
pub fn describe_lost_leader() -> Problem {
    create_problem(
        Kind::NoLeader,
        "cluster",
        Severity::Critical,
        "The cluster has no leader".to_owned(),
        "Most controllers are down or cannot reach each other. Containers keep running, but nothing can be changed.",
        vec![advise("On each controller, check:", "systemctl status wharf-controller")],
    )
}

/// Returns the problems of all controllers, as their leader sees them.
#[must_use]
pub fn find_controller_problems(controllers: &[Controller]) -> Vec<Problem> {
    let versions = controllers.iter().map(|controller| &controller.version);
    let is_upgrade = versions.filter(|version| !version.is_empty()).collect::<BTreeSet<_>>().len() > 1;
    controllers.iter().filter_map(|controller| find_controller_problem(controller, is_upgrade)).collect()
}

fn find_controller_problem(controller: &Controller, is_upgrade: bool) -> Option<Problem> {
    let Controller { name, message, address, .. } = controller;
    if controller.reachable {
        let remedies = vec![advise("On its machine, check:", "df -h; timedatectl")];
        let title = format!("Controller {name} has a problem");
        return (!message.is_empty()).then(|| {
            create_problem(Kind::ControllerTroubled, name, Severity::Warning, title, message, remedies)
        });
    }
    let remedies = vec![
        advise("On its machine, check:", "systemctl status wharf-controller"),
        advise("If the machine is gone:", format!("wharf controller rm {name} --force")),
    ];
    let detail = if message.is_empty() { String::new() } else { format!(": {message}") };
    let reason = format!(
        "The leader gets no answer from {address}{detail}. The cluster works while most controllers do."
    );
    let title = format!("Controller {name} is unreachable");
    Some(Problem {
        planned: if is_upgrade { Work::Upgrade.name().to_owned() } else { String::new() },
        ..create_problem(Kind::ControllerUnreachable, name, Severity::Warning, title, &reason, remedies)
    })
}

/// Returns the most important problem of a node.
#[must_use]
pub fn find_node_problem(node: &Node) -> Option<Problem> {
    let problem = match node.state()? {
        NodeState::Ready => find_trouble(node)?,
        // People drain a node before they switch it off.
        _ if node.availability() == Some(Availability::Drained) => return None,
        // It has just joined, and is down if it does not connect soon.
        NodeState::Unknown if node.since == node.joined => return None,
        state => describe_loss(node, state),
    };
    let is_shutdown = node.description.as_ref().is_some_and(|description| description.shutting_down);
    let planned = if is_shutdown { Work::Shutdown.name().to_owned() } else { String::new() };
    Some(Problem { node: node.name.clone(), planned, ..problem })
}

fn describe_loss(node: &Node, state: NodeState) -> Problem {
    let name = &node.name;
    let (severity, title, remedy) = if state == NodeState::Down {
        (Severity::Critical, "is down", advise("If the machine is gone:", format!("wharf node rm {name}")))
    } else {
        let replace = advise("If it is off, replace its tasks now:", format!("wharf node down {name}"));
        (Severity::Warning, "does not answer", replace)
    };
    let message = if node.message.is_empty() { "its agent is not connected" } else { &node.message };
    let reason = match node.tasks {
        0 => message.to_owned(),
        1 => format!("1 task is affected: {message}"),
        tasks => format!("{tasks} tasks are affected: {message}"),
    };
    let remedies = vec![advise("On its machine, check:", "systemctl status wharf-agent"), remedy];
    let title = format!("Node {name} {title}");
    Problem { since: node.since, ..create_problem(Kind::NodeLost, name, severity, title, &reason, remedies) }
}

fn find_trouble(node: &Node) -> Option<Problem> {
    let (name, description) = (&node.name, node.description.as_ref()?);
    let (kind, title, reason, remedy) = if !description.trouble.is_empty() {
        let prune = advise("If its disk is full:", format!("wharf image prune --all --node {name}"));
        (Kind::NodeTroubled, "cannot start tasks", &description.trouble, prune)
    } else if !description.taken_ports.is_empty() {
        let search = advise("Publish another port, or find the program on its machine:", "ss -lntup");
        (Kind::PortTaken, "cannot publish a port", &node.message, search)
    } else if !node.message.is_empty() && !description.unreached_nodes.is_empty() {
        let test = advise("Then test again:", "wharf doctor");
        (Kind::NodesUnreached, "does not reach other nodes", &node.message, test)
    } else if !description.limitations.is_empty() {
        let reason = Vec::from_iter(description.limitations.values().map(String::as_str)).join(". Also, ");
        let accept =
            advise("To accept it for now:", format!("wharf notify silence node-limited:{name} --for 30d"));
        let title = format!("Node {name} has a limitation");
        return Some(create_problem(
            Kind::NodeLimited,
            name,
            Severity::Warning,
            title,
            &reason,
            vec![accept],
        ));
    } else {
        return None;
    };
    Some(create_problem(kind, name, Severity::Warning, format!("Node {name} {title}"), reason, vec![remedy]))
}

/// Returns the problem of a node whose agent reports this about its proxy.
#[must_use]
pub fn describe_proxy_failure(node: &str, reason: &str) -> Problem {
    let remedies = vec![
        advise("See the proxies of all nodes:", "wharf proxy show"),
        advise("To run them only on some nodes:", "wharf proxy set --node-label KEY"),
    ];
    let title = format!("The proxy of node {node} does not serve all routes");
    Problem {
        node: node.to_owned(),
        ..create_problem(Kind::ProxyFailing, node, Severity::Warning, title, reason, remedies)
    }
}

/// Returns the problem of a node with this number of tasks that no other node could run. Every user sees it, so it names no service.
#[must_use]
pub fn describe_loss_risk(node: &str, tasks: usize) -> Problem {
    let title = format!("The cluster would not survive the loss of {node}");
    let reason = format!("{tasks} of its tasks would find no other place.");
    let remedies = vec![advise("See which, and why:", format!("wharf plan --without-node {node}"))];
    Problem {
        node: node.to_owned(),
        ..create_problem(Kind::NodeNeeded, node, Severity::Warning, title, &reason, remedies)
    }
}

/// File system of a node, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Disk<'a> {
    /// Mount point.
    pub path: &'a str,
    /// Size.
    pub size: u64,
    /// Free space.
    pub available: u64,
    /// Recent growth of its content in an hour; 0 if it is unknown or shrinks.
    pub hourly_growth: u64,
}

/// Returns a problem if one of a node's disks is nearly full, or will be full soon.
#[must_use]
pub fn find_disk_problem<'a>(node: &str, mut disks: impl Iterator<Item = Disk<'a>>) -> Option<Problem> {
    let reason = disks.find_map(|Disk { path, size, available, hourly_growth }| {
        let is_below = |percent: u64| available < size / 100 * percent;
        let free = format!("{path} has {} free of {}", format_bytes(available), format_bytes(size));
        match available.checked_div(hourly_growth).filter(|hours| *hours < TREND_HOURS) {
            Some(hours) if is_below(TREND_PERCENT) => {
                Some(format!("{free}. At the present rate, it is full within {} h.", hours + 1))
            }
            _ => (is_below(LOW_PERCENT) && available < LOW_BYTES).then(|| format!("{free}.")),
        }
    })?;
    let remedies = vec![
        advise("Remove unused images:", format!("wharf image prune --all --node {node}")),
        advise("Find large volumes:", "wharf volume ls"),
    ];
    let title = format!("The disk of node {node} will be full soon");
    Some(Problem {
        node: node.to_owned(),
        ..create_problem(Kind::DiskFilling, node, Severity::Warning, title, &reason, remedies)
    })
}
