//! Logins with the identity token of a provider: checks the token, and creates or updates its account.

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

/// Time by which a login may be shorter than its provider allows. Each command of a job logs in, and this
/// saves most of them a write.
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
    let refuse = |error: IdTokenError| Status::unauthenticated(error.to_string());
    let token: IdToken = proof.token.parse().map_err(refuse)?;
    // This comes first, so that stray tokens cause no requests to the provider.
    token.check_claims(&provider.issuer, &provider.client_id, SystemTime::now()).map_err(refuse)?;
    let issued = token.read_issue_time(SystemTime::now()).map_err(refuse)?;
    let issued = Timestamp(u64::try_from(issued.as_millis()).unwrap_or(u64::MAX));
    keys.check_signature(name, provider, &token).await?;
    let mut claims = token.claims;
    let mut unread = None;
    if !proof.access_token.is_empty() && lacks_claims(provider, &claims) {
        // The identity token alone may be enough. Fewer claims never give more roles.
        let result = add_user_info(provider, &proof.access_token, &mut claims).await;
        unread = result
            .err()
            .map(|cause| format!("the leader cannot read UserInfo of provider {name}: {cause:#}"));
    }
    let applicant = Applicant::from_claims(name, provider, claims.clone())
        .map_err(|error| Status::permission_denied(format!("{error:#}")))?;

    let state = core.published.state();
    let (account_name, known) = applicant.find_account(&state);
    attempt.account = Some(account_name.clone());
    attempt.is_identified = true;
    check_issue_time(&state, provider, &applicant, issued, clock::now())?;
    if !applicant.is_admitted() {
        // The provider has taken the groups away, so earlier certificates end, too. An outage must not have
        // that effect.
        if known.is_some() && unread.is_none() {
            remove_account(core, &account_name).await?;
        }
        return Err(Status::permission_denied(format!(
            "no rule of provider {name} gives {account_name} a role; {}{}; an admin lists the rules with: wharf auth rule ls {name}",
            unread.map(|cause| format!("{cause}; ")).unwrap_or_default(),
            describe_claims(provider, &claims)
        )));
    }
    attempt.warnings.extend(unread.map(|cause| format!("roles may be missing, because {cause}")));
    if known.is_none() && applicant.lacks_name {
        attempt.warnings.push(format!(
            "the account is not named by the claim {}, which is missing or not verified; {}",
            provider.name_claim,
            describe_claims(provider, &claims)
        ));
    }
    let id = store_account(core, &state, (name, provider), &applicant, issued).await?;
    // A change of the provider has ended the accounts that existed then. It has missed one that was stored
    // afterwards.
    if find_provider(&core.published.state(), name).is_none_or(|(current, _)| current != version) {
        remove_account(core, &account_name).await?;
        return Err(Status::unavailable(format!("provider {name} has just been changed; try again")));
    }
    Ok(id)
}

/// Refuses a kept identity token, which would bring back a removed account or the roles of an earlier login.
/// Jobs that share an account have the same roles, and use one token for all their commands.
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

async fn store_account(
    core: &Core,
    state: &State,
    (provider_name, provider): (&str, &Provider),
    applicant: &Applicant,
    issued: Timestamp,
) -> Result<ProvenId, Status> {
    let (name, known) = applicant.find_account(state);
    let id = match known {
        Some((_, account)) => account.id.clone(),
        None => generate_account_id().map_err(|error| Status::internal(error.to_string()))?.into(),
    };
    let end = clock::now().plus_millis(provider.lifetime);
    let tolerance = EXPIRY_TOLERANCE.min(Duration::from_millis(provider.lifetime / 10));
    let known_end = known.and_then(|(_, account)| account.expires);
    let account = Account {
        id: id.clone(),
        kind: AccountKind::Login,
        grants: applicant.grants.clone(),
        groups: applicant.groups.clone(),
        expires: known_end.filter(|known| *known <= end && end <= known.plus(tolerance)).or(Some(end)),
        secret: Some(AccountSecret {
            hash: applicant.subject.clone(),
            expires: None,
            issued: (!provider.is_for_jobs && state.level() >= Level::SIXTH).then_some(issued),
        }),
        provider: provider_name.to_owned(),
    };
    if known.is_some_and(|(_, known)| *known == account) {
        return Ok(id);
    }
    let expected_version = known.map_or(0, |(record, _)| record.version);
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
