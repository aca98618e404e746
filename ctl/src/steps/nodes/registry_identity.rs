//! Warns of the identity of a registry on a machine that leaves the cluster, or loses its trust. It is
//! independent of the node's identity, and may push all images.

use crate::{
    client::{Client, into_nodes, list_request},
    output::advise_wharf,
    registries::Registries,
};
use wharf_proto::v1::{GetRequest, Kind};

fn is_on_machine(replica: &str, machine: &str) -> bool {
    replica.rsplit_once(':').is_some_and(|(host, _)| host.trim_matches(['[', ']']) == machine)
}

/// Warns if the machine of a node has a registry, which keeps its rights.
pub(crate) async fn warn_if_registry_stays(client: &Client, node: &str) {
    // Errors are ignored, because the command's own request reports an unknown node or a lost connection.
    let request = GetRequest { names: vec![node.to_owned()], ..list_request(Kind::Node) };
    let nodes = into_nodes(client.get(&request).await.unwrap_or_default());
    let Some(description) = nodes.first().and_then(|node| node.description.as_ref()) else { return };
    let registries = Registries::fetch(client).await.unwrap_or_default();
    for (address, id) in registries.list().flat_map(|registry| &registry.replica_identities) {
        if is_on_machine(address, &description.address) {
            let warning = format!(
                "warning: the registry at {address} stays a member, and may change all images; to end that, \
                 run: {}",
                advise_wharf(["certificate", "revoke", "registry", id])
            );
            eprintln!("{warning}");
        }
    }
}
