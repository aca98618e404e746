//! Maps the claims of a verified OpenID Connect identity token to an account and its roles.
//!
//! Each rule of the provider that matches the claims, such as `groups=dev`, adds its roles and groups. The
//! account is named `PROVIDER:NAME`, but identified by its *subject*, a hash of the claims that never change.
//! A provider is either for people or for *jobs* of a CI system, such as GitHub Actions.

use std::collections::BTreeSet;
use wharf_units::text::escape_value;

use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use wharf_identity::oidc::Claims;
use wharf_model::{
    AccessKind, AccessRecord, AccessValue, Account, Grant, JOB_OWNER_CLAIMS, LoginRule, Provider,
};
use wharf_replicated::state::State;

/// Claims that name a person if the provider's settings name none, in the order of preference.
const NAME_CLAIMS: [&str; 2] = ["preferred_username", "email"];
/// Claims that only the tokens of jobs have, at GitHub and at GitLab.
const JOB_CLAIMS: [&str; 2] = ["run_id", "pipeline_id"];
/// Claims that describe the token and not its holder.
const PROTOCOL_CLAIMS: [&str; 12] =
    ["iss", "aud", "azp", "exp", "iat", "nbf", "auth_time", "nonce", "at_hash", "c_hash", "jti", "sid"];
/// Longest description of one claim. Descriptions are limited, because they are sent in a gRPC header.
const MAX_CLAIM_LENGTH: usize = 600;
/// Longest description of all claims.
const MAX_DESCRIPTION_LENGTH: usize = 1800;
/// Longest part of an account's name that comes from a claim, in characters.
const MAX_NAME_LENGTH: usize = 200;
/// Number of digits of the subject's hash that tell accounts of the same name apart.
const SUFFIX_LENGTH: usize = 12;

/// Holder of an identity token.
#[derive(Debug)]
pub(super) struct Applicant {
    /// `PROVIDER:NAME`. Another holder may have the same one.
    name: String,
    is_job: bool,
    /// True if the provider's settings name a claim for the name, and it is missing.
    pub(super) lacks_name: bool,
    /// Hash that stays the same in all logins of this holder.
    pub(super) subject: String,
    pub(super) grants: Vec<Grant>,
    pub(super) groups: BTreeSet<String>,
}

impl Applicant {
    /// Applies the rules of the provider with this name.
    pub(super) fn from_claims(
        provider_name: &str,
        provider: &Provider,
        mut claims: Claims,
    ) -> anyhow::Result<Self> {
        // gitlab.com issues tokens both for people and for CI jobs, and anybody's job can choose the audience
        // of its token. So the audience does not keep foreign jobs out of a provider for people.
        if !provider.is_for_jobs && JOB_CLAIMS.iter().any(|claim| claims.contains_key(*claim)) {
            anyhow::bail!("this is the token of a job, and provider {provider_name} is for people");
        }
        if has_unverified_email(&claims) {
            claims.remove("email");
        }
        let rules: Vec<&LoginRule> =
            provider.rules.iter().filter(|rule| matches_rule(rule, &claims)).collect();
        let mut subject = json!([provider.issuer, claims.get("sub")]);
        if provider.is_for_jobs {
            // The claim `sub` does not identify a CI job well enough, so two things are added:
            // * the owner's claims, because another repository can take over the name, and with it the `sub`
            // * the matching rules, because jobs with the same `sub` can have different roles
            subject = json!([
                subject,
                JOB_OWNER_CLAIMS.map(|claim| claims.get(claim)),
                BTreeSet::from_iter(rules.iter().map(|rule| json!(rule).to_string()))
            ]);
        }
        let grants: BTreeSet<&Grant> = rules.iter().flat_map(|rule| &rule.grants).collect();
        Ok(Applicant {
            name: format!("{provider_name}:{}", choose_name(provider, &claims)),
            is_job: provider.is_for_jobs,
            lacks_name: !provider.name_claim.is_empty()
                && !find_claim(&claims, &provider.name_claim).is_some_and(Value::is_string),
            subject: hex::encode(digest(&SHA256, subject.to_string().as_bytes())),
            grants: grants.into_iter().cloned().collect(),
            groups: rules.iter().flat_map(|rule| rule.groups.iter().cloned()).collect(),
        })
    }

    /// Returns whether a rule has matched.
    pub(super) fn is_admitted(&self) -> bool {
        !self.grants.is_empty() || !self.groups.is_empty()
    }

    /// Returns the name of this holder's account, and the account if it exists.
    ///
    /// A person who has an account keeps it, even after a change of name at the provider. A new account is
    /// named `PROVIDER:NAME`, or `PROVIDER:NAME#SUFFIX` if it is for a CI job or if the plain name is taken.
    /// So nobody can take over or end an account by choosing its name at the provider.
    pub(super) fn find_account<'a>(
        &self,
        state: &'a State,
    ) -> (String, Option<(&'a AccessRecord, &'a Account)>) {
        let name = self.choose_account_name(state);
        if let Some(existing) = self.find_own_account(state, &name) {
            return (name, Some(existing));
        }
        if !self.is_job {
            // The person may have had another name. Search all accounts whose names begin with this
            // `PROVIDER:`.
            let provider = self.name.split(':').next();
            let mut provider_records = state
                .access_records(AccessKind::Account)
                .filter(|record| record.name.split(':').next() == provider);
            if let Some((record, account)) =
                provider_records.find_map(|record| self.find_own_account(state, &record.name))
            {
                return (record.name.to_string(), Some((record, account)));
            }
        }
        (name, None)
    }

    /// Returns the account name that follows from the holder's present name, with a suffix if one is needed.
    fn choose_account_name(&self, state: &State) -> String {
        let with_suffix = format!("{}#{}", self.name, &self.subject[..SUFFIX_LENGTH]);
        let is_taken_by_other = state.access_record(AccessKind::Account, &self.name).is_some()
            && self.find_own_account(state, &self.name).is_none();
        // An account keeps its suffix, even if the plain name has become free.
        if self.is_job || is_taken_by_other || self.find_own_account(state, &with_suffix).is_some() {
            with_suffix
        } else {
            self.name.clone()
        }
    }

    /// Returns the account with this name, if it belongs to this holder. The account of a login stores its
    /// holder's subject in place of the hash of a secret.
    fn find_own_account<'a>(&self, state: &'a State, name: &str) -> Option<(&'a AccessRecord, &'a Account)> {
        let record = state.access_record(AccessKind::Account, name)?;
        let AccessValue::Account(account) = &record.value else { return None };
        let is_own = account.secret.as_ref().is_some_and(|secret| secret.hash == self.subject);
        is_own.then_some((&**record, account))
    }
}

/// Returns whether the provider has not verified the claim `email`. At many providers, people can enter any
/// address.
fn has_unverified_email(claims: &Claims) -> bool {
    claims.contains_key("email")
        && !claims.get("email_verified").is_some_and(|verified| has_value(verified, "true"))
}

fn list_rule_claims(provider: &Provider) -> impl Iterator<Item = &str> {
    provider.rules.iter().flat_map(|rule| rule.claims.keys().map(String::as_str))
}

/// Returns whether a person's token lacks a claim that a rule or the account's name could use. An `email`
/// without `email_verified` is regarded as missing, because it would be ignored.
pub(super) fn lacks_claims(provider: &Provider, claims: &Claims) -> bool {
    let is_missing = |name: &str| {
        find_claim(claims, name).is_none() || (name == "email" && !claims.contains_key("email_verified"))
    };
    let lacks_name = match provider.name_claim.as_str() {
        "" => NAME_CLAIMS.into_iter().all(is_missing),
        claim => is_missing(claim),
    };
    !provider.is_for_jobs && (lacks_name || list_rule_claims(provider).any(is_missing))
}

/// Describes the claims about a holder for a message. Claims that rules use come first, because the end may
/// be cut off.
pub(super) fn describe_claims(provider: &Provider, claims: &Claims) -> String {
    let mut shown: Vec<_> =
        claims.iter().filter(|(name, _)| !PROTOCOL_CLAIMS.contains(&name.as_str())).collect();
    // `false` sorts first. A rule for the path `realm_access.roles` uses the claim `realm_access`.
    shown.sort_by_key(|(name, _)| {
        !list_rule_claims(provider).any(|used| used == *name || used.split('.').next() == Some(name))
    });
    let shown: Vec<String> =
        shown.iter().map(|(name, value)| shorten(&format!("{name}={value}"), MAX_CLAIM_LENGTH)).collect();
    let note =
        if has_unverified_email(claims) { " (email counts only with email_verified=true)" } else { "" };
    format!("these claims have arrived: {}{note}", shorten(&shown.join(" "), MAX_DESCRIPTION_LENGTH))
}

/// Returns the start of a text, with invisible characters escaped. `limit` applies to the percent-encoded
/// length in a gRPC header, where each byte of a non-ASCII character takes three.
fn shorten(text: &str, limit: usize) -> String {
    let mut length = 0;
    let fits = |c: &char| {
        length += if c.is_ascii() { 1 } else { 3 * c.len_utf8() };
        length <= limit
    };
    let start: String = escape_value(text).chars().take_while(fits).collect();
    if length > limit { format!("{start}...") } else { start }
}

fn matches_rule(rule: &LoginRule, claims: &Claims) -> bool {
    rule.claims.iter().all(|(name, wanted)| match find_claim(claims, name) {
        Some(Value::Array(values)) => values.iter().any(|value| has_value(value, wanted)),
        Some(value) => has_value(value, wanted),
        None => false,
    })
}

/// Returns the claim with this name, or the one at this path, such as `realm_access.roles`.
fn find_claim<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| {
        let mut path = name.split('.');
        let first = claims.get(path.next()?)?;
        path.try_fold(first, |value, key| value.get(key))
    })
}

/// Compares by text, because providers differ in whether they quote numbers and truth values.
fn has_value(value: &Value, wanted: &str) -> bool {
    match value {
        Value::String(text) => text == wanted,
        Value::Bool(truth) => truth.to_string() == wanted,
        Value::Number(number) => number.to_string() == wanted,
        Value::Null | Value::Array(_) | Value::Object(_) => false,
    }
}

/// Returns the holder's name from the first preferred claim that has one, or else from `sub`. Characters
/// other than visible ASCII become `_`, so that the name is safe in terminals and logs. So does `#`, so that
/// it cannot imitate a name with a suffix.
fn choose_name(provider: &Provider, claims: &Claims) -> String {
    let preferred = match provider.name_claim.as_str() {
        "" if provider.is_for_jobs => &[][..],
        "" => &NAME_CLAIMS,
        claim => &[claim],
    };
    let mut texts = preferred.iter().chain(&["sub"]).filter_map(|claim| find_claim(claims, claim)?.as_str());
    let name = texts.find(|text| !text.is_empty()).unwrap_or_default();
    name.chars()
        .take(MAX_NAME_LENGTH)
        .map(|c| if c.is_ascii_graphic() && c != '#' { c } else { '_' })
        .collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use wharf_model::{AccountKind, AccountSecret, ids::Timestamp};
    use wharf_replicated::command::{Command, Envelope};

    pub(in crate::features::login) fn store(state: &mut State, name: &str, value: AccessValue) {
        let expected_version = state.access_record(value.kind(), name).map_or(0, |record| record.version);
        let command =
            Command::StoreAccess { name: name.to_owned(), value: Box::new(value), expected_version };
        state.execute(&Envelope { at: Timestamp(1), request: None, command, audit: None }).0.unwrap();
    }

    /// Returns a provider whose rules have the form `CLAIM=VALUE ROLE`.
    pub(in crate::features::login) fn create_provider(is_for_jobs: bool, rules: &[&str]) -> Provider {
        let parse = |rule: &&str| {
            let ((claim, value), role) =
                rule.split_once(' ').map(|(claim, role)| (claim.split_once('=').unwrap(), role)).unwrap();
            LoginRule {
                claims: [(claim.to_owned(), value.to_owned())].into(),
                grants: vec![role.parse().unwrap()],
                groups: [].into(),
            }
        };
        Provider { is_for_jobs, rules: rules.iter().map(parse).collect(), ..Provider::default() }
    }

    fn apply_rules(provider: &Provider, claims: &Value) -> anyhow::Result<Applicant> {
        Applicant::from_claims("corp", provider, claims.as_object().unwrap().clone())
    }

    /// Stores the account of a login that ends at time 100, and returns its name.
    pub(in crate::features::login) fn log_in(
        state: &mut State,
        provider: &Provider,
        claims: &Value,
    ) -> String {
        let applicant = apply_rules(provider, claims).unwrap();
        let (name, _) = applicant.find_account(state);
        let account = Account {
            id: applicant.subject[..32].into(),
            kind: AccountKind::Login,
            grants: applicant.grants,
            groups: applicant.groups,
            expires: Some(Timestamp(100)),
            secret: Some(AccountSecret { hash: applicant.subject, expires: None, issued: None }),
            provider: "corp".to_owned(),
            addresses: Vec::new(),
        };
        store(state, &name, AccessValue::Account(account));
        name
    }

    pub(in crate::features::login) fn create_state(provider: &Provider) -> State {
        let mut state = State::default();
        store(&mut state, "corp", AccessValue::Provider(provider.clone()));
        state
    }

    #[test]
    fn rules_match_whole_values_and_only_verified_addresses() {
        let provider =
            create_provider(false, &["groups=dev view:a", "email=a@b view:b", "realm.roles=7 view:c"]);
        for (claims, expected) in [
            (json!({"groups": ["ops", "dev"], "realm": {"roles": [7]}}), "view:a view:c"),
            (json!({"groups": "dev"}), "view:a"),
            (json!({"groups": ["dev2", "Dev", ["dev"]]}), ""),
            (json!({"email": "a@b"}), ""),
            (json!({"email": "a@b", "email_verified": "false"}), ""),
            (json!({"email": "a@b", "email_verified": true}), "view:b"),
        ] {
            let applicant = apply_rules(&provider, &claims).unwrap();
            assert_eq!(
                applicant.grants.iter().map(Grant::to_string).collect::<Vec<_>>().join(" "),
                expected,
                "{claims}"
            );
            assert_eq!(applicant.is_admitted(), !expected.is_empty());
        }
        assert!(apply_rules(&provider, &json!({"groups": "dev", "pipeline_id": "1"})).is_err());
    }

    #[test]
    fn a_reused_name_is_another_account() {
        let provider = create_provider(false, &[]);
        let mut state = create_state(&provider);
        let mut log_in_as = |sub: &str, name: &str| {
            log_in(&mut state, &provider, &json!({"sub": sub, "preferred_username": name}))
        };
        assert_eq!(log_in_as("1", "alice"), "corp:alice");
        let second = log_in_as("2", "alice");
        assert!(second.starts_with("corp:alice#"), "{second}");
        assert_eq!((log_in_as("1", "alice").as_str(), log_in_as("2", "alice")), ("corp:alice", second));
        assert_eq!(log_in_as("3", "alice#1\n"), "corp:alice_1_");
        assert_eq!(log_in(&mut state, &provider, &json!({"sub": "4", "email": "boss@b"})), "corp:4");
    }

    #[test]
    fn jobs_share_an_account_only_with_the_same_rules_and_owner() {
        let provider = create_provider(true, &["namespace_id=1 view:a", "ref_protected=true deploy:a"]);
        let mut state = create_state(&provider);
        let mut run_job = |project: &str, is_protected: &str, pipeline: &str| {
            let claims = json!({"sub": "s", "namespace_id": "1", "project_id": project, "ref_protected": is_protected, "pipeline_id": pipeline});
            log_in(&mut state, &provider, &claims)
        };
        let first = run_job("1", "true", "1");
        assert_eq!(first, run_job("1", "true", "2"));
        assert_ne!(first, run_job("1", "false", "1"));
        assert_ne!(first, run_job("2", "true", "1"));
    }

    #[test]
    fn a_change_of_the_provider_ends_the_logins_that_it_concerns() {
        let provider = create_provider(false, &["sub=1 view:a", "sub=2 view:b"]);
        let list_after = |changed: Provider| {
            let mut state = create_state(&provider);
            for sub in ["1", "2"] {
                log_in(&mut state, &provider, &json!({"sub": sub}));
            }
            store(&mut state, "corp", AccessValue::Provider(changed));
            state
                .access_records(AccessKind::Account)
                .map(|record| record.name.to_string())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            list_after(create_provider(false, &["sub=3 admin", "sub=2 view:b", "sub=1 view:a"])),
            ["corp:1", "corp:2"]
        );
        assert_eq!(list_after(create_provider(false, &["sub=3 view:a", "sub=2 view:b"])), ["corp:2"]);
        assert!(
            list_after(Provider { issuer: "https://localhost".to_owned(), ..provider.clone() }).is_empty()
        );
    }
}
