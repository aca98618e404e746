//! Prints a Raft log and the state for `wharf-controller inspect`, as one JSON object. It is written piece by
//! piece, because both can be large.

use std::io::Write;

use anyhow::Result;
use serde::Serialize;

use super::{Content, Entry, Inspection, table::format_time};
use crate::raft::{MemberChange, MemberChangeKind};
use wharf_replicated::{command::Command, state::SnapshotItem};

#[derive(Serialize)]
struct LogRecord<'a> {
    controller: u64,
    cluster: Option<&'a str>,
    term: u64,
    first_index: u64,
    last_index: u64,
    commit_index: u64,
    snapshot_index: Option<u64>,
    voters: Vec<u64>,
    learners: Vec<u64>,
}

#[derive(Default, Serialize)]
struct EntryRecord {
    index: u64,
    term: u64,
    committed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    /// Request id, if a client sent the command.
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<Command>,
    /// Name of the client.
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    members: Vec<MemberRecord>,
}

#[derive(Serialize)]
struct MemberRecord {
    controller: u64,
    role: &'static str,
}

/// Prints the log, its entries and the state.
pub(super) fn print(inspection: &Inspection<'_>, out: &mut dyn Write) -> Result<()> {
    let Inspection { log, members, state, .. } = inspection;
    let record = LogRecord {
        controller: log.id(),
        cluster: state.cluster().map(|cluster| cluster.id.as_str()),
        term: log.term(),
        first_index: log.first(),
        last_index: log.last(),
        commit_index: log.commit(),
        snapshot_index: log.snapshot_index(),
        voters: members.voters.iter().copied().collect(),
        learners: members.learners.iter().copied().collect(),
    };
    write!(out, "{{\"log\":")?;
    write_json(out, &record)?;

    write!(out, ",\n\"entries\":[")?;
    let mut separator = "\n";
    inspection.read_entries(|entry| {
        write!(out, "{separator}")?;
        separator = ",\n";
        write_json(out, &EntryRecord::from(entry))
    })?;

    write!(out, "],\n\"state\":[")?;
    separator = "\n";
    // Skip the stored responses to clients, which say nothing about the cluster.
    for mut item in state.snapshot_items().filter(|item| !matches!(item, SnapshotItem::Response(..))) {
        item.remove_secrets();
        write!(out, "{separator}")?;
        separator = ",\n";
        write_json(out, &item)?;
    }
    writeln!(out, "]}}")?;
    Ok(())
}

fn write_json(out: &mut dyn Write, value: &impl Serialize) -> Result<()> {
    Ok(serde_json::to_writer(out, value).map_err(std::io::Error::from)?)
}

impl From<Entry> for EntryRecord {
    fn from(entry: Entry) -> Self {
        let Entry { index, term, committed, content } = entry;
        let record = Self { index, term, committed, ..Self::default() };
        match content {
            Content::Command(envelope) => Self {
                time: Some(format_time(envelope.at)),
                request: envelope.request.map(|request| format!("{:032x}", request.0)),
                command: Some(envelope.command),
                user: envelope.audit.map(|entry| entry.user),
                ..record
            },
            Content::Members(changes) => {
                Self { members: changes.iter().map(MemberRecord::from).collect(), ..record }
            }
            Content::Empty => record,
        }
    }
}

impl From<&MemberChange> for MemberRecord {
    fn from(change: &MemberChange) -> Self {
        let role = match change.kind {
            MemberChangeKind::Voter => "voter",
            MemberChangeKind::Learner => "learner",
            MemberChangeKind::Removed => "removed",
        };
        Self { controller: change.id, role }
    }
}
