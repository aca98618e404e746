//! Finds the services whose labels declare HTTP routes for the built-in proxies, and reads these labels. A
//! *run* is a service that stands for one container of `wharf run` or `docker run`.

use super::{State, domain::get_mut};
use crate::event::NewRollout;
use std::sync::Arc;
use wharf_model::{Service, ServiceSpec, ids::ServiceId};
use wharf_routes::labels::{
    Declarations, LIMITED_LABEL, Labels, ROUTE_LABEL, Router, has_route_labels, is_traefik_label, read_labels,
};

/// Returns what the labels of a spec declare, if it has such labels. `name` is the service's name within its
/// stack. With `reads_traefik`, Traefik's labels are read besides Wharf's own.
#[must_use]
pub fn read_declarations(name: &str, spec: &ServiceSpec, reads_traefik: bool) -> Option<Declarations> {
    let labels = [&spec.template.container.labels, &spec.labels];
    // Docker Compose creates each replica as a run of its own. These must get equal routers to share their
    // requests, so the name of their Compose service is used.
    let name = match spec.template.container.labels.get("com.docker.compose.service") {
        Some(compose_service) if spec.run.is_some() => compose_service,
        _ => name,
    };
    may_have_routes(spec).then(|| read_labels(name, labels, reads_traefik))
}

/// Returns the services whose labels may declare something, oldest first.
pub fn list_declaring_services(state: &State) -> impl Iterator<Item = &Arc<Service>> {
    state.services().filter(|service| !service.removing && may_have_routes(&service.spec))
}

/// Returns whether a spec has route labels that count.
fn may_have_routes(spec: &ServiceSpec) -> bool {
    may_get_requests(spec) && has_route_labels([&spec.template.container.labels, &spec.labels])
}

/// Returns whether proxies may send requests to the tasks of a spec. They may not for:
///
/// * jobs and one-off commands, which have only copied the labels and names of their service
/// * containers that were created at the Docker socket of a node, whose users have no permissions in the
///   cluster
pub fn may_get_requests(spec: &ServiceSpec) -> bool {
    let container = &spec.template.container;
    let is_single_command =
        container.labels.get("com.docker.compose.oneoff").is_some_and(|value| value == "True");
    match spec.run {
        // A standalone container is stored as a job.
        Some(run) => container.is_standalone() && !run.created_by_node_user && !is_single_command,
        None => !spec.mode.is_job(),
    }
}

/// Returns all routers that the labels of a service declare, including Traefik's labels and invalid routers
/// (*barriers*).
pub fn list_routers(name: &str, service: &ServiceSpec) -> Vec<Router> {
    let mut declarations = read_labels(
        name,
        [&service.template.container.labels, &service.labels],
        /* reads_traefik */ true,
    );
    declarations.routers.append(&mut declarations.barriers);
    declarations.routers
}

/// Returns the labels that users write to declare routes.
#[must_use]
pub fn select_route_labels(labels: &Labels) -> Labels {
    let declares =
        |name: &str| (name.starts_with(ROUTE_LABEL) && name != LIMITED_LABEL) || is_traefik_label(name);
    let selected = labels.iter().filter(|(name, _)| declares(name));
    selected.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Records which route labels name the ports of each version, before a service gets `spec` and `version`.
///
/// * The version that is replaced keeps its labels, because its tasks listen at their ports.
/// * The next version follows the labels of `spec`. But a rollback that leaves the service's labels as they
///   are returns to a version with the labels that it has kept, until a user changes them.
pub(crate) fn follow_update(
    state: &mut State,
    id: ServiceId,
    spec: &ServiceSpec,
    version: u64,
    rollout: Option<NewRollout>,
) {
    let Some(service) = get_mut(&mut state.services, &id) else { return };
    let present = select_route_labels(&service.spec.labels);
    let has_same_labels = present == select_route_labels(&spec.labels);
    let current = service.template_version;
    if !service.spec.template.runs_like(&spec.template) {
        let kept = service.templates.get(&current).map(|template| template.route_labels.clone());
        let kept = kept.filter(|labels| !labels.is_empty()).unwrap_or(present);
        // A change of the placement replaces no task, so tasks of equivalent versions may run, too.
        let versions = service.templates.keys().copied();
        let replaced: Vec<u64> =
            versions.filter(|other| service.has_equivalent_templates(*other, current)).collect();
        for other in replaced {
            if let Some(template) = service.templates.get_mut(&other) {
                template.route_labels.clone_from(&kept);
            }
        }
    }
    let keeps_labels = has_same_labels && !matches!(rollout, Some(NewRollout::Update));
    if !keeps_labels && let Some(template) = service.templates.get_mut(&version) {
        template.route_labels.clear();
    }
}
