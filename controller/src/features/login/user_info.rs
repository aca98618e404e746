//! Adds the claims that a provider leaves out of its identity tokens, and gives only at its UserInfo
//! endpoint.

use anyhow::{bail, ensure};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use serde_json::Value;

use wharf_identity::oidc::{Claims, ProviderClient};
use wharf_model::Provider;

/// Adds to the claims of a verified identity token. The leader asks the provider itself, because a client
/// could send any claims.
pub(super) async fn add_user_info(
    provider: &Provider,
    access_token: &str,
    claims: &mut Claims,
) -> anyhow::Result<()> {
    // The claim `at_hash` (the first half of a SHA-256) binds the access token to the identity token. Without
    // this check, a person could present the access token of another OAuth client, for which the provider may
    // return other claims.
    let hash = URL_SAFE_NO_PAD.encode(&digest(&SHA256, access_token.as_bytes()).as_ref()[..16]);
    if claims.get("at_hash").is_some_and(|expected| *expected != *hash) {
        bail!("the access token belongs to another login (claim at_hash)");
    }
    let client = ProviderClient::new(&provider.issuer, &provider.ca_pem)?;
    let Some(url) = client.discover(&provider.issuer).await?.user_info else { return Ok(()) };
    let Value::Object(mut user_info) = client.get(&url, Some(access_token)).await? else {
        bail!("its answer is no JSON object");
    };
    ensure!(user_info.get("sub") == claims.get("sub"), "it describes another person (claim sub)");
    // `email_verified` applies only to the `email` from the same source. So it is dropped from the source
    // whose address is not used.
    if !claims.contains_key("email") {
        claims.remove("email_verified");
    } else if claims.get("email") != user_info.get("email") {
        user_info.remove("email_verified");
    }
    // If both have a claim, the identity token's value wins.
    user_info.append(claims);
    *claims = user_info;
    Ok(())
}
