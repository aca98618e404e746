//! Asks the cluster what the removal of a node, a stack or volumes would lose.

use wharf_proto::v1::{self, Loss, PlanRemovalRequest, plan_removal_request::Target};

use crate::{Client, ErrorKind, Result};

/// Returns what a removal would lose. If the cluster cannot tell, the result has a loss of the kind
/// `Unknown`. So an empty list always means that nothing is lost.
///
/// # Errors
/// If no controller is reachable, the node does not exist, the caller may not remove the target, or the
/// removal would be refused.
pub async fn list_losses(client: &Client, target: Target) -> Result<Vec<Loss>> {
    let name = match &target {
        Target::Node(removal) => removal.node.clone(),
        Target::Stack(stack) => stack.clone(),
        Target::Volumes(removal) if removal.names.is_empty() => removal.stacks.join(", "),
        Target::Volumes(removal) => removal.names.join(", "),
    };
    let is_checked =
        matches!(target, Target::Volumes(_) | Target::Node(v1::NodeRemoval { force: Some(_), .. }));
    let is_refusal = |status: &tonic::Status| is_checked && status.code() == tonic::Code::FailedPrecondition;
    let request = &PlanRemovalRequest { target: Some(target) };
    match client.call(|mut api| async move { api.plan_removal(request.clone()).await }).await {
        Ok(plan) => Ok(plan.losses),
        Err(error)
            if matches!(error.kind, ErrorKind::Unreachable | ErrorKind::NotFound | ErrorKind::Denied)
                || error.status().is_some_and(is_refusal) =>
        {
            Err(error)
        }
        Err(error) => Ok(vec![Loss::unknown(&name, &error.message)]),
    }
}

/// Returns the deleted volumes that the caller can bring back, the oldest first. `stack` is empty for all
/// stacks.
///
/// # Errors
/// If the caller may not deploy, or no controller is reachable.
pub async fn list_deleted_volumes(client: &Client, stack: &str) -> Result<Vec<v1::DeletedVolume>> {
    let request = &v1::ListDeletedVolumesRequest { stack: stack.to_owned() };
    Ok(client.call(|mut api| async move { api.list_deleted_volumes(request.clone()).await }).await?.volumes)
}
