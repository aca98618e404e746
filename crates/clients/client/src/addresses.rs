//! Follows the addresses of the controllers, so that a client still reaches a cluster whose controllers are
//! replaced.

use crate::{
    Controllers,
    objects::{into_controllers, list_request},
};
use std::{convert::Infallible, time::Duration};
use wharf_identity::Connected;
use wharf_proto::v1::{Kind, control_api_client::ControlApiClient};

/// Interval at which [`Controllers::follow_addresses`] asks for the addresses.
const UPDATE_INTERVAL: Duration = Duration::from_secs(30);

impl Controllers {
    /// Keeps the list of addresses up to date while controllers are added and removed. It never returns, so
    /// long-running programs poll it concurrently with their work.
    pub async fn follow_addresses(&self) -> Infallible {
        let mut previous = Vec::new();
        loop {
            tokio::time::sleep(UPDATE_INTERVAL).await;
            // A failure to connect is ignored here, because the program's next API call reports it.
            if let Ok(connection) = self.connect().await
                && let Some(reported) = fetch_addresses(&connection).await
            {
                let known = self.dialer.addresses();
                self.dialer.set_addresses(merge_addresses(
                    &known,
                    &connection.address,
                    Some(&previous),
                    &reported,
                ));
                previous = reported;
            }
        }
    }
}

/// Returns the addresses that the controllers advertise, or `None` if the controller does not report any.
pub async fn fetch_addresses(connection: &Connected) -> Option<Vec<String>> {
    // Do not use a stale read: a controller that is disconnected from the others may report controllers that
    // were replaced.
    let response =
        ControlApiClient::new(connection.channel.clone()).get(list_request(Kind::Controller)).await.ok()?;
    let addresses =
        into_controllers(response.into_inner().objects).into_iter().map(|controller| controller.address);
    let addresses: Vec<String> = addresses.filter(|address| !address.is_empty()).collect();
    (!addresses.is_empty()).then_some(addresses)
}

/// Updates the `known` addresses with those that the cluster has just `reported`. Returns the known addresses
/// that remain, in their current order, followed by the new ones.
///
/// A known address that is not reported either belongs to a removed controller, or was configured by the
/// user: a DNS name, or the outer address of a NAT gateway or tunnel. Only the first kind is dropped. The
/// kinds are told apart as follows:
///
/// * If there is a `previous` report, the addresses in it belong to controllers.
/// * Otherwise `connected`, the address in use, decides. If it is reported, the client reaches the
///   controllers directly, so all known addresses are assumed to belong to controllers. If not, all are kept.
pub fn merge_addresses(
    known: &[String],
    connected: &str,
    previous: Option<&[String]>,
    reported: &[String],
) -> Vec<String> {
    let is_connected_directly = reported.iter().any(|address| address == connected);
    let came_from_cluster = |address: &String| match previous {
        Some(previous) => previous.contains(address),
        None => is_connected_directly,
    };
    let is_kept = |address: &&String| reported.contains(address) || !came_from_cluster(address);
    let mut merged: Vec<String> = known.iter().filter(is_kept).cloned().collect();
    for address in reported {
        if !merged.contains(address) {
            merged.push(address.clone());
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each list has its addresses separated by spaces.
    fn merge(known: &str, connected: &str, previous: Option<&str>, reported: &str) -> String {
        let split = |list: &str| list.split(' ').map(str::to_owned).collect::<Vec<_>>();
        merge_addresses(&split(known), connected, previous.map(split).as_deref(), &split(reported)).join(" ")
    }

    #[test]
    fn new_controllers_are_added_and_removed_ones_dropped() {
        assert_eq!(merge("a", "a", None, "c a b"), "a c b");
        assert_eq!(merge("b removed a", "a", None, "a b"), "b a");
        assert_eq!(merge("outer removed a", "outer", Some("a removed"), "a"), "outer a");
    }

    #[test]
    fn addresses_that_the_cluster_never_reported_are_kept() {
        assert_eq!(merge("outer outer2", "outer", None, "a b"), "outer outer2 a b");
        assert_eq!(merge("outer a b", "b", Some("a b"), "a b"), "outer a b");
    }
}
