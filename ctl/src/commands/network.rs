//! `wharf network`: manages networks, and connects running tasks to them.

use crate::{
    cli::{CreateNetwork, Format, NetworkCommand},
    client::{Client, list_request, request_id},
    failure::{Failure, Result},
    operations::removal::remove_object,
    output::{self, advise_wharf, print_line},
    prompts::confirm,
    steps::{lists, running_tasks::list_running_tasks_of},
    watch::{Update, Watch},
};
use futures::StreamExt;
use std::{pin::pin, time::Duration};
use tokio::time::timeout;
use wharf_model::{AddressRange, INGRESS_NETWORK};
use wharf_proto::kinds::NETWORKS;
use wharf_proto::v1::{
    ConnectTaskRequest, CreateNetworkRequest, DisconnectTaskRequest, GetRequest, Kind, NetworkSpec,
    PrivateRanges, SetSubnetPoolRequest, object,
};

/// Runs a subcommand of `wharf network`.
///
/// # Errors
/// If the cluster rejects the request.
pub(crate) async fn run(client: &Client, command: NetworkCommand, wait_timeout: Duration) -> Result<()> {
    match command {
        NetworkCommand::Ls { stack, node, list } => {
            let request = GetRequest {
                node: node.unwrap_or_default(),
                ..crate::names::select_stack(Kind::Network, stack.unwrap_or_default())
            };
            lists::list(client, &request, &list).await
        }
        NetworkCommand::Inspect { names } => {
            let request = GetRequest { names, ..list_request(Kind::Network) };
            output::print_objects(&client.get(&request).await?, Format::Json)
        }
        NetworkCommand::Create(args) => create(client, args).await,
        NetworkCommand::Connect { aliases, network, task } => {
            let task = resolve_task(client, &task).await?;
            connect(client, &network, &task, aliases, wait_timeout).await
        }
        NetworkCommand::Disconnect { network, task } => {
            let task = resolve_task(client, &task).await?;
            let message = format!("task {task} disconnected from network {network}");
            let request = DisconnectTaskRequest { request_id: request_id(), network, task };
            client.write(request, async |mut api, request| api.disconnect_task(request).await).await?;
            print_line(&message)
        }
        NetworkCommand::Pool { no_private: true, .. } => set_private_ranges(client, Some(&[])).await,
        NetworkCommand::Pool { private: Some(ranges), .. } => {
            set_private_ranges(client, (!ranges.is_empty()).then_some(ranges.as_slice())).await
        }
        NetworkCommand::Pool { pool, .. } => {
            // An empty pool changes nothing, so that the request only returns the current one.
            let pool = pool.map(|pool| pool.to_string()).unwrap_or_default();
            let request = SetSubnetPoolRequest { request_id: request_id(), pool, private_ranges: None };
            let reply =
                client.write(request, async |mut api, request| api.set_subnet_pool(request).await).await?;
            print_line(&reply.pool)
        }
        NetworkCommand::Rm { names } => {
            for name in names {
                remove_object(client, &NETWORKS, &name).await?;
            }
            Ok(())
        }
        NetworkCommand::Prune { yes } => prune(client, yes).await,
    }
}

/// Replaces the private ranges, unless `ranges` is `None`, and prints those that the cluster then has.
async fn set_private_ranges(client: &Client, ranges: Option<&[AddressRange]>) -> Result<()> {
    let private_ranges =
        ranges.map(|ranges| PrivateRanges { ranges: ranges.iter().map(ToString::to_string).collect() });
    let request = SetSubnetPoolRequest { request_id: request_id(), pool: String::new(), private_ranges };
    let reply = client.write(request, async |mut api, request| api.set_subnet_pool(request).await).await?;
    let Some(PrivateRanges { ranges }) = reply.private_ranges else {
        return Err(Failure::failed("the controller knows no private ranges; upgrade the cluster"));
    };
    if ranges.is_empty() {
        return print_line("no range is private");
    }
    ranges.iter().try_for_each(|range| print_line(range))
}

async fn create(client: &Client, args: CreateNetwork) -> Result<()> {
    let spec = NetworkSpec {
        driver: args.driver,
        internal: args.internal,
        attachable: args.attachable,
        ipv6: args.ipv6,
        encrypted: args.encrypted,
        subnet: args.subnet.map(|subnet| subnet.to_string()).unwrap_or_default(),
        external: false,
        labels: args.labels.into_iter().collect(),
        conf_list: args.conf_list,
        // 0 stands for no given MTU.
        mtu: args.mtu.map_or(0, u32::from),
    };
    let request =
        CreateNetworkRequest { request_id: request_id(), name: args.name.clone(), spec: Some(spec) };
    client.write(request, async |mut api, request| api.create_network(request).await).await?;
    // The ingress network always exists, so for this name the request has only set its options.
    let result = if args.name == INGRESS_NETWORK { "updated" } else { "created" };
    print_line(&format!("network {} {result}", args.name))
}

/// Returns the name of a task. The name of a service is accepted if it has a single task, as the services of
/// `wharf run` have.
async fn resolve_task(client: &Client, target: &str) -> Result<String> {
    let mut found = list_running_tasks_of(client, target).await?;
    match found.pop() {
        Some(task) if found.is_empty() => Ok(task),
        _ => Err(Failure::usage(format!(
            "{target} has several tasks; use the name of one task ({target}.1), or add the network to the service's Compose file"
        ))),
    }
}

/// Connects a task to a network, and waits until it has an address there.
async fn connect(
    client: &Client,
    network: &str,
    task: &str,
    aliases: Vec<String>,
    wait_timeout: Duration,
) -> Result<()> {
    let request = ConnectTaskRequest {
        request_id: request_id(),
        network: network.to_owned(),
        task: task.to_owned(),
        aliases,
        // The cluster chooses the address.
        address: String::new(),
    };
    client.write(request, async |mut api, request| api.connect_task(request).await).await?;
    let timed_out = || {
        Failure::failed(format!(
            "task {task} has no address in network {network} after {wait_timeout:?}; check its node with {}",
            advise_wharf(["get", "nodes"])
        ))
    };
    let address =
        timeout(wait_timeout, wait_for_address(client, network, task)).await.map_err(|_| timed_out())??;
    print_line(&format!("task {task} connected to network {network}: {address}"))
}

/// Waits until a task has an address in a network.
async fn wait_for_address(client: &Client, network: &str, task: &str) -> Result<String> {
    let request = GetRequest { names: vec![task.to_owned()], ..list_request(Kind::Task) };
    let mut updates = pin!(Watch::new(client, request).updates());
    while let Some(update) = updates.next().await {
        let object = match update? {
            Update::Set(object) => object.object,
            Update::Removed(_) => break,
            Update::Listed => continue,
        };
        let Some(object::Object::Task(status)) = object else { continue };
        if let Some(attached) = status.addresses.iter().find(|address| address.network == network) {
            return Ok(attached.address.clone());
        }
        if !status.is_starting_or_running() {
            break;
        }
        // Only a problem with networks ends the wait. Others, for example that the task's shim does not
        // answer, do not prevent the connection.
        if status.lacks_networks {
            return Err(Failure::failed(format!(
                "task {task}: {}; the node retries until it succeeds; to cancel, use: {}",
                status.message,
                advise_wharf(["network", "disconnect", network, task])
            )));
        }
    }
    Err(Failure::failed(format!("task {task} has ended")))
}

/// Removes the networks that no service uses.
async fn prune(client: &Client, yes: bool) -> Result<()> {
    let unused: Vec<String> = client
        .get(&list_request(Kind::Network))
        .await?
        .into_iter()
        .filter_map(|object| match object.object {
            Some(object::Object::Network(network)) => Some(network),
            _ => None,
        })
        // The cluster manages the ingress network itself.
        .filter(|network| network.services.is_empty() && !network.removing && network.name != INGRESS_NETWORK)
        .map(|network| network.name)
        .collect();
    if unused.is_empty() {
        return print_line("there are no unused networks");
    }
    confirm(&format!("Remove {}?", unused.join(", ")), yes).await?;
    for name in unused {
        remove_object(client, &NETWORKS, &name).await?;
    }
    Ok(())
}
