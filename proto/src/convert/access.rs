//! Converts access records between messages and the model. A record is one of:
//!
//! * an account: a user, a token, or a *login*, which an identity provider has authenticated
//! * a group, whose roles apply to its accounts
//! * a permit: exceptions that an admin has made for some stacks
//! * a quota: limits for the sum of some stacks
//! * an identity provider

use super::{Invalid, keywords::parse_keyword};
use crate::{
    limits,
    limits::reject_if,
    v1::{self, access_record::Value},
};
use std::collections::BTreeSet;
use wharf_model::{
    AccessKind, AccessRecord, AccessValue, Account, AccountKind, AccountSecret, Grant, Group, Permit, Quota,
    error::InvalidValue, ids::Timestamp,
};
use wharf_replicated::access::Privilege;

/// Largest number of roles, groups or patterns in a record. It is small, because each request is checked
/// against the lists of its account.
const MAX_LIST_LENGTH: usize = 256;
/// Longest name of an account in bytes. It is long, because the name of a login contains a claim of the
/// provider's identity token.
const MAX_ACCOUNT_NAME_LENGTH: usize = 320;

/// Parses `account`, `group`, `permit`, `quota` or `provider`.
///
/// # Errors
/// When the text is none of these.
pub fn parse_access_kind(text: &str) -> Result<AccessKind, Invalid> {
    parse_keyword("kind", text)
}

/// Parses roles such as `deploy:shop`.
///
/// # Errors
/// When one is invalid, or there are too many.
pub fn parse_grants(roles: &[String]) -> Result<Vec<Grant>, Invalid> {
    parse_list("roles", roles, str::parse)
}

pub(super) fn parse_groups(groups: &[String]) -> Result<BTreeSet<String>, Invalid> {
    groups.iter().try_for_each(|name| limits::check_name("groups", name))?;
    Ok(parse_list("groups", groups, |name| Ok(name.to_owned()))?.into_iter().collect())
}

fn parse_list<T>(
    field: &str,
    texts: &[String],
    parse: impl Fn(&str) -> Result<T, InvalidValue>,
) -> Result<Vec<T>, Invalid> {
    reject_if(texts.len() > MAX_LIST_LENGTH, field, format_args!("has more than {MAX_LIST_LENGTH} entries"))?;
    texts.iter().map(|text| parse(text).map_err(|reason| Invalid::new(field, reason))).collect()
}

pub(super) fn format_all<T: ToString>(items: impl IntoIterator<Item = T>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

/// Checks the name of a record, and returns its content. If the hash of an account's secret is empty, it
/// stays empty in the result, and tells the caller to keep the stored secret.
///
/// # Errors
/// When a field is invalid.
pub fn convert_access_record(record: &v1::AccessRecord) -> Result<AccessValue, Invalid> {
    let name = &record.name;
    let value = record
        .value
        .as_ref()
        .ok_or_else(|| Invalid::new("value", "is missing, or not supported by this controller"))?;
    // The names of accounts and permits have their own rules, which are checked below.
    if !matches!(value, Value::Account(_) | Value::Permit(_)) {
        limits::check_name("name", name)?;
    }
    Ok(match value {
        Value::Account(account) => AccessValue::Account(convert_account(name, account)?),
        Value::Group(group) => AccessValue::Group(Group { grants: parse_grants(&group.roles)? }),
        Value::Permit(permit) => {
            limits::check_texts("allowed", permit.allowed.iter())?;
            let allowed = parse_list("allowed", &permit.allowed, |entry| {
                Privilege::check_entry(entry).map(|()| entry.to_owned())
            })?;
            // The name of a permit is the pattern of the stacks to which it applies.
            let stacks = name.parse().map_err(|reason| Invalid::new("name", reason))?;
            AccessValue::Permit(Permit { stacks, allowed: allowed.into_iter().collect() })
        }
        // `usage` is only set in responses.
        Value::Quota(v1::Quota { stacks, nano_cpus, memory, tasks, ports, usage: _ }) => {
            reject_if(stacks.is_empty(), "stacks", "must not be empty")?;
            let stacks = parse_list("stacks", stacks, str::parse)?;
            AccessValue::Quota(Quota {
                stacks,
                nano_cpus: *nano_cpus,
                memory: *memory,
                tasks: *tasks,
                ports: *ports,
            })
        }
        Value::Provider(provider) => AccessValue::Provider(provider.try_into()?),
    })
}

fn convert_account(name: &str, account: &v1::Account) -> Result<Account, Invalid> {
    let is_hex = |text: &str, length: usize| {
        text.len() == length && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    reject_if(!is_hex(&account.id, 32), "id", "must be 32 hexadecimal digits")?;
    if account.secret.as_ref().is_some_and(|secret| !secret.hash.is_empty() && !is_hex(&secret.hash, 64)) {
        return Err(Invalid::new("secret.hash", "must be 64 hexadecimal digits"));
    }
    let kind = parse_keyword("kind", &account.kind)?;
    check_account_name(name, kind, &account.provider)?;
    let secret = account.secret.as_ref();
    Ok(Account {
        id: account.id.as_str().into(),
        kind,
        grants: parse_grants(&account.roles)?,
        groups: parse_groups(&account.groups)?,
        expires: account.expires.map(Timestamp),
        secret: secret.map(|secret| AccountSecret {
            hash: secret.hash.clone(),
            expires: secret.expires.map(Timestamp),
            // Only the leader sets this, at a login.
            issued: None,
        }),
        provider: account.provider.clone(),
        addresses: parse_list("addresses", &account.addresses, str::parse)?,
    })
}

/// Checks the name of an account, and that the account has a provider only if it is a login.
///
/// The name of a login is `PROVIDER:NAME`. Other names cannot contain a colon, so a provider cannot create a
/// login with the name of a user or token.
fn check_account_name(name: &str, kind: AccountKind, provider: &str) -> Result<(), Invalid> {
    let has_right_provider = match kind {
        AccountKind::Login => name.split_once(':').is_some_and(|(prefix, _)| prefix == provider),
        AccountKind::User | AccountKind::Token => {
            // Unlike other names, these may contain `@` and `+`, so both are replaced for the check.
            limits::check_name("name", &name.replace(['@', '+'], "-")).map_err(|_| {
                Invalid::new("name", format!("{name:.80?} must have 1 to 63 letters, digits or the signs - _ . @ +, and start with a letter or digit"))
            })?;
            provider.is_empty()
        }
    };
    if !has_right_provider || name.len() > MAX_ACCOUNT_NAME_LENGTH || name.contains(char::is_control) {
        return Err(Invalid::new("name", "only logins have a provider, and their names are PROVIDER:NAME"));
    }
    Ok(())
}

/// Converts a record without the hash of its secret. The fields `locked_out` and `usage` are not part of the
/// record; the controller fills them in from its state.
impl From<&AccessRecord> for v1::AccessRecord {
    fn from(record: &AccessRecord) -> Self {
        let value = match &record.value {
            AccessValue::Account(account) => Value::Account(v1::Account {
                id: account.id.to_string(),
                kind: account.kind.to_string(),
                roles: format_all(&account.grants),
                groups: format_all(&account.groups),
                expires: account.expires.map(|time| time.0),
                secret: account.secret.as_ref().map(|secret| v1::AccountSecret {
                    hash: String::new(),
                    expires: secret.expires.map(|time| time.0),
                }),
                provider: account.provider.clone(),
                locked_out: false,
                addresses: format_all(&account.addresses),
            }),
            AccessValue::Group(group) => Value::Group(v1::Group { roles: format_all(&group.grants) }),
            AccessValue::Permit(permit) => Value::Permit(v1::Permit { allowed: format_all(&permit.allowed) }),
            AccessValue::Quota(Quota { stacks, nano_cpus, memory, tasks, ports }) => {
                Value::Quota(v1::Quota {
                    stacks: format_all(stacks),
                    nano_cpus: *nano_cpus,
                    memory: *memory,
                    tasks: *tasks,
                    ports: *ports,
                    usage: Vec::new(),
                })
            }
            AccessValue::Provider(provider) => Value::Provider(provider.into()),
        };
        let created = record.created.0;
        let updated = record.updated.0;
        v1::AccessRecord {
            name: record.name.to_string(),
            version: record.version,
            created,
            updated,
            value: Some(value),
        }
    }
}
