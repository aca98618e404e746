//! Moves a volume as one archive. Only controllers of feature level 9 ask for that, if the incremental copy
//! of `volume_job` was refused or has become useless.
//!
//! The controller relays these messages: the volume's size, the volume as one archive in chunks, and the size
//! again with a digest of the files. The receiver keeps its copy only if it has the same digest.

use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use tokio::sync::{mpsc, oneshot};
use tonic::Streaming;
use tonic::codegen::Bytes;
use wharf_files::run_blocking;
use wharf_image::rootfs::file_copy::{
    FileHandle, NameMapping, Ownership, Root, chunk_reader, chunk_writer, fingerprint_tree, measure_tree,
    pack_exactly, unpack,
};
use wharf_proto::interact::FRAME_DATA_SIZE;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{StreamData, VolumeContent, VolumeIn, VolumeOut};

use super::named_volumes::{IncomingVolume, is_volume_name};
use super::volume_transfer::stream_data;
use crate::spec::volume_data_dir;
use crate::volumes::snapshots::Snapshots;
use crate::worker::Worker;

impl Worker {
    /// Sends a volume that no task uses.
    pub(crate) async fn send_volume(
        &self,
        request: VolumeOut,
        sender: &mpsc::Sender<StreamData>,
    ) -> Result<()> {
        ensure!(is_volume_name(&request.name), "{:?} is not a valid volume name", request.name);
        self.wait_until_users_ended(&request.name).await?;
        let directory = volume_data_dir(&self.components.node_config.volumes_dir, &request.name);
        let measured_dir = directory.clone();
        let snapshots = Snapshots::of(self.volumes_dir(), &request.name);
        let size = run_blocking(move || -> Result<_> {
            snapshots.check_movable()?;
            // A volume that was never used has no directory.
            let mut builder = std::fs::DirBuilder::new();
            builder.recursive(true).mode(0o755).create(&measured_dir)?;
            Ok(measure_tree(open_volume(&measured_dir)?)?)
        })
        .await?;
        // The size is sent before the data, and once more after it, together with the digest.
        let mut content = VolumeContent { files: size.files, bytes: size.bytes, digest: Bytes::new() };
        // If the controller has closed the stream, the caller ends this call.
        let _ = sender.send(stream_data(Data::Volume(content.clone()))).await;
        let (mut writer, mut chunks) = chunk_writer(FRAME_DATA_SIZE);
        let packed_dir = directory.clone();
        let hashed_dir = directory;
        // The archive has the same structure as the directory of a volume on a node: the data is in `_data`.
        let packing = run_blocking(move || -> Result<_> {
            pack_exactly(open_volume(&packed_dir)?, Path::new("_data"), &mut writer)?;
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
        // The volume is sent and hashed in parallel, so that the two share the page cache, and the disk is
        // read only once.
        let hashing = run_blocking(move || anyhow::Ok(fingerprint_tree(open_volume(&hashed_dir)?)?));
        let (packed, (), digest) = tokio::join!(packing, sending, hashing);
        // The three run concurrently, so their errors are checked only when all have ended.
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
        let worker = self.clone();
        let volumes = self.components.node_config.volumes_dir.clone();
        let (sender, reader) = chunk_reader();
        let (expected_sender, expected) = oneshot::channel::<VolumeContent>();
        // This closure completes the volume or removes it, even if the future is dropped. `request.number`
        // identifies the move.
        let mut receiving = std::pin::pin!(run_blocking(move || -> Result<_> {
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
            worker.commit_moved_volume(incoming, request.number)?;
            Ok(expected)
        }));
        // Passes the chunks of the archive, and then the expected digest, to the closure above. It only ends
        // if the stream does.
        let forwarding = async {
            let mut expected_sender = Some(expected_sender);
            loop {
                match stream.message().await {
                    Ok(Some(StreamData { data: Some(Data::Bytes(bytes)) })) => {
                        // Sending fails if unpacking has ended. The result of the unpacking contains the
                        // reason.
                        let _ = sender.send(Some(bytes)).await;
                    }
                    // Only the last message has a digest. The message with the size before the data is not
                    // needed.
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
}

fn open_volume(directory: &Path) -> Result<FileHandle> {
    let follow_link = false;
    FileHandle::open_local(directory, follow_link).with_context(|| format!("{}", directory.display()))
}
