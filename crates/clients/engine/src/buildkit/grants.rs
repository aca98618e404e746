//! Fetches the registry credentials and secrets that a build needs from the BuildKit client, and checks which
//! SSH agents the client offers.

use tonic::{Code, Status};
use wharf_model::DOCKER_HUB;
use wharf_proto::v1::{BuildAnswers, BuildNeeds, RegistryLogin};

use super::{
    api::{
        files::{CredentialsRequest, auth_client::AuthClient},
        secrets::{GetSecretRequest, secrets_client::SecretsClient},
        ssh::{CheckAgentRequest, ssh_client::SshClient},
    },
    sessions::{ClientSession, origin},
};
use crate::{error::ApiError, images::TOKEN_USER};

/// Name of Docker Hub in requests for credentials.
const DOCKER_HUB_HOST: &str = "registry-1.docker.io";

/// Requests credentials, secrets and SSH agents from the client. The answer omits whatever the client does
/// not have; only a build that requires them fails.
pub(super) async fn collect(client: &ClientSession, needs: BuildNeeds) -> Result<BuildAnswers, ApiError> {
    let mut answers = BuildAnswers::default();
    for registry in needs.registries {
        answers.logins.extend(request_login(client, &registry).await?);
    }
    for id in needs.secrets {
        let mut secrets = SecretsClient::with_origin(client.clone(), origin());
        let found = secrets.get_secret(GetSecretRequest { id: id.clone() }).await;
        if let Some(secret) = accept_missing(&format!("secret {id}"), found)? {
            answers.secrets.insert(id, secret.data);
        }
    }
    for id in needs.agents {
        let mut agents = SshClient::with_origin(client.clone(), origin());
        // The client reports an unknown SSH agent in the same way as a failure, so every error means
        // "missing".
        if agents.check_agent(CheckAgentRequest { id: id.clone() }).await.is_ok() {
            answers.agents.push(id);
        }
    }
    Ok(answers)
}

/// Returns the user's login for a registry, or `None` if there is none.
pub(super) async fn request_login(
    client: &ClientSession,
    registry: &str,
) -> Result<Option<RegistryLogin>, ApiError> {
    let mut service = AuthClient::with_origin(client.clone(), origin());
    let host = if registry == DOCKER_HUB { DOCKER_HUB_HOST } else { registry };
    let found = service.credentials(CredentialsRequest { host: host.to_owned() }).await;
    let found = accept_missing(&format!("credentials for {registry}"), found)?;
    // An empty secret means that there is no login. A secret without a user name is an identity token, which
    // nodes recognize by the user name `TOKEN_USER`.
    Ok(found.filter(|found| !found.secret.is_empty()).map(|found| RegistryLogin {
        registry: registry.to_owned(),
        user: if found.username.is_empty() { TOKEN_USER.to_owned() } else { found.username },
        password: found.secret.into(),
    }))
}

/// Returns a response of the client, or `None` if it does not have the object, or does not offer such objects
/// at all.
fn accept_missing<T>(
    object: &str,
    response: Result<tonic::Response<T>, Status>,
) -> Result<Option<T>, ApiError> {
    match response {
        Ok(response) => Ok(Some(response.into_inner())),
        Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => Ok(None),
        Err(status) => {
            Err(ApiError::invalid(format!("the client cannot read the {object}: {}", status.message())))
        }
    }
}
