//! `wharf logs`: prints the logs of stacks, services and tasks.

mod source;

use crate::{
    cli::Logs,
    client::Client,
    failure::{Failure, Result},
    names::{self, ResolvedName},
    output::{time, use_colours},
};
use futures::{StreamExt, future::try_join_all, stream::select_all};
use source::LogSource;
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Write, stderr, stdout},
};
use wharf_client::Transport;
use wharf_proto::missing_nodes::describe_missing_nodes;
use wharf_proto::v1::{LogEntry, LogsRequest, RemovedLogsRequest, history_api_client::HistoryApiClient};
use wharf_units::text::clean_output_line;

/// Maximum number of services and tasks whose logs are printed together. Each one needs a stream.
const MAX_STREAMS: usize = 64;

/// Prints the logs of tasks, and new lines with `--follow`.
///
/// # Errors
/// If an object does not exist, no controller is reachable, no log can be read, or that of a single task is
/// incomplete.
pub(crate) async fn print_logs(client: &Client, args: Logs) -> Result<()> {
    let parse_time =
        |text: &Option<String>| text.as_deref().map_or(Ok(0), time::parse_time).map_err(Failure::usage);
    let since = parse_time(&args.since)?;
    let until = parse_time(&args.until)?;
    let mut targets = names::resolve_services_and_tasks(client, &args.targets, |_| true).await?;
    // A time range can reach back to tasks that no longer exist, so it implies `--all`.
    let includes_removed = args.all || args.since.is_some() || args.until.is_some();
    if includes_removed {
        add_removed_services(client, &args.targets, &mut targets).await?;
    }
    if targets.len() > MAX_STREAMS {
        let found = targets.len();
        return Err(Failure::usage(format!(
            "cannot read the logs of {found} services at the same time; select up to {MAX_STREAMS}"
        )));
    }
    // The controller may wait for a task to start only if the user has named a single task or service. In a
    // stack, waiting would hold back the lines of the other services.
    let is_single_task = matches!(&targets[..], [ResolvedName::Task(_)]);
    let may_wait = is_single_task || is_one_named_service(&targets, &args.targets);
    let create_source = |target: ResolvedName| {
        let (ResolvedName::Stack(target) | ResolvedName::Service(target) | ResolvedName::Task(target)) =
            target;
        let tail = args.tail;
        let no_wait = !may_wait || args.follow;
        let request = LogsRequest {
            target,
            tail,
            since,
            until,
            no_wait,
            finds_removed: true,
            all: includes_removed,
            pattern: args.grep.clone().unwrap_or_default(),
            ..LogsRequest::default()
        };
        LogSource::new(client, request)
    };
    let mut sources: Vec<LogSource<'_>> = targets.into_iter().map(create_source).collect();
    let mut printer = Printer {
        has_lines: false,
        printed_gaps: BTreeSet::new(),
        timestamps: args.timestamps,
        has_prefix: !args.no_log_prefix,
        coloured: use_colours() && !args.no_color,
    };
    // First print the existing lines, sorted by time. The followed streams below repeat the messages.
    let mut print_existing =
        |entry: &LogEntry| if args.follow && entry.is_message() { Ok(()) } else { printer.print(entry) };
    match args.tail {
        // Each task of a slot has its own log, so the slot's last lines are only known when all logs are
        // read.
        Some(tail) => {
            let mut entries = Vec::new();
            merge(&mut sources, |entry| {
                entries.push(entry);
                Ok(())
            })
            .await?;
            keep_last_lines(entries, tail).iter().try_for_each(&mut print_existing)?;
        }
        // The followed streams below deliver the existing lines too.
        None if args.follow && args.grep.is_none() => {}
        None => merge(&mut sources, |entry| print_existing(&entry)).await?,
    }
    if !args.follow {
        let is_incomplete = sources.iter().any(LogSource::is_incomplete);
        if is_incomplete && sources.iter().all(LogSource::has_read_nothing) {
            return Err(Failure::failed("no log could be read"));
        }
        // One unreadable log only fails the command if the user has named this task, because a service may
        // keep tasks on lost nodes for a long time.
        if is_incomplete && is_single_task {
            return Err(Failure::failed("the log is incomplete"));
        }
        if args.grep.is_some() && !printer.has_lines {
            eprintln!("wharf: no line matches");
        }
        return Ok(());
    }
    for source in &mut sources {
        source.follow();
    }
    let mut entries = select_all(sources.into_iter().map(|source| Box::pin(source.entries())));
    while let Some(entry) = entries.next().await {
        printer.print(&entry?)?;
    }
    Ok(())
}

/// Returns whether the only target is a service that the user has named, and not the only service of a named
/// stack.
fn is_one_named_service(targets: &[ResolvedName], names: &[String]) -> bool {
    match (targets, names) {
        ([ResolvedName::Service(full)], [given]) => full == given || full.ends_with(&format!("/{given}")),
        _ => false,
    }
}

/// For each stack among `names`, adds its removed services whose logs still exist to `targets`. The latest
/// come first, until there are `MAX_STREAMS` targets.
async fn add_removed_services(
    client: &Client,
    names: &[String],
    targets: &mut Vec<ResolvedName>,
) -> Result<()> {
    for name in names {
        // Only the names of existing stacks matter, which `targets` has as their services. If the name itself
        // is a target, it is a service, a task, or a removed stack, whose logs the controller finds by
        // itself.
        let is_named = |target: &ResolvedName| match target {
            ResolvedName::Service(full) => full.split_once('/').is_some_and(|(_, short)| short == name),
            ResolvedName::Stack(given) | ResolvedName::Task(given) => given == name,
        };
        let name = match name.strip_suffix('/') {
            Some(stack) => stack,
            None if name.contains('/') || targets.iter().any(is_named) => continue,
            None => name.as_str(),
        };
        let list = |transport: Transport| async move {
            let mut api = HistoryApiClient::new(transport);
            api.list_removed_logs(RemovedLogsRequest { name: name.to_owned() }).await
        };
        let mut removed = client.call_service(list).await?;
        // The logs themselves name the nodes that were removed in the requested time.
        removed.missing_nodes.retain(|node| !node.is_removed);
        let mut left_out = 0;
        for log in removed.logs.into_iter().rev().filter(|log| log.stack == name) {
            let service = ResolvedName::Service(log.service);
            if targets.contains(&service) {
                continue;
            }
            if targets.len() < MAX_STREAMS {
                targets.push(service);
            } else {
                left_out += 1;
            }
        }
        if left_out > 0 {
            eprintln!(
                "wharf: {name}: the logs of {left_out} older removed tasks are left out; name their services"
            );
        }
        if let Some(gap) = describe_missing_nodes(&removed.missing_nodes, "removed services") {
            eprintln!("wharf: {name}: {gap}");
        }
    }
    Ok(())
}

/// Returns the last lines of each slot. They come from its current task, and from previous tasks if the
/// current task has printed too few lines.
fn keep_last_lines(entries: Vec<LogEntry>, tail: u64) -> Vec<LogEntry> {
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    let mut kept: Vec<LogEntry> = entries
        .into_iter()
        .rev()
        .filter(|entry| {
            // The tasks of a slot have the same name, so they share a count.
            let count = counts.entry(entry.task.clone()).or_default();
            if entry.is_message() {
                return true;
            }
            *count += 1;
            *count <= tail
        })
        .collect();
    kept.reverse();
    kept
}

/// Passes the entries of complete logs to `handle`, in the order of their timestamps.
async fn merge(sources: &mut [LogSource<'_>], mut handle: impl FnMut(LogEntry) -> Result<()>) -> Result<()> {
    // Next entry of each source, or `None` at its end.
    let mut next_entries = try_join_all(sources.iter_mut().map(LogSource::next)).await?;
    let time = |entry: &Option<LogEntry>| entry.as_ref().map(LogEntry::sort_key);
    while let Some((earliest, _)) = next_entries
        .iter()
        .enumerate()
        .filter_map(|(index, entry)| Some((index, time(entry)?)))
        .min_by_key(|(_, at)| *at)
    {
        let next = sources[earliest].next().await?;
        if let Some(entry) = std::mem::replace(&mut next_entries[earliest], next) {
            handle(entry)?;
        }
    }
    Ok(())
}

/// Printer for log lines, each with the name of its task.
struct Printer {
    timestamps: bool,
    has_prefix: bool,
    coloured: bool,
    /// True once a line is printed.
    has_lines: bool,
    /// Messages about whole nodes. Each service of a stack has the same ones.
    printed_gaps: BTreeSet<String>,
}

impl Printer {
    fn print(&mut self, entry: &LogEntry) -> Result<()> {
        if entry.is_message() {
            let message = clean_output_line(&String::from_utf8_lossy(&entry.line));
            if entry.unreadable && entry.nothing_read {
                // Each log has had a message of its own, and the command's result sums them up.
            } else if entry.unreadable || entry.missing_nodes.is_empty() {
                writeln!(stderr(), "wharf: {}: {message}", entry.task)?;
            } else if self.printed_gaps.insert(message.clone()) {
                writeln!(stderr(), "wharf: {message}")?;
            }
            return Ok(());
        }
        self.has_lines = true;
        let mut line =
            if self.has_prefix { format_prefix(&entry.task, self.coloured) } else { String::new() };
        if self.timestamps {
            line.push_str(&time::format_log_timestamp(entry.at));
            line.push(' ');
        }
        let mut line = line.into_bytes();
        line.extend_from_slice(&entry.line);
        line.push(b'\n');
        // Like docker compose, print both output streams of a container to standard output, for filters such
        // as grep.
        Ok(stdout().lock().write_all(&line)?)
    }
}

/// Returns the prefix with the task's name. The colour depends only on the name.
fn format_prefix(task: &str, coloured: bool) -> String {
    if !coloured {
        return format!("{task} | ");
    }
    let sum = task.bytes().fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(byte)));
    // The terminal codes 31 to 36 are the colours from red to cyan.
    format!("\x1b[{}m{task}\x1b[0m | ", 31 + sum % 6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_those_of_a_slot() {
        let entry = |task: &str, id: &str, line: &str| LogEntry {
            task: task.to_owned(),
            task_id: id.to_owned(),
            line: line.as_bytes().to_vec().into(),
            ..LogEntry::default()
        };
        // The first task of slot 1 has failed.
        let entries = vec![
            entry("shop/web.1", "a", "one"),
            entry("shop/web.1", "a", "two"),
            entry("shop/web.2", "b", "other"),
            entry("shop/web.1", "c", "three"),
        ];
        let last = |tail| -> Vec<String> {
            let kept = keep_last_lines(entries.clone(), tail);
            kept.iter().map(|entry| String::from_utf8_lossy(&entry.line).into_owned()).collect()
        };
        assert_eq!(last(1), ["other", "three"]);
        assert_eq!(last(2), ["two", "other", "three"]);
        assert!(last(0).is_empty());
    }
}
