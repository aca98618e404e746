//! Decides whether a stack has something to stop or to start.

use wharf_client::stops::Switch;
use wharf_model::RUN_STACK;
use wharf_proto::v1::Service;

/// Label that is `True` for the containers of `docker compose run`.
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";

/// Stop in which each task has its own grace period.
pub(crate) const STOP: Switch = Switch::Stop { timeout: None };

/// Returns whether a switch would change a service or a container. `is_declared` is false for a project of
/// Docker Compose.
pub(crate) fn is_affected(service: &Service, switch: Switch, is_declared: bool) -> bool {
    let starts = switch == Switch::Start;
    if is_declared {
        !service.removing && service.stack != RUN_STACK && (service.stopped != 0) == starts
    } else {
        is_lasting_container(service) && (service.running == 0) == starts
    }
}

/// Returns whether this is a container that `docker compose stop` and `start` would include: a standalone
/// container (only those have a `lifecycle`) that is not from `docker compose run`.
pub(crate) fn is_lasting_container(service: &Service) -> bool {
    let container = service.spec.as_ref().and_then(|spec| spec.template.as_ref()?.container.as_ref());
    container.is_some_and(|container| {
        container.lifecycle.is_some()
            && container.labels.get(ONE_OFF_LABEL).is_none_or(|value| value != "True")
    })
}
