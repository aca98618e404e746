//! Logins that environment variables request: with a token, or as a job of a CI system. The certificate stays
//! in memory.

use super::{GlobalOptions, JobTokens};
use crate::{
    failure::{Failure, Result},
    variables::read_variable,
};
use wharf_identity::{AccessToken, LoggedIn, LoginClient, OneTimeCode, Role};
use wharf_proto::v1::authenticate_request::Proof;

/// Variable with an access token. Agents and controllers read their join token from the same variable.
const TOKEN_VARIABLE: &str = "WHARF_TOKEN";
/// Variable with the URL of a cluster.
pub const CLUSTER_VARIABLE: &str = "WHARF_CLUSTER";
/// Variable with the name of the identity provider for a CI job.
const PROVIDER_VARIABLE: &str = "WHARF_PROVIDER";

/// Login that can be repeated without user interaction.
pub struct EnvironmentLogin {
    /// Variable that has requested it.
    pub variable: &'static str,
    /// Client of the cluster that checks the login.
    pub client: LoginClient,
    source: CredentialSource,
}

enum CredentialSource {
    Token(String),
    Job(JobTokens),
}

impl EnvironmentLogin {
    /// Returns whether the environment requests a login, which then replaces the current context.
    pub fn is_requested() -> bool {
        read_token().is_some() || read_variable(CLUSTER_VARIABLE).is_some()
    }

    /// Returns the login that the environment requests.
    ///
    /// # Errors
    /// If a variable is invalid or missing. There is no fallback to the user's stored context, because that
    /// may have other permissions.
    pub fn read(options: GlobalOptions<'_>) -> Result<Self> {
        if let Some(text) = read_token() {
            if text.parse::<OneTimeCode>().is_ok() {
                return Err(Failure::usage(format!(
                    "{TOKEN_VARIABLE} has a one-time code: unset it, and give the code to wharf auth login"
                )));
            }
            let token: AccessToken =
                text.parse().map_err(|error| Failure::usage(format!("{TOKEN_VARIABLE}: {error}")))?;
            return Ok(Self {
                variable: TOKEN_VARIABLE,
                client: options.create_login_client(token.cluster),
                source: CredentialSource::Token(text),
            });
        }
        let url = read_variable(CLUSTER_VARIABLE).unwrap_or_default();
        let cluster = url.parse().map_err(|error| Failure::usage(format!("{CLUSTER_VARIABLE}: {error}")))?;
        let tokens = JobTokens::find().ok_or_else(|| {
            Failure::usage(format!(
                "{CLUSTER_VARIABLE} is set, but this is no job with an identity token: on GitHub, add the permission id-token: write; \
                 on GitLab, add WHARF_ID_TOKEN to id_tokens; elsewhere, unset {CLUSTER_VARIABLE}"
            ))
        })?;
        Ok(Self {
            variable: CLUSTER_VARIABLE,
            client: options.create_login_client(cluster),
            source: CredentialSource::Job(tokens),
        })
    }

    /// Gets a new certificate.
    ///
    /// # Errors
    /// If the cluster refuses the login or does not respond.
    pub async fn log_in(&self) -> Result<LoggedIn> {
        let proof = match &self.source {
            CredentialSource::Token(text) => Proof::Token(text.clone()),
            CredentialSource::Job(tokens) => Proof::IdentityToken(
                tokens.fetch(&self.client, read_variable(PROVIDER_VARIABLE).as_deref()).await?,
            ),
        };
        Ok(self.client.authenticate(proof).await?)
    }
}

/// Returns the text of the access token. A join token is ignored, because scripts that start agents export
/// one, and still expect `wharf` to use their context.
fn read_token() -> Option<String> {
    let is_join_token =
        |text: &String| Role::ALL.iter().any(|role| text.trim().starts_with(&format!("wharf-{role}-")));
    read_variable(TOKEN_VARIABLE).filter(|text| !is_join_token(text))
}
