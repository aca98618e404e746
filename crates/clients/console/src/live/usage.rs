//! Live CPU and memory usage of the running tasks on a page. The page contains a placeholder for each task.
//! [`Meters`] streams readings from the tasks' nodes, and renders each as an element that replaces the
//! placeholder.

use std::collections::{BTreeMap, VecDeque};

use maud::{Markup, html};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use wharf_model::{NodeState, TaskState};
use wharf_proto::{
    display::format_bytes,
    v1::{Stats, Task, Usage, interaction::What, server_frame::Frame},
};

use crate::{api::Visitor, html::render_command};

/// Largest number of tasks that a page measures. Each needs a stream from its node.
const MAX_MEASURED: usize = 30;
/// Number of seconds in the chart of a task.
const CHART_SECONDS: usize = 30;
/// Height of the chart.
const CHART_HEIGHT: u64 = 18;
/// Share of a CPU at the top of the chart of an idle task, in thousandths. Without it, noise would look like
/// load.
const MIN_CHART_SCALE: u64 = 100;

fn is_measurable(task: &Task) -> bool {
    task.state() == Some(TaskState::Running) && task.node_state() == Some(NodeState::Ready)
}

/// Returns the ids of the tasks that a page measures.
pub(crate) fn select_measured(tasks: &[Task]) -> Vec<String> {
    tasks.iter().filter(|task| is_measurable(task)).take(MAX_MEASURED).map(|task| task.id.clone()).collect()
}

/// Renders the element that gets the readings of a task. A new version of the page leaves its content alone.
pub(crate) fn render_placeholder(task: &Task) -> Markup {
    html! { @if is_measurable(task) { span id={ "usage-" (task.id) } .usage data-keep {} } }
}

/// Says that some tasks have no readings, because a ranking of the others would look complete.
pub(crate) fn render_unmeasured(tasks: &[Task]) -> Markup {
    let running = tasks.iter().filter(|task| is_measurable(task)).count();
    html! {
        @if running > MAX_MEASURED {
            p .muted .more {
                "CPU and memory are measured for " (MAX_MEASURED) " of " (running) " tasks. For all: "
                (render_command("wharf stats"))
            }
        }
    }
}

/// Streams of readings.
pub(super) struct Meters {
    /// Background readers by the ID of the measured task. Dropping one stops it.
    streams: BTreeMap<String, AbortOnDropHandle<()>>,
    sender: mpsc::Sender<Markup>,
    readings: mpsc::Receiver<Markup>,
}

impl Meters {
    pub(super) fn new() -> Self {
        let (sender, readings) = mpsc::channel(MAX_MEASURED);
        Meters { streams: BTreeMap::new(), sender, readings }
    }

    /// Measures exactly these tasks from now on. A stream that has failed is started again.
    pub(super) fn measure(&mut self, visitor: &Visitor, tasks: &[String]) {
        self.streams.retain(|task, stream| tasks.contains(task) && !stream.is_finished());
        for task in tasks {
            let start = || {
                AbortOnDropHandle::new(tokio::spawn(read_usage(
                    visitor.clone(),
                    task.clone(),
                    self.sender.clone(),
                )))
            };
            self.streams.entry(task.clone()).or_insert_with(start);
        }
    }

    pub(super) async fn next(&mut self) -> Markup {
        // The channel stays open, because this holds a sender.
        self.readings.recv().await.unwrap_or_default()
    }
}

/// Sends readings until the stream fails. The next load of the page starts it again.
async fn read_usage(visitor: Visitor, task: String, readings: mpsc::Sender<Markup>) {
    let Ok(mut session) = visitor.client().interact(&task, What::Stats(Stats {})).await else {
        return;
    };
    let mut previous = None::<Usage>;
    let mut loads = VecDeque::new();
    while let Ok(Some(frame)) = session.frames.next().await {
        let Frame::Usage(usage) = frame else { continue };
        if let Some(previous) = &previous
            && let Some(load) = compute_load(previous, &usage)
        {
            loads.push_back(load);
        }
        loads.drain(..loads.len().saturating_sub(CHART_SECONDS));
        if readings.send(render_reading(&task, &usage, &loads)).await.is_err() {
            return;
        }
        previous = Some(usage);
    }
}

/// Returns the share of one CPU that was used between two readings, in thousandths. `cpu` and `at` are in
/// nanoseconds.
fn compute_load(before: &Usage, after: &Usage) -> Option<u64> {
    after.cpu.saturating_sub(before.cpu).checked_div(after.at.saturating_sub(before.at) / 1000)
}

fn render_reading(task: &str, usage: &Usage, loads: &VecDeque<u64>) -> Markup {
    let scale = loads.iter().copied().fold(MIN_CHART_SCALE, u64::max);
    // Each second is two units wide. The newest reading is at the right, and the y axis points down.
    let place = |(age, load): (usize, &u64)| {
        format!(
            "{},{} ",
            2 * (CHART_SECONDS - age),
            1 + CHART_HEIGHT - load.saturating_mul(CHART_HEIGHT) / scale
        )
    };
    let points: String = loads.iter().rev().enumerate().map(place).collect();
    html! {
        span id={ "usage-" (task) } .usage data-cpu=[loads.back()] data-memory=(usage.memory) {
            svg viewBox="0 0 62 20" aria-hidden="true" { polyline points=(points) {} }
            span { @if let Some(load) = loads.back() { (load / 10) "." (load % 10) " %" } }
            span {
                (format_bytes(usage.memory))
                @if usage.memory_limit > 0 { span .muted { " of " (format_bytes(usage.memory_limit)) } }
            }
        }
    }
}
