//! Shows the tasks of a stack as containers of Docker Compose: with Compose's labels, and findable by their
//! `container_name` and their host name. Programs that mount Docker's socket find their neighbours this way.
//!
//! Docker Compose itself must not take these tasks for the containers of a project with the stack's name,
//! which it would stop. It only selects containers with its label `config-hash`, or with `oneoff` when it
//! starts them, so tasks have neither.

use std::collections::{BTreeMap, BTreeSet};

use http::header::USER_AGENT;
use wharf_model::ids::TaskId;

use super::container::Container;
use crate::{
    call::Call,
    error::ApiError,
    local_names::{PROJECT_LABEL, mark_project},
};

/// How well a container matches a name. The fields are compared in their order, and `true` is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_client: bool,
    is_in_stack_of_client: bool,
    /// False if only the host name matches.
    has_container_name: bool,
}

/// Returns the labels that Docker Compose would give the task of a service.
pub(super) fn list_labels(container: &Container) -> BTreeMap<String, String> {
    let task = &container.task;
    let (true, Some((stack, service))) = (task.is_compose_container, task.service.split_once('/')) else {
        return BTreeMap::new();
    };
    let mut labels = BTreeMap::from([
        (PROJECT_LABEL.to_owned(), stack.to_owned()),
        ("com.docker.compose.service".to_owned(), service.to_owned()),
        // The tasks of a global service have slot 0.
        ("com.docker.compose.container-number".to_owned(), task.slot.max(1).to_string()),
    ]);
    mark_project(service, container.is_local, &mut labels);
    labels
}

/// Returns whether the client is Docker Compose 1, which selects containers by the project's label alone.
pub(super) fn would_adopt_tasks(call: &Call) -> bool {
    call.headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"docker-compose/1."))
}

/// Finds a container in a list by its `container_name` or its host name. `client` is the task that asks.
///
/// These names are not unique in a cluster, so the client itself comes first, and then its stack. Of the
/// tasks of one service, the newest running one is chosen.
///
/// # Errors
/// If the name means several services equally well.
pub(super) fn find<'a>(
    containers: &'a [Container],
    name: &str,
    client: Option<TaskId>,
) -> Result<Option<&'a Container>, ApiError> {
    let client = containers.iter().find(|container| Some(container.task_id()) == client);
    let rank = |container: &Container| {
        let task = &container.task;
        let has_container_name = task.container_name == name;
        let has_hostname = task.listed.as_ref().is_some_and(|listed| listed.hostname == name);
        // A task without a node has no container yet.
        let is_match = (has_container_name || has_hostname) && !name.is_empty() && !task.node_id.is_empty();
        is_match.then(|| Rank {
            is_client: client.is_some_and(|client| client.task.id == task.id),
            is_in_stack_of_client: client.is_some_and(|client| find_stack(client) == find_stack(container)),
            has_container_name,
        })
    };
    let Some(best_rank) = containers.iter().filter_map(rank).max() else { return Ok(None) };
    let best: Vec<&Container> =
        containers.iter().filter(|container| rank(container) == Some(best_rank)).collect();
    let services: BTreeSet<&str> = best.iter().map(|container| container.task.service.as_str()).collect();
    if services.len() > 1 {
        // With this status, `docker inspect` goes on to look for an image or a volume of this name.
        return Err(ApiError::not_found(format!(
            "No such container: {name}: it is a name in each of the services {}; use the container's id",
            Vec::from_iter(services).join(", ")
        )));
    }
    Ok(best.into_iter().max_by_key(|container| (container.is_running(), container.task_id())))
}

fn find_stack(container: &Container) -> Option<&str> {
    container.task.service.split_once('/').map(|(stack, _)| stack)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::lookup::find_in_list;
    use wharf_proto::v1;

    fn create_task(id: u64, service: &str, container_name: &str, hostname: &str) -> Container {
        let listed = v1::ListedContainer { hostname: hostname.to_owned(), ..v1::ListedContainer::default() };
        let task = v1::Task {
            id: TaskId(id).to_string(),
            service: service.to_owned(),
            slot: 1,
            node_id: "1".to_owned(),
            state: "running".to_owned(),
            listed: Some(Box::new(listed)),
            is_compose_container: true,
            container_name: container_name.to_owned(),
            ..v1::Task::default()
        };
        Container { task, ..Container::default() }
    }

    #[test]
    fn a_task_has_the_names_and_labels_of_compose_and_of_a_swarm() {
        let mut container = create_task(2, "shop/db", "postgres", "db-1");
        assert_eq!(container.list_names(), ["/postgres".to_owned(), format!("/{}", container.unique_name())]);
        let labels = container.labels();
        assert_eq!(labels[PROJECT_LABEL], "shop");
        assert_eq!(labels["com.docker.compose.service"], "db");
        assert_eq!(labels["com.docker.swarm.task.name"], container.unique_name());
        assert!(!labels.contains_key("com.docker.compose.config-hash"));
        container.is_local = true;
        assert_eq!(container.labels()[PROJECT_LABEL], "shop@cluster");
        container.task.is_compose_container = false;
        assert!(!container.labels().contains_key(PROJECT_LABEL));
    }

    #[test]
    fn a_name_means_the_nearest_container() {
        let first = create_task(1, "shop/db", "postgres", "db-1");
        let unique_name = first.unique_name();
        let mut successor = create_task(5, "shop/db", "postgres", "db-1");
        successor.task.state = "ready".to_owned();
        let containers = [
            first,
            create_task(2, "shop/web", "", "web-1"),
            create_task(3, "blog/db", "", "db-1"),
            create_task(4, "blog/web", &unique_name, "postgres"),
            successor,
        ];
        let look_up = |name: &str, client: Option<u64>| {
            let found = find_in_list(&containers, name, client.map(TaskId));
            found.map(|found| found.map(|container| container.task_id().0))
        };
        assert_eq!(look_up("postgres", None).unwrap(), Some(1));
        assert_eq!(look_up("postgres", Some(4)).unwrap(), Some(4));
        assert_eq!(look_up("db-1", Some(2)).unwrap(), Some(1));
        assert_eq!(look_up("db-1", Some(4)).unwrap(), Some(3));
        assert!(look_up("db-1", None).is_err());
        assert_eq!(look_up(&unique_name, Some(4)).unwrap(), Some(1));
        assert_eq!((look_up("", None).unwrap(), look_up("other", None).unwrap()), (None, None));
    }
}
