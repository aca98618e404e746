//! Measures the response times of a replica.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::task::JoinHandle;

use crate::replica::{Member, propose};
use wharf_model::ids::NodeId;
use wharf_replicated::command::Command;

/// Repeated operation whose response times are measured.
pub struct Probe {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Vec<Duration>>,
}

impl Probe {
    fn repeat<F: Future<Output = bool> + Send>(
        pause: Duration,
        mut act: impl FnMut(u64) -> F + Send + 'static,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let mut durations = Vec::new();
            let mut round = 0;
            while !stopped.load(Ordering::Relaxed) {
                let started_at = Instant::now();
                if act(round).await {
                    durations.push(started_at.elapsed());
                }
                round += 1;
                tokio::time::sleep(pause).await;
            }
            durations
        });
        Probe { stop, task }
    }

    /// Measures reads. A sole voter serves them without its disk, so their response times depend on the
    /// replica's thread alone.
    fn reads(member: &Member) -> Self {
        let handle = member.handle.clone();
        Self::repeat(Duration::from_millis(1), move |_| {
            let handle = handle.clone();
            async move { handle.read_index().await.is_ok() }
        })
    }

    /// Measures small writes.
    fn writes(member: &Member) -> Self {
        Self::label_writes(member, Duration::from_millis(2), 10)
    }

    /// Measures large writes without a pause, which make a snapshot due.
    pub fn large_writes(member: &Member) -> Self {
        Self::label_writes(member, Duration::ZERO, 50_000)
    }

    /// Measures commands that set a label of a node to a value with `size` characters.
    fn label_writes(member: &Member, pause: Duration, size: usize) -> Self {
        let handle = member.handle.clone();
        let node = member.published.state().nodes().next().map_or(NodeId(0), |node| node.id);
        Self::repeat(pause, move |round| {
            let handle = handle.clone();
            async move {
                let set = [("probe".to_owned(), format!("{round:0size$}"))].into();
                propose(&handle, Command::SetNodeLabels { node, set, remove: Vec::new() }).await.is_ok()
            }
        })
    }

    pub async fn stop(self) -> Vec<Duration> {
        self.stop.store(true, Ordering::Relaxed);
        let mut durations = self.task.await.unwrap_or_default();
        durations.sort_unstable();
        durations
    }
}

/// Measurement of a replica's reads and writes.
pub struct Measurement {
    reads: Probe,
    writes: Probe,
}

impl Measurement {
    pub fn start(member: &Member) -> Self {
        Measurement { reads: Probe::reads(member), writes: Probe::writes(member) }
    }

    pub async fn report(self, when: &str) {
        for (what, durations) in [("a read", self.reads.stop().await), ("a write", self.writes.stop().await)]
        {
            let percentile = |percent: usize| {
                let index = (durations.len() * percent / 100).min(durations.len().saturating_sub(1));
                durations.get(index).copied().unwrap_or_default()
            };
            let [median, p99, longest] = [50, 99, 100].map(percentile);
            println!(
                "  {when}: {what} takes {median:.2?} (p50), {p99:.2?} (p99), at most {longest:.2?}; {} measured",
                durations.len()
            );
        }
    }
}
