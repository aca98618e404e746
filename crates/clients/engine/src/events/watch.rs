//! Turns changes of the cluster's tasks, networks and volumes into Docker's events. Each kind has one
//! `Watcher`, which remembers the objects that it has seen, and publishes how each update differs from them.
//!
//! A watch stream first sends all existing objects, then a bookmark, and then the changes. Before the first
//! bookmark, objects are only remembered. After a reconnection, the repeated list is compared with the
//! remembered objects, so that changes during the interruption become events, too.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use wharf_client::{
    Client,
    watch::{Message, Subscription},
};
use wharf_proto::v1::{
    self, GetRequest, WatchResponse, object::Object, watch_response::Change as WatchChange,
};

use super::{
    Kind, Log,
    changes::{Change, ObservedState},
    container_attributes,
};
use crate::{containers::Container, engine::Scope, networks, volumes};

/// Interval between attempts to watch while no controller responds.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Largest number of entries in `Watcher::networks`. A full cache is cleared, and its networks are read again
/// when they are needed.
const MAX_NETWORKS: usize = 1024;

/// Kinds of the objects whose changes are events.
pub(super) const KINDS: [v1::Kind; 3] = [v1::Kind::Task, v1::Kind::Network, v1::Kind::Volume];

/// Starts one tokio task for each kind, which watches the objects of a node, or of the whole cluster if
/// `node` is empty. The tasks end when the event log is dropped.
pub(super) fn spawn(log: &Arc<Log>, client: &Client, node: &str) {
    let scope = if node.is_empty() { Scope::Cluster } else { Scope::Node(node.to_owned()) };
    for kind in KINDS {
        // Networks are not selected by node, because a network is on no node before its first use. The
        // controller itself limits them to those that the node's users may see.
        let node = if kind == v1::Kind::Network { String::new() } else { node.to_owned() };
        let request = GetRequest { kind: kind.into(), node, all: true, ..GetRequest::default() };
        let watching = watch(Arc::downgrade(log), client.clone(), scope.clone(), request);
        let mut listed = log.listed_kinds.subscribe();
        tokio::spawn(async move {
            // The condition is never true, so this only completes when its sender is dropped with the log.
            let log_dropped = listed.wait_for(|_| false);
            // `biased` stops the watch at once then. A further attempt would be a call in the name of a user
            // who may have been removed.
            tokio::select! {
                biased;
                _ = log_dropped => {}
                () = watching => {}
            }
        });
    }
}

async fn watch(log: Weak<Log>, client: Client, scope: Scope, request: GetRequest) {
    let mut watcher = Watcher {
        log,
        client,
        listed_keys: None,
        scope,
        known: HashMap::new(),
        services: HashMap::new(),
        is_for_containers: request.kind() == v1::Kind::Task,
        networks: HashMap::new(),
        publishes_changes: false,
    };
    let mut subscription = Subscription::new(&watcher.client, request).with_interval(RETRY_INTERVAL);
    loop {
        match subscription.next().await {
            Ok(Message::Opened) => watcher.listed_keys = Some(HashSet::new()),
            Ok(Message::Received(response)) => watcher.apply(response).await,
            Ok(Message::Closed(_)) | Err(_) => watcher.set_following(false),
        }
    }
}

/// Container, network or volume as it was last seen. The last three fields are only set for containers.
struct WatchedObject {
    kind: Kind,
    /// Id that clients see.
    id: String,
    attributes: BTreeMap<String, String>,
    /// State of a container.
    observed: ObservedState,
    /// Name of a container's task, which changes when the container is renamed.
    task_name: String,
    /// Predefined network, such as `bridge`, that a container is in while it has joined no network of the
    /// cluster.
    predefined_network: Option<&'static str>,
}

/// Id and attributes of a network in events, which Docker calls the actor of an event.
#[derive(Clone)]
struct NetworkActor {
    id: String,
    attributes: BTreeMap<String, String>,
}

impl NetworkActor {
    fn new(id: String, name: &str, driver: &str) -> Self {
        let attributes =
            [("name", name), ("type", driver)].map(|(key, value)| (key.to_owned(), value.to_owned()));
        NetworkActor { id, attributes: attributes.into() }
    }

    fn of(network: &v1::Network, scope: &Scope) -> Self {
        let driver = network.spec.as_ref().map_or("", |spec| &spec.driver);
        NetworkActor::new(networks::id_of(network), networks::shown_name(network, scope), driver)
    }
}

/// State of the watch of one kind of objects.
struct Watcher {
    log: Weak<Log>,
    client: Client,
    scope: Scope,
    /// Keys of the objects that the present stream has sent in its initial list. `None` after the bookmark.
    listed_keys: Option<HashSet<String>>,
    /// Remembered objects, by the result of `key`.
    known: HashMap<String, WatchedObject>,
    /// All services by id. They are read once for the first list of tasks, to save one request per task.
    services: HashMap<String, Arc<v1::Service>>,
    is_for_containers: bool,
    /// Cache of the containers' networks by full name. It is needed for the event `disconnect` from a network
    /// that has been removed in the meantime.
    networks: HashMap<String, NetworkActor>,
    /// True once all existing objects are known. Only later changes are events.
    publishes_changes: bool,
}

impl Watcher {
    /// Applies one message of the watch stream.
    async fn apply(&mut self, WatchResponse { change, object, .. }: WatchResponse) {
        let object = object.and_then(|object| object.object);
        match (WatchChange::try_from(change).unwrap_or_default(), object) {
            (WatchChange::Bookmark, _) => self.finish_initial_list().await,
            (WatchChange::Removed, Some(object)) => {
                if let Some(key) = key(&object) {
                    self.remove(&key).await;
                }
            }
            (_, Some(object)) => {
                let Some(key) = key(&object) else { return };
                if let Some(listed_keys) = &mut self.listed_keys {
                    listed_keys.insert(key.clone());
                }
                self.update(key, object).await;
            }
            (_, None) => {}
        }
    }

    /// Handles the bookmark, which a stream sends once, after all existing objects.
    async fn finish_initial_list(&mut self) {
        // A remembered object that is missing from the list was removed while the watch was interrupted.
        let listed_keys = self.listed_keys.take().unwrap_or_default();
        let removed: Vec<String> =
            self.known.keys().filter(|key| !listed_keys.contains(*key)).cloned().collect();
        for key in removed {
            self.remove(&key).await;
        }
        self.services.clear();
        self.set_following(true);
        let is_first_bookmark = !self.publishes_changes;
        self.publishes_changes = true;
        if is_first_bookmark && let Some(log) = self.log.upgrade() {
            // `Events::wait_until_listed` waits until this count includes all kinds.
            log.listed_kinds.send_modify(|count| *count += 1);
        }
    }

    /// Records whether the watch of containers is connected. The module `stops` waits for its events only if
    /// it is.
    fn set_following(&self, is_following: bool) {
        if self.is_for_containers
            && let Some(log) = self.log.upgrade()
        {
            log.follows_containers.store(is_following, Ordering::Relaxed);
        }
    }

    async fn update(&mut self, key: String, object: Object) {
        match object {
            Object::Task(task) => self.update_container(key, task).await,
            Object::Network(network) => {
                let NetworkActor { id, attributes } = NetworkActor::of(&network, &self.scope);
                self.add(key, Kind::Network, id, attributes).await;
            }
            Object::Volume(volume) if !volume.removing => {
                let name = volumes::shown_name(&volume, &self.scope).to_owned();
                let driver = volumes::find_driver(&volume).to_owned();
                self.add(key, Kind::Volume, name, [("driver".to_owned(), driver)].into()).await;
            }
            // For clients, a volume is gone as soon as its removal has begun.
            Object::Volume(_) => self.remove(&key).await,
            _ => {}
        }
    }

    /// Publishes the creation of a network or volume, unless it is known.
    async fn add(&mut self, key: String, kind: Kind, id: String, attributes: BTreeMap<String, String>) {
        if self.known.contains_key(&key) {
            return;
        }
        let known = WatchedObject {
            kind,
            id,
            attributes,
            observed: ObservedState::default(),
            task_name: String::new(),
            predefined_network: None,
        };
        self.publish(&known, vec![Change::plain("create")]).await;
        self.known.insert(key, known);
    }

    async fn update_container(&mut self, key: String, task: v1::Task) {
        // A task of a service that waits for a node has no container yet. A standalone container, for which
        // `task.container` is set, exists even without a node.
        if task.node_id.is_empty() && task.container.is_none() {
            return;
        }
        let before = self.known.remove(&key);
        let mut container = Container::new(&self.scope, task, Arc::default());
        // Attributes require reading the service, so they are reused unless the container is new or was
        // renamed.
        let (attributes, predefined_network) = match &before {
            Some(before) if before.task_name == container.task.name => {
                (before.attributes.clone(), before.predefined_network)
            }
            _ => {
                container.service = self.find_service(&container.task).await;
                (container_attributes(&container), networks::find_predefined_network(&container))
            }
        };
        let observed = ObservedState::new(&container, predefined_network);
        let changes = observed.events_since(before.as_ref().map(|before| &before.observed));
        let id = container.id();
        let task_name = container.task.name;
        let known =
            WatchedObject { kind: Kind::Container, id, attributes, observed, task_name, predefined_network };
        self.publish(&known, changes).await;
        self.known.insert(key, known);
    }

    /// Returns the service of a task, or an empty one if it was removed in the meantime.
    async fn find_service(&mut self, task: &v1::Task) -> Arc<v1::Service> {
        // After the first list, tasks arrive one by one, so only the service of this task is read.
        if self.publishes_changes {
            let found = self.read_services(vec![task.service_id.clone()]).await;
            return found.into_iter().next().unwrap_or_default();
        }
        if self.services.is_empty() {
            let all = self.read_services(Vec::new()).await;
            self.services = all.into_iter().map(|service| (service.id.clone(), service)).collect();
        }
        self.services.get(&task.service_id).cloned().unwrap_or_default()
    }

    /// Reads the services with these names or ids, or all services if `names` is empty. An error gives an
    /// empty list.
    async fn read_services(&mut self, names: Vec<String>) -> Vec<Arc<v1::Service>> {
        let request =
            GetRequest { kind: v1::Kind::Service.into(), names, brief: true, ..GetRequest::default() };
        let services: Vec<v1::Service> = self.client.list(&request).await.unwrap_or_default();
        services.into_iter().map(Arc::new).collect()
    }

    /// Returns a network that a container joins or leaves, or `None` if it no longer exists and is not known.
    async fn find_network(&mut self, action: &str, name: &str) -> Option<NetworkActor> {
        if let Some(name) = networks::find_predefined(name) {
            let driver = if name == "none" { "null" } else { name };
            return Some(NetworkActor::new(networks::id_of_predefined(name), name, driver));
        }
        // For `connect`, the network is always read again: a new network may have taken the name of the
        // cached one.
        if action == "connect" || !self.networks.contains_key(name) {
            let request = GetRequest {
                kind: v1::Kind::Network.into(),
                names: vec![name.to_owned()],
                ..GetRequest::default()
            };
            if let Some(network) = self.client.list::<v1::Network>(&request).await.unwrap_or_default().first()
            {
                if self.networks.len() >= MAX_NETWORKS {
                    self.networks.clear();
                }
                self.networks.insert(name.to_owned(), NetworkActor::of(network, &self.scope));
            }
        }
        self.networks.get(name).cloned()
    }

    async fn remove(&mut self, key: &str) {
        if let Some(known) = self.known.remove(key) {
            let changes = match known.kind {
                Kind::Container => known.observed.events_of_removal(),
                _ => vec![Change::plain("destroy")],
            };
            self.publish(&known, changes).await;
        }
    }

    async fn publish(&mut self, known: &WatchedObject, changes: Vec<Change>) {
        if !self.publishes_changes {
            return;
        }
        let Some(log) = self.log.upgrade() else { return };
        for change in changes {
            match change {
                Change::Own(action, extra_attributes) => {
                    let mut attributes = known.attributes.clone();
                    attributes
                        .extend(extra_attributes.into_iter().map(|(name, value)| (name.to_owned(), value)));
                    log.publish(known.kind, &action, known.id.clone(), attributes);
                    // A client of this endpoint has asked for the stop, and expects `stop` right after `die`
                    // (see `stops`).
                    if action == "die" && log.stopping.lock().remove(&known.id) {
                        log.publish(known.kind, "stop", known.id.clone(), known.attributes.clone());
                    }
                }
                Change::Network(action, name) => {
                    let Some(mut network) = self.find_network(action, &name).await else { continue };
                    network.attributes.insert("container".to_owned(), known.id.clone());
                    log.publish(Kind::Network, action, network.id, network.attributes);
                }
            }
        }
    }
}

/// Returns the id or name that identifies an object among the objects of its kind.
fn key(object: &Object) -> Option<String> {
    match object {
        Object::Task(task) => Some(task.id.clone()),
        Object::Network(network) => Some(network.name.clone()),
        Object::Volume(volume) => Some(volume.name.clone()),
        _ => None,
    }
}
