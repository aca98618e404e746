//! Downloads and unpacks all layers of an image in parallel. Unpacking starts while a layer is still being
//! downloaded.
//!
//! Each layer publishes its `LayerStage` to the layer above it, which waits for it at two points:
//!
//! * It takes one of the limited unpack permits only after the layer below is `Started`. Otherwise, upper
//!   layers could hold all permits while they wait for lower ones: a deadlock.
//! * It is committed, or reads files of lower layers, only after the layer below is `Done`.
//!
//! A *diff ID* is the digest of a layer's uncompressed archive. A *chain ID* identifies a layer together with
//! all layers below it. Unpacked layers are stored under their chain IDs, in a store that is called
//! `snapshots`. Clients have no such store, and only download the blobs.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::try_join_all;
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, oneshot, watch};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::distribution::progress::{LayerPhase, Listeners};
use crate::distribution::pull::download::{Download, LayerSharing};
use crate::distribution::pull::{Pull, PullError, PullResult};
use crate::formats::digest::Digest;
use crate::formats::manifest::Descriptor;
use crate::images::{Images, SharedStores};
#[cfg(target_os = "linux")]
use crate::rootfs::unpack::{LowerLayers, UnpackError, unpack_over};
use crate::storage::content::PartialBlobReader;
use crate::storage::pins::PinGuard;
use crate::storage::snapshot::{SnapshotError, Snapshots};

/// Progress of a layer, as seen by the layer above it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LayerStage {
    Waiting,
    /// The layer holds its lock and its permit, so layers above it may take theirs without a deadlock.
    Started,
    Done,
}

impl Pull {
    /// Downloads and unpacks all layers. The three lists have one item for each layer, lowest first.
    pub(super) async fn fetch_layers(
        &self,
        sharing: Option<&LayerSharing>,
        layers: &[Descriptor],
        diff_ids: &[Digest],
        chain_ids: &[Digest],
        pinned: &Arc<PinGuard>,
    ) -> PullResult<()> {
        let threads = TaskTracker::new();
        let mut stage_below = None;
        let mut fetches = Vec::with_capacity(layers.len());
        for (i, layer) in layers.iter().enumerate() {
            let (stage, stage_receiver) = watch::channel(LayerStage::Waiting);
            let job = UnpackJob {
                images: self.images.clone(),
                layer: layer.clone(),
                diff_id: diff_ids[i],
                chain_ids: chain_ids[..=i].to_vec(),
                below: stage_below.take(),
                _pinned: pinned.clone(),
                listeners: self.listeners.clone(),
                threads: threads.clone(),
            };
            // The next layer in this loop waits for this layer.
            stage_below = Some(stage_receiver);
            let is_unpacked = self.images.has_layer(&chain_ids[i]);
            fetches.push(self.fetch_layer(job, sharing, stage, is_unpacked));
        }
        let outcome = try_join_all(fetches).await;
        // Wait for running threads, so that a failed pull has removed all its files on return.
        threads.close();
        threads.wait().await;
        outcome.map(drop)
    }

    /// Downloads and unpacks one layer, unless it is unpacked already. Reports its progress to the layer
    /// above through `stage`.
    async fn fetch_layer(
        &self,
        job: UnpackJob,
        sharing: Option<&LayerSharing>,
        stage: watch::Sender<LayerStage>,
        is_unpacked: bool,
    ) -> PullResult<()> {
        let Descriptor { digest, size, .. } = job.layer;
        if is_unpacked {
            self.listeners.layer(digest, LayerPhase::AlreadyPresent, size, size);
        } else {
            self.download_and_unpack(&job, sharing, &stage).await?;
        }
        stage.send_replace(LayerStage::Done);
        self.listeners.layer(digest, LayerPhase::Done, size, size);
        Ok(())
    }

    /// Downloads the blob of a layer in a Tokio task. If this machine unpacks layers, the blob is unpacked
    /// while it arrives, or from the content store if it is there already.
    async fn download_and_unpack(
        &self,
        job: &UnpackJob,
        sharing: Option<&LayerSharing>,
        stage: &watch::Sender<LayerStage>,
    ) -> PullResult<()> {
        let digest = job.layer.digest;
        let unpacks_layers = self.inner().snapshots.is_some();
        let download = Download {
            images: self.images.clone(),
            name: self.source.clone(),
            layer: job.layer.clone(),
            credentials: self.credentials.clone(),
            listeners: self.listeners.clone(),
            sharing: sharing.cloned(),
        };
        // Receives a reader of the running download, or `None` if the blob exists already.
        let (start_sender, started) = oneshot::channel();
        let download_task =
            AbortOnDropHandle::new(tokio::spawn(async move { download.run(start_sender).await }));
        let download_end = async { download_task.await.unwrap_or(Err(PullError::Stopped)) };
        match started.await {
            Ok(Some(partial_blob)) if unpacks_layers => {
                let permit = job.acquire_permit(stage).await?;
                let unpacking = job.run(permit.clone(), LayerSource::Downloading(partial_blob));
                let (unpack_result, download_result) = futures::join!(unpacking, download_end);
                // A failed download also makes the unpacking fail, so its error is reported first.
                download_result?;
                if let Err(error) = unpack_result {
                    // Unpacking also fails if the download was restarted meanwhile, so it is repeated with
                    // the complete blob. If the error has another cause, the second attempt reports it again.
                    tracing::debug!(layer = %digest, %error, "unpacking the complete layer again");
                    job.run(permit, LayerSource::Stored).await?;
                }
            }
            // The blob was complete already, the download has failed before its start, or this machine does
            // not unpack layers.
            _ => {
                download_end.await?;
                if unpacks_layers {
                    job.run(job.acquire_permit(stage).await?, LayerSource::Stored).await?;
                }
            }
        }
        Ok(())
    }
}

/// Source of a layer's compressed data.
enum LayerSource {
    /// Complete blob in the content store.
    Stored,
    /// Blob that is still being downloaded.
    Downloading(PartialBlobReader),
}

/// Layer to unpack.
#[derive(Clone)]
struct UnpackJob {
    images: Images,
    layer: Descriptor,
    diff_id: Digest,
    /// Chain IDs of the layers up to this layer.
    chain_ids: Vec<Digest>,
    /// Progress of the layer below. None for the lowest layer, or if all layers below are committed.
    below: Option<watch::Receiver<LayerStage>>,
    /// Protects the content from garbage collection.
    _pinned: Arc<PinGuard>,
    listeners: Listeners,
    /// Threads that unpack layers of this pull. The pull waits for them before it returns.
    threads: TaskTracker,
}

/// Right to unpack a layer. It consists of the lock on the layer's chain ID, so that concurrent pulls unpack
/// the layer only once, and one of the permits that limit the number of parallel unpacks.
type UnpackPermit = Arc<(OwnedMutexGuard<()>, OwnedSemaphorePermit)>;

impl UnpackJob {
    /// Waits for the layer's lock and for an unpack permit, and then publishes the stage `Started`. Both are
    /// held until the layer is committed. If the layer gave them up earlier, the layers above it could take
    /// all permits and then wait for it forever.
    async fn acquire_permit(&self, stage: &watch::Sender<LayerStage>) -> PullResult<UnpackPermit> {
        let Some(chain_id) = self.chain_ids.last() else { return Err(PullError::Stopped) };
        let inner = &self.images.inner;
        let lock = inner.layer_locks.lock(*chain_id).await;
        if let Some(mut below) = self.below.clone() {
            // A layer must not take a permit before the layers below it, because it would wait for them while
            // it holds the permit.
            below.wait_for(|s| *s >= LayerStage::Started).await.map_err(|_| PullError::Stopped)?;
        }
        let permit = inner.unpack_permits.clone().acquire_owned().await.map_err(|_| PullError::Stopped)?;
        stage.send_replace(LayerStage::Started);
        Ok(Arc::new((lock, permit)))
    }

    /// Unpacks the layer on a separate thread, unless it is already unpacked.
    async fn run(&self, permit: UnpackPermit, source: LayerSource) -> PullResult<()> {
        let Some((chain_id, lower_chain_ids)) = self.chain_ids.split_last() else { return Ok(()) };
        let job = self.clone();
        let chain_id = *chain_id;
        let lower_chain_ids = lower_chain_ids.to_vec();
        let runtime = Handle::current();
        // The thread owns the lock, the permit and the pins, because it continues even if its caller is
        // cancelled.
        let thread = self.threads.spawn_blocking(move || {
            let done = match &job.images.inner.snapshots {
                #[cfg(target_os = "linux")]
                Some(snapshots) if !snapshots.has_layer(&chain_id) => {
                    job.unpack(snapshots, source, &chain_id, &lower_chain_ids, &runtime)
                }
                _ => Ok(()),
            };
            drop((permit, job));
            done
        });
        thread.await.unwrap_or(Err(PullError::Stopped))
    }

    /// Unpacks the layer into a temporary directory, and verifies its diff ID. When the layers with the
    /// `lower_chain_ids` are committed, it commits the directory as `chain_id`. Blocks.
    #[cfg(target_os = "linux")]
    fn unpack(
        &self,
        snapshots: &Snapshots,
        source: LayerSource,
        chain_id: &Digest,
        lower_chain_ids: &[Digest],
        runtime: &Handle,
    ) -> PullResult<()> {
        let inner: &SharedStores = &self.images.inner;
        let failed = |cause| PullError::Unpack { layer: self.layer.digest, cause: Box::new(cause) };
        let wait_for_layers_below = || {
            if let Some(mut stage) = self.below.clone() {
                let done =
                    runtime.block_on(async { stage.wait_for(|s| *s == LayerStage::Done).await.is_ok() });
                if !done {
                    return Err(UnpackError::Stopped);
                }
            }
            Ok(())
        };
        // `unpack_over` calls this when an entry of the archive first needs the files of the layers below.
        // Until then, this layer is unpacked in parallel with them.
        let find_directories = || -> Result<Vec<PathBuf>, UnpackError> {
            wait_for_layers_below()?;
            snapshots.layer_paths(lower_chain_ids).map_err(|e| match e {
                SnapshotError::Fs(e) => UnpackError::Fs(e),
                e => UnpackError::BadArchive(e.to_string()),
            })
        };
        let layers =
            LowerLayers { exist: !lower_chain_ids.is_empty(), wait_for_directories: &find_directories };
        let staged = snapshots.stage_layer()?;
        let unpacked = match source {
            LayerSource::Stored => {
                let file = inner.content.open_blob(&self.layer.digest)?;
                let listeners = &self.listeners;
                let reader = ProgressReader { file, done: 0, layer: &self.layer, listeners };
                unpack_over(reader, staged.path(), &layers, inner.unpack_limits).map_err(failed)?
            }
            LayerSource::Downloading(mut partial_blob) => {
                let unpacked = unpack_over(&mut partial_blob, staged.path(), &layers, inner.unpack_limits);
                let unpacked = unpacked.map_err(failed)?;
                // The bytes were read before their digest was verified. So the result only counts if the
                // download is committed afterwards.
                if !partial_blob.wait_for_commit() {
                    return Err(PullError::Stopped);
                }
                unpacked
            }
        };
        // `Digest::expect` compares two digests. It returns an error, and does not panic.
        let comparison = self.diff_id.expect(unpacked.diff_id);
        comparison.map_err(|cause| PullError::DiffId { layer: self.layer.digest, cause })?;
        wait_for_layers_below().map_err(failed)?;
        staged.commit(chain_id)?;
        Ok(())
    }
}

impl Images {
    /// Unpacks a layer whose blob is in the content store over the layers below it, unless it is already
    /// unpacked. `chain_ids` holds the chain IDs of the layers up to this layer. Does nothing on a client,
    /// which never unpacks layers.
    pub(crate) async fn unpack(
        &self,
        layer: &Descriptor,
        diff_id: Digest,
        chain_ids: &[Digest],
        pinned: Arc<PinGuard>,
        listeners: &Listeners,
    ) -> PullResult<()> {
        if self.inner.snapshots.is_none() {
            return Ok(());
        }
        let job = UnpackJob {
            images: self.clone(),
            layer: layer.clone(),
            diff_id,
            chain_ids: chain_ids.to_vec(),
            below: None,
            _pinned: pinned,
            listeners: listeners.clone(),
            threads: TaskTracker::new(),
        };
        // Only this layer is unpacked, so no other layer waits for its progress.
        let permit = job.acquire_permit(&watch::channel(LayerStage::Waiting).0).await?;
        job.run(permit, LayerSource::Stored).await
    }
}

/// Reader of a blob that reports its progress.
struct ProgressReader<'a> {
    file: File,
    done: u64,
    layer: &'a Descriptor,
    listeners: &'a Listeners,
}

impl Read for ProgressReader<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.file.read(buf)?;
        self.done += n as u64;
        self.listeners.layer(self.layer.digest, LayerPhase::Unpacking, self.done, self.layer.size);
        Ok(n)
    }
}
