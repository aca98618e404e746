//! Answers what a removal would lose, and refuses to remove a node with data that nobody has given up.

use std::{collections::BTreeSet, sync::Arc};

use tonic::Status;

use crate::{
    access::{
        Call, refuse,
        write_request::{Lookup, find_node_in, look_up, write},
    },
    core::propose::WriteError,
    leader::offload::run_preview,
};
use wharf_leader::removal::{Evacuation, Loss, LossKind, Removal, list_losses, list_replica_losses};
use wharf_model::{
    BackupResult,
    ids::{NodeId, Timestamp},
};
use wharf_problems::read_backup_warnings;
use wharf_proto::v1::{
    self, PlanRemovalRequest, RemovalPlan, RemoveNodeRequest, WriteResponse, plan_removal_request::Target,
};
use wharf_replicated::{
    command::Command,
    handlers::{check_command, derive_events},
    state::{Rejection, State},
};
use wharf_units::CommandLine;

/// Largest number of losses that a refusal names. It travels in a header, whose size is limited.
const MAX_NAMED_LOSSES: usize = 5;

pub(super) async fn plan_removal(call: &Call, request: PlanRemovalRequest) -> Result<RemovalPlan, Status> {
    let state = call.published.state();
    // Only those who may remove an object learn where its data is.
    let authorize = |command: Command| check_command(&state, call.rights(), &command).map_err(refuse);
    let mut keeps_data = false;
    let mut of_replicas = Vec::new();
    let removal = match request.target {
        Some(Target::Node(target)) => {
            let node = find_node_in(&state, &target.node)?;
            authorize(Command::RemoveNode { node, force: false })?;
            // A refused removal loses nothing.
            if let Some(force) = target.force {
                crate::features::standbys::check_arbiter_removal(&call.core, node).await?;
                derive_events(&state, &Command::RemoveNode { node, force }).map_err(WriteError::from)?;
            }
            let evacuation = match (target.drains, target.moves_volumes) {
                (false, _) => Evacuation::Nothing,
                (true, false) => Evacuation::Tasks,
                (true, true) => Evacuation::TasksAndVolumes,
            };
            Removal::Node(node, evacuation)
        }
        Some(Target::Stack(stack)) => {
            authorize(Command::RemoveStack { stack: stack.clone() })?;
            Removal::Stack(stack)
        }
        Some(Target::Volumes(target)) => {
            keeps_data = !target.erase;
            let has_stacks = !target.stacks.is_empty();
            for stack in BTreeSet::from_iter(target.stacks) {
                authorize(Command::RemoveStack { stack: stack.clone() })?;
                of_replicas.extend(list_replica_losses(&state, &stack));
            }
            let names = BTreeSet::from_iter(target.names);
            for name in &names {
                authorize(Command::RemoveVolume { name: name.clone(), force: false })?;
            }
            let node = if target.node.is_empty() { None } else { Some(find_node_in(&state, &target.node)?) };
            // The volumes of stacks are in use until those are removed.
            if !has_stacks {
                names.iter().try_for_each(|name| check_volume_removal(&state, name, node))?;
            }
            Removal::Volumes(names, node)
        }
        None => return Err(Status::invalid_argument("target: name a node, a stack or volumes")),
    };
    let mut losses = find_losses(state.clone(), removal).await?;
    for loss in losses.iter_mut().filter(|loss| keeps_data && loss.kind() == v1::LossKind::DeletedData) {
        let obstacle = state.volume(&loss.name).and_then(|volume| state.find_keep_obstacle(volume));
        loss.is_kept = obstacle.is_none();
        loss.reason = obstacle.map(|obstacle| obstacle.to_string()).unwrap_or_default();
    }
    losses.extend(of_replicas.into_iter().map(|loss| convert_loss(&state, loss)));
    Ok(RemovalPlan { losses })
}

/// Refuses the plan of a removal that even `--force` would not allow, because it loses nothing.
fn check_volume_removal(state: &State, name: &str, node: Option<NodeId>) -> Result<(), Status> {
    let name = name.to_owned();
    let command = match node {
        Some(node) => Command::RemoveVolumeCopy { name, node },
        None => Command::RemoveVolume { name, force: true },
    };
    match derive_events(state, &command) {
        Err(Rejection::Precondition(reason)) => Err(Status::failed_precondition(reason)),
        _ => Ok(()),
    }
}

pub(super) async fn remove_node(call: &Call, request: RemoveNodeRequest) -> Result<WriteResponse, Status> {
    let RemoveNodeRequest { request_id, node: name, force, accepted_losses } = request;
    // A retry does not find the node, because the first attempt has removed it.
    let node = match look_up(call, &request_id, |state| find_node_in(state, &name))? {
        Lookup::Found(node) => node,
        Lookup::AlreadyExecuted(response) => return Ok(response),
    };
    // The guard is not part of the command, because old entries of the log must keep their effect.
    if !force {
        let state = call.published.state();
        let name = state.node_name(node);
        let accepted = BTreeSet::from_iter(accepted_losses);
        let mut losses = find_losses(state, Removal::Node(node, Evacuation::Nothing)).await?;
        losses.retain(|loss| loss.needs_consent() && !accepted.contains(&loss.name));
        if !losses.is_empty() {
            return Err(Status::failed_precondition(describe_refusal(&name, &losses, call.proposer.now())));
        }
    }
    crate::features::standbys::check_arbiter_removal(&call.core, node).await?;
    write(call, &request_id, Command::RemoveNode { node, force }).await
}

/// Explains why a node stays. The way on is `--force`, because `docker` and every version of `wharf` have it.
fn describe_refusal(node: &str, losses: &[v1::Loss], now: Timestamp) -> String {
    let named = losses.iter().take(MAX_NAMED_LOSSES);
    let mut reasons = Vec::from_iter(named.map(|loss| loss.describe(now, /* context */ None)));
    if losses.len() > MAX_NAMED_LOSSES {
        reasons.push(format!("and {} more", losses.len() - MAX_NAMED_LOSSES));
    }
    let mut advice = String::new();
    if let Some(loss) = losses.iter().find(|loss| loss.can_move) {
        // A volume with a standby can move only there.
        let target = if loss.standby.is_empty() { "NODE" } else { loss.standby.as_str() };
        let command = CommandLine::wharf(["volume", "move", loss.name.as_str(), "--to", target]);
        advice = format!("the node is ready, so its volumes can move first: {command}; ");
    }
    format!(
        "the cluster would lose data with node {node}: {}; {advice}to give that data up, repeat the command with --force",
        reasons.join("; ")
    )
}

async fn find_losses(state: Arc<State>, removal: Removal) -> Result<Vec<v1::Loss>, Status> {
    let losses = run_preview(move || {
        Vec::from_iter(list_losses(&state, &removal).into_iter().map(|loss| convert_loss(&state, loss)))
    });
    losses
        .await
        .ok_or_else(|| Status::internal("cannot find out what would be lost; the leader's log has the cause"))
}

fn convert_loss(state: &State, Loss { name, node, kind }: Loss) -> v1::Loss {
    let find_name = |node: Option<NodeId>| node.map(|node| state.node_name(node)).unwrap_or_default();
    let list_names =
        |nodes: BTreeSet<NodeId>| Vec::from_iter(nodes.into_iter().map(|id| state.node_name(id)));
    let plain = v1::Loss::default;
    let convert_backup = |backup: Option<BackupResult>| v1::Loss {
        backup_time: backup.as_ref().map(|backup| backup.at.0),
        is_backup_unshared: backup.is_some_and(|backup| !read_backup_warnings(&backup).unshared.is_empty()),
        ..plain()
    };
    let (kind, details) = match kind {
        LossKind::Data { standby, others, can_move, backup } => {
            let (standby, nodes) = (find_name(standby), list_names(others));
            (v1::LossKind::Data, v1::Loss { nodes, standby, can_move, ..convert_backup(backup) })
        }
        LossKind::LaterData => (v1::LossKind::LaterData, plain()),
        LossKind::Standby => (v1::LossKind::Standby, plain()),
        LossKind::FormerCopy => (v1::LossKind::FormerCopy, plain()),
        LossKind::SpareCopy => (v1::LossKind::SpareCopy, plain()),
        LossKind::Directory(path) => (v1::LossKind::Directory, v1::Loss { path, ..plain() }),
        LossKind::Task(reason) => (v1::LossKind::Task, v1::Loss { reason, ..plain() }),
        LossKind::DeletedData { nodes, snapshots, backup } => {
            let (nodes, snapshots) = (list_names(nodes), snapshots as u64);
            (v1::LossKind::DeletedData, v1::Loss { nodes, snapshots, ..convert_backup(backup) })
        }
        LossKind::DeletedCopy(time) => {
            (v1::LossKind::DeletedCopy, v1::Loss { time: time.map(|time| time.0), ..plain() })
        }
        LossKind::Backups => (v1::LossKind::Backups, plain()),
        LossKind::Adoption => (v1::LossKind::Adoption, v1::Loss::of_adoption(&name, &find_name(node))),
        LossKind::OwnFiles(path) => {
            let reason = format!("its files in {path} are in no volume");
            (v1::LossKind::OwnFiles, v1::Loss { path, reason, ..plain() })
        }
        LossKind::Unknown(reason) => (v1::LossKind::Unknown, v1::Loss { reason, ..plain() }),
    };
    v1::Loss { kind: kind.into(), name, node: find_name(node), ..details }
}
