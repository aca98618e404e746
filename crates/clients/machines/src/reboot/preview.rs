//! Prints the plan of a reboot: the order, and what is away during each turn.

use super::{
    order::{self, Turn},
    record::{Progress, find_former_availability},
    visit::{Target, is_drain_useful},
    workload,
};
use crate::{
    client::Client,
    facts::REGISTRY,
    failure::Result,
    members::Members,
    options::RebootMachines,
    output::{print_line, print_sentence},
    registries::Registries,
};
use wharf_model::Availability;
use wharf_proto::{
    drain_text::DrainText,
    v1::{Node, PlanDrainRequest, drained_task::Fate},
};

/// Prints the turns. Their indexes refer to `targets`.
pub(super) async fn print_plan(
    client: &Client,
    members: &Members,
    args: &RebootMachines,
    targets: &[Target],
    turns: &[Turn],
) -> Result<()> {
    let has_standby = Registries::fetch(client).await?.list().any(|registry| !registry.standbys.is_empty());
    for (position, turn) in turns.iter().enumerate() {
        let target = &targets[turn.index];
        let facts = &target.machine.facts;
        let node = members.find_node(facts);
        let steps = list_steps(members, args, target.progress, node).join(", ");
        print_sentence(&format!("{}. {}: {steps}", position + 1, target.name))?;
        if target.progress == Progress::Rebooted {
            continue;
        }
        let mut lines = Vec::new();
        match members.find_controller(facts) {
            Some(own) if order::is_indispensable(members, own) => lines.push(
                "the cluster has no leader during the reboot, because it has fewer than 3 controllers"
                    .to_owned(),
            ),
            Some(own) if own.role == "leader" => {
                lines.push("its controller first hands the leadership over".to_owned());
            }
            _ => {}
        }
        if facts.is_wanted(REGISTRY) && !has_standby {
            lines.push("its registry is away during the reboot, because it has no standby".to_owned());
        }
        for pair in &turn.handovers {
            let mut later = turns[position + 1..].iter().flat_map(|later| &later.handovers);
            let returns = later.any(|other| other.volume == pair.volume);
            let again = if returns { ", and back when that machine reboots" } else { "" };
            lines.push(format!("volume {} changes to its standby {}{again}", pair.volume, pair.standby));
        }
        if let Some(node) = node {
            lines.extend(list_absences(client, members, node).await?);
        }
        lines.iter().try_for_each(|line| print_sentence(&format!("   {line}")))?;
    }
    if turns.len() > 1 {
        print_line(
            "this is the effect of each drain by itself; a task that moves to a later machine moves again",
        )?;
    }
    if let Some(node) = find_returning_node(members) {
        print_sentence(&format!(
            "{} is still drained, so this plan cannot tell whether other machines' tasks will find a node",
            node.name
        ))?;
    }
    if members.nodes.len() > 1 {
        print_line("at the end: spread the replicas again")?;
    }
    Ok(())
}

/// Returns the node that an unfinished reboot has drained, and that accepts tasks again after its turn.
fn find_returning_node(members: &Members) -> Option<&Node> {
    members.nodes.iter().find(|node| find_former_availability(node) == Some(Availability::Active))
}

fn list_steps(
    members: &Members,
    args: &RebootMachines,
    progress: Progress,
    node: Option<&Node>,
) -> Vec<&'static str> {
    let mut steps = Vec::new();
    let drains = node.is_some_and(|node| is_drain_useful(members, node));
    if progress == Progress::Rebooted {
        steps.push("check it after its reboot");
    } else {
        steps.extend(drains.then_some("drain"));
        steps.extend(args.run.is_some().then_some("run the command"));
        steps.push(if args.if_needed { "reboot if needed" } else { "reboot" });
    }
    let former = node.and_then(find_former_availability);
    match former.or_else(|| node?.availability()) {
        Some(Availability::Active) => steps.extend((drains || former.is_some()).then_some("activate")),
        Some(Availability::Cordoned) => steps.push("leave it cordoned"),
        Some(Availability::Drained) => steps.push("leave it drained"),
        None => {}
    }
    steps
}

/// Returns a line for each service or task that is away during the turn of a node, with the reason.
async fn list_absences(client: &Client, members: &Members, node: &Node) -> Result<Vec<String>> {
    let services = workload::list_services(client, node).await?;
    // The cluster plans with the nodes that accept tasks now.
    let gains_node = find_returning_node(members).is_some_and(|returning| returning.id != node.id);
    if !is_drain_useful(members, node) {
        let describe = |name: &str| format!("{name} is away during the reboot: no other node accepts tasks");
        return Ok(services.iter().map(|service| describe(&service.name)).collect());
    }
    let request = &PlanDrainRequest { node: node.id.clone(), volumes: false, is_paced: true };
    let plan = client.call(|mut api| async move { api.plan_drain(request.clone()).await }).await?;
    let text = DrainText { node: &node.name, live: false, moves_first: false };
    let outages = plan.outages.iter().map(|outage| text.describe_outage(outage));
    let tasks = plan.tasks.iter().filter(|task| !task.stopped).filter_map(|task| match &task.fate {
        Some(Fate::Stranded(_)) if gains_node => None,
        Some(Fate::Stranded(reason)) => Some(format!("{} is away, and cannot move: {reason}", task.name)),
        Some(Fate::Stays(_)) => {
            Some(format!("{} stops with the machine: standalone containers do not move", task.name))
        }
        Some(Fate::RestartsOn(_)) | None => None,
    });
    let lone = services.iter().filter(|service| service.mode == "global" && service.running == 1);
    let lone = lone.map(|service| format!("{} is away: it is global, and runs only here", service.name));
    Ok(outages.chain(tasks).chain(lone).collect())
}
