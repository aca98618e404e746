//! Finds the plugins of a CSI driver, that is, the containers that answer its calls.
//!
//! Agents report the plugins on their nodes. A report is only trusted for a task that the cluster has placed
//! there with a `csi_driver` in its template. Otherwise any node could claim a plugin, and get the secrets of
//! volumes.

use crate::state::State;
use wharf_model::{CsiPlugin, CsiRole, Node, NodeState, Topology, error::Obstacle};

/// Returns the plugins of a node that do the work of `role`, also the plugins that are not ready.
fn list_plugins<'a>(
    state: &State,
    node: &'a Node,
    driver: &str,
    role: CsiRole,
) -> impl Iterator<Item = &'a CsiPlugin> {
    node.description.csi_plugins.iter().filter(move |plugin| {
        let task = state.task(plugin.task).filter(|task| task.node == Some(node.id) && task.is_wanted());
        // Runs, the single containers of `docker run` or `wharf run`, are not trusted, because users of a
        // node's Docker socket can create them.
        let task = task.filter(|task| state.service(task.service).is_some_and(|service| !service.is_run()));
        let declared = task.and_then(|task| state.template_of(task)?.container.csi_driver.as_ref());
        declared.is_some_and(|declared| declared.name == driver && declared.role.includes(role))
    })
}

/// Returns the plugin that mounts a driver's volumes on a node.
///
/// # Errors
/// Returns the reason why there is none, without the name of the node.
pub fn find_node_plugin<'a>(state: &State, node: &'a Node, driver: &str) -> Result<&'a CsiPlugin, Obstacle> {
    // A plugin without a problem is preferred, because `false` is less than `true`.
    match list_plugins(state, node, driver, CsiRole::Node).min_by_key(|plugin| !plugin.problem.is_empty()) {
        None => Err(Obstacle(format!("CSI driver {driver} is not running"))),
        Some(plugin) if plugin.problem.is_empty() => Ok(plugin),
        Some(plugin) => Err(Obstacle(format!("CSI driver {driver} is not ready ({})", plugin.problem))),
    }
}

/// Returns a controller plugin, which can create, attach and delete a volume, and its node. The plugin must
/// be in one of `places` (CSI topologies, such as zones), because some drivers keep the data on the plugin's
/// node, and a plugin elsewhere would not know the volume.
///
/// # Errors
/// Returns the reason why there is none.
pub fn find_controller<'a>(
    state: &'a State,
    driver: &str,
    places: &[Topology],
) -> Result<(&'a Node, &'a CsiPlugin), Obstacle> {
    let mut reason = format!("no controller of CSI driver {driver} is running");
    for node in state.nodes().filter(|node| node.status.state == NodeState::Ready) {
        for plugin in list_plugins(state, node, driver, CsiRole::Controller) {
            if !plugin.problem.is_empty() {
                reason = format!("CSI driver {driver} is not ready ({}) on {}", plugin.problem, node.name);
            } else if plugin.topology.is_empty() || is_reachable(places, &plugin.topology) {
                return Ok((node, plugin));
            } else {
                reason = format!("no controller of CSI driver {driver} runs in {}", describe_places(places));
            }
        }
    }
    Err(Obstacle(reason))
}

/// Returns whether a node with the topology `node` has all key-value pairs of one of `places`. An empty list
/// of places matches every node.
#[must_use]
pub fn is_reachable(places: &[Topology], node: &Topology) -> bool {
    let is_within = |place: &Topology| {
        place.iter().all(|(key, value)| {
            node.iter().any(|(own_key, own_value)| own_key.eq_ignore_ascii_case(key) && own_value == value)
        })
    };
    places.is_empty() || places.iter().any(is_within)
}

/// Returns places as users read them: `zone=a or zone=b`.
pub(crate) fn describe_places(places: &[Topology]) -> String {
    let describe = |place: &Topology| {
        place.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
    };
    places.iter().map(describe).collect::<Vec<_>>().join(" or ")
}
