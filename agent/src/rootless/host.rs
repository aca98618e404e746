//! Detects what a machine offers an ordinary user who wants to run containers. [`setup`](super::setup)
//! decides from these facts how the agent runs.

use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::unistd::{AccessFlags, User, access, getuid};
use wharf_files::mount_table::parse_mounts;

use crate::host::users::{SubIdRange, find_range};

/// Properties of the machine and the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostCapabilities {
    /// Name of the user, or its id if it has no name.
    pub user: String,
    /// Kernel setting that would allow user namespaces, if they are disabled.
    pub required_setting: Option<&'static str>,
    /// Set if `newuidmap` and `newgidmap` are installed.
    pub id_tools: bool,
    /// The user's range in `/etc/subuid`.
    pub subuids: Option<SubIdRange>,
    /// The user's range in `/etc/subgid`.
    pub subgids: Option<SubIdRange>,
    /// Set if `pasta` is installed.
    pub pasta: bool,
    /// Set if `slirp4netns` is installed.
    pub slirp4netns: bool,
    /// Set if the user may create network devices in a namespace.
    pub tun: bool,
    /// Cgroup of this process.
    pub cgroup: Cgroup,
}

/// Permissions for the cgroup of this process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cgroup {
    /// The machine has no v2 hierarchy.
    None,
    /// The user cannot create child cgroups.
    NotWritable,
    /// The user can create child cgroups, but other processes in this cgroup prevent limits for them.
    Shared,
    /// The cgroup contains only this process, and has these controllers.
    Exclusive(Vec<String>),
}

impl HostCapabilities {
    /// Detects the properties of this machine.
    ///
    /// # Errors
    /// If `/proc` cannot be read.
    pub fn detect() -> Result<Self> {
        let uid = getuid();
        let name = User::from_uid(uid).ok().flatten().map(|user| user.name);
        let user = name.unwrap_or_else(|| uid.to_string());
        let range = |path: &str| {
            let table = fs::read_to_string(path).unwrap_or_default();
            find_range(&table, &user).or_else(|| find_range(&table, &uid.to_string()))
        };
        Ok(HostCapabilities {
            required_setting: find_required_setting(),
            id_tools: has_program("newuidmap") && has_program("newgidmap"),
            subuids: range("/etc/subuid"),
            subgids: range("/etc/subgid"),
            pasta: has_program("pasta"),
            slirp4netns: has_program("slirp4netns"),
            tun: File::options().read(true).write(true).open("/dev/net/tun").is_ok(),
            cgroup: detect_cgroup()?,
            user,
        })
    }
}

/// Returns the sysctl assignment that would allow this user to create user namespaces, if the kernel forbids
/// that now.
fn find_required_setting() -> Option<&'static str> {
    let has_value = |path: &str, value: &str| fs::read_to_string(path).is_ok_and(|text| text.trim() == value);
    // The restriction by AppArmor doesn't apply to programs with an AppArmor profile.
    let is_unconfined = || has_value("/proc/self/attr/current", "unconfined");
    if has_value("/proc/sys/user/max_user_namespaces", "0") {
        Some("user.max_user_namespaces=15000")
    } else if has_value("/proc/sys/kernel/unprivileged_userns_clone", "0") {
        Some("kernel.unprivileged_userns_clone=1")
    } else if has_value("/proc/sys/kernel/apparmor_restrict_unprivileged_userns", "1") && is_unconfined() {
        Some("kernel.apparmor_restrict_unprivileged_userns=0")
    } else {
        None
    }
}

fn has_program(name: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|directory| access(&directory.join(name), AccessFlags::X_OK).is_ok())
}

/// Returns what this user may do with the cgroup of this process.
fn detect_cgroup() -> Result<Cgroup> {
    let Some(directory) = find_cgroup("self")? else { return Ok(Cgroup::None) };
    let is_writable = |path: &Path| access(path, AccessFlags::W_OK).is_ok();
    // The empty name stands for the directory itself.
    if !["", "cgroup.procs", "cgroup.subtree_control"].iter().all(|name| is_writable(&directory.join(name))) {
        return Ok(Cgroup::NotWritable);
    }
    let read = |name: &str| {
        let path = directory.join(name);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    };
    if read("cgroup.procs")?.lines().any(|pid| pid != std::process::id().to_string()) {
        return Ok(Cgroup::Shared);
    }
    Ok(Cgroup::Exclusive(read("cgroup.controllers")?.split_whitespace().map(str::to_owned).collect()))
}

/// Returns the directory of a process's v2 cgroup in this mount namespace, or `None` without a v2 hierarchy.
///
/// # Errors
/// If `/proc` cannot be read.
pub(super) fn find_cgroup(process: &str) -> Result<Option<PathBuf>> {
    let read = |path: String| fs::read_to_string(&path).with_context(|| format!("cannot read {path}"));
    let mounts = read("/proc/self/mountinfo".to_owned())?;
    let process_cgroups = read(format!("/proc/{process}/cgroup"))?;
    Ok(find_cgroup_directory(&mounts, &process_cgroups))
}

/// Joins the mount point of the v2 hierarchy and the process's cgroup in it. `process_cgroups` is the content
/// of `/proc/PID/cgroup`, in which the line for v2 looks like `0::/user.slice/user-1000.slice`.
fn find_cgroup_directory(mounts: &str, process_cgroups: &str) -> Option<PathBuf> {
    let hierarchy =
        parse_mounts(mounts.as_bytes()).find(|mount| mount.fs_type == "cgroup2" && mount.root == "/")?;
    let cgroup = process_cgroups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    Some(hierarchy.mount_point.join(cgroup))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cgroup_is_found_on_unified_and_hybrid_hosts() {
        let process_cgroups = "4:memory:/x\n0::/user.slice/a.scope\n";
        let unified = "28 24 0:24 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw\n";
        let hybrid = "26 24 0:22 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
                      28 24 0:24 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        assert_eq!(
            find_cgroup_directory(unified, process_cgroups),
            Some("/sys/fs/cgroup/user.slice/a.scope".into())
        );
        assert_eq!(
            find_cgroup_directory(hybrid, process_cgroups),
            Some("/sys/fs/cgroup/unified/user.slice/a.scope".into())
        );
        assert_eq!(find_cgroup_directory(unified, "4:memory:/x\n"), None);
        assert_eq!(find_cgroup_directory("", process_cgroups), None);
    }

    #[test]
    fn the_properties_of_this_machine_are_detected() {
        assert!(!HostCapabilities::detect().unwrap().user.is_empty());
    }
}
