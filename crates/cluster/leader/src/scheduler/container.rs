//! Chooses the node of a new run: a single container of `wharf run` or `docker run`, which keeps its node for
//! its whole life.

use super::{
    Decisions, claims,
    cluster_view::ClusterView,
    group::{Group, GroupResult},
    sleepers,
};
use std::collections::BTreeMap;
use wharf_model::{RUN_STACK, Service, ServiceSpec, ids::NodeId, local_name::creating_node};
use wharf_replicated::state::{NodeLoad, Rejection, State};

/// Returns the best node for the container of a new run with this name and spec. Nodes that have containers
/// with the label `near` (key and value) are preferred, those with the most of these containers first. This
/// keeps the containers of a Compose project together.
///
/// # Errors
/// When the container is rejected, or no node can run it.
pub fn choose_container_node(
    state: &State,
    name: &str,
    spec: &ServiceSpec,
    near: Option<(&str, &str)>,
) -> Result<NodeId, Rejection> {
    // A copy of the state that contains the new run.
    let (with_run, id) = state.with_run(name, spec)?;
    let now = state.now();
    let no_node = || Rejection::Precondition("no node can run the container".to_owned());
    let group =
        with_run.service(id).and_then(|service| Group::new(&with_run, id, service.template_version, now));
    let group = group.ok_or_else(no_node)?;
    // Load of the nodes without tasks.
    let empty_load = NodeLoad::default();
    let mut view = ClusterView::new(&with_run, &empty_load);
    // A run is never preempted, so it must not take the capacity that a preemption has freed for an important
    // task.
    if state.has_priorities() {
        let waiting =
            state.unplaced_groups().filter_map(|(id, version)| Group::new(&with_run, id, version, now));
        claims::renew_claims(&mut view, &waiting.collect::<Vec<_>>());
    }
    // Nor may it take the capacity that a service which has scaled to zero needs to wake.
    sleepers::reserve_all_capacity(&mut view);
    let candidate = group.first_candidate().ok_or_else(no_node)?;
    let is_suitable =
        |node: &NodeId| view.find(*node).is_some_and(|position| view.check(position, candidate).is_ok());
    let neighbours = near.map(|label| find_neighbours(state, label)).unwrap_or_default();
    if let Some(node) = neighbours.into_iter().find(is_suitable) {
        return Ok(node);
    }
    let mut decisions = Decisions::default();
    match (group.place_tasks(&mut view, &mut decisions), decisions.placed.first()) {
        (GroupResult::Placed, Some((_, node))) => Ok(*node),
        _ => Err(decisions.unplaced.first().map_or_else(no_node, |unplaced| {
            Rejection::Precondition(format!("no node can run the container: {}", unplaced.reason))
        })),
    }
}

/// Returns the nodes that have containers with a label, those with the most of them first.
fn find_neighbours(state: &State, (key, value): (&str, &str)) -> Vec<NodeId> {
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    let has_label = |spec: &ServiceSpec| {
        let labels = [&spec.labels, &spec.template.container.labels];
        labels.iter().any(|labels| labels.get(key).is_some_and(|other| other == value))
    };
    // Containers that were created at the Docker socket of a node are ignored, because the users of that node
    // may have an unrelated project with the same name.
    let is_from_node_socket = |service: &Service| creating_node(&service.name.service).is_some();
    // Each standalone container is stored as a service of `RUN_STACK`.
    let containers = state
        .services_of(RUN_STACK)
        .filter(|service| service.is_standalone() && !is_from_node_socket(service));
    for service in containers.filter(|service| has_label(&service.spec)) {
        for node in state.tasks_of(service.id).filter_map(|task| task.node) {
            *counts.entry(node).or_default() += 1;
        }
    }
    let mut nodes: Vec<(NodeId, usize)> = counts.into_iter().collect();
    nodes.sort_by_key(|(node, count)| (std::cmp::Reverse(*count), *node));
    nodes.into_iter().map(|(node, _)| node).collect()
}
