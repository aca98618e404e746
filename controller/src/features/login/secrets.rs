//! Checks tokens and one-time codes. All refusals of one kind have the same message, so that a stranger
//! learns nothing about the accounts.

use std::sync::Arc;

use ring::hmac;
use tonic::Status;

use super::{Attempt, ProvenId, find_token_account, has_ended};
use crate::{
    base::clock,
    core::{Core, authority::load_authority, propose::WriteError},
};
use wharf_identity::{AccessToken, OneTimeCode};
use wharf_model::{
    AccessKind, AccessValue, Account, AccountKind,
    ids::{RequestId, Timestamp},
};
use wharf_replicated::{
    command::Command,
    state::{Rejection, State},
};

/// Dummy hash that is compared when there is no secret, so that the timing does not reveal which accounts
/// exist.
const NO_HASH: &str = "----------------------------------------------------------------";

/// Returns the account of a token or code with its name, if the secret is right, and the account has this
/// kind, has not expired and is not locked out.
pub(super) fn find_account<'a>(
    state: &'a State,
    token: &AccessToken,
    kind: AccountKind,
    now: Timestamp,
) -> Option<(&'a Arc<str>, &'a Account)> {
    let found = state
        .account(&token.account)
        .filter(|(_, account)| account.kind == kind && !has_ended(account.expires, now))
        .filter(|(_, account)| !state.is_account_locked_out(&account.id));
    let secret = found
        .and_then(|(_, account)| account.secret.as_ref())
        .filter(|secret| !has_ended(secret.expires, now));
    let is_right = token.matches(secret.map_or(NO_HASH, |secret| &secret.hash));
    if is_right { found } else { None }
}

pub(super) async fn check_token(core: &Core, text: &str, attempt: &mut Attempt) -> Result<ProvenId, Status> {
    "token".clone_into(&mut attempt.method);
    let state = core.read_latest().await?.state;
    let named = text.parse::<AccessToken>().ok().and_then(|token| state.account(&token.account));
    attempt.account = named.map(|(name, _)| name.to_string());
    let found = find_token_account(&state, text, clock::now());
    found.map(|(_, account)| account.id.clone()).ok_or_else(|| {
        Status::unauthenticated("the token is wrong, was removed or has expired; an admin creates a new one with: wharf auth token add")
    })
}

/// Checks a code and removes it from its account. `key_hash` identifies the key for which the certificate
/// will be issued.
pub(super) async fn redeem_code(
    core: &Core,
    text: &str,
    key_hash: &[u8],
    attempt: &mut Attempt,
) -> Result<ProvenId, Status> {
    "code".clone_into(&mut attempt.method);
    let refuse = || {
        Status::unauthenticated(
            "the code is wrong, was used or has expired; an admin creates a new one with: wharf user reset NAME",
        )
    };
    let OneTimeCode(code) = text.parse().map_err(|_| refuse())?;
    let state = core.read_latest().await?.state;
    attempt.account = state.account(&code.account).map(|(name, _)| name.to_string());
    let request = derive_request_id(&load_authority(&state)?.key_pem(), &code, key_hash);
    // If an earlier attempt has redeemed the code for the same key, its response was lost. The retry succeeds
    // too.
    if state.request_outcome(request).is_some_and(Result::is_ok) {
        return Ok(code.account.into());
    }
    let (name, account) = find_account(&state, &code, AccountKind::User, clock::now()).ok_or_else(refuse)?;
    // The write needs this version of the record, so of two simultaneous uses of the code only one succeeds.
    let expected_version = state.access_record(AccessKind::Account, name).ok_or_else(refuse)?.version;
    let value = Box::new(AccessValue::Account(Account { secret: None, ..account.clone() }));
    match core
        .proposer
        .propose(Some(request), Command::StoreAccess { name: name.to_string(), value, expected_version })
        .await
    {
        Ok(_) => Ok(account.id.clone()),
        Err(WriteError::Rejected(Rejection::Conflict(_) | Rejection::NotFound(_))) => {
            // The record was changed meanwhile. If it still has the code, the change was not another use of
            // that code.
            let is_unused =
                find_account(&core.published.state(), &code, AccountKind::User, clock::now()).is_some();
            Err(if is_unused {
                Status::aborted("an admin has just changed the account; use the code again")
            } else {
                refuse()
            })
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the request id that all attempts share which redeem a code for one key.
///
/// Users choose the ids of their own writes, and a successful write with this id would pass for a redeemed
/// code. So users must not be able to calculate it: it is an HMAC with a key that only the controllers have.
fn derive_request_id(controllers_key: &str, code: &AccessToken, key_hash: &[u8]) -> RequestId {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, controllers_key.as_bytes()));
    for part in [b"redeem", code.account.as_bytes(), code.hash_secret().as_bytes(), key_hash] {
        context.update(part);
    }
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&context.sign().as_ref()[..16]);
    RequestId(u128::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::{super::claims::tests::store, *};
    use wharf_identity::{CaHash, ClusterUrl, TokenSecret};
    use wharf_model::AccountSecret;

    #[test]
    fn a_secret_needs_the_right_kind_of_account_and_ends_with_it() {
        let cluster = ClusterUrl {
            addresses: vec!["127.0.0.1:1".to_owned()],
            ca_hash: CaHash([0; 32]),
            registry: None,
        };
        let token = AccessToken::generate(cluster).unwrap();
        let wrong = AccessToken { secret: TokenSecret::generate().unwrap(), ..token.clone() };
        let create_state = |kind, expires: Option<u64>, secret_expires: Option<u64>| {
            let secret = Some(AccountSecret {
                hash: token.hash_secret(),
                expires: secret_expires.map(Timestamp),
                issued: None,
            });
            let id = token.account.as_str().into();
            let expires = expires.map(Timestamp);
            let account = Account {
                id,
                kind,
                grants: Vec::new(),
                groups: [].into(),
                expires,
                secret,
                provider: String::new(),
                addresses: Vec::new(),
            };
            let mut state = State::default();
            store(&mut state, "ci", AccessValue::Account(account));
            state
        };
        let accepts = |state: &State, token: &AccessToken| {
            find_token_account(state, &token.to_string(), Timestamp(10)).is_some()
        };
        assert!(accepts(&create_state(AccountKind::Token, Some(11), Some(11)), &token));
        assert!(!accepts(&create_state(AccountKind::Token, None, None), &wrong));
        assert!(!accepts(&create_state(AccountKind::Token, Some(10), None), &token));
        assert!(!accepts(&create_state(AccountKind::Token, None, Some(10)), &token));
        // With the prefix of a token, a code could be used again and again.
        assert!(!accepts(&create_state(AccountKind::User, None, None), &token));
        assert!(!accepts(&State::default(), &token));
    }
}
