//! Asks the cluster for the rights of an account.

use crate::{
    client::Client,
    failure::{Failure, Result},
};
use wharf_proto::{
    convert::parse_grants,
    v1::{GetRightsRequest, GetRightsResponse},
};
use wharf_replicated::access::Rights;

/// Returns the description of an account and its parsed roles. An empty `account` stands for the caller.
pub async fn request_rights(client: &Client, account: &str) -> Result<(GetRightsResponse, Rights)> {
    let request = &GetRightsRequest { account: account.to_owned(), list_missing_permits: false };
    let response = client.call(|mut api| async move { api.get_rights(request.clone()).await }).await?;
    let grants = parse_grants(&response.roles)
        .map_err(|error| Failure::failed(format!("{error}; this wharf may be older than the cluster")))?;
    Ok((response, grants.into_iter().collect()))
}
