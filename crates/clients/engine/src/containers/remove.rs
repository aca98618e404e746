//! `docker rm` and `docker container prune`.
//!
//! A container of `docker run` or `wharf run` is stored as a service with a single task. Removing the
//! container means removing that service; its node then deletes the container's files. The tasks of ordinary
//! services cannot be removed here, because the cluster would replace them.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use serde_json::json;
use wharf_model::{NodeState, local_name::creating_node};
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

/// `DELETE /containers/{name}`. A running container is removed only with `force`, and is killed first. With
/// `v`, its anonymous volumes are removed as well.
pub(super) async fn remove(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    // `docker rm --link web/db` has a path with two parts, which `links::remove` handles. A path with one
    // part is the container's own name, which Docker calls its default link.
    if call.flag("link") {
        return Err(ApiError::conflict("Conflict, cannot remove the default link name of the container"));
    }
    let container = lookup::find(engine, name).await?;
    // Only containers of `docker run` and `wharf run` have a `run_name`. The task of an ordinary service is
    // not standalone, so `require_standalone` returns the error for it.
    let is_service_task = container.run_name().is_none();
    if is_service_task {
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
        kill_before_removal(engine, &container, name).await;
    }
    let volumes = if call.flag("v") { AnonymousVolumes::Remove } else { AnonymousVolumes::Keep };
    remove_container(engine, &container, volumes).await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

/// Asks the container's node to send SIGKILL. A failure does not stop the removal: the process may have
/// exited already, or the node may be down.
async fn kill_before_removal(engine: &Engine, container: &Container, name: &str) {
    engine.events.publish_signal(container, signal::KILL);
    let request = What::Kill(Kill { signal: signal::KILL, stop: None });
    if let Err(error) = engine.act(&container.task.id, request).await {
        tracing::debug!(name, %error, "cannot kill a container before its removal");
    }
}

/// Treatment of the anonymous volumes of a removed container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AnonymousVolumes {
    Keep,
    Remove,
}

/// Removes a container, and waits up to `REMOVAL_TIMEOUT` until its node has deleted it.
pub(super) async fn remove_container(
    engine: &Engine,
    container: &Container,
    anonymous_volumes: AnonymousVolumes,
) -> Result<(), ApiError> {
    let service = container.task.service.clone();
    let volumes = anonymous_volumes == AnonymousVolumes::Remove;
    let request = RemoveServiceRequest { request_id: ids::request_id(), service, volumes };
    engine.api().remove_service(request).await?;
    // A node that is down deletes the container only when it returns, so there is nothing to wait for.
    if container.task.node_state() != Some(NodeState::Down) {
        let removed = wait::wait_for_removal(engine, container);
        if tokio::time::timeout(REMOVAL_TIMEOUT, removed).await.is_err() {
            tracing::debug!(container = container.name(), "the node has not deleted the container yet");
        }
    }
    Ok(())
}

/// `POST /containers/prune`: removes the standalone containers that do not run and match the filters.
pub(super) async fn prune(engine: &Arc<Engine>, call: &Call) -> Reply {
    let filters = Filters::of(call)?;
    filters.check(&["label", "label!", "until"])?;
    let until =
        filters.values("until").next().map(|text| times::parse_time(text, times::now())).transpose()?;
    let is_unused = |container: &Container| {
        // From milliseconds to nanoseconds, like `until`.
        let created = container.task.created.saturating_mul(1_000_000);
        may_prune(&engine.scope, container)
            && container.is_standalone()
            && !container.is_running()
            && until.is_none_or(|until| created < until)
            && filters.matches_labels(&container.labels())
    };
    // The sizes are only for the report, so an error is ignored. Reading them is slow, so it comes before the
    // list: a container that starts between the list and its removal is removed all the same.
    let sizes = super::sizes::read_sizes(engine).await.unwrap_or_default();
    let unused: Vec<Container> = lookup::list(engine).await?.into_iter().filter(is_unused).collect();
    let mut deleted = Vec::new();
    let mut reclaimed = 0;
    let removals = unused.iter().map(|container| remove_container(engine, container, AnonymousVolumes::Keep));
    for (container, removed) in unused.iter().zip(futures::future::join_all(removals).await) {
        // A failed removal is only left out of the report: another client may have removed the container
        // meanwhile.
        if removed.is_ok() {
            reclaimed += sizes.bytes_of(container);
            deleted.push(container.id());
        }
    }
    reply::json(StatusCode::OK, &json!({ "ContainersDeleted": deleted, "SpaceReclaimed": reclaimed }))
}

/// Returns whether an endpoint may prune a container. The cluster's endpoint may prune any container. A
/// node's socket also lists the containers that were created at the cluster's endpoint and placed on this
/// node, but it must leave those alone.
fn may_prune(scope: &Scope, container: &Container) -> bool {
    match scope {
        Scope::Cluster => true,
        // Only a container that was created at a node's socket has that node in its name: `run/web@node`.
        Scope::Node(_) => creating_node(&container.task.service).is_some(),
    }
}
