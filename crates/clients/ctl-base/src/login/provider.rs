//! Gets a person's identity token from an OpenID Connect provider. Chooses between the browser flow and the
//! device flow, and makes the requests that both have in common. Errors refer to the provider as "it".

use super::{browser, device};
use crate::{
    failure::{Failure, Result},
    variables::read_variable,
};
use anyhow::{Context, anyhow};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use serde_json::Value;
use wharf_identity::{
    TokenSecret,
    oidc::{ProviderClient, Reply, Url},
};
use wharf_proto::v1::{IdentityToken, PublicProvider};
use wharf_units::text::clean_message_line;

/// Way in which a person reaches the provider's page.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// A browser on this machine returns the result.
    Browser,
    /// The person enters a code on any device.
    Device,
}

/// Tokens that a provider issues after a login.
pub(super) struct Tokens {
    pub(super) id_token: String,
    /// Empty if the provider has sent none.
    pub(super) access_token: String,
}

/// One login at a provider.
pub(super) struct Session<'a> {
    pub(super) provider: &'a PublicProvider,
    http: ProviderClient,
    token_url: Url,
    /// Secret of PKCE (RFC 7636). The provider only exchanges the code of this login for somebody who knows
    /// it.
    verifier: String,
}

/// Has a person log in at a provider. Without a `flow`, it uses the browser if this machine can show one.
///
/// # Errors
/// If the provider is unreachable or refuses, or the person does not log in in time.
pub async fn ask_person(provider: &PublicProvider, flow: Option<Flow>) -> Result<IdentityToken> {
    let tokens = run_flow(provider, flow).await;
    let Tokens { id_token, access_token } = tokens.map_err(|cause| {
        Failure::failed(format!(
            "cannot log in at provider {}: {}",
            provider.name,
            clean_message_line(&format!("{cause:#}"))
        ))
    })?;
    Ok(IdentityToken { provider: provider.name.clone(), token: id_token, access_token })
}

async fn run_flow(provider: &PublicProvider, flow: Option<Flow>) -> anyhow::Result<Tokens> {
    let http = ProviderClient::new(&provider.issuer, &provider.ca_pem)?;
    let endpoints = http.discover(&provider.issuer).await?;
    let token_url = endpoints.token.context("it has no token_endpoint, so only jobs can use it")?;
    let session = Session { provider, http, token_url, verifier: generate_secret()? };
    let has_display = cfg!(target_os = "macos")
        || ["BROWSER", "DISPLAY", "WAYLAND_DISPLAY"].into_iter().any(|name| read_variable(name).is_some());
    let default_flow =
        if has_display || endpoints.device_authorization.is_none() { Flow::Browser } else { Flow::Device };
    match flow.unwrap_or(default_flow) {
        Flow::Browser => {
            browser::log_in(
                &session,
                endpoints.authorization.context("it has no authorization_endpoint")?,
                has_display,
            )
            .await
        }
        Flow::Device => {
            device::log_in(
                &session,
                &endpoints.device_authorization.context("it has no device flow; leave out --device")?,
            )
            .await
        }
    }
}

impl Session<'_> {
    /// Returns the parameters with which both flows begin, except the client's id.
    pub(super) fn list_start_parameters(&self) -> [(&'static str, String); 3] {
        let scopes = self.provider.scopes.iter().filter(|scope| *scope != "openid");
        [
            ("scope", scopes.fold("openid".to_owned(), |all, scope| format!("{all} {scope}"))),
            ("code_challenge", URL_SAFE_NO_PAD.encode(digest(&SHA256, self.verifier.as_bytes()))),
            ("code_challenge_method", "S256".to_owned()),
        ]
    }

    /// Posts a form to the provider, with the id and the secret of the OAuth client.
    pub(super) async fn post(&self, url: &Url, fields: &[(&str, &str)]) -> anyhow::Result<Reply> {
        let mut fields = fields.to_vec();
        fields.push(("client_id", &self.provider.client_id));
        if !self.provider.client_secret.is_empty() {
            fields.push(("client_secret", &self.provider.client_secret));
        }
        Ok(self.http.post(url, &fields).await?)
    }

    /// Asks for the tokens of this login.
    pub(super) async fn request_tokens(&self, grant: &[(&str, &str)]) -> anyhow::Result<Reply> {
        self.post(&self.token_url, &[grant, &[("code_verifier", &self.verifier)]].concat()).await
    }
}

/// Returns a text that nobody can guess.
pub(super) fn generate_secret() -> anyhow::Result<String> {
    Ok(TokenSecret::generate()?.reveal())
}

/// Returns the tokens in the provider's last reply.
pub(super) fn extract_tokens(reply: &Reply) -> anyhow::Result<Tokens> {
    match reply.body["id_token"].as_str() {
        Some(token) if reply.is_success => {
            let access_token = reply.body["access_token"].as_str().unwrap_or_default().to_owned();
            Ok(Tokens { id_token: token.to_owned(), access_token })
        }
        _ if reply.is_success && reply.body["error"].is_null() => {
            Err(anyhow!("it has sent no identity token; allow the scope openid for the client"))
        }
        _ => Err(anyhow!(describe_refusal(&reply.body))),
    }
}

/// Describes an OAuth error response. The provider's texts are cut to a limited length.
pub(super) fn describe_refusal(fields: &Value) -> String {
    let description =
        fields["error_description"].as_str().map(|text| format!(" ({text:.300})")).unwrap_or_default();
    format!("it refuses: {:.80}{description}", fields["error"].as_str().unwrap_or("unknown error"))
}
