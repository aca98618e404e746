//! Part of `wharf machine add`: starts more controllers on nodes, once there are enough machines.
//!
//! With `--controllers N`, too few suitable machines are an error. Without it, the command offers three
//! controllers as soon as the cluster has three nodes. Either all missing controllers are started or none.
//! A controller holds the keys of the cluster, so a machine gets one only if the command names it, or if the
//! user answers a question that names it. `--yes` answers no such question.
//!
//! `Facts` are what a machine reports about itself. `Facts::find_id` returns the id of its agent or
//! controller if that program has joined a cluster.

use super::{Addition, addresses, earlier};
use crate::{
    checks::{self, reject_problems},
    client::Client,
    facts::{AGENT, CONTROLLER, Facts, Machine},
    failure::{Failure, Result},
    firewall::{self, Gaps, needs::Host},
    members::{Members, fetch_token},
    options::AddMachines,
    output::{advise_wharf, print_line, print_sentence},
    prompts::confirm,
    proof::prove_node,
    redundancy::{DEFAULT_CONTROLLERS, format_command},
    steps::{POLL_INTERVAL, START_TIMEOUT, advise, run_all},
};
use tokio::time::{Instant, sleep};
use wharf_proto::v1::Node;
use wharf_replicated::trust::TRUST_LABEL;

/// Returns the line of the plan about new controllers, or `None` if none will be started or offered.
/// `members` is `None` if the first machine creates the cluster.
///
/// # Errors
/// If `--controllers` asks for more controllers than the named machines can provide.
pub(super) fn describe_plan(
    args: &AddMachines,
    additions: &[Addition],
    members: Option<&Members>,
) -> Result<Option<String>> {
    let target_count = args.controllers.unwrap_or(DEFAULT_CONTROLLERS);
    let creates_cluster = members.is_none();
    // A new cluster starts with one controller, on the first machine. So that machine is not a candidate.
    let controller_count = members.map_or(1, |members| members.controllers.len());
    let missing = target_count.saturating_sub(controller_count);
    if missing == 0 {
        return Ok(None);
    }
    let machines = additions.iter().skip(usize::from(creates_cluster)).map(|addition| &addition.machine);
    let candidates = machines.filter(|machine| machine.facts.find_id(CONTROLLER).is_none());
    let candidates: Vec<&str> = candidates.map(|machine| machine.shell.name.as_str()).collect();

    let adds_node = |addition: &&Addition| creates_cluster || addition.machine.facts.find_id(AGENT).is_none();
    let node_count =
        members.map_or(0, |members| members.nodes.len()) + additions.iter().filter(adds_node).count();
    let names = candidates.join(", ");
    let place = if candidates.len() == missing { names } else { format!("{missing} of {names}") };
    match args.controllers {
        Some(_) if candidates.len() < missing => Err(Failure::usage(format!(
            "{target_count} controllers need {missing} more machines; name them in this command, also those that have joined already"
        ))),
        Some(_) => Ok(Some(format!("then: start controllers on {place}, so that there are {target_count}"))),
        None if node_count < target_count => Ok(None),
        None if candidates.len() < missing => Ok((!args.yes).then(|| {
            format!("then: offer to run {target_count} controllers, if other machines are suitable")
        })),
        None => Ok(Some(format!(
            "then: offer to run {target_count} controllers, the new ones on {place} (--yes accepts that, --controllers 1 declines it)"
        ))),
    }
}

/// Starts controllers, and stores the addresses at which this computer reaches the machines. Returns the SSH
/// destinations of the command's machines, and of the other machines that have got a controller.
pub(super) async fn add_controllers(
    client: &Client,
    args: &AddMachines,
    added: Vec<Machine>,
) -> Result<Vec<String>> {
    addresses::label_nodes(client, &added).await?;
    let mut started = start_controllers(client, args, added).await?;
    addresses::save_controllers(client).await?;
    started.retain(|destination| !args.machines.contains(destination));
    Ok([args.machines.clone(), started].concat())
}

/// Starts the controllers that are missing, if enough machines are suitable and the user agrees. Returns the
/// SSH destinations of their machines.
async fn start_controllers(client: &Client, args: &AddMachines, added: Vec<Machine>) -> Result<Vec<String>> {
    let target_count = args.controllers.unwrap_or(DEFAULT_CONTROLLERS);
    let members = Members::fetch(client).await?;
    // A learner may be left from an earlier attempt that stopped while the controller was joining. Finish
    // that join.
    for machine in &added {
        if members.find_controller(&machine.facts).is_some_and(|found| found.role == "learner") {
            join(client, machine).await?;
        }
    }
    let missing = target_count.saturating_sub(members.controllers.len());
    if missing == 0 || (args.controllers.is_none() && members.nodes.len() < target_count) {
        return Ok(Vec::new());
    }
    let named: Vec<String> =
        added.iter().filter_map(|machine| machine.facts.find_id(AGENT)).map(str::to_owned).collect();
    let mut chosen = choose(&members, added, missing).await?;
    if args.controllers.is_none() && !args.yes {
        let lacking = missing - chosen.len();
        let others = earlier::inspect(&members, &named, lacking).await;
        chosen.extend(choose(&members, others, lacking).await?);
    }
    let command = format_command(&members, target_count);
    // Start all missing controllers or none. Two are worse than one, because the loss of either stops the
    // cluster.
    if chosen.len() < missing {
        let text = format!(
            "no controller was added; for {target_count} of them, name {missing} suitable machines: {command}"
        );
        if args.controllers.is_some() {
            return Err(Failure::failed(text));
        }
        return print_line(&text).map(|()| Vec::new());
    }
    let names = chosen.iter().map(|machine| machine.shell.name.as_str()).collect::<Vec<_>>().join(" and ");
    let question = format!(
        "With {target_count} controllers, the cluster survives the loss of a machine. Start a controller on {names}?"
    );
    let gaps: Vec<(&Machine, Gaps<'_>)> =
        chosen.iter().filter_map(|machine| Some((machine, find_gaps(machine, &members)?))).collect();
    let rules: Vec<String> = gaps.iter().flat_map(|(_, gaps)| gaps.describe_plan()).collect();
    rules.iter().try_for_each(|line| print_line(line))?;
    // With `--controllers`, the user has already confirmed the controllers, but not any new firewall rules.
    let is_confirmed = args.yes || (args.controllers.is_some() && rules.is_empty());
    if confirm(&question, is_confirmed).await.is_err() {
        return print_line(&format!("to add them later: {command}")).map(|()| Vec::new());
    }
    // Add the firewall rules, and check that the existing controllers are healthy before the membership
    // changes.
    let warnings = run_all(gaps.iter().map(|(machine, gaps)| gaps.close(machine))).await?;
    reject_problems(&warnings.into_iter().flatten().collect::<Vec<_>>())?;
    reject_problems(&checks::check_controllers(&Members::fetch(client).await?, /* except */ None))?;
    for machine in &chosen {
        join(client, machine).await.map_err(|failure| {
            advise(failure, "Do not keep an even number of controllers: see wharf get controllers, and wharf controller rm")
        })?;
    }
    Ok(chosen.iter().map(|machine| machine.shell.name.clone()).collect())
}

/// Logs in to the machine of `node`, and checks that it can get a controller. Returns the machine, and the
/// lines of the plan about its firewall.
pub(crate) async fn prepare_machine(
    members: &Members,
    node: &Node,
    destination: &str,
) -> Result<(Machine, Vec<String>)> {
    let machine = Machine::inspect(destination, &members.list_addresses()).await?;
    let Machine { shell, facts } = &machine;
    if members.find_node(facts) != Some(node) {
        return Err(Failure::failed(format!("{} is not the machine of node {}", shell.name, node.name)));
    }
    // The controller of an earlier attempt occupies the ports itself.
    if facts.find_id(CONTROLLER).is_none()
        && let Some(obstacle) = find_obstacle(&shell.name, facts, members)
    {
        return Err(Failure::failed(obstacle));
    }
    let rules = find_gaps(&machine, members).map(|gaps| gaps.describe_plan()).unwrap_or_default();
    Ok((machine, rules))
}

/// Starts a controller on a machine of [`prepare_machine`], and waits until it votes.
pub(crate) async fn start_on_machine(client: &Client, members: &Members, machine: &Machine) -> Result<()> {
    if let Some(gaps) = find_gaps(machine, members) {
        reject_problems(&gaps.close(machine).await?)?;
    }
    join(client, machine).await?;
    addresses::save_controllers(client).await?;
    crate::account_rules::admit_accounts(client).await
}

/// Returns up to `count` machines that can run a controller.
async fn choose(members: &Members, added: Vec<Machine>, count: usize) -> Result<Vec<Machine>> {
    let mut chosen = Vec::new();
    for mut machine in added.into_iter().filter(|machine| machine.facts.find_id(CONTROLLER).is_none()) {
        if chosen.len() == count {
            break;
        }
        machine.facts = Facts::read_all(&machine.shell, &members.list_addresses()).await?;
        match find_obstacle(&machine.shell.name, &machine.facts, members) {
            Some(obstacle) => eprintln!("warning: no controller for {obstacle}"),
            None => chosen.push(machine),
        }
    }
    Ok(chosen)
}

/// Returns the rules that the firewall of a node lacks for a controller: for the other members, and for this
/// computer.
fn find_gaps<'a>(Machine { shell, facts }: &'a Machine, members: &Members) -> Option<Gaps<'a>> {
    let host = Host { roles: vec![CONTROLLER], ..firewall::find_host(facts, members, /* proxy */ None)? };
    let needs = [
        firewall::list_needs(facts, &host, &Host::list_members(members)),
        firewall::list_client_needs(facts, &host),
    ];
    Some(Gaps::find(&shell.name, facts, host.address, needs.concat()))
}

/// Returns why a machine cannot run a controller, or `None` if it can.
fn find_obstacle(name: &str, facts: &Facts, members: &Members) -> Option<String> {
    let Some(description) = members.find_node(facts).and_then(|node| node.description.as_ref()) else {
        return Some(format!("{name}: it is not a node of this cluster"));
    };

    if let Some(node) = members.find_node(facts).filter(|node| node.untrusted) {
        return Some(format!(
            "{name}: its node is not trusted; to change that, run: {}",
            advise_wharf(["node", "label", &node.name, &format!("{TRUST_LABEL}=true")])
        ));
    }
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

/// Starts a controller at the address of the machine's node, and waits until it votes. If the controller has
/// joined already, it needs no join token.
async fn join(client: &Client, Machine { shell, facts }: &Machine) -> Result<()> {
    let members = Members::fetch(client).await?;
    let description = members.find_node(facts).and_then(|node| node.description.as_ref());
    let address = description.map_or("", |description| &description.address);
    let token = if facts.find_id(CONTROLLER).is_some() {
        String::new()
    } else {
        // The facts were read again since the node has joined, so the machine may claim another node by now.
        fetch_token(client, CONTROLLER, &prove_node(client, shell, facts).await?).await?
    };
    shell.call(&["join_cluster", CONTROLLER, &token, &members.list_addresses().join(","), address]).await?;
    let facts = Facts::read(shell, &[]).await?;
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match Members::fetch(client).await?.find_controller(&facts) {
            // A demoted controller stays a learner on purpose, so there is nothing to wait for.
            Some(controller) if controller.demoted => return Ok(()),
            Some(controller) if controller.role != "learner" => {
                return print_sentence(&format!("{}: controller {} is a voter", shell.name, controller.name));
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

    #[test]
    fn only_a_trusted_node_gets_a_controller() {
        for (untrusted, is_refused) in [(0, true), (1, false)] {
            let mut members = Members::example(2);
            members.nodes[0].description = Some(NodeDescription::default());
            members.nodes[untrusted].untrusted = true;
            let obstacle =
                find_obstacle("m", &Facts::example("", &[(AGENT, "n1")]), &members).unwrap_or_default();
            assert_eq!(obstacle.contains("not trusted"), is_refused, "{untrusted}: {obstacle}");
        }
    }
}
