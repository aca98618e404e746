//! Reads containers from the cluster, for requests to an endpoint of Docker's API. The endpoint shows the
//! containers of one node or of all nodes. A container of `docker run` is the only task of a service in the
//! stack [`RUN_STACK`].

use std::sync::Arc;

use http::StatusCode;
use wharf_model::{
    RUN_STACK,
    ids::{ServiceId, TaskId},
    local_name::SEPARATOR,
};
use wharf_proto::kinds::FromObject;
use wharf_proto::v1::{self, GetRequest, Kind};

use super::{
    compose_names,
    container::{Container, Status},
};
use crate::{engine::Engine, error::ApiError, ids};

/// Returns all containers of the endpoint, the newest first, as Docker sorts them. They contain only what
/// lists show.
pub(crate) async fn list(engine: &Engine) -> Result<Vec<Container>, ApiError> {
    let tasks = engine.get(all_tasks(engine)).await?;
    // A task of a service that waits for a node has no container yet. As in Docker, a container that is being
    // removed no longer appears.
    let is_listed = |container: &Container| {
        let has_node = !container.task.node_id.is_empty() || container.is_standalone();
        has_node && container.status() != Status::Removing
    };
    let mut containers: Vec<Container> = create_containers(engine, tasks).filter(is_listed).collect();
    containers
        .sort_by_cached_key(|container| std::cmp::Reverse((container.task.created, container.task_id())));
    Ok(containers)
}

/// Wraps the tasks of a list as containers. Their services are not read, so all share one empty service.
fn create_containers(engine: &Engine, tasks: Vec<v1::Task>) -> impl Iterator<Item = Container> {
    let no_service = Arc::default();
    tasks.into_iter().map(move |task| Container::new(&engine.scope, task, Arc::clone(&no_service)))
}

/// Finds a container by its id, its name, or a prefix of its id.
///
/// # Errors
/// 404 if there is none or it is being removed, 400 if several match.
pub(crate) async fn find(engine: &Engine, text: &str) -> Result<Container, ApiError> {
    let missing = || ApiError::not_found(format!("No such container: {text}"));
    if let Some(task) = ids::parse_container_id(text) {
        let found = find_task(engine, task).await?;
        return found.filter(|container| container.status() != Status::Removing).ok_or_else(missing);
    }
    let name = text.trim_start_matches('/');
    // `SEPARATOR` is the `@` in `web@a1`: the container `web` that was created at the socket of the node
    // `a1`.
    let is_name_character = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-' | SEPARATOR);
    if name.is_empty() || !name.chars().all(is_name_character) {
        return Err(missing());
    }
    let full_name = format!("{RUN_STACK}/{name}");
    if let Some(container) = find_named(engine, &full_name).await? {
        return Ok(container);
    }
    let task = find_listed(engine, name).await?.ok_or_else(missing)?;
    let found = find_task(engine, task).await?;
    found.filter(|container| container.status() != Status::Removing).ok_or_else(missing)
}

/// Finds a task by a name that only lists show, or by a prefix of its container's id.
async fn find_listed(engine: &Engine, text: &str) -> Result<Option<TaskId>, ApiError> {
    let tasks = engine.get(all_tasks(engine)).await?;
    let containers: Vec<Container> = create_containers(engine, tasks).collect();
    Ok(find_in_list(&containers, text, engine.client_task)?.map(Container::task_id))
}

/// Finds a container in a list: by its unique name, by a name of Docker Compose, or by a prefix of its id. So
/// no Compose file can take over a unique name. `client` is the task that asks.
pub(super) fn find_in_list<'a>(
    containers: &'a [Container],
    text: &str,
    client: Option<TaskId>,
) -> Result<Option<&'a Container>, ApiError> {
    if let Some(found) = containers.iter().find(|container| container.unique_name() == text) {
        return Ok(Some(found));
    }
    if ids::parse_container_id(text).is_none()
        && let Some(found) = compose_names::find(containers, text, client)?
    {
        return Ok(Some(found));
    }
    ids::find(containers, text, Container::id, |_, _| false)
}

/// Returns the container of a task, with all settings, also while it is being removed.
pub(crate) async fn find_task(engine: &Engine, task: TaskId) -> Result<Option<Container>, ApiError> {
    let tasks = get::<v1::Task>(engine, GetRequest { names: vec![task.to_string()], ..all_of(Kind::Task) });
    // Services and tasks take their ids from one counter, and the service of a container is created right
    // before its task. So the service usually has the previous number. With this guess, both are read at the
    // same time. If the guess was wrong, the service is read afterwards.
    let likely_service = ServiceId(task.0.saturating_sub(1)).to_string();
    let services = get(engine, GetRequest { names: vec![likely_service], ..all_of(Kind::Service) });
    let (tasks, services) = tokio::try_join!(tasks, services)?;
    let Some(task) = tasks.into_iter().next() else { return Ok(None) };
    if let Some(container) = join_service(engine, &task, services) {
        return Ok(Some(container));
    }
    let services =
        get(engine, GetRequest { names: vec![task.service_id.clone()], ..all_of(Kind::Service) }).await?;
    Ok(join_service(engine, &task, services))
}

/// Returns the container of `docker run` or `wharf run` with this full name.
async fn find_named(engine: &Engine, name: &str) -> Result<Option<Container>, ApiError> {
    let services = get(engine, GetRequest { names: vec![name.to_owned()], ..all_of(Kind::Service) });
    let tasks = get::<v1::Task>(engine, GetRequest { service: name.to_owned(), ..all_of(Kind::Task) });
    let (services, tasks) = tokio::try_join!(services, tasks)?;
    // Several services can have this name, but at most one of them is not being removed. The request for
    // tasks selects that service, which has a single task.
    let Some(task) = tasks.into_iter().next() else { return Ok(None) };
    Ok(join_service(engine, &task, services).filter(|container| container.status() != Status::Removing))
}

/// Returns whether the cluster has a record of the service with this id.
pub(super) async fn has_service(engine: &Engine, id: &str) -> Result<bool, ApiError> {
    let services =
        get::<v1::Service>(engine, GetRequest { names: vec![id.to_owned()], ..all_of(Kind::Service) })
            .await?;
    Ok(!services.is_empty())
}

/// Returns the memory of a container's node in bytes, or 0 if the node has left the cluster.
pub(super) async fn node_memory(engine: &Engine, container: &Container) -> Result<u64, ApiError> {
    let nodes: Vec<v1::Node> =
        get(engine, GetRequest { names: vec![container.task.node_id.clone()], ..all_of(Kind::Node) }).await?;
    Ok(nodes.into_iter().find_map(|node| node.description).map_or(0, |description| description.memory))
}

/// Requests what lists show of the endpoint's tasks, including ended ones.
fn all_tasks(engine: &Engine) -> GetRequest {
    GetRequest { node: engine.node().to_owned(), brief: true, ..all_of(Kind::Task) }
}

/// Returns a request for objects of one kind. For tasks, `all` includes those that have ended.
fn all_of(kind: Kind) -> GetRequest {
    GetRequest { kind: kind.into(), all: true, ..GetRequest::default() }
}

/// Joins a task with its service. Returns `None` if the endpoint does not show the node of the task, or the
/// service is missing. Services are compared by id, because several may have the same name: the name of a
/// container is free as soon as its removal starts.
fn join_service(engine: &Engine, task: &v1::Task, services: Vec<v1::Service>) -> Option<Container> {
    if !engine.node().is_empty() && task.node_id != engine.node() {
        return None;
    }
    let service = services.into_iter().find(|service| service.id == task.service_id)?;
    Some(Container::new(&engine.scope, task.clone(), Arc::new(service)))
}

/// Reads objects by name. Returns an empty list if the cluster does not have them.
async fn get<T: FromObject>(engine: &Engine, request: GetRequest) -> Result<Vec<T>, ApiError> {
    match engine.get(request).await {
        // The cluster rejects names that no object can have.
        Err(error) if matches!(error.status, StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST) => {
            Ok(Vec::new())
        }
        result => result,
    }
}
