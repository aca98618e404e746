//! Restore points: the files of a volume or path at one moment, at the cost of what changes. All functions
//! block. ADR 60 has the reasons.
//!
//! A point is a *manifest* with the metadata of every file. The content of a regular file is either *copied*
//! or *shared* with the live directory. A shared file has a hard link where that is possible. It can still be
//! written in place, so a return compares it with its hash.
//!
//! * `manifest`, `store`: the format, and the directory with the points of one volume
//! * `live`: walks the live directory; `content`: hashes and copies files
//! * `choice`: decides which files are copied; `draft`: takes a point in rounds
//! * `comparison`: finds what a return has to change; `returning`: its steps; `rewrite`: writes the files
//! * `expiry`: gives up old points, and old snapshots of restores

mod choice;
mod comparison;
mod content;
mod draft;
pub(crate) mod expiry;
mod live;
mod manifest;
mod returning;
mod rewrite;
mod store;
#[cfg(test)]
mod tests;

use std::io;

use wharf_proto::v1::StepFailure;

pub(crate) use draft::{Draft, estimate};
pub(crate) use live::Live;
pub(crate) use returning::{Lack, Return};
pub(crate) use store::Store;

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
}

/// Returns the cause of a failed step, if it concerns a point.
pub(crate) fn classify_failure(error: &anyhow::Error) -> Option<StepFailure> {
    Some(match error.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref::<PointError>()? {
        PointError::Missing(_) => StepFailure::NoPoint,
        PointError::Incomplete(_) => StepFailure::PointIncomplete,
    })
}
