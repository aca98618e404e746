//! Checks the fields of a container spec before it is used.

use std::path::Path;

use nix::sys::resource::getrlimit;

use super::ContainerSpec;
use super::error::SpecError;
use super::resources::find_kernel_resource;
use crate::host::HostFacts;

/// Largest length of a container id in bytes.
const MAX_ID_LENGTH: usize = 64;

/// Returns `true` if an id is valid for a container. The id is used as a directory name, as a cgroup name and
/// as a command-line argument.
pub(crate) fn is_valid_id(id: &str) -> bool {
    let is_start_valid = id.bytes().next().is_some_and(|b| b.is_ascii_alphanumeric());
    is_start_valid
        && id.len() <= MAX_ID_LENGTH
        && id.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b))
}

/// Rejects invalid values that do not depend on the host.
pub(crate) fn check_fields(spec: &ContainerSpec) -> Result<(), SpecError> {
    if !is_valid_id(&spec.id) {
        let reason = format!("{:?} must be 1 to {MAX_ID_LENGTH} letters, digits, '_', '.' or '-'", spec.id);
        return Err(SpecError::field("id", reason));
    }
    if spec.args.first().is_none_or(String::is_empty) {
        return Err(SpecError::field("command", "the container has no command to run"));
    }
    for text in spec.args.iter().chain(&spec.env) {
        if text.contains('\0') {
            return Err(SpecError::field(
                "command",
                "arguments and environment must not contain a zero byte",
            ));
        }
    }
    if let Some(invalid) = spec.env.iter().find(|e| e.split_once('=').is_none_or(|(key, _)| key.is_empty())) {
        // The error shows only the beginning of the entry, and never a value after `=`.
        let key: String = invalid.chars().take_while(|c| *c != '=').take(40).collect();
        return Err(SpecError::field("environment", format!("{key:?} must have the form KEY=value")));
    }
    if !spec.cwd.is_absolute() {
        return Err(SpecError::field(
            "working_dir",
            format!("{} must be an absolute path", spec.cwd.display()),
        ));
    }
    if spec.host_uts && (spec.hostname.is_some() || spec.domainname.is_some()) {
        return Err(SpecError::field(
            "uts",
            "hostname and domainname cannot be set in the host's UTS namespace",
        ));
    }
    let parent = Path::new(&spec.cgroup_parent);
    if !parent.is_absolute() || parent.components().any(|c| c == std::path::Component::ParentDir) {
        return Err(SpecError::field(
            "cgroup_parent",
            format!("{:?} must be an absolute path without ..", spec.cgroup_parent),
        ));
    }
    Ok(())
}

/// Rejects settings that need the host's root privileges if the agent does not have them.
pub(crate) fn check_privileges(spec: &ContainerSpec, host: &HostFacts) -> Result<(), SpecError> {
    // Ends the sentence "the agent …" in errors.
    let missing_privilege = match host.user_namespace {
        Some(namespace) if namespace.is_rootless => "runs without root",
        Some(_) => "runs in an unprivileged container",
        None => "does not have CAP_SYS_RESOURCE",
    };
    let may_raise_limits = host.may_raise_limits();
    if spec.oom_score_adj.is_some_and(|score| score < 0) && !may_raise_limits {
        let reason = "cannot protect a container from the OOM killer (oom_score_adj below 0): the agent does not have \
                          CAP_SYS_RESOURCE";
        return Err(SpecError::Host(reason.to_owned()));
    }
    if host.user_namespace.is_some() && spec.domainname.is_some() {
        return Err(SpecError::Host(format!(
            "cannot set a NIS domain name (domainname): its agent {missing_privilege}"
        )));
    }
    if may_raise_limits {
        return Ok(());
    }
    // The container inherits the agent's hard limits, and can only lower them.
    for ulimit in &spec.ulimits {
        // An unknown name is rejected elsewhere, by `build_oci_rlimits`.
        let resource = find_kernel_resource(&format!("RLIMIT_{}", ulimit.name.to_ascii_uppercase()));
        if let Some(resource) = resource
            && let Ok((_soft, limit)) = getrlimit(resource)
            && ulimit.hard > limit
        {
            let name = &ulimit.name;
            let reason = format!(
                "cannot raise ulimit {name} above {limit}, the limit of its agent, which {missing_privilege}"
            );
            return Err(SpecError::Host(reason));
        }
    }
    Ok(())
}
