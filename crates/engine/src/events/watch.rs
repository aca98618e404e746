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

/// Number of networks that are remembered for the containers that leave them. Others are read again.
const MAX_NETWORKS: usize = 1024;

/// Kinds of the objects whose changes are events.
pub(super) const KINDS: [v1::Kind; 3] = [v1::Kind::Task, v1::Kind::Network, v1::Kind::Volume];

/// Starts to watch the objects of a node, or of the whole cluster if `node` is empty. Ends when the log is
/// dropped.
pub(super) fn spawn(log: &Arc<Log>, client: &Client, node: &str) {
    let scope = if node.is_empty() { Scope::Cluster } else { Scope::Node(node.to_owned()) };
    for kind in KINDS {
        // A network is on no node before its first use. The controller sends a node only the networks that
        // its users may see.
        let node = if kind == v1::Kind::Network { String::new() } else { node.to_owned() };
        let request = GetRequest { kind: kind.into(), node, all: true, ..GetRequest::default() };
        let watching = watch(Arc::downgrade(log), client.clone(), scope.clone(), request);
        let mut listed = log.listed_kinds.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                // The condition is never true, so this ends when the log is dropped. Stop watching at once
                // then: a further attempt would be a call in the name of a user who may have been removed.
                _ = listed.wait_for(|_| false) => {}
                () = watching => {}
            }
        });
    }
}

async fn watch(log: Weak<Log>, client: Client, scope: Scope, request: GetRequest) {
    let mut watcher = Watcher {
        log,
        client,
        existing: None,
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
            Ok(Message::Opened) => watcher.existing = Some(HashSet::new()),
            Ok(Message::Received(response)) => watcher.apply(response).await,
            Ok(Message::Closed(_)) | Err(_) => watcher.set_following(false),
        }
    }
}

/// Object whose changes are published.
struct WatchedObject {
    kind: Kind,
    /// Id that clients see.
    id: String,
    attributes: BTreeMap<String, String>,
    /// State of a container.
    observed: ObservedState,
    /// Name of a container's task, which changes when the container is renamed.
    task_name: String,
    /// Network of a container while it is in none of the cluster.
    predefined_network: Option<&'static str>,
}

/// Id and attributes of a network's events.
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

struct Watcher {
    log: Weak<Log>,
    client: Client,
    scope: Scope,
    /// Keys of the existing objects, until the stream has sent them all.
    existing: Option<HashSet<String>>,
    /// Objects by their ids or names in the cluster.
    known: HashMap<String, WatchedObject>,
    /// Services by id, while the existing tasks are listed.
    services: HashMap<String, Arc<v1::Service>>,
    is_for_containers: bool,
    /// Networks of containers by full name. A container may leave a network that was removed in the meantime.
    networks: HashMap<String, NetworkActor>,
    /// True once all existing objects are known. Only later changes are events.
    publishes_changes: bool,
}

impl Watcher {
    /// Applies a message. Each stream starts with all existing objects, so that changes during an
    /// interruption are found.
    async fn apply(&mut self, WatchResponse { change, object, .. }: WatchResponse) {
        let object = object.and_then(|object| object.object);
        match (WatchChange::try_from(change).unwrap_or_default(), object) {
            // A stream sends this once, after all existing objects.
            (WatchChange::Bookmark, _) => {
                let existing = self.existing.take().unwrap_or_default();
                let removed = self.known.keys().filter(|key| !existing.contains(*key)).cloned();
                for key in removed.collect::<Vec<_>>() {
                    self.remove(&key).await;
                }
                self.services.clear();
                self.set_following(true);
                let is_first_bookmark = !self.publishes_changes;
                self.publishes_changes = true;
                if is_first_bookmark && let Some(log) = self.log.upgrade() {
                    // Requests for events wait until the objects of all kinds are known.
                    log.listed_kinds.send_modify(|count| *count += 1);
                }
            }
            (WatchChange::Removed, Some(object)) => {
                if let Some(key) = key(&object) {
                    self.remove(&key).await;
                }
            }
            (_, Some(object)) => {
                let Some(key) = key(&object) else { return };
                if let Some(existing) = &mut self.existing {
                    existing.insert(key.clone());
                }
                self.update(key, object).await;
            }
            (_, None) => {}
        }
    }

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
                self.add(
                    key,
                    Kind::Volume,
                    name,
                    [("driver".to_owned(), volumes::find_driver(&volume).to_owned())].into(),
                )
                .await;
            }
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
        // A task of a service that waits for a node has no container yet.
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
        // All existing tasks are known already, so only the service of the new task is needed.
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
        // The name may belong to a new network when the next container joins it.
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
                Change::Own(action, own) => {
                    let mut attributes = known.attributes.clone();
                    attributes.extend(own.into_iter().map(|(name, value)| (name.to_owned(), value)));
                    log.publish(known.kind, &action, known.id.clone(), attributes);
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
