//! Paths of volumes on their nodes. They depend on the data directory of each agent, which only the agent
//! knows.

use std::{
    collections::{BTreeSet, HashMap},
    time::{Duration, Instant},
};

use futures::{StreamExt, stream};
use parking_lot::Mutex;

use crate::{engine::Engine, system};

/// Data directory of an agent that has not answered, or of a volume without a node.
const DEFAULT_DATA_DIR: &str = "/var/lib/wharf/agent";
/// Time after which a node is asked again, because its agent may have been started with another directory.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Longest time for which a request waits for nodes.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Number of nodes that are asked at the same time.
const MAX_PARALLEL_REQUESTS: usize = 32;

/// Cache of the agents' data directories, by the id of the node.
#[derive(Default)]
pub(crate) struct Mountpoints(Mutex<HashMap<String, DataDirectory>>);

struct DataDirectory {
    path: String,
    /// Time at which the node last answered, or failed to answer in time.
    checked_at: Instant,
}

impl Mountpoints {
    /// Returns the path of a volume's data on a node. Call [`Engine::load_mountpoints`] first, or the path is
    /// based on the default data directory.
    pub(crate) fn find(&self, node: &str, volume: &str) -> String {
        let known = self.0.lock();
        let data_dir = known.get(node).map_or(DEFAULT_DATA_DIR, |directory| directory.path.as_str());
        format!("{data_dir}/volumes/{volume}/_data")
    }

    /// Records a request, so that a node that does not answer delays only one list in each interval.
    fn record_request(&self, node: &str) {
        let mut known = self.0.lock();
        let unknown = || DataDirectory { path: DEFAULT_DATA_DIR.to_owned(), checked_at: Instant::now() };
        known.entry(node.to_owned()).or_insert_with(unknown).checked_at = Instant::now();
    }

    fn is_current(&self, node: &str) -> bool {
        self.0.lock().get(node).is_some_and(|directory| directory.checked_at.elapsed() < REFRESH_INTERVAL)
    }
}

impl Engine {
    /// Asks the nodes with these ids for their data directories, unless they have answered recently.
    pub(crate) async fn load_mountpoints(&self, mut nodes: BTreeSet<String>) {
        nodes.retain(|node| !node.is_empty() && !self.mountpoints.is_current(node));
        let load = |node: String| async move {
            if let Ok(details) = system::describe_node(self, &node).await {
                let directory = DataDirectory { path: details.data_dir, checked_at: Instant::now() };
                self.mountpoints.0.lock().insert(node, directory);
            }
        };
        let loading = stream::iter(nodes.clone()).for_each_concurrent(MAX_PARALLEL_REQUESTS, load);
        // A lost node must not block lists, so the wait is limited.
        if tokio::time::timeout(TIMEOUT, loading).await.is_err() {
            for node in &nodes {
                self.mountpoints.record_request(node);
            }
        }
    }
}
