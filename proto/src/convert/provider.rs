//! Converts the settings of OpenID Connect identity providers. A provider's *rules* give roles and groups to
//! a login, depending on the claims in its identity token.

use super::{
    Invalid,
    access::{format_all, parse_grants, parse_groups},
    check_labels,
};
use crate::{limits, v1};
use wharf_model::{LoginRule, Provider};

impl TryFrom<&v1::Provider> for Provider {
    type Error = Invalid;

    fn try_from(message: &v1::Provider) -> Result<Self, Invalid> {
        let v1::Provider {
            issuer,
            client_id,
            client_secret,
            scopes,
            name_claim,
            ca_pem,
            lifetime,
            for_jobs,
            rules,
        } = message.clone();
        limits::check_texts(
            "provider",
            [&issuer, &client_id, &client_secret, &name_claim, &ca_pem].into_iter(),
        )?;
        limits::check_texts("scopes", scopes.iter())?;
        limits::check_count("rules", rules.len())?;
        let convert_rule = |rule: v1::LoginRule| {
            check_labels(&rule.claims)?;
            Ok(LoginRule {
                grants: parse_grants(&rule.roles)?,
                groups: parse_groups(&rule.groups)?,
                claims: rule.claims,
            })
        };
        let rules = rules
            .into_iter()
            .map(convert_rule)
            .collect::<Result<_, Invalid>>()
            .map_err(|error| error.within("rules"))?;
        let lifetime = limits::check_duration("lifetime", lifetime)?;
        let provider = Provider {
            issuer,
            client_id,
            client_secret,
            scopes,
            name_claim,
            ca_pem,
            lifetime,
            is_for_jobs: for_jobs,
            rules,
        };
        provider.check().map_err(|reason| Invalid::new("provider", reason))?;
        Ok(provider)
    }
}

impl From<&Provider> for v1::Provider {
    fn from(provider: &Provider) -> Self {
        let Provider {
            issuer,
            client_id,
            client_secret,
            scopes,
            name_claim,
            ca_pem,
            lifetime,
            is_for_jobs,
            rules,
        } = provider.clone();
        let convert_rule = |rule: LoginRule| v1::LoginRule {
            claims: rule.claims,
            roles: format_all(rule.grants),
            groups: format_all(rule.groups),
        };
        let rules = rules.into_iter().map(convert_rule).collect();
        v1::Provider {
            issuer,
            client_id,
            client_secret,
            scopes,
            name_claim,
            ca_pem,
            lifetime: lifetime.0,
            for_jobs: is_for_jobs,
            rules,
        }
    }
}
