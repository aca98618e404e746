//! Keeps the controller addresses of a context up to date. Each command fetches the current addresses from a
//! controller, so that later commands still reach the cluster after the controllers in the context have been replaced.

use crate::{
    client::{into_controllers, list_request},
    contexts::Contexts,
};
use tonic::transport::Channel;
use wharf_identity::{Connected, Dialer};
use wharf_proto::v1::{Kind, control_api_client::ControlApiClient};

/// Update of the addresses in the context that a client uses.
pub struct AddressUpdate {
    /// All contexts.
    pub contexts: Contexts,
    /// Name of the context to update.
    pub context: String,
    /// Current addresses in the context.
    pub addresses: Vec<String>,
}

impl AddressUpdate {
    /// Fetches the addresses of all controllers, and stores them in `dialer` and in the context. Errors are ignored,
    /// since the known addresses were sufficient to connect.
    pub async fn run(self, connection: Connected, dialer: Dialer) {
        let Some(reported) = fetch_addresses(connection.channel).await else { return };
        let addresses = merge_addresses(&self.addresses, &connection.address, reported);
        if addresses == self.addresses {
            return;
        }
        dialer.set_addresses(addresses.clone());
        // Another command may have changed the context in the meantime.
        if let Ok(mut context) = self.contexts.load(&self.context)
            && context.addresses == self.addresses
        {
            context.addresses = addresses;
            // An error is ignored here, because the user did not ask for this change. The commands that change contexts
            // report it, for example if the directory is read-only.
            let _ = self.contexts.save(&context);
        }
    }
}

/// Updates the addresses in `dialer` only, for a command that runs for days.
pub async fn update_dialer(connection: Connected, dialer: &Dialer) {
    if let Some(reported) = fetch_addresses(connection.channel).await {
        dialer.set_addresses(merge_addresses(&dialer.addresses(), &connection.address, reported));
    }
}

async fn fetch_addresses(channel: Channel) -> Option<Vec<String>> {
    // Do not use a stale read: a controller that is disconnected from the others may report controllers that were
    // replaced.
    let response = ControlApiClient::new(channel).get(list_request(Kind::Controller)).await.ok()?;
    let addresses =
        into_controllers(response.into_inner().objects).into_iter().map(|controller| controller.address);
    Some(addresses.filter(|address| !address.is_empty()).collect())
}

/// Returns the addresses to store: the known ones in their current order, then new ones. Known addresses that the
/// cluster does not report are dropped, unless this client is connected to such an address. In this case, the
/// controllers are behind a tunnel or proxy, and the known addresses are the correct ones for this client.
fn merge_addresses(known: &[String], connected: &str, reported: Vec<String>) -> Vec<String> {
    let is_direct = reported.iter().any(|address| address == connected);
    let is_kept = |address: &&String| !is_direct || reported.contains(address);
    let mut merged: Vec<String> = known.iter().filter(is_kept).cloned().collect();
    for address in reported {
        if !merged.contains(&address) {
            merged.push(address);
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(known: &[&str], connected: &str, reported: &[&str]) -> Vec<String> {
        let owned = |list: &[&str]| list.iter().map(ToString::to_string).collect::<Vec<_>>();
        merge_addresses(&owned(known), connected, owned(reported))
    }

    #[test]
    fn new_controllers_are_added_and_removed_ones_dropped() {
        assert_eq!(merged(&["a"], "a", &["c", "a", "b"]), ["a", "c", "b"]);
        assert_eq!(merged(&["b", "removed", "a"], "a", &["a", "b"]), ["b", "a"]);
    }

    #[test]
    fn unreported_addresses_are_kept_if_the_connection_uses_one() {
        assert_eq!(merged(&["tunnel", "tunnel2"], "tunnel", &["a", "b"]), ["tunnel", "tunnel2", "a", "b"]);
        assert_eq!(merged(&["a"], "a", &[]), ["a"]);
    }
}
