//! Series of nodes: their state in the cluster, and the counters of their machines with the names of node_exporter.

use super::page::{Labels, Page, to_seconds};
use wharf_cluster::{
    model::{Availability, Node, NodeState},
    state::State,
};
use wharf_proto::v1::NodeUsage;

/// Adds a node. `usage` is `None` if its agent has not answered.
pub(super) fn add_node(page: &mut Page, state: &State, node: &Node, usage: Option<&NodeUsage>) {
    let labels = Labels::default().with("instance", &node.name);
    add_state(page, &labels, state, node);
    page.add(
        "wharf_node_metrics_up",
        "1 if the agent has sent its counters.",
        &labels,
        u8::from(usage.is_some()),
    );
    if let Some(usage) = usage {
        add_identity(page, &labels, node);
        add_processors(page, &labels, usage);
        add_memory(page, &labels, usage);
        add_devices(page, &labels, usage);
    }
}

fn add_state(page: &mut Page, labels: &Labels, state: &State, node: &Node) {
    let (load, is_ready) = (state.load(node.id), node.status.state == NodeState::Ready);
    let has_trouble = !node.description.trouble.is_empty();
    let is_schedulable = is_ready && node.availability == Availability::Active && !has_trouble;
    let mut add = |name, help, value: u64| page.add(name, help, labels, value);
    add("wharf_node_ready", "1 if the agent has a session.", is_ready.into());
    add("wharf_node_schedulable", "1 if the node gets new tasks.", is_schedulable.into());
    add("wharf_node_trouble", "1 if the agent reports a problem, such as a full disk.", has_trouble.into());
    add("wharf_node_tasks", "Tasks that have not ended.", load.tasks.len() as u64);
    add("wharf_node_reserved_memory_bytes", "Memory that tasks have reserved.", load.reserved.memory);
    add("machine_memory_bytes", "Memory of the node.", node.description.memory);
    page.add(
        "wharf_node_reserved_cpus",
        "CPUs that tasks have reserved.",
        labels,
        to_seconds(load.reserved.nano_cpus, 1e9),
    );
    page.add("machine_cpu_cores", "CPUs of the node.", labels, to_seconds(node.description.nano_cpus, 1e9));
}

/// Adds the series from which dashboards fill their lists of hosts.
fn add_identity(page: &mut Page, labels: &Labels, node: &Node) {
    let (description, id) = (&node.description, wharf_engine::node_id(node.id.0));
    let meta = labels.with("node_id", &id).with("node_name", &node.name);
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
    let mut busy = 0.0;
    for (number, cpu) in usage.cpus.iter().enumerate() {
        let labels = labels.with("cpu", &number.to_string());
        let work = [
            ("user", cpu.user),
            ("nice", cpu.nice),
            ("system", cpu.system),
            ("irq", cpu.irq),
            ("softirq", cpu.softirq),
        ];
        busy += work.iter().map(|(_, seconds)| seconds).sum::<f64>();
        for (mode, seconds) in
            work.into_iter().chain([("idle", cpu.idle), ("iowait", cpu.iowait), ("steal", cpu.steal)])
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
    ] {
        page.add(name, "Value of /proc/meminfo.", labels, bytes);
    }
    let (root, used) = (labels.with("id", "/"), memory.total.saturating_sub(memory.free));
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
