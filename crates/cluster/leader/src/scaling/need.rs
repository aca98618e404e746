//! Calculates how many tasks the present load of a service needs.
//!
//! The calculation divides the load of the whole service by the target for one task. Unlike an average, this
//! sum does not depend on the number of tasks, so tasks that are still starting cause no further ones.

use super::{Loads, TaskLoad, wake_reasons::WakeReason};
use std::{collections::BTreeMap, time::Duration};
use wharf_model::{ScalePolicy, ScalingObstacle, Service, Slot, TaskState, count_replicas, ids::Timestamp};
use wharf_replicated::{sleep::has_users, state::State};
use wharf_units::{format_bytes, format_cpus};

/// Share in percent by which the load may exceed the target before a task is added.
const TOLERANCE: u128 = 10;
/// Time for which a new task counts with at most the target. Many programs are busy with their own start.
const WARM_UP: Duration = Duration::from_secs(10);

/// Function that writes an amount with its unit.
type Format = fn(u64) -> String;

/// Tasks that a service needs at one moment.
pub(super) struct Need {
    /// Number of tasks, without regard to the limits.
    pub(super) tasks: u32,
    /// Explanation of the number, for users.
    pub(super) reason: String,
    /// Reason why the real need may be higher.
    pub(super) doubt: Option<ScalingObstacle>,
}

/// Resources that the running tasks of a service use together.
struct TotalLoad {
    used: TaskLoad,
    /// False if the real load may be higher: a task has not been measured, or none runs although the service
    /// is awake.
    is_complete: bool,
}

/// Returns what a service needs. It is more than the service has only if the load exceeds the tolerance.
pub(super) fn find_need(
    state: &State,
    service: &Service,
    policy: &ScalePolicy,
    loads: &Loads,
    wake_reason: Option<&WakeReason>,
    now: Timestamp,
) -> Need {
    let replicas = count_replicas(&service.spec);
    let TotalLoad { used, is_complete: has_all_tasks } = sum_tasks(state, service, policy, loads, now);
    // `loads.traffic` has an entry for each scaled service that an HTTP route leads to.
    let has_route = loads.traffic.contains_key(&service.id);
    let traffic = loads.traffic.get(&service.id).copied().unwrap_or_default();
    // Each entry has the measured load, the target for one task (0 for none), and the format of both. The
    // highest need wins.
    let targets: [(u64, u64, Format); 3] = [
        (used.nano_cpus, policy.nano_cpus, describe_cpus),
        (used.memory, policy.memory, describe_memory),
        (traffic.milli_requests, policy.milli_requests, describe_requests),
    ];
    let by_targets =
        targets.into_iter().filter(|(_, target, _)| *target > 0).map(|(load, target, format)| {
            let reason =
                format!("the load is {}, and the target for a task is {}", format(load), format(target));
            (count_tasks(load, target, replicas), reason)
        });
    let (mut tasks, mut reason) = by_targets.max_by_key(|(tasks, _)| *tasks).unwrap_or_default();
    // A service with `min: 0` sleeps without any task while it is idle. Whether its last task stays does not
    // depend on the load, but on `wake_reason`: whether anything needs the service.
    if policy.min == 0 && tasks <= 1 {
        tasks = u32::from(wake_reason.is_some());
        // The wake reason explains a wake-up. When several tasks become one, the figures of the load explain
        // it better, if there are any.
        if let Some(wake_reason) = wake_reason
            && (replicas == 0 || reason.is_empty())
        {
            reason = wake_reason.to_string();
        }
    }
    // A service needs a route if its target counts requests, or if it can sleep and no other service would
    // wake it.
    let lacks_route =
        !has_route && (policy.milli_requests > 0 || (policy.min == 0 && !has_users(state, service)));
    let counts_requests = has_route && (policy.milli_requests > 0 || policy.min == 0);
    let doubt = if lacks_route {
        Some(ScalingObstacle::NoRoute)
    } else if counts_requests && !loads.has_all_traffic {
        Some(ScalingObstacle::UncountedRequests)
    } else {
        (policy.measures_tasks() && !has_all_tasks).then_some(ScalingObstacle::UnmeasuredTasks)
    };
    Need { tasks, reason, doubt }
}

/// Returns the number of tasks that keeps each within the target. `replicas` stays if it is nearly enough.
fn count_tasks(load: u64, target: u64, replicas: u32) -> u32 {
    let tasks = u32::try_from(load.div_ceil(target)).unwrap_or(u32::MAX);
    let is_tolerated =
        u128::from(load) * 100 <= u128::from(target) * u128::from(replicas) * (100 + TOLERANCE);
    if is_tolerated { tasks.min(replicas) } else { tasks }
}

fn describe_cpus(nano_cpus: u64) -> String {
    format!("{} CPUs", format_cpus(round(nano_cpus, 1_000_000)))
}

fn describe_memory(bytes: u64) -> String {
    format!("{} of memory", format_bytes(bytes))
}

fn describe_requests(milli_requests: u64) -> String {
    format!("{} requests per second", round(milli_requests, 1) as f64 / 1000.0)
}

/// Rounds a number to a multiple of `unit`, and to three significant digits: 12,345 becomes 12,300.
fn round(number: u64, unit: u64) -> u64 {
    let step = unit.max(10_u64.pow(number.checked_ilog10().unwrap_or(0).saturating_sub(2)));
    number.saturating_add(step / 2) / step * step
}

/// Adds up what the running tasks of a service use.
fn sum_tasks(
    state: &State,
    service: &Service,
    policy: &ScalePolicy,
    loads: &Loads,
    now: Timestamp,
) -> TotalLoad {
    let mut sum = TaskLoad::default();
    let mut is_complete = true;
    let mut has_task = false;
    // A slot has two tasks while one replaces the other. They share the work, but each has all the memory.
    let mut memory: BTreeMap<Slot, u64> = BTreeMap::new();
    let tasks = state.tasks_of(service.id);
    for task in tasks.filter(|task| task.is_wanted() && task.status.state == TaskState::Running) {
        has_task = true;
        let Some(mut load) = loads.tasks.get(&task.id).copied() else {
            is_complete = false;
            continue;
        };
        if task.status.running.is_some_and(|since| now.duration_since(since) < WARM_UP) {
            load.nano_cpus = load.nano_cpus.min(policy.nano_cpus);
            load.memory = load.memory.min(policy.memory);
        }
        sum.nano_cpus = sum.nano_cpus.saturating_add(load.nano_cpus);
        let of_slot = memory.entry(task.slot).or_default();
        *of_slot = load.memory.max(*of_slot);
    }
    sum.memory = memory.into_values().fold(0, u64::saturating_add);
    // Tasks that keep failing use nothing, whatever the load is. So without a running task, the load is
    // unknown.
    TotalLoad { used: sum, is_complete: is_complete && (has_task || service.spec.is_asleep()) }
}
