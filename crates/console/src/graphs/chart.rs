//! Draws a history. The SVG has only lines, and stretches to any width. All texts are HTML around it, so they keep their size on a
//! phone, and they state what the lines show.

use std::{collections::BTreeMap, fmt::Write as _};

use maud::{Markup, html};
use wharf_proto::{
    history::{DEPLOYMENT, MINUTE, describe_missing_nodes, format_micros, format_size},
    v1::{Kind, UsageHistory, UsageMark, UsagePoint},
};

use crate::html::{count, render_time};

/// Size of the drawing.
const WIDTH: u64 = 1000;
const HEIGHT: f64 = 100.0;
/// Largest number of marks that are listed as text.
const MAX_LISTED_MARKS: usize = 30;

#[derive(Clone, Copy, PartialEq)]
enum Unit {
    /// Percent of one CPU.
    Percent,
    Bytes,
    BytesPerSecond,
    /// Number in one step.
    Count,
    Micros,
}

impl Unit {
    fn format(self, value: f64) -> String {
        match self {
            Unit::Percent if value < 10.0 => format!("{value:.1} %"),
            Unit::Percent => format!("{value:.0} %"),
            Unit::Bytes => format_size(value as u64),
            Unit::BytesPerSecond => format!("{}/s", format_size(value as u64)),
            Unit::Count => format!("{value:.0}"),
            Unit::Micros => format_micros(value as u64),
        }
    }

    /// Returns a round value for the top of a graph. It has a minimum, because noise would look like load.
    fn choose_top(self, highest: f64) -> f64 {
        let least = match self {
            Unit::Bytes | Unit::BytesPerSecond => return highest.max(1024.0).log2().ceil().exp2(),
            Unit::Percent | Unit::Count => highest.max(10.0),
            Unit::Micros => highest.max(10_000.0),
        };
        let power = 10_f64.powf(least.log10().floor());
        [1.0, 2.0, 5.0].into_iter().find(|factor| factor * power >= least).unwrap_or(10.0) * power
    }
}

/// Name of a line, and its value at a point.
type Line = (&'static str, fn(&UsagePoint) -> Option<f64>);

struct Graph {
    title: &'static str,
    unit: Unit,
    lines: &'static [Line],
}

const CPU: Graph =
    Graph { title: "CPU", unit: Unit::Percent, lines: &[("Of one CPU", |at| Some(at.cpus * 100.0))] };
const MEMORY: Graph =
    Graph { title: "Memory", unit: Unit::Bytes, lines: &[("Used", |at| Some(at.memory as f64))] };
const DISK_SPACE: Graph = Graph {
    title: "Disk space",
    unit: Unit::Bytes,
    lines: &[("Used or reserved", |at| Some(at.disk_used as f64))],
};
const DISK: Graph = Graph {
    title: "Disk",
    unit: Unit::BytesPerSecond,
    lines: &[("Read", |at| Some(at.read as f64)), ("Written", |at| Some(at.written as f64))],
};
const NETWORK: Graph = Graph {
    title: "Network",
    unit: Unit::BytesPerSecond,
    lines: &[("Received", |at| Some(at.received as f64)), ("Sent", |at| Some(at.sent as f64))],
};
const REQUESTS: Graph =
    Graph { title: "Requests", unit: Unit::Count, lines: &[("All", |at| Some(at.requests as f64))] };
const ERRORS: Graph = Graph {
    title: "Errors and slow requests",
    unit: Unit::Count,
    lines: &[("Status 5xx", |at| Some(at.errors as f64)), ("Over 1.2 s", |at| Some(at.slow_requests as f64))],
};
const TIMES: Graph = Graph {
    title: "Time of a request",
    unit: Unit::Micros,
    lines: &[("Duration", |at| at.compute_mean_duration().map(|micros| micros as f64))],
};

pub(super) fn render_note(text: &str) -> Markup {
    html! { p .card .empty { (text) } }
}

pub(super) fn render_history(kind: Kind, history: &UsageHistory) -> Markup {
    let graphs: &[Graph] = match kind {
        Kind::Node => &[CPU, MEMORY, DISK, NETWORK, DISK_SPACE],
        Kind::Route => &[REQUESTS, ERRORS, TIMES],
        _ => &[CPU, MEMORY, DISK, NETWORK],
    };
    let points = list_points(kind, history);
    let (is_deployed, has_restarted) = (
        history.marks.iter().any(|mark| mark.kind == DEPLOYMENT),
        history.marks.iter().any(|mark| mark.kind != DEPLOYMENT),
    );
    html! {
        @if let Some(gap) = describe_missing_nodes(&history.missing_nodes, "measurements") {
            p .graphs-gap .warning { "Incomplete: " (gap) "." }
        }
        @if points.is_empty() {
            (render_note(if kind == Kind::Route { "No requests in this time." } else { "No measurements in this time." }))
        } @else {
            div .graphs { @for graph in graphs { (render_graph(graph, history, &points)) } }
            ul .legend {
                li { "Each step has " (count(history.step / MINUTE, "minute")) "." }
                @if is_deployed { li .key .deployment { "Deployment" } }
                @if has_restarted { li .key .restart { "Restart" } }
            }
        }
        @if !history.marks.is_empty() {
            details #graph-marks {
                summary { "Marks in the graphs" }
                ul .card .events {
                    @for mark in history.marks.iter().rev().take(MAX_LISTED_MARKS) {
                        li { span { (mark.describe()) } (render_time(mark.at, "weekday")) }
                    }
                }
            }
        }
    }
}

/// Returns the points of all series together. A container's name can have belonged to several stacks.
fn list_points(kind: Kind, history: &UsageHistory) -> Vec<UsagePoint> {
    let mut points: BTreeMap<u64, UsagePoint> = BTreeMap::new();
    for point in history.series.iter().flat_map(|series| &series.points) {
        points.entry(point.at).or_insert(UsagePoint { at: point.at, ..UsagePoint::default() }).add(point);
    }
    // A route without requests has no points, but that is a measurement, too.
    if kind == Kind::Route && !points.is_empty() {
        for at in (history.since..history.until).step_by(history.step.max(1) as usize) {
            points.entry(at).or_insert(UsagePoint { at, ..UsagePoint::default() });
        }
    }
    points.into_values().collect()
}

fn compute_x(history: &UsageHistory, at: u64) -> u64 {
    at.saturating_sub(history.since) * WIDTH / history.until.saturating_sub(history.since).max(1)
}

fn render_graph(graph: &Graph, history: &UsageHistory, points: &[UsagePoint]) -> Markup {
    let read_line = |(name, read): &Line| {
        (*name, Vec::from_iter(points.iter().filter_map(|point| Some((point.at, read(point)?)))))
    };
    let lines: Vec<(&str, Vec<(u64, f64)>)> = graph.lines.iter().map(read_line).collect();
    let highest = lines.iter().flat_map(|(_, values)| values).map(|(_, value)| *value).fold(0.0, f64::max);
    let top = graph.unit.choose_top(highest);
    // One mark of each kind is enough for a place.
    let marks: BTreeMap<(u64, bool), &UsageMark> = history
        .marks
        .iter()
        .map(|mark| ((compute_x(history, mark.at), mark.kind == DEPLOYMENT), mark))
        .collect();
    html! {
        figure .card .graph {
            figcaption { h3 { (graph.title) } span .muted { "0 to " (graph.unit.format(top)) } }
            svg viewBox="0 0 1000 100" preserveAspectRatio="none" role="img" aria-label={ "Graph of " (graph.title) ". Its numbers follow." } {
                path .grid d="M0 0H1000M0 50H1000M0 100H1000M500 0V100" {}
                @for ((x, is_deployment), mark) in &marks {
                    path class=(if *is_deployment { "deployment" } else { "restart" }) d={ "M" (x) " 0V100" } { title { (mark.describe()) } }
                }
                @for (number, (_, values)) in lines.iter().enumerate() {
                    path class={ "line" (number) } d=(draw_steps(history, values, top)) {}
                }
            }
            p .axis { @for at in [history.since, history.since.midpoint(history.until), history.until] { (render_time(at, "weekday")) } }
            ul .legend {
                @for (number, (name, values)) in lines.iter().enumerate() {
                    li class={ "key line" (number) } { (name) ": " (render_numbers(graph.unit, values)) }
                }
            }
        }
    }
}

/// Returns a path with a level for each value. A step without a value is a gap.
fn draw_steps(history: &UsageHistory, values: &[(u64, f64)], top: f64) -> String {
    let (mut path, mut last_end) = (String::new(), None);
    for (at, value) in values {
        let (end, y) = (at + history.step, HEIGHT * (1.0 - value / top));
        // Writing to a string cannot fail.
        let _ = if last_end.replace(end) == Some(*at) {
            write!(path, "V{y:.0}H{}", compute_x(history, end))
        } else {
            write!(path, "M{} {y:.0}H{}", compute_x(history, *at), compute_x(history, end))
        };
    }
    path
}

/// Renders what a line shows: its sum or mean, and its highest value.
fn render_numbers(unit: Unit, values: &[(u64, f64)]) -> Markup {
    let sum: f64 = values.iter().map(|(_, value)| value).sum();
    html! {
        @if let Some((at, highest)) = values.iter().max_by(|a, b| a.1.total_cmp(&b.1)).filter(|_| sum > 0.0) {
            @if unit == Unit::Count { "total " b { (unit.format(sum)) } } @else { "mean " b { (unit.format(sum / values.len() as f64)) } }
            ", highest " b { (unit.format(*highest)) } " on " (render_time(*at, "weekday"))
        } @else { "none" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::UsageSeries;

    fn create_history(points: &[(u64, f64)]) -> UsageHistory {
        let create =
            |&(minute, cpus): &(u64, f64)| UsagePoint { at: minute * MINUTE, cpus, ..UsagePoint::default() };
        let series =
            vec![UsageSeries { points: points.iter().map(create).collect(), ..UsageSeries::default() }];
        UsageHistory { series, since: 0, until: 10 * MINUTE, step: MINUTE, ..UsageHistory::default() }
    }

    #[test]
    fn a_graph_has_gaps_marks_and_its_numbers_as_text() {
        let mut history = create_history(&[(1, 0.5), (2, 1.5), (9, 1.0)]);
        let service = "<b>".to_owned();
        history.marks.push(UsageMark { at: 5 * MINUTE, kind: DEPLOYMENT.to_owned(), service, count: 0 });
        history.missing_nodes.push("a2".to_owned());
        let html = render_history(Kind::Service, &history).into_string();
        for expected in [
            r#"d="M100 75H200V25H300M900 50H1000""#,
            "0 to 200 %",
            "mean <b>100 %</b>, highest <b>150 %</b>",
            r#"d="M500 0V100"><title>&lt;b&gt; was deployed"#,
            "node a2 does not answer",
        ] {
            assert!(html.contains(expected), "{expected} in {html}");
        }
        assert!(render_history(Kind::Node, &create_history(&[])).into_string().contains("No measurements"));
    }
}
