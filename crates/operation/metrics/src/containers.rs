//! Prometheus series of containers. They have the names and labels that cAdvisor would give them under Docker
//! Swarm, so that existing dashboards work.

use crate::page::{Labels, Page, to_seconds};
use wharf_model::{ContainerSpec, Resources, ids::Timestamp};
use wharf_proto::{
    display::strip_digest,
    docker_names::{SwarmTask, container_id},
    v1::Usage,
};

/// Labels of Compose that dashboards use beside the labels of Swarm. Other container labels are not exported,
/// because their cardinality is unbounded.
const COMPOSE_LABELS: [&str; 2] = ["com.docker.compose.project", "com.docker.compose.service"];
/// Period of the limits of CPU time, in microseconds.
const CPU_PERIOD: u64 = 100_000;

/// Container of a task.
pub struct Container<'a> {
    /// Its task.
    pub task: SwarmTask<'a>,
    /// Name of the task, such as `shop/web.1`.
    pub name: &'a str,
    /// Stack that owns it.
    pub stack: &'a str,
    /// Its settings.
    pub spec: &'a ContainerSpec,
    /// Its limits.
    pub resources: &'a Resources,
    /// Time at which its process was started, in milliseconds since 1970.
    pub started: Option<Timestamp>,
}

/// Adds the series of a container. `node` are the labels of its node.
pub fn add_container(page: &mut Page, node: &Labels, container: &Container<'_>, usage: &Usage) {
    let labels = &create_labels(node, container);
    add_counters(page, labels, usage);
    if let Some(started) = container.started {
        page.add("container_start_time_seconds", "Start of the program.", labels, to_seconds(started.0, 1e3));
    }
    let nano_cpus = container.resources.limits.nano_cpus;
    if nano_cpus > 0 {
        // `nano_cpus` counts billionths of a CPU. Half a CPU gives a quota of 50,000 µs in each period.
        let quota = nano_cpus / (1_000_000_000 / CPU_PERIOD);
        page.add("container_spec_cpu_quota", "Microseconds of CPU time in each period.", labels, quota);
        page.add("container_spec_cpu_period", "Microseconds of a period.", labels, CPU_PERIOD);
    }
}

fn create_labels(node: &Labels, container: &Container<'_>) -> Labels {
    let Container { task, spec, .. } = container;
    let (name, swarm_labels) = task.describe_container();
    let mut labels = node
        // Dashboards select containers by this beginning of their cgroup.
        .with("id", &format!("/docker/{}", container_id(task.id)))
        .with("name", &name)
        .with("image", strip_digest(&spec.image))
        .with("stack", container.stack)
        .with("service", task.service)
        .with("task", container.name);
    let compose_labels =
        COMPOSE_LABELS.into_iter().filter_map(|key| Some((key, spec.labels.get(key)?.clone())));
    for (key, value) in swarm_labels.into_iter().chain(compose_labels) {
        labels = labels.with(&format!("container_label_{}", key.replace('.', "_")), &value);
    }
    labels
}

fn add_counters(page: &mut Page, labels: &Labels, usage: &Usage) {
    let seconds = |nanos| to_seconds(nanos, 1e9);
    page.add("container_last_seen", "Time of the measurement.", labels, seconds(usage.at));
    page.add(
        "container_cpu_usage_seconds_total",
        "CPU time.",
        &labels.with("cpu", "total"),
        seconds(usage.cpu),
    );
    if let Some(cpu) = &usage.cpu_details {
        page.add("container_cpu_user_seconds_total", "CPU time in user mode.", labels, seconds(cpu.user));
        page.add(
            "container_cpu_system_seconds_total",
            "CPU time in the kernel.",
            labels,
            seconds(cpu.kernel),
        );
        page.add("container_cpu_cfs_periods_total", "Periods of the CPU limit.", labels, cpu.periods);
        page.add(
            "container_cpu_cfs_throttled_periods_total",
            "Periods that reached the limit.",
            labels,
            cpu.throttled_periods,
        );
        page.add(
            "container_cpu_cfs_throttled_seconds_total",
            "Time waited at the limit.",
            labels,
            seconds(cpu.throttled),
        );
    }
    let mut add = |name, help, value: u64| page.add(name, help, labels, value);
    add(
        "container_memory_usage_bytes",
        "Memory, with the page cache.",
        usage.memory.saturating_add(usage.reclaimable_memory),
    );
    add("container_memory_working_set_bytes", "Memory, without inactive page cache.", usage.memory);
    add("container_memory_rss", "Anonymous memory in bytes.", usage.anonymous_memory);
    add("container_memory_cache", "Page cache in bytes.", usage.page_cache);
    add("container_spec_memory_limit_bytes", "Limit of memory; 0 for none.", usage.memory_limit);
    add("container_fs_reads_bytes_total", "Bytes read from all disks.", usage.bytes_read);
    add("container_fs_writes_bytes_total", "Bytes written to all disks.", usage.bytes_written);
    add("container_threads", "Processes and threads.", usage.pids);
    // Dashboards for Swarm count containers by this metric.
    page.add("container_tasks_state", "Processes and threads.", &labels.with("state", "any"), usage.pids);
    for (interface, traffic) in &usage.interfaces {
        let labels = labels.with("interface", interface);
        let mut add = |name, help, value: u64| page.add(name, help, &labels, value);
        add("container_network_receive_bytes_total", "Received bytes.", traffic.received_bytes);
        add("container_network_transmit_bytes_total", "Sent bytes.", traffic.sent_bytes);
        add("container_network_receive_packets_total", "Received packets.", traffic.received_packets);
        add("container_network_transmit_packets_total", "Sent packets.", traffic.sent_packets);
    }
}
