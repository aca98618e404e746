//! System call filters in Docker's profile format. The rules of a profile can depend on the architecture, the
//! kernel and the container's capabilities, and are resolved for each container.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use libcontainer::oci_spec::runtime::{
    Arch as OciArch, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompFilterFlag, LinuxSyscall,
};
use serde::Deserialize;

use super::Seccomp;
use super::error::SpecError;
use super::seccomp_default::build_default_profile;
use crate::host::{Arch, HostFacts};

/// Largest size of a profile in bytes.
const MAX_PROFILE_SIZE: usize = 1024 * 1024;

/// Profile in the format of Docker's `--security-opt seccomp=FILE`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Profile {
    pub(crate) default_action: LinuxSeccompAction,
    pub(crate) default_errno_ret: Option<u32>,
    pub(crate) architectures: Option<Vec<OciArch>>,
    pub(crate) arch_map: Option<Vec<ArchMap>>,
    pub(crate) flags: Option<Vec<LinuxSeccompFilterFlag>>,
    #[serde(default)]
    pub(crate) syscalls: Vec<Rule>,
}

/// Further architectures whose programs a CPU can execute.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ArchMap {
    pub(crate) architecture: OciArch,
    pub(crate) sub_architectures: Option<Vec<OciArch>>,
}

/// Action for some system calls.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Rule {
    /// Used by older profiles instead of `names`.
    pub(crate) name: Option<String>,
    #[serde(default)]
    pub(crate) names: Vec<String>,
    pub(crate) action: LinuxSeccompAction,
    pub(crate) errno_ret: Option<u32>,
    pub(crate) args: Option<Vec<LinuxSeccompArg>>,
    #[serde(default)]
    pub(crate) includes: RuleCondition,
    #[serde(default)]
    pub(crate) excludes: RuleCondition,
}

/// Condition under which a rule applies.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RuleCondition {
    pub(crate) caps: Vec<String>,
    pub(crate) arches: Vec<String>,
    pub(crate) min_kernel: Option<String>,
}

/// Returns the filter for a container with these capabilities on this host.
pub(crate) fn build_oci_seccomp(
    seccomp_setting: &Seccomp,
    capabilities: &BTreeSet<String>,
    host: &HostFacts,
) -> Result<Option<LinuxSeccomp>, SpecError> {
    static DEFAULT: LazyLock<Profile> = LazyLock::new(build_default_profile);
    match seccomp_setting {
        Seccomp::Unconfined => Ok(None),
        // As in Docker, the default profile is not used on kernels without seccomp. It is not used on
        // other architectures than x86-64 and 64-bit ARM either, because it supports only those.
        Seccomp::Default if !host.seccomp || host.arch == Arch::Other => Ok(None),
        Seccomp::Default => Ok(Some(resolve_profile(&DEFAULT, capabilities, host))),
        Seccomp::Profile(_) if !host.seccomp => {
            Err(SpecError::Host("cannot use a seccomp profile: its kernel has no seccomp".to_owned()))
        }
        Seccomp::Profile(text) => Ok(Some(resolve_profile(&parse_profile(text)?, capabilities, host))),
    }
}

fn parse_profile(text: &str) -> Result<Profile, SpecError> {
    let profile_error =
        |reason: String| SpecError::field("security_opt", format!("the seccomp profile {reason}"));
    if text.len() > MAX_PROFILE_SIZE {
        return Err(profile_error(format!("is larger than {MAX_PROFILE_SIZE} bytes")));
    }
    serde_json::from_str(text).map_err(|e| profile_error(format!("cannot be read: {e}")))
}

/// Converts a profile to the format of the OCI spec, with only the rules whose conditions are met.
fn resolve_profile(profile: &Profile, capabilities: &BTreeSet<String>, host: &HostFacts) -> LinuxSeccomp {
    let mut syscalls = Vec::new();
    for rule in &profile.syscalls {
        if !meets_includes(&rule.includes, capabilities, host)
            || meets_excludes(&rule.excludes, capabilities, host)
        {
            continue;
        }
        let mut syscall = LinuxSyscall::default();
        syscall.set_names(rule.name.iter().chain(&rule.names).cloned().collect());
        syscall.set_action(rule.action).set_errno_ret(rule.errno_ret);
        syscall.set_args(rule.args.clone().filter(|a| !a.is_empty()));
        syscalls.push(syscall);
    }
    let mut seccomp = LinuxSeccomp::default();
    seccomp
        .set_default_action(profile.default_action)
        .set_default_errno_ret(profile.default_errno_ret)
        .set_architectures(list_architectures(profile, host))
        .set_flags(profile.flags.clone())
        .set_syscalls(Some(syscalls));
    seccomp
}

/// Returns the architectures whose system calls the filter covers: the entry of `arch_map` for this host, or
/// else the profile's plain list.
fn list_architectures(profile: &Profile, host: &HostFacts) -> Option<Vec<OciArch>> {
    let native = match host.arch {
        Arch::Amd64 => OciArch::ScmpArchX86_64,
        Arch::Arm64 => OciArch::ScmpArchAarch64,
        Arch::Other => OciArch::ScmpArchNative,
    };
    let map = profile.arch_map.iter().flatten().find(|m| m.architecture == native);
    match map {
        Some(map) => {
            let mut all = vec![native];
            all.extend(map.sub_architectures.iter().flatten().copied());
            Some(all)
        }
        None => profile.architectures.clone(),
    }
}

/// Checks `includes` as Docker does: one of the architectures, all capabilities, and at least the kernel
/// version.
fn meets_includes(condition: &RuleCondition, capabilities: &BTreeSet<String>, host: &HostFacts) -> bool {
    let arch = condition.arches.is_empty() || has_arch(condition, host);
    let kernel = condition.min_kernel.as_ref().is_none_or(|k| host.kernel >= parse_version(k));
    arch && kernel && condition.caps.iter().all(|c| capabilities.contains(c))
}

/// Checks `excludes` as Docker does: any of the architectures, any of the capabilities, or at least the
/// kernel version.
fn meets_excludes(condition: &RuleCondition, capabilities: &BTreeSet<String>, host: &HostFacts) -> bool {
    let kernel = condition.min_kernel.as_ref().is_some_and(|k| host.kernel >= parse_version(k));
    has_arch(condition, host) || kernel || condition.caps.iter().any(|c| capabilities.contains(c))
}

fn has_arch(condition: &RuleCondition, host: &HostFacts) -> bool {
    let name = match host.arch {
        Arch::Amd64 => "amd64",
        Arch::Arm64 => "arm64",
        Arch::Other => return false,
    };
    condition.arches.iter().any(|a| a == name)
}

fn parse_version(text: &str) -> (u32, u32) {
    let mut parts = text.split('.').map(|p| p.parse().unwrap_or(0));
    (parts.next().unwrap_or(0), parts.next().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host() -> HostFacts {
        HostFacts::for_test(crate::host::CgroupMode::V2)
    }

    fn default_with(caps: &[&str]) -> LinuxSeccomp {
        let caps = caps.iter().map(|c| (*c).to_owned()).collect();
        build_oci_seccomp(&Seccomp::Default, &caps, &host()).unwrap().unwrap()
    }

    fn rules(seccomp: &LinuxSeccomp, name: &str) -> Vec<LinuxSyscall> {
        let all = seccomp.syscalls().as_ref().unwrap();
        all.iter().filter(|s| s.names().iter().any(|n| n == name)).cloned().collect()
    }

    #[test]
    fn the_default_profile_denies_calls_that_need_capabilities() {
        let plain = default_with(&[]);
        assert_eq!(plain.default_action(), LinuxSeccompAction::ScmpActErrno);
        for denied in ["mount", "unshare", "bpf", "reboot", "keyctl", "io_uring_setup"] {
            assert!(rules(&plain, denied).is_empty(), "{denied}");
        }
        assert!(!rules(&plain, "read").is_empty());
        let clone3 = &rules(&plain, "clone3")[0];
        assert_eq!(clone3.errno_ret(), Some(38), "glibc falls back to clone only on ENOSYS");
        let clone = &rules(&plain, "clone")[0];
        assert!(clone.args().is_some(), "no new namespaces through clone");
    }

    #[test]
    fn capabilities_allow_further_calls() {
        let admin = default_with(&["CAP_SYS_ADMIN"]);
        assert!(!rules(&admin, "mount").is_empty());
        assert!(rules(&admin, "clone").iter().all(|r| r.args().is_none()));
        assert!(rules(&admin, "clone3").iter().all(|r| r.errno_ret().is_none()));
    }

    #[test]
    fn rules_depend_on_the_architecture() {
        let amd64 = default_with(&[]);
        assert!(!rules(&amd64, "arch_prctl").is_empty());
        // x86-64, x86 and x32.
        assert_eq!(amd64.architectures().as_ref().unwrap().len(), 3);
        let arm = HostFacts { arch: Arch::Arm64, ..host() };
        let arm64 = build_oci_seccomp(&Seccomp::Default, &BTreeSet::new(), &arm).unwrap().unwrap();
        assert!(rules(&arm64, "arch_prctl").is_empty());
        assert!(!rules(&arm64, "cacheflush").is_empty());
    }

    #[test]
    fn a_profile_in_dockers_format_can_be_parsed() {
        let text = r#"{"defaultAction":"SCMP_ACT_ALLOW","archMap":[{"architecture":"SCMP_ARCH_X86_64",
            "subArchitectures":["SCMP_ARCH_X86"]}],"syscalls":[
            {"names":["mkdir"],"action":"SCMP_ACT_ERRNO","errnoRet":13,"comment":"x","includes":{},"excludes":{}},
            {"name":"chmod","action":"SCMP_ACT_ERRNO","args":[],"includes":{"minKernel":"99.0"}}]}"#;
        let resolve =
            |text: &str| build_oci_seccomp(&Seccomp::Profile(text.into()), &BTreeSet::new(), &host());
        let seccomp = resolve(text).unwrap().unwrap();
        assert_eq!(seccomp.syscalls().as_ref().unwrap().len(), 1);
        assert!(resolve("{").unwrap_err().to_string().contains("seccomp profile"));
    }
}
