//! Moves volumes between nodes if the other agent or the controllers cannot copy in rounds: sends a volume as an archive, and
//! keeps a received copy only if it is identical. Also has the checks that both kinds of moves share.

use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};
use tonic::Streaming;
use tonic::codegen::Bytes;
use wharf_cluster::ids::TaskId;
use wharf_image::rootfs::file_copy::{
    FileHandle, NameMapping, Ownership, Root, chunk_reader, chunk_writer, fingerprint_tree, measure_tree,
    pack_exactly, unpack,
};
use wharf_proto::interact::FRAME_DATA_SIZE;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{StreamData, VolumeContent, VolumeIn, VolumeOut};

use super::named_volumes::{IncomingVolume, is_volume_name};
use crate::spec::volume_data_dir;
use crate::volumes::snapshots::Snapshots;
use crate::worker::{TaskEntry, Worker};

/// Time for containers to end that the cluster has stopped already.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Worker {
    /// Sends a volume that no task uses.
    pub(crate) async fn send_volume(
        &self,
        request: VolumeOut,
        sender: &mpsc::Sender<StreamData>,
    ) -> Result<()> {
        ensure!(is_volume_name(&request.name), "{:?} is not a valid volume name", request.name);
        self.wait_until_unused(&request.name).await?;
        let directory = volume_data_dir(&self.components.node_config.volumes_dir, &request.name);
        let (measured, snapshots) = (directory.clone(), Snapshots::of(self.volumes_dir(), &request.name));
        let size = run_blocking(move || {
            snapshots.check_movable()?;
            // A volume that was never used has no directory.
            let mut builder = std::fs::DirBuilder::new();
            builder.recursive(true).mode(0o755).create(&measured)?;
            Ok(measure_tree(open_volume(&measured)?)?)
        })
        .await?;
        // The size is sent before the data, and once more after it, together with the digest.
        let mut content = VolumeContent { files: size.files, bytes: size.bytes, digest: Bytes::new() };
        // If the controller has closed the stream, the caller ends this call.
        let _ = sender.send(stream_data(Data::Volume(content.clone()))).await;
        let (mut writer, mut chunks) = chunk_writer(FRAME_DATA_SIZE);
        let (packed, hashed) = (directory.clone(), directory);
        // The archive has the same structure as the directory of a volume on a node: the data is in `_data`.
        let packing = run_blocking(move || {
            pack_exactly(open_volume(&packed)?, Path::new("_data"), &mut writer)?;
            Ok(writer.flush()?)
        });
        let sending = async {
            while let Some(chunk) = chunks.recv().await {
                if sender.send(stream_data(Data::Bytes(chunk))).await.is_err() {
                    // Closing the channel ends the packing with an error.
                    chunks.close();
                }
            }
        };
        // The volume is sent and hashed in parallel, so that each operation finds in memory the data that the
        // other operation has read.
        let hashing = run_blocking(move || Ok(fingerprint_tree(open_volume(&hashed)?)?));
        let (packed, (), digest) = tokio::join!(packing, sending, hashing);
        packed?;
        content.digest = Bytes::copy_from_slice(&digest?);
        // As above, the caller notices a closed stream.
        let _ = sender.send(stream_data(Data::Volume(content))).await;
        Ok(())
    }

    /// Receives a volume, and keeps it if it is identical to the one that was sent.
    pub(crate) async fn receive_volume(
        self: &Arc<Self>,
        request: VolumeIn,
        stream: &mut Streaming<StreamData>,
    ) -> Result<VolumeContent> {
        let (worker, volumes) = (self.clone(), self.components.node_config.volumes_dir.clone());
        let (sender, reader) = chunk_reader();
        let (expected_sender, expected) = oneshot::channel::<VolumeContent>();
        // This closure completes the volume or removes it, even if the future is dropped. `request.number` identifies the
        // move.
        let mut receiving = std::pin::pin!(run_blocking(move || {
            let incoming = IncomingVolume::create(&volumes, &request.name)
                .context("cannot create a directory for the volume")?;
            let root = Root::open_directory(incoming.directory())?;
            // With an empty prefix, the names in the archive stay unchanged.
            unpack(reader, &root, b"", &NameMapping::AddPrefix(Vec::new()), Ownership::Exact)?;
            let expected = expected.blocking_recv().map_err(|_| anyhow!("the sender has disconnected"))?;
            let digest = fingerprint_tree(open_volume(&incoming.directory().join("_data"))?)?;
            if *expected.digest != digest {
                bail!(
                    "the copy differs from the volume in owners, times, links, attributes or data: check that the \
                            file system of this node supports them all"
                );
            }
            worker.keep_moved_volume(incoming, request.number)?;
            Ok(expected)
        }));
        let forwarding = async {
            let mut expected_sender = Some(expected_sender);
            loop {
                match stream.message().await {
                    Ok(Some(StreamData { data: Some(Data::Bytes(bytes)) })) => {
                        // Sending fails if unpacking has ended. The result of the unpacking contains the reason.
                        let _ = sender.send(Some(bytes)).await;
                    }
                    // Only the last message has a digest. The message with the size before the data is not needed.
                    Ok(Some(StreamData { data: Some(Data::Volume(content)) }))
                        if !content.digest.is_empty() =>
                    {
                        // `None` marks the end of the archive.
                        let _ = sender.send(None).await;
                        if let Some(expected_sender) = expected_sender.take() {
                            let _ = expected_sender.send(content);
                        }
                    }
                    Ok(Some(_)) => {}
                    Ok(None) | Err(_) => return "the controller has disconnected",
                }
            }
        };
        let content = tokio::select! {
            content = &mut receiving => content?,
            reason = forwarding => bail!(reason),
        };
        self.refresh_volumes().await;
        Ok(content)
    }

    /// Stores the complete copy of the move with this number under the name of its volume. Blocks.
    pub(super) fn keep_moved_volume(&self, incoming: IncomingVolume, number: u64) -> std::io::Result<()> {
        let failed = |error| std::io::Error::other(format!("cannot store the copy: {error}"));
        incoming.set_move_number(number).and_then(|()| incoming.sync()).map_err(failed)?;
        // The controllers may have cancelled the move meanwhile, after this node reported that it has no data from
        // this move.
        let cancelled = self.cancelled_moves.lock();
        if cancelled.contains(&number) {
            return Err(std::io::Error::other("the move was cancelled"));
        }
        incoming.finish().map_err(failed)
    }

    /// Waits until no container on this node uses a volume. The cluster may have released the volume while its task is
    /// still stopping.
    pub(super) async fn wait_until_unused(&self, name: &str) -> Result<()> {
        wait_for_no_task(name, || self.find_task_using(name)).await
    }

    /// Waits until no container on this node uses a volume, and the ended ones are cleaned up.
    pub(super) async fn wait_until_released(&self, name: &str) -> Result<()> {
        let find_user = || self.volume_users.find_user(name).map(|task| task.to_string());
        wait_for_no_task(name, || self.find_task_using(name).or_else(find_user)).await
    }

    /// Finds a task that has not ended and may use a volume. The volumes of a task that is no longer assigned are
    /// unknown, so such a task may use any volume.
    fn find_task_using(&self, name: &str) -> Option<String> {
        let tasks = self.tasks.lock();
        let mut users = tasks.iter().filter(|(_, entry)| match &entry.assignment.borrow().0 {
            Some(task) => {
                task.container.as_ref().is_ok_and(|spec| spec.volume_names().any(|used| used == name))
            }
            None => true,
        });
        let ended = |status: crate::tasks::task::Status| status.state.is_final();
        // A writer is a process of the task that may still write to volumes.
        let is_alive = |(id, entry): &(&TaskId, &TaskEntry)| {
            entry.writer.is_some() || !self.components.reports.get(**id).is_some_and(ended)
        };
        users.find(is_alive).map(|(id, _)| id.to_string())
    }
}

async fn wait_for_no_task(volume: &str, find_task: impl Fn() -> Option<String>) -> Result<()> {
    let deadline = Instant::now() + UNUSED_TIMEOUT;
    loop {
        let Some(task) = find_task() else { return Ok(()) };
        ensure!(Instant::now() <= deadline, "task {task} still uses volume {volume}");
        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn stream_data(data: Data) -> StreamData {
    StreamData { data: Some(data) }
}

fn open_volume(directory: &Path) -> Result<FileHandle> {
    let follow_link = false;
    FileHandle::open_local(directory, follow_link).with_context(|| format!("{}", directory.display()))
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}
