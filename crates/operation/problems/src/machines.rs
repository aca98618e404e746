//! Problems of controllers and nodes. A problem has remedies, which are lines of advice with a command.
//! Its field `planned` names ordinary work that explains it, such as an upgrade, and suppresses its alert.

use std::collections::BTreeSet;

use wharf_model::{Availability, NodeState, REBOOT_TOPIC, TroubleCause, ids::NodeId, keywords::Keyword};
use wharf_proto::adoption::{GUESTS_TOPIC, KEPT_FILES_TOPIC, REVIVED_TOPIC, STALLED_TOPIC, VISITS_TOPIC};
use wharf_proto::remedies::RemedyKind;
use wharf_proto::v1::{Controller, Node, NodeDescription, Problem, Remedy};
use wharf_replicated::state::State;

use crate::{
    Kind, Severity, Work,
    disks::list_disk_remedies,
    problem::{advise, advise_on_machine, create_problem, offer_node_removal},
};

/// Name in the ids of the problems that concern all controllers.
pub(crate) const CLUSTER: &str = "cluster";

/// Returns the problem of a cluster in which no controller leads.
#[must_use]
pub fn describe_lost_leader() -> Problem {
    create_problem(
        Kind::NoLeader,
        CLUSTER,
        Severity::Critical,
        "The cluster has no leader".to_owned(),
        "Most controllers are down or cannot reach each other. Containers keep running, but nothing can be changed.",
        vec![
            advise_on_machine("On each controller, check:", &["systemctl", "status", "wharf-controller"]),
            advise_on_machine(
                "If most of them are lost for good, follow docs/disaster.md. It continues with a stopped survivor:",
                &["wharf-controller", "--recover", "--data-dir", "/var/lib/wharf/controller"],
            ),
        ],
    )
}

/// Returns the problems of all controllers, as their leader sees them.
#[must_use]
pub fn find_controller_problems(controllers: &[Controller]) -> Vec<Problem> {
    let versions = controllers.iter().map(|controller| &controller.version);
    // Controllers with different versions mean that an upgrade is in progress, which restarts each of them.
    let is_upgrade = versions.filter(|version| !version.is_empty()).collect::<BTreeSet<_>>().len() > 1;
    controllers.iter().filter_map(|controller| find_controller_problem(controller, is_upgrade)).collect()
}

fn find_controller_problem(controller: &Controller, is_upgrade: bool) -> Option<Problem> {
    let Controller { name, message, address, .. } = controller;
    if controller.reachable {
        // A reachable controller describes its own trouble in `message`.
        if message.is_empty() {
            return None;
        }
        let check = |words: &[&str]| advise_on_machine("On its machine, check:", words);
        let (title, remedies) = match (controller.has_full_disk, controller.has_wrong_clock) {
            (true, false) => {
                (format!("The disk of controller {name} is nearly full"), vec![check(&["df", "-h"])])
            }
            (false, true) => {
                (format!("The clock of controller {name} is wrong"), vec![check(&["timedatectl"])])
            }
            _ => (
                format!("Controller {name} has a problem"),
                vec![check(&["df", "-h"]), check(&["timedatectl"])],
            ),
        };
        // A node of this name is on the same machine, and its full disk explains only this trouble.
        let is_only_full = controller.has_full_disk && !controller.has_wrong_clock;
        return Some(Problem {
            node: if is_only_full { name.clone() } else { String::new() },
            ..create_problem(Kind::ControllerTroubled, name, Severity::Warning, title, message, remedies)
        });
    }
    let remedies = vec![
        advise_on_machine("On its machine, check:", &["systemctl", "status", "wharf-controller"]),
        advise("If the machine is gone:", &["controller", "rm", name, "--force"]),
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
        // Users drain a node before they switch it off, so its absence is not a problem.
        _ if node.availability() == Some(Availability::Drained) => return None,
        // The node has just joined, and has not connected yet. If it does not connect soon, it becomes
        // `Down`, which is reported.
        NodeState::Unknown if node.since == node.joined => return None,
        state => describe_loss(node, state),
    };
    let is_shutdown = node.description.as_ref().is_some_and(|description| description.shutting_down);
    let planned = if is_shutdown { Work::Shutdown.name().to_owned() } else { String::new() };
    Some(Problem { node: node.name.clone(), planned, ..problem })
}

/// Adds to the advice to remove a node that it has the data of volumes. They are only counted, because users
/// of all stacks see the problem.
pub fn warn_about_volume_data(problem: &mut Problem, state: &State, node: NodeId) {
    let removal = problem.remedies.iter().position(|remedy| remedy.kind() == RemedyKind::RemoveNode);
    let Some(removal) = removal else { return };
    let local = state.volumes().filter(|volume| !volume.is_shared() && !volume.removing);
    let held = local.filter(|volume| volume.data.is_on(node) && !volume.data.is_reserved_on(node));
    let newer =
        state.volumes().filter(|volume| !volume.removing).filter_map(|volume| state.find_newer_copy(volume));
    let latest = newer.filter(|copy| copy.node.id == node);
    for (data, count) in [("data", held.count()), ("latest data", latest.count())] {
        let volumes = match count {
            0 => continue,
            1 => "1 volume".to_owned(),
            _ => format!("{count} volumes"),
        };
        problem.remedies[removal]
            .text
            .insert_str(0, &format!("It holds the {data} of {volumes} (see wharf volume ls). "));
    }
}

fn describe_loss(node: &Node, state: NodeState) -> Problem {
    let name = &node.name;
    let (severity, title, remedy) = if state == NodeState::Down {
        (Severity::Critical, "is down", offer_node_removal(name))
    } else {
        let replace = advise("If it is off, replace its tasks now:", &["node", "down", name]);
        // The node's tasks are not replaced until it is declared down, so it is critical if it has any.
        (if node.tasks > 0 { Severity::Critical } else { Severity::Warning }, "does not answer", replace)
    };
    let message = if node.message.is_empty() { "its agent is not connected" } else { &node.message };
    let reason = match node.tasks {
        0 => message.to_owned(),
        1 => format!("1 task is affected: {message}"),
        tasks => format!("{tasks} tasks are affected in the whole cluster: {message}"),
    };
    // An agent that reports its lost address runs, and its machine is not gone.
    let remedies = if node.description.as_ref().is_some_and(|description| description.address_lost) {
        list_address_remedies()
    } else {
        vec![advise_on_machine("On its machine, check:", &["systemctl", "status", "wharf-agent"]), remedy]
    };
    let title = format!("Node {name} {title}");
    Problem { since: node.since, ..create_problem(Kind::NodeLost, name, severity, title, &reason, remedies) }
}

/// Returns the remedies for a machine that no longer has the address with which its programs run.
pub(crate) fn list_address_remedies() -> Vec<Remedy> {
    vec![
        advise("To let the cluster use its new address:", &["machine", "add", "USER@ADDRESS"]),
        advise_on_machine("To see its addresses, run on its machine:", &["ip", "-brief", "address"]),
    ]
}

/// Returns the most important problem of a connected node. In this order: trouble that keeps it from starting
/// tasks, a takeover from Docker, a lost address, a published port that is taken, nodes that it does not
/// reach, and limitations of its machine.
fn find_trouble(node: &Node) -> Option<Problem> {
    let name = &node.name;
    let description = node.description.as_ref()?;
    if !description.trouble.is_empty() {
        return Some(describe_trouble(name, description));
    }
    if let Some(problem) = find_adoption_problem(name, description) {
        return Some(problem);
    }
    // Only the single node of a cluster stays connected without its address.
    if description.address_lost {
        let title = format!("Node {name} no longer has the address {}", description.address);
        let reason = "Its containers run. But Wharf's programs still announce this address, so clients and new \
                      machines do not find them";
        return Some(create_problem(
            Kind::NodeLimited,
            name,
            Severity::Warning,
            title,
            reason,
            list_address_remedies(),
        ));
    }
    let is_notice = |topic: &str| [VISITS_TOPIC, KEPT_FILES_TOPIC, REBOOT_TOPIC].contains(&topic);
    let limitations = description.limitations.iter().filter(|(topic, _)| !is_notice(topic));
    let limitations = Vec::from_iter(limitations.map(|(_, text)| text.as_str()));
    let (kind, title, reason, remedy) = if !description.taken_ports.is_empty() {
        let search =
            advise_on_machine("Publish another port, or find the program on its machine:", &["ss", "-lntup"]);
        (Kind::PortTaken, "cannot publish a port", &node.message, search)
    } else if !node.message.is_empty() && !description.unreached_nodes.is_empty() {
        let test = advise("Then test again:", &["doctor"]);
        (Kind::NodesUnreached, "does not reach other nodes", &node.message, test)
    } else if let Some(reason) = description.limitations.get(GUESTS_TOPIC) {
        let search = advise_on_machine("On its machine, find the container:", &["docker", "ps"]);
        (Kind::DockerRevived, "has containers of Docker that use adopted data", reason, search)
    } else if !limitations.is_empty() {
        let reason = limitations.join(". Also, ");
        let accept = advise(
            "To accept it for now:",
            &["notify", "silence", &Kind::NodeLimited.create_id(name), "--for", "30d"],
        );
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

fn find_adoption_problem(name: &str, description: &NodeDescription) -> Option<Problem> {
    let (kind, title, reason, mut remedies) = if let Some(reason) = description.limitations.get(REVIVED_TOPIC)
    {
        let title = format!("Docker has started adopted containers on node {name}");
        let searches = vec![
            advise_on_machine("On its machine, look for what starts them:", &["systemctl", "list-timers"]),
            advise_on_machine("And among the jobs of cron:", &["crontab", "-l"]),
        ];
        (Kind::DockerRevived, title, reason, searches)
    } else {
        let reason = description.limitations.get(STALLED_TOPIC)?;
        let title = format!("A takeover from Docker stands still on node {name}");
        (Kind::AdoptionStalled, title, reason, vec![advise("To continue it:", &["adopt", "--node", name])])
    };
    remedies.push(advise("To give the projects back to Docker:", &["adopt", "--undo"]));
    Some(create_problem(kind, name, Severity::Critical, title, reason, remedies))
}

/// Returns the problem of a node of whose machine the cluster has refused copies.
#[must_use]
pub fn find_refused_copies(state: &State, node: NodeId) -> Option<Problem> {
    let node = state.node(node).filter(|node| !node.refused_copies.is_empty())?;
    let addresses = BTreeSet::from_iter(node.refused_copies.iter().map(|copy| copy.address.as_str()));
    let name = node.name.as_str();
    let reason = format!(
        "The node is the machine at {}. A copy or an earlier snapshot of it was refused at {}, and stays \
         out, because its data may be older",
        node.description.address,
        Vec::from_iter(addresses).join(", ")
    );
    let remedies = vec![
        advise_on_machine("On the copy, and not on the node, run:", &["wharf-agent", "reset", "--yes"]),
        advise(
            "When the copy is reset or deleted, or is to replace the stopped original:",
            &["node", "forget-copies", name],
        ),
    ];
    let title = format!("A copy of node {name} was refused");
    Some(create_problem(Kind::NodeCopied, name, Severity::Warning, title, &reason, remedies))
}

/// Returns the problem of a node whose projects are between Docker and Wharf. Their sites are down for most
/// of that time, and no service exists that could have a problem. The stage is stored before Docker stops
/// anything, so this needs no report of the node.
#[must_use]
pub fn find_incomplete_adoption(state: &State, node: NodeId) -> Option<Problem> {
    use wharf_model::AdoptionStage::{Adopted, Copying};
    let moving = state.adoptions_on(node).filter(|adoption| !matches!(adoption.stage, Copying | Adopted));
    let projects = Vec::from_iter(moving.map(|adoption| adoption.project.as_str()));
    if projects.is_empty() {
        return None;
    }
    let name = state.node_name(node);
    let title = format!("A takeover from Docker is not complete on node {name}");
    let reason =
        format!("wharf adopt has stopped {} in Docker, so the sites may be down", projects.join(", "));
    let remedies = vec![
        advise("If it was interrupted, continue with:", &["adopt", "--node", name.as_str()]),
        advise(
            "To give the projects back to Docker:",
            &[["adopt", "--undo"].as_slice(), projects.as_slice()].concat(),
        ),
    ];
    let problem =
        create_problem(Kind::AdoptionIncomplete, &name, Severity::Warning, title, &reason, remedies);
    Some(Problem { node: name, planned: Work::Adoption.name().to_owned(), ..problem })
}

fn describe_trouble(name: &str, description: &NodeDescription) -> Problem {
    let read_log =
        || advise_on_machine("On its machine, read:", &["journalctl", "-u", "wharf-agent", "-n", "50"]);
    let cause = TroubleCause::from_keyword(&description.trouble_cause);
    let remedies = match cause {
        Some(TroubleCause::Disk) => list_disk_remedies(name),
        Some(TroubleCause::Database) => {
            vec![
                advise_on_machine("On its machine, check the disk:", &["df", "-h"]),
                advise_on_machine(
                    "And the errors of its kernel:",
                    &["journalctl", "-k", "-p", "err", "-n", "20"],
                ),
                read_log(),
            ]
        }
        Some(TroubleCause::Network) => {
            vec![
                advise_on_machine(
                    "On its machine, look for what blocks its network:",
                    &["wharf", "doctor", "--local"],
                ),
                read_log(),
            ]
        }
        None if description.shutting_down => vec![advise("See when it is back:", &["get", "nodes", "-w"])],
        None => vec![read_log()],
    };
    let severity = if description.shutting_down { Severity::Warning } else { Severity::Critical };
    let title = match cause {
        // A network problem also affects the tasks that run.
        Some(TroubleCause::Network) => format!("The network of the containers on node {name} is broken"),
        _ => format!("Node {name} cannot start tasks"),
    };
    create_problem(Kind::NodeTroubled, name, severity, title, &description.trouble, remedies)
}

/// Returns the problem of a node whose agent reports that its proxy fails for this reason.
#[must_use]
pub fn describe_proxy_failure(node: &str, reason: &str) -> Problem {
    let remedies = vec![
        advise("See the proxies of all nodes:", &["proxy", "show"]),
        advise("To run them only on some nodes:", &["proxy", "set", "--node-label", "KEY"]),
    ];
    let title = format!("The proxy of node {node} does not serve all routes");
    Problem {
        node: node.to_owned(),
        ..create_problem(Kind::ProxyFailing, node, Severity::Warning, title, reason, remedies)
    }
}

/// Returns the problem of a node that the cluster could not do without, because `tasks` of its tasks would
/// find no other node. All users see this problem, so it names no service.
#[must_use]
pub fn describe_loss_risk(node: &str, tasks: usize) -> Problem {
    let title = format!("The cluster would not survive the loss of {node}");
    let reason = format!("{tasks} of its tasks would find no other place.");
    let remedies = vec![advise("See which, and why:", &["plan", "--without-node", node])];
    Problem {
        node: node.to_owned(),
        ..create_problem(Kind::NodeNeeded, node, Severity::Warning, title, &reason, remedies)
    }
}
