//! Routes below `/nodes`.
//!
//! Wharf has separate records for agents (`v1::Node`) and controllers. Docker has one node per machine, which
//! is a worker or a manager. So a machine with an agent and a controller is one node, and a machine with a
//! controller alone is a manager that runs no tasks. A demoted controller has no vote in Raft, and is shown
//! as a worker.

mod describe;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use wharf_client::objects::list_request;
use wharf_model::{Availability, ids::NodeId};
use wharf_proto::v1::{
    self, Kind, RemoveControllerRequest, RemoveNodeRequest, SetAvailabilityRequest,
    SetControllerVotesRequest, SetNodeLabelsRequest,
};

use super::check_version;
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    filters::{Filters, has_label},
    ids,
    reply::{self, Reply},
    route,
};

const LIST_FILTERS: [&str; 6] = ["id", "label", "membership", "name", "node.label", "role"];

/// Machine of the cluster. At least one of the fields is set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    agent: Option<v1::Node>,
    controller: Option<v1::Controller>,
}

/// Settings that clients can change.
#[derive(Clone, Debug, Default, PartialEq, Hash, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct NodeSpec {
    labels: BTreeMap<String, String>,
    role: String,
    availability: String,
}

pub(super) async fn route(engine: &Arc<Engine>, call: Call, segments: &[&str]) -> Reply {
    match (call.method.clone(), segments) {
        (Method::GET, []) => list(engine, &call).await,
        (Method::GET, [name]) => reply::json(StatusCode::OK, &find(engine, name).await?.describe()),
        (Method::POST, [name, "update"]) => update(engine, call, name).await,
        (Method::DELETE, [name]) => remove(engine, name, call.flag("force")).await,
        _ => Err(route::not_found()),
    }
}

impl Node {
    /// Returns Docker's id.
    pub(crate) fn id(&self) -> String {
        match (&self.agent, &self.controller) {
            (Some(agent), _) => {
                agent.id.parse().map_or_else(|_| String::new(), |id: NodeId| ids::node_id(id.0))
            }
            // Without a time of creation, the id depends only on the name.
            (None, Some(controller)) => ids::object_id("controller", &controller.name, 0),
            (None, None) => String::new(),
        }
    }

    fn name(&self) -> &str {
        let controller = self.controller.as_ref().map_or("", |controller| &controller.name);
        self.agent.as_ref().map_or(controller, |agent| &agent.name)
    }

    /// Returns the controller, unless it was demoted.
    pub(crate) fn manager(&self) -> Option<&v1::Controller> {
        self.controller.as_ref().filter(|controller| !controller.demoted)
    }

    fn spec(&self) -> NodeSpec {
        // A machine without an agent runs no tasks, as if it were drained.
        let availability = self.agent.as_ref().map_or(Some(Availability::Drained), v1::Node::availability);
        NodeSpec {
            labels: self.agent.as_ref().map(|agent| agent.labels.clone()).unwrap_or_default(),
            role: if self.manager().is_some() { "manager" } else { "worker" }.to_owned(),
            availability: match availability {
                Some(Availability::Cordoned) => "pause",
                Some(Availability::Drained) => "drain",
                Some(Availability::Active) | None => "active",
            }
            .to_owned(),
        }
    }
}

/// Reads all machines.
async fn read(engine: &Engine) -> Result<Vec<Node>, ApiError> {
    let (agents, controllers) =
        tokio::try_join!(engine.get(list_request(Kind::Node)), engine.get(list_request(Kind::Controller)))?;
    Ok(join(agents, controllers))
}

/// Joins each agent with the controller on the same machine. Both have the host name of the machine.
pub(crate) fn join(agents: Vec<v1::Node>, mut controllers: Vec<v1::Controller>) -> Vec<Node> {
    let mut nodes = Vec::new();
    for agent in agents {
        let host = agent.description.as_ref().map_or(&agent.name, |description| &description.hostname);
        let controller = controllers.iter().position(|controller| controller.name == *host);
        let controller = controller.map(|index| controllers.remove(index));
        nodes.push(Node { agent: Some(agent), controller });
    }
    nodes
        .extend(controllers.into_iter().map(|controller| Node { agent: None, controller: Some(controller) }));
    nodes
}

/// Finds a node by its id, its name, or a prefix of its id.
///
/// # Errors
/// 404 if there is none, 400 if several match.
pub(super) async fn find(engine: &Engine, text: &str) -> Result<Node, ApiError> {
    let nodes = read(engine).await?;
    let found = ids::find(&nodes, text, Node::id, |node, name| node.name() == name)?;
    found.cloned().ok_or_else(|| ApiError::not_found(format!("node {text} not found")))
}

/// Returns Docker's ids of the nodes by Wharf's names.
pub(super) async fn ids_by_name(engine: &Engine) -> Result<HashMap<String, String>, ApiError> {
    let nodes = read(engine).await?;
    Ok(nodes.iter().map(|node| (node.name().to_owned(), node.id())).collect())
}

async fn list(engine: &Arc<Engine>, call: &Call) -> Reply {
    let filters = Filters::of(call)?;
    filters.check(&LIST_FILTERS)?;
    super::check_values(&filters, "role", &["manager", "worker"])?;
    super::check_values(&filters, "membership", &["accepted", "pending"])?;
    let no_labels = BTreeMap::new();
    let nodes = read(engine).await?;
    let selected = nodes.iter().filter(|node| {
        let spec = node.spec();
        let description = node.agent.as_ref().and_then(|agent| agent.description.as_ref());
        super::matches_prefix(&filters, "id", &[&node.id()])
            && super::matches_prefix(&filters, "name", &[node.name()])
            && filters.matches("role", &spec.role)
            && filters.matches("membership", "accepted")
            && filters.values("node.label").all(|wanted| has_label(&spec.labels, wanted))
            // The filter `label` selects by the labels in the agent's configuration.
            && filters.matches_labels(description.map_or(&no_labels, |description| &description.labels))
    });
    let described: Vec<Value> = selected.map(Node::describe).collect();
    reply::json(StatusCode::OK, &described)
}

async fn update(engine: &Arc<Engine>, mut call: Call, name: &str) -> Reply {
    let node = find(engine, name).await?;
    let before = node.spec();
    // Rejects the change if the settings differ from the settings that the client has read.
    check_version(&call, super::settings_version(&before))?;
    let after: NodeSpec = call.json().await?;
    let availability = match after.availability.as_str() {
        "active" => "active",
        "pause" => "cordoned",
        "drain" => "drained",
        other => return Err(ApiError::invalid(format!("invalid Availability: {other:?}"))),
    };
    if !matches!(after.role.as_str(), "manager" | "worker") {
        return Err(ApiError::invalid(format!("invalid Role: {:?}", after.role)));
    }
    // Labels and availability belong to the agent. This is checked first, so that an invalid request does not
    // change the role either.
    let changes_agent = before.labels != after.labels || before.availability != after.availability;
    if changes_agent && node.agent.is_none() {
        let message = format!("node {} runs no tasks, so only its role can change", node.name());
        return Err(ApiError::invalid(message));
    }
    if before.role != after.role {
        set_role(engine, &node, after.role == "manager").await?;
    }
    let Some(agent) = &node.agent else { return Ok(reply::empty(StatusCode::OK)) };
    if before.labels != after.labels {
        let removed = before.labels.into_keys().filter(|key| !after.labels.contains_key(key));
        let request = SetNodeLabelsRequest {
            request_id: ids::request_id(),
            node: agent.id.clone(),
            remove: removed.collect(),
            set: after.labels.clone(),
        };
        engine.api().set_node_labels(request).await?;
    }
    if before.availability != after.availability {
        let request = SetAvailabilityRequest {
            request_id: ids::request_id(),
            node: agent.id.clone(),
            availability: availability.to_owned(),
            // Swarm takes all tasks at once.
            is_paced: false,
        };
        engine.api().set_availability(request).await?;
    }
    Ok(reply::empty(StatusCode::OK))
}

/// Promotes or demotes the controller of a node.
async fn set_role(engine: &Engine, node: &Node, is_manager: bool) -> Result<(), ApiError> {
    let controller = node.controller.as_ref().ok_or_else(|| {
        ApiError::invalid(format!(
            "node {} has no controller: install one there, and join it with the token of wharf token show --role controller",
            node.name()
        ))
    })?;
    let request = SetControllerVotesRequest {
        request_id: ids::request_id(),
        controller: controller.id.clone(),
        votes: is_manager,
    };
    engine.api().set_controller_votes(request).await?;
    Ok(())
}

async fn remove(engine: &Arc<Engine>, name: &str, force: bool) -> Reply {
    let node = find(engine, name).await?;
    if node.manager().is_some() {
        return Err(ApiError::invalid(format!(
            "node {} is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal",
            node.name()
        )));
    }
    if let Some(agent) = &node.agent {
        // Docker's clients cannot show what is lost, so the leader refuses a node with data unless it is
        // forced.
        let request = RemoveNodeRequest {
            request_id: ids::request_id(),
            node: agent.id.clone(),
            force,
            accepted_losses: Vec::new(),
        };
        engine.api().remove_node(request).await?;
    }
    if let Some(controller) = &node.controller {
        let request = RemoveControllerRequest {
            request_id: ids::request_id(),
            controller: controller.id.clone(),
            force,
        };
        engine.api().remove_controller(request).await?;
    }
    Ok(reply::empty(StatusCode::OK))
}
