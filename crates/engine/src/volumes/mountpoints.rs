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

/// Data directories by the id of the node, each with the time of the last request.
#[derive(Default)]
pub(crate) struct Mountpoints(Mutex<HashMap<String, (String, Instant)>>);

impl Mountpoints {
    /// Returns the path of a volume's data on a node. [`Engine::load_mountpoints`] has asked the node before.
    pub(crate) fn find(&self, node: &str, volume: &str) -> String {
        let known = self.0.lock();
        let data_dir = known.get(node).map_or(DEFAULT_DATA_DIR, |(directory, _)| directory);
        format!("{data_dir}/volumes/{volume}/_data")
    }

    /// Records a request, so that a node that does not answer delays only one list in each interval.
    fn record_request(&self, node: &str) {
        let mut known = self.0.lock();
        let unknown = || (DEFAULT_DATA_DIR.to_owned(), Instant::now());
        let (_, requested_at) = known.entry(node.to_owned()).or_insert_with(unknown);
        *requested_at = Instant::now();
    }

    fn is_current(&self, node: &str) -> bool {
        self.0.lock().get(node).is_some_and(|(_, at)| at.elapsed() < REFRESH_INTERVAL)
    }
}

impl Engine {
    /// Asks the nodes with these ids for their data directories, unless they have answered recently.
    pub(crate) async fn load_mountpoints(&self, mut nodes: BTreeSet<String>) {
        nodes.retain(|node| !node.is_empty() && !self.mountpoints.is_current(node));
        let load = |node: String| async move {
            if let Ok(details) = system::describe_node(self, &node).await {
                self.mountpoints.0.lock().insert(node, (details.data_dir, Instant::now()));
            }
        };
        let loading = stream::iter(nodes.clone()).for_each_concurrent(MAX_PARALLEL_REQUESTS, load);
        // Lists are also shown while nodes are lost.
        if tokio::time::timeout(TIMEOUT, loading).await.is_err() {
            nodes.iter().for_each(|node| self.mountpoints.record_request(node));
        }
    }
}
