//! Routes of Docker's API below `/services`.

mod describe;
mod label_jobs;
mod write;

use std::sync::Arc;

use http::{Method, StatusCode};
use serde_json::Value;
use wharf_client::objects::list_request;
use wharf_proto::v1::{self, GetRequest, Kind, RemoveServiceRequest};

use super::{
    logs,
    names::{is_run, service_name},
    references::{FileNames, MAX_NAMES, References},
    wharf_id,
};
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    filters::Filters,
    ids,
    reply::{self, Reply},
    route,
    version::ApiVersion,
};

pub(super) use describe::{effective_template_version, is_job};

const LIST_FILTERS: [&str; 6] = ["id", "label", "label!", "mode", "name", "runtime"];

pub(super) async fn route(engine: &Arc<Engine>, call: Call, segments: &[&str]) -> Reply {
    match (call.method.clone(), segments) {
        (Method::GET, []) => list(engine, &call).await,
        (Method::POST, ["create"]) => write::create(engine, call).await,
        (Method::GET, [name]) => inspect(engine, &call, name).await,
        (Method::DELETE, [name]) => remove(engine, name).await,
        (Method::POST, [name, "update"]) => write::update(engine, call, name).await,
        (Method::GET, [name, "logs"]) => logs::service_logs(engine, &call, name).await,
        _ => Err(route::not_found()),
    }
}

/// Reads the services with these full names or Wharf's ids, or all services if `names` is empty. Omits the
/// services that only represent a container of `docker run` or `wharf run`.
pub(super) async fn read(engine: &Engine, names: Vec<String>) -> Result<Vec<v1::Service>, ApiError> {
    let services: Vec<v1::Service> = engine.get(GetRequest { names, ..list_request(Kind::Service) }).await?;
    Ok(services.into_iter().filter(|service| !is_run(&service.name)).collect())
}

/// Reads at least the services that `is_wanted` selects. It sees only their brief form, with id and name,
/// because counting the tasks of all services would take much longer.
async fn read_matching(
    engine: &Engine,
    is_wanted: impl Fn(&v1::Service) -> bool,
) -> Result<Vec<v1::Service>, ApiError> {
    let all: Vec<v1::Service> = engine.get(GetRequest { brief: true, ..list_request(Kind::Service) }).await?;
    let ids: Vec<String> = all.into_iter().filter(is_wanted).map(|service| service.id).collect();
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    match read(engine, if ids.len() > MAX_NAMES { Vec::new() } else { ids }).await {
        // One service that was removed in the meantime fails the whole request.
        Err(error) if error.status == StatusCode::NOT_FOUND => read(engine, Vec::new()).await,
        services => services,
    }
}

/// Finds a service by its id, its name, or a prefix of its id.
///
/// # Errors
/// 404 if there is none, 400 if several match.
pub(super) async fn find(engine: &Engine, text: &str) -> Result<v1::Service, ApiError> {
    let missing = || ApiError::not_found(format!("service {text} not found"));
    // Clients poll services by their full ids, which need no search.
    let services = match ids::parse_swarm_id(text).map(wharf_id) {
        Some(id) => read(engine, vec![id]).await,
        None => {
            let may_match = |service: &v1::Service| {
                service_name(&service.name) == text || service_id(service).starts_with(text)
            };
            read_matching(engine, may_match).await
        }
    };
    let services = match services {
        Err(error) if error.status == StatusCode::NOT_FOUND => return Err(missing()),
        services => services?,
    };
    // In Docker, a removed service disappears at once, and its tasks stop later. So a service that is being
    // removed is not found.
    let existing: Vec<v1::Service> = services.into_iter().filter(|service| !service.removing).collect();
    let found = ids::find(&existing, text, service_id, |service, name| service_name(&service.name) == name)?;
    found.cloned().ok_or_else(missing)
}

/// Returns Docker's id of a service.
pub(super) fn service_id(service: &v1::Service) -> String {
    super::swarm_id(&service.id)
}

async fn list(engine: &Arc<Engine>, call: &Call) -> Reply {
    let filters = Filters::of(call)?;
    filters.check(&LIST_FILTERS)?;
    let matches_id_and_name = |service: &v1::Service| {
        super::matches_prefix(&filters, "id", &[&service_id(service)])
            && super::matches_prefix(&filters, "name", &[&service_name(&service.name)])
    };
    let services = if filters.contains("id") || filters.contains("name") {
        read_matching(engine, matches_id_and_name).await?
    } else {
        read(engine, Vec::new()).await?
    };
    let selected: Vec<&v1::Service> = services
        .iter()
        .filter(|service| {
            // Jobs that Wharf has derived from another service's labels (`declared_by`) are hidden. The
            // client did not create them, so `docker stack deploy --prune` would remove them.
            !service.removing
                && service.spec.as_ref().is_none_or(|spec| spec.declared_by.is_none())
                && matches_id_and_name(service)
                && filters.matches("mode", &service.mode)
                && filters.matches("runtime", "container")
        })
        .collect();
    let references = References::read(engine, FileNames::of(selected.iter().copied())).await?;
    let with_status = call.flag("status") && call.version >= ApiVersion(41);
    let described = selected.into_iter().map(|service| describe::service(service, &references, with_status));
    // The labels are compared last, because only a described service has the label of its stack.
    let described: Vec<Value> =
        described.filter(|service| filters.matches_labels(&super::labels_in(&service["Spec"]))).collect();
    reply::json(StatusCode::OK, &described)
}

async fn inspect(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let service = find(engine, name).await?;
    let references = References::read_for(engine, &service).await?;
    let with_status = false;
    let mut described = describe::service(&service, &references, with_status);
    if call.flag("insertDefaults") {
        let spec = service.spec.clone().unwrap_or_default();
        described["Spec"] =
            super::to_json(&super::describe::restore_spec_with_defaults(&service.name, &spec, &references))?;
    }
    if let Some(previous) = describe::previous_spec(&service, &references) {
        described["PreviousSpec"] = super::to_json(&previous)?;
    }
    reply::json(StatusCode::OK, &described)
}

async fn remove(engine: &Arc<Engine>, name: &str) -> Reply {
    let service = find(engine, name).await?.name;
    let request = RemoveServiceRequest { request_id: ids::request_id(), service, volumes: false };
    engine.api().remove_service(request).await?;
    Ok(reply::empty(StatusCode::OK))
}
