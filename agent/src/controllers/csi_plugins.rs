//! Keeps the list of CSI plugins in the node's description up to date.
//!
//! A CSI plugin (a storage driver) runs as a task on this node. For each such task, a watcher probes the
//! plugin and writes its capabilities, or the error, into the description. Each watcher is a Tokio task of
//! its own, because a plugin may hang.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use wharf_model::{CsiRole, ids::TaskId};
use wharf_proto::v1::{CsiPlugin, NodeDescription};

use crate::error::format_error;
use crate::worker::Worker;

/// Interval at which started and ended plugins are looked for.
const INTERVAL: Duration = Duration::from_millis(500);
/// Shortest delay before a plugin that is not ready is asked again.
const FIRST_DELAY: Duration = Duration::from_millis(300);
/// Interval at which a ready plugin is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Starts a watcher for each plugin that starts, and stops the watcher when the plugin ends. Never returns.
pub(super) async fn update_csi_plugins(worker: Arc<Worker>, description: watch::Sender<NodeDescription>) {
    // The key is the plugin's task and process id, so a restarted plugin gets a new watcher.
    let mut watchers: BTreeMap<(TaskId, u32), JoinHandle<()>> = BTreeMap::new();
    loop {
        let running = worker.list_csi_plugins();
        let is_running = |key: &(TaskId, u32)| running.iter().any(|(task, pid, _)| (*task, *pid) == *key);
        let ended: Vec<(TaskId, u32)> = watchers.keys().copied().filter(|key| !is_running(key)).collect();
        for (task, pid) in ended {
            if let Some(watcher) = watchers.remove(&(task, pid)) {
                watcher.abort();
                // Wait for the watcher to end, or it could add its plugin to the description again.
                let _ = watcher.await;
            }
            set_plugin(&description, task, None);
        }
        for (task, pid, role) in running {
            let start = || tokio::spawn(watch_plugin(worker.clone(), description.clone(), task, pid, role));
            watchers.entry((task, pid)).or_insert_with(start);
        }
        sleep(INTERVAL).await;
    }
}

/// Probes the plugin that runs as `task`, and writes each result into the description. Never returns.
async fn watch_plugin(
    worker: Arc<Worker>,
    description: watch::Sender<NodeDescription>,
    task: TaskId,
    pid: u32,
    role: CsiRole,
) {
    // The CSI specification does not let a plugin's capabilities and ids change while it runs, so they are
    // requested only once.
    let mut cached: Option<CsiPlugin> = None;
    let backoff = ExponentialBuilder::new().with_min_delay(FIRST_DELAY).with_max_delay(PROBE_INTERVAL);
    let backoff = backoff.with_factor(1.5).without_max_times();
    let mut delays = backoff.build();
    loop {
        let probe = async {
            let plugin = worker.connect_csi_plugin(task).await?;
            plugin.probe().await?;
            match cached.clone() {
                Some(cached) => Ok(cached),
                None => plugin.describe(role).await,
            }
        };
        let (plugin, interval) = match probe.await {
            Ok(plugin) => {
                delays = backoff.build();
                cached = Some(plugin.clone());
                (plugin, PROBE_INTERVAL)
            }
            // Each new error text changes the description, and so adds an entry to the Raft log. The delays
            // grow to limit the number of such entries.
            Err(error) => {
                let failed = CsiPlugin { problem: format_error(&error), ..CsiPlugin::default() };
                (failed, delays.next().unwrap_or(PROBE_INTERVAL))
            }
        };
        set_plugin(&description, task, Some(CsiPlugin { task: task.to_string(), pid, ..plugin }));
        sleep(interval).await;
    }
}

/// Replaces the description's entry for `task`, or removes it if `plugin` is `None`.
fn set_plugin(description: &watch::Sender<NodeDescription>, task: TaskId, plugin: Option<CsiPlugin>) {
    description.send_if_modified(|description| {
        let plugins = &mut description.csi_plugins;
        let task = task.to_string();
        if plugins.iter().find(|known| known.task == task) == plugin.as_ref() {
            return false;
        }
        plugins.retain(|known| known.task != task);
        if let Some(plugin) = plugin {
            plugins.push(plugin);
        }
        plugins.sort_by(|first, second| first.task.cmp(&second.task));
        true
    });
}
