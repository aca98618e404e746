//! `wharf node`: changes the availability and the labels of nodes, and replaces or removes nodes.

use crate::{
    cli::NodeCommand,
    client::{Client, into_nodes, list_request, request_id},
    failure::{Failure, Result},
    operations::shortfalls::{join_shortfalls, summarize_impact},
    output::{advise_wharf, print_line, print_sentence},
    prompts::confirm,
    steps::{
        lists,
        nodes::{
            drain::Drain,
            drain_progress::WaitLimit,
            evacuation::{evacuate, set_availability},
            registry_identity::warn_if_registry_stays,
            removal::{Departure, announce, remove},
        },
    },
};
use std::collections::BTreeMap;
use wharf_proto::v1::{
    DeclareNodesDownRequest, ForgetNodeCopiesRequest, Kind, PlanRebalanceRequest, ReplaceNodeRequest,
    SetNodeLabelsRequest,
};
use wharf_replicated::trust::TRUST_LABEL;

/// Returns how running tasks get to a node that is active again.
async fn advise_on_return(client: &Client, node: &str) -> String {
    let plan =
        client.call(|mut api| async move { api.plan_rebalance(PlanRebalanceRequest::default()).await }).await;
    if plan.is_ok_and(|plan| plan.moves.is_empty() && plan.staying.is_empty()) {
        let command = advise_wharf(["volume", "move", "VOLUME", "--to", node]);
        format!("running tasks stay where they are; to bring one with its volume: {command}")
    } else {
        format!("to spread running tasks again: {}", advise_wharf(["rebalance"]))
    }
}

/// Runs a subcommand of `wharf node`.
///
/// # Errors
/// If the cluster rejects the request.
pub(crate) async fn run(client: &Client, command: NodeCommand, limit: WaitLimit) -> Result<()> {
    match command {
        NodeCommand::Ls { list: args } => lists::list(client, &list_request(Kind::Node), &args).await,
        NodeCommand::Cordon { node } => {
            set_availability(client, &node, "cordoned", /* is_paced */ false).await?;
            print_line(&format!(
                "{node} is cordoned: it gets no new tasks, except those whose data it has; to change that: {}",
                advise_wharf(["node", "activate", &node])
            ))
        }
        NodeCommand::Activate { node } => {
            set_availability(client, &node, "active", /* is_paced */ false).await?;
            print_line(&format!(
                "{node} is active: it gets new tasks; {}",
                advise_on_return(client, &node).await
            ))
        }
        NodeCommand::Drain { node, detach, at_once, live, volumes, dry_run, yes } => {
            let drain = Drain { client, node: &node, live, volumes, at_once, limit };
            if !dry_run {
                return drain_node(&drain, detach, yes).await;
            }
            drain.print_plan().await?;
            let hurried = if detach { Vec::new() } else { drain.describe_hurried_outages().await };
            hurried.iter().try_for_each(|line| print_sentence(line))
        }
        NodeCommand::Down { nodes, yes } => {
            confirm(
                &format!("Declare {} lost, and replace their tasks on other nodes?", nodes.join(", ")),
                yes,
            )
            .await?;
            declare_down(client, nodes).await
        }
        NodeCommand::CheckLoss { switch } => super::balance_settings::set_check(client, switch).await,
        NodeCommand::Label { node, labels } => set_labels(client, &node, &labels).await,
        NodeCommand::Replace { node, new_node, volumes, yes } => {
            announce(client, &[node.as_str()], Departure::Replacement { has_volumes: volumes }).await?;
            confirm(&format!("Remove node {node}, and rename {new_node} to {node}?"), yes).await?;
            let request = ReplaceNodeRequest {
                request_id: request_id(),
                node: node.clone(),
                by: new_node.clone(),
                volumes,
            };
            client.write(request, async |mut api, request| api.replace_node(request).await).await?;
            print_line(&format!("node {new_node} has replaced {node}, and has its name"))
        }
        NodeCommand::ForgetCopies { node, yes } => {
            let question = format!(
                "A copy that still runs can then become node {node}, with its older data. Forget the copies?"
            );
            confirm(&question, yes).await?;
            let request = ForgetNodeCopiesRequest { request_id: request_id(), node: node.clone() };
            client.write(request, async |mut api, request| api.forget_node_copies(request).await).await?;
            print_line(&format!("the copies of node {node} are forgotten"))
        }
        NodeCommand::Rm { node, force, yes } => {
            let mut accepted = announce(client, &[node.as_str()], Departure::Removal { force }).await?;
            confirm(&format!("Remove node {node}?"), yes).await?;
            remove(client, &node, force, accepted.remove(&node).unwrap_or_default()).await
        }
    }
}

/// Drains a node. Unless `detach` is set, waits until it has left the DNS records and its tasks have moved.
async fn drain_node(drain: &Drain<'_>, detach: bool, yes: bool) -> Result<()> {
    let node = drain.node;
    // `--live` and `--volumes` first move what they can, and refuse the drain if a task could run nowhere
    // else.
    let late = if drain.moves_first() {
        drain.prepare().await?
    } else {
        drain.announce_harm(yes).await?;
        Vec::new()
    };
    let stranded = join_shortfalls(evacuate(drain, detach, /* prints_impact */ true).await?, late);
    let effect = summarize_impact(&stranded);
    if detach {
        return print_line(&format!(
            "draining {node}{effect}; to follow it: {}",
            advise_wharf(["get", "tasks", "--node", node, "-w"])
        ));
    }
    // Activating the node starts only those missing tasks that have no node.
    if !stranded.is_empty() {
        eprintln!("for the remedies of missing tasks, see: {}", advise_wharf(["status"]));
    }
    print_line(&format!(
        "{node} is drained{effect}; to let it run new tasks again: {}",
        advise_wharf(["node", "activate", node])
    ))
}

async fn declare_down(client: &Client, nodes: Vec<String>) -> Result<()> {
    let request = DeclareNodesDownRequest { request_id: request_id(), nodes: nodes.clone() };
    client.write(request, async |mut api, request| api.declare_nodes_down(request).await).await?;
    nodes.iter().try_for_each(|node| print_line(&format!("node {node} is down")))
}

async fn set_labels(client: &Client, node: &str, labels: &[String]) -> Result<()> {
    let (set, remove) = parse_labels(labels)?;
    let distrusts = set.get(TRUST_LABEL).is_some_and(|value| value != "true");
    let unlabels = !set.contains_key(TRUST_LABEL) && remove.iter().any(|key| key == TRUST_LABEL);
    let nodes = if distrusts || unlabels {
        into_nodes(client.get(&list_request(Kind::Node)).await?)
    } else {
        Vec::new()
    };
    if distrusts {
        crate::operations::trust::warn_of_loss(&nodes, node);
        warn_if_registry_stays(client, node).await;
    }
    let request = SetNodeLabelsRequest { request_id: request_id(), node: node.to_owned(), set, remove };
    client.write(request, async |mut api, request| api.set_node_labels(request).await).await?;
    if unlabels {
        crate::operations::trust::warn_of_end(&nodes, node);
    }
    print_line(&format!("node {node} labelled"))
}

/// Parses arguments of the forms `KEY=VALUE` and `KEY-`. Returns the labels to set, and the keys to remove.
fn parse_labels(labels: &[String]) -> Result<(BTreeMap<String, String>, Vec<String>)> {
    let mut set = BTreeMap::new();
    let mut remove = Vec::new();
    for label in labels {
        match (label.split_once('='), label.strip_suffix('-')) {
            (Some((key, value)), _) if !key.is_empty() => {
                set.insert(key.to_owned(), value.to_owned());
            }
            (None, Some(key)) if !key.is_empty() => remove.push(key.to_owned()),
            _ => return Err(Failure::usage(format!("\"{label}\" is neither KEY=VALUE nor KEY-"))),
        }
    }
    Ok((set, remove))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_set_and_removed() {
        let words = |words: &[&str]| parse_labels(&words.iter().map(ToString::to_string).collect::<Vec<_>>());
        let (set, remove) = words(&["disk=ssd", "zone-", "url=a=b-"]).unwrap();
        assert_eq!(set, [("disk", "ssd"), ("url", "a=b-")].map(|(k, v)| (k.to_owned(), v.to_owned())).into());
        assert_eq!(remove, ["zone"]);
        for bad in ["=x", "-", "plain"] {
            assert_eq!(words(&[bad]).unwrap_err().exit_code, crate::failure::USAGE);
        }
    }
}
