//! Takes *readings*: snapshots of the cumulative counters of the node and its tasks. The difference between
//! two readings is a *sample*, which has the sums (`Totals`) of that interval for the node and for each
//! replica of a service.

use std::collections::BTreeMap;
use std::time::Instant;

use wharf_model::{MAX_MEASURED_TASKS, ids::TaskId};
use wharf_proto::v1::{InterfaceUsage, Kind, NodeUsage, Usage};

use super::sample::{Sample, Subject, Totals, Value, list_series};
use crate::tasks::task::now_millis;
use crate::usage::read_usage;
use crate::worker::Worker;
use crate::worker::exit::KILLED_CODE;

/// Counters at one moment.
#[derive(Debug)]
pub(super) struct CounterSnapshot {
    /// Wall-clock time in milliseconds since 1970. It can jump, so durations are computed from `clock`.
    pub(super) at: u64,
    pub(super) clock: Instant,
    /// True for the reading at the start of the agent.
    pub(super) is_first: bool,
    pub(super) node: Resources,
    pub(super) tasks: BTreeMap<TaskId, TaskCounters>,
}

/// Use of resources by a machine or a container.
#[derive(Clone, Debug, Default)]
pub(super) struct Resources {
    /// Sums since its start.
    counters: Totals,
    /// Bytes in use.
    pub(super) memory: u64,
    /// High-water mark of a container's memory, which includes the page cache.
    highest_memory: u64,
    /// Bytes of page cache that `memory` does not include.
    reclaimable_memory: u64,
    disk: u64,
}

/// State of an assigned task.
#[derive(Debug)]
pub(super) struct TaskCounters {
    service: Subject,
    /// Time of the deployment that created the task.
    deployed: u64,
    /// Number of restarts: 1 if the task replaces one that has ended by itself, plus the restarts of a
    /// standalone container's program.
    restarts: u64,
    /// Its memory limit if the kernel has killed it for memory. Its counters are gone then.
    exceeded_limit: Option<u64>,
    /// `None` unless its container runs.
    resources: Option<Resources>,
}

impl Resources {
    pub(super) fn from_machine(usage: &NodeUsage) -> Self {
        let busy = usage.cpus.iter().map(|cpu| cpu.user + cpu.nice + cpu.system + cpu.irq + cpu.softirq);
        let mut counters = sum_traffic(&usage.interfaces);
        counters.add(Value::CpuMicros, (busy.sum::<f64>() * 1e6) as u64);
        for disk in usage.disks.values() {
            counters.add(Value::BytesRead, disk.bytes_read);
            counters.add(Value::BytesWritten, disk.bytes_written);
        }
        // The file systems are sorted by mount point. `/` comes first, so the last one contains the volumes.
        let disk = usage.file_systems.values().next_back();
        Resources {
            counters,
            memory: usage.memory.as_ref().map_or(0, |memory| memory.total.saturating_sub(memory.available)),
            disk: disk.map_or(0, |disk| disk.size.saturating_sub(disk.available)),
            ..Resources::default()
        }
    }

    fn from_container(usage: &Usage) -> Self {
        let mut counters = sum_traffic(&usage.interfaces);
        counters.add(Value::CpuMicros, usage.cpu / 1000);
        counters.add(Value::BytesRead, usage.bytes_read);
        counters.add(Value::BytesWritten, usage.bytes_written);
        let Usage { memory, highest_memory, reclaimable_memory, .. } = *usage;
        Resources { counters, memory, highest_memory, reclaimable_memory, disk: 0 }
    }

    /// Returns the highest memory of a container since the reading `earlier`, or since its start. The
    /// high-water mark shows a spike between two readings only if that has raised it.
    fn find_peak(&self, earlier: Option<&Resources>) -> u64 {
        if earlier.is_some_and(|earlier| earlier.highest_memory == self.highest_memory) {
            return self.memory;
        }
        let cache = self.reclaimable_memory.max(earlier.map_or(0, |earlier| earlier.reclaimable_memory));
        self.memory.max(self.highest_memory.saturating_sub(cache))
    }

    /// Returns the CPU time since the start in microseconds.
    pub(super) fn get_cpu_time(&self) -> u64 {
        self.counters.get(Value::CpuMicros)
    }

    /// Returns the usage in the last `millis`. `earlier` is the reading at the start of that interval, or
    /// `None` if the counters have started from zero within it.
    fn compute_use(&self, earlier: Option<&Resources>, millis: u64) -> Totals {
        let mut totals = earlier
            .map_or_else(|| self.counters.clone(), |earlier| self.counters.subtract(&earlier.counters));
        // Gauges are multiplied by the duration, so that samples can be summed and averaged.
        totals.add(Value::MemoryKibSeconds, (self.memory / 1024).saturating_mul(millis) / 1000);
        totals.add(Value::DiskKibSeconds, (self.disk / 1024).saturating_mul(millis) / 1000);
        totals
    }
}

impl TaskCounters {
    /// Returns the task's usage and restarts in the last `millis`. `before` is its state at the start of that
    /// interval, or `None` if the task is new.
    fn compute_use(&self, before: Option<&TaskCounters>, millis: u64) -> Totals {
        let mut totals = Totals::default();
        let mut restarts = self.restarts.saturating_sub(before.map_or(0, |before| before.restarts));
        if let Some(resources) = &self.resources {
            let earlier = before.and_then(|before| before.resources.as_ref());
            // The CPU time falls only if the program has started again, so that counts as a restart.
            if earlier.is_some_and(|earlier| resources.get_cpu_time() < earlier.get_cpu_time()) {
                restarts = restarts.max(1);
            }
            // A restart resets the counters, so they are then compared with zero.
            let baseline = if restarts == 0 { earlier } else { None };
            totals = resources.compute_use(baseline, millis);
            totals.peak_kib = resources.find_peak(baseline) / 1024;
        }
        if restarts > 0 || before.is_none_or(|before| before.exceeded_limit.is_none()) {
            totals.peak_kib = totals.peak_kib.max(self.exceeded_limit.unwrap_or(0) / 1024);
        }
        totals.add(Value::Restarts, restarts);
        totals
    }
}

fn sum_traffic(interfaces: &BTreeMap<String, InterfaceUsage>) -> Totals {
    let mut totals = Totals::default();
    for interface in interfaces.values() {
        totals.add(Value::BytesReceived, interface.received_bytes);
        totals.add(Value::BytesSent, interface.sent_bytes);
    }
    totals
}

impl CounterSnapshot {
    pub(super) async fn take(worker: &Worker) -> Self {
        let at = now_millis();
        let clock = Instant::now();
        let usage = Box::pin(read_usage(worker)).await;
        let mut tasks = BTreeMap::new();
        for task in worker.assignments() {
            // The origin names the task's stack, which decides who may read the measurements. Without it, the
            // task is not measured.
            let Some(origin) = &task.origin else { continue };
            let status = worker.status(task.id);
            let is_killed = status
                .as_ref()
                .and_then(|status| status.exit)
                .is_some_and(|exit| exit.oom_killed && exit.code == KILLED_CODE);
            let container = status.and_then(|status| status.container);
            let reading = TaskCounters {
                service: Subject {
                    kind: Kind::Service.into(),
                    stack: origin.stack.clone(),
                    name: task.service.clone(),
                    created: origin.service_created,
                    replica: task.name.strip_prefix(task.service.as_str()).unwrap_or_default().to_owned(),
                },
                deployed: origin.deployed,
                restarts: u64::from(origin.is_restart)
                    + container.map_or(0, |record| u64::from(record.state.restarts)),
                exceeded_limit: is_killed.then_some(task.resources.limits.memory),
                resources: usage.containers.get(&task.id.to_string()).map(Resources::from_container),
            };
            tasks.insert(task.id, reading);
        }
        CounterSnapshot { at, clock, is_first: false, node: Resources::from_machine(&usage), tasks }
    }

    /// Returns the memory in bytes of the tasks that use the most, by task id.
    pub(super) fn find_largest_tasks(&self) -> BTreeMap<u64, u64> {
        let running =
            self.tasks.iter().filter_map(|(id, task)| Some((id.0, task.resources.as_ref()?.memory)));
        let mut tasks: Vec<(u64, u64)> = running.collect();
        tasks.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        tasks.into_iter().take(MAX_MEASURED_TASKS).collect()
    }

    /// Returns what has happened from this reading to a later one.
    pub(super) fn compare(&self, later: &CounterSnapshot) -> Sample {
        let millis = u64::try_from(later.clock.duration_since(self.clock).as_millis()).unwrap_or(u64::MAX);
        let mut node = later.node.compute_use(Some(&self.node), millis);
        // A start of the agent counts as a restart of the node.
        node.add(Value::Restarts, u64::from(self.is_first));
        let mut by_subject =
            BTreeMap::from([(Subject { kind: Kind::Node.into(), ..Subject::default() }, node)]);
        for (id, task) in &later.tasks {
            let before = self.tasks.get(id);
            let mut totals = task.compute_use(before, millis);
            // A deployment is recorded when its task is first seen. No sample has recorded the tasks of the
            // agent's first reading yet, so they count as new, too.
            if before.is_none() || self.is_first {
                totals.add_deployment(task.deployed);
            }
            if totals != Totals::default() {
                by_subject.entry(task.service.clone()).or_default().add_all(&totals);
            }
        }
        Sample { start: self.at, millis, series: list_series(by_subject) }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns a reading of tasks of one service, each with its id, its restarts, and its CPU time if it
    /// runs.
    fn read(clock: Instant, tasks: &[(u64, u64, Option<u64>)]) -> CounterSnapshot {
        let service =
            Subject { kind: Kind::Service.into(), name: "shop/web".to_owned(), ..Subject::default() };
        let create = |&(id, restarts, micros): &(u64, u64, Option<u64>)| {
            let usage = micros.map(|micros| Usage { cpu: micros * 1000, memory: 2048, ..Usage::default() });
            let resources = usage.as_ref().map(Resources::from_container);
            (
                TaskId(id),
                TaskCounters {
                    service: service.clone(),
                    deployed: 100 + id,
                    restarts,
                    exceeded_limit: None,
                    resources,
                },
            )
        };
        CounterSnapshot {
            at: 0,
            clock,
            is_first: false,
            node: Resources::default(),
            tasks: tasks.iter().map(create).collect(),
        }
    }

    #[test]
    fn new_restarted_and_ended_tasks_count_with_what_they_have_used() {
        let clock = Instant::now();
        let compare = |before: &[(u64, u64, Option<u64>)], after: &[(u64, u64, Option<u64>)]| {
            let sample = read(clock, before).compare(&read(clock + Duration::from_secs(60), after));
            let totals = sample.series.into_iter().find(|series| series.subject.is(Kind::Service))?.totals;
            let values = [Value::CpuMicros, Value::MemoryKibSeconds, Value::Restarts];
            Some((values.map(|value| totals.get(value)), totals.deployments))
        };
        assert_eq!(compare(&[(1, 1, Some(50))], &[(1, 1, Some(80))]), Some(([30, 120, 0], vec![])));
        assert_eq!(compare(&[(1, 0, Some(50))], &[(1, 0, Some(7))]), Some(([7, 120, 1], vec![])));
        assert_eq!(compare(&[(1, 0, Some(50))], &[(1, 3, Some(60))]), Some(([60, 120, 3], vec![])));
        let replaced = [(1, 0, None), (2, 1, None), (3, 1, Some(9))];
        assert_eq!(compare(&[(1, 0, Some(50))], &replaced), Some(([9, 120, 2], vec![102, 103])));
        assert_eq!(compare(&[(1, 0, None)], &[(1, 0, None)]), None);
    }

    #[test]
    fn a_spike_between_readings_and_a_kill_for_memory_are_a_peak_once() {
        let create = |usage: Option<(u64, u64)>, exceeded_limit| {
            let resources = usage.map(|(highest, cache)| Resources {
                memory: 10 << 10,
                highest_memory: highest << 10,
                reclaimable_memory: cache << 10,
                ..Resources::default()
            });
            TaskCounters { service: Subject::default(), deployed: 0, restarts: 0, exceeded_limit, resources }
        };
        let measure = |before: &TaskCounters, after: &TaskCounters| after.compute_use(Some(before), 60_000);
        let (calm, spiked) = (create(Some((15, 5)), None), create(Some((95, 5)), None));
        let killed = create(None, Some(128 << 10));
        let mut sum = measure(&calm, &spiked);
        sum.add_all(&measure(&spiked, &spiked));
        assert_eq!((sum.peak_kib, measure(&spiked, &spiked).peak_kib), (90, 10));
        assert_eq!(measure(&calm, &create(Some((95, 85)), None)).peak_kib, 10, "page cache is no spike");
        assert_eq!((measure(&calm, &killed).peak_kib, measure(&killed, &killed).peak_kib), (128, 0));
    }
}
