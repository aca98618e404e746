//! Moves a volume: copies its data in rounds while its tasks run, stops them, copies the last changes, and
//! ends the move.
//!
//! The replicated state contains the move only after the pre-copy, from the command that stops the tasks.
//! Until its end is committed, the volume stays on its old node. If the client or an agent disconnects or the
//! leader changes, the move ends as incomplete. This controller or the next leader, which finds the move in
//! the state, records that.
//!
//! ```text
//!  lock --> pre-copy --MoveVolume--> tasks stop --> last copy --EndVolumeMove--> on the new node
//!              | failure                 | failure      | failure
//!              v                         v              v
//!       nothing was recorded         EndVolumeMove (incomplete): on the old node
//! ```
//!
//! The last copy waits until the tasks have stopped, or it could miss their last writes.

use std::{collections::BTreeSet, sync::Arc};

use anyhow::{Error, Result};
use futures::{FutureExt, future::BoxFuture};
use tonic::Status;

use super::{
    ResourceLocks,
    agent_job::{AgentJob, MAX_SILENCE, next_message},
    job::{wait_for_interruption, wait_until_unused},
    locks::Resource,
    rounds,
    transfer::{MoveClient, Transfer},
};
use crate::{
    core::{Core, propose::WriteError},
    leader::dispatcher::Sessions,
};
use wharf_model::{
    CopyMode, VolumeMove,
    ids::{NodeId, RequestId},
};
use wharf_proto::v1::{
    NoArguments, NodeImagesRequest, PullNodeImage, node_images_request, open_stream::What, volume_step::Step,
};
use wharf_replicated::{command::Command, event::Event, handlers::derive_events};

/// Move of one volume.
pub(crate) struct VolumeMover {
    pub(crate) core: Arc<Core>,
    pub(crate) sessions: Arc<Sessions>,
    /// Name of the volume.
    pub(crate) name: String,
    pub(crate) to: NodeId,
    pub(crate) request_id: RequestId,
    pub(crate) client: MoveClient,
}

/// Step at which a move begins.
enum FirstStep {
    /// The volume has data on this node.
    PreCopy(NodeId),
    /// The state has the move already, as it does when a request is repeated.
    LastCopy(VolumeMove),
    /// The volume is on the new node already.
    Done,
}

impl VolumeMover {
    /// Starts the move in the background.
    pub(crate) async fn start(self) -> Result<(), Status> {
        if self.core.published.state().volume(&self.name).is_some_and(|volume| volume.standby.is_some()) {
            return self.start_handover().await;
        }
        // A dry run of the command shows whether there is data to copy.
        let events = derive_events(&self.core.published.state(), &self.create_command()).unwrap_or_default();
        let from = events.iter().find_map(|event| match event {
            Event::VolumeMoving { moving, .. } => Some(moving.as_ref()?.from),
            _ => None,
        });
        let first_step = match from {
            Some(from) => FirstStep::PreCopy(from),
            // There is no data, or the move is rejected, or this request is a retry. The proposal shows
            // which.
            None => self.propose_move().await?.map_or(FirstStep::Done, FirstStep::LastCopy),
        };
        tokio::spawn(async move {
            let result = match first_step {
                FirstStep::PreCopy(from) => self.run(from).boxed().await,
                FirstStep::LastCopy(moving) => self.resume(moving).boxed().await,
                FirstStep::Done => Ok(()),
            };
            if let Err(status) = &result {
                tracing::warn!(volume = self.name, reason = status.message(), "a volume was not moved");
            }
            self.client.send_result(result);
        });
        Ok(())
    }

    pub(super) fn create_command(&self) -> Command {
        Command::MoveVolume { name: self.name.clone(), to: self.to }
    }

    /// Records the move, which stops the volume's tasks. Returns `None` if the volume had no data, and is on
    /// the new node already.
    async fn propose_move(&self) -> Result<Option<VolumeMove>, Status> {
        self.core.proposer.propose(Some(self.request_id), self.create_command()).await?;
        self.find_move()
    }

    /// Returns the move that the state has, or `None` if the volume is on the new node.
    fn find_move(&self) -> Result<Option<VolumeMove>, Status> {
        let state = self.core.published.state();
        let volume = state.volume(&self.name);
        match volume.and_then(|volume| volume.moving).filter(|moving| moving.to == self.to) {
            Some(moving) => Ok(Some(moving)),
            None if volume.is_some_and(|volume| volume.data.is_on(self.to)) => Ok(None),
            None => {
                Err(Status::aborted(format!("the move of volume {} was interrupted: try again", self.name)))
            }
        }
    }

    /// Completes a move that the state has already. The first attempt of the request may still work on it,
    /// and two copies would disturb each other.
    async fn resume(&self, moving: VolumeMove) -> Result<(), Status> {
        let on_wait = |note| self.client.send_note(note);
        let _guard = self
            .core
            .extension::<ResourceLocks>()
            .take(&self.client.running, [Resource::Volume(self.name.clone())].into(), on_wait)
            .await;
        match self.find_move()? {
            Some(present) if present.number == moving.number => {
                self.finish(moving, /* transfer */ None).boxed().await
            }
            Some(_) => Err(Status::aborted(format!("another request moves volume {}", self.name))),
            None => Ok(()),
        }
    }

    /// Locks the volume, pre-copies it while its tasks run, and then stops them and completes the move.
    pub(super) async fn run(&self, from: NodeId) -> Result<(), Status> {
        let prepare = async {
            let on_wait = |note| self.client.send_note(note);
            let guard = self
                .core
                .extension::<ResourceLocks>()
                .take(&self.client.running, [Resource::Volume(self.name.clone())].into(), on_wait)
                .await;
            Ok((guard, self.pre_copy(from, "run").await?))
        };
        let (_guard, transfer) = self
            .run_until_cancelled(prepare.boxed())
            .await
            .map_err(|reason| self.describe_failure(from, &reason))?;
        // The proposal is outside of `run_until_cancelled`. A cancelled proposal could still commit, and
        // nobody would end that move.
        match self.propose_move().await? {
            Some(moving) => {
                // If the volume has changed its node meanwhile, the pre-copy is useless.
                let transfer = (moving.from == from).then_some(transfer);
                self.finish(moving, transfer).boxed().await
            }
            None => Ok(()),
        }
    }

    pub(super) async fn run_until_cancelled<T>(&self, work: BoxFuture<'_, Result<T>>) -> Result<T> {
        tokio::select! {
            result = work => result,
            reason = self.client.wait_until_cancelled() => Err(reason),
            reason = wait_for_interruption(&self.core) => Err(reason),
        }
    }

    /// Copies most of the data. `activity` is the verb for what the tasks do meanwhile.
    async fn pre_copy(&self, from: NodeId, activity: &str) -> Result<Transfer> {
        let from_name = self.find_node_name(from);
        let to_name = self.find_node_name(self.to);
        let state = self.core.published.state();
        self.client.running.begin_step(&format!("measuring it on {from_name}, and preparing {to_name}"));
        let source =
            AgentJob::open(&self.sessions, &state, from, &from_name, &self.name, &self.client.running)
                .await?;
        let target =
            AgentJob::open(&self.sessions, &state, self.to, &to_name, &self.name, &self.client.running)
                .await?;
        let mut transfer = Transfer { source, target };
        let total = transfer.source.run(Step::PrepareMove(NoArguments {})).await?.bytes;
        transfer.target.run(Step::StartCopy(total)).await?;
        self.pull_images().await;
        self.client.send_note(format!("copying it from {from_name} to {to_name} while its tasks {activity}"));
        let is_in_use = || rounds::is_in_use(&self.core.published.state(), &self.name);
        transfer.copy_while_in_use(Some((&self.client, total)), &is_in_use).await?;
        Ok(transfer)
    }

    /// Has the new node pull the images of the volume's tasks, so that their successors need not wait for
    /// them.
    async fn pull_images(&self) {
        let state = self.core.published.state();
        let templates = state.tasks_using_volume(&self.name).filter_map(|task| state.template_of(task));
        let images: BTreeSet<String> = templates.map(|template| template.container.image.clone()).collect();
        for name in images {
            let node = self.find_node_name(self.to);
            self.client.send_note(format!(
                "getting the image {} on {node}",
                wharf_proto::display::strip_digest(&name)
            ));
            let pull = node_images_request::What::Pull(PullNodeImage { name });
            let request = What::Images(NodeImagesRequest { what: Some(pull), nodes: Vec::new() });
            // After an error, the task pulls the image itself, and reports why that fails.
            if let Ok(mut stream) = self.sessions.open_stream(self.to, request).await {
                while let Ok(Ok(_)) =
                    tokio::time::timeout(MAX_SILENCE, next_message(&mut stream.inbound)).await
                {
                }
            }
        }
    }

    /// Waits until no task uses the volume, copies the rest, and records the end of the move. Without the
    /// `transfer` of a pre-copy, it begins with one.
    async fn finish(&self, moving: VolumeMove, transfer: Option<Transfer>) -> Result<(), Status> {
        let copy = async move {
            let mut transfer = match transfer {
                Some(transfer) => transfer,
                None => self.pre_copy(moving.from, "stop").boxed().await?,
            };
            wait_until_unused(&self.core, &self.name, &[moving.from, moving.to], &|note| {
                self.client.send_note(note);
            })
            .await?;
            self.client.send_note(format!(
                "copying the last changes, and checking the copy on {}",
                self.find_node_name(self.to)
            ));
            transfer.finish(CopyMode::Stop, moving.number, /* progress */ None).await
        };
        let copied = self.run_until_cancelled(copy.boxed()).await;
        let end = Command::EndVolumeMove {
            name: self.name.clone(),
            number: moving.number,
            complete: copied.is_ok(),
        };
        // If the leader changes before this command is committed, the next leader ends the move as
        // incomplete.
        match (copied, self.core.proposer.propose_with_retry(end).await) {
            (Ok(()), Ok(_)) => Ok(()),
            (Ok(()), Err(WriteError::Rejected(reason))) => {
                Err(self.describe_failure(moving.from, &reason.into()))
            }
            (Ok(()), Err(error)) => Err(Status::aborted(format!(
                "volume {} was copied, but the leader changed before the move was recorded ({error}); to see where the \
                 volume is, run: wharf volume ls",
                self.name
            ))),
            (Err(reason), _) => Err(self.describe_failure(moving.from, &reason)),
        }
    }

    fn describe_failure(&self, from: NodeId, reason: &Error) -> Status {
        Status::aborted(format!("volume {} stays on {}: {reason:#}", self.name, self.find_node_name(from)))
    }

    pub(super) fn find_node_name(&self, node: NodeId) -> String {
        self.core.published.state().node_name(node)
    }
}
