//! Creates and renames standalone containers (of `docker run` and `docker create`). In the state, each one is
//! a service with a single task, in the stack `run`.
//!
//! Users of a node's own Docker socket have a namespace of their own: the *stored name* of their container
//! consists of the name that they chose and the name of the node.

mod names;

use std::sync::Arc;

use tonic::{Code, Status};

use super::{
    node_api::{find_container, own_name},
    plan::propose_container,
    run_owner::assign_owner,
    stack_spec,
    stacks::parse_service_name,
};
use crate::{
    access::{
        Call, views,
        write_request::{Lookup, conflict, find_node, look_up, write},
    },
    core::{
        Core,
        propose::{WriteError, parse_request_id},
    },
    leader::offload::run_decision,
};
use wharf_leader::scheduler::choose_container_node;
use wharf_model as model;
use wharf_model::{
    Mode, RUN_STACK, RestartCondition, RestartPolicy, ServiceName, ServiceSpec, TaskTemplate,
    ids::{NodeId, RequestId, ServiceId},
    local_name::{creating_node, stored_name},
};
use wharf_proto::{
    attach_advice,
    convert::{check_container_name, check_container_request},
    missing_error,
    v1::{CreateContainerRequest, CreateContainerResponse, RenameContainerRequest, WriteResponse},
};
use wharf_replicated::{
    command::Command,
    state::{Reply, State},
};
use wharf_units::CommandLine;

/// Creator of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Creator {
    /// Client of the cluster.
    ClusterClient,
    /// User of this node's own Docker socket. The container gets no credentials of the cluster.
    NodeUser(NodeId),
}

/// Number of generated names that a request tries.
const NAME_ATTEMPTS: u128 = 5;

/// Creates a container without starting it. Its node prepares it, and starts the program when a client asks
/// for it.
pub(super) async fn create(
    call: &Call,
    request: CreateContainerRequest,
    creator: Creator,
) -> Result<CreateContainerResponse, Status> {
    check_container_request(&request)?;
    let id = parse_request_id(&request.request_id)?;
    if !request.name.is_empty() {
        return create_with_id(call, request, creator, id).await;
    }
    // Concurrent requests can generate the same name, and all but one then fail with `Aborted`. Such a
    // request is retried with the next request id, because the cluster has stored the failure under the
    // previous id. The ids are consecutive, so a client that repeats its request finds its container again.
    let mut attempt = 0;
    loop {
        let id = RequestId(id.0.wrapping_add(attempt));
        attempt += 1;
        match create_with_id(call, request.clone(), creator, id).await {
            Err(error) if error.code() == Code::Aborted && attempt < NAME_ATTEMPTS => {}
            result => return result,
        }
    }
}

/// Makes one attempt to create the container, under the request id `id`.
async fn create_with_id(
    call: &Call,
    request: CreateContainerRequest,
    creator: Creator,
    id: RequestId,
) -> Result<CreateContainerResponse, Status> {
    let state = call.published.state();
    // Answer a repeated request first. It would otherwise conflict with the container that it has created
    // itself.
    if let Some(outcome) = state.request_outcome(id) {
        let reply = outcome.clone().map_err(WriteError::from)?;
        return create_response(call, &state, reply);
    }
    let to_stored_name = |name: &str| match creator {
        Creator::ClusterClient => name.to_owned(),
        Creator::NodeUser(node) => own_name(&state, node, name),
    };
    let find_existing = |name: &str| match creator {
        Creator::ClusterClient => state.service_named(&ServiceName::new(RUN_STACK, name)),
        Creator::NodeUser(node) => find_container(&state, node, name),
    };
    let name = match request.name.as_str() {
        "" => names::generate(id, |name| find_existing(name).is_some()),
        name => name.to_owned(),
    };
    if let Some(other) = find_existing(&name) {
        let command = CommandLine::wharf(["rm", "service"]).arg(other.name.to_string());
        let message = format!(
            "there is already a run {}: choose another name, or delete it with its files ({command})",
            other.name
        );
        return Err(attach_advice(conflict(message), &[command]));
    }
    let name = to_stored_name(&name);
    // `near` is a label in the form `KEY=VALUE`.
    let preferred_label = request.near.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
    let required_node = find_required_node(call, &state, &request)?;
    let mut spec = create_spec(&state, request, creator)?;
    state.admit_publisher(&mut spec, /* known */ None, call.actor.address);
    // Drop the settings that the cluster's feature level does not support.
    spec.lower_to(state.level());
    // For a non-admin user, this also checks the permissions, and may create volumes.
    assign_owner(call, id, &name, &mut spec).await?;
    let spec = Arc::new(spec);
    // The state is read again, because it may have changed during `assign_owner`.
    let state = call.published.state();
    let node = match required_node {
        Some(node) => node,
        None => choose_node(state, name.clone(), spec.clone(), preferred_label).await?,
    };
    let command = Command::Run { name, spec, node: Some(node) };
    let committed = propose_container(call, id, command).await?;
    create_response(call, &call.published.state(), committed.reply)
}

fn create_response(call: &Call, state: &State, reply: Reply) -> Result<CreateContainerResponse, Status> {
    let service = match reply {
        Reply::Service(id) => state.service(id),
        // The client has used the request id for another command before. This is the reply to that command.
        Reply::Done | Reply::Version(_) | Reply::Node(_) | Reply::Controller(_) | Reply::Run(_) => None,
    };
    let service = service.ok_or_else(|| Status::not_found("the container was removed meanwhile"))?;
    let task = state.tasks_of(service.id).next();
    Ok(CreateContainerResponse {
        service: Some(super::visibility::convert_written_service(state, call.rights(), service)?),
        task: task.map(|task| views::convert_task(state, task)),
    })
}

/// Returns the specification of the service that consists of this container only.
fn create_spec(
    state: &State,
    request: CreateContainerRequest,
    creator: Creator,
) -> Result<ServiceSpec, Status> {
    let mut template: TaskTemplate = request.template.unwrap_or_default().try_into()?;
    // The settings in `lifecycle` mark a standalone container, whose node starts and stops the program.
    if template.container.lifecycle.is_none() {
        return Err(Status::invalid_argument("template.container.lifecycle: is missing"));
    }
    // The cluster must not replace the task: the node itself restarts the container, by the policy in
    // `lifecycle`.
    template.restart = RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() };
    stack_spec::set_file_versions(state, &mut template.container.files)?;
    // Only the users of a node may create a volume with that node in its name, so for others it must exist.
    if creator == Creator::ClusterClient {
        stack_spec::check_local_volumes(state, &template.container)?;
    }
    let of_label = model::AllowedSources::from_labels(&request.labels, &template.container.labels)
        .map_err(|reason| Status::invalid_argument(reason.0))?;
    Ok(ServiceSpec {
        allowed_sources: of_label.unwrap_or_default(),
        mode: Mode::ReplicatedJob { completions: 1, concurrent: 1 },
        labels: request.labels,
        template,
        // The container's name resolves to its own address, which Docker's clients see too, and not to a
        // virtual IP.
        endpoint_mode: model::EndpointMode::Dnsrr,
        run: Some(model::Run {
            remove: request.remove,
            created_by_node_user: creator != Creator::ClusterClient,
            is_one_off: false,
        }),
        ..ServiceSpec::default()
    })
}

/// Returns the node on which the container has to be, if there is one: the one that the request names, or
/// the node of the containers whose namespaces or volumes the new one uses (`beside`).
fn find_required_node(
    core: &Core,
    state: &State,
    request: &CreateContainerRequest,
) -> Result<Option<NodeId>, Status> {
    // The node, and the name of the node or container that requires it.
    let mut required = if request.node.is_empty() {
        None
    } else {
        Some((find_node(core, &request.node)?, request.node.clone()))
    };
    for other in &request.beside {
        let missing = || missing_error("container", other);
        let service = state.service_named(&parse_service_name(other)?).ok_or_else(missing)?;
        let node = state.tasks_of(service.id).find_map(|task| task.node).ok_or_else(missing)?;
        if let Some((earlier_node, earlier)) = &required
            && *earlier_node != node
        {
            return Err(Status::failed_precondition(format!(
                "the container has to be on the nodes of both {earlier} and {other}, which are different nodes"
            )));
        }
        required = Some((node, other.clone()));
    }
    Ok(required.map(|(node, _)| node))
}

/// Returns the best node for the container. Nodes with other containers that have the label
/// `preferred_label`, such as the containers of the same Compose project, are preferred.
async fn choose_node(
    state: Arc<State>,
    name: String,
    spec: Arc<ServiceSpec>,
    preferred_label: Option<(String, String)>,
) -> Result<NodeId, Status> {
    let state_for_decision = state.clone();
    let decide = move || {
        let preferred_label = preferred_label.as_ref().map(|(key, value)| (key.as_str(), value.as_str()));
        choose_container_node(&state_for_decision, &name, &spec, preferred_label)
    };
    // The number of tasks in `state` decides whether this needs another thread. `None` means that the
    // decision has panicked.
    let chosen = run_decision(&state, decide).await;
    let chosen = chosen.ok_or_else(|| Status::internal("the choice of a node failed"))?;
    chosen.map_err(|rejected| WriteError::Rejected(rejected).into())
}

/// Renames a container.
pub(super) async fn rename(call: &Call, request: RenameContainerRequest) -> Result<WriteResponse, Status> {
    check_container_name(&request.name)?;
    match look_up(call, &request.request_id, |state| find_service(state, &request.service))? {
        Lookup::Found(service) => {
            // If the container was created at a node's own Docker socket, the new stored name includes that
            // node too.
            let state = call.published.state();
            let node = state.service(service).and_then(|known| creating_node(&known.name.service));
            let name = node.map(|node| stored_name(&request.name, node)).unwrap_or(request.name);
            let command = Command::RenameContainer { service, name };
            write(call, &request.request_id, command).await
        }
        Lookup::AlreadyExecuted(response) => Ok(response),
    }
}

/// Returns the service of the container with this full name (`run/web`) or service id.
pub(super) fn find_service(state: &State, text: &str) -> Result<ServiceId, Status> {
    let named = text.parse().ok().and_then(|name| state.service_named(&name)).map(|service| service.id);
    let by_id = || text.parse().ok().filter(|id| state.service(*id).is_some());
    named.or_else(by_id).ok_or_else(|| missing_error("container", text))
}
