//! Revokes the identity of the registry on a machine that leaves the cluster. It is independent of the node's
//! identity, and may push all images.

use crate::{
    client::{Client, request_id},
    failure::Result,
    output::{advise_wharf, print_sentence},
    registries::Registries,
};
use wharf_proto::v1::RevokeCertificateRequest;

/// Returns the address and the id of each replica that has a role.
fn list_replicas(registries: &Registries) -> Vec<(&str, &str)> {
    let mut replicas = Vec::new();
    for registry in registries.list() {
        for address in
            [&registry.primary].into_iter().chain(&registry.standbys).chain(&registry.standbys_behind)
        {
            replicas
                .extend(registry.replica_identities.get(address).map(|id| (address.as_str(), id.as_str())));
        }
    }
    replicas
}

/// Revokes the identity `id` of the registry at `address`, unless another replica needs it. Ids are host
/// names, so machines can share one. `address` is empty if it is unknown.
///
/// # Errors
/// If a request fails.
pub(crate) async fn revoke_registry(client: &Client, id: &str, address: &str) -> Result<()> {
    let registries = Registries::fetch(client).await?;
    let replicas = list_replicas(&registries);
    if let Some((other, _)) = replicas.iter().find(|replica| replica.1 == id && replica.0 != address) {
        let warning = format!(
            "warning: registry {id} is not revoked, because the replica at {other} has this identity; when \
             that has left, run: {}",
            advise_wharf(["certificate", "revoke", "registry", id])
        );
        eprintln!("{warning}");
        return Ok(());
    }
    let request = RevokeCertificateRequest {
        request_id: request_id(),
        role: "registry".to_owned(),
        id: id.to_owned(),
        force: true,
    };
    client.call_certificates(async |mut api| api.revoke_certificate(request.clone()).await).await?;
    print_sentence(&format!("registry {id} revoked"))
}
