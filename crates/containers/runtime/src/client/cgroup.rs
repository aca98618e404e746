//! Works with the cgroups of containers, on cgroup v1 and v2: reads their statistics, lists their processes,
//! creates their parents, and removes them.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use wharf_files::if_exists;

use super::process_info::ticks_to_time;
use crate::api::{CpuDetails, Stats};
use crate::host::{CgroupMount, HostFacts};

/// Longest wait for the kernel to release a cgroup without processes.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Number of attempts to create a cgroup while other agents remove its empty ancestors.
const MAX_CREATE_ATTEMPTS: u32 = 100;
/// Smallest memory limit in bytes that means "no limit", which cgroup v1 reports as a number just below 2^63.
const UNLIMITED_MEMORY: u64 = 1 << 62;

/// Returns the directory of a cgroup in a hierarchy.
pub(crate) fn cgroup_dir(hierarchy: &CgroupMount, cgroup_path: &Path) -> PathBuf {
    hierarchy.path.join(cgroup_path.strip_prefix("/").unwrap_or(cgroup_path))
}

/// Returns the file that counts processes killed by the OOM killer.
pub(crate) fn oom_file(host: &HostFacts, cgroup_path: &Path) -> Option<PathBuf> {
    let memory = host.controller_mount("memory")?;
    let name = if memory.v2 { "memory.events" } else { "memory.oom_control" };
    Some(cgroup_dir(memory, cgroup_path).join(name))
}

/// Content of a cgroup's file, whose format depends on the cgroup version.
#[derive(Default)]
struct CgroupFile {
    is_v2: bool,
    text: String,
}

/// Reads the files of one cgroup, whose names depend on the cgroup version.
struct CgroupReader<'a> {
    host: &'a HostFacts,
    cgroup_path: &'a Path,
}

impl CgroupReader<'_> {
    /// Reads a controller's file, which has the name `v1` or `v2`. An empty name means that the version has
    /// no such file. Returns `None` if the controller or the file is missing.
    fn read_file(&self, controller: &str, v1: &str, v2: &str) -> Option<CgroupFile> {
        let mount = self.host.controller_mount(controller)?;
        let path = cgroup_dir(mount, self.cgroup_path).join(if mount.v2 { v2 } else { v1 });
        Some(CgroupFile { is_v2: mount.v2, text: fs::read_to_string(path).ok()? })
    }

    fn read_number(&self, controller: &str, v1: &str, v2: &str) -> Option<u64> {
        self.read_file(controller, v1, v2)?.text.trim().parse().ok()
    }

    fn read_cpu_nanos(&self) -> u64 {
        // Cgroup v2 has no controller `cpuacct`. There, `cpu` counts the time.
        let usage = self
            .read_file("cpuacct", "cpuacct.usage", "cpu.stat")
            .or_else(|| self.read_file("cpu", "cpuacct.usage", "cpu.stat"));
        match usage {
            Some(file) if file.is_v2 => read_field(&file.text, "usage_usec").unwrap_or(0) * 1000,
            Some(file) => file.text.trim().parse().unwrap_or(0),
            None => 0,
        }
    }

    fn read_cpu_details(&self) -> Option<CpuDetails> {
        let cpu_stat = self.read_file("cpu", "cpu.stat", "cpu.stat").unwrap_or_default();
        let v1_times = self.read_file("cpuacct", "cpuacct.stat", "");
        if cpu_stat.is_v2 {
            Some(parse_cpu_details_v2(&cpu_stat.text))
        } else {
            v1_times.map(|times| parse_cpu_details_v1(&times.text, &cpu_stat.text))
        }
    }
}

/// Returns the resource usage of a cgroup. A value is 0 if its cgroup controller is not available.
pub(crate) fn read_stats(host: &HostFacts, cgroup_path: &Path) -> Stats {
    let reader = CgroupReader { host, cgroup_path };
    let cpu_nanos = reader.read_cpu_nanos();
    let cpu_details = reader.read_cpu_details();
    let used = reader.read_number("memory", "memory.usage_in_bytes", "memory.current").unwrap_or(0);
    let CgroupFile { is_v2, text: details } =
        reader.read_file("memory", "memory.stat", "memory.stat").unwrap_or_default();
    let read_detail = |v1, v2| read_field(&details, if is_v2 { v2 } else { v1 }).unwrap_or(0);
    let reclaimable = read_detail("total_inactive_file", "inactive_file");
    // The controller `blkio` of cgroup v1 is called `io` in cgroup v2.
    let (bytes_read, bytes_written) = reader
        .read_file("blkio", "blkio.throttle.io_service_bytes_recursive", "io.stat")
        .or_else(|| reader.read_file("io", "", "io.stat"))
        .map_or((0, 0), |file| sum_block_io(&file.text));
    Stats {
        cpu_nanos,
        cpu_details,
        memory: used.saturating_sub(reclaimable),
        highest_memory: reader.read_number("memory", "memory.max_usage_in_bytes", "memory.peak").unwrap_or(0),
        memory_limit: reader
            .read_number("memory", "memory.limit_in_bytes", "memory.max")
            .filter(|l| *l < UNLIMITED_MEMORY),
        reclaimable_memory: reclaimable,
        anonymous_memory: read_detail("total_rss", "anon"),
        page_cache: read_detail("total_cache", "file"),
        active_page_cache: read_detail("total_active_file", "active_file"),
        pids: reader.read_number("pids", "pids.current", "pids.current").unwrap_or(0),
        // A missing limit reads as `max`, which is not a number.
        pids_limit: reader.read_number("pids", "pids.max", "pids.max"),
        bytes_read,
        bytes_written,
        ..Stats::default()
    }
}

/// Parses `cpu.stat` of cgroup v2, whose times are microseconds.
fn parse_cpu_details_v2(text: &str) -> CpuDetails {
    let field = |name| read_field(text, name).unwrap_or(0);
    CpuDetails {
        user_nanos: field("user_usec").saturating_mul(1000),
        kernel_nanos: field("system_usec").saturating_mul(1000),
        periods: field("nr_periods"),
        throttled_periods: field("nr_throttled"),
        throttled_nanos: field("throttled_usec").saturating_mul(1000),
    }
}

/// Parses the files of cgroup v1. `times` is the content of `cpuacct.stat`, in clock ticks. `limits` is the
/// content of `cpu.stat`, which describes the throttling.
fn parse_cpu_details_v1(times: &str, limits: &str) -> CpuDetails {
    let nanos = |name| {
        let time = read_field(times, name).and_then(ticks_to_time).unwrap_or_default();
        u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
    };
    let field = |name| read_field(limits, name).unwrap_or(0);
    CpuDetails {
        user_nanos: nanos("user"),
        kernel_nanos: nanos("system"),
        periods: field("nr_periods"),
        throttled_periods: field("nr_throttled"),
        throttled_nanos: field("throttled_time"),
    }
}

/// Returns the bytes read from and written to all devices. Cgroup v1 has a line `8:0 Read 4096` for each
/// device and operation, v2 a line `8:0 rbytes=4096 wbytes=0 …` for each device.
fn sum_block_io(text: &str) -> (u64, u64) {
    let mut read = 0;
    let mut written = 0;
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            [_, "Read", bytes] => read += bytes.parse().unwrap_or(0),
            [_, "Write", bytes] => written += bytes.parse().unwrap_or(0),
            _ => {
                let field =
                    |name: &str| words.iter().find_map(|word| word.strip_prefix(name)?.parse::<u64>().ok());
                read += field("rbytes=").unwrap_or(0);
                written += field("wbytes=").unwrap_or(0);
            }
        }
    }
    (read, written)
}

pub(super) fn read_field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

/// Returns all processes in a cgroup and its descendants, in all hierarchies.
pub(crate) fn list_processes(host: &HostFacts, cgroup_path: &Path) -> BTreeSet<i32> {
    let mut pids = BTreeSet::new();
    for hierarchy in &host.cgroup_mounts {
        collect_processes(&cgroup_dir(hierarchy, cgroup_path), &mut pids);
    }
    pids
}

fn collect_processes(dir: &Path, pids: &mut BTreeSet<i32>) {
    let Ok(text) = fs::read_to_string(dir.join("cgroup.procs")) else { return };
    // A pid of 0 stands for a process outside this pid namespace.
    pids.extend(text.lines().filter_map(|l| l.parse::<i32>().ok()).filter(|p| *p > 0));
    for child in list_subdirectories(dir) {
        collect_processes(&child, pids);
    }
}

fn list_subdirectories(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).map(|e| e.path()).collect()
}

/// Makes the move of a new container's process to its cgroup fast. The first move after a pause waits for an
/// RCU grace period of the kernel, which takes 5 to 15 ms; further moves within about 20 ms do not. This
/// function makes that first move in advance: it moves the current process to the cgroup that it is in
/// already.
pub(crate) fn warm_up_cgroup_moves(host: &HostFacts) -> io::Result<()> {
    let Some(procs) = find_own_procs_file(host, &fs::read_to_string("/proc/self/cgroup")?) else {
        return Ok(());
    };
    fs::write(procs, std::process::id().to_string())
}

/// Returns the `cgroup.procs` file of a cgroup of this process. `own_cgroup` is the content of
/// `/proc/self/cgroup`.
fn find_own_procs_file(host: &HostFacts, own_cgroup: &str) -> Option<PathBuf> {
    own_cgroup.lines().find_map(|line| {
        // A line is `ID:CONTROLLERS:PATH`. For cgroup v2, the list of controllers is empty.
        let mut fields = line.splitn(3, ':').skip(1);
        let controllers = fields.next()?;
        let path = fields.next()?;
        let mount = host.cgroup_mounts.iter().find(|mount| match controllers {
            "" => mount.v2,
            names => {
                names.split(',').any(|name| mount.controllers.iter().any(|controller| controller == name))
            }
        })?;
        Some(cgroup_dir(mount, Path::new(path)).join("cgroup.procs"))
    })
}

/// Creates the parent of a container's cgroup in all hierarchies.
///
/// Runtimes create the parent too, but fail if another process creates or removes an ancestor at the same
/// time. Several containers may start at once, and other agents on this machine may remove an empty ancestor
/// that they share. Once the parent exists, its ancestors cannot be removed.
pub(crate) fn create_parent(host: &HostFacts, cgroup_path: &Path) {
    let Some(parent) = cgroup_path.parent() else { return };
    for hierarchy in &host.cgroup_mounts {
        let dir = cgroup_dir(hierarchy, parent);
        if let Err(error) = create_dir(&dir) {
            // The runtime may not need this hierarchy. Otherwise it reports the error.
            tracing::debug!(dir = %dir.display(), %error, "cannot create a cgroup");
        }
    }
}

fn create_dir(dir: &Path) -> io::Result<()> {
    let mut attempts = 1;
    loop {
        match fs::create_dir_all(dir) {
            // An ancestor was removed after it had been found or created.
            Err(error)
                if attempts < MAX_CREATE_ATTEMPTS
                    && matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EEXIST | libc::ENODEV)) =>
            {
                attempts += 1;
            }
            result => return result,
        }
    }
}

/// Removes a cgroup and its descendants from all hierarchies.
pub(crate) fn remove(host: &HostFacts, cgroup_path: &Path) -> io::Result<()> {
    let deadline = Instant::now() + REMOVE_TIMEOUT;
    for hierarchy in &host.cgroup_mounts {
        remove_dir(&cgroup_dir(hierarchy, cgroup_path), deadline)?;
    }
    Ok(())
}

fn remove_dir(dir: &Path, deadline: Instant) -> io::Result<()> {
    loop {
        let Err(error) = if_exists(fs::remove_dir(dir)) else { return Ok(()) };
        for child in list_subdirectories(dir) {
            remove_dir(&child, deadline)?;
        }
        // The kernel keeps the cgroup busy for a moment after the last process has exited.
        if error.kind() != io::ErrorKind::ResourceBusy || Instant::now() > deadline {
            return Err(error);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::host::CgroupMode;

    #[test]
    fn block_io_of_all_devices_is_added_up() {
        let v1 = "8:0 Read 100\n8:0 Write 20\n8:0 Sync 120\n8:0 Total 120\n8:16 Read 5\nTotal 125\n";
        assert_eq!(sum_block_io(v1), (105, 20));
        let v2 = "8:0 rbytes=100 wbytes=20 rios=3 wios=1 dbytes=0 dios=0\n8:16 rbytes=5 wbytes=0 rios=1 wios=0\n8:32 \n";
        assert_eq!(sum_block_io(v2), (105, 20));
    }

    #[test]
    fn a_parent_is_created_while_others_remove_its_empty_ancestor() {
        let root = tempfile::tempdir().unwrap();
        let mut host = HostFacts::for_test(CgroupMode::V2);
        host.cgroup_mounts[0].path = root.path().to_owned();
        let shared = root.path().join("wharf");
        let own = root.path().join("wharf/own");
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    let _ = fs::remove_dir(&shared);
                    // Without a pause, no attempt might succeed.
                    std::thread::sleep(Duration::from_micros(10));
                }
            });
            // Repeated, so that some attempts coincide with a removal.
            let created = (0..300).all(|_| {
                create_parent(&host, Path::new("/wharf/own/container"));
                fs::remove_dir(&own).is_ok()
            });
            is_done.store(true, Ordering::Relaxed);
            assert!(created);
        });
    }

    #[test]
    fn the_own_cgroup_is_found_in_any_hierarchy() {
        let procs = |mode, own| find_own_procs_file(&HostFacts::for_test(mode), own);
        let v1 = "9:name=systemd:/\n8:pids:/a b/c:d\n0::/\n";
        assert_eq!(procs(CgroupMode::V1, v1), Some(PathBuf::from("/cg/pids/a b/c:d/cgroup.procs")));
        assert_eq!(procs(CgroupMode::V2, "0::/x\n"), Some(PathBuf::from("/cg/x/cgroup.procs")));
        assert_eq!(procs(CgroupMode::None, v1), None);
    }

    #[test]
    fn both_versions_of_cgroups_give_the_same_cpu_details() {
        let expected = CpuDetails {
            user_nanos: 2_000_000_000,
            kernel_nanos: 500_000_000,
            periods: 30,
            throttled_periods: 7,
            throttled_nanos: 9000,
        };
        let v2 = "usage_usec 2500000\nuser_usec 2000000\nsystem_usec 500000\nnr_periods 30\nnr_throttled 7\nthrottled_usec 9\n";
        assert_eq!(parse_cpu_details_v2(v2), expected);
        let limits = "nr_periods 30\nnr_throttled 7\nthrottled_time 9000\n";
        assert_eq!(parse_cpu_details_v1("user 200\nsystem 50\n", limits), expected);
    }
}
