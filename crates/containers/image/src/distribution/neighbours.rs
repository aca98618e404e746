//! This crate's part of the peer-to-peer distribution of images. A *neighbour* is another node that has a
//! blob. The agent finds neighbours and does the networking (agent/src/images/neighbours).
//!
//! * Downloading: a pull requests blobs through the agent's implementation of [`Neighbours`]. It trusts no
//!   neighbour, and verifies each digest.
//! * Serving: the agent calls [`Images::read_offered`] for each request. This serves the blobs of *offered*
//!   images (those that other nodes may download), and layers that a running pull is still downloading.
//!
//! The *target* of an image is the digest that its name resolves to: an index, or a manifest.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::distribution::pull::PullError;
use crate::formats::digest::Digest;
use crate::formats::reference::ImageName;
use crate::images::{Images, ImagesError};
use crate::registry::RegistryError;
use crate::storage::content::PartialBlobReader;
use crate::storage::store::ImageRecord;

/// Largest number of bytes in one item of [`Images::read_offered`].
pub const MAX_CHUNK_SIZE: usize = 128 * 1024;
/// Time after which [`Images::read_offered`] sends an empty item if it is still waiting for bytes of a
/// running download.
const WAITING_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes of a blob. An empty item means that the sender is waiting for more.
pub type BlobChunks = BoxStream<'static, io::Result<Bytes>>;

/// Finds the neighbours for one pull.
pub trait Neighbours: Send + Sync {
    /// Returns the digest that the cluster has recorded for the image's tag, if any. Called only if the
    /// registry does not answer.
    fn find_pinned_digest(&self) -> BoxFuture<'_, Option<Digest>>;

    /// Chooses the next neighbour to try, and returns it with the stream of the blob's bytes. Returns `None`
    /// if no neighbour is left.
    ///
    /// The pull has no limits of its own. So the stream must fail if it is too slow, and this method must
    /// return `None` once `request.failed` has grown too long.
    fn open<'a>(&'a self, request: &'a NeighbourRequest) -> BoxFuture<'a, Option<(Neighbour, BlobChunks)>>;

    /// Reports a digest mismatch to the neighbour that has last sent this blob.
    fn report_damage(&self, digest: Digest) -> BoxFuture<'_, ()>;

    /// Announces that a layer for which [`Neighbours::open`] was called is now stored completely.
    fn report_layer(&self, digest: &Digest);

    /// Announces that the whole image is now stored.
    fn report_image(&self, image: &ImageRecord);
}

/// Machine from which a blob comes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Neighbour {
    /// Id of the node.
    pub id: String,
    /// Name for logs.
    pub name: String,
    /// True if the leader relays the bytes, instead of a direct connection between the nodes.
    pub is_relayed: bool,
}

/// Error messages of the neighbours that have not delivered a blob, by their names.
#[derive(Debug, Default)]
pub(crate) struct NeighbourFailures(BTreeMap<String, String>);

impl NeighbourFailures {
    /// Adds a failure. Only a neighbour's first failure is kept, because it shows the cause: after a digest
    /// mismatch, the neighbour deletes its damaged blob, and later only reports it as missing.
    pub(crate) fn add(&mut self, neighbour: &Neighbour, error: String) {
        self.0.entry(neighbour.name.clone()).or_insert(error);
    }

    /// Combines these failures with the error of the registry, for a blob that no source has delivered.
    pub(crate) fn into_error(self, registry: RegistryError) -> PullError {
        if self.0.is_empty() {
            return registry.into();
        }
        let describe = |(name, error): (String, String)| {
            format!("neighbour {name} has not delivered it either: {error}")
        };
        PullError::Undelivered {
            registry: Box::new(registry),
            failures: self.0.into_iter().map(describe).collect(),
        }
    }
}

/// Blob that a pull needs.
#[derive(Debug, Clone)]
pub struct NeighbourRequest {
    /// Digest that the image's name resolves to.
    pub target: Digest,
    /// Manifest that names the blob, or the blob itself if it is a manifest or an index.
    pub manifest: Digest,
    /// Digest of the blob.
    pub digest: Digest,
    /// Number of bytes that this machine has already.
    pub offset: u64,
    /// True for a layer. Other nodes can read a layer from this machine while it is still arriving.
    pub is_layer: bool,
    /// True if the registry has not answered, so that only neighbours are left.
    pub lacks_registry: bool,
    /// Neighbours that have not delivered the blob.
    pub failed: Vec<Neighbour>,
}

/// Running pull that uses neighbours. Until this value is dropped, other nodes can read the layers that the
/// pull is still downloading.
pub(crate) struct SharingPull {
    pub neighbours: Arc<dyn Neighbours>,
    name: ImageName,
    /// Reader of the latest download attempt of each layer. The key is the image's target and the layer's
    /// digest.
    layers: Mutex<HashMap<(Digest, Digest), PartialBlobReader>>,
}

impl SharingPull {
    pub(crate) fn add_layer(&self, target: Digest, digest: Digest, download: PartialBlobReader) {
        self.layers.lock().insert((target, digest), download);
    }
}

/// All running pulls that use neighbours. The references are weak, so a pull disappears when it ends.
#[derive(Default)]
pub(crate) struct SharingPulls(Mutex<Vec<Weak<SharingPull>>>);

impl SharingPulls {
    pub(crate) fn add(&self, name: ImageName, neighbours: Arc<dyn Neighbours>) -> Arc<SharingPull> {
        let pull = Arc::new(SharingPull { neighbours, name, layers: Mutex::default() });
        let mut pulls = self.0.lock();
        pulls.retain(|other| other.strong_count() > 0);
        pulls.push(Arc::downgrade(&pull));
        pull
    }

    /// Returns a reader of a layer that a running pull from the repository of `name` downloads. The newest
    /// pull is preferred.
    fn find_layer(&self, name: &ImageName, target: Digest, digest: Digest) -> Option<PartialBlobReader> {
        let pulls: Vec<Arc<SharingPull>> = self.0.lock().iter().rev().filter_map(Weak::upgrade).collect();
        let mut related = pulls.iter().filter(|pull| pull.name.is_same_repository(name));
        related.find_map(|pull| pull.layers.lock().get(&(target, digest)).cloned())
    }
}

/// Blob that is being sent to a neighbour. It stays readable if garbage collection deletes its file.
enum OfferedBlob {
    Stored(File),
    Partial(PartialBlobReader),
}

impl OfferedBlob {
    /// Returns the next bytes, or `None` at the end. Blocks.
    fn read_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let mut chunk = vec![0; MAX_CHUNK_SIZE];
        let length = match self {
            OfferedBlob::Stored(file) => file.read(&mut chunk)?,
            OfferedBlob::Partial(download) => download.read(&mut chunk)?,
        };
        chunk.truncate(length);
        Ok((length > 0).then(|| chunk.into()))
    }
}

impl Images {
    /// Marks an image as offered, so that neighbours can download it from now on. Returns its current record.
    pub async fn offer(&self, image: Arc<ImageRecord>) -> Result<Arc<ImageRecord>, ImagesError> {
        if image.is_offered {
            return Ok(image);
        }
        self.with_stores(move |inner| Ok(inner.records.mark_offered(image)?)).await
    }

    /// Returns a receiver that is notified whenever an image is stored or removed.
    pub fn watch_records(&self) -> watch::Receiver<()> {
        self.inner.records.subscribe()
    }

    /// Reads the blob `digest` for a neighbour, from `offset` on. Returns `None` if the blob is not
    /// available.
    ///
    /// The blob must belong to an offered image, or to a running pull that uses [`Neighbours`]. That image
    /// must have the repository of `name` and the target `target`. So knowing a digest is not enough to read
    /// a blob.
    pub fn read_offered(
        &self,
        name: &ImageName,
        target: Digest,
        digest: Digest,
        offset: u64,
    ) -> Option<BlobChunks> {
        // Check running pulls before stored images. A pull stores its record before it ends, so a pull that
        // ends between both checks is not missed.
        let download = self.inner.sharing_pulls.find_layer(name, target, digest);
        if download.is_none() && !self.is_offered(name, target, digest) {
            return None;
        }
        let blob = match self.inner.content.open_blob(&digest) {
            Ok(mut file) => {
                file.seek(SeekFrom::Start(offset)).ok()?;
                OfferedBlob::Stored(file)
            }
            // The blob is not complete yet, so it is read from the running download.
            Err(_) => OfferedBlob::Partial(download?.open_at(offset)),
        };
        Some(futures::stream::try_unfold(blob, read_next).boxed())
    }

    /// Verifies an offered blob for which a neighbour has reported a digest mismatch, and deletes it if it is
    /// damaged. Returns true if it was deleted. Containers use the unpacked layers, so they are not affected.
    pub async fn remove_if_damaged(
        &self,
        name: &ImageName,
        target: Digest,
        digest: Digest,
    ) -> Result<bool, ImagesError> {
        if !self.is_offered(name, target, digest) {
            return Ok(false);
        }
        self.with_stores(move |inner| Ok(inner.content.remove_if_corrupt(&digest)?)).await
    }

    /// Returns whether the blob `digest` belongs to an offered image with this repository and target.
    fn is_offered(&self, name: &ImageName, target: Digest, digest: Digest) -> bool {
        let has_blob = |image: &ImageRecord| {
            image.is_offered
                && image.target == target
                && image.name.is_same_repository(name)
                && image.blobs().any(|blob| blob == digest)
        };
        self.inner.records.find_by_digest(&target, has_blob).is_some()
    }
}

/// Produces the next item of the stream of a blob, and returns the blob for the next call. The item is empty
/// if a running download has received nothing for `WAITING_INTERVAL`. Returns `None` at the end of the blob.
async fn read_next(mut blob: OfferedBlob) -> io::Result<Option<(Bytes, OfferedBlob)>> {
    if let OfferedBlob::Partial(download) = &blob
        && timeout(WAITING_INTERVAL, download.wait_until_readable()).await.is_err()
    {
        return Ok(Some((Bytes::new(), blob)));
    }
    let read = move || -> io::Result<Option<(Bytes, OfferedBlob)>> {
        let Some(chunk) = blob.read_chunk()? else { return Ok(None) };
        Ok(Some((chunk, blob)))
    };
    tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
}
