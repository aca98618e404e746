//! Addresses at which clients reach the machines of a cluster. Behind NAT, the machines do not know these
//! addresses.

use crate::{
    client::{Client, into_controllers, list_request},
    failure::Result,
};
use wharf_identity::{Role, SubjectName, fetch_certificate};
use wharf_proto::v1::{
    AddControllerNamesRequest, Controller, Kind, Node, gateway_api_client::GatewayApiClient,
};

/// Label of a node with the host name or IP address at which clients reach it, if that is not the node's own
/// address.
pub const HOST_LABEL: &str = "wharf.host";

/// Returns the host in an address. Returns `None` if it is invalid, or is the loopback interface. Such an
/// address may be the local end of a forwarded port, and says nothing about the remote machine.
pub fn parse_remote_host(address: &str) -> Option<String> {
    match SubjectName::from_address(address).ok()? {
        SubjectName::Ip(ip) if ip.is_loopback() => None,
        SubjectName::Dns(name) if name == "localhost" => None,
        host => Some(host.to_string()),
    }
}

/// Returns `HOST:PORT`.
pub fn format_address(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns whether a node runs on the machine of a controller.
pub fn shares_machine(node: &Node, controller: &Controller) -> bool {
    let own = node.description.as_ref().and_then(|description| parse_remote_host(&description.address));
    own.is_some() && own == parse_remote_host(&controller.address)
}

/// Adds [`HOST_LABEL`] to at most one node in the list `nodes`. The cluster is not changed.
///
/// If this client reaches a controller at an address that no controller advertises, that address is probably
/// the outside of a NAT gateway. Its host then also leads to the node on the controller's machine, so that
/// node gets the label, unless it has one already.
pub async fn label_connected_node(client: &Client, nodes: &mut [Node]) {
    // The address of the current connection is the first.
    let Some(address) = client.addresses().into_iter().next() else { return };
    let Some(host) = parse_remote_host(&address) else { return };
    // After a failure, the nodes' own addresses are the best that is known.
    let Ok(controllers) = client.get(&list_request(Kind::Controller)).await.map(into_controllers) else {
        return;
    };
    if controllers.iter().any(|controller| controller.address == address) {
        return;
    }
    // The address does not tell which controller this is, but its certificate does.
    let Ok(leaf) = fetch_certificate(&address, Role::Controller, &client.credentials.get()).await else {
        return;
    };
    let Some(controller) = controllers.iter().find(|controller| controller.id == leaf.identity.id) else {
        return;
    };
    if let Some(node) = nodes.iter_mut().find(|node| shares_machine(node, controller)) {
        node.labels.entry(HOST_LABEL.to_owned()).or_insert(host);
    }
}

/// Makes the certificates of the controllers valid for the hosts in these addresses, as `docker` requires.
///
/// # Errors
/// If the caller is not an admin.
pub async fn add_controller_names(client: &wharf_client::Client, addresses: Vec<String>) -> Result<()> {
    let request = &AddControllerNamesRequest { names: addresses };
    let call = |transport| async move {
        GatewayApiClient::new(transport).add_controller_names(request.clone()).await
    };
    client.call_service(call).await?;
    Ok(())
}
