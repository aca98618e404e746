//! `wharf proxy logs`: prints requests from the access logs of the nodes.

use crate::{
    cli::{AuditFormat, ProxyLogs},
    client::Client,
    failure::{Failure, Result},
    output::{
        Table, print_json_line, print_line,
        time::{format_exact_time, parse_time},
    },
};
use serde_json::Value;
use wharf_proto::{
    missing_nodes::describe_missing_nodes,
    proxy_log::MAX_LINES,
    v1::{MissingNode, ProxyLog, ReadProxyLogRequest},
};

/// Number of requests without `--since` and `--tail`.
const DEFAULT_TAIL: u32 = 50;

/// Prints the latest matching requests of all nodes, and says what the list lacks.
///
/// # Errors
/// If a time is not valid, or the request fails.
pub(super) async fn print_requests(client: &Client, args: ProxyLogs) -> Result<()> {
    let parse = |option, text: Option<&str>| {
        text.map(parse_time).transpose().map_err(|reason| Failure::usage(format!("{option}: {reason}")))
    };
    let request = ReadProxyLogRequest {
        since: parse("--since", args.since.as_deref())?,
        until: parse("--until", args.until.as_deref())?,
        tail: args.tail.unwrap_or(if args.since.is_some() { MAX_LINES } else { DEFAULT_TAIL }),
        node: args.node.unwrap_or_default(),
        only_problems: args.problems,
        names: args.names,
        statuses: args.status,
        min_duration: args.slower_than.map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        readable: None,
    };
    let log = client.call_proxy(async |mut api| api.read_proxy_log(request.clone()).await).await?;
    let entries = merge_entries(&log);
    // A controller of the previous release sends that many lines for each node.
    let entries = &entries[entries.len().saturating_sub(request.tail as usize)..];
    match args.output {
        AuditFormat::Json => entries.iter().try_for_each(print_json_line)?,
        AuditFormat::Table if entries.is_empty() => eprintln!("no requests found"),
        AuditFormat::Table => print_line(render_table(entries).trim_end())?,
    }
    if log.truncated && args.tail.is_none_or(|tail| entries.len() < tail as usize) {
        let oldest = entries.first().and_then(|entry| entry["StartUTC"].as_str());
        let step = oldest.and_then(|time| parse_time(time).ok()).map_or_else(
            || "raise --tail".to_owned(),
            |millis| format!("add --until {}", format_exact_time(millis)),
        );
        eprintln!("wharf: these are only the last {} requests; for earlier ones, {step}", entries.len());
    }
    report_missing_nodes(&log.missing_nodes, args.output)
}

/// Names the nodes whose requests are missing. In JSON, they also get a last line of their own.
fn report_missing_nodes(nodes: &[MissingNode], format: AuditFormat) -> Result<()> {
    let Some(gap) = describe_missing_nodes(nodes, "requests") else { return Ok(()) };
    eprintln!("wharf: {gap}");
    if format == AuditFormat::Json {
        print_json_line(&serde_json::json!({ "missing_nodes": nodes }))?;
    }
    Ok(())
}

/// Returns the requests of all nodes, by the time of their start. Each node sends lines of JSON, whose fields
/// are named as in Traefik's access log. `Duration` is in nanoseconds.
fn merge_entries(log: &ProxyLog) -> Vec<Value> {
    let mut entries = Vec::new();
    for (node, lines) in &log.nodes {
        for mut entry in
            lines.lines().filter_map(|line| serde_json::from_str::<serde_json::Map<String, Value>>(line).ok())
        {
            entry.insert("Node".to_owned(), node.as_str().into());
            entries.push(Value::Object(entry));
        }
    }
    entries.sort_by(|one, other| one["StartUTC"].as_str().cmp(&other["StartUTC"].as_str()));
    entries
}

fn render_table(entries: &[Value]) -> String {
    let mut table =
        Table::new(&["TIME", "NODE", "CLIENT", "REQUEST", "STATUS", "MS", "ROUTE", "TASK", "PROBLEM"]);
    for entry in entries {
        let read = |name: &str| entry[name].as_str().unwrap_or_default().to_owned();
        let request = format!("{} {}{}", read("RequestMethod"), read("RequestHost"), read("RequestPath"));
        table.add_row(vec![
            read("StartUTC"),
            read("Node"),
            read("ClientHost"),
            request.chars().take(80).collect(),
            entry["DownstreamStatus"].to_string(),
            (entry["Duration"].as_u64().unwrap_or(0) / 1_000_000).to_string(),
            entry["RouterName"].as_str().map(|name| format!("{}/{name}", read("Stack"))).unwrap_or_default(),
            read("Task"),
            read("Problem"),
        ]);
    }
    table.render()
}
