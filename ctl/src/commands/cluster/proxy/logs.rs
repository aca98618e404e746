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
use serde::Deserialize;
use serde_json::{Map, Value};
use wharf_proto::{
    missing_nodes::describe_missing_nodes,
    proxy_log::MAX_LINES,
    v1::{MissingNode, ProxyLog, ReadProxyLogRequest},
};

/// Number of requests without `--since` and `--tail`.
const DEFAULT_TAIL: u32 = 50;

/// Request in the log of a node.
struct Entry<'a> {
    node: &'a str,
    /// JSON object with all fields.
    line: &'a str,
    fields: ShownFields,
}

/// The fields of a line that the table shows. They are named as in Traefik's access log.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ShownFields {
    #[serde(rename = "StartUTC")]
    start: String,
    client_host: String,
    request_method: String,
    request_host: String,
    request_path: String,
    downstream_status: u32,
    /// Nanoseconds.
    duration: u64,
    stack: String,
    router_name: Option<String>,
    task: String,
    problem: Option<String>,
}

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
        AuditFormat::Json => entries.iter().try_for_each(print_all_fields)?,
        AuditFormat::Table if entries.is_empty() => eprintln!("no requests found"),
        AuditFormat::Table => print_line(render_table(entries).trim_end())?,
    }
    if log.truncated && args.tail.is_none_or(|tail| entries.len() < tail as usize) {
        let oldest = entries.first().map(|entry| entry.fields.start.as_str());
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

/// Returns the requests of all nodes, by the time of their start.
fn merge_entries(log: &ProxyLog) -> Vec<Entry<'_>> {
    let mut entries = Vec::new();
    for (node, lines) in &log.nodes {
        for line in lines.lines() {
            if let Ok(fields) = serde_json::from_str(line) {
                entries.push(Entry { node, line, fields });
            }
        }
    }
    entries.sort_by(|one, other| one.fields.start.cmp(&other.fields.start));
    entries
}

fn print_all_fields(entry: &Entry<'_>) -> Result<()> {
    let Ok(mut fields) = serde_json::from_str::<Map<String, Value>>(entry.line) else { return Ok(()) };
    fields.insert("Node".to_owned(), entry.node.into());
    print_json_line(&fields)
}

fn render_table(entries: &[Entry<'_>]) -> String {
    let mut table =
        Table::new(&["TIME", "NODE", "CLIENT", "REQUEST", "STATUS", "MS", "ROUTE", "TASK", "PROBLEM"]);
    for Entry { node, fields, .. } in entries {
        let request = format!("{} {}{}", fields.request_method, fields.request_host, fields.request_path);
        table.add_row(vec![
            fields.start.clone(),
            (*node).to_owned(),
            fields.client_host.clone(),
            format!("{request:.80}"),
            fields.downstream_status.to_string(),
            (fields.duration / 1_000_000).to_string(),
            fields.router_name.as_ref().map(|name| format!("{}/{name}", fields.stack)).unwrap_or_default(),
            fields.task.clone(),
            fields.problem.clone().unwrap_or_default(),
        ]);
    }
    table.render()
}
