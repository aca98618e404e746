//! Changes the container spec of a service's tasks as clients of Docker's API request it. Settings that a
//! client did not change stay as they are, including the settings that the API cannot express.

use std::{collections::BTreeMap, path::Path};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use wharf_model::{APPARMOR_UNCONFINED, ENVIRONMENT_TARGET};
use wharf_proto::v1;

use super::{Context, STOP_TIMEOUT, mounts, to_millis};
use crate::{
    containers::{Healthcheck, convert_health_check, convert_ulimits, non_empty, parse_environment},
    error::ApiError,
    swarm::{
        describe::SECRETS_DIRECTORY,
        references::References,
        schema::{ContainerSpec, FileReference, Privileges},
    },
};

/// Permission bits of a file's mode. Clients may add Go's bits for its type.
const PERMISSIONS: u32 = 0o777;

/// Applies the changes of a client to a container: `before` is the spec that the API showed, and `after` the
/// one that the client has sent.
pub(super) fn apply_changes(
    container: &mut v1::ContainerSpec,
    before: &ContainerSpec,
    after: &ContainerSpec,
    context: &Context<'_>,
) -> Result<(), ApiError> {
    if !matches!(after.isolation.as_str(), "" | "default") {
        return Err(ApiError::invalid(format!(
            "ContainerSpec.Isolation: {:?} is not supported by Wharf",
            after.isolation
        )));
    }
    /// `set!(FIELD, TARGET, VALUE)` assigns `VALUE` to `TARGET` if the client has changed `FIELD`. Otherwise
    /// `VALUE` is not evaluated.
    macro_rules! set {
        ($field:ident, $target:expr, $value:expr) => {
            if before.$field != after.$field {
                $target = $value;
            }
        };
    }
    set!(tty, container.terminal.get_or_insert_default().tty, after.tty);
    set!(open_stdin, container.terminal.get_or_insert_default().stdin_open, after.open_stdin);
    // The caller has resolved a changed image to the name under which nodes pull it. `after.image` is not
    // used.
    if !context.image.is_empty() {
        container.image.clone_from(&context.image);
    }
    set!(labels, container.labels, after.labels.clone());
    set!(hostname, container.hostname, non_empty(&after.hostname));
    set!(env, container.environment, parse_environment(&after.env));
    set!(dir, container.working_dir, non_empty(&after.dir));
    set!(user, container.user, non_empty(&after.user));
    set!(groups, container.group_add, after.groups.clone());
    set!(init, container.init, after.init.unwrap_or(false));
    set!(stop_signal, container.stop_signal, non_empty(&after.stop_signal));
    set!(read_only, container.read_only, after.read_only);
    set!(mounts, container.mounts, mounts::convert(&after.mounts, &container.mounts, context.socket)?);
    remove_unused_initial_files(container);
    set!(stop_grace_period, container.stop_grace_period, convert_stop_timeout(after.stop_grace_period)?);
    set!(healthcheck, container.healthcheck, convert_health(after.healthcheck.as_ref())?);
    set!(hosts, container.extra_hosts, parse_hosts(&after.hosts)?);
    set!(sysctls, container.sysctls, after.sysctls.clone());
    set!(capability_add, container.cap_add, after.capability_add.clone());
    set!(capability_drop, container.cap_drop, after.capability_drop.clone());
    set!(ulimits, container.ulimits, convert_ulimits(&after.ulimits));
    set!(dns_config, container.dns, convert_dns(after));
    if before.command != after.command || before.args != after.args {
        set_command(container, after);
    }
    if before.oom_score_adj != after.oom_score_adj {
        let adjustment = i32::try_from(after.oom_score_adj);
        container.kernel_settings.get_or_insert_default().oom_score_adj = adjustment
            .map_err(|_| ApiError::invalid("ContainerSpec.OomScoreAdj must lie between -1000 and 1000"))?;
    }
    if before.privileges != after.privileges {
        let privileges = after.privileges.clone().unwrap_or_default();
        set_privileges(container.isolation.get_or_insert_default(), &privileges)?;
    }
    let has_new_secrets = before.secrets != after.secrets;
    let has_new_configs = before.configs != after.configs;
    if has_new_secrets {
        replace_files(container, "secret", &after.secrets, context.references)?;
    }
    if has_new_configs {
        replace_files(container, "config", &after.configs, context.references)?;
    }
    // The check runs only after a change, so that a service that already has conflicting targets can still be
    // scaled and updated.
    if has_new_secrets || has_new_configs {
        check_targets(&container.files)?;
    }
    Ok(())
}

/// Removes the entries of `initial_files` whose bind mount no longer exists. Each entry belongs to the target
/// of a bind mount, and names the files with which a node fills the mount's source if that is missing.
fn remove_unused_initial_files(container: &mut v1::ContainerSpec) {
    let mounts = &container.mounts;
    let is_bind = |mount: &v1::Mount| matches!(mount.kind, Some(v1::mount::Kind::Bind(_)));
    container
        .initial_files
        .retain(|target, _| mounts.iter().any(|mount| is_bind(mount) && mount.target == *target));
}

/// Replaces all secrets or all configs of a container. `kind` is `secret` or `config`.
fn replace_files(
    container: &mut v1::ContainerSpec,
    kind: &str,
    wanted: &[FileReference],
    references: &References,
) -> Result<(), ApiError> {
    // The secret with `ENVIRONMENT_TARGET` holds the encrypted values of environment variables. Clients do
    // not see it and cannot send it back, so it stays.
    container.files.retain(|file| file.kind != kind || file.target == ENVIRONMENT_TARGET);
    for reference in wanted {
        container.files.push(convert_file(kind, reference, references)?);
    }
    Ok(())
}

/// Rejects secrets and configs with the same path, of which the container would see only one.
fn check_targets(files: &[v1::FileUse]) -> Result<(), ApiError> {
    let mut sources = BTreeMap::new();
    for file in files {
        // Paths are equal if their components are, so that `//` and `/./` do not matter.
        if let Some(other) = sources.insert(Path::new(&file.target), &file.source) {
            return Err(ApiError::invalid(format!(
                "{} references '{other}' and '{}' have a conflicting target: '{}'",
                file.kind, file.source, file.target
            )));
        }
    }
    Ok(())
}

/// Sets the entrypoint and the command, which Docker's specs of services call `Command` and `Args`. In
/// Wharf's spec, `None` selects the image's value.
fn set_command(container: &mut v1::ContainerSpec, wanted: &ContainerSpec) {
    let list = |words: &Option<Vec<String>>| {
        let items = words.clone().filter(|words| !words.is_empty());
        items.map(|items| v1::StringList { items })
    };
    container.entrypoint = list(&wanted.command);
    container.command = list(&wanted.args);
    // Another entrypoint must not get the image's command, so a missing command becomes an empty list.
    if container.entrypoint.is_some() && container.command.is_none() {
        container.command = Some(v1::StringList::default());
    }
}

fn convert_stop_timeout(nanos: Option<i64>) -> Result<u64, ApiError> {
    nanos.map_or(Ok(STOP_TIMEOUT.0), |nanos| to_millis("ContainerSpec.StopGracePeriod", nanos))
}

/// Converts a health check. A check without a command only overrides the times and retries of the image's
/// check. Its zeros therefore stay, and are not replaced by Docker's defaults.
fn convert_health(check: Option<&Healthcheck>) -> Result<Option<v1::HealthCheck>, ApiError> {
    let Some(check) = check else { return Ok(None) };
    if check.test.as_ref().is_some_and(|test| !test.is_empty()) {
        return convert_health_check(check).map(Some);
    }
    Ok(Some(v1::HealthCheck {
        test: Vec::new(),
        interval: to_millis("Healthcheck.Interval", check.interval)?,
        timeout: to_millis("Healthcheck.Timeout", check.timeout)?,
        retries: u32::try_from(check.retries).unwrap_or(0),
        start_period: to_millis("Healthcheck.StartPeriod", check.start_period)?,
        start_interval: to_millis("Healthcheck.StartInterval", check.start_interval)?,
    }))
}

/// Converts lines of the file `/etc/hosts`: an address and one or more names.
fn parse_hosts(lines: &[String]) -> Result<Vec<v1::HostEntry>, ApiError> {
    let mut entries = Vec::new();
    for line in lines {
        let mut words = line.split_whitespace();
        let address = words.next().unwrap_or_default();
        let count_before = entries.len();
        entries
            .extend(words.map(|name| v1::HostEntry { name: name.to_owned(), address: address.to_owned() }));
        let has_name = entries.len() > count_before;
        if !has_name {
            return Err(ApiError::invalid(format!(
                "ContainerSpec.Hosts: {line:?} is not an address with a name"
            )));
        }
    }
    Ok(entries)
}

fn convert_dns(container: &ContainerSpec) -> Option<v1::Dns> {
    container.dns_config.clone().map(|dns| v1::Dns {
        servers: dns.nameservers,
        search: dns.search,
        options: dns.options,
    })
}

fn set_privileges(isolation: &mut v1::Isolation, privileges: &Privileges) -> Result<(), ApiError> {
    if privileges.credential_spec.is_some() {
        return Err(ApiError::invalid("Privileges.CredentialSpec is only supported for Windows"));
    }
    match privileges.app_armor.as_ref().map_or("", |app_armor| app_armor.mode.as_str()) {
        // Docker's API shows no mode for a named profile, which can come from a Compose file. So without a
        // mode, such a profile stays, and only `unconfined` is reset.
        "" if isolation.apparmor != APPARMOR_UNCONFINED => {}
        "" | "default" => isolation.apparmor.clear(),
        "disabled" => APPARMOR_UNCONFINED.clone_into(&mut isolation.apparmor),
        mode => return Err(ApiError::invalid(format!("Privileges.AppArmor: invalid mode {mode:?}"))),
    }
    let seccomp = privileges.seccomp.clone().unwrap_or_default();
    isolation.seccomp = match seccomp.mode.as_str() {
        "" | "default" => None,
        "unconfined" => Some(v1::Seccomp { profile: None }),
        "custom" => {
            let profile =
                BASE64_STANDARD.decode(&seccomp.profile).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            let profile = profile
                .ok_or_else(|| ApiError::invalid("Privileges.Seccomp.Profile is not a profile in base64"))?;
            Some(v1::Seccomp { profile: Some(profile) })
        }
        mode => return Err(ApiError::invalid(format!("Privileges.Seccomp: invalid mode {mode:?}"))),
    };
    isolation.no_new_privileges = Some(privileges.no_new_privileges);
    Ok(())
}

/// Converts a client's reference to a secret or config. `kind` is `secret` or `config`.
fn convert_file(
    kind: &str,
    reference: &FileReference,
    references: &References,
) -> Result<v1::FileUse, ApiError> {
    let (id, name) = match kind {
        "secret" => (&reference.secret_id, &reference.secret_name),
        _ => (&reference.config_id, &reference.config_name),
    };
    let file = reference.file.as_ref().ok_or_else(|| {
        ApiError::invalid(format!("{kind} {name}: only files are supported by Wharf, not Runtime"))
    })?;
    // The file is found by its name. An id is optional, but must belong to that file.
    let is_known = references.files.iter().any(|file| file.kind == kind && file.name == *name);
    if !is_known || (!id.is_empty() && references.file_id(kind, name) != *id) {
        return Err(ApiError::not_found(format!("{kind} not found: {name}")));
    }
    // `file.name` is the path in the container, and defaults to the name of the secret or config. A relative
    // path is below `/run/secrets/` for a secret, and below `/` for a config.
    let target = match (file.name.as_str(), kind) {
        ("", "secret") => format!("{SECRETS_DIRECTORY}{name}"),
        ("", _) => format!("/{name}"),
        (path, _) if path.starts_with('/') => path.to_owned(),
        (path, "secret") => format!("{SECRETS_DIRECTORY}{path}"),
        (path, _) => format!("/{path}"),
    };
    let owner = |field: &str, text: &str| match text {
        "" => Ok(0),
        text => text
            .parse()
            .map_err(|_| ApiError::invalid(format!("{kind} {name}: {field} {text:?} is not a number"))),
    };
    Ok(v1::FileUse {
        kind: kind.to_owned(),
        source: name.clone(),
        // The controller fills in the version.
        version: String::new(),
        target,
        uid: owner("UID", &file.uid)?,
        gid: owner("GID", &file.gid)?,
        mode: file.mode & PERMISSIONS,
    })
}
