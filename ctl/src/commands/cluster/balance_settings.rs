//! Changes the settings of rebalancing, which include the check for the loss of a node.

use crate::{
    cli::Switch,
    client::{Client, request_id},
    failure::Result,
    output::print_line,
};
use wharf_proto::v1::{BalanceSettings, SetBalanceRequest};

/// Changes the settings that are `Some`, and returns all settings.
pub(super) async fn set_balance(
    client: &Client,
    stable_millis: Option<u64>,
    checks_node_loss: Option<bool>,
) -> Result<BalanceSettings> {
    let request = SetBalanceRequest { request_id: request_id(), stable_millis, checks_node_loss };
    client.write(request, |mut api, request| async move { api.set_balance(request).await }).await
}

/// Sets whether the loss of each node is checked, and prints that.
///
/// # Errors
/// If the cluster rejects the request.
pub(super) async fn set_check(client: &Client, switch: Option<Switch>) -> Result<()> {
    // The cluster stores this with the settings of rebalancing. `None` leaves a setting as it is.
    let checks_node_loss = switch.map(|switch| switch == Switch::On);
    let settings = set_balance(client, /* stable_millis */ None, checks_node_loss).await?;
    print_line(if settings.checks_node_loss {
        "the check is on: wharf status lists each node whose tasks would find no other place"
    } else {
        "the check is off"
    })
}
