//! Series of containers, with the names and labels of cAdvisor, which existing dashboards query.

use super::page::{Labels, Page, to_seconds};
use wharf_cluster::{
    access::{Action, Rights, find_service_owner},
    model::{Node, Task},
    state::State,
};
use wharf_engine::{container_id, describe_task};
use wharf_proto::v1::{NodeUsage, Usage};

/// Labels of Compose, which dashboards use beside those of Swarm. Others could have any number of values.
const COMPOSE_LABELS: [&str; 2] = ["com.docker.compose.project", "com.docker.compose.service"];
/// Period of the limits of CPU time, in microseconds.
const CPU_PERIOD: u64 = 100_000;

/// Adds the containers of a node that a reader may see.
pub(super) fn add_containers(
    page: &mut Page,
    state: &State,
    rights: &Rights,
    node: &Node,
    usage: &NodeUsage,
) {
    for (id, counters) in &usage.containers {
        let task = id.parse().ok().and_then(|id| state.task(id)).filter(|task| task.node == Some(node.id));
        if let Some(task) = task
            && let Some(labels) = create_labels(state, rights, node, task)
        {
            add_counters(page, &labels, counters);
            add_settings(page, &labels, state, task);
        }
    }
}

/// Returns `None` if the reader may not see the task.
fn create_labels(state: &State, rights: &Rights, node: &Node, task: &Task) -> Option<Labels> {
    let (service, container) = (state.service(task.service)?, &state.template_of(task)?.container);
    let stack = find_service_owner(&service.name, &service.spec);
    rights.allows(Action::Read, stack).then_some(())?;
    let (name, swarm_labels) = describe_task(&service.name, task);
    let labels = Labels::default()
        .with("instance", &node.name)
        // Dashboards select containers by this beginning of their cgroup.
        .with("id", &format!("/docker/{}", container_id(task.id)))
        .with("name", &name)
        .with("image", container.image.split('@').next().unwrap_or_default())
        .with("stack", stack)
        .with("service", &service.name.to_string())
        .with("task", &state.task_name(task));
    let compose_labels =
        COMPOSE_LABELS.into_iter().filter_map(|key| Some((key, container.labels.get(key)?.clone())));
    let add = |labels: Labels, (key, value): (&str, String)| {
        labels.with(&format!("container_label_{}", key.replace('.', "_")), &value)
    };
    Some(swarm_labels.into_iter().chain(compose_labels).fold(labels, add))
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

fn add_settings(page: &mut Page, labels: &Labels, state: &State, task: &Task) {
    if let Some(started) = task.status.started {
        page.add("container_start_time_seconds", "Start of the program.", labels, to_seconds(started.0, 1e3));
    }
    let nano_cpus = state.template_of(task).map_or(0, |template| template.resources.limits.nano_cpus);
    if nano_cpus > 0 {
        let quota = nano_cpus / (1_000_000_000 / CPU_PERIOD);
        page.add("container_spec_cpu_quota", "Microseconds of CPU time in each period.", labels, quota);
        page.add("container_spec_cpu_period", "Microseconds of a period.", labels, CPU_PERIOD);
    }
}
