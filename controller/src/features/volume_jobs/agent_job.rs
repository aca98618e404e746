//! Stream from the leader to the agent that has a volume, for a snapshot, backup, restore or move.
//!
//! The leader sends one `Step` at a time. The agent answers with replies that show its progress, and marks
//! the last reply of a step as `done`. Each error names the node.

use std::{sync::Arc, time::Duration};

use anyhow::{Error, Result, anyhow, bail};
use tokio::time::timeout;

use super::RunningJob;
use crate::leader::{
    agent_errors,
    dispatcher::{AgentStream, Replies, Sessions},
};
use wharf_model::ids::NodeId;
use wharf_proto::v1::{
    OpenVolume, StepFailure, StreamData, VolumeReply, VolumeStep, open_stream::What, stream_data::Data,
    volume_step::Step,
};
use wharf_replicated::{backup::describe_backup_owner, state::State};

/// Longest time without progress. It is longer than the agents' own timeouts, so that their more specific
/// errors come first.
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(15 * 60);

/// Job of an agent with one volume, or with one task that is moved. It ends when this is dropped.
pub(super) struct AgentJob {
    stream: AgentStream,
    node: String,
    /// False for agents that are silent until the end of each step.
    reports_progress: bool,
    /// True if the open repository is on the disk that has the volume.
    pub(super) shares_disk: bool,
    /// Entry in the list of running jobs that shows the progress to users, and the name of the volume.
    shown_in: Option<(Arc<RunningJob>, String)>,
}

/// Reason why a job was not started.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpenError {
    /// The agent has refused it.
    #[error("{0}")]
    Refused(String),
    #[error("{0:#}")]
    Unreachable(Error),
}

/// Error of a step whose cause decides what happens next.
#[derive(Debug, thiserror::Error)]
#[error("{error:#}")]
struct StepError {
    failure: StepFailure,
    error: Error,
}

/// End of a stream for which the agent has given no reason, as when it restarts.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Disconnection(String);

/// Returns whether an error only says that the agent was out of reach, so that another attempt may succeed.
pub(super) fn is_disconnection(error: &Error) -> bool {
    error.is::<Disconnection>()
        || matches!(error.downcast_ref(), Some(OpenError::Unreachable(_)))
        || error.downcast_ref::<StepError>().is_some_and(|step| is_disconnection(&step.error))
}

/// Returns the cause of an error of [`AgentJob::run`].
pub(super) fn find_step_failure(error: &Error) -> StepFailure {
    error.downcast_ref::<StepError>().map_or(StepFailure::Other, |error| error.failure)
}

/// Returns the reason that an agent has given for an error of [`AgentJob::run`], without its node.
pub(super) fn find_agent_reason(error: &Error) -> Option<String> {
    let step = error.downcast_ref::<StepError>()?;
    step.error.chain().nth(1).map(ToString::to_string)
}

/// Returns the error for a missing repository, with a text in place of that of restic.
pub(super) fn describe_missing_repository(text: String) -> Error {
    StepError { failure: StepFailure::NoRepository, error: Error::msg(text) }.into()
}

impl AgentJob {
    /// Opens a job for a volume on the node `id`, whose name is `node`. Its progress is shown in `running`.
    pub(super) async fn open(
        sessions: &Sessions,
        state: &State,
        id: NodeId,
        node: &str,
        volume: &str,
        running: &Arc<RunningJob>,
    ) -> Result<Self, OpenError> {
        // `has_limit` makes the agent put copies into a directory with a disk quota. A volume with a standby
        // needs no quota, because it has its own file system of the limited size.
        let keeps_standbys = state.node(id).is_some_and(|node| node.description.keeps_standbys);
        let has_limit = state.volume(volume).is_some_and(|volume| {
            volume.spec.size_limit().is_some() && !(keeps_standbys && volume.spec.standby.is_some())
        });
        let known = state.volume(volume);
        let path = known.and_then(|known| known.spec.find_node_path());
        let what = What::Volume(OpenVolume {
            name: volume.to_owned(),
            has_limit,
            path: path.unwrap_or_default().to_owned(),
            is_in_place: known.is_some_and(|known| known.find_origin().is_some()),
            is_stand_in: known.is_some_and(|known| known.backups.is_stand_in),
            owner: known.map(|known| describe_backup_owner(known)).unwrap_or_default(),
        });
        let job = Self::open_job(sessions, id, node, what).await?;
        Ok(AgentJob { shown_in: Some((running.clone(), volume.to_owned())), ..job })
    }

    /// Opens a stream of any kind of job, and waits for the agent's first reply.
    pub(super) async fn open_job(
        sessions: &Sessions,
        id: NodeId,
        node: &str,
        what: What,
    ) -> Result<Self, OpenError> {
        let mut stream = open_stream(sessions, id, node, what).await.map_err(OpenError::Unreachable)?;
        match stream.inbound.message().await {
            Ok(Some(StreamData { data: Some(Data::VolumeReply(reply)) })) => Ok(AgentJob {
                stream,
                node: node.to_owned(),
                reports_progress: reply.reports_progress,
                shares_disk: false,
                shown_in: None,
            }),
            Ok(Some(StreamData { data: Some(Data::Error(reason)) })) => {
                Err(OpenError::Refused(format!("node {node}: {reason}")))
            }
            _ => Err(OpenError::Unreachable(anyhow!("node {node}: the agent's stream was interrupted"))),
        }
    }

    /// Has the agent take a step, and returns its reply.
    pub(super) async fn run(&mut self, step: Step) -> Result<VolumeReply> {
        // A service's command shows no progress, and the agent limits its time. So silence is not a failure
        // there.
        let has_timeout = self.reports_progress && !matches!(step, Step::RunCommand(_));
        self.send(step).await?;
        let mut failure = StepFailure::Other;
        loop {
            let received = self.receive_within(if has_timeout { MAX_SILENCE } else { Duration::MAX }).await;
            let reply = received.map_err(|error| StepError { failure, error })?;
            failure = reply.failure();
            if let Some((running, volume)) = &self.shown_in
                && let Some(progress) = reply.progress
            {
                running.record_progress(volume, progress);
            }
            self.shares_disk |= reply.shares_disk;
            if reply.done {
                return Ok(reply);
            }
        }
    }

    /// Sends a step. The agent must have replied to all earlier steps that expect a reply.
    pub(super) async fn send(&mut self, step: Step) -> Result<()> {
        let message = StreamData { data: Some(Data::VolumeStep(VolumeStep { step: Some(step) })) };
        tokio::select! {
            biased;
            // No reply is outstanding, so a message of the agent means that an earlier step has failed.
            message = next_message(&mut self.stream.inbound) => {
                Err(message.err().unwrap_or_else(|| anyhow!("unexpected reply")).context(format!("node {}", self.node)))
            }
            // If the agent has disconnected, the next read returns the reason.
            sent = timeout(MAX_SILENCE, self.stream.outbound.send(Ok(message))) => sent.map(drop).map_err(|_| describe_silence(&self.node)),
        }
    }

    pub(super) async fn receive(&mut self) -> Result<VolumeReply> {
        self.receive_within(if self.reports_progress { MAX_SILENCE } else { Duration::MAX }).await
    }

    /// Shows that the job advances.
    pub(super) fn note_activity(&self) {
        if let Some((running, _)) = &self.shown_in {
            running.note_activity();
        }
    }

    async fn receive_within(&mut self, limit: Duration) -> Result<VolumeReply> {
        loop {
            match timeout(limit, next_message(&mut self.stream.inbound))
                .await
                .map_err(|_| describe_silence(&self.node))?
            {
                Ok(Data::VolumeReply(reply)) => return Ok(reply),
                Ok(_) => {}
                Err(reason) => return Err(reason.context(format!("node {}", self.node))),
            }
        }
    }
}

fn describe_silence(node: &str) -> Error {
    anyhow!(
        "node {node} has made no progress for {}: check its disks",
        humantime::format_duration(MAX_SILENCE)
    )
}

async fn open_stream(sessions: &Sessions, id: NodeId, node: &str, what: What) -> Result<AgentStream> {
    sessions.open_stream(id, what).await.map_err(|error| anyhow!("cannot connect to node {node}: {error}"))
}

/// Returns the next message of an agent, or the reason why there is none.
pub(super) async fn next_message(inbound: &mut Replies) -> Result<Data> {
    loop {
        match inbound.message().await {
            Ok(Some(StreamData { data: Some(Data::Error(reason)) })) => bail!(reason),
            Ok(Some(StreamData { data: Some(data) })) => return Ok(data),
            // A newer agent may send messages that this version does not know.
            Ok(Some(_)) => {}
            Ok(None) => bail!(Disconnection("its agent ended the copy".to_owned())),
            Err(status) => bail!(Disconnection(agent_errors::describe_interruption(&status))),
        }
    }
}
