//! Adds the claims that a provider leaves out of its identity tokens, and gives only at its UserInfo
//! endpoint.

use anyhow::{bail, ensure};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use serde_json::Value;

use wharf_cluster::model::Provider;
use wharf_identity::oidc::{Claims, ProviderClient};

/// Adds to the claims of a verified identity token. The leader asks the provider itself, because a client
/// could send any claims.
pub(super) async fn add_user_info(
    provider: &Provider,
    access_token: &str,
    claims: &mut Claims,
) -> anyhow::Result<()> {
    // The same person may have a token of another client, for which the provider fills the claims
    // differently.
    let hash = URL_SAFE_NO_PAD.encode(&digest(&SHA256, access_token.as_bytes()).as_ref()[..16]);
    if claims.get("at_hash").is_some_and(|expected| *expected != *hash) {
        bail!("the access token belongs to another login (claim at_hash)");
    }
    let client = ProviderClient::new(&provider.issuer, &provider.ca_pem)?;
    let Some(url) = client.discover(&provider.issuer).await?.user_info else { return Ok(()) };
    let Value::Object(mut more) = client.get(&url, Some(access_token)).await? else {
        bail!("its answer is no JSON object");
    };
    ensure!(more.get("sub") == claims.get("sub"), "it describes another person (claim sub)");
    // A verification applies only to the address that comes with it.
    if !claims.contains_key("email") {
        claims.remove("email_verified");
    } else if claims.get("email") != more.get("email") {
        more.remove("email_verified");
    }
    more.append(claims);
    *claims = more;
    Ok(())
}
