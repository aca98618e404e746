//! Estimates the losses of a removal from the objects of controllers below feature level 9, which lack
//! `PlanRemoval`. Without it, `wharf machine rm` would need `--force` even for an empty machine.

use wharf_cluster::model::{CopyRole, NodeState};
use wharf_problems::{Kind as ProblemKind, TypedProblem, find_unshared_warning};
use wharf_proto::v1::{
    Kind, Loss, LossKind, Node, NodeRemoval, PlanDrainRequest, PlanDrainResponse, Volume, drained_task::Fate,
    plan_removal_request::Target,
};

use crate::{Client, Result, objects::list_request, problems::list_problems};

pub(super) async fn derive_losses(client: &Client, target: &Target) -> Result<Vec<Loss>> {
    let volumes: Vec<Volume> = client.list(&list_request(Kind::Volume)).await?;
    let mut losses = Vec::new();
    match target {
        Target::Node(removal) => return derive_node_losses(client, removal, &volumes).await,
        Target::Stack(stack) => {
            let ending = volumes.iter().filter(|volume| volume.stack == *stack && volume.backups_declared);
            losses.extend(ending.map(|volume| create_loss(LossKind::Backups, &volume.name, "")));
        }
        Target::Volumes(removal) => {
            for volume in volumes.iter().filter(|volume| removal.names.contains(&volume.name)) {
                let former = volume.all_copies.iter().filter(|copy| {
                    copy.role == CopyRole::Former.as_str()
                        && ["", copy.node.as_str(), copy.node_id.as_str()].contains(&removal.node.as_str())
                });
                losses.extend(former.map(|copy| Loss {
                    time: (copy.time > 0).then_some(copy.time),
                    ..create_loss(LossKind::DeletedCopy, &volume.name, &copy.node)
                }));
            }
        }
    }
    Ok(losses)
}

async fn derive_node_losses(client: &Client, removal: &NodeRemoval, volumes: &[Volume]) -> Result<Vec<Loss>> {
    let nodes: Vec<Node> = client.list(&list_request(Kind::Node)).await?;
    // The removal itself reports a missing node.
    let Some(node) = nodes.iter().find(|node| node.name == removal.node || node.id == removal.node) else {
        return Ok(Vec::new());
    };
    let mut drain = PlanDrainResponse::default();
    if removal.drains {
        let request =
            &PlanDrainRequest { node: node.id.clone(), volumes: removal.moves_volumes, is_paced: false };
        drain = client.call(|mut api| async move { api.plan_drain(request.clone()).await }).await?;
    }
    let mut losses = Vec::new();
    for volume in volumes.iter().filter(|volume| volume.csi.is_none() && !volume.shared && !volume.removing) {
        let mut moves = drain.moves.iter().filter(|planned| !planned.to.is_empty());
        if !moves.any(|planned| planned.volumes.contains(&volume.name)) {
            losses.extend(find_data(volume, node));
        }
        for (role, kind) in [(CopyRole::Standby, LossKind::Standby), (CopyRole::Former, LossKind::FormerCopy)]
        {
            if volume.all_copies.iter().any(|copy| copy.node_id == node.id && copy.role == role.as_str()) {
                losses.push(create_loss(kind, &volume.name, &node.name));
            }
        }
    }
    // Only the title of a problem tells that a copy has later data than the volume's own node.
    if !losses.is_empty() {
        let problems = list_problems(client, "").await?;
        if !problems.incomplete.is_empty() {
            losses.push(Loss::unknown(&node.name, &problems.incomplete));
        }
        let ending = format!(" has later data on {}", node.name);
        for problem in &problems.problems {
            if problem.kind() == Some(ProblemKind::FailoverWaiting)
                && let Some(name) =
                    problem.title.strip_prefix("Volume ").and_then(|rest| rest.strip_suffix(&ending))
            {
                losses.push(create_loss(LossKind::LaterData, name, &node.name));
            }
        }
    }
    losses.extend(node.directories.iter().map(|directory| Loss {
        path: directory.path.clone(),
        ..create_loss(LossKind::Directory, &directory.slot, &node.name)
    }));
    for task in drain.tasks {
        if let Some(Fate::Stranded(reason)) = task.fate {
            losses.push(Loss { reason, ..create_loss(LossKind::Task, &task.name, &node.name) });
        }
    }
    Ok(losses)
}

/// Returns the loss of a volume's data, if the node is its home, or has data of a volume without a home.
fn find_data(volume: &Volume, node: &Node) -> Option<Loss> {
    let places = if volume.homes.is_empty() { &volume.copies } else { &volume.homes };
    let place = places.iter().find(|place| place.node_id == node.id)?;
    let others = || volume.all_copies.iter().filter(|copy| copy.node_id != node.id);
    let standby = others().find(|copy| copy.role == CopyRole::Standby.as_str());
    let complete = others().filter(|copy| copy.role != CopyRole::Snapshot.as_str());
    let backup = volume.last_backup.as_ref();
    Some(Loss {
        nodes: complete.map(|copy| copy.node.clone()).collect(),
        standby: standby.map(|copy| copy.node.clone()).unwrap_or_default(),
        can_move: place.state() == Some(NodeState::Ready),
        backup_time: backup.map(|backup| backup.at),
        is_backup_unshared: backup.is_some_and(|backup| find_unshared_warning(backup).is_some()),
        ..create_loss(LossKind::Data, &volume.name, &node.name)
    })
}

fn create_loss(kind: LossKind, name: &str, node: &str) -> Loss {
    Loss { kind: kind.into(), name: name.to_owned(), node: node.to_owned(), ..Loss::default() }
}
