//! Problems of the disks of nodes. A full disk is critical. A disk that is nearly full, or that will be full
//! within a day at its present growth, is a warning.

use std::{cmp::Reverse, collections::BTreeMap};

use wharf_proto::{
    display::format_bytes,
    v1::{Problem, Remedy},
};

use crate::{
    Kind, Severity,
    problem::{advise, create_problem},
};

/// A disk is full if its free space is below both this share of its size, in percent, and [`FULL_BYTES`].
const FULL_PERCENT: u64 = 2;
const FULL_BYTES: u64 = 64 << 20;
/// A disk is nearly full if its free space is below both this share, in percent, and [`LOW_BYTES`].
const LOW_PERCENT: u64 = 10;
const LOW_BYTES: u64 = 10 << 30;
/// The growth of a disk's content is only considered with less free space than this share. Otherwise, the
/// pull of a large image would be reported as a problem.
const TREND_PERCENT: u64 = 25;
/// A growing disk is reported if it will be full within this number of hours.
const TREND_HOURS: u64 = 24;

/// File system of a node, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Disk<'a> {
    /// Mount point.
    pub path: &'a str,
    /// Total size of the file system.
    pub size: u64,
    /// Free space.
    pub available: u64,
    /// Recent growth of its content in bytes per hour; 0 if that is unknown, or if the content shrinks.
    pub hourly_growth: u64,
}

/// Returns a problem if some of a node's disks are full, or will be soon. `volumes` contains the sizes of the
/// node's largest volumes in bytes, by name.
#[must_use]
pub fn find_disk_problem<'a>(
    node: &str,
    disks: impl Iterator<Item = Disk<'a>>,
    volumes: &BTreeMap<String, u64>,
) -> Option<Problem> {
    let mut findings = Vec::from_iter(disks.filter_map(judge_disk));
    findings.sort_by_key(|(severity, _)| Reverse(*severity));
    let severity = findings.first()?.0;
    let reason = Vec::from_iter(findings.into_iter().map(|(_, reason)| reason)).join(" ");
    let state = if severity == Severity::Critical { "is full" } else { "will be full soon" };
    let title = format!("The disk of node {node} {state}");
    let mut volumes = Vec::from_iter(volumes);
    volumes.sort_by_key(|(_, bytes)| Reverse(**bytes));
    let details =
        volumes.into_iter().map(|(name, bytes)| format!("volume {name} has {}", format_bytes(*bytes)));
    Some(Problem {
        node: node.to_owned(),
        details: details.collect(),
        ..create_problem(Kind::DiskFilling, node, severity, title, &reason, list_disk_remedies(node))
    })
}

fn judge_disk(Disk { path, size, available, hourly_growth }: Disk<'_>) -> Option<(Severity, String)> {
    let is_below = |percent: u64| available < size / 100 * percent;
    let free = format!("{path} has {} free of {}", format_bytes(available), format_bytes(size));
    if is_below(FULL_PERCENT) && available < FULL_BYTES {
        return Some((Severity::Critical, format!("{free}.")));
    }
    if let Some(hours) = available.checked_div(hourly_growth)
        && hours < TREND_HOURS
        && is_below(TREND_PERCENT)
    {
        return Some((
            Severity::Warning,
            format!("{free}. At the present rate, it is full within {} h.", hours + 1),
        ));
    }
    let is_low = is_below(LOW_PERCENT) && available < LOW_BYTES;
    is_low.then(|| (Severity::Warning, format!("{free}.")))
}

/// Returns the remedies for a full disk. Volumes come first, because a node deletes its unused images by
/// itself unless that is turned off.
pub(crate) fn list_disk_remedies(node: &str) -> Vec<Remedy> {
    vec![
        advise("Find large volumes, to delete some of their data or to move them:", &["volume", "ls"]),
        advise(
            "Remove unused images and the caches of builds:",
            &["image", "prune", "--all", "--node", node],
        ),
    ]
}
