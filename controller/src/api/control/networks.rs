//! Creates and removes networks, and changes the networks of running tasks.

use std::fmt::Display;

use tonic::Status;

use super::service_or_task::ServiceOrTask;
use crate::access::{
    Call,
    write_request::{Lookup, look_up, write},
};
use wharf_model::{AddressRange, Subnet, ids::TaskId};
use wharf_proto::{
    convert::{check_aliases, check_count, check_stored_network_name, convert_network_spec, parse_address},
    v1::{
        ConnectTaskRequest, CreateNetworkRequest, DisconnectTaskRequest, PrivateRanges, RemoveNetworkRequest,
        SetSubnetPoolRequest, SubnetPool, WriteResponse,
    },
};
use wharf_replicated::{access::label_with_stack, command::Command, state::State};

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

/// Returns the address range from which networks get their subnets, and the private ranges. Sets one of
/// them first, if the request has it.
pub(super) async fn set_pool(call: &Call, request: SetSubnetPoolRequest) -> Result<SubnetPool, Status> {
    let invalid = |field: &str, error: &dyn Display| Status::invalid_argument(format!("{field}: {error}"));
    let command = match (request.pool.as_str(), &request.private_ranges) {
        ("", None) => None,
        (pool, None) => {
            let pool = pool.parse::<Subnet>().map_err(|error| invalid("pool", &error))?;
            Some(Command::SetSubnetPool { pool })
        }
        ("", Some(private)) => {
            check_count("private_ranges", private.ranges.len())?;
            let ranges = private.ranges.iter().map(|range| range.parse::<AddressRange>());
            let ranges =
                ranges.collect::<Result<_, _>>().map_err(|error| invalid("private_ranges", &error))?;
            Some(Command::SetPrivateRanges { ranges })
        }
        (_, Some(_)) => return Err(invalid("pool", &"set it and the private ranges one after the other")),
    };
    if let Some(command) = command {
        write(call, &request.request_id, command).await?;
    }
    let latest = call.read_latest().await?;
    let ranges = latest.state.private_ranges().iter().map(ToString::to_string).collect();
    Ok(SubnetPool {
        pool: latest.state.subnet_pool().to_string(),
        private_ranges: Some(PrivateRanges { ranges }),
    })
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
