//! Opens the files of a volume for `wharf cp`, which needs no task.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Result, ensure};
use tokio_util::sync::CancellationToken;
use wharf_proto::project::CONTENT_NAME;
use wharf_proto::v1::CopiedVolume;

use super::files::{JobFiles, NodePath};
use crate::volumes::directory::DirectoryCopy;
use crate::volumes::snapshots::Snapshots;
use crate::worker::Worker;
use crate::worker::storage::named_volumes::is_volume_name;

impl Worker {
    /// Opens the directory that containers see of a volume. With `creates`, a volume that no task has used
    /// gets its directory.
    pub(crate) async fn open_volume_root(
        self: &Arc<Self>,
        volume: &CopiedVolume,
        creates: bool,
    ) -> Result<File> {
        let CopiedVolume { name, has_limit, path, is_project_copy } = volume.clone();
        ensure!(is_volume_name(&name), "{name:?} is not a valid volume name");
        let worker = self.clone();
        let open = move || -> io::Result<File> {
            let copy = DirectoryCopy::new(worker.volumes_dir(), &name);
            // Only copies of the volume depend on whether its directory belongs to a project.
            let node_path = (!path.is_empty()).then_some(NodePath { path, is_in_place: false });
            let files =
                JobFiles::new(worker, name, has_limit, node_path, CancellationToken::new(), Arc::default());
            if creates {
                files.create_data()?;
            }
            if creates && is_project_copy {
                copy.create(/* is_placed */ true)?;
                copy.create_mount_point(CONTENT_NAME, /* is_directory */ true)?;
            }
            let data = files.find_data()?;
            if is_project_copy { open_content(&data) } else { File::open(data) }
        };
        Ok(tokio::task::spawn_blocking(open).await??)
    }

    /// Fails if the volume no longer has the directory `root`, or has been restored since `began`, so that
    /// files which were copied there may be lost.
    pub(crate) async fn check_volume_root(
        self: &Arc<Self>,
        volume: &CopiedVolume,
        root: &File,
        began: SystemTime,
    ) -> Result<()> {
        let identify = |directory: &File| directory.metadata().map(|found| (found.dev(), found.ino()));
        let present = self.open_volume_root(volume, /* creates */ false).await.ok();
        let is_same = present.map(|present| identify(&present)).transpose()? == Some(identify(root)?);
        let points = Snapshots::of(self.volumes_dir(), &volume.name).points();
        ensure!(
            is_same && !points.has_returned_since(began),
            "it was moved, restored or removed during the copy; copy the files again"
        );
        self.refresh_volumes().await;
        Ok(())
    }
}

/// Opens the directory that containers see of a project's path. `data` is the directory of its volume.
pub(super) fn open_content(data: &std::path::Path) -> io::Result<File> {
    // The content can be a single file, and a container can have made it a link.
    let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW;
    match File::options().read(true).custom_flags(flags).open(data.join(CONTENT_NAME)) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOTDIR | libc::ELOOP)) => File::open(data),
        opened => opened,
    }
}
