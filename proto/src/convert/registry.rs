//! Checks the addresses and credentials of image registries, and converts the messages about their replicas.
//!
//! A replicated registry has one *primary*, which serves clients, and *standbys*, which copy it.
//! `RegistryRoles` records which replica has which role, and each replica reports its state to the leader.

use std::collections::BTreeSet;

use super::Invalid;
use crate::{
    limits::{self, reject_if},
    v1,
};
use wharf_model::{RegistryReplica, RegistryRoles, ReplicaReport};

/// Longest `HOST:PORT` in bytes: 255 for the host, two brackets around an IPv6 address, and six for the port
/// with its colon.
const MAX_HOST_LENGTH: usize = 263;
/// Largest number of replicas in a list.
const MAX_REPLICAS: usize = 64;
/// Longest password in bytes. Access tokens can be long.
const MAX_PASSWORD_LENGTH: usize = 16 << 10;

/// Checks the characters and length of a registry's `HOST` or `HOST:PORT`. Clients and HTTP connections check
/// the exact syntax.
///
/// # Errors
/// When the text cannot be a `HOST` or `HOST:PORT`.
pub fn check_registry_host(field: &str, host: &str) -> Result<(), Invalid> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte);
    if host.is_empty() || host.len() > MAX_HOST_LENGTH || !host.bytes().all(is_valid) {
        return Err(Invalid::new(field, format!("{host:.80?} is not a registry's HOST or HOST:PORT")));
    }
    Ok(())
}

/// Checks the credentials for a registry.
///
/// # Errors
/// When a part is invalid.
pub fn check_login(login: &v1::RegistryLogin) -> Result<(), Invalid> {
    check_registry_host("registry", &login.registry)?;
    limits::check_text("user", &login.user)?;
    // HTTP basic authentication separates user and password by a colon.
    if login.user.is_empty() || login.user.contains(':') || login.user.contains(char::is_control) {
        return Err(Invalid::new("user", "must not be empty or contain a colon or control characters"));
    }
    if login.password.is_empty() || login.password.len() > MAX_PASSWORD_LENGTH {
        return Err(Invalid::new("password", format!("must have 1 to {MAX_PASSWORD_LENGTH} bytes")));
    }
    reject_if(std::str::from_utf8(&login.password).is_err(), "password", "is not valid UTF-8")?;
    Ok(())
}

/// Converts a replica, which is identified by its address and by the random id of its data (`store`).
fn parse_replica(field: &str, replica: v1::RegistryReplica) -> Result<RegistryReplica, Invalid> {
    check_registry_host(field, &replica.address)?;
    limits::check_text(field, &replica.store)?;
    Ok(RegistryReplica { address: replica.address, store: replica.store })
}

fn parse_replicas(
    field: &str,
    replicas: Vec<v1::RegistryReplica>,
) -> Result<BTreeSet<RegistryReplica>, Invalid> {
    reject_if(replicas.len() > MAX_REPLICAS, field, "has too many replicas")?;
    replicas.into_iter().map(|replica| parse_replica(field, replica)).collect()
}

impl From<RegistryReplica> for v1::RegistryReplica {
    fn from(RegistryReplica { address, store }: RegistryReplica) -> Self {
        v1::RegistryReplica { address, store }
    }
}

impl From<RegistryRoles> for v1::RegistryRoles {
    fn from(roles: RegistryRoles) -> Self {
        v1::RegistryRoles {
            lineage: roles.lineage,
            epoch: roles.epoch,
            version: roles.version,
            is_replicated: roles.is_replicated,
            primary: Some(roles.primary.into()),
            standbys: roles.standbys.into_iter().map(Into::into).collect(),
            in_sync: roles.in_sync.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::RegistryRoles> for RegistryRoles {
    type Error = Invalid;

    fn try_from(roles: v1::RegistryRoles) -> Result<Self, Invalid> {
        limits::check_text("lineage", &roles.lineage)?;
        Ok(RegistryRoles {
            lineage: roles.lineage,
            epoch: roles.epoch,
            version: roles.version,
            is_replicated: roles.is_replicated,
            primary: parse_replica("primary", roles.primary.unwrap_or_default())?,
            standbys: parse_replicas("standbys", roles.standbys)?,
            in_sync: parse_replicas("in_sync", roles.in_sync)?,
            guards: Box::default(),
        })
    }
}

impl TryFrom<v1::ReportReplicaRequest> for ReplicaReport {
    type Error = Invalid;

    fn try_from(request: v1::ReportReplicaRequest) -> Result<Self, Invalid> {
        Ok(ReplicaReport {
            replica: parse_replica("replica", request.replica.unwrap_or_default())?,
            // The receiver takes this from the certificate.
            identity: String::new(),
            roles: request.roles.map(TryInto::try_into).transpose()?,
            writes: request.writes,
            is_empty: request.is_empty,
            is_starting: request.is_starting,
            is_idle: request.is_idle,
            in_sync: parse_replicas("in_sync", request.in_sync)?,
        })
    }
}
