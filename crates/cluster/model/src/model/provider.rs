//! Identity providers: issuers of OpenID Connect identity tokens, with which people and CI jobs log in. A
//! *login* is the account that such a token creates. "Job" means a job of a CI system here.

use super::{Account, Grant};
use crate::error::InvalidValue;
use crate::ids::Millis;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// Claims with the number of a job's repository or of its owner, at GitHub and at GitLab. Unlike a name, a
/// number never passes to somebody else.
pub const JOB_OWNER_CLAIMS: [&str; 4] =
    ["repository_id", "repository_owner_id", "project_id", "namespace_id"];
/// Issuer of the tokens of all jobs on github.com.
pub const GITHUB_ISSUER: &str = "https://token.actions.githubusercontent.com";
/// Shortest duration of a login. Certificates count whole seconds.
const MIN_LIFETIME: Millis = Millis::from_secs(2);

/// Issuer of identity tokens that the cluster trusts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Provider {
    /// URL in the claim `iss`.
    pub issuer: String,
    /// Value that the claim `aud` must contain. People log in with it as the client's id.
    pub client_id: String,
    /// OAuth client secret, which some providers require even of programs on users' machines. It is not
    /// confidential: everybody can read it.
    pub client_secret: String,
    /// Scopes that clients request besides `openid`.
    pub scopes: Vec<String>,
    /// Claim that names the account; empty for the usual ones.
    pub name_claim: String,
    /// Certificates of the authorities that the issuer's server may use, PEM; empty for the CAs of the
    /// machine.
    pub ca_pem: String,
    /// Duration of a login.
    pub lifetime: Millis,
    /// True if only jobs of a CI system log in, with the tokens that it gives them.
    pub is_for_jobs: bool,
    /// Roles by claims. A token that matches no rule is refused.
    pub rules: Vec<LoginRule>,
}

/// Roles of the tokens with certain claims.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoginRule {
    /// Values that all these claims must have, or contain if they are lists.
    pub claims: BTreeMap<String, String>,
    /// Roles of the account.
    pub grants: Vec<Grant>,
    /// Groups of the account.
    pub groups: BTreeSet<String>,
}

impl Provider {
    /// Checks that the settings are complete, and that no rule lets in everybody by mistake.
    ///
    /// # Errors
    /// When they are not, with the reason.
    pub fn check(&self) -> Result<(), InvalidValue> {
        if !is_safe_issuer(&self.issuer) {
            return Err(InvalidValue("the issuer must be a URL with https and without a query; only loopback addresses may use http".to_owned()));
        }
        if self.issuer.starts_with(GITHUB_ISSUER) && !self.is_for_jobs {
            return Err(InvalidValue("this issuer has only tokens of jobs: add --jobs".to_owned()));
        }
        if self.client_id.is_empty() {
            return Err(InvalidValue("the client id must not be empty".to_owned()));
        }
        if self.lifetime < MIN_LIFETIME {
            return Err(InvalidValue(format!(
                "a login must last at least {} seconds",
                MIN_LIFETIME.to_duration().as_secs()
            )));
        }
        self.rules.iter().try_for_each(|rule| rule.check(self.is_for_jobs))
    }

    /// Returns whether changing this provider to `next` ends an existing login. It does in two cases:
    ///
    /// * The provider now trusts other tokens.
    /// * A rule that may have matched the login is gone or changed. The claims of a login are not stored, so
    ///   each rule that gives one of its roles or groups may have matched.
    #[must_use]
    pub fn ends_login(&self, next: &Provider, login: &Account) -> bool {
        let trusts_the_same = (&self.issuer, &self.client_id, &self.ca_pem, self.is_for_jobs)
            == (&next.issuer, &next.client_id, &next.ca_pem, next.is_for_jobs);
        let may_have_matched = |rule: &&LoginRule| {
            rule.grants.iter().any(|grant| login.grants.contains(grant))
                || !rule.groups.is_disjoint(&login.groups)
        };
        !trusts_the_same || self.rules.iter().filter(may_have_matched).any(|rule| !next.rules.contains(rule))
    }
}

impl LoginRule {
    fn check(&self, is_for_jobs: bool) -> Result<(), InvalidValue> {
        if self.grants.is_empty() && self.groups.is_empty() {
            return Err(InvalidValue("a rule needs a role or a group".to_owned()));
        }
        if self.claims.is_empty()
            || self.claims.iter().any(|(name, value)| name.is_empty() || value.is_empty())
        {
            return Err(InvalidValue("a rule needs claims with values, such as groups=developers: without one, it lets in everybody whom the provider knows".to_owned()));
        }
        let is_number = |claim: &&str| {
            self.claims.get(*claim).is_some_and(|value| value.bytes().all(|byte| byte.is_ascii_digit()))
        };
        if is_for_jobs && !JOB_OWNER_CLAIMS.iter().any(is_number) {
            return Err(InvalidValue(format!(
                "a rule for jobs needs the number in one of the claims {}: all users of a CI service get their tokens from the same \
                 issuer, and a name can pass to somebody else, so this rule would let in strangers",
                JOB_OWNER_CLAIMS.join(", ")
            )));
        }
        Ok(())
    }
}

/// Returns whether nobody on the network can replace the keys of this issuer: its URL uses HTTPS, or HTTP to
/// a loopback address.
fn is_safe_issuer(url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once("://") else { return false };
    let authority = rest.split('/').next().unwrap_or_default();
    let host = authority
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(authority, |(host, _)| host);
    let is_loopback =
        host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    // These characters could make a URL parser see another host than the code above.
    let is_plain = url.chars().all(|c| c.is_ascii_graphic() && !matches!(c, '?' | '#' | '@' | '\\'));
    is_plain && !host.is_empty() && (scheme == "https" || (scheme == "http" && is_loopback))
}
