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
use wharf_identity::{
    generate_account_id,
    oidc::{Claims, IdToken, IdTokenError, KeySet, ProviderClient},
};
use wharf_model::{AccessKind, AccessValue, Account, AccountKind, AccountSecret, Provider, ids::Timestamp};
use wharf_proto::v1::{IdentityToken, PublicProvider};
use wharf_replicated::{
    command::Command,
    state::{Rejection, State},
};

/// A stored expiry time is kept if a new login would extend it by at most this. A CI job logs in for each
/// command, and most of these logins then need no write.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(60);
/// Greatest age of a person's identity token. Clients use a token at once, but Entra ID dates it back by 5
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
    if KeySet::from_json(&client.get(&endpoints.keys, /* bearer */ None).await?).is_empty() {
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

/// Identity token whose signature, issuer, audience and validity were checked.
struct VerifiedToken {
    claims: Claims,
    /// Time at which the provider has issued it (claim `iat`).
    issued: Timestamp,
}

/// Parses an identity token, and checks that the provider with this name has issued it for this cluster.
async fn verify_token(
    keys: &ProviderKeys,
    name: &str,
    provider: &Provider,
    text: &str,
) -> Result<VerifiedToken, Status> {
    let refuse = |error: IdTokenError| Status::unauthenticated(error.to_string());
    let token: IdToken = text.parse().map_err(refuse)?;
    // The claims are checked before the signature, so that stray tokens cause no requests for the provider's
    // keys.
    token.check_claims(&provider.issuer, &provider.client_id, SystemTime::now()).map_err(refuse)?;
    let since_epoch = token.read_issue_time(SystemTime::now()).map_err(refuse)?;
    let issued = Timestamp(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX));
    keys.check_signature(name, provider, &token).await?;
    Ok(VerifiedToken { claims: token.claims, issued })
}

/// Logs in the holder of an identity token, and returns the id of the holder's account. `attempt` collects
/// what the audit log and the response need.
///
/// * If a rule of the provider admits the holder, the account is created or updated.
/// * If no rule does, the login is refused, and an existing account is removed.
/// * If the provider's settings change during the login, the account is removed, and the client has to try
///   again.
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
    let VerifiedToken { mut claims, issued } = verify_token(keys, name, provider, &proof.token).await?;

    // Some providers give claims only at their UserInfo endpoint. Add these, and apply the provider's rules.
    let mut user_info_error = None;
    if !proof.access_token.is_empty() && lacks_claims(provider, &claims) {
        // After a failure, the login continues with the token's own claims. That is safe, because fewer
        // claims never give more roles.
        let result = add_user_info(provider, &proof.access_token, &mut claims).await;
        user_info_error = result
            .err()
            .map(|cause| format!("the leader cannot read UserInfo of provider {name}: {cause:#}"));
    }
    let applicant = Applicant::from_claims(name, provider, claims.clone())
        .map_err(|error| Status::permission_denied(format!("{error:#}")))?;

    // Store the account, or refuse the login. The state is read again, because requests to the provider take
    // time.
    let state = core.published.state();
    let (account_name, existing) = applicant.find_account(&state);
    attempt.account = Some(account_name.clone());
    attempt.is_identified = true;
    check_issue_time(&state, provider, &applicant, issued, clock::now())?;
    if !applicant.is_admitted() {
        // An existing account means that the holder has lost its groups at the provider. The account is
        // removed, which also invalidates its earlier certificates. It is kept if UserInfo could not be read,
        // because that may be the only reason why claims are missing.
        if existing.is_some() && user_info_error.is_none() {
            remove_account(core, &account_name).await?;
        }
        return Err(Status::permission_denied(format!(
            "no rule of provider {name} gives {account_name} a role; {}{}; an admin lists the rules with: wharf auth rule ls {name}",
            user_info_error.map(|cause| format!("{cause}; ")).unwrap_or_default(),
            describe_claims(provider, &claims)
        )));
    }
    if let Some(cause) = user_info_error {
        attempt.warnings.push(format!("roles may be missing, because {cause}"));
    }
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
    let (_, existing) = applicant.find_account(state);
    // Issue time of the token of the holder's latest login, if it was recorded.
    let latest = existing.and_then(|(_, account)| account.secret.as_ref()?.issued);
    let reason = if state.find_token_cutoff(&applicant.subject).is_some_and(|cutoff| issued <= cutoff) {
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
    let new_expiry = clock::now().plus(provider.lifetime);
    // The stored expiry is kept if the new one is only slightly later, so that the account need not be
    // written. For short lifetimes, the tolerance is a tenth of the lifetime.
    let tolerance = EXPIRY_TOLERANCE.min(Duration::from_millis(provider.lifetime.0 / 10));
    let expires = match existing.and_then(|(_, account)| account.expires) {
        Some(stored) if stored <= new_expiry && new_expiry <= stored.plus(tolerance) => stored,
        _ => new_expiry,
    };
    let account = Account {
        id: id.clone(),
        kind: AccountKind::Login,
        grants: applicant.grants.clone(),
        groups: applicant.groups.clone(),
        expires: Some(expires),
        // A login has no secret. This field identifies the holder instead, and lets `check_issue_time` refuse
        // older tokens of a person.
        secret: Some(AccountSecret {
            hash: applicant.subject.clone(),
            expires: None,
            issued: (!provider.is_for_jobs).then_some(issued),
        }),
        provider: provider_name.to_owned(),
        addresses: Vec::new(),
    };
    if existing.is_some_and(|(_, existing)| *existing == account) {
        return Ok(id);
    }
    let expected_version = existing.map_or(0, |(record, _)| record.version);
    let command =
        Command::StoreAccess { name, value: Box::new(AccessValue::Account(account)), expected_version };
    match core.proposer.propose(/* request */ None, command).await {
        Ok(_) => Ok(id),
        // Another login of the same holder was faster. With this status, the controller's gate repeats the
        // call.
        Err(WriteError::Rejected(rejection)) => Err(Status::unavailable(rejection.to_string())),
        Err(error) => Err(error.into()),
    }
}

async fn remove_account(core: &Core, name: &str) -> Result<(), Status> {
    match core
        .proposer
        .propose(
            /* request */ None,
            Command::RemoveAccess { kind: AccessKind::Account, name: name.to_owned() },
        )
        .await
    {
        Ok(_) | Err(WriteError::Rejected(Rejection::NotFound(_))) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
