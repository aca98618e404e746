//! Takes the steps that the leader requests for one volume, in moves, snapshots, backups and restores.
//! `volumes.proto` describes the steps, and `files` has the work on the disk. `points` has the steps of
//! restore points.
//!
//! A *job* lasts as long as one stream from the leader. The agent replies once when the job is open, and then
//! after each step, except for `Updates`, which only carry data. When the stream ends, the running step is
//! cancelled, paused containers are resumed, and an unfinished copy is deleted.
//!
//! A volume is copied in *rounds*, each with the changes since the previous round. Only for the last round
//! may the containers have to be paused or stopped.

pub(in crate::worker) mod files;
mod points;
mod root;
mod saved_files;
mod stand_in;
mod upload;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use wharf_model::{CopyMode, Hook};
use wharf_proto::convert::parse_copy_mode;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::volume_step::Step;
use wharf_proto::v1::{
    CopyRound, FindConflicts, OpenVolume, RunCommand, StreamData, VolumeReply, VolumeStep,
};

use super::paused_writers::PausedWriters;
use super::volume_transfer::stream_data;
use crate::tasks::hooks;
use crate::volumes::directory::DirectoryCopy;
use crate::volumes::progress::Progress;
use crate::volumes::restic::{Restic, classify_failure, find_backup_file, registry};
use crate::worker::Worker;
use files::{JobFiles, NodePath};
use stand_in::StandInMount;

/// Number of steps that are received in advance.
const QUEUED_STEPS: usize = 8;
/// Longest time for which programs stay paused without a step of the leader.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest time for a command before or after a copy.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);
/// Interval between the reports of a step that advances.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

struct Job {
    worker: Arc<Worker>,
    /// Name of the volume, or the source of a bind mount.
    name: String,
    /// What the tasks mount: the same, or the path of a stand-in.
    mounted: String,
    sender: mpsc::Sender<StreamData>,
    /// State of the work on the disk; `None` only while the job is dropped.
    files: Option<Arc<Mutex<JobFiles>>>,
    /// Repository of backups, once the leader has opened it.
    restic: Option<Restic>,
    paused: Option<PausedWriters>,
    cancelled: CancellationToken,
    progress: Arc<Progress>,
}

impl Worker {
    /// Takes the steps that arrive in `stream` for the volume `name`, until the stream ends or a step fails.
    pub(crate) async fn run_volume_job(
        self: &Arc<Self>,
        OpenVolume { name, has_limit, path, is_in_place, is_stand_in, owner }: OpenVolume,
        sender: &mpsc::Sender<StreamData>,
        stream: &mut Streaming<StreamData>,
    ) -> Result<()> {
        let name = points::name_data(name, &path)?;
        // A volume that gets or loses a standby has its data moved on the node. The claim delays that until
        // the job has ended.
        let _claim = self.standbys.begin_job(&name).await?;
        let cancelled = CancellationToken::new();
        let progress = Arc::<Progress>::default();
        let mounted = if is_stand_in { path.clone() } else { name.clone() };
        let node_path = (!path.is_empty()).then_some(NodePath { path, is_in_place });
        let mut files = JobFiles::new(
            self.clone(),
            name.clone(),
            has_limit,
            node_path,
            cancelled.clone(),
            progress.clone(),
        );
        files.owner = owner;
        files.stand_in = is_stand_in.then(|| StandInMount::share(self.clone(), &name));
        let files = Some(Arc::new(Mutex::new(files)));
        let mut job = Job {
            worker: self.clone(),
            name,
            mounted,
            sender: sender.clone(),
            files,
            restic: None,
            paused: None,
            cancelled,
            progress,
        };
        let (queue, steps) = mpsc::channel(QUEUED_STEPS);
        // This goes on during a step, so that the end of the stream cancels the step.
        let receiving = async {
            while let Ok(Some(message)) = stream.message().await {
                if let Some(Data::VolumeStep(step)) = message.data {
                    // This fails only after the job has ended.
                    let _ = queue.send(step).await;
                }
            }
        };
        tokio::select! {
            result = job.run(steps) => result,
            () = receiving => Ok(()),
        }
    }
}

impl Job {
    /// Takes the queued steps, and replies to each of them except `Updates`.
    async fn run(&mut self, mut steps: mpsc::Receiver<VolumeStep>) -> Result<()> {
        // The first reply tells the leader that the job is open.
        let opened = VolumeReply {
            reports_progress: true,
            keeps_restores: true,
            names_failures: true,
            ..VolumeReply::default()
        };
        self.send_reply(opened).await;
        loop {
            // Containers must not stay paused for a leader that hangs.
            let timeout = if self.paused.is_some() { PAUSE_TIMEOUT } else { Duration::MAX };
            let received = tokio::time::timeout(timeout, steps.recv())
                .await
                .map_err(|_| anyhow!("the leader did not continue while the programs were paused"))?;
            let Some(VolumeStep { step }) = received else { return Ok(()) };
            let step =
                step.context("this version of the agent does not support the request: upgrade the node")?;
            if let Step::Updates(_) = step {
                Box::pin(self.take_step(step)).await?;
                continue;
            }
            let progress = self.progress.clone();
            let sender = self.sender.clone();
            let result = tokio::select! {
                result = Box::pin(self.take_step(step)) => result,
                () = report_progress(&progress, &sender) => return Ok(()),
            };
            if let Some(failure) = result.as_ref().err().and_then(classify_failure) {
                let notice = VolumeReply { failure: failure.into(), ..VolumeReply::default() };
                // If the leader has disconnected, nobody needs the cause.
                let _ = sender.send(stream_data(Data::VolumeReply(notice))).await;
            }
            self.send_reply(result?).await;
        }
    }

    async fn send_reply(&self, reply: VolumeReply) {
        // If the leader has disconnected, `run_volume_job` notices the end of the stream.
        let _ = self.sender.send(stream_data(Data::VolumeReply(VolumeReply { done: true, ..reply }))).await;
    }

    async fn take_step(&mut self, step: Step) -> Result<VolumeReply> {
        let mut reply = VolumeReply::default();
        points::check_step(&self.name, &step)?;
        match step {
            Step::PrepareMove(_) => reply.bytes = self.use_files(JobFiles::prepare_move).await?,
            Step::SendUpdates(round) => {
                let sender = self.sender.clone();
                let send = move |files: &mut JobFiles, is_last| files.send_updates(&sender, is_last);
                reply = self.run_round(&round, send).await?;
            }
            Step::StartCopy(bytes) => self.use_files(move |files| files.start_copy(bytes)).await?,
            Step::Updates(updates) => self.use_files(move |files| files.apply_updates(&updates)).await?,
            Step::AppendState(data) => self.use_files(move |files| files.append_state(&data)).await?,
            Step::Sync(_) => self.use_files(JobFiles::sync).await?,
            Step::AcceptMove(accept) => {
                self.use_files(move |files| files.accept_move(&accept)).await?;
                self.worker.refresh_volumes().await;
            }
            Step::AcceptUpload(_) => {
                self.use_files(JobFiles::accept_upload).await?;
                self.worker.refresh_volumes().await;
            }
            // Checks whether a directory of the client is the very same directory on this node.
            Step::CheckDirectory(wanted) => {
                let is_same = move |_: &mut JobFiles| Ok(wanted.is_here());
                ensure!(self.use_files(is_same).await?, "it does not have this directory");
            }
            Step::CheckMovedDirectory(request) => {
                let (worker, wanted) = (self.worker.clone(), request.directory.unwrap_or_default());
                let earlier = request.earlier_path;
                let has_moved = move |_: &mut JobFiles| {
                    Ok(wanted.is_here() && worker.has_moved(earlier.as_ref(), wanted.path.as_ref())?)
                };
                ensure!(
                    self.use_files(has_moved).await?,
                    "it has not had this directory at the earlier path"
                );
            }
            Step::Copy(round) => {
                reply = self.run_round(&round, JobFiles::copy_changes).await?;
                if !round.last.is_empty() {
                    self.use_files(JobFiles::finish_rounds).await?;
                }
            }
            Step::Pause(_) => {
                self.paused = Some(PausedWriters::pause(self.worker.clone(), self.mounted.clone()).await?);
            }
            Step::Resume(_) => self.resume().await?,
            Step::FlushMount(_) => self.worker.flush_csi_volume(&self.name).await?,
            Step::KeepSnapshot(name) => self.use_files(move |files| files.keep_snapshot(&name)).await?,
            Step::ListSnapshots(_) => reply.copies = self.use_files(|files| files.snapshots().list()).await?,
            Step::RemoveSnapshot(name) => {
                self.use_files(move |files| files.snapshots().remove(&name)).await?;
                self.worker.delete_removed_volumes();
            }
            Step::ResolveConflicts(choice) => {
                reply.conflicts =
                    self.use_copy(move |copy| copy.resolve_conflicts(choice.takes_project)).await?;
            }
            Step::FindConflicts(FindConflicts { subpath, listing }) => {
                let listing = listing.unwrap_or_default();
                listing.check()?;
                reply.conflicts = self.use_copy(move |copy| copy.check_delivery(&subpath, &listing)).await?;
            }
            Step::FindFiles(_) => reply.has_files = self.use_files(|files| files.has_node_files()).await?,
            Step::LoadSnapshot(name) => self.use_files(move |files| files.load_snapshot(&name)).await?,
            Step::OpenRepository(request) => reply = self.open_repository(&request).await?,
            Step::RepeatStaging(bytes) => self.use_files(move |files| files.repeat_upload(bytes)).await?,
            Step::DeleteCopy(_) => self.use_files(JobFiles::delete_copy).await?,
            Step::Upload(request) => reply = self.upload(&request).await?,
            Step::ListBackups(volume) => reply.copies = self.find_repository()?.list(&volume).await?,
            Step::FindBackup(wanted) => {
                reply.copies.extend(find_backup_file(wanted.directory, wanted.id).await?);
            }
            Step::FindRegistry(store) => {
                registry::check_store(&self.worker.components.node_config.data_dir, &store).await?;
            }
            Step::UploadRegistry(request) => {
                let data = &self.worker.components.node_config.data_dir;
                self.find_repository()?.upload_registry(data, &request).await?;
            }
            Step::RemoveBackups(request) => {
                reply.warning = self.find_repository()?.remove(&request.ids).await?;
            }
            Step::CheckRepository(_) => self.find_repository()?.check().await?,
            Step::Download(id) => self.download(&id).await?,
            Step::KeepRestore(snapshot) => self.use_files(move |files| files.keep_restore(&snapshot)).await?,
            Step::Replace(snapshot) => {
                self.worker.wait_until_users_cleaned_up(&self.mounted).await?;
                self.use_files(move |files| files.apply_restore(&snapshot)).await?;
                self.worker.refresh_volumes().await;
            }
            Step::UndoReplace(snapshot) => self.use_files(move |files| files.undo_restore(&snapshot)).await?,
            Step::Point(step) => reply = Box::pin(self.take_point_step(step)).await?,
            Step::MeasurePath(limits) => {
                reply.estimate = Some(self.use_files(move |files| files.measure_path(&limits)).await?);
            }
            Step::TaskMove(_) => bail!("the leader has requested a step of another job"),
            Step::RunCommand(request) => self.run_command(request).await?,
        }
        Ok(reply)
    }

    /// Runs a round of a copy. `copy` does the work, and its second argument tells whether the round is the
    /// last one.
    ///
    /// For the last round, the leader names the state of the volume's containers:
    ///
    /// * `Stop`: the round first waits until they have ended.
    /// * `Pause`: they were paused by an earlier step. They are resumed after the round, which fails if one
    ///   may have written.
    /// * `Run`: they keep running.
    async fn run_round(
        &mut self,
        round: &CopyRound,
        copy: impl FnOnce(&mut JobFiles, bool) -> io::Result<VolumeReply> + Send + 'static,
    ) -> Result<VolumeReply> {
        let last_round_mode = parse_copy_mode(&round.last)?;
        if last_round_mode == Some(CopyMode::Stop) {
            self.worker.wait_until_users_ended(&self.mounted).await?;
        }
        let reply = self.use_files(move |files| copy(files, last_round_mode.is_some())).await?;
        match last_round_mode {
            Some(CopyMode::Pause) => self.resume().await?,
            // For `Stop`, the leader checks that the cluster has started no task meanwhile.
            Some(CopyMode::Stop | CopyMode::Run) | None => {}
        }
        Ok(reply)
    }

    /// Resumes the paused programs. Fails if one may have written meanwhile.
    async fn resume(&mut self) -> Result<()> {
        let paused = self.paused.take().context("the programs were not paused")?;
        paused.check().await?;
        paused.resume().await;
        Ok(())
    }

    /// Runs a user's command in a task's container, before or after a copy.
    async fn run_command(&self, request: RunCommand) -> Result<()> {
        let found = self.worker.find_task(&request.task);
        let (task, name) = found.with_context(|| format!("task {} is not on this node", request.task))?;
        let command = vec!["/bin/sh".to_owned(), "-c".to_owned(), request.command];
        let hook =
            Hook { command, user: Some(request.user).filter(|user| !user.is_empty()), ..Hook::default() };
        let ran =
            hooks::run(&self.worker.runtime(), &task.to_string(), "backup", &[hook], COMMAND_TIMEOUT, || {
                Ok(())
            })
            .await;
        ran.with_context(|| format!("task {name}"))
    }

    /// Works on the conflicts in the copy of a project's path, and reports those that remain.
    async fn use_copy(
        &self,
        work: impl FnOnce(&DirectoryCopy) -> io::Result<Vec<String>> + Send + 'static,
    ) -> Result<Vec<String>> {
        let (worker, name) = (self.worker.clone(), self.name.clone());
        self.use_files(move |_| worker.change_conflicts(&name, work)).await
    }

    fn find_repository(&self) -> Result<&Restic> {
        self.restic.as_ref().context("no repository was opened")
    }

    /// Runs blocking work on another thread, whose I/O counts as the progress of the step.
    async fn use_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut JobFiles) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let files = self.files.clone().context("the job has ended")?;
        let (sender, result) = tokio::sync::oneshot::channel();

        let progress = self.progress.clone();
        // The box erases the closure's type, so that `spawn_blocking` is compiled only once for all steps.
        let work: Box<dyn FnOnce() + Send> = Box::new(move || {
            let watched = progress.watch_thread();
            let result = work(&mut files.lock());
            drop(watched);
            drop(sender.send(result));
        });
        drop(tokio::task::spawn_blocking(work));
        Ok(result.await.map_err(|_| anyhow!("the agent is stopping"))??)
    }
}

/// Tells the leader that a step advances, because the leader cancels a job that stays silent. Returns when
/// the leader has disconnected.
async fn report_progress(progress: &Progress, sender: &mpsc::Sender<StreamData>) {
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        let Some(report) = progress.take_report() else { continue };
        let reply = VolumeReply { progress: Some(report), ..VolumeReply::default() };
        if sender.send(stream_data(Data::VolumeReply(reply))).await.is_err() {
            return;
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.cancelled.cancel();
        if let Some(restic) = self.restic.take() {
            restic.abandon();
        }
        // Dropping the files deletes an unfinished copy, which blocks.
        let files = self.files.take();
        drop(tokio::task::spawn_blocking(move || drop(files)));
    }
}
