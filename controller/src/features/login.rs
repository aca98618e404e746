//! Logins: the leader exchanges a one-time code, a token or an identity token for the certificate of an
//! account. [`authenticate`] handles all of them, and records each in the audit log.
//!
//! * `secrets`: checks codes and tokens
//! * `providers`: checks identity tokens and stores their accounts; `provider_keys`: caches the keys of
//!   providers
//! * `browser`: gets an identity token for a browser at the console
//! * `user_info`: reads the claims that an identity token lacks
//! * `claims`: decides the name and the roles of a login; `cleanup`: removes the accounts of old logins

mod browser;
mod claims;
mod cleanup;
mod provider_keys;
mod providers;
mod secrets;
mod user_info;

pub(crate) use browser::{BrowserLogin, BrowserLogins};
pub(crate) use provider_keys::ProviderKeys;
pub(crate) use providers::{list_providers, try_provider};

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use tonic::Status;

use crate::{
    access::{
        audit,
        holders::{find_token_mark, record_new_authority},
    },
    base::clock,
    core::{Core, authority::load_authority},
    leader::{Feature, Loops, dispatcher::Sessions},
};
use wharf_identity::{Identity, Role, hash_request_key};
use wharf_model::{Account, AccountKind, HolderRole, ids::Timestamp};
use wharf_proto::v1::{
    AuthenticateRequest, AuthenticateResponse, RenewResponse, authenticate_request::Proof,
};
use wharf_replicated::{access::Rights, state::State};

/// Lifetime of the certificates for a token. It covers a long job that uses `docker`, which cannot get a new
/// one.
const TOKEN_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(12 * 3600);

pub(super) struct Hooks;

impl Feature for Hooks {
    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, _: &Arc<Sessions>) {
        loops.spawn(cleanup::run(core.clone()));
    }
}

/// Facts about a login, as far as they are known. They contain no secret.
#[derive(Debug)]
struct Attempt {
    /// `code`, `token`, or `provider NAME`.
    method: String,
    /// Name of the account. It can be set for a refused login too, but that caller must not learn it.
    account: Option<String>,
    /// True if a provider has confirmed that the caller has this name.
    is_identified: bool,
    /// Warnings for a caller who is admitted.
    warnings: Vec<String>,
    /// Address of the caller.
    address: SocketAddr,
}

impl Attempt {
    fn begin(method: &str, address: SocketAddr) -> Self {
        Attempt {
            method: method.to_owned(),
            account: None,
            is_identified: false,
            warnings: Vec::new(),
            address,
        }
    }
}

/// Checks the proof in a request, and signs a certificate of its account.
///
/// # Errors
/// When the proof or the certificate request is invalid, or the account cannot be changed.
pub(crate) async fn authenticate(
    core: &Core,
    keys: &ProviderKeys,
    address: SocketAddr,
    request: &AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    let mut attempt = Attempt::begin("unknown", address);
    let result = exchange_proof(core, keys, request, &mut attempt).await;
    if let Ok(response) = &result {
        attempt.account = Some(response.account.clone());
    }
    record_attempt(core, &attempt, result.as_ref().err()).await;
    result
}

/// Records a login in the process's log and in the audit log. The audit log names the account only if the
/// caller has proved to be its holder.
async fn record_attempt(core: &Core, attempt: &Attempt, refusal: Option<&Status>) {
    log_login(attempt, refusal);
    let is_name_proven = attempt.is_identified || refusal.is_none();
    let name = if is_name_proven { attempt.account.as_deref().unwrap_or_default() } else { "" };
    let outcome = refusal.map_or(Ok(name), |status| Err((name, status)));
    audit::record_login(core, attempt.address.ip(), &attempt.method, outcome).await;
}

fn log_login(attempt: &Attempt, refusal: Option<&Status>) {
    let Attempt { method, account, address, warnings, .. } = attempt;
    match refusal {
        None if warnings.is_empty() => tracing::info!(%address, method, account, "logged in"),
        None => tracing::warn!(%address, method, account, ?warnings, "logged in"),
        Some(status) => {
            tracing::warn!(%address, method, account, reason = status.message(), "refused a login");
        }
    }
}

async fn exchange_proof(
    core: &Core,
    keys: &ProviderKeys,
    request: &AuthenticateRequest,
    attempt: &mut Attempt,
) -> Result<AuthenticateResponse, Status> {
    // This comes first, so that an invalid request does not use up a code.
    let key_hash =
        hash_request_key(&request.csr_pem).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let id = match &request.proof {
        Some(Proof::Code(text)) => secrets::redeem_code(core, text, &key_hash, attempt).await?,
        Some(Proof::Token(text)) => secrets::check_token(core, text, attempt).await?,
        Some(Proof::IdentityToken(proof)) => providers::log_in(core, keys, proof, attempt).await?,
        None => {
            return Err(Status::invalid_argument("proof: is missing, or not supported by this controller"));
        }
    };
    let state = core.published.state();
    let (name, account) = state
        .account(&id)
        .ok_or_else(|| Status::aborted("the account has just been changed; log in again"))?;
    let RenewResponse { cert_pem, ca_pem, .. } = sign_certificate(core, &state, account, &request.csr_pem)?;
    // A CA rotation waits until each identity has confirmed a certificate of the new CA. Clients that log in
    // through a provider never confirm, but log in again. So the login is recorded as the confirmation.
    if let Some(rotation) = state.rotation()
        && account.kind == AccountKind::Login
    {
        record_new_authority(core, HolderRole::User, &id, &rotation.authority.hash).await?;
    }
    Ok(AuthenticateResponse {
        cert_pem,
        ca_pem,
        account: name.to_string(),
        roles: Rights::of_account(&state, account).to_string(),
        controllers: state.controllers().map(|controller| controller.address.clone()).collect(),
        warnings: attempt.warnings.clone(),
    })
}

/// Returns the account of a token's text with its name, if the secret is right and the token has not expired.
pub(crate) fn find_token_account<'a>(
    state: &'a State,
    text: &str,
    now: Timestamp,
) -> Option<(&'a Arc<str>, &'a Account)> {
    secrets::find_account(state, &text.parse().ok()?, AccountKind::Token, now)
}

/// Signs the next certificate of the account with this id. Only accounts of the kind `User` may renew.
/// Tokens and provider logins must authenticate again, so that a stolen certificate expires after some hours.
///
/// # Errors
/// When the account does not belong to a user, was removed or has expired, or the certificate request is
/// invalid.
pub(crate) fn renew_certificate(
    core: &Core,
    state: &State,
    id: &str,
    csr: &str,
) -> Result<RenewResponse, Status> {
    match state.account(id).filter(|(_, account)| !has_ended(account.expires, clock::now())) {
        Some((_, account)) if account.kind == AccountKind::User => {
            sign_certificate(core, state, account, csr)
        }
        Some(_) => Err(Status::permission_denied(
            "the certificate of a token or a login cannot be renewed; log in again (wharf auth login)",
        )),
        None => Err(Status::permission_denied(
            "this account was removed, was reset or has expired; ask an admin for a new code",
        )),
    }
}

/// Signs a certificate for an account. The certificate does not outlive the account.
fn sign_certificate(
    core: &Core,
    state: &State,
    account: &Account,
    csr: &str,
) -> Result<RenewResponse, Status> {
    let now = SystemTime::now();
    let longest = match account.kind {
        AccountKind::Token => core.timings.certificate_lifetime.min(TOKEN_CERTIFICATE_LIFETIME),
        AccountKind::User | AccountKind::Login => core.timings.certificate_lifetime,
    };
    let remaining =
        account.expires.map(|end| clock::to_system_time(end).duration_since(now).unwrap_or_default());
    let lifetime = remaining.map_or(longest, |remaining| remaining.min(longest));
    let authority = load_authority(state)?;
    let identity = Identity::new(authority.cluster(), Role::User, &account.id)
        .map_err(|error| Status::internal(error.to_string()))?;
    let cert_pem = authority
        .issue(csr, &identity, find_token_mark(account).as_slice(), now, lifetime)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(RenewResponse { cert_pem, ca_pem: authority.certificate_pem().to_owned() })
}

fn has_ended(end: Option<Timestamp>, now: Timestamp) -> bool {
    end.is_some_and(|end| end <= now)
}

/// Id of an account whose holder has proved its identity.
type ProvenId = Arc<str>;
