//! Reads the tokens that machines need to join the cluster.

use crate::{client::Client, failure::Result};
use wharf_proto::v1::{ShowTokenRequest, TokenResponse};

/// Returns the current join token of a role.
pub async fn fetch(client: &Client, role: &str) -> Result<TokenResponse> {
    client
        .call(|mut api| async move { api.show_token(ShowTokenRequest { role: role.to_owned() }).await })
        .await
}
