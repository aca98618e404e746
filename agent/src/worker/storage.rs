//! Mounts and volumes of containers.
//!
//! * `mounts`, `bind_mounts`, `tmpfs_modes`: create the mounts of a container
//! * `named_volumes`: directories of volumes; `volume_inventory`, `volume_sizes`: list and measure them;
//!   `volume_limits`: their size limits
//! * `deleted_volumes`: keeps the volumes that users have deleted, and brings them back
//! * `new_volumes`: removes the volumes of tasks that never started
//! * `mounted_volumes`, `plugin_volumes`, `csi_volumes`: volumes whose data is on other file systems
//! * `standby_volumes`: volumes that are replicated to a second node
//! * `project_mounts`, `project_directories`: read-only and writable mounts of a Compose project's files
//! * `image_volumes`, `image_directories`: the data at paths that only an image declares
//! * `directories`: bind mounts whose data only this node has
//! * `data_check`: the data that was there is there, before each start and backup. `presence` decides that
//!   for a path of the node, from `sightings` and the `data_memory`
//! * `data_writes`: finds out which mounts are written
//! * `shared_writers`: keeps a silent cluster from writing to paths that other machines share
//! * `volume_job`: moves, copies or restores a volume, with the help of `paused_writers` and
//!   `volume_transfer`
//! * `adopted_volumes`, `adopted_files`: volumes and containers' own files that come from Docker, or return
//! * `whole_transfer`: moves a volume as one archive, for controllers of feature level 9

pub(super) mod adopted_files;
pub(super) mod adopted_volumes;
pub(super) mod bind_mounts;
mod csi_volumes;
pub(super) mod data_check;
pub(super) mod data_memory;
pub(super) mod data_writes;
mod deleted_volumes;
pub(super) mod directories;
pub(super) mod image_directories;
pub(super) mod image_volumes;
pub(super) mod mounted_volumes;
pub(super) mod mounts;
pub(super) mod named_volumes;
pub(super) mod new_volumes;
pub(super) mod paused_writers;
mod plugin_volumes;
mod presence;
pub(super) mod project_directories;
mod project_mounts;
mod shared_writers;
mod sightings;
mod standby_volumes;
pub(super) mod start_gate;
mod tmpfs_modes;
pub(super) mod volume_inventory;
pub(super) mod volume_job;
pub(super) mod volume_limits;
pub(super) mod volume_sizes;
pub(super) mod volume_transfer;
mod whole_transfer;

use std::path::Path;

use anyhow::{Result, anyhow};
use wharf_files::if_exists;

/// Removes a directory with its content, if it exists.
pub(super) fn remove_dir(path: &Path) -> Result<()> {
    let removed = if_exists(wharf_image::remove_tree(path));
    removed.map(drop).map_err(|error| anyhow!("cannot remove {}: {error}", path.display()))
}
