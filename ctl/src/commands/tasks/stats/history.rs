//! `wharf stats --since`: shows what services, replicas, nodes or routes have used.
//!
//! A history has one *series* for each object. Its period is divided into *steps*, and a series has one point
//! for each step. *Marks* are events such as deployments and restarts.

use crate::{
    cli::{Format, Stats},
    client::Client,
    failure::{Failure, Result},
    output::{self, fit_table, time},
};
use wharf_client::{MAX_MESSAGE_BYTES, Transport};
use wharf_proto::{
    display::format_bytes,
    history::{MAX_SERIES, RESTART, format_micros},
    missing_nodes::describe_missing_nodes,
    v1::{
        Kind, UsageHistory, UsageMark, UsagePoint, UsageRequest, UsageSeries,
        history_api_client::HistoryApiClient,
    },
};
use wharf_units::text::quote_name;

/// Largest number of rows in the table of one object.
const MAX_ROWS: u32 = 30;

/// Header of a column, and its text for a point.
type Column = (&'static str, fn(&UsagePoint) -> String);

const CPU: Column = ("CPU", |point| format!("{:.1}%", point.cpus * 100.0));
const MEMORY: Column = ("MEMORY", |point| format_bytes(point.memory));
const PEAK: Column =
    (
        "PEAK/REPLICA",
        |point| {
            if point.peak_memory == 0 { "-".to_owned() } else { format_bytes(point.peak_memory) }
        },
    );
const READ: Column = ("READ/S", |point| format_bytes(point.read));
const WRITTEN: Column = ("WRITTEN/S", |point| format_bytes(point.written));
const RECEIVED: Column = ("RECEIVED/S", |point| format_bytes(point.received));
const SENT: Column = ("SENT/S", |point| format_bytes(point.sent));
const DISK: Column = ("DISK", |point| format_bytes(point.disk_used));
const ROUTE_COLUMNS: [Column; 4] = [
    ("REQUESTS", |point| point.requests.to_string()),
    ("ERRORS", |point| point.errors.to_string()),
    ("SLOW", |point| point.slow_requests.to_string()),
    ("DURATION", |point| point.compute_mean_duration().map_or_else(|| "-".to_owned(), format_micros)),
];

fn list_columns(kind: Kind) -> &'static [Column] {
    match kind {
        Kind::Route => &ROUTE_COLUMNS,
        Kind::Node => &[CPU, MEMORY, DISK, READ, WRITTEN, RECEIVED, SENT],
        _ => &[CPU, MEMORY, PEAK, READ, WRITTEN, RECEIVED, SENT],
    }
}

/// Prints the steps of one object, or a summary of several.
///
/// # Errors
/// If a time is not valid, or nothing was measured.
pub(super) async fn print_history(client: &Client, args: &Stats) -> Result<()> {
    let parse_time =
        |text: &Option<String>| text.as_deref().map_or(Ok(0), time::parse_time).map_err(Failure::usage);
    let (kind, nouns) = match (args.nodes, args.routes) {
        (true, _) => (Kind::Node, "nodes"),
        (_, true) => (Kind::Route, "routes"),
        _ => (Kind::Service, "services"),
    };
    let since = parse_time(&args.since)?;
    let until = parse_time(&args.until)?;
    // 0 points means as many as possible.
    let request = UsageRequest {
        kind: kind.into(),
        names: args.targets.clone(),
        since,
        until,
        points: 0,
        by_replica: args.replicas,
    };
    let mut history = read_usage(client, &request).await?;
    // A single object gets a row for each step, so ask again with fewer, longer steps.
    if args.output == Format::Table && history.series.len() == 1 {
        history = read_usage(client, &UsageRequest { points: MAX_ROWS, ..request }).await?;
    }
    if let Some(gap) = describe_missing_nodes(&history.missing_nodes, "measurements") {
        eprintln!("wharf: {gap}");
    }
    if history.truncated {
        eprintln!("wharf: this shows only {MAX_SERIES} {nouns}; name the ones that you need");
    }
    if history.series.is_empty() {
        let names = if args.targets.is_empty() {
            String::new()
        } else {
            format!(" named {}", args.targets.join(" or "))
        };
        let hint = if kind == Kind::Service { "; for nodes or routes, add --nodes or --routes" } else { "" };
        return Err(Failure::not_found(format!(
            "there are no measurements of {nouns}{names} in this time{hint}"
        )));
    }
    let text = match args.output {
        Format::Json | Format::Yaml => return output::print_value(&history, args.output),
        Format::Name => {
            history.series.iter().map(|series| format!("{}\n", quote_name(find_name(kind, series)))).collect()
        }
        Format::Table if history.series.len() > 1 => render_summary(kind, &history),
        Format::Table | Format::Wide => render_steps(kind, &history),
    };
    super::print_text(&text)?;
    if args.output != Format::Name
        && has_replica_column(kind, &history)
        && history.series.iter().any(|series| series.replica.is_empty())
    {
        eprintln!(
            "note: replica - has the proxy's own answers, such as redirects, and requests stored only as sums"
        );
    }
    Ok(())
}

async fn read_usage(client: &Client, request: &UsageRequest) -> Result<UsageHistory> {
    let read = |transport: Transport| async move {
        let mut api = HistoryApiClient::new(transport).max_decoding_message_size(MAX_MESSAGE_BYTES);
        api.read_usage(request.clone()).await
    };
    client.call_service(read).await
}

/// Returns the name of a series. The part of a replica in a route has the name of the route.
fn find_name(kind: Kind, series: &UsageSeries) -> &str {
    if kind == Kind::Route || series.replica.is_empty() { &series.name } else { &series.replica }
}

/// Returns whether the rows of a route need a column for their replica.
fn has_replica_column(kind: Kind, history: &UsageHistory) -> bool {
    kind == Kind::Route && history.series.iter().any(|series| !series.replica.is_empty())
}

/// Returns the first cells of a series' rows.
fn list_name_cells(kind: Kind, series: &UsageSeries, has_replicas: bool) -> Vec<String> {
    let replica = if series.replica.is_empty() { "-" } else { series.replica.as_str() };
    [find_name(kind, series)].into_iter().chain(has_replicas.then_some(replica)).map(str::to_owned).collect()
}

/// Returns a row for each step of each series.
fn render_steps(kind: Kind, history: &UsageHistory) -> String {
    let columns = list_columns(kind);
    let has_events = kind != Kind::Route;
    let has_replicas = has_replica_column(kind, history);
    let mut headers = if has_replicas { vec!["NAME", "REPLICA", "TIME"] } else { vec!["NAME", "TIME"] };
    headers.extend(columns.iter().map(|(header, _)| *header));
    if has_events {
        headers.push("EVENTS");
    }
    let mut rows = Vec::new();
    for series in &history.series {
        for point in &series.points {
            let mut row = list_name_cells(kind, series, has_replicas);
            row.push(time::format_timestamp(point.at));
            row.extend(columns.iter().map(|(_, format)| format(point)));
            // A mark names its service, but not its node. So a node only gets marks if it is the only series.
            let belongs_to_row = |mark: &&UsageMark| {
                (point.at..point.at + history.step).contains(&mark.at)
                    && (mark.service == find_name(kind, series)
                        || (mark.service == series.name && mark.kind != RESTART)
                        || history.series.len() == 1)
            };
            let mut events =
                Vec::from_iter(history.marks.iter().filter(belongs_to_row).map(UsageMark::describe));
            events.dedup();
            if has_events {
                row.push(events.join(", "));
            }
            rows.push(row);
        }
    }
    fit_table(headers, rows).render()
}

/// Returns a row for each series: its means and the highest means of a step, or for a route its sums.
fn render_summary(kind: Kind, history: &UsageHistory) -> String {
    let columns = list_columns(kind);
    let extra_headers: &[&str] = match kind {
        Kind::Route => &[],
        Kind::Node => &["MAX AVG CPU", "MAX AVG MEMORY"],
        _ => &["MAX AVG CPU", "MAX AVG MEMORY", "RESTARTS"],
    };
    let has_replicas = has_replica_column(kind, history);
    let headers = ["NAME"].into_iter().chain(has_replicas.then_some("REPLICA"));
    let headers = headers.chain(columns.iter().map(|(header, _)| *header));
    let headers = Vec::from_iter(headers.chain(extra_headers.iter().copied()));
    let mut rows = Vec::new();
    for series in &history.series {
        let (mean, highest) = summarize(series);
        let restarts = history
            .marks
            .iter()
            .filter(|mark| mark.kind == RESTART && mark.service == find_name(kind, series));
        let restarts = restarts.map(|mark| mark.count).fold(0, u64::saturating_add);
        let mut row = list_name_cells(kind, series, has_replicas);
        row.extend(columns.iter().map(|(_, format)| format(&mean)));
        let (_, format_cpu) = CPU;
        let (_, format_memory) = MEMORY;
        let extra_cells = [format_cpu(&highest), format_memory(&highest), restarts.to_string()];
        // Nodes and routes have only the first of these columns, or none.
        row.extend(extra_cells.into_iter().take(extra_headers.len()));
        rows.push(row);
    }
    fit_table(headers, rows).render()
}

/// Returns two points. The first has the means of a series, except for the counters of requests, which are
/// sums, and for the peak. The second has its highest means of CPU and memory.
fn summarize(series: &UsageSeries) -> (UsagePoint, UsagePoint) {
    let mut sum = UsagePoint::default();
    let mut highest = UsagePoint::default();
    for point in &series.points {
        sum.add(point);
        highest.cpus = highest.cpus.max(point.cpus);
        highest.memory = highest.memory.max(point.memory);
    }
    let count = series.points.len().max(1) as u64;
    sum.cpus /= count as f64;
    let UsagePoint { memory, read, written, received, sent, disk_used, .. } = &mut sum;
    for value in [memory, read, written, received, sent, disk_used] {
        *value /= count;
    }
    (sum, highest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_has_means_and_highest_values_and_steps_have_their_events() {
        let point = |at, cpus, memory| UsagePoint {
            at,
            cpus,
            memory,
            peak_memory: memory * 2,
            ..UsagePoint::default()
        };
        let name = "a/b".to_owned();
        let points = vec![point(60_000, 0.5, 1024), point(120_000, 1.5, 3072)];
        let marks =
            vec![UsageMark { at: 120_000, kind: RESTART.to_owned(), service: name.clone(), count: 2 }];
        let series = vec![UsageSeries { name, stack: "a".to_owned(), points, replica: String::new() }];
        let history = UsageHistory { series, marks, step: 60_000, ..UsageHistory::default() };
        let last_row =
            |table: String| table.lines().last().unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(
            last_row(render_summary(Kind::Service, &history)),
            "a/b 100.0% 2KiB 6KiB 0B 0B 0B 0B 150.0% 3KiB 2"
        );
        assert_eq!(
            last_row(render_steps(Kind::Service, &history)),
            "a/b 1970-01-01T00:02:00Z 150.0% 3KiB 6KiB 0B 0B 0B 0B a/b restarted 2 times"
        );
    }
}
