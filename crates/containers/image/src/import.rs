//! Creates images with one layer from a root filesystem: a tar archive or a directory.
//!
//! The same input gives the same digests: names are sorted, times and owners are normalized, and the
//! compression is fixed.

pub(crate) mod directory;

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use crate::create::{LayerWriter, start_layer, store_image_documents, store_layer};
use crate::distribution::progress::Listeners;
use crate::filesystem::fs_error::{Context, FsError};
use crate::formats::archive::writer::Times;
use crate::formats::archive::{ArchiveError, ArchiveReader};
use crate::formats::compression::decompress;
use crate::formats::config::{ConfigFile, History, ImageConfig, RootFs};
use crate::formats::digest::Hasher;
use crate::formats::platform::Platform;
use crate::formats::reference::ImageName;
use crate::images::{Images, ImagesError, SharedStores};
use crate::registry::{Credentials, EarlyUpload};
use crate::rootfs::file_copy::ChunkReader;
use crate::rootfs::layers::{CreatedLayer, LayerError};
use crate::rootfs::unpack::{UnpackError, check_name};
use crate::storage::content::BlobWriter;
use crate::storage::pins::PinGuard;
use crate::storage::store::ImageRecord;

/// Source of a root filesystem.
#[derive(Debug)]
pub enum ImportSource {
    /// Tar archive, which can be compressed. Its content is used unchanged.
    Tar(PathBuf),
    /// Such an archive that is still arriving.
    TarStream(ChunkReader),
    /// Directory. File times are set to 1970.
    Directory {
        /// Directory that becomes `/`.
        path: PathBuf,
        /// User and group ID that own all files; none preserves the owners.
        owner: Option<(u32, u32)>,
    },
}

/// Properties of an imported image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportSpec {
    /// Settings for running the image.
    pub config: ImageConfig,
    /// Platform of the image.
    pub platform: Platform,
    /// Creation time, RFC 3339. The default is 1970, so that the digest depends only on the content.
    pub created: Option<String>,
    /// Comment in the history.
    pub comment: Option<String>,
}

impl Default for ImportSpec {
    fn default() -> Self {
        ImportSpec {
            config: ImageConfig::default(),
            platform: Platform::host(),
            created: None,
            comment: Some("imported by wharf".to_owned()),
        }
    }
}

const EPOCH: &str = "1970-01-01T00:00:00Z";
/// Maximum number of bytes after the end of an archive. Tools pad archives to their record size.
const MAX_TRAILER: u64 = 64 << 20;

impl Images {
    /// Creates an image with one layer from `source` and stores it as `name`.
    pub async fn import(
        &self,
        source: ImportSource,
        spec: ImportSpec,
        name: &ImageName,
    ) -> Result<Arc<ImageRecord>, LayerError> {
        let stored = self.import_into(self.create_blob().await?, source, spec, name).await?;
        self.sync_in_background();
        Ok(stored)
    }

    /// Like [`Images::import`], but a large layer is sent to the registry of `name` while it is compressed.
    /// Returns that upload for [`Images::continue_push`], which also reports the registry's errors. The image
    /// is only stored for this push, so it is not synced to disk.
    pub async fn import_for_push(
        &self,
        source: ImportSource,
        spec: ImportSpec,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<Option<EarlyUpload>, LayerError> {
        let credentials = self.push_client().credentials_or_stored(credentials, name).await;
        let blob = self.create_blob().await?;
        let starting =
            EarlyUpload::start(self.push_client().clone(), name.clone(), credentials, blob.follow());
        let (imported, upload) =
            futures::future::join(self.import_into(blob, source, spec, name), starting).await;
        if let Err(error) = imported {
            if let Some(upload) = upload {
                upload.cancel().await;
            }
            return Err(error);
        }
        Ok(upload)
    }

    async fn create_blob(&self) -> Result<BlobWriter, ImagesError> {
        self.with_stores(|inner| Ok(inner.content.writer(Hasher::sha256())?)).await
    }

    /// Imports an image whose layer is written to `blob`.
    async fn import_into(
        &self,
        blob: BlobWriter,
        source: ImportSource,
        spec: ImportSpec,
        name: &ImageName,
    ) -> Result<Arc<ImageRecord>, LayerError> {
        let images = self.clone();
        let name = name.clone();
        let created = tokio::task::spawn_blocking(move || {
            // The pins protect the new content from garbage collection until the record is stored.
            let mut pinned = images.inner.pins.new_guard();
            let mut record = create_image(&images.inner, blob, source, spec, name, &mut pinned)?;
            // The layer is unpacked below, before the record is stored. Only an agent has a store of unpacked
            // layers (`snapshots`). On a client, `unpack` does nothing.
            record.unpacked = images.inner.snapshots.is_some();
            Ok::<_, LayerError>((record, pinned))
        });
        let (record, pinned) = created.await.unwrap_or(Err(ImagesError::Stopped.into()))?;
        let pinned = Arc::new(pinned);
        // There is exactly one layer.
        for layer in &record.layers {
            // `unpack` needs the digest of the uncompressed layer (its diff ID). For the lowest layer, that
            // is the same as its chain ID.
            let diff_id = record.chain_ids[0];
            self.unpack(layer, diff_id, &record.chain_ids, pinned.clone(), &Listeners::default()).await?;
        }
        let stored = self.with_stores(move |inner| Ok(inner.records.insert(record)?)).await?;
        drop(pinned);
        Ok(stored)
    }
}

/// Stores the layer and the documents of an image, and protects them with `pinned`. Returns its record, which
/// is not stored yet.
fn create_image(
    inner: &SharedStores,
    blob: BlobWriter,
    source: ImportSource,
    spec: ImportSpec,
    name: ImageName,
    pinned: &mut PinGuard,
) -> Result<ImageRecord, LayerError> {
    let mut layer = start_layer(inner, blob)?;
    match source {
        ImportSource::Tar(path) => {
            let file = File::open(&path).context("open", &path)?;
            copy_archive(inner, file, &mut layer, |cause| LayerError::BadArchive(path, cause))?;
        }
        ImportSource::TarStream(stream) => copy_archive(inner, stream, &mut layer, LayerError::BadStream)?,
        ImportSource::Directory { path, owner } => {
            directory::archive(&path, owner, Times::Epoch, &mut layer)?;
        }
    }
    // The empty list means that there are no layers below this one.
    let (CreatedLayer { blob, diff_id }, _) = store_layer(layer, &[], |digests| pinned.add(digests))?;
    let created = spec.created.unwrap_or_else(|| EPOCH.to_owned());
    let config = ConfigFile {
        parent: None,
        created: Some(created.clone()),
        author: None,
        architecture: spec.platform.architecture.clone(),
        os: spec.platform.os.clone(),
        variant: spec.platform.variant.clone(),
        config: spec.config,
        rootfs: RootFs { kind: "layers".to_owned(), diff_ids: vec![diff_id] },
        history: vec![History { created: Some(created), comment: spec.comment, ..History::default() }],
    };
    store_image_documents(inner, config, vec![blob], name, |digests| pinned.add(digests))
}

/// Copies an archive unchanged and checks it, so that an invalid archive fails here and not on a node.
fn copy_archive(
    inner: &SharedStores,
    source: impl Read + Send,
    layer: &mut LayerWriter,
    refuse: impl FnOnce(UnpackError) -> LayerError,
) -> Result<(), LayerError> {
    let mut write_error = None;
    let checked = check_archive(source, layer, &mut write_error);
    // A failed write of the copy reaches the archive reader as a read error. It is checked first, so that it
    // is not reported as an invalid archive.
    if let Some(e) = write_error {
        return Err(FsError::new("write to", inner.content.root(), e).into());
    }
    checked.map_err(refuse)
}

/// Copies the decompressed archive to `layer` and checks its entries. An error of `layer` is stored in
/// `write_error`.
fn check_archive(
    source: impl Read + Send,
    layer: &mut LayerWriter,
    write_error: &mut Option<io::Error>,
) -> Result<(), UnpackError> {
    let uncompressed = decompress(source).map_err(ArchiveError::Read)?;
    let mut archive = ArchiveReader::new(Tee { source: uncompressed, copy: layer, size: 0, write_error });
    while let Some(entry) = archive.next_entry()? {
        check_name(&entry.path).map_err(|reason| UnpackError::entry(&entry.path, reason))?;
    }
    // An archive without entries is a valid, empty image. But a file of zero bytes is more likely the output
    // of a failed program, so it is refused.
    let tee = archive.finish(MAX_TRAILER)?;
    if tee.size == 0 {
        return Err(UnpackError::BadArchive("the file is empty".to_owned()));
    }
    Ok(())
}

/// Reader that writes everything it reads to `copy`.
struct Tee<'a, R, W> {
    source: R,
    copy: &'a mut W,
    /// Number of bytes read so far.
    size: u64,
    write_error: &'a mut Option<io::Error>,
}

impl<R: Read, W: Write> Read for Tee<'_, R, W> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.source.read(buf)?;
        if let Err(e) = self.copy.write_all(&buf[..n]) {
            *self.write_error = Some(e);
            return Err(io::Error::other("cannot write the copy"));
        }
        self.size += n as u64;
        Ok(n)
    }
}
