//! Shows and replaces join tokens.

use tonic::Status;

use crate::{
    access::Call,
    base::clock,
    core::{Core, authority::get_join_token, propose::parse_request_id},
};
use wharf_identity::TokenSecret;
use wharf_model::JoinRole;
use wharf_proto::{
    convert::parse_join_role,
    v1::{RotateTokenRequest, ShowTokenRequest, TokenResponse},
};
use wharf_replicated::{command::Command, state::State};

pub(super) async fn show(core: &Core, request: &ShowTokenRequest) -> Result<TokenResponse, Status> {
    let role = parse_join_role(&request.role)?;
    create_response(&core.read_latest().await?.state, role)
}

pub(super) async fn rotate(call: &Call, request: &RotateTokenRequest) -> Result<TokenResponse, Status> {
    let role = parse_join_role(&request.role)?;
    let secret = TokenSecret::generate()
        .map_err(|error| Status::internal(format!("cannot generate a secret: {error}")))?
        .reveal();
    // Without a lifetime (0), the token never expires.
    let expires = (request.ttl > 0).then(|| clock::now().plus_millis(request.ttl));
    let command = Command::RotateToken { role, secret, expires };
    call.propose(parse_request_id(&request.request_id)?, command).await?;
    tracing::info!(%role, "rotated a join token");
    // A retry has the request id of the first attempt, so its command changes nothing. The state then has the
    // token of the first attempt, not `secret`.
    create_response(&call.published.state(), role)
}

fn create_response(state: &State, role: JoinRole) -> Result<TokenResponse, Status> {
    // The state only has the token's secret and its times. The token also names the certificate authority.
    let (token, stored) = get_join_token(state, role)?;
    Ok(TokenResponse { token: token.to_string(), expires: stored.expires.map(|at| at.0) })
}
