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
    io::{self, BufWriter, Write, stderr, stdout},
};
use wharf_client::Transport;
use wharf_proto::logs::{Line, Merge};
use wharf_proto::missing_nodes::describe_missing_nodes;
use wharf_proto::v1::{LogsRequest, RemovedLogsRequest, history_api_client::HistoryApiClient};
use wharf_units::text::clean_output_line;

/// Maximum number of services and tasks whose logs are printed together. Each one needs a stream.
const MAX_STREAMS: usize = 64;
/// Number of bytes that are written at a time.
const BUFFER_SIZE: usize = 64 << 10;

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
    let mut print_existing = |mut lines: Vec<Line>| {
        if args.follow {
            lines.retain(|line| !line.origin.is_message());
        }
        printer.print(&lines)
    };
    match args.tail {
        // Each task of a slot has its own log, so the slot's last lines are only known when all logs are
        // read.
        Some(tail) => {
            let mut all = Vec::new();
            merge(&mut sources, |lines| {
                all.extend(lines);
                Ok(())
            })
            .await?;
            print_existing(keep_last_lines(all, tail))?;
        }
        // The followed streams below deliver the existing lines too.
        None if args.follow && args.grep.is_none() => {}
        None => merge(&mut sources, print_existing).await?,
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
    let mut batches = select_all(sources.into_iter().map(|source| Box::pin(source.into_batches())));
    while let Some(lines) = batches.next().await {
        printer.print(&lines?)?;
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
fn keep_last_lines(mut lines: Vec<Line>, tail: u64) -> Vec<Line> {
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    lines.reverse();
    lines.retain(|line| {
        if line.origin.is_message() {
            return true;
        }
        // The tasks of a slot have the same name, so they share a count.
        let count = counts.entry(line.origin.task.clone()).or_default();
        *count += 1;
        *count <= tail
    });
    lines.reverse();
    lines
}

/// Passes the lines of complete logs to `handle`, in the order of their timestamps.
async fn merge(sources: &mut [LogSource<'_>], mut handle: impl FnMut(Vec<Line>) -> Result<()>) -> Result<()> {
    let mut merge = Merge::new(sources.len());
    // All streams are opened at once, to save round trips.
    for first_lines in try_join_all(sources.iter_mut().map(LogSource::next)).await? {
        handle(merge.advance(first_lines))?;
    }
    while let Some(index) = merge.find_next_log() {
        handle(merge.advance(sources[index].next().await?))?;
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
    /// Prints lines with few writes. It holds none back, because the next ones may come much later.
    fn print(&mut self, lines: &[Line]) -> Result<()> {
        // Like docker compose, print both output streams of a container to standard output, for filters such
        // as grep.
        let mut output = BufWriter::with_capacity(BUFFER_SIZE, stdout().lock());
        for line in lines {
            if line.origin.is_message() {
                // A message keeps its place among the lines.
                output.flush()?;
                self.print_message(line)?;
                continue;
            }
            self.has_lines = true;
            if self.has_prefix {
                write_prefix(&mut output, &line.origin.task, self.coloured)?;
            }
            if self.timestamps {
                output.write_all(time::format_log_timestamp(line.at).as_bytes())?;
                output.write_all(b" ")?;
            }
            output.write_all(&line.text)?;
            output.write_all(b"\n")?;
        }
        Ok(output.flush()?)
    }

    fn print_message(&mut self, line: &Line) -> io::Result<()> {
        let message = clean_output_line(&String::from_utf8_lossy(&line.text));
        let note = &line.origin;
        if note.unreadable && note.nothing_read {
            // Each log has had a message of its own, and the command's result sums them up.
        } else if note.unreadable || note.missing_nodes.is_empty() {
            writeln!(stderr(), "wharf: {}: {message}", note.task)?;
        } else if self.printed_gaps.insert(message.clone()) {
            writeln!(stderr(), "wharf: {message}")?;
        }
        Ok(())
    }
}

/// Writes the prefix with the task's name. The colour depends only on the name.
fn write_prefix(output: &mut impl Write, task: &str, coloured: bool) -> io::Result<()> {
    if !coloured {
        output.write_all(task.as_bytes())?;
        return output.write_all(b" | ");
    }
    let sum = task.bytes().fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(byte)));
    // The terminal codes 31 to 36 are the colours from red to cyan.
    write!(output, "\x1b[{}m{task}\x1b[0m | ", 31 + sum % 6)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::LogEntry;

    #[test]
    fn the_last_lines_are_those_of_a_slot() {
        let entry = |task: &str, id: &str, line: &str| {
            Line::from(LogEntry {
                task: task.to_owned(),
                task_id: id.to_owned(),
                line: line.as_bytes().to_vec().into(),
                ..LogEntry::default()
            })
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
            kept.iter().map(|line| String::from_utf8_lossy(&line.text).into_owned()).collect()
        };
        assert_eq!(last(1), ["other", "three"]);
        assert_eq!(last(2), ["two", "other", "three"]);
        assert!(last(0).is_empty());
    }
}
