//! Copies the files of a volume or task from one agent to another, and shows the progress of a move to its
//! client.
//!
//! The data passes through the leader. In each *round*, the source agent sends the changes since the previous
//! round, and the leader forwards them to the target agent.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Error, Result, anyhow};
use tokio::sync::mpsc;
use tonic::Status;

use super::{RunningJob, agent_job::AgentJob, rounds::Rounds};
use wharf_model::CopyMode;
use wharf_proto::v1::{
    AcceptMove, CopyRound, FileUpdates, MoveVolumeProgress, NoArguments, StepProgress, VolumeReply,
    file_update::Update, volume_step::Step,
};

/// Interval between progress messages to the client.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Client that has requested a move. Sending fails only if it has disconnected, which cancels the move.
#[derive(Clone)]
pub(crate) struct MoveClient {
    pub(crate) sender: mpsc::UnboundedSender<Result<MoveVolumeProgress, Status>>,
    /// Entry in the list of running jobs, which shows the same progress to other users.
    pub(crate) running: Arc<RunningJob>,
}

impl MoveClient {
    /// Waits until the client has disconnected or a user has cancelled the move, and returns the reason.
    pub(super) async fn wait_until_cancelled(&self) -> Error {
        tokio::select! {
            () = self.sender.closed() => anyhow!("the client has disconnected"),
            reason = self.running.wait_until_cancelled() => reason,
        }
    }

    pub(super) fn send_note(&self, note: String) {
        self.running.begin_step(&note);
        let _ = self.sender.send(Ok(MoveVolumeProgress { note, ..Default::default() }));
    }

    pub(super) fn send_progress(&self, copied: u64, total: u64) {
        // A move copies one thing at a time, so its progress needs no volume name.
        self.running.record_progress("", StepProgress { bytes: copied, total, waits_for_lock: false });
        let _ = self.sender.send(Ok(MoveVolumeProgress {
            copied: copied.min(total),
            total,
            ..Default::default()
        }));
    }

    pub(super) fn send_result(&self, result: Result<(), Status>) {
        let _ =
            self.sender.send(result.map(|()| MoveVolumeProgress { complete: true, ..Default::default() }));
    }
}

/// Jobs of the agent that has the files, and of the one that gets them.
pub(super) struct Transfer {
    pub(super) source: AgentJob,
    pub(super) target: AgentJob,
}

/// Client that gets the progress of a round, and the number of bytes that is expected.
pub(super) type Progress<'a> = Option<(&'a MoveClient, u64)>;

impl Transfer {
    /// Copies files that are in use, in rounds, until another round would not shorten the downtime. Only the
    /// first round reports its progress.
    pub(super) async fn copy_in_rounds(&mut self, progress: Progress<'_>) -> Result<()> {
        self.copy_while_in_use(progress, &|| true).await
    }

    /// Does the same, and also ends after a round if nothing uses the files.
    pub(super) async fn copy_while_in_use(
        &mut self,
        mut progress: Progress<'_>,
        is_in_use: &(dyn Fn() -> bool + Sync),
    ) -> Result<()> {
        let mut rounds = Rounds::default();
        loop {
            let start = Instant::now();
            self.copy_round(CopyRound::default(), progress.take()).await?;
            if !is_in_use() {
                return Ok(());
            }
            // Flush after each round, so that little is left to write during the downtime.
            self.target.run(Step::Sync(NoArguments {})).await?;
            let is_another_round_useful = rounds.record(start.elapsed());
            if !is_another_round_useful {
                return Ok(());
            }
        }
    }

    /// Copies the last changes, and has the target check and keep its copy for the move with this number.
    /// `programs` says whether the containers should be stopped, paused or running, which the source
    /// verifies.
    pub(super) async fn finish(
        &mut self,
        programs: CopyMode,
        number: u64,
        progress: Progress<'_>,
    ) -> Result<()> {
        let digest = self.copy_round(CopyRound { last: programs.to_string() }, progress).await?.digest;
        self.target.run(Step::AcceptMove(AcceptMove { number, digest })).await.map(drop)
    }

    /// Relays one round, and returns the last reply of the source.
    async fn copy_round(&mut self, round: CopyRound, progress: Progress<'_>) -> Result<VolumeReply> {
        self.source.send(Step::SendUpdates(round)).await?;
        let mut copied = 0;
        let mut last_progress = Instant::now();
        loop {
            let mut reply = self.source.receive().await?;
            self.source.note_activity();
            if let Some(updates) = reply.updates.take() {
                copied += count_data(&updates);
                self.target.send(Step::Updates(updates)).await?;
            }
            if let Some((client, total)) = progress
                && (reply.done || last_progress.elapsed() >= PROGRESS_INTERVAL)
            {
                last_progress = Instant::now();
                client.send_progress(if reply.done { total } else { copied }, total);
            }
            if reply.done {
                return Ok(reply);
            }
        }
    }
}

/// Returns the number of bytes of files in updates.
fn count_data(updates: &FileUpdates) -> u64 {
    let sizes = updates.updates.iter().map(|update| match &update.update {
        Some(Update::Block(block)) => block.data.len() as u64,
        _ => 0,
    });
    sizes.sum()
}
