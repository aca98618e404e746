//! Remembers the removed nodes whose agents still try to connect, so that the list of problems can show them.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use wharf_model::{RemovedNode, ids::NodeId};
use wharf_problems::describe_removed_node;
use wharf_proto::v1::Problem;

/// Time for which a connection attempt is listed. Such an agent tries at least every 15 seconds, so its
/// problem does not disappear between two attempts.
const RETENTION: Duration = Duration::from_secs(25);

/// Latest attempt of each removed node.
#[derive(Default)]
pub(crate) struct RemovedNodes(Mutex<BTreeMap<NodeId, (Arc<RemovedNode>, Instant)>>);

impl RemovedNodes {
    pub(crate) fn record_attempt(&self, node: &Arc<RemovedNode>) {
        self.0.lock().insert(node.id, (node.clone(), Instant::now()));
    }

    pub(super) fn list_problems(&self) -> Vec<Problem> {
        let mut attempts = self.0.lock();
        attempts.retain(|_, (_, time)| time.elapsed() < RETENTION);
        attempts.values().map(|(node, _)| describe_removed_node(node)).collect()
    }
}
