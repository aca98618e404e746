//! Answers requests about the endpoint itself: ping, versions, information, credentials of registries, and
//! disk usage.

mod info;
mod usage;

use std::{future::ready, sync::Arc};

use axum::{body::Body, response::Response};
use futures::{StreamExt, stream};
use http::{HeaderValue, Method, StatusCode, header};
use serde_json::json;
use wharf_client::objects::list_request;
use wharf_model::NodeState;
use wharf_proto::v1::{
    DescribeNode, Kind, Node, NodeDetails, image_action, interaction::What, server_frame::Frame,
};

use crate::{
    call::Call,
    engine::{Engine, Scope},
    error::ApiError,
    images,
    images::Credentials,
    reply::{self, Reply},
    route,
    version::{ApiVersion, DOCKER_VERSION},
};

/// Handles all paths that belong to no other module.
pub(crate) async fn route(engine: &Arc<Engine>, mut call: Call) -> Reply {
    let path = call.path.clone();
    match (&call.method, path.as_str()) {
        (&Method::GET | &Method::HEAD, "_ping") => Ok(ping(engine)),
        (&Method::GET, "version") => version(),
        (&Method::GET, "info") => info::info(engine).await,
        (&Method::GET, "system/df") => usage::usage(engine, &call).await,
        (&Method::POST, "auth") => log_in(engine, &mut call).await,
        (&Method::GET, "plugins") => reply::json(StatusCode::OK, &json!([])),
        (&Method::POST, "plugins/pull" | "plugins/create") | (&Method::GET, "plugins/privileges") => {
            Err(ApiError::unsupported("plugins of Docker are not supported by Wharf"))
        }
        (_, path) => match path.strip_prefix("plugins/") {
            Some(rest) => {
                // The path has the form `plugins/NAME/ACTION` or `plugins/NAME`.
                let name = rest.rsplit_once('/').map_or(rest, |(name, _)| name);
                Err(ApiError::not_found(format!("plugin \"{name}\" not found")))
            }
            None => Err(route::not_found()),
        },
    }
}

/// Answers without a request to the cluster, because clients wait only briefly.
fn ping(engine: &Engine) -> Response {
    let mut response = Response::new(Body::from("OK"));
    let swarm = match engine.scope {
        Scope::Node(_) => "active/worker",
        Scope::Cluster => "active/manager",
    };
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, no-store, must-revalidate"));
    headers.insert(header::PRAGMA, HeaderValue::from_static("no-cache"));
    // `docker` 20.10 uses BuildKit only if this header has the value 2.
    headers.insert("Builder-Version", HeaderValue::from_static("2"));
    headers.insert("Swarm", HeaderValue::from_static(swarm));
    response
}

fn version() -> Reply {
    let api = ApiVersion::MAX.to_string();
    let min_api = ApiVersion::MIN.to_string();
    let arch = architecture();
    let kernel = kernel_version();
    let details = json!({
        "ApiVersion": api,
        "MinAPIVersion": min_api,
        "Os": "linux",
        "Arch": arch,
        "KernelVersion": kernel,
        "GitCommit": "",
        "GoVersion": "",
        "BuildTime": "",
        "Experimental": "false",
    });
    let wharf = env!("CARGO_PKG_VERSION");
    let mut answer = json!({
        "Platform": { "Name": format!("Wharf {wharf}") },
        "Components": [
            { "Name": "Engine", "Version": DOCKER_VERSION, "Details": details },
            { "Name": "wharf", "Version": wharf, "Details": {} },
        ],
        "Version": DOCKER_VERSION,
    });
    // Docker's older clients read the details at the top level. `Experimental` is left out, because it is a
    // string in the details, but a Boolean at the top level.
    if let (Some(answer), Some(details)) = (answer.as_object_mut(), details.as_object()) {
        answer.extend(
            details
                .iter()
                .filter(|(name, _)| *name != "Experimental")
                .map(|(name, value)| (name.clone(), value.clone())),
        );
    }
    reply::json(StatusCode::OK, &answer)
}

/// Returns the architecture of this machine with its name in Go.
pub(crate) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

fn kernel_version() -> String {
    std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

/// Returns properties of the node with this id, or of any node if the id is empty.
pub(crate) async fn describe_node(engine: &Engine, node: &str) -> Result<NodeDetails, ApiError> {
    request_details(engine, node, DescribeNode::default()).await
}

/// Number of nodes that measure their disks at the same time.
const MAX_MEASURING_NODES: usize = 32;

/// Returns the sizes of volumes, containers and the build cache on the endpoint's node, which can take a
/// while. For the endpoint of the cluster, these are the sums of all nodes that respond.
pub(crate) async fn measure_disk_usage(engine: &Engine) -> Result<NodeDetails, ApiError> {
    let measure = |node: String| async move {
        request_details(engine, &node, DescribeNode { sizes: true, ..DescribeNode::default() }).await
    };
    if let Scope::Node(node) = &engine.scope {
        return measure(node.clone()).await;
    }
    let nodes: Vec<Node> = engine.get(list_request(Kind::Node)).await?;
    let nodes = nodes.into_iter().filter(|node| node.state() == Some(NodeState::Ready)).map(|node| node.id);
    let measured = stream::iter(nodes.map(measure)).buffer_unordered(MAX_MEASURING_NODES);
    // A node that fails to answer counts as empty.
    let add = |sum, node: Result<NodeDetails, ApiError>| ready(add_sizes(sum, node.unwrap_or_default()));
    Ok(measured.fold(NodeDetails::default(), add).await)
}

/// Adds the sizes of another node. Several nodes may store volumes with the same name.
fn add_sizes(mut sum: NodeDetails, node: NodeDetails) -> NodeDetails {
    for (name, size) in node.volumes {
        *sum.volumes.entry(name).or_default() += size;
    }
    sum.tasks.extend(node.tasks);
    sum.build_cache += node.build_cache;
    sum
}

async fn request_details(
    engine: &Engine,
    node: &str,
    request: DescribeNode,
) -> Result<NodeDetails, ApiError> {
    let mut session = engine.interact(node, What::DescribeNode(request)).await?;
    loop {
        match session.next_frame().await? {
            Frame::NodeDetails(details) => return Ok(details),
            Frame::Ended(_) => return Err(ApiError::internal("the node sent no details")),
            _ => {}
        }
    }
}

/// Checks credentials with their registry, as `docker login` requests it. They are not stored: the client
/// keeps them.
async fn log_in(engine: &Arc<Engine>, call: &mut Call) -> Reply {
    let credentials: Credentials = call.json().await?;
    let login = credentials.into_login().ok_or_else(|| ApiError::invalid("the user name is missing"))?;
    images::start_action(engine, image_action::What::Check(login)).await?.finish().await?;
    reply::json(StatusCode::OK, &json!({ "Status": "Login Succeeded", "IdentityToken": "" }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;
    use serde_json::Value;

    #[tokio::test]
    async fn versions_are_at_the_top_level_and_in_the_component() {
        let body = version().unwrap().into_body().collect().await.unwrap().to_bytes();
        let answer: Value = serde_json::from_slice(&body).unwrap();
        for field in ["ApiVersion", "MinAPIVersion", "Os", "Arch", "KernelVersion"] {
            assert_eq!(answer[field], answer["Components"][0]["Details"][field], "{field}");
            assert!(answer[field].is_string(), "{field}");
        }
        assert_eq!(answer["Components"][0]["Name"], "Engine");
    }
}
