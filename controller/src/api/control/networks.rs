//! Creates and removes networks, and changes the networks of running tasks.

use tonic::Status;

use super::service_or_task::ServiceOrTask;
use crate::access::{
    Call,
    write_request::{Lookup, look_up, write},
};
use wharf_cluster::{access::label_with_stack, command::Command, ids::TaskId, model::Subnet, state::State};
use wharf_proto::{
    convert::{check_aliases, check_stored_network_name, convert_network_spec, parse_address},
    v1::{
        ConnectTaskRequest, CreateNetworkRequest, DisconnectTaskRequest, RemoveNetworkRequest,
        SetSubnetPoolRequest, SubnetPool, WriteResponse,
    },
};

pub(super) async fn create(call: &Call, request: CreateNetworkRequest) -> Result<WriteResponse, Status> {
    check_stored_network_name(&request.name)?;
    let mut spec = convert_network_spec(request.spec.unwrap_or_default())?;
    label_with_stack(call.rights(), &request.name, &mut spec.labels);
    if spec.external {
        return Err(Status::invalid_argument(
            "spec.external: a network that is created here cannot be external",
        ));
    }
    write(call, &request.request_id, Command::CreateNetwork { name: request.name, spec }).await
}

pub(super) async fn remove(call: &Call, request: RemoveNetworkRequest) -> Result<WriteResponse, Status> {
    write(call, &request.request_id, Command::RemoveNetwork { name: request.name }).await
}

/// Returns the address range from which networks get their subnets. Sets it first, if the request has one.
pub(super) async fn set_pool(call: &Call, request: SetSubnetPoolRequest) -> Result<SubnetPool, Status> {
    if request.pool.is_empty() {
        return Ok(SubnetPool { pool: call.read_latest().await?.state.subnet_pool().to_string() });
    }
    let pool =
        request.pool.parse::<Subnet>().map_err(|error| Status::invalid_argument(format!("pool: {error}")))?;
    write(call, &request.request_id, Command::SetSubnetPool { pool }).await?;
    Ok(SubnetPool { pool: pool.to_string() })
}

pub(super) async fn connect(call: &Call, request: ConnectTaskRequest) -> Result<WriteResponse, Status> {
    let ConnectTaskRequest { request_id, network, task, aliases, address } = request;
    check_stored_network_name(&network)?;
    check_aliases(&aliases)?;
    let address = (!address.is_empty()).then(|| parse_address("address", &address)).transpose()?;
    match look_up(call, &request_id, |state| find_task(state, &task))? {
        Lookup::Found(task) => {
            write(call, &request_id, Command::ConnectTask { task, network, aliases, address }).await
        }
        // The task has been removed since an earlier attempt of this request.
        Lookup::AlreadyExecuted(response) => Ok(response),
    }
}

pub(super) async fn disconnect(call: &Call, request: DisconnectTaskRequest) -> Result<WriteResponse, Status> {
    let DisconnectTaskRequest { request_id, network, task } = request;
    match look_up(call, &request_id, |state| find_task(state, &task))? {
        Lookup::Found(task) => write(call, &request_id, Command::DisconnectTask { task, network }).await,
        Lookup::AlreadyExecuted(response) => Ok(response),
    }
}

/// Returns the task with this name or id.
fn find_task(state: &State, text: &str) -> Result<TaskId, Status> {
    match ServiceOrTask::find(state, text)? {
        ServiceOrTask::Task(task) => Ok(task),
        ServiceOrTask::Service(_) => Err(Status::invalid_argument(format!(
            "{text} is a service: name one of its tasks ({text}.1), or add the network to the service in its Compose file"
        ))),
    }
}
