//! Routes of Docker's API below `/tasks`, for the tasks of Swarm services.

mod describe;

use std::{collections::HashMap, sync::Arc};

use http::{Method, StatusCode};
use wharf_model::ids::NodeId;
use wharf_proto::v1::{self, GetRequest, Kind};

use super::{
    logs,
    names::{is_run, service_name},
    nodes,
    references::{FileNames, References},
    services, wharf_id,
};
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    filters::Filters,
    ids,
    reply::{self, Reply},
    route,
};
use describe::Describer;

const LIST_FILTERS: [&str; 9] =
    ["_up-to-date", "desired-state", "id", "label", "label!", "name", "node", "runtime", "service"];

/// States of tasks in Docker.
const STATES: [&str; 15] = [
    "new",
    "allocated",
    "pending",
    "assigned",
    "accepted",
    "preparing",
    "ready",
    "starting",
    "running",
    "complete",
    "shutdown",
    "failed",
    "rejected",
    "remove",
    "orphaned",
];

/// Task with its service.
#[derive(Clone, Debug)]
pub(super) struct ServiceTask {
    pub(super) task: v1::Task,
    pub(super) service: Arc<v1::Service>,
}

pub(super) async fn route(engine: &Arc<Engine>, call: Call, segments: &[&str]) -> Reply {
    match (call.method.clone(), segments) {
        (Method::GET, []) => list(engine, &call).await,
        (Method::GET, [id]) => inspect(engine, id).await,
        (Method::GET, [id, "logs"]) => logs::task_logs(engine, &call, id).await,
        _ => Err(route::not_found()),
    }
}

/// Finds a task by its id, its name, or a prefix of its id.
///
/// # Errors
/// 404 if there is none, 400 if several match.
pub(super) async fn find(engine: &Engine, text: &str) -> Result<ServiceTask, ApiError> {
    let missing = || ApiError::not_found(format!("task {text} not found"));
    let all = GetRequest { kind: Kind::Task.into(), all: true, ..GetRequest::default() };
    // Only a complete id selects a task here. Otherwise, all tasks are read and searched.
    let names: Vec<String> = ids::parse_swarm_id(text).map(wharf_id).into_iter().collect();
    let mut tasks = match read(engine, GetRequest { names, ..all }).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => return Err(missing()),
        tasks => tasks?,
    };
    // All tasks of a slot have the same name, and `ids::find` takes the first match. The name should mean the
    // running task, or else the newest. The controller has sent the newest first, and this stable sort moves
    // the running tasks to the front.
    tasks.sort_by_key(|task| !task.is_starting_or_running());
    let found = ids::find(
        &tasks,
        text,
        |task| super::swarm_id(&task.id),
        |task, name| describe::docker_name(&task.name, &task.service) == name,
    )?;
    let task = found.cloned().ok_or_else(missing)?;
    let services = services::read(engine, vec![task.service_id.clone()]).await?;
    let service = services.into_iter().next().ok_or_else(missing)?;
    Ok(ServiceTask { task, service: Arc::new(service) })
}

/// Reads tasks, without those that represent a container of `docker run` or `wharf run`.
async fn read(engine: &Engine, request: GetRequest) -> Result<Vec<v1::Task>, ApiError> {
    Ok(engine.get::<v1::Task>(request).await?.into_iter().filter(|task| !is_run(&task.service)).collect())
}

/// Reads the tasks of the services that a filter names, or of all services.
async fn read_selected(engine: &Engine, filters: &Filters) -> Result<Vec<ServiceTask>, ApiError> {
    let all = || GetRequest { kind: Kind::Task.into(), all: true, ..GetRequest::default() };
    let (services, tasks) = if filters.contains("service") {
        let mut services = Vec::new();
        let mut tasks = Vec::new();
        for name in filters.values("service") {
            // Clients poll the tasks of a service, so the tasks of other services are not read.
            let service = services::find(engine, name).await?;
            match read(engine, GetRequest { service: service.name.clone(), ..all() }).await {
                // The service was removed in the meantime.
                Err(error) if error.status == StatusCode::NOT_FOUND => continue,
                found => tasks.extend(found?),
            }
            services.push(service);
        }
        (services, tasks)
    } else {
        // The tasks are read before the services. In the other order, the tasks of a service that is created
        // in between would have no service.
        let tasks = read(engine, all()).await?;
        (services::read(engine, Vec::new()).await?, tasks)
    };
    let services: HashMap<String, Arc<v1::Service>> =
        services.into_iter().map(|service| (service.id.clone(), Arc::new(service))).collect();
    let with_service = |task: v1::Task| {
        let service = services.get(&task.service_id)?.clone();
        Some(ServiceTask { task, service })
    };
    Ok(tasks.into_iter().filter_map(with_service).collect())
}

async fn list(engine: &Arc<Engine>, call: &Call) -> Reply {
    let filters = Filters::of(call)?;
    filters.check(&LIST_FILTERS)?;
    super::check_values(&filters, "desired-state", &STATES)?;
    // This filter selects the tasks that have the current template of their service.
    let up_to_date = filters.flag("_up-to-date")?.unwrap_or(false);
    let mut node_ids = Vec::new();
    for name in filters.values("node") {
        node_ids.push(nodes::find(engine, name).await?.id());
    }
    let tasks = read_selected(engine, &filters).await?;
    let selected = tasks.iter().filter(|ServiceTask { task, service }| {
        let node = task.node_id.parse().map_or_else(|_| String::new(), |id: NodeId| ids::node_id(id.0));
        let name = describe::docker_name(&task.name, &task.service);
        (node_ids.is_empty() || node_ids.contains(&node))
            && (!up_to_date || services::effective_template_version(service, task) == service.template)
            && super::matches_prefix(&filters, "id", &[&super::swarm_id(&task.id)])
            && super::matches_prefix(&filters, "name", &[&name, &service_name(&task.service)])
            && filters.matches("desired-state", describe::desired_state(task, service))
            && filters.matches("runtime", "container")
    });
    let selected: Vec<&ServiceTask> = selected.collect();
    let names = FileNames::of(selected.iter().map(|task| &*task.service));
    let references = References::read(engine, names).await?;
    let describer = Describer::new(&references, &selected);
    // A task has the labels of its service.
    let labelled = selected.into_iter().filter(|task| filters.matches_labels(describer.get_labels(task)));
    reply::json_list(&Vec::from_iter(labelled), |task| describer.describe(task))
}

async fn inspect(engine: &Arc<Engine>, id: &str) -> Reply {
    let task = find(engine, id).await?;
    let references = References::read_for(engine, &task.service).await?;
    reply::json(StatusCode::OK, &Describer::new(&references, &[&task]).describe(&task))
}
