//! Reads the resource usage of this node and its containers, for metrics scrapes and for the usage history
//! that the agent keeps.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use procfs::{Current, CurrentSI, KernelStats, LoadAverage, Meminfo};
use wharf_model::TaskState;
use wharf_proto::v1::{CpuTimes, DiskUsage, FileSystemUsage, InterfaceUsage, MemoryUsage, NodeUsage};

use crate::interact::to_usage;
use crate::worker::Worker;

/// Bytes of a sector in `/proc/diskstats`, whatever the disk has.
const SECTOR_SIZE: u64 = 512;
/// Beginnings of the names of the interfaces that Wharf creates.
const OWN_INTERFACES: [&str; 2] = ["wh", "vx"];

/// Returns the counters. Counters that cannot be read are missing.
pub(crate) async fn read_usage(worker: &Worker) -> NodeUsage {
    let runtime = worker.runtime();
    let mut containers = BTreeMap::new();
    for (task, state) in worker.states() {
        // Containers use resources before their first health check has passed, too. The call fails if one has
        // just ended.
        if matches!(state, Some(TaskState::Starting | TaskState::Running))
            && let Ok(stats) = runtime.stats(&task.to_string()).await
        {
            containers.insert(task.to_string(), to_usage(stats));
        }
    }
    let volumes = worker.volumes_dir().to_owned();
    let machine = tokio::task::spawn_blocking(move || read_machine(&volumes)).await.unwrap_or_default();

    // The ages of the standby copies that this node keeps of other nodes' volumes.
    let standby_ages = worker.standbys().list_ages();
    NodeUsage {
        containers,
        standby_ages,
        // The clock is read last, because the leader compares it with its own.
        time: UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64(),
        ..machine
    }
}

/// Returns the counters of the machine, without its containers. `volumes` is the directory of the volumes.
pub(crate) fn read_machine(volumes: &Path) -> NodeUsage {
    let kernel = KernelStats::current().ok();
    let load = LoadAverage::current().ok();
    let file_systems = [Path::new("/"), find_mount_point(volumes)].into_iter();
    NodeUsage {
        boot_time: kernel.as_ref().map_or(0, |kernel| kernel.btime),
        cpus: kernel.iter().flat_map(|kernel| &kernel.cpu_time).map(convert_cpu).collect(),
        running_processes: kernel.as_ref().and_then(|kernel| kernel.procs_running).unwrap_or_default(),
        blocked_processes: kernel.as_ref().and_then(|kernel| kernel.procs_blocked).unwrap_or_default(),
        context_switches: kernel.as_ref().map_or(0, |kernel| kernel.ctxt),
        load: load.map(|load| vec![load.one, load.five, load.fifteen]).unwrap_or_default(),
        memory: Meminfo::current().ok().map(|memory| MemoryUsage {
            total: memory.mem_total,
            available: memory.mem_available.unwrap_or(memory.mem_free),
            free: memory.mem_free,
            cached: memory.cached,
            buffers: memory.buffers,
            swap_total: memory.swap_total,
            swap_free: memory.swap_free,
            slab: memory.slab,
        }),
        file_systems: file_systems
            .filter_map(|path| Some((path.display().to_string(), read_file_system(path)?)))
            .collect(),
        disks: read_disks(),
        interfaces: read_interfaces(),
        ..NodeUsage::default()
    }
}

fn convert_cpu(cpu: &procfs::CpuTime) -> CpuTimes {
    let seconds = |time: Option<std::time::Duration>| time.unwrap_or_default().as_secs_f64();
    CpuTimes {
        user: cpu.user_duration().as_secs_f64(),
        nice: cpu.nice_duration().as_secs_f64(),
        system: cpu.system_duration().as_secs_f64(),
        idle: cpu.idle_duration().as_secs_f64(),
        iowait: seconds(cpu.iowait_duration()),
        irq: seconds(cpu.irq_duration()),
        softirq: seconds(cpu.softirq_duration()),
        steal: seconds(cpu.steal_duration()),
    }
}

/// Returns the highest ancestor of a path that is on the same device. This avoids reading the kernel's list
/// of mounts, which grows with each container.
fn find_mount_point(path: &Path) -> &Path {
    let read_device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    // The path may not exist yet. The first ancestor that exists determines the device.
    let mut existing = path.ancestors().filter_map(|ancestor| Some((ancestor, read_device(ancestor)?)));
    let Some((mut highest, device)) = existing.next() else { return path };
    for (ancestor, ancestor_device) in existing {
        if ancestor_device != device {
            break;
        }
        highest = ancestor;
    }
    highest
}

fn read_file_system(path: &Path) -> Option<FileSystemUsage> {
    let space = rustix::fs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
    Some(FileSystemUsage {
        size: bytes(space.f_blocks),
        free: bytes(space.f_bfree),
        available: bytes(space.f_bavail),
        files: space.f_files,
        free_files: space.f_ffree,
    })
}

fn read_disks() -> BTreeMap<String, DiskUsage> {
    // Partitions and virtual devices have no `device`. Their traffic is part of a disk's traffic.
    let is_disk = |name: &str| Path::new("/sys/block").join(name).join("device").exists();
    let disks = procfs::diskstats().unwrap_or_default().into_iter().filter(|disk| is_disk(&disk.name));
    let convert = |disk: procfs::DiskStat| {
        let usage = DiskUsage {
            bytes_read: disk.sectors_read.saturating_mul(SECTOR_SIZE),
            bytes_written: disk.sectors_written.saturating_mul(SECTOR_SIZE),
            busy: disk.time_in_progress,
            reads: disk.reads,
            writes: disk.writes,
        };
        (disk.name, usage)
    };
    disks.map(convert).collect()
}

fn read_interfaces() -> BTreeMap<String, InterfaceUsage> {
    let interfaces = procfs::net::dev_status().unwrap_or_default().into_values();
    let convert = |interface: procfs::net::DeviceStatus| {
        let usage = InterfaceUsage {
            received_bytes: interface.recv_bytes,
            received_packets: interface.recv_packets,
            received_errors: interface.recv_errs,
            received_dropped: interface.recv_drop,
            sent_bytes: interface.sent_bytes,
            sent_packets: interface.sent_packets,
            sent_errors: interface.sent_errs,
            sent_dropped: interface.sent_drop,
        };
        (interface.name, usage)
    };
    interfaces
        .filter(|found| found.name != "lo" && !OWN_INTERFACES.iter().any(|own| found.name.starts_with(own)))
        .map(convert)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_directory_belongs_to_the_file_system_of_its_parent() {
        assert_eq!(find_mount_point(Path::new("/proc/sys/none/volumes")), Path::new("/proc"));
    }
}
