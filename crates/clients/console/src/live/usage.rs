//! CPU and memory usage of the running tasks on a page. The page contains a placeholder for each of the first
//! tasks. [`Meters`] streams readings from their nodes, and renders each as an element that replaces the
//! placeholder. The other tasks show their last minute, from the history.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
};

use maud::{Markup, html};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use wharf_model::{NodeState, TaskState};
use wharf_proto::{
    display::format_bytes,
    history::MAX_SERIES,
    missing_nodes::describe_missing_nodes,
    v1::{Reservation, Stats, Task, Usage, UsageHistory, interaction::What, server_frame::Frame},
};

use crate::{
    api::{Visitor, describe_error},
    graphs::load_replicas,
};

/// Largest number of tasks that a page measures live. Each needs a stream from its node.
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

/// Usage of the tasks on a page.
#[derive(Default)]
pub(crate) struct Readings {
    /// Ids of the tasks that are measured live.
    pub(crate) live: Vec<String>,
    /// Amounts of the last minute, by the name of the replica.
    recent: BTreeMap<String, Reservation>,
    /// Reasons why `recent` may be incomplete.
    gaps: Vec<String>,
}

impl Readings {
    /// Measures the first tasks live, and takes the others from the history. `name` is their stack or
    /// service, if they have a common one.
    pub(crate) async fn load(visitor: &Visitor, name: Option<&str>, tasks: &[Task]) -> Self {
        let mut live =
            Vec::from_iter(tasks.iter().filter(|task| is_measurable(task)).map(|task| task.id.clone()));
        let has_more = live.len() > MAX_MEASURED;
        live.truncate(MAX_MEASURED);
        let others = if has_more { Readings::load_recent(visitor, name).await } else { Readings::default() };
        Readings { live, ..others }
    }

    /// Takes all amounts from the history.
    pub(crate) async fn load_recent(visitor: &Visitor, name: Option<&str>) -> Self {
        let gap = match load_replicas(visitor, name).await.as_deref() {
            Some(Ok(history)) => return Readings::from_history(history),
            Some(Err(status)) => format!("the used amounts cannot be read: {}", describe_error(status)),
            None => "the nodes are still being asked for the used amounts".to_owned(),
        };
        Readings { gaps: vec![gap], ..Readings::default() }
    }

    fn from_history(history: &UsageHistory) -> Self {
        let recent = history.list_recent().map(|(series, used)| (series.replica.clone(), used)).collect();
        let mut gaps = Vec::from_iter(describe_missing_nodes(&history.missing_nodes, "used amounts"));
        if history.truncated {
            gaps.push(format!(
                "only {MAX_SERIES} replicas are compared here; to compare all, run wharf stats"
            ));
        }
        Readings { live: Vec::new(), recent, gaps }
    }

    /// Returns what a task has used in the last minute. The earlier tasks of a slot have the same name.
    pub(crate) fn find(&self, task: &Task) -> Option<Reservation> {
        if is_measurable(task) { self.recent.get(&task.name).copied() } else { None }
    }

    /// Returns `limit` tasks in their order. They include those that use the most memory and processor time,
    /// so that a sorted table begins with the right ones.
    pub(crate) fn select_shown<'a>(&self, tasks: &'a [Task], limit: usize) -> Vec<&'a Task> {
        let measures: [fn(Reservation) -> u64; 2] = [|used| used.memory, |used| used.nano_cpus];
        let mut shown = BTreeSet::new();
        for measure in measures {
            let mut ranking = Vec::from_iter(0..tasks.len());
            ranking.sort_by_cached_key(|index| Reverse(self.find(&tasks[*index]).map(measure)));
            shown.extend(ranking.into_iter().take(limit / 4));
        }
        let others = Vec::from_iter((0..tasks.len()).filter(|index| !shown.contains(index)));
        let room = limit - shown.len();
        shown.extend(others.into_iter().take(room));
        shown.into_iter().map(|index| &tasks[index]).collect()
    }

    /// Renders the usage of a task. A new version of the page leaves the element for live readings alone.
    pub(crate) fn render(&self, task: &Task) -> Markup {
        html! {
            @if self.live.contains(&task.id) {
                span id={ "usage-" (task.id) } .usage data-keep {}
            } @else if let Some(used) = self.find(task) {
                @let load = used.nano_cpus / 1_000_000;
                span .usage title="In the last minute" data-cpu=(load) data-memory=(used.memory) {
                    svg aria-hidden="true" {}
                    span { (load / 10) "." (load % 10) " %" }
                    span { (format_bytes(used.memory)) }
                }
            }
        }
    }

    /// Says what is missing, because a ranking of the rest would look complete.
    pub(crate) fn render_gaps(&self) -> Markup {
        html! { @for gap in &self.gaps { p .muted .more { "Note that " (gap) "." } } }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_keeps_the_tasks_that_use_most() {
        let create = |number: u32| Task {
            name: format!("shop/web.{number}"),
            state: "running".to_owned(),
            node_state: "ready".to_owned(),
            ..Task::default()
        };
        let tasks = Vec::from_iter((1..=300).map(create));
        let recent = [("shop/web.250", 7, 1), ("shop/web.300", 1, 9)]
            .map(|(name, nano_cpus, memory)| (name.to_owned(), Reservation { nano_cpus, memory }));
        let readings = Readings { recent: recent.into(), ..Readings::default() };
        let shown = readings.select_shown(&tasks, 4);
        let names = Vec::from_iter(shown.iter().map(|task| task.name.as_str()));
        assert_eq!(names, ["shop/web.1", "shop/web.2", "shop/web.250", "shop/web.300"]);
        assert!(readings.render(shown[3]).into_string().contains(r#"data-memory="9""#));
    }
}
