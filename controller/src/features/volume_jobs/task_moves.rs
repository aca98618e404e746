//! Live migration of a running task, with a checkpoint of its memory. The leader copies the task's volumes
//! and a first checkpoint while it runs, freezes it, copies what has changed, and lets the new node restore
//! it. With `run_with_restart`, the task is only stopped and started on the new node.
//!
//! The restored container stays frozen, and neither container has a network, until `EndTaskMove` is
//! committed. The assignments then tell one node to resume its container and the other node to kill its
//! container. After a failure, this controller or the next leader ends the move as incomplete.
//!
//! ```text
//!  lock --MoveTask--> pre-copy --> freeze --> last copy --> restore --EndTaskMove--> runs on the new node
//!                        |           |            |            |
//!                        +-----------+--failure---+------------+--> continues on the old node
//! ```

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Error, Result, anyhow};
use futures::{
    FutureExt,
    future::{BoxFuture, try_join_all},
};
use tonic::Status;

use super::{
    ResourceLocks, VolumeMover,
    agent_job::AgentJob,
    job::{wait_for_interruption, wait_for_state},
    locks::Resource,
    transfer::{MoveClient, Transfer},
};
use crate::{
    core::{Core, propose::WriteError},
    leader::dispatcher::Sessions,
};
use wharf_model::{
    CopyMode, Mode, NodeState,
    ids::{NodeId, RequestId, TaskId},
};
use wharf_proto::v1::{
    NoArguments, OpenTaskMove, TaskMoveStep, TaskPart, open_stream::What, task_move_step::Step as MoveStep,
    volume_step::Step,
};
use wharf_replicated::{command::Command, handlers::derive_events, state::State};

/// Time in which the new node reports that the container runs.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of nodes that are asked to take a task, if the client has named none.
const MAX_CANDIDATES: usize = 8;
/// Files of a task that change while it runs: the volumes that are deleted with it, and its log. They are
/// copied in rounds, like named volumes.
const MUTABLE_PARTS: [TaskPart; 2] = [TaskPart::OwnVolumes, TaskPart::Log];

/// Move of one task.
pub(crate) struct TaskMover {
    pub(crate) core: Arc<Core>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) task: TaskId,
    /// Name of the task.
    pub(crate) name: String,
    pub(crate) from: NodeId,
    pub(crate) request_id: RequestId,
    pub(crate) client: MoveClient,
}

impl TaskMover {
    /// Moves the task with its memory, and sends the result. Without `to`, any suitable node gets it.
    pub(crate) async fn run(self, to: Option<NodeId>) {
        let result = self.move_with_memory(to).boxed().await;
        if let Err(status) = &result {
            tracing::warn!(task = self.name, reason = status.message(), "a task was not moved");
        }
        self.client.send_result(result);
    }

    /// Stops the task, has its successor start on `to`, and sends the result.
    pub(crate) async fn run_with_restart(self, to: NodeId) {
        self.client.send_result(self.restart_on(to).boxed().await);
    }

    async fn restart_on(&self, to: NodeId) -> Result<(), Status> {
        let state = self.core.published.state();
        // A shared volume has the same data on every node. The local volumes have to move with the task.
        let is_local = |name: &String| state.volume(name).is_some_and(|volume| !volume.is_shared());
        let volumes: Vec<String> = self.list_volumes().into_iter().filter(is_local).collect();
        let service = state.task(self.task).and_then(|task| state.service(task.service));
        let is_replicated =
            service.is_some_and(|service| matches!(service.spec.mode, Mode::Replicated { .. }));
        // Without local volumes, this command is enough. It is also sent for a service that is not
        // replicated, so that the state rejects it: moving the volume of such a task would stop it, and it
        // might never start again.
        if volumes.is_empty() || !is_replicated {
            let command = Command::RestartTaskOn { task: self.task, node: to };
            return Ok(self.core.proposer.propose(Some(self.request_id), command).await.map(drop)?);
        }
        match &volumes[..] {
            // Move the volume. That stops the task, and its successor is placed on the volume's new node.
            [name] => {
                let core = self.core.clone();
                let sessions = self.sessions.clone();
                let client = self.client.clone();
                let name = name.clone();
                let request_id = self.request_id;
                // A dry run, so that a rejection comes before the pre-copy.
derive_events(&state, &Command::MoveVolume { name: name.clone(), to }).map_err(WriteError::Rejected)?;
                VolumeMover { core, sessions, name, to, request_id, client }.run(self.from).boxed().await
            }
            // A failure between two of these moves would leave the task without a node.
            _ => Err(self.describe_failure(&anyhow!(
                "it has several volumes ({}); move each one, and it starts when all have arrived: wharf volume move NAME --to {}",
                volumes.join(", "),
                self.find_node_name(to)
            ))),
        }
    }

    /// Runs a live migration. An error with the code `FailedPrecondition` means that the task stays where it
    /// is, and that a move with a restart may be possible.
    async fn move_with_memory(&self, to: Option<NodeId>) -> Result<(), Status> {
        let candidates = self.list_candidates(to)?;
        let volumes = self.list_volumes();
        let prepare = async {
            let on_wait = |note| self.client.send_note(note);
            let resources = volumes.iter().cloned().map(Resource::Volume).collect();
            let guard =
                self.core.extension::<ResourceLocks>().take(&self.client.running, resources, on_wait).await;
            let (to, transfer) = self.open_jobs(&candidates).await?;
            Ok((guard, to, transfer))
        };
        let prepared = self.run_until_cancelled(&[self.from], prepare.boxed()).await;
        let (_guard, to, mut transfer) = prepared.map_err(|reason| self.describe_failure(&reason))?;
        // The proposal is outside of `run_until_cancelled`. A cancelled proposal could still commit, and
        // nobody would end that move.
        self.core.proposer.propose(Some(self.request_id), Command::MoveTask { task: self.task, to }).await?;
        let moving = self.core.published.state().task(self.task).and_then(|task| task.moving.clone());
        let number = moving.ok_or_else(|| Status::aborted("the move was interrupted: try again"))?.number;
        let copy = self.copy_and_restore(&mut transfer, &volumes, to, number);
        let restored = self.run_until_cancelled(&[self.from, to], copy.boxed()).await;
        let end = |complete| {
            self.core.proposer.propose_with_retry(Command::EndTaskMove { task: self.task, number, complete })
        };
        let reason = match restored {
            Ok(paused_at) => match end(/* complete */ true).await {
                Ok(_) => return self.wait_for_arrival(to, paused_at).await,
                Err(WriteError::Rejected(reason)) => reason.into(),
                Err(error) => {
                    return Err(Status::aborted(format!(
                        "the leader changed at the end of the move ({error}); to see where the task runs: wharf get tasks {}",
                        self.name
                    )));
                }
            },
            Err(reason) => reason,
        };
        // End the move as incomplete, so that the task continues on the old node. If this fails, the next
        // leader does it.
        let _ = end(/* complete */ false).await;
        Err(self.describe_failure(&reason))
    }

    fn list_volumes(&self) -> BTreeSet<String> {
        let state = self.core.published.state();
        state.task(self.task).into_iter().flat_map(|task| state.volumes_of(task)).map(String::from).collect()
    }

    /// Returns the nodes to which the state allows the move: `to`, or else any other nodes. Schedulable nodes
    /// come first, then those with the fewest tasks of the service, then those with the fewest tasks.
    fn list_candidates(&self, to: Option<NodeId>) -> Result<Vec<NodeId>, Status> {
        let state = self.core.published.state();
        let others = state.nodes().filter(|node| node.id != self.from);
        let mut nodes: Vec<NodeId> = match to {
            Some(to) => vec![to],
            None => others.map(|node| node.id).collect(),
        };
        let service = state.task(self.task).map(|task| task.service);
        nodes.sort_by_cached_key(|id| {
            let load = state.load(*id);
            let is_usable = state.node(*id).is_some_and(|node| node.is_schedulable());
            (
                !is_usable,
                service.map(|service| load.count_wanted_tasks(service)),
                load.count_all_wanted_tasks(),
            )
        });
        let check = |to: &NodeId| derive_events(&state, &Command::MoveTask { task: self.task, to: *to });
        let candidates: Vec<NodeId> =
            nodes.iter().copied().filter(|to| check(to).is_ok()).take(MAX_CANDIDATES).collect();
        // If no node is allowed, report why the best node is not.
        match nodes.first().map(check) {
            None => Err(self.describe_failure(&anyhow!("the cluster has no other node"))),
            Some(Err(reason)) if candidates.is_empty() => Err(WriteError::Rejected(reason).into()),
            Some(_) => Ok(candidates),
        }
    }

    /// Opens the jobs of the old node and of the first candidate that accepts one.
    async fn open_jobs(&self, candidates: &[NodeId]) -> Result<(NodeId, Transfer)> {
        let open = |node: NodeId| async move {
            let what =
                What::TaskMove(OpenTaskMove { task: self.task.to_string(), arriving: node != self.from });
            AgentJob::open_job(&self.sessions, node, &self.find_node_name(node), what).await
        };
        let source = open(self.from).await?;
        let mut first_refusal = None;
        for to in candidates {
            match open(*to).await {
                Ok(target) => return Ok((*to, Transfer { source, target })),
                Err(reason) if first_refusal.is_none() => first_refusal = Some(reason),
                Err(_) => {}
            }
        }
        Err(first_refusal.context("the cluster has no other node")?.into())
    }

    /// Does all steps before `EndTaskMove`: pre-copy, freeze, last copy and restore. Returns the time of the
    /// freeze.
    ///
    /// `task` connects the two agents for the task itself. It copies one `TaskPart` at a time, such as a
    /// checkpoint. Each named volume gets its own transfer. `number` is the id of the move.
    ///
    /// All copies end with `CopyMode::Run`, because the agent's copy code knows nothing of the task's freeze.
    async fn copy_and_restore(
        &self,
        task: &mut Transfer,
        volume_names: &BTreeSet<String>,
        to: NodeId,
        number: u64,
    ) -> Result<Instant> {
        let from_name = self.find_node_name(self.from);
        let to_name = self.find_node_name(to);
        // Prepare the new node. The requirements are the container's image, and the processor and kind of
        // cgroups of the old node.
        task.source.run(to_step(MoveStep::SaveRequirements(NoArguments {}))).await?;
        start_part(task, TaskPart::Requirements).await?;
        task.finish(CopyMode::Run, number, /* progress */ None).await?;
        task.target.run(to_step(MoveStep::Prepare(NoArguments {}))).await?;

        // Pre-copy the volumes and the task's own files.
        let state = self.core.published.state();
        let running = &self.client.running;
        let mut volumes = Vec::new();
        for name in volume_names {
            let source = AgentJob::open(&self.sessions, &state, self.from, &from_name, name, running).await?;
            let target = AgentJob::open(&self.sessions, &state, to, &to_name, name, running).await?;
            let mut volume = Transfer { source, target };
            let total = volume.source.run(Step::PrepareMove(NoArguments {})).await?.bytes;
            volume.target.run(Step::StartCopy(total)).await?;
            self.client.send_note(format!("copying volume {name} from {from_name} to {to_name}"));
            volume.copy_in_rounds(Some((&self.client, total))).await?;
            volumes.push(volume);
        }
        for part in MUTABLE_PARTS {
            start_part(task, part).await?;
            task.copy_in_rounds(/* progress */ None).await?;
        }

        // Pre-copy the memory, as a first checkpoint.
        self.client.send_note(format!("copying its memory from {from_name} to {to_name}"));
        task.source.run(to_step(MoveStep::SaveFirst(NoArguments {}))).await?;
        let total = start_part(task, TaskPart::FirstCheckpoint).await?;
        task.finish(CopyMode::Run, number, Some((&self.client, total))).await?;
        // Keep the pause short: write the copies to the disk now, and catch up with the changes of the
        // volumes.
        task.target.run(Step::Sync(NoArguments {})).await?;
        try_join_all(volumes.iter_mut().map(|volume| volume.copy_in_rounds(/* progress */ None))).await?;

        // Freeze the task, copy the last changes of everything in parallel, and restore it on the new node.
        self.client.send_note("pausing it for the last changes".to_owned());
        let paused_at = Instant::now();
        task.source.run(to_step(MoveStep::Freeze(number))).await?;
        let copy_task = async {
            task.source.run(to_step(MoveStep::SaveLast(NoArguments {}))).await?;
            start_part(task, TaskPart::LastCheckpoint).await?;
            task.finish(CopyMode::Run, number, /* progress */ None).await?;
            for part in MUTABLE_PARTS {
                select_part(task, part).await?;
                task.finish(CopyMode::Run, number, /* progress */ None).await?;
            }
            Ok(())
        };
        let copy_volumes = try_join_all(
            volumes.iter_mut().map(|volume| volume.finish(CopyMode::Run, number, /* progress */ None)),
        );
        tokio::try_join!(copy_task, copy_volumes)?;
        task.target.run(to_step(MoveStep::Restore(NoArguments {}))).await?;
        // This check comes last, because the copy is outdated if the old container has run at any time since
        // the freeze.
        task.source.run(to_step(MoveStep::CheckFrozen(NoArguments {}))).await?;
        Ok(paused_at)
    }

    /// Runs `work` until the client, the leader, the task or one of `nodes` is gone.
    async fn run_until_cancelled<T>(&self, nodes: &[NodeId], work: BoxFuture<'_, Result<T>>) -> Result<T> {
        let find_obstacle = |state: &State| {
            let is_lost =
                |id: &&NodeId| state.node(**id).is_none_or(|node| node.status.state != NodeState::Ready);
            if let Some(id) = nodes.iter().find(is_lost) {
                return Some(Err(anyhow!("node {} does not respond", state.node_name(*id))));
            }
            state.task(self.task).is_none_or(|task| !task.is_wanted()).then(|| Err(anyhow!("it was stopped")))
        };
        tokio::select! {
            result = work => result,
            result = wait_for_state(&self.core, find_obstacle) => result,
            reason = self.client.wait_until_cancelled() => Err(reason),
            reason = wait_for_interruption(&self.core) => Err(reason),
        }
    }

    /// Waits until the new node reports a process of the task, and tells the client how long the pause was.
    async fn wait_for_arrival(&self, to: NodeId, paused_at: Instant) -> Result<(), Status> {
        let check = |state: &State| match state.task(self.task).filter(|task| !task.is_final()) {
            Some(task) if task.status.pid.is_some() => Some(Ok(())),
            Some(_) => None,
            None => Some(Err(anyhow!("has ended"))),
        };
        let arrived = tokio::time::timeout(ARRIVAL_TIMEOUT, wait_for_state(&self.core, check)).await;
        let name = &self.name;
        let to = self.find_node_name(to);
        if let Err(problem) = arrived.unwrap_or_else(|_| Err(anyhow!("does not run yet"))) {
            return Err(Status::aborted(format!(
                "task {name} was moved to {to}, but {problem:#}; to see why, run: wharf describe task {name}"
            )));
        }
        self.client.send_note(format!(
            "it runs on {to} after a pause of {:.1} s",
            paused_at.elapsed().as_secs_f64()
        ));
        Ok(())
    }

    fn describe_failure(&self, reason: &Error) -> Status {
        Status::failed_precondition(format!(
            "task {} stays on {}: {reason:#}",
            self.name,
            self.find_node_name(self.from)
        ))
    }

    fn find_node_name(&self, node: NodeId) -> String {
        self.core.published.state().node_name(node)
    }
}

fn to_step(step: MoveStep) -> Step {
    Step::TaskMove(TaskMoveStep { step: Some(step) })
}

/// Selects the part of the task that the next copy steps of both agents apply to. Returns its size.
async fn select_part(task: &mut Transfer, part: TaskPart) -> Result<u64> {
    let select = || to_step(MoveStep::Select(part.into()));
    let (source_reply, _) = tokio::try_join!(task.source.run(select()), task.target.run(select()))?;
    Ok(source_reply.bytes)
}

/// Starts the copy of a part, and returns its size.
async fn start_part(task: &mut Transfer, part: TaskPart) -> Result<u64> {
    let total = select_part(task, part).await?;
    task.target.run(Step::StartCopy(total)).await?;
    Ok(total)
}
