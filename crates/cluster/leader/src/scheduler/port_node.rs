//! Keeps the local ports of a stack on one node, and on the same node as before
//! (`feasibility/local_ports.rs`).
//!
//! * The rank of a node begins with its `PortDistance`. So a task goes elsewhere only if it has to, for its
//!   data or because the node cannot run it.
//! * A *follower* has no local ports, but shares a new volume with a publisher. It gets the same rank,
//!   because its node would become the node of that publisher.
//! * A `Hold` keeps a task from a worse node for a while.

use super::{cluster_view::ClusterView, group::Group};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, VecDeque},
    rc::Rc,
    sync::Arc,
};
use wharf_model::{
    Mode, Node, NodeState, Service, Task,
    ids::{NodeId, ServiceId},
};
use wharf_replicated::state::{State, read_declarations};

/// Largest number of publishers, and of followers, with which each service is compared. In a larger stack,
/// those with the fewest possible nodes stand for all.
const MAX_COMPANIONS: usize = 32;
/// Number of the last rated publishers that count besides these.
const RECENT_COMPANIONS: usize = 8;

/// How badly a node suits the local ports of a stack. The fields are compared in their order.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PortDistance {
    /// Number of the other publishers and followers that can never run on the node.
    excluded: usize,
    /// Number of the other publishers that are not on the node.
    absent: usize,
    /// True if the service's own ports are not on the node.
    is_move: bool,
}

/// Service with local ports.
struct Publisher {
    service: Arc<Service>,
    /// Nodes on which its slots have their ports, or had them last.
    nodes: BTreeSet<NodeId>,
}

impl Publisher {
    fn new(state: &State, service: &Arc<Service>) -> Self {
        // A task that has never started may have failed because its node cannot open the port.
        let nodes = state.slots_of(service.id).filter_map(|(_, tasks)| {
            let tasks = tasks.into_iter().rev();
            tasks.filter(|task| !task.is_final() || task.status.has_started()).find_map(|task| task.node)
        });
        Publisher { service: service.clone(), nodes: nodes.collect() }
    }

    fn is_at(&self, view: &ClusterView<'_>, position: usize) -> bool {
        let entry = &view.entries()[position];
        // The load also has the placements that the state does not contain yet.
        self.nodes.contains(&entry.node.id) || entry.load.count_wanted_tasks(self.service.id) > 0
    }
}

/// Publishers of a stack, and their followers.
struct Members {
    /// At most [`MAX_COMPANIONS`] of each kind.
    publishers: Vec<Arc<Service>>,
    followers: Vec<Arc<Service>>,
    all_followers: BTreeSet<ServiceId>,
    /// Further publishers that were rated last. They may have got a node before any of `publishers` has one.
    recent: RefCell<VecDeque<Arc<Service>>>,
}

impl Members {
    fn new(view: &ClusterView<'_>, stack: &str) -> Self {
        let publishers = view.state().list_local_publishers(stack);
        let followers = list_followers(view.state(), stack, &publishers);
        Members {
            all_followers: followers.iter().map(|follower| follower.id).collect(),
            publishers: select_most_bound(view, publishers),
            followers: select_most_bound(view, followers),
            recent: RefCell::default(),
        }
    }

    fn remember(&self, publisher: &Arc<Service>) {
        let mut recent = self.recent.borrow_mut();
        if self.publishers.iter().chain(recent.iter()).all(|known| known.id != publisher.id) {
            recent.push_front(publisher.clone());
            recent.truncate(RECENT_COMPANIONS);
        }
    }
}

/// Returns the services that have the most to say about the common node: those with few possible nodes, and
/// then those that have a node.
fn select_most_bound(view: &ClusterView<'_>, mut services: Vec<&Arc<Service>>) -> Vec<Arc<Service>> {
    if services.len() > MAX_COMPANIONS {
        services.sort_by_cached_key(|service| {
            let hosts = view.entries().iter().filter(|entry| view.locations().can_host(service, entry.node));
            (hosts.count(), Publisher::new(view.state(), service).nodes.is_empty())
        });
    }
    services.into_iter().take(MAX_COMPANIONS).cloned().collect()
}

/// Members of the stacks of one state. Finding them visits all services of a stack, so a view and its copies
/// do that once for each stack, and not for each service.
#[derive(Clone, Default)]
pub(super) struct MemberCache(Rc<RefCell<BTreeMap<Arc<str>, Rc<Members>>>>);

impl MemberCache {
    fn find_members(&self, view: &ClusterView<'_>, stack: &Arc<str>) -> Rc<Members> {
        let mut stacks = self.0.borrow_mut();
        stacks.entry(stack.clone()).or_insert_with(|| Rc::new(Members::new(view, stack))).clone()
    }
}

/// Services that one service should share its node with. Most services have none.
#[derive(Default)]
pub(super) struct Companions {
    /// The service itself, unless it is only a follower.
    own: Option<Publisher>,
    publishers: Vec<Publisher>,
    followers: Vec<Arc<Service>>,
}

impl Companions {
    pub(super) fn new(view: &ClusterView<'_>, id: ServiceId) -> Self {
        let state = view.state();
        let mut companions = Companions::default();
        let Some(service) = state.service(id) else { return companions };
        let is_publisher = state.is_local_publisher(service);
        if !is_publisher && list_new_volumes(state, service).is_empty() {
            return companions;
        }
        let members = view.port_members.find_members(view, &service.name.stack);
        if is_publisher {
            members.remember(service);
        }
        let Members { publishers, followers, all_followers, recent } = &*members;
        if is_publisher || all_followers.contains(&id) {
            companions.own = is_publisher.then(|| Publisher::new(state, service));
            let recent = recent.borrow();
            let others = publishers.iter().chain(recent.iter()).filter(|other| other.id != id);
            companions.publishers = others.map(|other| Publisher::new(state, other)).collect();
            companions.followers = followers.iter().filter(|other| other.id != id).cloned().collect();
        }
        companions
    }

    /// Rates the node at `position`.
    pub(super) fn find_distance(&self, view: &ClusterView<'_>, position: usize) -> PortDistance {
        let node = view.entries()[position].node;
        let others = self.publishers.iter().map(|other| &other.service).chain(&self.followers);
        PortDistance {
            excluded: others.filter(|other| !view.locations().can_host(other, node)).count(),
            absent: self.publishers.iter().filter(|other| !other.is_at(view, position)).count(),
            is_move: self.own.as_ref().is_some_and(|own| !own.is_at(view, position)),
        }
    }
}

/// Returns the volumes whose node the first task of a service would decide. Services that spread their tasks
/// have none, because they follow nobody.
fn list_new_volumes<'a>(state: &State, service: &'a Service) -> Vec<&'a str> {
    let is_spread = match service.spec.mode {
        Mode::Replicated { replicas } => replicas > 1,
        mode => mode.is_global(),
    };
    if is_spread || service.is_run() {
        return Vec::new();
    }
    let names = service.spec.template.container.volume_names();
    names
        .filter(|name| state.volume(name).is_none_or(|volume| !volume.data.has_home() && !volume.is_shared()))
        .collect()
}

/// Returns the services of a stack that share new volumes with `publishers`, also through each other.
fn list_followers<'a>(
    state: &'a State,
    stack: &str,
    publishers: &[&'a Arc<Service>],
) -> Vec<&'a Arc<Service>> {
    let mut followers = Vec::new();
    if publishers.is_empty() {
        return followers;
    }
    let mut users: BTreeMap<&str, Vec<&Arc<Service>>> = BTreeMap::new();
    for service in state.services_of(stack) {
        for name in list_new_volumes(state, service) {
            users.entry(name).or_default().push(service);
        }
    }
    let mut known: BTreeSet<ServiceId> = publishers.iter().map(|service| service.id).collect();
    let mut unexamined = publishers.to_vec();
    while let Some(service) = unexamined.pop() {
        let volumes = service.spec.template.container.volume_names();
        for other in volumes.filter_map(|name| users.remove(name)).flatten() {
            if known.insert(other.id) {
                followers.push(other);
                unexamined.push(other);
            }
        }
    }
    followers
}

/// Reason why the tasks of a group get no node now, although one could run them.
pub(super) enum Hold<'a> {
    /// The previous tasks have the ports on the best node, and have to stop first.
    PreviousTasks,
    /// The node of the ports is away, and this other publisher has to wait for it.
    Node(&'a Node, Arc<Service>),
}

/// Returns why the tasks of a group should not go to the best node that can run them now.
pub(super) fn find_hold<'a>(group: &Group<'a>, view: &ClusterView<'_>) -> Option<Hold<'a>> {
    if !group.state.is_local_publisher(group.service) {
        return None;
    }
    let candidate = group.first_candidate()?;
    let companions = Companions::new(view, group.service.id);
    let free = (0..view.entries().len()).filter(|position| view.check(*position, candidate).is_ok());
    let best_free = free.map(|position| companions.find_distance(view, position)).min()?;
    let has_better_node = |task: &Task| {
        group.previous_tasks(task).any(|previous| {
            find_place_of(group, view, previous, task)
                .is_some_and(|position| companions.find_distance(view, position) < best_free)
        })
    };
    if group.tasks().all(has_better_node) {
        return Some(Hold::PreviousTasks);
    }
    find_awaited_node(group.state, view, &companions)
}

/// Returns the position of the node of `previous`, if `previous` may stop, and its successor `task` would
/// then fit there.
fn find_place_of(group: &Group<'_>, view: &ClusterView<'_>, previous: &Task, task: &Task) -> Option<usize> {
    let position = view.find(previous.node?)?;
    let template = group.state.template_of(previous)?;
    let must_continue = previous.is_wanted() && group.must_continue(view, position, previous);
    let fits = view.check_without(position, (previous, &**template), group.candidate(task.slot)).is_ok();
    (fits && !must_continue).then_some(position)
}

/// Returns why a publisher waits for its node, which is lost, shuts down or is drained.
///
/// If the data or the settings of another publisher allow only that node, a task on another node would
/// separate the ports when the node returns. But repair comes first for a service that others may need.
fn find_awaited_node<'a>(
    state: &'a State,
    view: &ClusterView<'_>,
    companions: &Companions,
) -> Option<Hold<'a>> {
    let own = companions.own.as_ref()?;
    let locations = view.locations();
    let is_away = |node: &Node| node.status.state != NodeState::Ready || node.must_release_tasks();
    let node = own.nodes.iter().filter_map(|id| state.node(*id)).find(|node| is_away(node))?;
    if has_other_clients(state, &own.service) || !locations.can_host(&own.service, node) {
        return None;
    }
    let tied = companions.publishers.iter().find(|other| {
        let mut elsewhere = state.nodes().filter(|another| another.id != node.id);
        other.nodes.contains(&node.id)
            && !elsewhere.any(|another| locations.can_host(&other.service, another))
    })?;
    Some(Hold::Node(node, tied.service.clone()))
}

/// Returns whether a service also has clients that reach it on any node: at a port without an address,
/// through a route, or as services that depend on it.
fn has_other_clients(state: &State, service: &Service) -> bool {
    let container = &service.spec.template.container;
    let reads_traefik = !state.proxy_settings().ignores_traefik_labels;
    container.list_port_addresses().count() < container.ports.len()
        || read_declarations(&service.name.service, &service.spec, reads_traefik)
            .is_some_and(|declared| declared.gets_requests())
        || state.dependents_of(&service.name).next().is_some()
}
