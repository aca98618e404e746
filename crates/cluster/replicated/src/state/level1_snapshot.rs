//! Snapshot format of the first feature level.

use crate::state::{Outcome, SnapshotItem, State};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    ser::{SerializeSeq, SerializeStruct},
};
use std::sync::Arc;
use wharf_model::{
    ClusterInfo, Controller, JoinRole, Node, Service, Stack, Task, Token,
    ids::{RequestId, Timestamp},
    level::Level,
};

/// Writes the snapshot format of the first feature level: the whole state as one structure of lists.
impl Serialize for State {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Stored", 11)?;
        fields.serialize_field("cluster", &self.cluster)?;
        fields.serialize_field("tokens", &List(|| self.tokens.iter()))?;
        fields.serialize_field("controllers", &List(|| self.controllers.values()))?;
        fields.serialize_field("nodes", &List(|| self.nodes.values()))?;
        fields.serialize_field("stacks", &List(|| self.stacks.values()))?;
        fields.serialize_field("services", &List(|| self.services.values()))?;
        fields.serialize_field("tasks", &List(|| self.tasks.values()))?;
        fields.serialize_field("history", &self.history)?;
        fields.serialize_field("requests", &List(|| self.responses.iter()))?;
        fields.serialize_field("next_id", &self.next_id)?;
        fields.serialize_field("now", &self.now)?;
        fields.end()
    }
}

/// List that is serialized from an iterator without collecting it first.
struct List<F>(F);

impl<T: Serialize, I: ExactSizeIterator<Item = T>, F: Fn() -> I> Serialize for List<F> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let items = (self.0)();
        let mut list = serializer.serialize_seq(Some(items.len()))?;
        for item in items {
            list.serialize_element(&item)?;
        }
        list.end()
    }
}

impl<'de> Deserialize<'de> for State {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let stored = FirstLevelSnapshot::deserialize(deserializer)?;
        let mut state = State { history: stored.history, ..State::default() };
        let counters = SnapshotItem::Counters {
            next_id: stored.next_id,
            now: stored.now,
            level: Level::FIRST,
            last_volume_id: None,
        };
        let items = std::iter::once(counters)
            .chain(stored.cluster.map(SnapshotItem::Cluster))
            .chain(stored.tokens.into_iter().map(|(role, token)| SnapshotItem::Token(role, token)))
            .chain(stored.controllers.into_iter().map(SnapshotItem::Controller))
            .chain(stored.nodes.into_iter().map(SnapshotItem::Node))
            .chain(stored.stacks.into_iter().map(SnapshotItem::Stack))
            .chain(stored.services.into_iter().map(SnapshotItem::Service))
            .chain(stored.tasks.into_iter().map(SnapshotItem::Task))
            .chain(
                stored.requests.into_iter().map(|(id, at, outcome)| SnapshotItem::Response(id, at, outcome)),
            );
        items.for_each(|item| state.restore_item(item));
        Ok(state)
    }
}

/// Snapshot in the format of the first feature level.
#[derive(Default, Deserialize)]
#[serde(default, rename = "Stored")]
struct FirstLevelSnapshot {
    cluster: Option<ClusterInfo>,
    tokens: Vec<(JoinRole, Token)>,
    controllers: Vec<Controller>,
    nodes: Vec<Arc<Node>>,
    stacks: Vec<Arc<Stack>>,
    services: Vec<Arc<Service>>,
    tasks: Vec<Arc<Task>>,
    history: crate::state::history::History,
    requests: Vec<(RequestId, Timestamp, Outcome)>,
    next_id: u64,
    now: Timestamp,
}
