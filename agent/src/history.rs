//! Records the resource usage of the node, its services and its routes, and answers the leader's queries
//! about this history.
//!
//! A *reading* is a snapshot of cumulative counters. A *sample* is the difference between two readings: the
//! usage in that interval. Three background loops run:
//!
//! * `store_samples` reads all containers once a minute, and stores one sample on disk.
//! * `measure_recent` reads the machine and the proxy every few seconds. The session sends the result to the
//!   leader, which detects problems from it.
//! * `publish_names` lists the services and routes of which this node has data, so that the leader knows
//!   which nodes to query.
//!
//! | module | content |
//! |---|---|
//! | `reading`, `sample` | readings and samples |
//! | `archive`, `files` | stored samples in three resolutions, and their file format |
//! | `summary` | the answer to a query |
//! | `recent`, `outcomes` | the results of `measure_recent` |
//! | `space_users`, `container_files` | the volumes and containers that fill a disk |
//! | `names` | the list of `publish_names` |

mod archive;
mod container_files;
mod files;
mod names;
mod outcomes;
mod reading;
mod recent;
mod sample;
mod space_users;
mod summary;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use wharf_model::{TaskState, ids::TaskId};
use wharf_proto::history::{HOUR, MINUTE};
use wharf_proto::v1::{NodeUsage, RecentUsage, StoredNames, UsageHistory, UsageQuery};

use crate::proxy::Proxy;
use crate::spec::anonymous_volumes_dir;
use crate::tasks::task::now_millis;
use crate::usage::read_machine;
use crate::worker::Worker;
use archive::Archive;
use names::MeasuredNames;
use reading::CounterSnapshot;
use recent::RecentMeter;
use sample::{Sample, limit_replicas, merge_samples};
use space_users::SpaceUsers;
use summary::Summary;

/// Interval at which the machine and the proxy are read. Containers cost much more, so they are read once a
/// minute.
const RECENT_INTERVAL: Duration = Duration::from_secs(5);
/// Milliseconds after the start of a minute at which its sample begins. By the machine's clock, a timer may
/// fire a little early, and without this margin the sample would then be dated in the previous minute.
const SAMPLE_DELAY: u64 = 200;
/// Time for which queries share a reading, so that users cannot keep the agent busy.
const READING_LIFETIME: Duration = Duration::from_secs(2);
/// Shortest time between two lists of names.
const NAMES_PAUSE: Duration = Duration::from_millis(100);
/// Number of queries that read files at the same time.
const PARALLEL_QUERIES: usize = 2;

/// Measurements of this node.
pub struct History {
    worker: Arc<Worker>,
    archive: Archive,
    /// Sample in progress; `None` before the first reading. The lock is held until a finished sample is
    /// stored, so that a query finds each interval exactly once: here or in the archive.
    minute: tokio::sync::Mutex<Option<CurrentMinute>>,
    recent: Mutex<RecentMeter>,
    /// Names that occur in the stored samples; `None` until the archive has been read.
    measured_names: Mutex<Option<MeasuredNames>>,
    recent_usage: watch::Sender<Option<RecentUsage>>,
    stored_names: watch::Sender<Option<StoredNames>>,
    queries: Arc<Semaphore>,
}

/// Usage since the last stored sample.
struct CurrentMinute {
    /// Usage up to the reading `latest`. A query takes an additional reading and adds it here, so that the
    /// stored sample includes everything that the query has shown.
    sample: Sample,
    latest: CounterSnapshot,
}

impl CurrentMinute {
    fn new(first: CounterSnapshot) -> Self {
        CurrentMinute { sample: Sample { start: first.at, ..Sample::default() }, latest: first }
    }

    fn add_reading(&mut self, reading: CounterSnapshot) {
        self.sample = merge_samples(&[std::mem::take(&mut self.sample), self.latest.compare(&reading)]);
        self.latest = reading;
    }

    /// Returns the sample, and begins the next one.
    fn take_sample(&mut self) -> Sample {
        std::mem::replace(&mut self.sample, Sample { start: self.latest.at, ..Sample::default() })
    }
}

impl History {
    /// Starts to measure. The files are below `data_dir`.
    pub(crate) fn start(worker: Arc<Worker>, proxy: Option<Arc<Proxy>>, data_dir: &Path) -> Arc<Self> {
        let history = Arc::new(History {
            worker,
            archive: Archive::new(&data_dir.join("history")),
            minute: tokio::sync::Mutex::default(),
            recent: Mutex::default(),
            measured_names: Mutex::default(),
            recent_usage: watch::Sender::default(),
            stored_names: watch::Sender::default(),
            queries: Arc::new(Semaphore::new(PARALLEL_QUERIES)),
        });
        tokio::spawn(history.clone().store_samples());
        tokio::spawn(history.clone().measure_recent(proxy));
        tokio::spawn(history.clone().publish_names());
        history
    }

    /// Subscribes a new session to the messages for the leader. The current values are marked as changed, so
    /// that the session sends them first.
    pub(crate) fn subscribe(&self) -> HistoryUpdates {
        let mut updates =
            HistoryUpdates { usage: self.recent_usage.subscribe(), names: self.stored_names.subscribe() };
        updates.usage.mark_changed();
        updates.names.mark_changed();
        updates
    }

    /// Reads the counters of the node and its containers. Also notes the tasks that use the most memory, for
    /// the next message to the leader.
    async fn take_reading(&self) -> CounterSnapshot {
        let reading = CounterSnapshot::take(&self.worker).await;
        self.recent.lock().largest_tasks = reading.find_largest_tasks();
        reading
    }

    /// Takes the first reading and loads the names from the archive. Then stores a sample at the start of
    /// every minute. Never returns.
    async fn store_samples(self: Arc<Self>) {
        let first = CounterSnapshot { is_first: true, ..self.take_reading().await };
        *self.minute.lock().await = Some(CurrentMinute::new(first));
        let archive = self.archive.clone();
        let names = spawn_blocking(move || {
            // Catches up on downsampling. An error is ignored, because storing the next sample then fails
            // too, and logs it.
            let _ = archive.compact(now_millis());
            let mut names = MeasuredNames::default();
            // With the step `HOUR`, the coarsest resolution is used, which has the fewest samples.
            archive.read(HOUR, 0..u64::MAX, &mut |sample| names.add(&sample));
            names
        });
        let names = names.await.unwrap_or_default();
        *self.measured_names.lock() = Some(names);
        let mut has_failed = false;
        loop {
            // The node also keeps the logs of removed tasks. Their limits are enforced at the same interval.
            self.worker.prune_removed_logs().await;
            sleep(Duration::from_millis(MINUTE - now_millis() % MINUTE + SAMPLE_DELAY)).await;
            let result = self.store_sample().await;
            // Only the first failure in a row is logged.
            if !has_failed && let Err(error) = &result {
                tracing::warn!(%error, "cannot store measurements, so their history will have a gap");
            }
            has_failed = result.is_err();
        }
    }

    /// Ends the sample in progress with a new reading, and writes it to the archive.
    async fn store_sample(&self) -> std::io::Result<()> {
        let mut minute = self.minute.lock().await;
        let Some(current) = minute.as_mut() else { return Ok(()) };
        current.add_reading(self.take_reading().await);
        let mut sample = current.take_sample();
        // The requests of routes are not part of a reading. `measure_recent` has collected them.
        sample.series.extend(self.recent.lock().take_unsampled());
        sample.series = limit_replicas(sample.series);
        if let Some(names) = self.measured_names.lock().as_mut() {
            names.add(&sample);
        }
        let archive = self.archive.clone();
        spawn_blocking(move || archive.store(&sample)).await?
    }

    /// Publishes the recent usage of the machine and the routes at a short interval. Never returns.
    async fn measure_recent(self: Arc<Self>, proxy: Option<Arc<Proxy>>) {
        // An earlier agent process may have left a running proxy. Connect to it before the first reading, or
        // all requests that this proxy has ever counted would look new.
        if let Some(proxy) = &proxy {
            proxy.reconcile().await;
        }
        let mut space_users = SpaceUsers::default();
        loop {
            let counters = match &proxy {
                Some(proxy) => proxy.read_counters().await,
                None => None,
            };
            let counted_at = now_millis();
            let (machine, own_volumes) = self.read_machine_and_volumes().await;
            let mut usage =
                self.recent.lock().measure(Instant::now(), counted_at, &machine, counters.as_ref());
            space_users.add_to(&mut usage, &self.worker, &machine).await;
            // The leader uses this report to decide which tasks it can move to balance the nodes' memory.
            if let Some(report) = &mut usage.balance {
                report.own_volumes = own_volumes;
            }
            self.recent_usage.send_replace(Some(usage));
            sleep(RECENT_INTERVAL).await;
        }
    }

    /// Returns the machine's usage, and for the id of each running task whether it has anonymous volumes.
    async fn read_machine_and_volumes(&self) -> (NodeUsage, BTreeMap<u64, bool>) {
        let volumes = self.worker.volumes_dir().to_owned();
        let is_running =
            |id: &TaskId| self.worker.status(*id).is_some_and(|status| status.state == TaskState::Running);
        let running: Vec<TaskId> =
            self.worker.assignments().iter().map(|task| task.id).filter(is_running).collect();
        let read = move || {
            // If the directory cannot be checked, assume that the task has anonymous volumes.
            let has_volumes = |id: TaskId| anonymous_volumes_dir(&volumes, id).try_exists().unwrap_or(true);
            let own_volumes: BTreeMap<u64, bool> =
                running.into_iter().map(|id| (id.0, has_volumes(id))).collect();
            (read_machine(&volumes), own_volumes)
        };
        spawn_blocking(read).await.unwrap_or_default()
    }

    /// Publishes the names of which this node has measurements or logs, whenever they change. Never returns.
    async fn publish_names(self: Arc<Self>) {
        loop {
            let names = self.list_names();
            let is_known = names.is_some();
            self.stored_names.send_if_modified(|published| {
                let has_changed = *published != names;
                *published = names;
                has_changed
            });
            sleep(NAMES_PAUSE).await;
            if is_known {
                // The list is rebuilt when the logs of removed tasks change, and otherwise after the timeout.
                let _ = timeout(RECENT_INTERVAL, self.worker.wait_for_removed_logs()).await;
            }
        }
    }

    /// Returns the names of which this node has data, or `None` until the archive has been read.
    fn list_names(&self) -> Option<StoredNames> {
        let unsampled = self.recent.lock().list_unsampled();
        let mut measured = self.measured_names.lock();
        Some(measured.as_mut()?.list(now_millis(), &self.worker, &unsampled))
    }

    /// Returns the part of the history that a query selects, up to this moment.
    pub(crate) async fn answer(&self, query: UsageQuery) -> UsageHistory {
        // `acquire_owned` fails only if the semaphore is closed, which never happens.
        let permit = self.queries.clone().acquire_owned().await;
        let current = self.sample_current_minute(query.until).await;
        let archive = self.archive.clone();
        let summarize = move || {
            let _permit = permit;
            let mut summary = Summary::new(&query);
            // A sample may have been stored since `current` was taken. The archive is read only up to the
            // start of `current`, so that this interval is not counted twice.
            let until = current.as_ref().map_or(query.until, |current| current.start);
            archive.read(query.step, query.since..until, &mut |sample| summary.add(&sample));
            if let Some(current) = &current {
                summary.add(current);
            }
            summary.finish()
        };
        spawn_blocking(summarize).await.unwrap_or_default()
    }

    /// Returns the usage that is not stored yet, unless it begins at or after `until`.
    async fn sample_current_minute(&self, until: u64) -> Option<Sample> {
        let mut minute = self.minute.lock().await;
        let minute = minute.as_mut().filter(|minute| minute.sample.start < until)?;
        if minute.latest.clock.elapsed() >= READING_LIFETIME {
            minute.add_reading(self.take_reading().await);
        }
        let mut sample = minute.sample.clone();
        sample.series.extend(self.recent.lock().list_unsampled());
        Some(sample)
    }
}

/// Messages for the leader. Each is `None` until it is known.
pub(crate) struct HistoryUpdates {
    pub(crate) usage: watch::Receiver<Option<RecentUsage>>,
    pub(crate) names: watch::Receiver<Option<StoredNames>>,
}

impl Default for HistoryUpdates {
    fn default() -> Self {
        HistoryUpdates { usage: watch::channel(None).1, names: watch::channel(None).1 }
    }
}
