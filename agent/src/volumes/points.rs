//! Restore points: all files of a volume or path at one moment. All functions block. ADR 60 has the reasons.
//!
//! A point is a *manifest* with the metadata of every file. The content of a regular file is a copy on the
//! node, or is in a confirmed backup. Points share copies with each other, and never with the live data.
//!
//! * `manifest`, `store`: the format, and the directory with the points of one volume
//! * `live`: walks the live directory; `content`: hashes and copies files; `copies`: finds present copies
//! * `draft`: takes a point in rounds; `space`: what that needs and leaves
//! * `upload`: shows a draft to restic; `receipt`: says which files that backup has
//! * `comparison`: finds what a return has to change; `returning`: its steps; `rewrite`: writes the files
//! * `snapshots`: points that users see; `loading`, `restoring`: the return to a snapshot or a backup;
//!   `roles`: the names of such points
//! * `expiry`: gives up old points, and old snapshots of restores; `completion`: converts those of level 9

mod comparison;
mod completion;
mod content;
mod copies;
mod draft;
pub(crate) mod expiry;
mod live;
mod loading;
mod manifest;
mod receipt;
mod restoring;
mod returning;
mod rewrite;
mod roles;
mod snapshots;
mod space;
mod store;
#[cfg(test)]
mod tests;
mod upload;

use std::io;

use wharf_proto::v1::StepFailure;

pub(crate) use completion::complete_points;
pub(crate) use draft::{Draft, Keeping};
pub(crate) use live::{Live, WHOLE_VOLUME};
pub(crate) use loading::{Loaded, describe_wrong_layout};
pub(crate) use receipt::Receipt;
pub(crate) use restoring::Restore;
pub(crate) use returning::{Lack, Return};
pub(crate) use space::estimate;
pub(crate) use store::Store;
pub(crate) use upload::{Layout, Upload};

/// Failure on which the leader acts.
#[derive(Debug, thiserror::Error)]
enum PointError {
    #[error(
        "the node does not have the restore point {0}: it has expired, has given way on a full disk, or is on \
         the node that had the data before"
    )]
    Missing(String),
    #[error("{0}")]
    Incomplete(String),
    /// All sizes are in bytes.
    #[error(
        "{} MiB of disk space are missing: the copies need {} MiB, and must leave {} MiB free",
        .missing.div_ceil(1 << 20),
        .needed.div_ceil(1 << 20),
        .reserve.div_ceil(1 << 20)
    )]
    NoRoom { missing: u64, needed: u64, reserve: u64 },
}

impl PointError {
    fn find(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// Returns the cause of a failed step, if it concerns a point.
pub(crate) fn classify_failure(error: &anyhow::Error) -> Option<StepFailure> {
    Some(match PointError::find(error.downcast_ref()?)? {
        PointError::Missing(_) => StepFailure::NoPoint,
        PointError::Incomplete(_) => StepFailure::PointIncomplete,
        PointError::NoRoom { .. } => StepFailure::NoRoom,
    })
}
