//! Messages between a standby of the registry and its primary. The standby sends each [`Request`] as JSON in
//! an HTTP POST.
//!
//! To stay up to date, a standby repeats [`Query::Changes`], which returns the paths of changed objects, and
//! downloads these objects with [`Query::Part`]. If the primary cannot list the changes, the standby compares
//! all objects with [`Query::Versions`]. In parallel, it sends [`Query::Heartbeat`] to renew the primary's
//! lease.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wharf_model::RegistryReplica;

use crate::storage::Part;

pub(crate) const REPLICATION_PATH: &str = "/wharf/v1/replication";
/// Largest number of objects in a response to [`Query::Versions`].
pub(super) const PAGE_OBJECTS: usize = 20_000;

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    /// Standby that sends the request.
    pub(super) standby: RegistryReplica,
    /// Number of times that another replica has become the primary, as far as the standby knows. The primary
    /// rejects requests for another epoch than its own.
    pub(super) epoch: u64,
    pub(super) query: Query,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Query {
    /// Confirms that the standby has stored everything up to a cursor, and asks for the next [`Changes`].
    Changes { copied: Option<Cursor> },
    /// Renews the primary's lease. The response is the ID of the primary's process and the time on its clock.
    /// `received` echoes the previous response, which proves that the standby still followed the primary at
    /// that time.
    Heartbeat { received: Option<(String, Duration)> },
    /// Asks for the next [`PAGE_OBJECTS`] paths after the path `after`, each with a text that changes when
    /// the object changes.
    Versions { after: String },
    /// Asks for a part of an object, in the form of [`encode_part`].
    Part { path: String, offset: u64 },
}

/// State of the primary's store at one moment.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// Random ID of the primary's process. `position` is only valid for this process.
    pub(super) run: String,
    /// Number of changes that this process has made to the store.
    pub(super) position: u64,
    /// Number of the last write, which is kept across restarts. It reveals a disk that was restored from an
    /// older copy.
    pub(super) writes: u64,
}

/// Response to [`Query::Changes`].
#[derive(Serialize, Deserialize)]
pub(super) struct Changes {
    /// State that the standby has reached when it has copied `paths`.
    pub(super) cursor: Cursor,
    /// Objects that have changed since the cursor in the query. `None` if they are unknown, so that the
    /// standby has to compare all objects.
    pub(super) paths: Option<BTreeSet<String>>,
}

/// Encodes the response to [`Query::Part`]: the object's modification time as 8 bytes (nanoseconds since
/// 1970, big-endian), followed by the data. The time 0 means that the object does not exist.
pub(super) fn encode_part(part: Option<Part>) -> Vec<u8> {
    let Some(Part { modified, bytes }) = part else { return 0_u64.to_be_bytes().to_vec() };
    let time = modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    // An existing object must not have the time 0.
    let time = u64::try_from(time).unwrap_or(u64::MAX).max(1);
    [&time.to_be_bytes()[..], &bytes[..]].concat()
}

/// Reverses [`encode_part`].
pub(super) fn decode_part(body: &Bytes) -> Result<Option<Part>> {
    let time = u64::from_be_bytes(*body.first_chunk().context("the response is too short")?);
    let modified = UNIX_EPOCH + Duration::from_nanos(time);
    Ok((time != 0).then(|| Part { modified, bytes: body.slice(size_of::<u64>()..) }))
}
