//! Properties of the host that matter to containers, detected once when the agent starts.

mod programs;
mod users;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};
use serde::{Deserialize, Serialize};
use wharf_files::mount_table::parse_mounts;

pub(crate) use programs::find_program;
pub use programs::{allow_programs, unmount_programs};
pub(crate) use users::is_in_user_namespace;
pub use users::{UserNamespace, choose_ping_group_range, is_rootless};
pub use wharf_model::CgroupMode;

/// CPU architecture, as far as seccomp profiles depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Arch {
    /// 64-bit x86, also called x86-64.
    Amd64,
    /// 64-bit ARM.
    Arm64,
    /// Any other architecture.
    Other,
}

/// Properties of the host that matter to containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostFacts {
    /// Layout of the cgroup hierarchies.
    pub cgroup_mode: CgroupMode,
    /// Usable cgroup hierarchies with their controllers.
    pub cgroup_mounts: Vec<CgroupMount>,
    /// Swap can be limited together with memory.
    pub swap_accounting: bool,
    /// Real-time tasks can get CPU time by cgroup.
    pub rt_scheduling: bool,
    /// Weights by which containers share block devices.
    pub io_weights: IoWeights,
    /// The kernel can filter system calls.
    pub seccomp: bool,
    /// Containers can get AppArmor profiles.
    pub apparmor: bool,
    /// CPU architecture.
    pub arch: Arch,
    /// Kernel version: major and minor.
    pub kernel: (u32, u32),
    /// Number of online CPUs.
    pub cpus: u32,
    /// Memory in bytes.
    pub memory: u64,
    /// Capabilities that this process can grant to a container, as `CAP_...`.
    pub capabilities: BTreeSet<String>,
    /// User namespace of this process, unless it is the initial one.
    pub user_namespace: Option<UserNamespace>,
    /// OOM score adjustment of this process.
    pub oom_score_adj: i32,
    /// Directories with CPU temperature events, which are hidden from containers, as in Docker.
    pub thermal_directories: Vec<String>,
}

/// Support for weights by which containers share the time of block devices. It depends on the I/O schedulers
/// in the kernel: many kernels have none with weights.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IoWeights {
    /// A container can have a weight for all devices.
    pub total: bool,
    /// A container can have weights for single devices.
    pub by_device: bool,
}

/// Mounted cgroup hierarchy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupMount {
    /// Controllers of the hierarchy. A named hierarchy and the v2 hierarchy of a hybrid host have none.
    pub controllers: Vec<String>,
    /// Mount point.
    pub path: PathBuf,
    /// The hierarchy uses cgroup v2.
    pub v2: bool,
}

impl HostFacts {
    /// Detects the properties of this host.
    ///
    /// # Errors
    /// If `/proc` cannot be read.
    pub fn detect() -> std::io::Result<Self> {
        let user_namespace = UserNamespace::detect()?;
        let mut mounts = parse_cgroup_mounts(fs::read("/proc/self/mountinfo")?);
        if user_namespace.is_some() {
            // A rootless agent can create cgroups only in hierarchies that it may write to.
            mounts.retain(|mount| access(&mount.path, AccessFlags::W_OK).is_ok());
        }
        let status = fs::read_to_string("/proc/self/status")?;
        let own_cgroup = fs::read_to_string("/proc/self/cgroup")?;
        let uname = nix::sys::utsname::uname()?;
        Ok(Self {
            cgroup_mode: detect_cgroup_mode(&mounts),
            swap_accounting: has_swap_accounting(&mounts, &own_cgroup),
            rt_scheduling: has_rt_scheduling(&mounts),
            io_weights: detect_io_weights(&mounts, &own_cgroup),
            cgroup_mounts: mounts,
            seccomp: status.lines().any(|l| l.starts_with("Seccomp:")),
            apparmor: crate::apparmor::is_usable(),
            arch: match std::env::consts::ARCH {
                "x86_64" => Arch::Amd64,
                "aarch64" => Arch::Arm64,
                _ => Arch::Other,
            },
            kernel: parse_kernel_version(&uname.release().to_string_lossy()),
            cpus: std::thread::available_parallelism()
                .map_or(1, |n| u32::try_from(n.get()).unwrap_or(u32::MAX)),
            memory: parse_total_memory(&fs::read_to_string("/proc/meminfo")?),
            capabilities: parse_capabilities(&status),
            user_namespace,
            oom_score_adj: fs::read_to_string("/proc/self/oom_score_adj")?.trim().parse().unwrap_or(0),
            thermal_directories: find_thermal_directories(Path::new("/sys/devices/system/cpu")),
        })
    }

    /// Returns `true` if a controller such as `memory` can be used.
    #[must_use]
    pub fn has_controller(&self, name: &str) -> bool {
        self.controller_mount(name).is_some()
    }

    /// Returns `true` if this process may raise a container's limits above its own and lower its OOM score.
    #[must_use]
    pub fn may_raise_limits(&self) -> bool {
        self.user_namespace.is_none() && self.capabilities.contains("CAP_SYS_RESOURCE")
    }

    /// Returns `true` if this process belongs to an agent that an ordinary user has started.
    #[must_use]
    pub fn is_rootless(&self) -> bool {
        self.user_namespace.is_some_and(|namespace| namespace.is_rootless)
    }

    /// Returns `true` if containers run without their memory limits. A rootless agent rejects such containers
    /// instead, as it rejects all limits that it cannot set.
    #[must_use]
    pub fn ignores_memory_limits(&self) -> bool {
        !self.has_controller("memory") && !self.is_rootless()
    }

    /// Returns the hierarchy of a controller.
    #[must_use]
    pub fn controller_mount(&self, name: &str) -> Option<&CgroupMount> {
        self.cgroup_mounts.iter().find(|m| m.controllers.iter().any(|c| c == name))
    }
}

#[cfg(test)]
impl HostFacts {
    /// Returns a host with all features and its cgroups in `/cg`.
    pub(crate) fn for_test(cgroup_mode: CgroupMode) -> Self {
        let mount = |controllers: &[&str], name: &str, v2| CgroupMount {
            controllers: controllers.iter().map(|c| (*c).to_owned()).collect(),
            path: Path::new("/cg").join(name),
            v2,
        };
        let cgroup_mounts = match cgroup_mode {
            CgroupMode::V2 => vec![mount(&["cpuset", "cpu", "io", "memory", "pids"], "", true)],
            CgroupMode::None => Vec::new(),
            CgroupMode::V1 | CgroupMode::Hybrid => ["cpu", "cpuset", "memory", "devices", "blkio", "pids"]
                .map(|name| mount(&[name], name, false))
                .into(),
        };
        Self {
            cgroup_mode,
            cgroup_mounts,
            swap_accounting: true,
            rt_scheduling: cgroup_mode != CgroupMode::V2,
            io_weights: IoWeights { total: true, by_device: true },
            seccomp: true,
            apparmor: true,
            arch: Arch::Amd64,
            kernel: (6, 1),
            cpus: 4,
            memory: 8 << 30,
            capabilities: caps::all().into_iter().map(|c| c.to_string()).collect(),
            user_namespace: None,
            oom_score_adj: -999,
            thermal_directories: vec!["/sys/devices/system/cpu/cpu0/thermal_throttle".to_owned()],
        }
    }
}

fn detect_cgroup_mode(mounts: &[CgroupMount]) -> CgroupMode {
    let v1 = mounts.iter().any(|m| !m.v2 && !m.controllers.is_empty());
    let v2 = mounts.iter().any(|m| m.v2);
    match (v1, v2) {
        (true, true) => CgroupMode::Hybrid,
        (true, false) => CgroupMode::V1,
        (false, true) => CgroupMode::V2,
        (false, false) => CgroupMode::None,
    }
}

/// Returns the cgroup hierarchies in a `mountinfo` file: for each hierarchy, the first mount that shows its
/// root.
fn parse_cgroup_mounts(mountinfo: impl AsRef<[u8]>) -> Vec<CgroupMount> {
    let mut mounts: Vec<CgroupMount> = Vec::new();
    for entry in parse_mounts(mountinfo.as_ref()) {
        let path = entry.mount_point;
        let mount = match entry.fs_type.as_str() {
            "cgroup2" => CgroupMount { controllers: read_v2_controllers(&path), path, v2: true },
            "cgroup" => CgroupMount { controllers: parse_v1_controllers(&entry.fs_options), path, v2: false },
            _ => continue,
        };
        // Named v1 hierarchies have no controllers by which they could be compared, so all of them are kept.
        let is_named_v1 = !mount.v2 && mount.controllers.is_empty();
        let is_same_hierarchy =
            |other: &CgroupMount| other.v2 == mount.v2 && other.controllers == mount.controllers;
        let is_known = !is_named_v1 && mounts.iter().any(is_same_hierarchy);
        if entry.root == "/" && !is_known {
            mounts.push(mount);
        }
    }
    mounts
}

fn read_v2_controllers(path: &Path) -> Vec<String> {
    let text = fs::read_to_string(path.join("cgroup.controllers")).unwrap_or_default();
    text.split_whitespace().map(str::to_owned).collect()
}

fn parse_v1_controllers(options: &str) -> Vec<String> {
    // libcontainer creates cgroups only for these controllers. A container's mount of any other would fail.
    const KNOWN: [&str; 12] = [
        "cpu",
        "cpuacct",
        "cpuset",
        "memory",
        "devices",
        "freezer",
        "blkio",
        "pids",
        "hugetlb",
        "net_cls",
        "net_prio",
        "perf_event",
    ];
    options.split(',').filter(|o| KNOWN.contains(o)).map(str::to_owned).collect()
}

/// Returns `true` if swap can be limited. Kernels can be built or booted without swap accounting.
fn has_swap_accounting(mounts: &[CgroupMount], own_cgroup: &str) -> bool {
    let memory = mounts.iter().find(|m| m.controllers.iter().any(|c| c == "memory"));
    memory.is_some_and(|m| {
        if m.v2 {
            has_v2_swap_accounting(&m.path, own_cgroup)
        } else {
            m.path.join("memory.memsw.limit_in_bytes").exists()
        }
    })
}

/// Returns `true` if swap can be limited with cgroup v2. If no cgroup with memory files can be found to test,
/// it assumes so, because that is the kernel's default. `own_cgroup` is the content of `/proc/self/cgroup`.
fn has_v2_swap_accounting(root: &Path, own_cgroup: &str) -> bool {
    let group = find_v2_group(root, own_cgroup, "memory.max");
    group.is_none_or(|group| group.join("memory.swap.max").exists())
}

/// Returns a cgroup that contains `file`, a limit file of some controller, so that the caller can test for
/// related files. The root group has no limit files, and other groups have them only if their parent enables
/// the controller. So it tries this process's own cgroup (`own_cgroup` is the content of
/// `/proc/self/cgroup`), and then the children of the root.
fn find_v2_group(root: &Path, own_cgroup: &str, file: &str) -> Option<PathBuf> {
    let own_cgroup =
        own_cgroup.lines().find_map(|line| line.strip_prefix("0::/")).map(|path| root.join(path));
    let entries = fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
    own_cgroup.into_iter().chain(entries).find(|group| group.join(file).exists())
}

/// Detects weights for block devices by the files of the I/O schedulers CFQ (`blkio.weight`) and BFQ, and of
/// the controller `iocost` (`io.weight`). The agent sets the weights of single devices only with the
/// schedulers.
fn detect_io_weights(mounts: &[CgroupMount], own_cgroup: &str) -> IoWeights {
    let has_controller = |m: &&CgroupMount| m.controllers.iter().any(|c| c == "blkio" || c == "io");
    let Some(mount) = mounts.iter().find(has_controller) else { return IoWeights::default() };
    if mount.v2 {
        // Without a group that shows it, `iocost` is assumed, because most kernels with cgroup v2 have it.
        let Some(group) = find_v2_group(&mount.path, own_cgroup, "io.max") else {
            return IoWeights { total: true, by_device: false };
        };
        let by_device = group.join("io.bfq.weight").exists();
        return IoWeights { total: by_device || group.join("io.weight").exists(), by_device };
    }
    // The root group has no file for BFQ's weights, but one for its statistics.
    let is_supported =
        ["blkio.weight", "blkio.bfq.io_serviced"].iter().any(|file| mount.path.join(file).exists());
    IoWeights { total: is_supported, by_device: is_supported }
}

/// Returns the directories with temperature events of the CPUs in `cpus`.
fn find_thermal_directories(cpus: &Path) -> Vec<String> {
    let entries = fs::read_dir(cpus).into_iter().flatten().flatten();
    let directories =
        entries.map(|entry| entry.path().join("thermal_throttle")).filter(|directory| directory.exists());
    directories.map(|directory| directory.display().to_string()).collect()
}

/// Returns `true` if real-time tasks can get CPU time by cgroup. This needs cgroup v1 and a kernel built with
/// the feature.
fn has_rt_scheduling(mounts: &[CgroupMount]) -> bool {
    let cpu = mounts.iter().find(|m| !m.v2 && m.controllers.iter().any(|c| c == "cpu"));
    cpu.is_some_and(|m| m.path.join("cpu.rt_runtime_us").exists())
}

fn parse_kernel_version(release: &str) -> (u32, u32) {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|n| n.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

fn parse_total_memory(meminfo: &str) -> u64 {
    let kib =
        meminfo.lines().find_map(|l| l.strip_prefix("MemTotal:")?.trim().split(' ').next()?.parse().ok());
    kib.unwrap_or(0u64) * 1024
}

/// Returns the capabilities that this process can grant: they must be in its permitted and its bounding set.
fn parse_capabilities(status: &str) -> BTreeSet<String> {
    let mask = |key: &str| {
        let hex = status.lines().find_map(|l| l.strip_prefix(key));
        hex.and_then(|h| u64::from_str_radix(h.trim(), 16).ok()).unwrap_or(0)
    };
    let usable = mask("CapBnd:") & mask("CapPrm:");
    caps::all().into_iter().filter(|c| usable & c.bitmask() != 0).map(|c| c.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "\
24 23 0:20 / /sys/fs/cgroup rw - tmpfs tmpfs rw,mode=755
25 24 0:21 / /sys/fs/cgroup/cpu,cpuacct rw,relatime - cgroup cgroup rw,cpu,cpuacct
26 24 0:22 / /sys/fs/cgroup/memory rw,relatime shared:9 - cgroup cgroup rw,memory
27 24 0:23 / /sys/fs/cgroup/systemd rw,relatime - cgroup cgroup rw,name=systemd
28 24 0:24 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw
29 24 0:22 /docker/1 /elsewhere/memory rw,relatime - cgroup cgroup rw,memory
";

    #[test]
    fn hierarchies_that_the_runtime_does_not_use_have_no_controllers() {
        assert_eq!(parse_v1_controllers("rw,cpu,cpuacct"), ["cpu", "cpuacct"]);
        assert!(parse_v1_controllers("rw,rdma").is_empty());
    }

    #[test]
    fn a_hybrid_host_is_detected() {
        let mounts = parse_cgroup_mounts(HYBRID);
        assert_eq!(detect_cgroup_mode(&mounts), CgroupMode::Hybrid);
        // The last line is a second mount of the memory hierarchy that shows only a part of it.
        assert_eq!(mounts.len(), 4);
        assert_eq!(mounts[0].controllers, ["cpu", "cpuacct"]);
    }

    #[test]
    fn the_mode_depends_on_the_mounted_hierarchies() {
        let pure_v2 = parse_cgroup_mounts("28 24 0:24 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw,nsdelegate\n");
        assert_eq!(detect_cgroup_mode(&pure_v2), CgroupMode::V2);
        let v1 = parse_cgroup_mounts("26 24 0:22 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n");
        assert_eq!(detect_cgroup_mode(&v1), CgroupMode::V1);
        assert_eq!(detect_cgroup_mode(&parse_cgroup_mounts("garbage\n\n - \n")), CgroupMode::None);
    }

    #[test]
    fn swap_accounting_is_detected_by_the_limit_files() {
        let root = tempfile::tempdir().unwrap();
        let group = |name: &str, files: &[&str]| {
            fs::create_dir_all(root.path().join(name)).unwrap();
            files.iter().for_each(|file| fs::write(root.path().join(name).join(file), "max").unwrap());
        };
        assert!(has_v2_swap_accounting(root.path(), "0::/\n"), "accounting is on by default");
        group("init.scope", &["cgroup.procs"]);
        group("system.slice/agent.service", &["memory.max"]);
        assert!(!has_v2_swap_accounting(root.path(), "1:name=systemd:/\n0::/system.slice/agent.service\n"));
        // `system.slice` itself has no memory limit, so the next check uses `user.slice`.
        group("user.slice", &["memory.max", "memory.swap.max"]);
        assert!(has_v2_swap_accounting(root.path(), "0::/\n"));
    }

    #[test]
    fn weights_for_block_devices_depend_on_the_schedulers() {
        let root = tempfile::tempdir().unwrap();
        let mount = |controller: &str, v2| {
            let path = root.path().join(controller);
            fs::create_dir_all(path.join("group")).unwrap();
            [CgroupMount { controllers: vec![controller.to_owned()], path, v2 }]
        };
        let add = |file: &str| fs::write(root.path().join(file), "").unwrap();
        let v1 = mount("blkio", false);
        let v2 = mount("io", true);
        let detect = |mounts: &[CgroupMount]| {
            let IoWeights { total, by_device } = detect_io_weights(mounts, "0::/\n");
            (total, by_device)
        };
        assert_eq!((detect(&[]), detect(&v1)), ((false, false), (false, false)));
        add("blkio/blkio.bfq.io_serviced");
        assert_eq!(detect(&v1), (true, true));
        assert_eq!(detect(&v2), (true, false), "no group shows the files of the controller");
        add("io/group/io.max");
        assert_eq!(detect(&v2), (false, false));
        add("io/group/io.weight");
        assert_eq!(detect(&v2), (true, false));
        add("io/group/io.bfq.weight");
        assert_eq!(detect(&v2), (true, true));
    }

    #[test]
    fn versions_and_memory_are_parsed() {
        assert_eq!(parse_kernel_version("6.18.44-fc-v769"), (6, 18));
        assert_eq!(parse_kernel_version("5.15.0-92-generic"), (5, 15));
        assert_eq!(parse_total_memory("MemTotal:       24105 kB\nMemFree: 1 kB\n"), 24105 * 1024);
    }

    #[test]
    fn this_host_can_be_detected() {
        let facts = HostFacts::detect().unwrap();
        assert!(facts.cpus > 0 && facts.memory > 0 && facts.kernel.0 >= 4);
    }
}
