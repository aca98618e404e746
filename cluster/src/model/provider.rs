//! Providers of logins: issuers of OpenID Connect's identity tokens. (Since feature level 5.)

use super::Grant;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Issuer of identity tokens that the cluster trusts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Provider {
    /// URL in the claim `iss`.
    pub issuer: String,
    /// Value that the claim `aud` must contain. People log in with it as the client's id.
    pub client_id: String,
    /// Text that some providers require of programs on users' machines. Everybody can read it.
    pub client_secret: String,
    /// Scopes that clients request besides `openid`.
    pub scopes: Vec<String>,
    /// Claim that names the account.
    pub name_claim: String,
    /// Certificates of the authorities that the issuer's server may use, PEM; empty for those of the machine.
    pub ca_pem: String,
    /// Duration of a login in milliseconds.
    pub lifetime: u64,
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
