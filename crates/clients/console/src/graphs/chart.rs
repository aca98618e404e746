//! Draws the graphs of a usage history.
//!
//! A history divides its period into *steps* of equal length, with at most one point for each step. Its
//! *marks* are deployments and restarts. Each graph is an SVG of 1000 by 100 units that has only lines, and
//! stretches to any width. All texts are HTML around it, so they keep their size on a phone.

use std::{collections::BTreeMap, fmt::Write as _};

use maud::{Markup, html};
use wharf_proto::{
    display::format_bytes,
    history::{DEPLOYMENT, MINUTE, format_micros},
    missing_nodes::describe_missing_nodes,
    v1::{Kind, UsageHistory, UsagePoint},
};

use super::Limits;
use crate::html::{count, render_time};

/// Size of the drawing.
const WIDTH: u64 = 1000;
const HEIGHT: f64 = 100.0;
/// Largest ratio of a limit to the highest value at which the limit is drawn. A higher limit would flatten
/// the line.
const MAX_LIMIT_RATIO: f64 = 10.0;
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
            Unit::Bytes => format_bytes(value as u64),
            Unit::BytesPerSecond => format!("{}/s", format_bytes(value as u64)),
            Unit::Count => format!("{value:.0}"),
            Unit::Micros => format_micros(value as u64),
        }
    }

    /// Returns a round value for the top of a graph: the next power of two for bytes, and otherwise 1, 2 or 5
    /// times a power of ten, such as 50 for 37. Each unit has a minimum, because noise would otherwise look
    /// like load.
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

/// Name of a line, the class with its colour, and its value at a point.
type Line = (&'static str, &'static str, fn(&UsagePoint) -> Option<f64>);

struct Graph {
    title: &'static str,
    unit: Unit,
    lines: &'static [Line],
    /// Returns the limit in the unit of the graph, or 0 without a limit.
    find_limit: fn(Limits) -> f64,
}

const CPU: Graph = Graph {
    title: "CPU",
    unit: Unit::Percent,
    lines: &[("Of one CPU", "line0", |at| Some(at.cpus * 100.0))],
    // From billionths of a CPU to percent.
    find_limit: |limits| limits.nano_cpus as f64 / 1e7,
};
const MEMORY: Graph = Graph {
    title: "Memory",
    unit: Unit::Bytes,
    lines: &[("Used", "line0", |at| Some(at.memory as f64))],
    find_limit: |limits| limits.memory as f64,
};
const DISK_SPACE: Graph = Graph {
    title: "Disk space",
    unit: Unit::Bytes,
    lines: &[("Used or reserved", "line0", |at| Some(at.disk_used as f64))],
    find_limit: |limits| limits.disk as f64,
};
const DISK: Graph = Graph {
    title: "Disk",
    unit: Unit::BytesPerSecond,
    lines: &[
        ("Read", "line0", |at| Some(at.read as f64)),
        ("Written", "line1", |at| Some(at.written as f64)),
    ],
    find_limit: |_| 0.0,
};
const NETWORK: Graph = Graph {
    title: "Network",
    unit: Unit::BytesPerSecond,
    lines: &[
        ("Received", "line0", |at| Some(at.received as f64)),
        ("Sent", "line1", |at| Some(at.sent as f64)),
    ],
    find_limit: |_| 0.0,
};
const REQUESTS: Graph = Graph {
    title: "Requests",
    unit: Unit::Count,
    lines: &[("All", "line0", |at| Some(at.requests as f64))],
    find_limit: |_| 0.0,
};
const ERRORS: Graph = Graph {
    title: "Errors and slow requests",
    unit: Unit::Count,
    lines: &[
        ("Status 5xx", "failures", |at| Some(at.errors as f64)),
        ("Over 1.2 s", "line1", |at| Some(at.slow_requests as f64)),
    ],
    find_limit: |_| 0.0,
};
const TIMES: Graph = Graph {
    title: "Time of a request",
    unit: Unit::Micros,
    lines: &[("Duration", "line0", |at| at.compute_mean_duration().map(|micros| micros as f64))],
    find_limit: |_| 0.0,
};

pub(super) fn render_note(text: &str) -> Markup {
    html! { p .card .empty { (text) } }
}

pub(super) fn render_history(kind: Kind, history: &UsageHistory, limits: Limits) -> Markup {
    let graphs: &[Graph] = match kind {
        Kind::Node => &[CPU, MEMORY, DISK, NETWORK, DISK_SPACE],
        Kind::Route => &[REQUESTS, ERRORS, TIMES],
        _ => &[CPU, MEMORY, DISK, NETWORK],
    };
    let points = list_points(kind, history);
    let is_deployed = history.marks.iter().any(|mark| mark.kind == DEPLOYMENT);
    let has_restarted = history.marks.iter().any(|mark| mark.kind != DEPLOYMENT);
    html! {
        @if let Some(gap) = describe_missing_nodes(&history.missing_nodes, "measurements") {
            p .graphs-gap .warning { "Incomplete: " (gap) "." }
        }
        @if points.is_empty() {
            (render_note(
                if kind == Kind::Route { "No requests in this time." } else { "No measurements in this time." },
            ))
        } @else {
            div .graphs { @for graph in graphs { (render_graph(graph, history, &points, limits)) } }
            ul .legend {
                li { "Each step has " (count(history.step / MINUTE, "minute")) "." }
                @if is_deployed { li .key .deployment { "Deployment (above a graph)" } }
                @if has_restarted { li .key .restart { "Restart (below a graph)" } }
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

/// Adds up all series, and returns one point per step in the order of time. One name can have several series,
/// because a container's name can have belonged to several stacks.
fn list_points(kind: Kind, history: &UsageHistory) -> Vec<UsagePoint> {
    let mut points: BTreeMap<u64, UsagePoint> = BTreeMap::new();
    for point in history.series.iter().flat_map(|series| &series.points) {
        points.entry(point.at).or_insert(UsagePoint { at: point.at, ..UsagePoint::default() }).add(point);
    }
    // A route has no point for a step without requests, so fill these steps with zeros. Start at its first
    // point, because the route may not have existed before.
    if kind == Kind::Route
        && let Some(&first) = points.keys().next()
    {
        for at in (first..history.until).step_by(history.step.max(1) as usize) {
            points.entry(at).or_insert(UsagePoint { at, ..UsagePoint::default() });
        }
    }
    points.into_values().collect()
}

fn compute_x(history: &UsageHistory, at: u64) -> u64 {
    at.saturating_sub(history.since) * WIDTH / history.until.saturating_sub(history.since).max(1)
}

/// Returns the number of the step that contains a time.
fn find_step(history: &UsageHistory, at: u64) -> u64 {
    at.saturating_sub(history.since) / history.step.max(1)
}

fn render_graph(graph: &Graph, history: &UsageHistory, points: &[UsagePoint], limits: Limits) -> Markup {
    let read_line =
        |(.., read): &Line| Vec::from_iter(points.iter().filter_map(|point| Some((point.at, read(point)?))));
    // For each line, the times and values of its points.
    let values: Vec<Vec<(u64, f64)>> = graph.lines.iter().map(read_line).collect();
    let highest = values.iter().flatten().map(|(_, value)| *value).fold(0.0, f64::max);
    let limit = (graph.find_limit)(limits);
    let is_limit_drawn = limit > 0.0 && limit <= highest * MAX_LIMIT_RATIO;
    let top = graph.unit.choose_top(if is_limit_drawn { highest.max(limit) } else { highest });
    html! {
        figure .card .graph {
            figcaption { h3 { (graph.title) } }
            div .plot {
                div .scale {
                    @for value in [top, top / 2.0] { span { (graph.unit.format(value)) } }
                    span { "0" }
                }
                svg viewBox="0 0 1000 100" preserveAspectRatio="none" role="img"
                    aria-label={ "Graph of " (graph.title) ". Its numbers follow." }
                    data-since=(history.since) data-step=(history.step)
                        data-steps=(find_step(history, history.until)) {
                    path .grid d="M0 0H1000M0 50H1000M0 100H1000M500 0V100" {}
                    (render_marks(history))
                    @for (number, ((_, class, _), values)) in graph.lines.iter().zip(&values).enumerate() {
                        @if number == 0 {
                            path class={ "area " (class) } d=(draw_area(history, values, top)) {}
                        }
                        path class=(class) d=(draw_steps(history, values, top)) {}
                    }
                    @if is_limit_drawn { path .limit d=(format!("M0 {:.0}H1000", compute_y(limit, top))) {} }
                }
                p .axis {
                    @for at in [history.since, history.since.midpoint(history.until), history.until] {
                        (render_time(at, "weekday"))
                    }
                }
            }
            ul .legend {
                @for ((name, class, _), values) in graph.lines.iter().zip(&values) {
                    li class={ "key " (class) } data-name=(name)
                        data-values=(list_values(graph.unit, history, values)) {
                        (name) ": " (render_numbers(graph.unit, values))
                    }
                }
                @if limit > 0.0 {
                    li .key .limit {
                        "Limit: "
                        b { (graph.unit.format(limit)) }
                        @if !is_limit_drawn { ", far above" }
                    }
                }
            }
        }
    }
}

/// Renders short strokes outside the lines' area: deployments above it, and restarts below it.
fn render_marks(history: &UsageHistory) -> Markup {
    // One mark of each kind is enough for a step.
    let marks = BTreeMap::from_iter(
        history.marks.iter().map(|mark| ((find_step(history, mark.at), mark.kind == DEPLOYMENT), mark)),
    );
    html! {
        @for (&(step, is_deployment), mark) in &marks {
            // The rest of an SVG path: the y coordinate at which the stroke starts, and its length of 6.
            @let (class, stroke) = if is_deployment { ("deployment", "-9v6") } else { ("restart", "103v6") };
            @let x = compute_x(history, history.since + step * history.step + history.step / 2);
            path class=(class) data-index=(step) d={ "M" (x) " " (stroke) } { title { (mark.describe()) } }
        }
    }
}

/// Returns the value of each step for the script, separated by `|`.
fn list_values(unit: Unit, history: &UsageHistory, values: &[(u64, f64)]) -> String {
    let by_step = BTreeMap::from_iter(values.iter().map(|(at, value)| (find_step(history, *at), *value)));
    let format = |step| by_step.get(&step).map(|value| unit.format(*value)).unwrap_or_default();
    Vec::from_iter((0..find_step(history, history.until)).map(format)).join("|")
}

fn compute_y(value: f64, top: f64) -> f64 {
    HEIGHT * (1.0 - value / top)
}

/// Returns an SVG path with a horizontal segment for each value, such as `M0 80H10V60H20`. `M` starts a line,
/// `H` draws a step, and `V` connects it to the next one. A step without a value is a gap.
fn draw_steps(history: &UsageHistory, values: &[(u64, f64)], top: f64) -> String {
    let mut path = String::new();
    let mut last_end = None;
    for (at, value) in values {
        let end = at + history.step;
        let y = compute_y(*value, top);
        let continues_line = last_end == Some(*at);
        last_end = Some(end);
        // Writing to a string cannot fail.
        let _ = if continues_line {
            write!(path, "V{y:.0}H{}", compute_x(history, end))
        } else {
            write!(path, "M{} {y:.0}H{}", compute_x(history, *at), compute_x(history, end))
        };
    }
    path
}

/// Returns an SVG path around the area below the line. Each sequence of steps without a gap is closed
/// separately: down to the bottom, and back to its start.
fn draw_area(history: &UsageHistory, values: &[(u64, f64)], top: f64) -> String {
    let outline = |steps: &[(u64, f64)]| {
        let (start, _) = steps[0];
        format!("{}V{HEIGHT}H{}z", draw_steps(history, steps, top), compute_x(history, start))
    };
    values.chunk_by(|(at, _), (next_at, _)| at + history.step == *next_at).map(outline).collect()
}

/// Renders what a line shows: its sum or mean, and its highest value.
fn render_numbers(unit: Unit, values: &[(u64, f64)]) -> Markup {
    let sum: f64 = values.iter().map(|(_, value)| value).sum();
    let peak = values.iter().max_by(|(_, first), (_, second)| first.total_cmp(second));
    let peak = if sum > 0.0 { peak } else { None };
    html! {
        @if let Some((at, highest)) = peak {
            @if unit == Unit::Count {
                "total "
                b { (unit.format(sum)) }
            } @else {
                "mean "
                b { (unit.format(sum / values.len() as f64)) }
            }
            ", highest " b { (unit.format(*highest)) } " on " (render_time(*at, "weekday"))
        } @else { "none" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{MissingNode, UsageMark, UsageSeries};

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
        history.missing_nodes.push(MissingNode { name: "a2".to_owned(), ..MissingNode::default() });
        let html =
            render_history(Kind::Service, &history, Limits { nano_cpus: 1_600_000_000, ..Limits::default() })
                .into_string();
        for expected in [
            r#"d="M100 75H200V25H300M900 50H1000""#,
            "<span>200 %</span><span>100 %</span>",
            r#"class="limit" d="M0 20H1000""#,
            r#"data-values="|50 %|150 %|||||||100 %""#,
            "mean <b>100 %</b>, highest <b>150 %</b>",
            r#"d="M550 -9v6"><title>&lt;b&gt; was deployed"#,
            "node a2 does not answer",
        ] {
            assert!(html.contains(expected), "{expected} in {html}");
        }
        assert!(
            render_history(Kind::Node, &create_history(&[]), Limits::default())
                .into_string()
                .contains("No measurements")
        );
    }
}
