//! Tracks which images each node may currently push. A node may push an image only while it handles a user's
//! request for that image, such as a build. Registries let nodes push nothing else.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use parking_lot::Mutex;

use super::sessions::Sessions;
use wharf_model::ids::NodeId;
use wharf_proto::v1::PushRequest;

/// Requests of users for which nodes push images.
#[derive(Clone, Default)]
pub(super) struct CurrentPushes(Arc<Mutex<Requests>>);

#[derive(Default)]
struct Requests {
    last_id: u64,
    by_id: BTreeMap<u64, (NodeId, PushRequest)>,
}

impl CurrentPushes {
    /// Lets a node push the images of a request until the returned value is dropped.
    pub(super) fn permit(&self, node: NodeId, request: PushRequest) -> PushPermission {
        let mut requests = self.0.lock();
        requests.last_id += 1;
        let id = requests.last_id;
        requests.by_id.insert(id, (node, request));
        PushPermission { pushes: self.clone(), id }
    }
}

/// Permission of a node to push images. It ends when this is dropped.
pub struct PushPermission {
    pushes: CurrentPushes,
    id: u64,
}

impl Drop for PushPermission {
    fn drop(&mut self) {
        self.pushes.0.lock().by_id.remove(&self.id);
    }
}

impl Sessions {
    /// Returns for each node the images that it may currently push.
    #[must_use]
    pub fn list_pushes(&self) -> HashMap<NodeId, Vec<PushRequest>> {
        let mut by_node: HashMap<NodeId, Vec<PushRequest>> = HashMap::new();
        for (node, request) in self.streams.pushes.0.lock().by_id.values() {
            by_node.entry(*node).or_default().push(request.clone());
        }
        by_node
    }
}
