//! Conversion of a container spec to the OCI runtime spec that Docker would write.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use libcontainer::oci_spec::runtime::{
    Box as ConsoleSize, BoxBuilder, Linux, LinuxIdMapping, LinuxIdMappingBuilder, Process, Root, Spec,
    User as OciUser,
};
use wharf_model::{APPARMOR_DEFAULT, APPARMOR_UNCONFINED, MASKED_PATHS, READONLY_PATHS};

use super::capabilities::{build_oci_capabilities, choose_capabilities};
use super::device_edits;
use super::devices::{build_oci_rules, find_oci_devices};
use super::error::SpecError;
use super::mounts::{INIT_TARGET, build_oci_mounts};
use super::namespaces::choose_oci_namespaces;
use super::resources::{build_oci_resources, build_oci_rlimits};
use super::seccomp::build_oci_seccomp;
use super::user::add_primary_group;
use super::{ContainerSpec, IdRange, Mount, MountKind, Network, Propagation, Seccomp, User};
use crate::host::{HostFacts, choose_ping_group_range};

/// Search path of containers whose environment has none.
const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Converts a container spec to an OCI runtime spec. Reads devices and limits of this host, but nothing in
/// the root filesystem. `init` is the path of the init program on the host, for specs that use it.
///
/// # Errors
/// If a field is invalid, or the host lacks a feature that the spec needs.
pub fn build_oci_spec(
    spec: &ContainerSpec,
    host: &HostFacts,
    init: Option<&Path>,
) -> Result<Spec, SpecError> {
    super::check::check_fields(spec)?;
    let User::Ids { uid, gid, additional_gids } = &spec.user else {
        return Err(SpecError::field("user", "must be resolved to ids first"));
    };
    let capabilities = if spec.privileged {
        host.capabilities.clone()
    } else {
        choose_capabilities(&spec.cap_add, &spec.cap_drop, &host.capabilities)?
    };
    let mut user = OciUser::default();
    user.set_uid(*uid).set_gid(*gid).set_additional_gids(Some(add_primary_group(*gid, additional_gids)));
    let process = build_process(spec, host, user, &capabilities)?;

    let mut root = Root::default();
    root.set_path(spec.rootfs.clone()).set_readonly(Some(spec.read_only));

    super::check::check_privileges(spec, host)?;
    let linux = build_linux(spec, host, &capabilities)?;

    let mut oci = Spec::default();
    oci.set_version("1.0.2".into())
        .set_root(Some(root))
        .set_process(Some(process))
        .set_hostname(spec.hostname.clone())
        .set_mounts(Some(build_oci_mounts(spec, host, init)?))
        .set_hooks(device_edits::convert_hooks(&spec.device_hooks)?)
        .set_annotations(Some(spec.annotations.clone().into_iter().collect()))
        .set_linux(Some(linux));
    Ok(oci)
}

/// Returns the section `process` of the OCI spec.
fn build_process(
    spec: &ContainerSpec,
    host: &HostFacts,
    user: OciUser,
    capabilities: &BTreeSet<String>,
) -> Result<Process, SpecError> {
    let uid = user.uid();
    let mut process = Process::default();
    process
        .set_terminal(Some(spec.tty))
        .set_console_size(build_console_size(spec.terminal_size))
        .set_user(user)
        .set_args(Some(build_args(spec)))
        .set_env(Some(build_env(spec)))
        .set_cwd(spec.cwd.clone())
        .set_capabilities(Some(build_oci_capabilities(capabilities, uid)))
        .set_rlimits(Some(build_oci_rlimits(&spec.ulimits, host)?))
        // Without this flag, the seccomp filter must be loaded before capabilities are dropped. libcontainer
        // uses that order only if the value is absent, so `false` is never written.
        .set_no_new_privileges(spec.no_new_privileges.then_some(true))
        .set_apparmor_profile(host.apparmor.then(|| choose_apparmor_profile(spec).to_owned()))
        .set_oom_score_adj(Some(choose_oom_score(spec, host)));
    Ok(process)
}

/// Returns the section `linux` of the OCI spec: namespaces, cgroups, devices and kernel restrictions.
fn build_linux(
    spec: &ContainerSpec,
    host: &HostFacts,
    capabilities: &BTreeSet<String>,
) -> Result<Linux, SpecError> {
    // As in Docker, a privileged container has no filter unless a profile is given.
    let seccomp = match &spec.seccomp {
        Seccomp::Default if spec.privileged => &Seccomp::Unconfined,
        seccomp => seccomp,
    };
    let devices = find_oci_devices(spec)?;
    let mut limits = build_oci_resources(spec, host)?;
    limits.set_devices(Some(build_oci_rules(spec, &devices)?));
    let protected_paths = |paths: &[&str], more: &[String]| {
        if spec.privileged || spec.unmasked {
            return Some(Vec::new());
        }
        Some(paths.iter().map(|path| (*path).to_owned()).chain(more.iter().cloned()).collect())
    };
    let mut linux = Linux::default();
    linux
        .set_namespaces(Some(choose_oci_namespaces(spec, host)))
        .set_uid_mappings(spec.users.map(build_id_mappings).transpose()?)
        .set_gid_mappings(spec.users.map(build_id_mappings).transpose()?)
        .set_cgroups_path(Some(PathBuf::from(spec.cgroup_path())))
        .set_resources(Some(limits))
        .set_devices(Some(devices.into_iter().map(|device| device.node).collect()))
        .set_sysctl(Some(build_sysctls(spec)))
        .set_seccomp(build_oci_seccomp(seccomp, capabilities, host)?)
        .set_rootfs_propagation(choose_rootfs_propagation(spec))
        .set_masked_paths(protected_paths(&MASKED_PATHS, &host.thermal_directories))
        .set_readonly_paths(protected_paths(&READONLY_PATHS, &[]));
    Ok(linux)
}

/// Returns the AppArmor profile. As in Docker, a privileged container is unconfined unless a profile is
/// given.
fn choose_apparmor_profile(spec: &ContainerSpec) -> &str {
    spec.apparmor.as_deref().unwrap_or(if spec.privileged { APPARMOR_UNCONFINED } else { APPARMOR_DEFAULT })
}

/// Returns the OOM score adjustment. It is always set, because a container would otherwise inherit the
/// agent's low score, and be killed only after all other processes of the host. If the agent may not lower
/// scores, the result is at least the agent's own score, as in rootless Docker.
fn choose_oom_score(spec: &ContainerSpec, host: &HostFacts) -> i32 {
    let score = spec.oom_score_adj.unwrap_or(0);
    if host.may_raise_limits() { score } else { score.max(host.oom_score_adj) }
}

/// Converts the rows and columns of a terminal.
pub(crate) fn build_console_size(size: Option<(u16, u16)>) -> Option<ConsoleSize> {
    let (rows, columns) = size?;
    // Both required fields are set, so this does not fail.
    BoxBuilder::default().height(rows).width(columns).build().ok()
}

fn build_id_mappings(range: IdRange) -> Result<Vec<LinuxIdMapping>, SpecError> {
    let mapping =
        LinuxIdMappingBuilder::default().container_id(0u32).host_id(range.first).size(range.count).build();
    mapping.map(|mapping| vec![mapping]).map_err(|error| SpecError::field("users", error.to_string()))
}

/// Returns the propagation of the root mount. As in Docker, it has to permit the propagation of the bind
/// mounts.
fn choose_rootfs_propagation(spec: &ContainerSpec) -> Option<String> {
    let has_mount_with = |propagations: &[Propagation]| {
        let matches_propagation = |mount: &Mount| match &mount.kind {
            MountKind::Bind { propagation, .. } => propagations.contains(propagation),
            MountKind::Tmpfs { .. } => false,
        };
        spec.mounts.iter().any(matches_propagation)
    };
    if has_mount_with(&[Propagation::Shared, Propagation::Rshared]) {
        Some("shared".to_owned())
    } else if has_mount_with(&[Propagation::Slave, Propagation::Rslave]) {
        Some("slave".to_owned())
    } else {
        None
    }
}

/// Returns the command, which the init program starts if the container uses it.
fn build_args(spec: &ContainerSpec) -> Vec<String> {
    let init = if spec.init { vec![INIT_TARGET.to_owned(), "--".to_owned()] } else { Vec::new() };
    init.into_iter().chain(spec.args.iter().cloned()).collect()
}

/// Returns the environment, with the variables that Docker always sets.
fn build_env(spec: &ContainerSpec) -> Vec<String> {
    let mut env = Vec::with_capacity(spec.env.len() + 3);
    let has = |key: &str| spec.env.iter().any(|e| e.split('=').next() == Some(key));
    if !has("PATH") {
        env.push(DEFAULT_PATH.to_owned());
    }
    if let Some(hostname) = &spec.hostname
        && !has("HOSTNAME")
    {
        env.push(format!("HOSTNAME={hostname}"));
    }
    if spec.tty && !has("TERM") {
        env.push("TERM=xterm".to_owned());
    }
    env.extend(spec.env.iter().cloned());
    env
}

fn build_sysctls(spec: &ContainerSpec) -> std::collections::HashMap<String, String> {
    let mut all = std::collections::HashMap::new();
    // Only a new network namespace gets these defaults. An existing one got them from its creator, and
    // another container in it may have changed them since.
    if spec.network == Network::Isolated {
        // As in Docker, all users may use ports below 1024 and ping in the container's own network namespace.
        all.insert("net.ipv4.ip_unprivileged_port_start".to_owned(), "0".to_owned());
        // In a user namespace, the kernel only accepts groups that exist there.
        let groups = match spec.users {
            Some(ids) => format!("0 {}", ids.count.saturating_sub(1)),
            None => choose_ping_group_range(),
        };
        all.insert("net.ipv4.ping_group_range".to_owned(), groups);
    }
    // Set as a sysctl like in Docker, because not every runtime supports the field of the OCI spec.
    if let Some(name) = &spec.domainname {
        all.insert("kernel.domainname".to_owned(), name.clone());
    }
    all.extend(spec.sysctls.clone());
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::CgroupMode;

    fn convert(change: impl FnOnce(&mut ContainerSpec), host: &HostFacts) -> Spec {
        let mut spec = ContainerSpec::new("c", "/r", vec!["true".to_owned()]);
        change(&mut spec);
        build_oci_spec(&spec, host, None).unwrap()
    }

    #[test]
    fn containers_do_not_inherit_the_agents_oom_score() {
        let mut host = HostFacts::for_test(CgroupMode::V2);
        assert_eq!(host.oom_score_adj, -999);
        let score = |spec: Spec| spec.process().as_ref().and_then(Process::oom_score_adj);
        assert_eq!(score(convert(|_| {}, &host)), Some(0));
        assert_eq!(score(convert(|spec| spec.oom_score_adj = Some(-5), &host)), Some(-5));
        // An agent without root may not lower its own score.
        host.oom_score_adj = 200;
        host.user_namespace = Some(crate::host::UserNamespace { owns_network: true, is_rootless: true });
        assert_eq!(score(convert(|_| {}, &host)), Some(200));
        assert_eq!(score(convert(|spec| spec.oom_score_adj = Some(300), &host)), Some(300));
    }

    #[test]
    fn power_and_temperature_files_are_masked() {
        let host = HostFacts::for_test(CgroupMode::V2);
        let masked =
            |spec: Spec| spec.linux().as_ref().and_then(|linux| linux.masked_paths().clone()).unwrap();
        let default_paths = masked(convert(|_| {}, &host));
        for path in ["/sys/devices/virtual/powercap", "/sys/devices/system/cpu/cpu0/thermal_throttle"] {
            assert!(default_paths.iter().any(|masked| masked == path), "{path}");
        }
        assert!(masked(convert(|spec| spec.unmasked = true, &host)).is_empty());
    }
}
