//! Mounts and volumes of containers. `new_volumes` belong to tasks that have not started, `mounted_volumes`
//! have their data on other file systems, and `directories` are bind mounts with data of this node. A
//! `volume_job` moves, copies or restores the data of a volume. `project_directories` are volumes that also
//! get the files of a project. `legacy_transfer` moves volumes if the other agent or the controllers are
//! older.

pub(super) mod bind_mounts;
mod csi_volumes;
pub(super) mod directories;
mod legacy_transfer;
pub(super) mod mounted_volumes;
pub(super) mod mounts;
pub(super) mod named_volumes;
pub(super) mod new_volumes;
pub(super) mod paused_writers;
mod plugin_volumes;
pub(super) mod project_directories;
mod project_mounts;
mod standby_volumes;
mod tmpfs_modes;
pub(super) mod volume_inventory;
pub(super) mod volume_job;
pub(super) mod volume_limits;
pub(super) mod volume_sizes;
pub(super) mod volume_transfer;

use std::path::Path;

use anyhow::{Result, anyhow};
use wharf_files::if_exists;

/// Removes a directory with its content, if it exists.
pub(super) fn remove_dir(path: &Path) -> Result<()> {
    let removed = if_exists(wharf_image::remove_tree(path));
    removed.map(drop).map_err(|error| anyhow!("cannot remove {}: {error}", path.display()))
}
