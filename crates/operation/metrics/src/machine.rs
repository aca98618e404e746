//! Prometheus series of a node's machine. They have the names that node_exporter and cAdvisor would give
//! them, so that existing dashboards work.

use crate::page::{Labels, Page, to_seconds};
use wharf_model::ids::NodeId;
use wharf_proto::v1::{NodeDescription, NodeUsage};

/// Adds the series of a machine. `node` holds the id and the name of its node. Without `usage`, only the
/// amount of memory and the number of CPUs are added.
pub fn add_machine(
    page: &mut Page,
    labels: &Labels,
    node: (NodeId, &str),
    description: &NodeDescription,
    usage: Option<&NodeUsage>,
) {
    page.add("machine_memory_bytes", "Memory of the node.", labels, description.memory);
    // `to_seconds` only divides. Here it converts billionths of a CPU to CPUs.
    page.add("machine_cpu_cores", "CPUs of the node.", labels, to_seconds(description.nano_cpus, 1e9));
    let Some(usage) = usage else { return };
    add_identity(page, labels, node, description);
    add_processors(page, labels, usage);
    add_memory(page, labels, usage);
    add_devices(page, labels, usage);
    add_root_container(page, &labels.with("id", "/"), usage);
}

/// Adds the series from which dashboards fill their lists of hosts.
fn add_identity(page: &mut Page, labels: &Labels, (id, name): (NodeId, &str), description: &NodeDescription) {
    let id = wharf_proto::docker_names::node_id(id.0);
    let meta = labels.with("node_id", &id).with("node_name", name);
    page.add(
        "node_meta",
        "Id of a node in Docker's API.",
        &meta.with("container_label_com_docker_swarm_node_id", &id),
        1,
    );
    let uname = labels.with("nodename", &description.hostname).with("release", &description.kernel);
    page.add("node_uname_info", "Host name and kernel.", &uname.with("sysname", "Linux"), 1);
    let version = labels.with("cadvisorVersion", &format!("wharf-{}", description.version));
    page.add(
        "cadvisor_version_info",
        "Version of the agent.",
        &version.with("kernelVersion", &description.kernel),
        1,
    );
}

fn add_processors(page: &mut Page, labels: &Labels, usage: &NodeUsage) {
    page.add("node_time_seconds", "Clock of the node.", labels, usage.time);
    page.add("node_boot_time_seconds", "Start of the machine.", labels, usage.boot_time);
    for (name, load) in ["node_load1", "node_load5", "node_load15"].into_iter().zip(&usage.load) {
        page.add(name, "Average load.", labels, load);
    }
    page.add("node_procs_running", "Processes that can run.", labels, usage.running_processes);
    page.add("node_procs_blocked", "Processes that wait for a disk.", labels, usage.blocked_processes);
    page.add("node_context_switches_total", "Context switches.", labels, usage.context_switches);
    let mut busy = 0.0;
    for (number, cpu) in usage.cpus.iter().enumerate() {
        let labels = labels.with("cpu", &number.to_string());
        let busy_modes = [
            ("user", cpu.user),
            ("nice", cpu.nice),
            ("system", cpu.system),
            ("irq", cpu.irq),
            ("softirq", cpu.softirq),
        ];
        busy += busy_modes.iter().map(|(_, seconds)| seconds).sum::<f64>();
        for (mode, seconds) in
            busy_modes.into_iter().chain([("idle", cpu.idle), ("iowait", cpu.iowait), ("steal", cpu.steal)])
        {
            page.add(
                "node_cpu_seconds_total",
                "Time of a CPU in each mode.",
                &labels.with("mode", mode),
                seconds,
            );
        }
    }
    // For cAdvisor, the machine is the container with the id `/`.
    page.add(
        "container_cpu_usage_seconds_total",
        "CPU time.",
        &labels.with("id", "/").with("cpu", "total"),
        busy,
    );
}

fn add_memory(page: &mut Page, labels: &Labels, usage: &NodeUsage) {
    let Some(memory) = &usage.memory else { return };
    for (name, bytes) in [
        ("node_memory_MemTotal_bytes", memory.total),
        ("node_memory_MemAvailable_bytes", memory.available),
        ("node_memory_MemFree_bytes", memory.free),
        ("node_memory_Cached_bytes", memory.cached),
        ("node_memory_Buffers_bytes", memory.buffers),
        ("node_memory_SwapTotal_bytes", memory.swap_total),
        ("node_memory_SwapFree_bytes", memory.swap_free),
        ("node_memory_Slab_bytes", memory.slab),
    ] {
        page.add(name, "Value of /proc/meminfo.", labels, bytes);
    }
    let root = labels.with("id", "/");
    let used = memory.total.saturating_sub(memory.free);
    page.add("container_memory_usage_bytes", "Memory, with the page cache.", &root, used);
}

fn add_devices(page: &mut Page, labels: &Labels, usage: &NodeUsage) {
    for (path, space) in &usage.file_systems {
        let labels = labels.with("mountpoint", path);
        let mut add = |name, help, value: u64| page.add(name, help, &labels, value);
        add("node_filesystem_size_bytes", "Size of a file system.", space.size);
        add("node_filesystem_free_bytes", "Free space, with that for root.", space.free);
        add("node_filesystem_avail_bytes", "Free space, without that for root.", space.available);
        add("node_filesystem_files", "Inodes.", space.files);
        add("node_filesystem_files_free", "Free inodes.", space.free_files);
    }
    for (name, disk) in &usage.disks {
        let labels = labels.with("device", name);
        page.add("node_disk_reads_completed_total", "Completed reads.", &labels, disk.reads);
        page.add("node_disk_writes_completed_total", "Completed writes.", &labels, disk.writes);
        page.add("node_disk_read_bytes_total", "Bytes read.", &labels, disk.bytes_read);
        page.add("node_disk_written_bytes_total", "Bytes written.", &labels, disk.bytes_written);
        page.add(
            "node_disk_io_time_seconds_total",
            "Time in which a disk was busy.",
            &labels,
            to_seconds(disk.busy, 1e3),
        );
    }
    for (name, traffic) in &usage.interfaces {
        let labels = labels.with("device", name);
        let mut add = |name, help, value: u64| page.add(name, help, &labels, value);
        add("node_network_receive_bytes_total", "Received bytes.", traffic.received_bytes);
        add("node_network_transmit_bytes_total", "Sent bytes.", traffic.sent_bytes);
        add("node_network_receive_errs_total", "Received packets with errors.", traffic.received_errors);
        add("node_network_transmit_errs_total", "Packets that could not be sent.", traffic.sent_errors);
    }
}

/// Adds the devices of the machine, which is the container with the id `/` for cAdvisor.
fn add_root_container(page: &mut Page, labels: &Labels, usage: &NodeUsage) {
    for (path, space) in &usage.file_systems {
        let labels = labels.with("device", path);
        page.add(
            "container_fs_usage_bytes",
            "Used space of a file system.",
            &labels,
            space.size.saturating_sub(space.free),
        );
        page.add("container_fs_limit_bytes", "Size of a file system.", &labels, space.size);
    }
    for (name, disk) in &usage.disks {
        let labels = labels.with("device", &format!("/dev/{name}"));
        page.add("container_fs_reads_total", "Completed reads.", &labels, disk.reads);
        page.add("container_fs_writes_total", "Completed writes.", &labels, disk.writes);
    }
    for (name, traffic) in &usage.interfaces {
        let labels = labels.with("interface", name);
        page.add("container_network_receive_bytes_total", "Received bytes.", &labels, traffic.received_bytes);
        page.add("container_network_transmit_bytes_total", "Sent bytes.", &labels, traffic.sent_bytes);
    }
}
