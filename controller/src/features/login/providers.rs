//! Logins with an identity token of an OpenID Connect provider. `log_in` verifies the token, applies the
//! provider's rules to its claims (`claims`), and creates, updates or removes the holder's account.

use std::time::{Duration, SystemTime};

use anyhow::bail;
use tonic::Status;

use super::{
    Attempt, ProvenId, ProviderKeys,
    claims::{Applicant, describe_claims, lacks_claims},
    user_info::add_user_info,
};
use crate::{
    base::clock,
    core::{Core, propose::WriteError},
};
use wharf_cluster::{
    command::Command,
    ids::Timestamp,
    level::Level,
    model::{AccessKind, AccessValue, Account, AccountKind, AccountSecret, Provider},
    state::{Rejection, State},
};
use wharf_identity::{
    generate_account_id,
    oidc::{IdToken, IdTokenError, KeySet, ProviderClient},
};
use wharf_proto::v1::{IdentityToken, PublicProvider};

/// A stored expiry time is kept if a new login would extend it by at most this. A CI job logs in for each
/// command, and most of these logins then need no write.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(60);
/// Greatest age of a person's identity token. Clients use it at once, but Entra ID dates it back by 5
/// minutes. Microsoft does not document that; see <https://github.com/openid/AppAuth-iOS/issues/264>.
const MAX_TOKEN_AGE: Duration = Duration::from_secs(15 * 60);

/// Returns the settings that clients need to get an identity token. The rules are not public.
pub(crate) fn list_providers(state: &State) -> Vec<PublicProvider> {
    let providers = state.access_records(AccessKind::Provider).filter_map(|record| {
        let (_, provider) = find_provider(state, &record.name)?;
        Some(PublicProvider {
            name: record.name.to_string(),
            issuer: provider.issuer.clone(),
            client_id: provider.client_id.clone(),
            client_secret: provider.client_secret.clone(),
            scopes: provider.scopes.clone(),
            ca_pem: provider.ca_pem.clone(),
            for_jobs: provider.is_for_jobs,
        })
    });
    providers.collect()
}

/// Checks that a provider has what logins need, as far as that is possible without logging in.
pub(crate) async fn try_provider(provider: &Provider) -> anyhow::Result<()> {
    let client = ProviderClient::new(&provider.issuer, &provider.ca_pem)?;
    let endpoints = client.discover(&provider.issuer).await?;
    if !provider.is_for_jobs && endpoints.token.is_none() {
        bail!("it has no token_endpoint, so only jobs can use it (--jobs)");
    }
    if KeySet::from_json(&client.get(&endpoints.keys, None).await?).is_empty() {
        bail!("it publishes no key for RS256 or ES256; give it a signing key");
    }
    Ok(())
}

/// Returns a provider with the version of its record.
pub(super) fn find_provider<'a>(state: &'a State, name: &str) -> Option<(u64, &'a Provider)> {
    let record = state.access_record(AccessKind::Provider, name)?;
    match &record.value {
        AccessValue::Provider(provider) => Some((record.version, provider)),
        _ => None,
    }
}

pub(super) async fn log_in(
    core: &Core,
    keys: &ProviderKeys,
    proof: &IdentityToken,
    attempt: &mut Attempt,
) -> Result<ProvenId, Status> {
    "provider".clone_into(&mut attempt.method);
    let state = core.read_latest().await?.state;
    let name = proof.provider.as_str();
    let (version, provider) = find_provider(&state, name)
        .ok_or_else(|| Status::unauthenticated(format!("there is no provider {name:.80?}")))?;
    attempt.method = format!("provider {name}");
    // Verify the token.
    let refuse = |error: IdTokenError| Status::unauthenticated(error.to_string());
    let token: IdToken = proof.token.parse().map_err(refuse)?;
    // This comes first, so that stray tokens cause no requests to the provider.
    token.check_claims(&provider.issuer, &provider.client_id, SystemTime::now()).map_err(refuse)?;
    let issued = token.read_issue_time(SystemTime::now()).map_err(refuse)?;
    let issued = Timestamp(u64::try_from(issued.as_millis()).unwrap_or(u64::MAX));
    keys.check_signature(name, provider, &token).await?;
    // Collect the claims, and apply the provider's rules.
    let mut claims = token.claims;
    let mut user_info_error = None;
    if !proof.access_token.is_empty() && lacks_claims(provider, &claims) {
        // The identity token alone may be enough. Fewer claims never give more roles.
        let result = add_user_info(provider, &proof.access_token, &mut claims).await;
        user_info_error = result
            .err()
            .map(|cause| format!("the leader cannot read UserInfo of provider {name}: {cause:#}"));
    }
    let applicant = Applicant::from_claims(name, provider, claims.clone())
        .map_err(|error| Status::permission_denied(format!("{error:#}")))?;

    let state = core.published.state();
    // Store the account, or refuse the login.
    let (account_name, existing) = applicant.find_account(&state);
    attempt.account = Some(account_name.clone());
    attempt.is_identified = true;
    check_issue_time(&state, provider, &applicant, issued, clock::now())?;
    if !applicant.is_admitted() {
        // The holder has lost its groups at the provider. Removing the account also invalidates its earlier
        // certificates. But claims that are missing only because UserInfo is unreachable must not remove it.
        if existing.is_some() && user_info_error.is_none() {
            remove_account(core, &account_name).await?;
        }
        return Err(Status::permission_denied(format!(
            "no rule of provider {name} gives {account_name} a role; {}{}; an admin lists the rules with: wharf auth rule ls {name}",
            user_info_error.map(|cause| format!("{cause}; ")).unwrap_or_default(),
            describe_claims(provider, &claims)
        )));
    }
    attempt.warnings.extend(user_info_error.map(|cause| format!("roles may be missing, because {cause}")));
    if existing.is_none() && applicant.lacks_name {
        attempt.warnings.push(format!(
            "the account is not named by the claim {}, which is missing or not verified; {}",
            provider.name_claim,
            describe_claims(provider, &claims)
        ));
    }
    let id = store_account(core, &state, (name, provider), &applicant, issued).await?;
    // A change of the provider removes the affected accounts that exist at that moment. If the provider was
    // changed during this login, this account may have been stored after that, under the old rules.
    if find_provider(&core.published.state(), name).is_none_or(|(current, _)| current != version) {
        remove_account(core, &account_name).await?;
        return Err(Status::unavailable(format!("provider {name} has just been changed; try again")));
    }
    Ok(id)
}

/// Refuses a replayed identity token, which would bring back a removed account or the roles of an earlier
/// login. Tokens of jobs have no maximum age, because a job uses one token for all its commands.
fn check_issue_time(
    state: &State,
    provider: &Provider,
    applicant: &Applicant,
    issued: Timestamp,
    now: Timestamp,
) -> Result<(), Status> {
    let latest = applicant.find_account(state).1.and_then(|(_, account)| account.secret.as_ref()?.issued);
    let reason = if state.find_login_removal(&applicant.subject).is_some_and(|removed| issued <= removed) {
        "is from before the removal of its account"
    } else if latest.is_some_and(|latest| issued < latest) {
        "is older than that of the latest login"
    } else if !provider.is_for_jobs && now.duration_since(issued) > MAX_TOKEN_AGE {
        "is too old"
    } else {
        return Ok(());
    };
    Err(Status::unauthenticated(format!(
        "the identity token {reason} (claim iat); get a new one, or compare the clocks of the provider and the controllers"
    )))
}

/// Creates or updates the applicant's account, unless the stored account is up to date. Returns its id.
async fn store_account(
    core: &Core,
    state: &State,
    (provider_name, provider): (&str, &Provider),
    applicant: &Applicant,
    issued: Timestamp,
) -> Result<ProvenId, Status> {
    let (name, existing) = applicant.find_account(state);
    let id = match existing {
        Some((_, account)) => account.id.clone(),
        None => generate_account_id().map_err(|error| Status::internal(error.to_string()))?.into(),
    };
    let end = clock::now().plus(provider.lifetime);
    let tolerance = EXPIRY_TOLERANCE.min(Duration::from_millis(provider.lifetime.0 / 10));
    let known_end = existing.and_then(|(_, account)| account.expires);
    let account = Account {
        id: id.clone(),
        kind: AccountKind::Login,
        grants: applicant.grants.clone(),
        groups: applicant.groups.clone(),
        expires: known_end.filter(|old_end| *old_end <= end && end <= old_end.plus(tolerance)).or(Some(end)),
        secret: Some(AccountSecret {
            hash: applicant.subject.clone(),
            expires: None,
            issued: (!provider.is_for_jobs && state.level() >= Level::SIXTH).then_some(issued),
        }),
        provider: provider_name.to_owned(),
    };
    if existing.is_some_and(|(_, existing)| *existing == account) {
        return Ok(id);
    }
    let expected_version = existing.map_or(0, |(record, _)| record.version);
    let command =
        Command::StoreAccess { name, value: Box::new(AccessValue::Account(account)), expected_version };
    match core.proposer.propose(None, command).await {
        Ok(_) => Ok(id),
        // Another login of the same holder was faster. The gate repeats calls with this status.
        Err(WriteError::Rejected(rejection)) => Err(Status::unavailable(rejection.to_string())),
        Err(error) => Err(error.into()),
    }
}

async fn remove_account(core: &Core, name: &str) -> Result<(), Status> {
    match core
        .proposer
        .propose(None, Command::RemoveAccess { kind: AccessKind::Account, name: name.to_owned() })
        .await
    {
        Ok(_) | Err(WriteError::Rejected(Rejection::NotFound(_))) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
