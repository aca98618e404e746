//! Requests of a standby to its primary, and their responses.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wharf_cluster::model::RegistryReplica;

use crate::storage::Part;

pub(crate) const REPLICATION_PATH: &str = "/wharf/v1/replication";
/// Largest number of objects in a response to [`Query::Versions`].
pub(super) const PAGE_OBJECTS: usize = 20_000;

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) standby: RegistryReplica,
    pub(super) epoch: u64,
    pub(super) query: Query,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Query {
    /// Confirms that the standby has stored everything up to a cursor, and asks for the next [`Changes`].
    Changes { copied: Option<Cursor> },
    /// Renews the lease with the run and the time in the previous response, and asks for the present ones.
    Heartbeat { received: Option<(String, Duration)> },
    /// Asks for a page of paths with their versions.
    Versions { after: String },
    /// Asks for a part of an object, in the form of [`encode_part`].
    Part { path: String, offset: u64 },
}

/// State of the primary's store at one moment.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) run: String,
    pub(super) position: u64,
    pub(super) writes: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Changes {
    pub(super) cursor: Cursor,
    /// `None` if the standby has to compare all objects.
    pub(super) paths: Option<BTreeSet<String>>,
}

/// Returns the time in nanoseconds followed by the bytes. A missing object has the time 0.
pub(super) fn encode_part(part: Option<Part>) -> Vec<u8> {
    let Some(Part { modified, bytes }) = part else { return 0_u64.to_be_bytes().to_vec() };
    let time = modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    [&u64::try_from(time).unwrap_or(u64::MAX).max(1).to_be_bytes()[..], &bytes[..]].concat()
}

pub(super) fn decode_part(body: &Bytes) -> Result<Option<Part>> {
    let time = u64::from_be_bytes(*body.first_chunk().context("the response is too short")?);
    let modified = UNIX_EPOCH + Duration::from_nanos(time);
    Ok((time != 0).then(|| Part { modified, bytes: body.slice(size_of::<u64>()..) }))
}
