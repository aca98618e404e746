//! Takes the steps that the leader requests for the live migration of a task. The leader opens one stream to
//! the old node and one to the new node, and each node runs a `Job`. `volumes.proto` describes the steps:
//!
//! | step | node | effect |
//! |---|---|---|
//! | `SaveRequirements` | old | describes the node and the image |
//! | `Prepare` | new | checks that description, and pulls the image |
//! | `SaveFirst` | old | saves a first checkpoint; the container then continues |
//! | `Freeze`, `SaveLast` | old | pauses the container, and saves what has changed since |
//! | `Restore` | new | restores the container, without letting it run |
//! | `CheckFrozen` | old | confirms that the container has not run meanwhile |
//!
//! In between, the leader selects *parts* (directories, such as a checkpoint or the log), and copies each
//! with the same steps as a volume: the old node sends the changes in rounds, and the new node applies them.
//!
//! A step is not cancelled when the stream ends, because the container must be left in a known state. To
//! *hold* a container is to pause it for CRIU (`departure.rs`).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tonic::Streaming;
use wharf_files::run_blocking;
use wharf_model::ids::TaskId;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::task_move_step::Step as MoveStep;
use wharf_proto::v1::volume_step::Step;
use wharf_proto::v1::{OpenTaskMove, StreamData, TaskPart, VolumeReply};

use super::page_stream::FirstPages;
use super::parts::{FULL_CHECKPOINT, Parts, create_private_dir, sync_file_system};
use super::warm_memory::WarmMemory;
use super::{CLEANUP_TIMEOUT, MoveClaim, pages};
use crate::error::format_error;
use crate::volumes::room::make_room_in;
use crate::worker::requests::{ArrivalStep, ContainerRequest};
use crate::worker::storage::remove_dir;
use crate::worker::{Worker, stream_data};

const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);

/// State of one node in the move of a task.
struct Job {
    worker: Arc<Worker>,
    task: TaskId,
    /// True on the new node.
    is_arriving: bool,
    /// Replies to the leader.
    sender: mpsc::Sender<StreamData>,
    parts: Arc<Mutex<Parts>>,
    /// On the old node: the memory of the first checkpoint.
    first: Option<Arc<FirstPages>>,
    /// On the new node: memory that was touched in advance ("warmed"). It is freed just before the restore,
    /// which then gets pages without delay.
    warm_memory: Option<WarmMemory>,
    /// Set once the container is restored here, so that the leader may commit the move.
    is_restored: bool,
}

impl Worker {
    /// Takes the steps that arrive in `stream`, until the stream ends or a step fails.
    pub(crate) async fn run_move_job(
        self: &Arc<Self>,
        request: OpenTaskMove,
        sender: &mpsc::Sender<StreamData>,
        stream: &mut Streaming<StreamData>,
    ) -> Result<()> {
        let task: TaskId = request.task.parse()?;
        let claim = self.claim_for_move(task).await?;
        self.check_can_move(task, request.arriving).await?;
        let worker = self.clone();
        let sender = sender.clone();
        let parts = Arc::default();
        let mut job = Job {
            worker,
            task,
            is_arriving: request.arriving,
            sender,
            parts,
            first: None,
            warm_memory: None,
            is_restored: false,
        };
        let result = job.run(stream).await;
        // `end` may wait for the outcome of the move, and the leader decides that only after it has this
        // result. So `end` runs in the background.
        tokio::spawn(job.end(claim));
        result
    }

    /// Checks that this node can take part in the move. The new node also waits until it has removed what an
    /// earlier move of the task has left.
    async fn check_can_move(&self, task: TaskId, is_arriving: bool) -> Result<()> {
        let runtime = if is_arriving {
            // The task is not assigned here yet, so its runtime is unknown. `prepare_arrival` checks the
            // actual one.
            Some(wharf_runtime::runtimes::EMBEDDED.to_owned())
        } else {
            self.prepared(task).context("the container does not run")?.runtime
        };
        self.checkpoints()?.check_support(runtime.as_deref(), /* other_node */ None).await?;
        self.moving_network()?;
        if !is_arriving && let Some(name) = self.list_checkpoints(task).first() {
            bail!(
                "checkpoints do not move, and the container has one ({name}); remove it: docker checkpoint rm"
            );
        }
        let deadline = Instant::now() + CLEANUP_TIMEOUT;
        while is_arriving && self.tasks.lock().contains_key(&task) {
            if Instant::now() > deadline {
                bail!("it still removes what an earlier move of the task has left; try again later");
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl Job {
    /// Takes the steps of the stream, and replies to each of them except `Updates`.
    async fn run(&mut self, stream: &mut Streaming<StreamData>) -> Result<()> {
        // The first reply tells the leader that the job is open.
        self.send_reply(VolumeReply::default()).await;
        loop {
            let Ok(Some(message)) = stream.message().await else { return Ok(()) };
            let Some(Data::VolumeStep(step)) = message.data else { continue };
            let needs_reply = !matches!(step.step, Some(Step::Updates(_)));
            let reply = Box::pin(self.take_step(step.step)).await?;
            if needs_reply {
                self.send_reply(reply).await;
            }
        }
    }

    async fn send_reply(&self, reply: VolumeReply) {
        // If the leader has disconnected, `run` notices the end of the stream.
        let _ = self.sender.send(stream_data(Data::VolumeReply(VolumeReply { done: true, ..reply }))).await;
    }

    async fn take_step(&mut self, step: Option<Step>) -> Result<VolumeReply> {
        let mut reply = VolumeReply::default();
        match step {
            Some(Step::SendUpdates(round)) => {
                let sender = self.sender.clone();
                let is_last = !round.last.is_empty();
                reply = self.use_parts(move |parts| parts.send_updates(&sender, is_last)).await?;
            }
            Some(Step::StartCopy(bytes)) => {
                let volumes = self.worker.volumes_dir().to_owned();
                self.use_parts(move |parts| parts.start_copy(&volumes, bytes)).await?;
            }
            Some(Step::Updates(updates)) => {
                self.use_parts(move |parts| parts.apply_updates(&updates)).await?;
            }
            Some(Step::Sync(_)) => self.sync_part().await?,
            Some(Step::AcceptMove(accept)) => {
                self.use_parts(move |parts| parts.finish_copy(&accept.digest)).await?;
            }
            Some(Step::TaskMove(step)) => {
                reply.bytes = self.take_move_step(step.step.ok_or_else(unknown_step)?).await?;
            }
            _ => return Err(unknown_step()),
        }
        Ok(reply)
    }

    /// Takes a step that only moves of tasks have. Returns the size of the part for `Select` on the old node,
    /// and 0 otherwise.
    async fn take_move_step(&mut self, step: MoveStep) -> Result<u64> {
        let worker = self.worker.clone();
        let task = self.task;
        let start = Instant::now();
        let name = format!("{step:?}");
        match step {
            MoveStep::Select(part) => {
                let part = TaskPart::try_from(part).map_err(|_| unknown_step())?;
                self.parts.lock().select(part, self.find_part(part));
                if !self.is_arriving {
                    return self.use_parts(Parts::start_scanner).await;
                }
            }
            MoveStep::SaveRequirements(_) => {
                worker.save_requirements(task, &self.find_part(TaskPart::Requirements)).await?;
            }
            MoveStep::Prepare(_) => {
                self.wait_for_move(/* number */ None).await?;
                self.arrive(ArrivalStep::Prepare(self.find_part(TaskPart::Requirements))).await?;
            }
            MoveStep::SaveFirst(_) => self.save_first().await?,
            MoveStep::Freeze(number) => {
                // The hold ends when the assignment lacks this move. So the move must have arrived in the
                // assignment before the hold begins.
                self.wait_for_move(Some(number)).await?;
                worker.hold(task, Some(number)).await?;
            }
            MoveStep::SaveLast(_) => self.save_last().await?,
            MoveStep::CheckFrozen(_) => worker.check_still_held(task).await?,
            MoveStep::Restore(_) => {
                // Free the warm memory, so that CRIU gets these pages.
                let memory = self.warm_memory.take();
                tokio::task::spawn_blocking(move || drop(memory));
                self.arrive(ArrivalStep::Restore(self.find_part(TaskPart::LastCheckpoint))).await?;
                // The old node deletes its files as soon as the move is complete, so they must be durable
                // here.
                self.sync().await?;
                self.is_restored = true;
            }
        }
        tracing::debug!(%task, step = name, duration = ?start.elapsed(), "took a step of a move");
        Ok(0)
    }

    /// Writes the selected part to the disk. For the first checkpoint, this is the last step before the
    /// pause, so the memory for the restore is warmed at the same time.
    async fn sync_part(&mut self) -> Result<()> {
        let size = self.parts.lock().first_checkpoint_size.take();
        let warming = run_blocking(move || size.map(WarmMemory::allocate).transpose());
        let (synced, warmed) = tokio::join!(self.use_parts(|parts| parts.sync()), warming);
        // A failure is ignored: without this memory, the restore only takes longer.
        if let Ok(Some(memory)) = warmed {
            self.warm_memory = Some(memory);
        }
        synced
    }

    /// Saves the first checkpoint, lets the container continue, and indexes the saved pages for `save_last`.
    async fn save_first(&mut self) -> Result<()> {
        let worker = self.worker.clone();
        let task = self.task;
        let directory = self.find_part(TaskPart::FirstCheckpoint);
        // The checkpoint's files will need this much page cache, so that much memory is warmed. If that
        // fails, the pause only takes longer.
        let size = worker.components.runtime.stats(&task.to_string()).await?.memory;
        // Room for both checkpoints is made before the pauses. Each save checks what it needs itself.
        let (volumes, target) = (worker.volumes_dir().to_owned(), directory.clone());
        let _ = run_blocking(move || make_room_in(&volumes, &target, size.saturating_mul(2))).await;
        let _ = run_blocking(move || WarmMemory::allocate(size).map(drop)).await;
        // This hold has no move number, because the container continues whatever the outcome of the move.
        worker.hold(task, /* number */ None).await?;
        worker.save_for_move(task, &directory).await?;
        worker.end_hold(task).await;
        self.first = Some(run_blocking(move || FirstPages::read(&directory)).await?);
        Ok(())
    }

    /// Saves the last checkpoint of the held container, with its changed files. CRIU writes a full
    /// checkpoint, from which the pages that the first checkpoint has are then omitted.
    async fn save_last(&mut self) -> Result<()> {
        let first_pages = self.first.clone().ok_or_else(unknown_step)?;
        let last_dir = self.find_part(TaskPart::LastCheckpoint);
        let full_dir = last_dir.with_file_name(FULL_CHECKPOINT);
        create_private_dir(&last_dir)?;
        create_private_dir(&full_dir)?;
        let pipes = first_pages.listen(&full_dir)?;
        let (memory_saved, files_saved) = tokio::join!(
            self.worker.save_for_move(self.task, &full_dir),
            self.worker.save_files(self.task, last_dir.clone())
        );
        // An error of a pipe is returned first, because it is the cause if CRIU has failed, too.
        let streamed = run_blocking(move || pipes.finish()).await?;
        memory_saved?;
        files_saved?;
        Ok(run_blocking(move || pages::omit_unchanged(&full_dir, streamed, &first_pages, &last_dir)).await?)
    }

    /// Waits until the task's assignment has a move, with this number if one is given.
    async fn wait_for_move(&self, number: Option<u64>) -> Result<()> {
        let find_move = || {
            let found = self.worker.assignment(self.task)?.moving.as_ref()?.number;
            number.is_none_or(|number| number == found).then_some(())
        };
        timeout(CLEANUP_TIMEOUT, self.worker.wait_until(find_move))
            .await
            .map_err(|_| anyhow!("the move has ended"))
    }

    /// Lets the task's runner take a step on the new node (`arrival.rs`).
    async fn arrive(&self, step: ArrivalStep) -> Result<()> {
        let asked = self.worker.ask_runner(self.task, |result| ContainerRequest::Arrive(step, result)).await;
        asked.map_err(|_| anyhow!("the move has ended"))?
    }

    /// Writes the file systems with the task's anonymous volumes and checkpoints to the disk.
    async fn sync(&self) -> Result<()> {
        let directories = [self.find_part(TaskPart::OwnVolumes), self.worker.moves_dir()];
        Ok(run_blocking(move || directories.iter().try_for_each(|directory| sync_file_system(directory)))
            .await?)
    }

    fn find_part(&self, part: TaskPart) -> PathBuf {
        self.worker.find_part(self.task, part)
    }

    /// Runs blocking work on the parts.
    async fn use_parts<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Parts) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let parts = self.parts.clone();
        Ok(run_blocking(move || work(&mut parts.lock())).await?)
    }

    /// Cleans up after the job, whether it has succeeded or not.
    async fn end(self, claim: MoveClaim) {
        // The move has failed, so its copies are deleted. The task's runner deletes them too, but may have
        // done so before the last step wrote to them.
        if self.is_arriving && !self.is_restored {
            let directories = [TaskPart::OwnVolumes, TaskPart::Log].map(|part| self.find_part(part));
            let remove = move || directories.iter().try_for_each(|directory| remove_dir(directory));
            if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await {
                tracing::warn!(task = %self.task, reason = format_error(&error), "cannot delete the files of a failed move");
            }
        }
        // The leader sees the end of the stream only when this sender is gone.
        drop(self);
        claim.end().await;
    }
}

fn unknown_step() -> anyhow::Error {
    anyhow!("this version of the agent does not support the request: upgrade the node")
}
