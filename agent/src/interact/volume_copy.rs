//! Copies files out of a volume and into it, for `wharf cp`. It needs no task.
//!
//! Containers can change the volume at any time. So paths are resolved as if its root were `/`, and neither a
//! link nor `..` leads out of it.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use tonic::Code;
use wharf_image::rootfs::file_copy::{IdMaps, Ownership, Root};
use wharf_proto::v1::{CopyOut, CopyVolume, copy_volume::Direction};

use super::copy::{Place, open_file, parse_path, receive_archive, send_file};
use super::frames::{ClientFrames, FrameSender};
use super::{InteractionResult, refusal};
use crate::error::format_error;
use crate::worker::{ContainerRoot, Worker};

pub(super) async fn copy(
    worker: &Arc<Worker>,
    request: CopyVolume,
    client: &mut ClientFrames,
    sender: &FrameSender,
) -> InteractionResult {
    let CopyVolume { direction: Some(direction), volume: Some(volume) } = request else {
        return Err(refusal(Code::InvalidArgument, "the request names no volume"));
    };
    let place = Place(format!("volume {}", volume.name));
    let refuse = |error: anyhow::Error| {
        refusal(Code::FailedPrecondition, format!("{}: {}", place.0, format_error(&error)))
    };
    // A volume that gets or loses a standby has its data moved on the node. The claim delays that.
    let _claim = worker.standbys().begin_job(&volume.name).await.map_err(refuse)?;
    let began = std::time::SystemTime::now();
    let creates = matches!(direction, Direction::CopyIn(_));
    let (directory, _temporary) = if let Direction::CopySaved(request) = &direction {
        let (directory, temporary) =
            Box::pin(worker.open_saved_root(&volume, request)).await.map_err(refuse)?;
        (directory, Some(temporary))
    } else {
        (worker.open_volume_root(&volume, creates).await.map_err(refuse)?, None)
    };
    let (root, owner) = create_root(&directory).map_err(refuse)?;
    match direction {
        Direction::CopyOut(request) => send_path(&place, root, &request, sender).await,
        Direction::CopySaved(request) => {
            let place = Place(format!("that copy of {}", place.0));
            send_path(&place, root, &request.files.unwrap_or_default(), sender).await
        }
        Direction::CopyIn(request) => {
            let ended = receive_archive(&place, root, request, owner, client).await?;
            worker.check_volume_root(&volume, &directory, began).await.map_err(refuse)?;
            Ok(ended)
        }
    }
}

async fn send_path(
    place: &Place,
    root: ContainerRoot,
    request: &CopyOut,
    sender: &FrameSender,
) -> InteractionResult {
    let (file, found, root) = open_file(place, root, &parse_path(&request.path), request.follow).await?;
    send_file(place, &root, (file, found), request, sender).await
}

/// Returns a directory as the root of a copy, and its owner, who is usually the user of the volume's program.
fn create_root(directory: &File) -> anyhow::Result<(ContainerRoot, Ownership)> {
    let found = directory.metadata()?;
    // On disk, the files of a volume have the owners that containers see.
    let root = Root::from_directory(directory.try_clone()?.into(), IdMaps::default());
    Ok((ContainerRoot::new(root, BTreeSet::new()), Ownership::User(found.uid(), found.gid())))
}
