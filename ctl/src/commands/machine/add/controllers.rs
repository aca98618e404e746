//! Starts more controllers on nodes, once there are enough machines.

use super::{Addition, addresses, reject_problems};
use crate::{
    cli::AddMachines,
    client::Client,
    commands::{
        confirm,
        machine::{
            POLL_INTERVAL, START_TIMEOUT, advise, checks,
            facts::{AGENT, CONTROLLER, Facts, Machine},
            members::{Members, SSH_LABEL, fetch_token},
        },
    },
    failure::{Failure, Result},
    output::{print_line, sanitize},
};
use tokio::time::{Instant, sleep};
use wharf_cluster::model::NodeState;
use wharf_proto::v1::Node;

/// Smallest number of controllers that survives the loss of one.
const OFFERED: usize = 3;

/// Returns the line of the plan about controllers, if more are to come.
pub(super) fn describe_plan(
    args: &AddMachines,
    additions: &[Addition],
    members: Option<&Members>,
) -> Result<Option<String>> {
    let wanted = args.controllers.unwrap_or(OFFERED);
    let (nodes, controllers) =
        members.map_or((0, 1), |members| (members.nodes.len(), members.controllers.len()));
    let is_new = |addition: &&Addition| members.is_none() || addition.machine.facts.find_id(AGENT).is_none();
    let nodes = nodes + additions.iter().filter(is_new).count();
    match args.controllers {
        _ if controllers >= wanted => Ok(None),
        Some(_) if nodes + controllers <= wanted => {
            Err(Failure::usage(format!("{wanted} controllers need {wanted} machines; add more")))
        }
        Some(_) => Ok(Some(format!("then: start controllers until there are {wanted}"))),
        None if nodes < wanted => Ok(None),
        None => Ok(Some(format!(
            "then: offer to run {wanted} controllers (--yes accepts that, --controllers 1 declines it)"
        ))),
    }
}

/// Starts the missing controllers, and stores the addresses at which this computer reaches the machines.
pub(super) async fn add_controllers(client: &Client, args: &AddMachines, added: Vec<Machine>) -> Result<()> {
    addresses::label_nodes(client, &added).await?;
    start_controllers(client, args, added).await?;
    addresses::save_controllers(client).await
}

/// Starts controllers on the machines of this command, or else on other nodes that SSH reaches.
async fn start_controllers(client: &Client, args: &AddMachines, added: Vec<Machine>) -> Result<()> {
    let (wanted, members) = (args.controllers.unwrap_or(OFFERED), Members::fetch(client).await?);
    // An earlier attempt may have stopped while a controller was joining.
    for machine in added.iter().filter(|machine| {
        members.find_controller(&machine.facts).is_some_and(|found| found.role == "learner")
    }) {
        join(client, machine).await?;
    }
    let missing = wanted.saturating_sub(members.controllers.len());
    if missing == 0 || (args.controllers.is_none() && members.nodes.len() < wanted) {
        return Ok(());
    }
    let chosen = choose(&members, added, missing).await;
    // Two controllers are worse than one: the loss of either stops the cluster.
    if chosen.len() < missing {
        let text = format!(
            "no controller was added: too few suitable machines for {wanted}; name more of them in wharf machine add"
        );
        return if args.controllers.is_some() { Err(Failure::failed(text)) } else { print_line(&text) };
    }
    let names = chosen.iter().map(|machine| machine.shell.name.as_str()).collect::<Vec<_>>().join(" and ");
    let question = format!(
        "With {wanted} controllers, the cluster survives the loss of a machine. Start a controller on {names}?"
    );
    if confirm(&question, args.yes || args.controllers.is_some()).await.is_err() {
        return print_line(&format!("to add them later, repeat this command with --controllers {wanted}"));
    }
    reject_problems(&checks::check_controllers(&Members::fetch(client).await?, None))?;
    addresses::label_nodes(client, &chosen).await?;
    for machine in &chosen {
        join(client, machine).await.map_err(|failure| {
            advise(failure, "Do not keep an even number of controllers: see wharf get controllers, and wharf controller rm")
        })?;
    }
    Ok(())
}

/// Returns up to `count` machines that can run a controller.
async fn choose(members: &Members, added: Vec<Machine>, count: usize) -> Vec<Machine> {
    let is_added = |node: &&Node| added.iter().any(|machine| machine.facts.find_id(AGENT) == Some(&node.id));
    let others =
        members.nodes.iter().filter(|node| !is_added(node) && node.state() == Some(NodeState::Ready));
    let mut others = others.filter_map(|node| node.labels.get(SSH_LABEL)).collect::<Vec<_>>().into_iter();
    let (mut added, mut chosen) = (added.into_iter(), Vec::<Machine>::new());
    while chosen.len() < count {
        let machine = match added.next() {
            Some(machine) => Ok(machine),
            None => match others.next() {
                Some(destination) => Machine::inspect(destination, &members.list_addresses()).await,
                None => break,
            },
        };
        match machine {
            Ok(machine)
                if machine.facts.find_id(CONTROLLER).is_some()
                    || chosen.iter().any(|other| other.is_same(&machine)) => {}
            Ok(machine) => match find_obstacle(&machine.shell.name, &machine.facts, members) {
                Some(obstacle) => eprintln!("warning: no controller for {obstacle}"),
                None => chosen.push(machine),
            },
            Err(failure) => eprintln!("warning: no controller for {}", failure.message),
        }
    }
    chosen
}

fn find_obstacle(name: &str, facts: &Facts, members: &Members) -> Option<String> {
    let Some(description) = members.find_node(facts).and_then(|node| node.description.as_ref()) else {
        return Some(format!("{name}: it is not a node of this cluster"));
    };
    if !description.translated_address.is_empty() {
        return Some(format!("{name}: it is behind NAT, so other controllers could not connect to it"));
    }
    let problems =
        checks::check_system(name, facts, &[CONTROLLER]).into_iter().filter(|finding| finding.is_problem);
    problems
        .chain(checks::check_connections(name, facts, &members.list_addresses()))
        .next()
        .map(|finding| finding.text)
}

/// Starts a controller at the address of the machine's node, and waits until it votes.
async fn join(client: &Client, Machine { shell, facts }: &Machine) -> Result<()> {
    let members = Members::fetch(client).await?;
    let description = members.find_node(facts).and_then(|node| node.description.as_ref());
    let address = description.map_or("", |description| &description.address);
    let token = if facts.find_id(CONTROLLER).is_some() {
        String::new()
    } else {
        fetch_token(client, CONTROLLER).await?
    };
    shell.call(&["join_cluster", CONTROLLER, &token, &members.list_addresses().join(","), address]).await?;
    let (facts, deadline) = (Facts::read(shell, &[]).await?, Instant::now() + START_TIMEOUT);
    loop {
        match Members::fetch(client).await?.find_controller(&facts) {
            Some(controller) if controller.demoted => return Ok(()),
            Some(controller) if controller.role != "learner" => {
                return print_line(&sanitize(&format!(
                    "{}: controller {} is a voter",
                    shell.name, controller.name
                )));
            }
            _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            _ => {
                let problem = format!(
                    "its controller does not catch up; check that the other controllers reach {address} at 7400/tcp"
                );
                return Err(shell.fail_with_log(CONTROLLER, &problem).await);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::NodeDescription;

    #[test]
    fn a_controller_needs_its_ports_and_all_other_controllers_and_no_nat() {
        let check = |changes, translated: &str| {
            let mut members = Members::example(2);
            members.controllers[1].address = "b:1".to_owned();
            members.nodes[0].description = Some(NodeDescription {
                translated_address: translated.to_owned(),
                ..NodeDescription::default()
            });
            find_obstacle("m", &Facts::example(changes, &[(AGENT, "n1")]), &members).unwrap_or_default()
        };
        assert_eq!(check("", ""), "");
        assert!(check("", "192.0.2.1").contains("behind NAT"));
        assert!(check("port=2376/tcp", "").contains("2376/tcp"));
        assert!(check("unreachable=b:1", "").contains("b:1"));
    }
}
