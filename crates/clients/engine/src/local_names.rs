//! Names and labels as clients see them. What users of node `a1` call `web` has the name `web@a1` in the
//! cluster (see [`wharf_model::local_name`]). The node's socket shows `web`, and the cluster's endpoint
//! `web@a1`.

use std::collections::BTreeMap;

use wharf_model::local_name::creating_node;

use crate::engine::Scope;

/// Label with the name of a Compose project.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";

impl Scope {
    /// Returns the labels that clients see for the object `name`.
    ///
    /// Compose finds the objects of a project by a label with the project's name. Projects with the same name
    /// can exist on several nodes and in the cluster, and `docker compose down -v` must not remove the
    /// volumes of all of them. So a project that was created at another endpoint is shown with its origin:
    /// `shop@a1` or `shop@cluster`.
    pub(crate) fn shown_labels(
        &self,
        name: &str,
        mut labels: BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        mark_project(name, *self != Scope::Cluster, &mut labels);
        labels
    }
}

/// Implements [`Scope::shown_labels`]. `is_node` is true at the socket of a node.
pub(crate) fn mark_project(name: &str, is_node: bool, labels: &mut BTreeMap<String, String>) {
    let Some(project) = labels.get_mut(PROJECT_LABEL) else { return };
    match creating_node(name) {
        // Created at a node's socket, and shown at the cluster's endpoint.
        Some(node) if !is_node => *project = format!("{project}@{node}"),
        // Created at the cluster's endpoint, and shown at a node's socket.
        None if is_node => project.push_str("@cluster"),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn projects_of_the_cluster_and_of_nodes_are_separate() {
        let project = |scope: &Scope, name: &str| {
            let labels = BTreeMap::from([(PROJECT_LABEL.to_owned(), "shop".to_owned())]);
            scope.shown_labels(name, labels)[PROJECT_LABEL].clone()
        };
        assert_eq!(project(&Scope::Cluster, "shop_data@a2"), "shop@a2");
        assert_eq!(project(&Scope::Cluster, "shop_data"), "shop");
        let node = Scope::Node("5".to_owned());
        assert_eq!(project(&node, "shop_data@a2"), "shop");
        assert_eq!(project(&node, "shop_data"), "shop@cluster");
    }
}
