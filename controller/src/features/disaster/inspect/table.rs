//! Text output of `wharf-controller inspect`: a controller's Raft log and a summary of the state.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
};

use anyhow::Result;

use super::{Content, Inspection};
use crate::{
    base::clock::to_system_time,
    raft::{MemberChange, MemberChangeKind},
};
use wharf_model::{
    TaskState,
    ids::{ControllerId, NodeId, ServiceId, Timestamp},
};
use wharf_replicated::{command::Command, state::State};
use wharf_units::format_utc;

/// Largest number of characters that are printed of a command.
const MAX_COMMAND_CHARS: usize = 160;

/// Prints the log, its entries and a summary of the state.
pub(super) fn print(inspection: &Inspection<'_>, out: &mut dyn Write) -> Result<()> {
    print_log(inspection, out)?;
    print_entries(inspection, out)?;
    print_state(&inspection.state, inspection.log.last(), out)?;
    Ok(())
}

fn print_log(inspection: &Inspection<'_>, out: &mut dyn Write) -> io::Result<()> {
    let Inspection { log, members, state, .. } = inspection;
    let cluster = state.cluster().map_or("(none yet)", |cluster| cluster.id.as_str());
    let entries = if log.first() > log.last() {
        "none".to_owned()
    } else {
        format!("{} to {}", log.first(), log.last())
    };
    let snapshot = log.snapshot_index().map_or_else(|| "none".to_owned(), |index| index.to_string());
    writeln!(out, "Log of controller {} in cluster {cluster}", ControllerId(log.id()))?;
    writeln!(out, "  Term:       {}", log.term())?;
    writeln!(out, "  Entries:    {entries}")?;
    writeln!(out, "  Committed:  up to {}", log.commit())?;
    writeln!(out, "  Snapshot:   {snapshot}")?;
    writeln!(out, "  Voters:     {}", list_controllers(&members.voters))?;
    writeln!(out, "  Learners:   {}", list_controllers(&members.learners))
}

fn list_controllers(ids: &BTreeSet<u64>) -> String {
    if ids.is_empty() {
        return "none".to_owned();
    }
    ids.iter().map(|id| ControllerId(*id).to_string()).collect::<Vec<_>>().join(", ")
}

fn print_entries(inspection: &Inspection<'_>, out: &mut dyn Write) -> Result<()> {
    writeln!(out, "\n{:<10}  {:<14}  {:<20}  ENTRY", "INDEX", "TERM", "TIME")?;
    inspection.read_entries(|entry| {
        let (time, text) = match &entry.content {
            Content::Command(envelope) => (format_time(envelope.at), describe_command(&envelope.command)?),
            Content::Members(changes) => (String::new(), describe_members(changes)),
            Content::Empty => (String::new(), "(start of a term)".to_owned()),
        };
        let note = if entry.committed { "" } else { "(may not be committed) " };
        writeln!(out, "{:<10}  {:<14}  {time:<20}  {note}{text}", entry.index, entry.term)?;
        Ok(())
    })
}

/// Formats a command as its name and the start of its fields.
fn describe_command(command: &Command) -> io::Result<String> {
    let json = serde_json::to_string(command)?;
    // A command is serialized as `{"NAME":{FIELDS}}`, which is printed as `NAME {FIELDS}`.
    let parts = json.strip_prefix("{\"").and_then(|rest| rest.strip_suffix('}'));
    let description = match parts.and_then(|rest| rest.split_once("\":")) {
        Some((name, fields)) => format!("{name} {fields}"),
        None => json,
    };
    Ok(match description.char_indices().nth(MAX_COMMAND_CHARS) {
        Some((end, _)) => format!("{}…", &description[..end]),
        None => description,
    })
}

fn describe_members(changes: &[MemberChange]) -> String {
    let describe = |change: &MemberChange| {
        let result = match change.kind {
            MemberChangeKind::Voter => "becomes a voter",
            MemberChangeKind::Learner => "becomes a learner",
            MemberChangeKind::Removed => "is removed",
        };
        format!("controller {} {result}", ControllerId(change.id))
    };
    changes.iter().map(describe).collect::<Vec<_>>().join(", ")
}

fn print_state(state: &State, index: u64, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "\nState after entry {index}")?;
    writeln!(out, "  Level:        {}", state.level())?;
    writeln!(out, "  Last change:  {}", format_time(state.now()))?;
    writeln!(out, "  Stacks:       {}", state.stacks().count())?;
    writeln!(out, "  Volumes:      {}", state.volumes().count())?;

    let controllers = state.controllers().map(|controller| {
        let role = if controller.votes { "voter" } else { "learner" };
        [controller.name.clone(), controller.id.to_string(), role.to_owned(), controller.address.clone()]
    });
    print_table(out, ["CONTROLLER", "ID", "ROLE", "ADDRESS"], controllers.collect())?;

    let running = count_running_tasks(state);
    let nodes = state.nodes().map(|node| {
        let tasks = running.by_node.get(&node.id).copied().unwrap_or_default();
        let state = node.status.state.to_string();
        let availability = node.availability.to_string();
        [node.name.clone(), node.id.to_string(), state, availability, tasks.to_string()]
    });
    print_table(out, ["NODE", "ID", "STATE", "AVAILABILITY", "RUNNING TASKS"], nodes.collect())?;

    let services = state.services().map(|service| {
        let tasks = running.by_service.get(&service.id).copied().unwrap_or_default();
        [service.name.to_string(), service.id.to_string(), tasks.to_string()]
    });
    print_table(out, ["SERVICE", "ID", "RUNNING TASKS"], services.collect())
}

#[derive(Default)]
struct RunningTasks {
    by_node: BTreeMap<NodeId, usize>,
    by_service: BTreeMap<ServiceId, usize>,
}

fn count_running_tasks(state: &State) -> RunningTasks {
    let mut running = RunningTasks::default();
    for task in state.tasks().filter(|task| task.status.state == TaskState::Running) {
        *running.by_service.entry(task.service).or_default() += 1;
        if let Some(node) = task.node {
            *running.by_node.entry(node).or_default() += 1;
        }
    }
    running
}

/// Prints a table with aligned columns after an empty line, or nothing if there are no rows.
fn print_table<const N: usize>(
    out: &mut dyn Write,
    header: [&str; N],
    rows: Vec<[String; N]>,
) -> io::Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    let mut lines = vec![header.map(str::to_owned)];
    lines.extend(rows);
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    writeln!(out)?;
    for line in &lines {
        let cells = line.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}"));
        writeln!(out, "{}", cells.collect::<Vec<_>>().join("  ").trim_end())?;
    }
    Ok(())
}

/// Formats a time in UTC.
pub(super) fn format_time(at: Timestamp) -> String {
    format_utc(to_system_time(at))
}
