//! Gets the OpenID Connect identity token that a CI system gives its jobs, so that a job can log in to the
//! cluster. The cluster has a *provider* for each issuer and audience that it accepts.

use super::find_providers;
use crate::{
    failure::{Failure, Result},
    variables::read_variable,
};
use anyhow::Context;
use wharf_identity::{
    LoginClient,
    oidc::{IdToken, ProviderClient},
};
use wharf_proto::v1::{IdentityToken, PublicProvider};
use wharf_units::text::clean_message_line;

/// Source of a job's identity tokens.
pub enum JobTokens {
    /// Token in a variable, as on GitLab. The job's definition has chosen its audience.
    Given(String),
    /// Service of GitHub Actions, which issues a token for any audience.
    Requested {
        /// Address of the service.
        url: String,
        /// Secret with which the job asks it.
        bearer: String,
    },
}

impl JobTokens {
    /// Returns the source that the environment has.
    pub fn find() -> Option<Self> {
        read_variable("WHARF_ID_TOKEN").map(Self::Given).or_else(|| {
            let (url, bearer) = read_variable("ACTIONS_ID_TOKEN_REQUEST_URL")
                .zip(read_variable("ACTIONS_ID_TOKEN_REQUEST_TOKEN"))?;
            Some(Self::Requested { url, bearer })
        })
    }

    /// Returns a token for the first of the cluster's providers that has its issuer and audience. `name`
    /// selects a provider.
    ///
    /// # Errors
    /// If no provider fits, or the token cannot be fetched.
    pub async fn fetch(&self, client: &LoginClient, name: Option<&str>) -> Result<IdentityToken> {
        let providers = find_providers(client, /* for_jobs */ true, name).await?;
        // Issuer and audience of the last token, for the error message.
        let mut offered = String::new();
        for provider in &providers {
            let text = self.fetch_for(provider).await.map_err(|cause| {
                Failure::failed(format!("cannot get the job's identity token: {cause:#}"))
            })?;
            let token: IdToken = text.parse().map_err(|error| Failure::failed(format!("{error}")))?;
            if token.is_from(&provider.issuer) && token.is_for(&provider.client_id) {
                return Ok(IdentityToken {
                    provider: provider.name.clone(),
                    token: text,
                    access_token: String::new(),
                });
            }
            let [issuer, audience] =
                ["iss", "aud"].map(|claim| token.claims.get(claim).cloned().unwrap_or_default());
            offered = clean_message_line(&format!("issuer {issuer} and audience {audience}"));
        }
        let accepted: Vec<String> = providers
            .iter()
            .map(|provider| format!("issuer {:?} with audience {:?}", provider.issuer, provider.client_id))
            .collect();
        Err(Failure::failed(format!(
            "the job's identity token has {offered}, but the cluster accepts only {}",
            accepted.join(", or ")
        )))
    }

    /// Returns the text of a token, for the provider's audience if that can be chosen.
    async fn fetch_for(&self, provider: &PublicProvider) -> anyhow::Result<String> {
        let (url, bearer) = match self {
            Self::Given(token) => return Ok(token.trim().to_owned()),
            Self::Requested { url, bearer } => (url, bearer),
        };
        // The URL comes from the CI runner and not from the cluster. So this machine's CAs apply, and no
        // further CA is passed.
        let http = ProviderClient::new(url, "")?;
        let mut url = http.parse_url(url)?;
        url.query_pairs_mut().append_pair("audience", &provider.client_id);
        let response = http.get(&url, Some(bearer)).await?;
        response["value"].as_str().map(str::to_owned).context("the response has no token")
    }
}
