//! Operations on the data of volumes that need no knowledge of tasks. `worker::storage` applies them to the
//! volumes of tasks.
//!
//! * `mirror`: keeps a copy of a directory up to date, while programs write to it
//! * `directory`: writable bind mounts of a Compose project's files, which are volumes that receive the
//!   project's changes
//! * `snapshots`: copies that stay beside their volume; `restic`: backups in a repository
//! * `points`: restore points, which share unchanged files with their volume
//! * `standby`: copies on a second node, which can take over
//! * `quota`: size limits; `progress`: notices whether work advances
//! * `trash`: deleted volumes that can still come back; `room`: frees space; `removed`: deletes directories
//! * `plugins`: Docker's volume plugins; `csi`: CSI drivers

pub(crate) mod csi;
pub mod directory;
pub(crate) mod flusher;
pub(crate) mod mirror;
pub(crate) mod plugins;
pub(crate) mod points;
pub(crate) mod progress;
pub(crate) mod quota;
pub(crate) mod removed;
pub(crate) mod restic;
pub(crate) mod room;
pub(crate) mod snapshots;
pub(crate) mod standby;
pub(crate) mod trash;
