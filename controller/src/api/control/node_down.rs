//! Declares nodes down when an operator knows that they are lost (`wharf node down`), so that other nodes get
//! their tasks.

use tonic::Status;

use crate::{
    access::{
        Call,
        write_request::{find_node, write},
    },
    core::Core,
    features::volume_jobs::change_csi_record,
    leader::dispatcher::require_sessions,
};
use wharf_model::{
    NodeState, Task,
    ids::{NodeId, TaskId},
};
use wharf_proto::v1::{DeclareNodesDownRequest, WriteResponse};
use wharf_replicated::{command::Command, csi::give_up_nodes};

/// Largest number of nodes in one request.
const MAX_NODES: usize = 10_000;

/// Sets the state of the nodes to `down`. Fails if the agent of one of them responds.
pub(super) async fn declare_down(
    call: &Call,
    request: DeclareNodesDownRequest,
) -> Result<WriteResponse, Status> {
    if request.nodes.is_empty() || request.nodes.len() > MAX_NODES {
        return Err(Status::invalid_argument(format!("nodes: must name 1 to {MAX_NODES} nodes")));
    }
    let nodes = request.nodes.iter().map(|name| find_node(call, name)).collect::<Result<Vec<_>, _>>()?;
    // Only the leader knows which agents respond.
    let sessions = require_sessions(call)?;
    for (node, name) in nodes.iter().zip(&request.nodes) {
        if sessions.is_responding(*node) {
            return Err(Status::failed_precondition(format!(
                "node {name} responds, so it is not lost: stop its agent first, or move its tasks to other nodes with \
                 `wharf node drain {name}`"
            )));
        }
    }
    let states = nodes.iter().map(|node| (*node, NodeState::Down, "declared down".to_owned()));
    let response =
        write(call, &request.request_id, Command::SetNodeStates { nodes: states.collect() }).await?;
    orphan_writers(call, &nodes).await?;
    give_up_csi_volumes(call, &nodes).await?;
    Ok(response)
}

/// Marks as `orphaned` (ended with an unknown result) the tasks of these nodes that write to a network file
/// system. Otherwise their successors would wait for them, because such a task may still be running on a node
/// that is only unreachable. For the same reason, a replaced task would prevent the return of its stack's
/// data.
async fn orphan_writers(core: &Core, lost_nodes: &[NodeId]) -> Result<(), Status> {
    let state = core.published.state();
    // The load of a node contains its tasks that have not ended.
    let tasks = lost_nodes.iter().flat_map(|node| state.load(*node).tasks);
    // A standalone container has no successor.
    let is_standalone =
        |task: &Task| state.service(task.service).is_some_and(|service| service.is_standalone());
    let prevents_return = |task: &Task| {
        let stack = state.service(task.service).and_then(|service| state.stack(&service.name.stack));
        (task.lost || !task.is_wanted())
            && stack.is_some_and(|stack| stack.list_points().any(|(_, point)| point.is_kept()))
    };
    let must_orphan = |id: &TaskId| {
        state.task(*id).is_some_and(|task| {
            (state.writes_shared_data(task) || prevents_return(task)) && !is_standalone(task)
        })
    };
    let tasks: Vec<TaskId> = tasks.filter(must_orphan).collect();
    if !tasks.is_empty() {
        core.proposer.propose_all(vec![Command::OrphanTasks { tasks }]).await?;
    }
    Ok(())
}

/// Lets the drivers detach the CSI volumes of these nodes, although the nodes cannot unmount them.
async fn give_up_csi_volumes(core: &Core, lost_nodes: &[NodeId]) -> Result<(), Status> {
    let state = core.published.state();
    for volume in state.volumes().filter(|volume| volume.csi.is_some()) {
        let changed = change_csi_record(core, &volume.name, |state, csi| {
            give_up_nodes(state, csi, lost_nodes);
            Ok(())
        });
        changed.await.map_err(|error| Status::unavailable(format!("{error:#}")))?;
    }
    Ok(())
}
