//! Changes to the OCI spec for the embedded runtime, libcontainer, which ignores some settings and applies
//! others differently from runc. The shim applies these settings instead. Other runtimes get the unchanged
//! spec.

use std::path::{Path, PathBuf};

use libcontainer::oci_spec::runtime::{
    Capability, Hook, Linux, LinuxDeviceCgroup, LinuxDeviceType, LinuxNamespace, LinuxNamespaceType,
    LinuxResources, LinuxSeccomp, Mount, Process, Spec,
};

use crate::api::CreateError;
use crate::host::{CgroupMode, HostFacts};
use crate::layout::{CGROUP_TARGET, DeviceCgroup, DeviceKind, DeviceRule};
use crate::shim::parse_propagation;
use crate::spec::{NestedTargets, new_mount};

/// Settings that the shim applies instead of libcontainer.
#[derive(Default)]
pub(crate) struct ShimSettings {
    /// System call filter to load.
    pub(crate) filter: Option<LinuxSeccomp>,
    /// Capabilities that the container's process keeps. `None` if libcontainer sets them.
    pub(crate) capabilities: Option<Vec<String>>,
    /// Cgroup v2 and the devices that its processes may open.
    pub(crate) device_cgroup: Option<DeviceCgroup>,
    /// Network namespace to enter.
    pub(crate) netns: Option<PathBuf>,
    /// Kernel parameters of the network namespace, with their values.
    pub(crate) network_sysctls: Vec<(String, String)>,
    /// Mount points and their propagation.
    pub(crate) propagations: Vec<(PathBuf, String)>,
    /// Destinations and sources of read-only mounts of cgroups.
    pub(crate) cgroup_binds: Vec<(PathBuf, PathBuf)>,
    /// Cgroup files to write, with their content.
    pub(crate) limit_files: Vec<(PathBuf, String)>,
}

/// Changes a spec for libcontainer and returns the settings that the shim applies instead. Each change works
/// around a weakness of libcontainer:
///
/// - It would compile the seccomp filter for every container. So the filter is removed, compiled once, and
///   also used for exec. Without `no_new_privileges`, the filter must be loaded before capabilities are
///   dropped, so the shim then sets the capabilities, too.
/// - On cgroup v1, it would mount the container's cgroups writable, and the container could raise its limits.
///   So they are replaced by bind mounts, which the shim usually makes itself, because it is faster.
/// - On cgroup v1, it sets no limits without a devices controller. Then the shim sets all limits.
/// - On cgroup v2, it cannot restrict devices, because this build lacks libbpf. So the shim does.
/// - It enters a new user namespace before all other namespaces, and then may no longer enter a network
///   namespace of the host. So the shim enters that first.
/// - It ignores some limits and the propagation of mounts. So the shim sets these.
/// - It sets kernel parameters through a detached procfs, which LXC's AppArmor profile mistakes for `/sys`.
///   So the shim sets the network's parameters.
/// - It leaves a terminal to root. So the process takes it over, see `allow_owning_terminal`.
pub(crate) fn adapt_spec(spec: &mut Spec, host: &HostFacts) -> Result<ShimSettings, CreateError> {
    let mut settings = ShimSettings { propagations: list_propagations(spec), ..ShimSettings::default() };
    let has_plain_mounts = has_plain_mounts(spec, &settings.propagations, host);
    let mut linux = spec.linux_mut().take().unwrap_or_default();
    let cgroup_path = linux.cgroups_path().clone().unwrap_or_default();
    let resources = linux.resources().clone().unwrap_or_default();
    match host.cgroup_mode {
        CgroupMode::V2 => {
            // An agent in a user namespace needs no device rules. Its containers cannot create or open any
            // device that the agent's user cannot open.
            let hierarchy = host.cgroup_mounts.iter().find(|m| m.v2 && host.user_namespace.is_none());
            if let Some(hierarchy) = hierarchy
                && let Some(rules) = convert_device_rules(&resources)
            {
                let path = super::cgroup::cgroup_dir(hierarchy, &cgroup_path);
                settings.device_cgroup = Some(DeviceCgroup { path, rules });
            }
            settings.limit_files = super::limits::list_ignored_limits(&resources, host, &cgroup_path);
        }
        CgroupMode::V1 | CgroupMode::Hybrid => {
            settings.cgroup_binds = bind_cgroups(spec, host, &cgroup_path, has_plain_mounts);
            settings.limit_files = if host.has_controller("devices") {
                super::limits::list_ignored_limits(&resources, host, &cgroup_path)
            } else {
                linux.set_resources(None);
                super::limits::list_all_limits(&resources, host, &cgroup_path)
            };
        }
        // An agent in a user namespace can run without cgroups. The conversion to the OCI spec then leaves no
        // limit that would be lost here.
        CgroupMode::None if host.user_namespace.is_some() => {
            linux.set_resources(None);
        }
        CgroupMode::None => {
            let reason =
                "this host has no cgroups mounted in /sys/fs/cgroup, which the embedded runtime needs";
            return Err(CreateError::Invalid(reason.to_owned()));
        }
    }

    settings.network_sysctls = take_network_sysctls(&mut linux);
    settings.netns = take_existing_network(&mut linux);

    if let Some(seccomp) = linux.seccomp().clone() {
        linux.set_seccomp(None);
        settings.filter = Some(seccomp);
        if let Some(process) = spec.process_mut().as_mut().filter(|p| p.no_new_privileges() != Some(true)) {
            settings.capabilities = Some(list_bounding_capabilities(process));
            process.set_capabilities(None);
        }
    }
    // These hooks run programs of the image before the executor.
    let start_hooks = spec.hooks().as_ref().and_then(|hooks| hooks.start_container().as_ref());
    if start_hooks.is_none_or(Vec::is_empty)
        && let Some(process) = spec.process_mut()
    {
        allow_owning_terminal(process);
    }
    spec.set_linux(Some(linux));
    Ok(settings)
}

/// Lends CAP_CHOWN to a process that has a terminal and is not root's. The shim's executor uses the
/// capability and drops it, before any program of the image runs.
pub(super) fn allow_owning_terminal(process: &mut Process) {
    if process.terminal() == Some(true)
        && process.user().uid() != 0
        && let Some(mut sets) = process.capabilities().clone()
    {
        sets.set_effective(Some([Capability::Chown].into())).set_permitted(Some([Capability::Chown].into()));
        process.set_capabilities(Some(sets));
    }
}

/// If the container has a user namespace, removes the existing network namespace that it joins from the spec,
/// and returns its path. The shim enters it before the user namespace.
fn take_existing_network(linux: &mut Linux) -> Option<PathBuf> {
    let mut namespaces = linux.namespaces().clone().unwrap_or_default();
    if !namespaces.iter().any(|namespace| namespace.typ() == LinuxNamespaceType::User) {
        return None;
    }
    let is_existing_network = |namespace: &LinuxNamespace| {
        namespace.typ() == LinuxNamespaceType::Network && namespace.path().is_some()
    };
    let network = namespaces.iter().find(|namespace| is_existing_network(namespace));
    let path = network.and_then(|namespace| namespace.path().clone());
    namespaces.retain(|namespace| !is_existing_network(namespace));
    linux.set_namespaces(Some(namespaces));
    path
}

/// Removes and returns the `net.*` kernel parameters of a container with a network namespace. If the
/// container also has a user namespace, they stay in the spec, because their values can contain ids of that
/// user namespace.
fn take_network_sysctls(linux: &mut Linux) -> Vec<(String, String)> {
    let has_namespace = |kind| linux.namespaces().iter().flatten().any(|namespace| namespace.typ() == kind);
    if !has_namespace(LinuxNamespaceType::Network) || has_namespace(LinuxNamespaceType::User) {
        return Vec::new();
    }
    let all = linux.sysctl().clone().unwrap_or_default().into_iter();
    let (network, others): (Vec<_>, Vec<_>) = all.partition(|(name, _)| name.starts_with("net."));
    linux.set_sysctl((!others.is_empty()).then(|| others.into_iter().collect()));
    network
}

/// Protects *nested* mount targets, which lie inside another mount such as a shared volume, against a race.
///
/// Another container could replace a directory on the path by a symbolic link after the agent has checked it,
/// and libcontainer would follow the link, even to the root directory. So the parent mounts get
/// `nosymfollow`, and a hook (`wharf-shim allow-links`) removes the flag after all mounts are made.
pub(crate) fn pin_nested_targets(spec: &mut Spec, nested: NestedTargets, rootfs: &Path, host: &HostFacts) {
    // The hook removes the flag with `mount_setattr`, which supports it since Linux 5.14.
    if nested.targets.is_empty() || host.kernel < (5, 14) {
        return;
    }
    let mounts = spec.mounts_mut().get_or_insert_default();
    // The indexes refer to the spec's mounts.
    for (index, target) in nested.targets {
        mounts[index].set_destination(target);
    }
    for index in nested.parents {
        mounts[index].options_mut().get_or_insert_default().push("rnosymfollow".to_owned());
    }
    let mut hook = Hook::default();
    let args = ["wharf-shim", "allow-links", &rootfs.to_string_lossy()].map(str::to_owned);
    // The hook is started by a fork of the shim, so `/proc/self/exe` is `wharf-shim`.
    hook.set_path("/proc/self/exe".into()).set_args(Some(args.into()));
    spec.hooks_mut().get_or_insert_default().create_container_mut().get_or_insert_default().insert(0, hook);
}

/// Returns the mount points whose propagation the shim sets, with their options.
///
/// If the node's mounts are shared, as with systemd, libcontainer leaves each bind mount a slave of them.
/// CRIU cannot restore such a mount unless its source is a mount point. So the whole tree is made private,
/// unless some mount asks for another propagation.
fn list_propagations(spec: &Spec) -> Vec<(PathBuf, String)> {
    let listed: Vec<_> = spec.mounts().iter().flatten().filter_map(find_propagation).collect();
    if listed.iter().all(|(_, option)| option == "rprivate") {
        vec![("/".into(), "rprivate".to_owned())]
    } else {
        listed
    }
}

/// Returns the propagation of a bind-mounted directory. Files have no mounts below them.
fn find_propagation(mount: &Mount) -> Option<(PathBuf, String)> {
    let option = mount.options().iter().flatten().find(|option| parse_propagation(option).is_some())?;
    let is_directory = mount.source().as_deref().is_some_and(Path::is_dir);
    is_directory.then(|| (mount.destination().clone(), option.clone()))
}

/// Returns the bounding set of a process. The shim derives the other sets from it and the process's user.
fn list_bounding_capabilities(process: &Process) -> Vec<String> {
    let set = process.capabilities().as_ref().and_then(|caps| caps.bounding().clone());
    set.into_iter().flatten().map(|cap| format!("CAP_{cap}")).collect()
}

/// Returns the devices that a container may open besides the default ones, or `None` if it may open all.
fn convert_device_rules(resources: &LinuxResources) -> Option<Vec<DeviceRule>> {
    let convert_rule = |rule: &LinuxDeviceCgroup| {
        let access = rule.access().as_deref().unwrap_or("rwm");
        let number = |number: Option<i64>| number.and_then(|number| i32::try_from(number).ok());
        DeviceRule {
            kind: match rule.typ() {
                Some(LinuxDeviceType::B) => Some(DeviceKind::Block),
                Some(LinuxDeviceType::C | LinuxDeviceType::U) => Some(DeviceKind::Character),
                // All types. `P` stands for FIFOs, for which specs have no rules.
                Some(LinuxDeviceType::A | LinuxDeviceType::P) | None => None,
            },
            major: number(rule.major()),
            minor: number(rule.minor()),
            read: access.contains('r'),
            write: access.contains('w'),
        }
    };
    let all: Vec<DeviceRule> =
        resources.devices().iter().flatten().filter(|r| r.allow()).map(convert_rule).collect();
    let any_device = DeviceRule { kind: None, major: None, minor: None, read: true, write: true };
    (!all.contains(&any_device)).then_some(all)
}

/// Returns whether the shim can add the cgroups after all other mounts, with the same result: no hook or
/// mount of the user expects them, all mounts become private, and the shim's user may create mount points.
fn has_plain_mounts(spec: &Spec, propagations: &[(PathBuf, String)], host: &HostFacts) -> bool {
    let mut namespaces = spec.linux().iter().flat_map(|linux| linux.namespaces().iter().flatten());
    let mut below_sys =
        spec.mounts().iter().flatten().filter(|mount| mount.destination().starts_with("/sys"));
    spec.hooks().is_none()
        && below_sys.all(|mount| matches!(mount.typ().as_deref(), Some("sysfs" | "cgroup")))
        && propagations.iter().all(|(_, option)| option == "rprivate")
        && host.user_namespace.is_none()
        && namespaces.all(|namespace| namespace.typ() != LinuxNamespaceType::User)
}

/// Replaces cgroup mounts by bind mounts of the container's own cgroups. Returns the destinations and sources
/// of the mounts that are left to the shim.
fn bind_cgroups(
    spec: &mut Spec,
    host: &HostFacts,
    cgroup_path: &Path,
    has_plain_mounts: bool,
) -> Vec<(PathBuf, PathBuf)> {
    let mounts = spec.mounts_mut().take().unwrap_or_default();
    let mut for_shim = Vec::new();
    let mut adapted = Vec::with_capacity(mounts.len() + host.cgroup_mounts.len());
    for mount in mounts {
        if mount.typ().as_deref() != Some("cgroup") {
            adapted.push(mount);
            continue;
        }
        let target = mount.destination().clone();
        let writable = mount.options().iter().flatten().any(|option| option == "rw");
        adapted.push(new_mount("tmpfs", &target, &["nosuid", "noexec", "nodev", "mode=755", "size=64k"]));
        for hierarchy in host.cgroup_mounts.iter().filter(|m| !m.v2 && !m.controllers.is_empty()) {
            let source = super::cgroup::cgroup_dir(hierarchy, cgroup_path);
            // A hierarchy is mounted under its name on the host, such as `cpu,cpuacct`, and under the name of
            // each controller.
            let own_name = hierarchy.path.file_name().map(Path::new);
            let names = hierarchy.controllers.iter().map(Path::new).filter(|n| Some(*n) != own_name);
            for name in own_name.into_iter().chain(names) {
                if has_plain_mounts && !writable && target == Path::new(CGROUP_TARGET) {
                    for_shim.push((target.join(name), source.clone()));
                } else {
                    adapted.push(new_bind_mount(&source, &target.join(name), writable));
                }
            }
        }
    }
    spec.set_mounts(Some(adapted));
    for_shim
}

fn new_bind_mount(source: &Path, target: &Path, writable: bool) -> Mount {
    let access = if writable { "rw" } else { "ro" };
    let mut mount = new_mount("bind", target, &["bind", access, "nosuid", "noexec", "nodev"]);
    mount.set_source(Some(source.to_owned()));
    mount
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{ContainerSpec, MountKind, Propagation, Submounts, build_oci_spec};

    fn adapted(mode: CgroupMode, change: impl FnOnce(&mut ContainerSpec)) -> (Spec, ShimSettings) {
        let mut spec = ContainerSpec::new("c", "/r", vec!["true".to_owned()]);
        change(&mut spec);
        let host = HostFacts::for_test(mode);
        let mut oci = build_oci_spec(&spec, &host, None).unwrap();
        let settings = adapt_spec(&mut oci, &host).unwrap();
        (oci, settings)
    }

    #[test]
    fn the_shim_applies_the_system_call_filter_and_the_capabilities() {
        let (oci, settings) = adapted(CgroupMode::V1, |spec| spec.no_new_privileges = false);
        assert!(oci.linux().as_ref().unwrap().seccomp().is_none() && settings.filter.is_some());
        assert!(oci.process().as_ref().unwrap().capabilities().is_none());
        let capabilities = settings.capabilities.unwrap();
        // Docker grants 14 capabilities by default.
        assert_eq!(capabilities.len(), 14);
        assert!(capabilities.contains(&"CAP_NET_RAW".to_owned()), "{capabilities:?}");
        let (oci, settings) = adapted(CgroupMode::V1, |spec| spec.no_new_privileges = true);
        assert!(oci.process().as_ref().unwrap().capabilities().is_some() && settings.capabilities.is_none());
    }

    #[test]
    fn no_capability_is_lent_for_a_terminal_if_a_hook_runs_in_the_container() {
        for hooks in [vec![], vec![Hook::default()]] {
            let mut spec = ContainerSpec::new("c", "/r", vec!["true".to_owned()]);
            spec.user = crate::spec::User::Ids { uid: 1000, gid: 1000, additional_gids: Vec::new() };
            (spec.tty, spec.no_new_privileges) = (true, true);
            let host = HostFacts::for_test(CgroupMode::V2);
            let mut oci = build_oci_spec(&spec, &host, None).unwrap();
            oci.hooks_mut().get_or_insert_default().set_start_container(Some(hooks.clone()));
            adapt_spec(&mut oci, &host).unwrap();
            let sets = oci.process().as_ref().unwrap().capabilities().as_ref().unwrap();
            assert_eq!(sets.permitted().as_ref().unwrap().contains(&Capability::Chown), hooks.is_empty());
        }
    }

    #[test]
    fn the_shim_mounts_the_cgroups_unless_they_are_writable_or_hidden() {
        let find_memory_mount = |change: fn(&mut ContainerSpec)| {
            let (oci, settings) = adapted(CgroupMode::V1, change);
            let target = Path::new("/sys/fs/cgroup/memory");
            let is_in_spec = oci.mounts().iter().flatten().any(|mount| mount.destination() == target);
            (is_in_spec, settings.cgroup_binds.iter().any(|(destination, _)| destination == target))
        };
        assert_eq!(find_memory_mount(|_| {}), (false, true));
        assert_eq!(find_memory_mount(|spec| spec.privileged = true), (true, false));
        let bind_sys = |spec: &mut ContainerSpec| {
            let kind = MountKind::Bind {
                source: "/sys".into(),
                propagation: Propagation::Rprivate,
                submounts: Submounts::Included,
            };
            spec.mounts = vec![crate::spec::Mount { kind, target: "/sys".into(), read_only: true }];
        };
        assert_eq!(find_memory_mount(bind_sys), (true, false));
    }

    #[test]
    fn the_shim_restricts_devices_with_cgroup_v2() {
        let (_, settings) = adapted(CgroupMode::V2, |spec| spec.device_rules = vec!["c 189:* rm".to_owned()]);
        let cgroup = settings.device_cgroup.unwrap();
        let rule = DeviceRule {
            kind: Some(DeviceKind::Character),
            major: Some(189),
            minor: None,
            read: true,
            write: false,
        };
        // The test host mounts its cgroups in `/cg`.
        assert_eq!((cgroup.path, cgroup.rules), (PathBuf::from("/cg/wharf/c"), vec![rule]));
        let (oci, settings) = adapted(CgroupMode::V2, |spec| spec.privileged = true);
        assert_eq!(settings.device_cgroup, None);
        assert!(settings.filter.is_none() && oci.process().as_ref().unwrap().capabilities().is_some());
    }

    #[test]
    fn rootless_containers_have_no_device_rules_and_need_no_cgroups() {
        for mode in [CgroupMode::V2, CgroupMode::None] {
            let mut host = HostFacts::for_test(mode);
            host.user_namespace = Some(crate::host::UserNamespace { owns_network: true, is_rootless: true });
            let spec = ContainerSpec::new("c", "/r", vec!["true".to_owned()]);
            let mut oci = build_oci_spec(&spec, &host, None).unwrap();
            assert_eq!(adapt_spec(&mut oci, &host).unwrap().device_cgroup, None);
            // Without cgroups, libcontainer must not get any limits.
            assert_eq!(oci.linux().as_ref().unwrap().resources().is_some(), mode == CgroupMode::V2);
        }
    }

    #[test]
    fn all_mounts_become_private_unless_one_has_another_propagation() {
        let (_, settings) = adapted(CgroupMode::V1, |spec| spec.hosts_file = Some("/etc/hosts".into()));
        assert_eq!(settings.propagations, [(PathBuf::from("/"), "rprivate".to_owned())]);
        let kind = MountKind::Bind {
            source: "/etc".into(),
            propagation: Propagation::Rslave,
            submounts: Submounts::Included,
        };
        let mount = crate::spec::Mount { kind, target: "/node".into(), read_only: false };
        let (_, settings) = adapted(CgroupMode::V1, |spec| spec.mounts = vec![mount]);
        assert_eq!(settings.propagations, [(PathBuf::from("/node"), "rslave".to_owned())]);
    }

    #[test]
    fn limits_ignored_by_libcontainer_are_set_by_the_shim() {
        let (_, settings) = adapted(CgroupMode::V1, |spec| spec.resources.oom_kill_disable = true);
        let files = settings.limit_files;
        assert_eq!(files, [(PathBuf::from("/cg/memory/wharf/c/memory.oom_control"), "1".to_owned())]);
    }
}
