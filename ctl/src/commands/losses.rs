//! Shows what the cluster says that a removal would lose, before the command asks for confirmation.

use crate::{
    client::Client,
    failure::Result,
    output::{find_advice_context, time::now_millis},
};
use wharf_client::removals::list_losses;
use wharf_cluster::ids::Timestamp;
use wharf_proto::{
    removals::describe_losses,
    v1::{Loss, LossKind, NodeRemoval, VolumeRemoval, plan_removal_request::Target},
};

/// Prints what is lost with a node. Returns the names of the losses, with which the removal accepts them.
///
/// # Errors
/// If the node does not exist, or no controller is reachable.
pub(crate) async fn report_node(client: &Client, node: &str) -> Result<Vec<String>> {
    let removal = NodeRemoval { node: node.to_owned(), ..NodeRemoval::default() };
    let losses = report(client, Target::Node(removal)).await?;
    if losses.iter().any(|loss| loss.kind() == LossKind::Data) {
        eprintln!(
            "The data remains on the machine. To delete it there, use: wharf-agent reset --delete-volumes"
        );
    }
    Ok(losses.into_iter().filter(Loss::needs_consent).map(|loss| loss.name).collect())
}

/// Prints what is lost with a stack whose volumes stay.
///
/// # Errors
/// If no controller is reachable.
pub(crate) async fn report_stack(client: &Client, stack: &str) -> Result<()> {
    report(client, Target::Stack(stack.to_owned())).await.map(drop)
}

/// Prints what is deleted with volumes, or with their unused copies on `node`.
///
/// # Errors
/// If the node does not exist, or no controller is reachable.
pub(crate) async fn report_volumes(client: &Client, names: &[String], node: Option<&str>) -> Result<()> {
    let removal = VolumeRemoval { names: names.to_vec(), node: node.unwrap_or_default().to_owned() };
    report(client, Target::Volumes(removal)).await.map(drop)
}

async fn report(client: &Client, target: Target) -> Result<Vec<Loss>> {
    let losses = list_losses(client, target).await?;
    for line in describe_losses(&losses, Timestamp(now_millis()), find_advice_context()) {
        eprintln!("{line}");
    }
    Ok(losses)
}
