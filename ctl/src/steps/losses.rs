//! Shows what the cluster says that a removal would lose, before the command asks for confirmation.

use crate::{
    client::Client,
    failure::Result,
    output::{find_advice_context, time::now_millis},
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_client::removals::list_losses;
use wharf_model::ids::Timestamp;
use wharf_proto::{
    removals::describe_losses,
    v1::{Loss, LossKind, NodeRemoval, VolumeRemoval, plan_removal_request::Target},
};

/// Prints what is lost with nodes that are removed together. Returns the accepted losses of each. `force`
/// is that option of the removal; `None` if a node is replaced instead.
///
/// # Errors
/// If a node does not exist, the first one cannot be removed, or no controller is reachable.
pub(crate) async fn report_nodes(
    client: &Client,
    nodes: &[&str],
    mut force: Option<bool>,
) -> Result<BTreeMap<String, Vec<String>>> {
    let mut accepted: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut all = Vec::new();
    for &node in nodes {
        // Only the first removal can be checked, because it may clear the way for the next ones.
        let removal = NodeRemoval { node: node.to_owned(), force: force.take(), ..NodeRemoval::default() };
        let losses = report(client, Target::Node(removal)).await?;
        let names = losses.iter().filter(|loss| loss.needs_consent()).map(|loss| loss.name.clone());
        accepted.insert(node.to_owned(), names.collect());
        all.extend(losses);
    }
    for volume in list_jointly_lost(&all) {
        eprintln!("warning: no node that stays has a copy of volume {volume}");
        // The last of these nodes has the only copy by the time of its removal.
        accepted.values_mut().for_each(|names| names.push(volume.to_owned()));
    }
    if all.iter().any(|loss| loss.kind() == LossKind::Data) {
        eprintln!(
            "The data remains on the machine. To delete it there, use: wharf-agent reset --delete-volumes"
        );
    }
    Ok(accepted)
}

/// Returns the volumes that are on several nodes, all of which are among those that have these losses.
fn list_jointly_lost(losses: &[Loss]) -> BTreeSet<&str> {
    let removed = BTreeSet::from_iter(losses.iter().map(|loss| &loss.node));
    let shared = losses.iter().filter(|loss| loss.kind() == LossKind::Data && !loss.nodes.is_empty());
    let lost = shared.filter(|loss| loss.nodes.iter().all(|node| removed.contains(node)));
    lost.map(|loss| loss.name.as_str()).collect()
}

/// Prints what is lost with a stack whose volumes stay.
///
/// # Errors
/// If no controller is reachable.
pub(crate) async fn report_stack(client: &Client, stack: &str) -> Result<()> {
    report(client, Target::Stack(stack.to_owned())).await.map(drop)
}

/// Prints the adopted files that end with the tasks of `services`, which are full names.
pub(crate) async fn report_own_files(client: &Client, services: &[&str]) {
    let stacks: BTreeSet<&str> = services.iter().filter_map(|name| Some(name.split_once('/')?.0)).collect();
    for stack in stacks {
        // The change itself reports a cluster that is out of reach, and a service that does not exist.
        let mut losses = list_losses(client, Target::Stack(stack.to_owned())).await.unwrap_or_default();
        losses.retain(|loss| loss.kind() == LossKind::OwnFiles && services.contains(&loss.name.as_str()));
        print_losses(&losses);
    }
}

/// Prints what is deleted with volumes, or with their unused copies on `node`, and what can come back.
///
/// # Errors
/// If the node does not exist, or no controller is reachable.
pub(crate) async fn report_volumes(
    client: &Client,
    names: &[String],
    node: Option<&str>,
    erase: bool,
) -> Result<()> {
    let node = node.unwrap_or_default().to_owned();
    let removal = VolumeRemoval { names: names.to_vec(), node, erase, stacks: Vec::new() };
    report(client, Target::Volumes(removal)).await.map(drop)
}

/// Prints what is deleted with stacks and their volumes `names`, and what can come back.
///
/// # Errors
/// If no controller is reachable.
pub(crate) async fn report_stack_data(
    client: &Client,
    stacks: &[&str],
    names: &[String],
    erase: bool,
) -> Result<()> {
    let stacks = stacks.iter().map(ToString::to_string).collect();
    let removal = VolumeRemoval { names: names.to_vec(), node: String::new(), erase, stacks };
    report(client, Target::Volumes(removal)).await.map(drop)
}

async fn report(client: &Client, target: Target) -> Result<Vec<Loss>> {
    let losses = list_losses(client, target).await?;
    print_losses(&losses);
    Ok(losses)
}

fn print_losses(losses: &[Loss]) {
    for line in describe_losses(losses, Timestamp(now_millis()), find_advice_context()) {
        eprintln!("{line}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_and_its_standby_lose_their_volume_only_together() {
        let create = |kind: LossKind, node: &str| Loss {
            kind: kind.into(),
            name: "data".to_owned(),
            node: node.to_owned(),
            ..Loss::default()
        };
        let writer = Loss { nodes: vec!["a2".to_owned()], ..create(LossKind::Data, "a1") };
        let losses = [writer, create(LossKind::Standby, "a2")];
        assert!(list_jointly_lost(&losses[..1]).is_empty());
        assert_eq!(list_jointly_lost(&losses), BTreeSet::from(["data"]));
    }
}
