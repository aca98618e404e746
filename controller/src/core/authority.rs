//! Signs certificates and reads join tokens from the replicated state. Any controller can do this.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use ring::digest::{Context, SHA256};
use tonic::Status;

use crate::base::{clock, settings::Timings};
use wharf_identity::{
    Authority, AuthorityError, Identity, IssuedToken, JoinToken, KeyError, Leaf, Role, SubjectName,
    TokenSecret, hash_request_key,
};
use wharf_model::{ClusterInfo, JoinRole, Token, ids::RequestId};
use wharf_replicated::state::State;

/// Id of all admins whose contexts were written by versions below feature level 5.
pub(crate) const SHARED_ADMIN_ID: &str = "admin";
/// Name of the first admin's context. A context is a configuration of the `wharf` command: addresses,
/// certificate and key.
pub(crate) const CONTEXT_NAME: &str = "default";
/// Lifetime of admins' certificates. It is long, because an admin's client only renews its certificate while
/// it is used.
pub(crate) const ADMIN_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns the cluster's certificate authority.
///
/// # Errors
/// When the cluster is still being created, or the stored authority is invalid.
pub fn load_authority(state: &State) -> Result<Authority, Status> {
    let info = state
        .cluster()
        .ok_or_else(|| Status::unavailable("the cluster is being created; try again in a moment"))?;
    parse_authority(info).map_err(|error| {
        tracing::error!(%error, "cannot use the cluster's certificate authority");
        Status::internal(format!("cannot use the cluster's certificate authority: {error}"))
    })
}

/// Returns the authority of a cluster, together with the new one during a rotation.
pub(crate) fn parse_authority(info: &ClusterInfo) -> Result<Authority, AuthorityError> {
    let authority = Authority::from_pem(&info.ca_cert, &info.ca_key)?;
    let Some(rotation) = &info.rotation else { return Ok(authority) };
    Ok(authority
        .with_successor(Authority::from_pem(&rotation.authority.ca_cert, &rotation.authority.ca_key)?))
}

/// Generates the secrets of all join tokens.
pub(crate) fn generate_token_secrets() -> Result<BTreeMap<JoinRole, String>, KeyError> {
    JOIN_ROLES.into_iter().map(|role| Ok((role, TokenSecret::generate()?.reveal()))).collect()
}

/// Derives the request id of a joining member from its public key. A member keeps its key, so all its
/// attempts have the same id and are applied once. Nobody else gains anything by using the id, because the
/// resulting certificate is useless without the private key.
///
/// # Errors
/// When the certificate request is invalid.
pub fn derive_join_request_id(role: JoinRole, csr: &str) -> Result<RequestId, Status> {
    let key = hash_request_key(csr).map_err(|error| to_status(&error))?;
    let mut hash = Context::new(&SHA256);
    hash.update(format!("join as {role}").as_bytes());
    hash.update(&key);
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&hash.finish().as_ref()[..16]);
    Ok(RequestId(u128::from_be_bytes(bytes)))
}

/// Signs the certificate of a new member.
///
/// # Errors
/// When the certificate request or a name in it is invalid.
pub fn sign_certificate(
    authority: &Authority,
    timings: &Timings,
    csr: &str,
    identity: &Identity,
    names: &[SubjectName],
) -> Result<String, Status> {
    authority
        .issue(csr, identity, names, SystemTime::now(), timings.certificate_lifetime)
        .map_err(|error| to_status(&error))
}

/// Signs a certificate with the same identity and names as `current`.
///
/// # Errors
/// When the certificate request is invalid.
pub fn renew_certificate(
    authority: &Authority,
    timings: &Timings,
    csr: &str,
    current: &Leaf,
) -> Result<String, Status> {
    let lifetime = match current.identity.role {
        Role::Admin => ADMIN_LIFETIME,
        Role::Agent | Role::Controller | Role::Registry | Role::User => timings.certificate_lifetime,
    };
    authority.reissue(csr, current, SystemTime::now(), lifetime).map_err(|error| to_status(&error))
}

fn to_status(error: &AuthorityError) -> Status {
    Status::invalid_argument(format!("cannot sign a certificate for this request: {error}"))
}

/// Converts a role of the state to a role in certificates.
#[must_use]
pub fn convert_role(role: JoinRole) -> Role {
    match role {
        JoinRole::Agent => Role::Agent,
        JoinRole::Controller => Role::Controller,
        JoinRole::Registry => Role::Registry,
    }
}

/// Roles for which there are join tokens.
pub const JOIN_ROLES: [JoinRole; 3] = [JoinRole::Agent, JoinRole::Controller, JoinRole::Registry];

/// Returns all join tokens in the state. Replaced tokens are included, so that their users get a specific
/// error.
#[must_use]
pub fn list_tokens(state: &State) -> Vec<IssuedToken> {
    let known_token = |role, secret: &str, expires| {
        // A stored secret that cannot be parsed is left out, so that no request matches it.
        Some(IssuedToken { role, secret: secret.parse().ok()?, expires })
    };
    JOIN_ROLES
        .into_iter()
        .filter_map(|join_role| Some((convert_role(join_role), state.token(join_role)?)))
        .flat_map(|(role, token)| {
            let current = known_token(role, &token.secret, token.expires.map(clock::to_system_time));
            // The replaced token expired when the current one was created.
            let replaced = token.replaced.as_deref();
            let previous = replaced
                .and_then(|secret| known_token(role, secret, Some(clock::to_system_time(token.created))));
            current.into_iter().chain(previous)
        })
        .collect()
}

/// Returns the complete join token of a role, as users copy it.
///
/// # Errors
/// When the role has no join token.
pub fn get_join_token(state: &State, role: JoinRole) -> Result<(JoinToken, &Token), Status> {
    let token = state.token(role).ok_or_else(|| Status::not_found(format!("there is no {role} token")))?;
    let secret: TokenSecret = token
        .secret
        .parse()
        .map_err(|_| Status::internal(format!("the {role} token is corrupt; rotate it")))?;
    let ca_hash = load_authority(state)?.hash();
    Ok((JoinToken { role: convert_role(role), ca_hash, secret }, token))
}
