//! Opens an earlier state of a volume for `wharf cp`. Of a backup, only the requested path is downloaded.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use tokio::task::spawn_blocking;
use wharf_proto::project::CONTENT_NAME;
use wharf_proto::v1::copy_saved::Origin;
use wharf_proto::v1::{CopiedVolume, CopySaved, OpenRepository};

use super::root::open_content;
use crate::volumes::restic::Restic;
use crate::volumes::room::{check_download, make_room};
use crate::volumes::snapshots::Snapshots;
use crate::worker::Worker;
use crate::worker::storage::named_volumes::{IncomingVolume, is_volume_name};

/// Files that are deleted when this is dropped.
pub(crate) struct Temporary(Option<Box<dyn Send + Sync>>);

impl Drop for Temporary {
    fn drop(&mut self) {
        // Deleting blocks.
        let files = self.0.take();
        drop(spawn_blocking(move || drop(files)));
    }
}

impl Worker {
    /// Opens the directory that containers saw of a volume. It has at least the requested path.
    pub(crate) async fn open_saved_root(
        self: &Arc<Self>,
        volume: &CopiedVolume,
        request: &CopySaved,
    ) -> Result<(File, Temporary)> {
        ensure!(is_volume_name(&volume.name), "{:?} is not a valid volume name", volume.name);
        let path = request.files.as_ref().map_or(&[][..], |files| &files.path[..]);
        let path = remove_dots(Path::new(OsStr::from_bytes(path)));
        match &request.origin {
            Some(Origin::Snapshot(name)) => {
                let (volumes, volume, name) = (self.volumes_dir().to_owned(), volume.clone(), name.clone());
                let (root, copy) =
                    spawn_blocking(move || open_snapshot(&volumes, &volume, &name, &path)).await??;
                Ok((root, Temporary(Some(Box::new(copy)))))
            }
            Some(Origin::Backup(id)) => {
                let repository = request.repository.as_ref().context("the request names no repository")?;
                self.download_path(volume, repository, id, &path).await
            }
            Some(Origin::Point(name)) => {
                let copy = self.extract_point_files(volume, name, &path).await?;
                let root = File::open(copy.path().join("_data"));
                let temporary = Temporary(Some(Box::new(copy)));
                Ok((root?, temporary))
            }
            None => bail!("the request names no earlier state"),
        }
    }

    async fn download_path(
        &self,
        volume: &CopiedVolume,
        repository: &OpenRepository,
        id: &str,
        path: &Path,
    ) -> Result<(File, Temporary)> {
        let path = locate_in_backup(path, volume.is_project_copy)?;
        let restic = Restic::open(repository, &self.components.node_config.data_dir, Arc::default()).await?;
        let bytes = restic.measure_excerpt(id, &path).await?;
        let (volumes, name) = (self.volumes_dir().to_owned(), volume.name.clone());
        let create = move || -> io::Result<IncomingVolume> {
            let copy = IncomingVolume::create(&volumes, &name)?;
            make_room(&volumes, bytes)?;
            Ok(copy)
        };
        let copy = spawn_blocking(create).await??;
        let directory = copy.directory().to_owned();
        let temporary = Temporary(Some(Box::new(copy)));
        if let Err(error) = restic.download_excerpt(id, &path, &directory).await {
            spawn_blocking(move || check_download(&directory, bytes)).await??;
            return Err(error);
        }
        let is_project_copy = volume.is_project_copy;
        let open = move || {
            let data = directory.join("_data");
            // restic restores nothing if the path is missing. Whoever writes to the repository chooses the
            // types of the files, so this could also be a link.
            if !create_missing(&data)?.is_dir() {
                return Err(io::Error::other("the backup was not made by Wharf"));
            }
            if is_project_copy {
                create_missing(&data.join(CONTENT_NAME))?;
            }
            open_data(&data, is_project_copy)
        };
        Ok((spawn_blocking(open).await??, temporary))
    }
}

/// Opens a snapshot. Of one that is a point, this needs a temporary copy of `path`.
fn open_snapshot(
    volumes: &Path,
    volume: &CopiedVolume,
    name: &str,
    path: &Path,
) -> io::Result<(File, Option<IncomingVolume>)> {
    let snapshots = Snapshots::of(volumes, &volume.name);
    let store = snapshots.points();
    let Some(point) = store.find_snapshot(name)? else {
        return Ok((open_data(&snapshots.find_data(name)?, volume.is_project_copy)?, None));
    };
    let copy = IncomingVolume::create(volumes, &volume.name)?;
    let data = copy.directory().join("_data");
    store.export(
        &point,
        &Path::new(if volume.is_project_copy { CONTENT_NAME } else { "" }).join(path),
        &data,
    )?;
    Ok((open_data(&data, volume.is_project_copy)?, Some(copy)))
}

fn open_data(data: &Path, is_project_copy: bool) -> io::Result<File> {
    if is_project_copy { open_content(data) } else { File::open(data) }
}

/// Creates a directory if nothing is at its path, and returns what is there, without following a link.
fn create_missing(path: &Path) -> io::Result<fs::Metadata> {
    match fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => path.symlink_metadata(),
    }
}

/// Returns a path relative to the volume's root, which `..` cannot leave.
fn remove_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => plain.push(name),
            Component::ParentDir => {
                plain.pop();
            }
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    plain
}

/// Returns the part of a backup that has a path of the volume.
fn locate_in_backup(path: &Path, is_project_copy: bool) -> Result<String> {
    let mut whole = PathBuf::from("/_data");
    // A single file of a project has the name of the content itself.
    if is_project_copy && path != Path::new(CONTENT_NAME) {
        whole.push(CONTENT_NAME);
    }
    whole.extend(path);
    Ok(whole.to_str().context("restic finds only paths in UTF-8: copy the directory around it")?.to_owned())
}
