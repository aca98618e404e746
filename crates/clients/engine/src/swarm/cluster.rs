//! Routes below `/swarm`, and the errors of a node's own Docker socket, which answers like a worker of a
//! swarm.

use std::sync::Arc;

use http::{Method, StatusCode};
use serde_json::json;
use wharf_client::objects::list_request;
use wharf_proto::v1::{
    Controller, GetRightsRequest, GetRightsResponse, Kind, RotateTokenRequest, ShowTokenRequest,
};

use super::{check_version, settings_version};
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    ids,
    reply::{self, Reply},
    route, times,
};

const NOT_A_MANAGER: &str = "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. \
                             Use the endpoint of the cluster (see wharf context docker)";
const ALREADY_JOINED: &str = "This node is already part of a swarm. Wharf manages its nodes: to add one, see wharf token \
                              show; to remove one, use wharf rm node";
/// Wharf's role for the join token of Docker's workers.
const WORKER_ROLE: &str = "agent";
/// Wharf's role for the join token of Docker's managers.
const MANAGER_ROLE: &str = "controller";
/// Roles of join tokens, each with the parameter of an update that replaces the token.
const TOKENS: [(&str, &str); 2] = [(WORKER_ROLE, "rotateWorkerToken"), (MANAGER_ROLE, "rotateManagerToken")];

/// Tokens with which machines join the cluster.
#[derive(Default)]
struct JoinTokens {
    worker: String,
    manager: String,
}

impl JoinTokens {
    /// Returns the version of the swarm. The tokens are its only settings that can change.
    fn version(&self) -> u64 {
        settings_version(&[&self.worker, &self.manager])
    }
}

pub(super) async fn route(engine: &Arc<Engine>, call: Call, segments: &[&str]) -> Reply {
    match (&call.method, segments) {
        (&Method::GET, []) => inspect(engine).await,
        (&Method::POST, ["init" | "join" | "leave"]) => Err(already_joined()),
        (&Method::POST, ["update"]) => update(engine, &call).await,
        (&Method::GET, ["unlockkey"]) => reply::json(StatusCode::OK, &json!({ "UnlockKey": "" })),
        (&Method::POST, ["unlock"]) => Err(ApiError::conflict("swarm is not locked")),
        _ => Err(route::not_found()),
    }
}

/// Returns the error of a worker for a path.
pub(super) fn refuse_on_worker(segments: &[&str]) -> ApiError {
    match segments {
        ["swarm", "init" | "join" | "leave"] => already_joined(),
        _ => ApiError::new(StatusCode::SERVICE_UNAVAILABLE, NOT_A_MANAGER),
    }
}

/// Returns the id of the cluster, derived from its first certificate authority.
pub(crate) async fn cluster_id(engine: &Engine) -> Result<String, ApiError> {
    Ok(id_of_cluster(&read_rights(engine).await?))
}

/// Reads the caller's roles. The response also identifies the cluster's first CA.
async fn read_rights(engine: &Engine) -> Result<GetRightsResponse, ApiError> {
    Ok(engine.api().get_rights(GetRightsRequest::default()).await?.into_inner())
}

fn id_of_cluster(rights: &GetRightsResponse) -> String {
    // The last argument is a creation time, which tells objects with the same name apart. It is not needed
    // here, because each cluster has its own CA.
    ids::object_id("cluster", &rights.first_authority, 0)
}

fn already_joined() -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, ALREADY_JOINED)
}

/// Returns the join tokens of workers and managers.
async fn read_tokens(engine: &Engine) -> Result<JoinTokens, ApiError> {
    let show = |role: &str| {
        let mut api = engine.api();
        let request = ShowTokenRequest { role: role.to_owned() };
        async move { api.show_token(request).await.map(|response| response.into_inner().token) }
    };
    let (worker, manager) = tokio::try_join!(show(WORKER_ROLE), show(MANAGER_ROLE))?;
    Ok(JoinTokens { worker, manager })
}

async fn inspect(engine: &Arc<Engine>) -> Reply {
    // Only admins get the tokens. Other users get empty ones instead of an error, because tools such as
    // Portainer need the rest of the description.
    let rights = read_rights(engine).await?;
    let is_admin = rights.roles.iter().any(|role| role == "admin");
    let tokens = if is_admin { read_tokens(engine).await? } else { JoinTokens::default() };
    let controllers: Vec<Controller> = engine.get(list_request(Kind::Controller)).await?;
    let joined = controllers.iter().map(|controller| controller.joined);
    let created = times::rfc3339(joined.min().unwrap_or(0));
    let version = tokens.version();
    let id = id_of_cluster(&rights);
    let JoinTokens { worker, manager } = tokens;
    // Wharf has none of these settings. Clients need the fields.
    let spec = json!({
        "Name": "default",
        "Labels": {},
        "Orchestration": { "TaskHistoryRetentionLimit": 5 },
        "Raft": { "ElectionTick": 10, "HeartbeatTick": 1 },
        "Dispatcher": {},
        "CAConfig": {},
        "TaskDefaults": {},
        "EncryptionConfig": { "AutoLockManagers": false },
    });
    let swarm = json!({
        "ID": id,
        "Version": { "Index": version },
        "CreatedAt": created,
        "UpdatedAt": created,
        "Spec": spec,
        "TLSInfo": {},
        "RootRotationInProgress": false,
        "DataPathPort": 0,
        "DefaultAddrPool": [],
        "SubnetSize": 0,
        "JoinTokens": { "Worker": worker, "Manager": manager },
    });
    reply::json(StatusCode::OK, &swarm)
}

/// Replaces join tokens. Other settings cannot change.
async fn update(engine: &Arc<Engine>, call: &Call) -> Reply {
    check_version(call, read_tokens(engine).await?.version())?;
    let roles: Vec<&str> = TOKENS.iter().filter(|(_, flag)| call.flag(flag)).map(|(role, _)| *role).collect();
    if roles.is_empty() {
        return Err(ApiError::unsupported(
            "Wharf has no settings of a swarm: only the join tokens can be rotated",
        ));
    }
    for role in roles {
        // With a lifetime of 0, the token does not expire.
        let request = RotateTokenRequest { request_id: ids::request_id(), role: role.to_owned(), ttl: 0 };
        engine.api().rotate_token(request).await?;
    }
    Ok(reply::empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_answers_as_a_worker() {
        let refused = |segments: &[&str]| refuse_on_worker(segments);
        assert!(refused(&["services"]).message.starts_with("This node is not a swarm manager."));
        assert!(refused(&["swarm", "init"]).message.starts_with("This node is already part of a swarm."));
        assert_eq!(refused(&["nodes", "a1"]).status, StatusCode::SERVICE_UNAVAILABLE);
    }
}
