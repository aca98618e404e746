//! Removes containers.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use serde_json::json;
use wharf_cluster::{local_name::creating_node, model::NodeState};
use wharf_proto::v1::{Kill, RemoveServiceRequest, interaction::What};

use super::{
    container::{Container, Status},
    lookup, signal, wait,
};
use crate::{
    call::Call,
    engine::{Engine, Scope},
    error::ApiError,
    filters::Filters,
    ids,
    reply::{self, Reply},
    times,
};

/// Longest wait until the node has deleted a container, so that its networks and volumes can be removed next.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn remove(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    // The path of a link also contains the name of the container: `web/db`.
    if call.flag("link") {
        return Err(ApiError::conflict("Conflict, cannot remove the default link name of the container"));
    }
    let container = lookup::find(engine, name).await?;
    // A container of a service cannot be removed, because the cluster would replace its task. Only the
    // containers of `docker run` and `wharf run` have a run name.
    if container.run_name().is_none() {
        container.require_standalone("remove")?;
    }
    if container.is_running() {
        if !call.flag("force") {
            let hint = match container.status() {
                Status::Paused => "container is paused and must be unpaused first",
                _ => "container is running: stop the container before removing or force remove",
            };
            return Err(ApiError::conflict(format!(
                "cannot remove container \"/{}\": {hint}",
                container.name()
            )));
        }
        engine.events.publish_signal(&container, signal::KILL);
        let killed =
            engine.act(&container.task.id, What::Kill(Kill { signal: signal::KILL, stop: None })).await;
        if let Err(error) = killed {
            // The program may have exited, or its node is down. The removal continues then.
            tracing::debug!(name, %error, "cannot kill a container before its removal");
        }
    }
    let volumes = if call.flag("v") { AnonymousVolumes::Remove } else { AnonymousVolumes::Keep };
    remove_container(engine, &container, volumes).await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

/// Treatment of the anonymous volumes of a removed container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AnonymousVolumes {
    Keep,
    Remove,
}

/// Removes a container, and waits until its node has deleted it.
pub(super) async fn remove_container(
    engine: &Engine,
    container: &Container,
    anonymous_volumes: AnonymousVolumes,
) -> Result<(), ApiError> {
    let service = container.task.service.clone();
    let volumes = anonymous_volumes == AnonymousVolumes::Remove;
    let request = RemoveServiceRequest { request_id: ids::request_id(), service, volumes };
    engine.api().remove_service(request).await?;
    // The data of a node that is down is deleted when the node returns.
    if container.task.node_state() != Some(NodeState::Down) {
        let removed = wait::wait_for_removal(engine, container);
        if tokio::time::timeout(REMOVAL_TIMEOUT, removed).await.is_err() {
            tracing::debug!(container = container.name(), "the node has not deleted the container yet");
        }
    }
    Ok(())
}

/// `POST /containers/prune`: removes all containers that do not run. At a node's socket, containers that were
/// created at the cluster's endpoint stay.
pub(super) async fn prune(engine: &Arc<Engine>, call: &Call) -> Reply {
    let filters = Filters::of(call)?;
    filters.check(&["label", "label!", "until"])?;
    let until =
        filters.values("until").next().map(|text| times::parse_time(text, times::now())).transpose()?;
    let is_unused = |container: &Container| {
        // From milliseconds to nanoseconds, like `until`.
        let created = container.task.created.saturating_mul(1_000_000);
        let is_own = engine.scope == Scope::Cluster || creating_node(&container.task.service).is_some();
        is_own
            && container.is_standalone()
            && !container.is_running()
            && until.is_none_or(|until| created < until)
            && filters.matches_labels(&container.labels())
    };
    let unused: Vec<Container> = lookup::list(engine).await?.into_iter().filter(is_unused).collect();
    let sizes = super::sizes::read_sizes(engine).await.unwrap_or_default();
    let mut deleted = Vec::new();
    let mut reclaimed = 0;
    let removals = unused.iter().map(|container| remove_container(engine, container, AnonymousVolumes::Keep));
    for (container, removed) in unused.iter().zip(futures::future::join_all(removals).await) {
        // Another client may have removed or started the container meanwhile.
        if removed.is_ok() {
            reclaimed += sizes.bytes_of(container);
            deleted.push(container.id());
        }
    }
    reply::json(StatusCode::OK, &json!({ "ContainersDeleted": deleted, "SpaceReclaimed": reclaimed }))
}
