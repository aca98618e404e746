//! Records the addresses at which this computer reaches the machines.
//!
//! A cloud machine often knows only its private address, while the user reaches it at a public one: its
//! *outer* address. `ssh` knows that address. It is stored in a label of the machine's node, and, for
//! controllers, in their certificates and in the user's context (the stored connection to the cluster).

use crate::{
    client::Client,
    client_addresses::{HOST_LABEL, add_controller_names, format_address, parse_remote_host, shares_machine},
    contexts::Contexts,
    facts::Machine,
    failure::Result,
    members::{Members, label_node},
    proof::prove_node,
};
use futures::{
    FutureExt,
    future::{join_all, select_ok},
};
use wharf_identity::{Role, fetch_certificate};
use wharf_proto::v1::{Controller, Node};
use wharf_units::text::escape_value;

/// Stores the host to which `ssh` connects in a label of each machine's node, unless that host is the node's
/// own address.
pub(super) async fn label_nodes(client: &Client, machines: &[Machine]) -> Result<()> {
    let members = Members::fetch(client).await?;
    for Machine { shell, facts, .. } in machines {
        let Some(node) = members.find_node(facts) else { continue };
        // `parse_remote_host` rejects a loopback host, such as the end of a forwarded port.
        let Some(host) = shell.find_host().await.and_then(|host| parse_remote_host(&host)) else { continue };
        let own_address = node.description.as_ref().map(|description| &description.address);
        let known_host = node.labels.get(HOST_LABEL).or(own_address);
        if known_host == Some(&host) {
            continue;
        }
        label_node(client, &prove_node(client, shell, facts).await?, HOST_LABEL, host).await?;
    }
    Ok(())
}

/// Returns the outer address of a controller: the host in the label of the node on the same machine, with the
/// controller's port. Returns `None` without such a label, or if the result is the controller's own address.
fn find_outer_address(controller: &Controller, nodes: &[Node]) -> Option<String> {
    let host = nodes.iter().find(|node| shares_machine(node, controller))?.labels.get(HOST_LABEL)?;
    let (_, port) = controller.address.rsplit_once(':')?;
    Some(format_address(&parse_remote_host(host)?, port)).filter(|address| *address != controller.address)
}

/// Stores all addresses of the controllers in the context, beginning with the addresses that work.
///
/// It also adds the outer addresses to the controllers' certificates, because `docker` requires that. Only an
/// admin may add them, so non-admin users could not do it later.
pub(super) async fn save_controllers(client: &Client) -> Result<()> {
    let members = Members::fetch(client).await?;
    let find_outer = |controller| find_outer_address(controller, &members.nodes);
    let checks = members.controllers.iter().map(|controller| {
        let addresses = find_outer(controller).into_iter().chain([controller.address.clone()]).collect();
        find_working_address(client, controller, addresses)
    });
    let working: Vec<String> = join_all(checks).await.into_iter().flatten().collect();
    let outer: Vec<String> = members.controllers.iter().filter_map(find_outer).collect();
    if !outer.is_empty()
        && let Err(failure) = add_controller_names(client, outer.clone()).await
    {
        eprintln!("warning: docker may refuse the addresses of the controllers: {}", failure.message);
    }
    update_context(client, |contexts, name| {
        let reported = members.list_addresses();
        // Record which addresses the cluster itself reports. Without this record, the next command could
        // mistake the outer addresses for the addresses of removed controllers, and drop them
        // (`merge_addresses` in `context_updates.rs`).
        contexts.save_reported_addresses(name, &reported)?;
        let mut context = contexts.load(name)?;
        let known = std::mem::take(&mut context.addresses);
        for address in [working, outer, known, reported].concat() {
            if !context.addresses.contains(&address) {
                context.addresses.push(address);
            }
        }
        contexts.save(&context)
    })
}

/// Removes the addresses of a removed controller from the context. The automatic updates of the context would
/// drop its own address only at the next connection, and never the outer one, which no cluster reports.
pub(crate) fn forget_controller(client: &Client, controller: &Controller, nodes: &[Node]) -> Result<()> {
    let outer = find_outer_address(controller, nodes);
    update_context(client, |contexts, name| {
        let mut context = contexts.load(name)?;
        context.addresses.retain(|address| *address != controller.address && Some(address) != outer.as_ref());
        if context.addresses.is_empty() { Ok(()) } else { contexts.save(&context) }
    })
}

/// Changes the client's context. Does nothing if the client has logged in through environment variables,
/// because it then has no stored context.
pub(super) fn update_context(
    client: &Client,
    update: impl FnOnce(&Contexts, &str) -> wharf_client::Result<()>,
) -> Result<()> {
    if client.has_stored_context() {
        update(&Contexts::open()?, &client.context)?;
    }
    Ok(())
}

/// Returns the address at which a controller responds first, or prints a warning. `addresses` is not empty.
async fn find_working_address(
    client: &Client,
    controller: &Controller,
    addresses: Vec<String>,
) -> Option<String> {
    let credentials = &client.credentials.get();
    let attempts = addresses.iter().map(|address| {
        let attempt = async move {
            match fetch_certificate(address, Role::Controller, credentials).await {
                Ok(_) => Ok(address.clone()),
                Err(error) => Err(error),
            }
        };
        attempt.boxed_local()
    });
    let found = select_ok(attempts).await.ok().map(|(address, _)| address);
    if found.is_none() {
        let name = escape_value(&controller.name);
        let addresses = escape_value(&addresses.join(" or "));
        eprintln!(
            "warning: this computer does not reach controller {name}, and cannot use it when the others fail; open {addresses} \
             in the firewalls"
        );
    }
    found
}
