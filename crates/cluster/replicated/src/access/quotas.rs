//! Measures what the stacks of a quota use, and rejects commands that would exceed the quota.
//!
//! The usage of a service is the larger of two amounts: what its spec declares, whether or not the tasks run,
//! and what its tasks on nodes use, including tasks that are still stopping. A command is only rejected if it
//! raises a sum above the limit, so a stack that is already over its quota can still shrink.

use super::{Privilege, Refusal, Rights, check_privilege, find_service_owner, privileges::has_priority};
use crate::{event::Event, state::State};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
};
use wharf_model::{
    DesiredState, KernelSettings, Mode, Port, PortMode, Quota, Reservation, Resources, Service, ServiceName,
    ServiceSpec, TaskTemplate,
};

/// Largest number of services that an error names.
const MAX_NAMED: usize = 5;
/// The kernel's default period of a CPU limit, in microseconds.
const DEFAULT_CPU_PERIOD: u64 = 100_000;

/// Amounts that services use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Sum of the CPU limits, in billionths of a CPU.
    pub nano_cpus: u64,
    /// Sum of the memory limits in bytes.
    pub memory: u64,
    /// Number of tasks.
    pub tasks: u64,
    /// Number of published ports.
    pub ports: u64,
}

impl Usage {
    /// Returns the sum of two usages.
    #[must_use]
    pub fn plus(self, other: Usage) -> Usage {
        self.combine(other, u64::saturating_add)
    }

    /// Applies an operation, such as the maximum, to each amount of two usages.
    fn combine(self, other: Usage, operation: fn(u64, u64) -> u64) -> Usage {
        Usage {
            nano_cpus: operation(self.nano_cpus, other.nano_cpus),
            memory: operation(self.memory, other.memory),
            tasks: operation(self.tasks, other.tasks),
            ports: operation(self.ports, other.ports),
        }
    }
}

/// Amount that a quota limits.
struct Resource {
    name: &'static str,
    limit: fn(&Quota) -> Option<u64>,
    amount: fn(&Usage) -> u64,
    format: fn(u64) -> String,
}

const RESOURCES: [Resource; 4] = [
    Resource {
        name: "CPUs",
        limit: |quota| quota.nano_cpus,
        amount: |usage| usage.nano_cpus,
        format: format_cpus,
    },
    Resource {
        name: "memory",
        limit: |quota| quota.memory,
        amount: |usage| usage.memory,
        format: |bytes| format!("{} MiB", bytes.div_ceil(1 << 20)),
    },
    Resource {
        name: "tasks",
        limit: |quota| quota.tasks,
        amount: |usage| usage.tasks,
        format: |number| number.to_string(),
    },
    Resource {
        name: "published ports",
        limit: |quota| quota.ports,
        amount: |usage| usage.ports,
        format: |number| number.to_string(),
    },
];

/// Formats a number of CPUs with up to three decimals, rounded up: 1,500,000,000 becomes `1.5`.
fn format_cpus(nano_cpus: u64) -> String {
    let thousandths = nano_cpus.div_ceil(1_000_000);
    format!("{}.{:03}", thousandths / 1000, thousandths % 1000)
        .trim_end_matches('0')
        .trim_end_matches('.')
        .to_owned()
}

/// Returns the usage of each service to which a quota applies.
#[must_use]
pub fn measure_usage<'a>(state: &'a State, quota: &Quota) -> BTreeMap<&'a ServiceName, Usage> {
    let mut usages: BTreeMap<&ServiceName, Usage> = BTreeMap::new();
    for service in state.services().filter(|service| applies_to(quota, &service.name, &service.spec)) {
        let usage = measure_declared(state, service).combine(measure_running(state, service), u64::max);
        if usage != Usage::default() {
            // Usages are added up by name, because a service that is being removed may have the same name as
            // a new one.
            let sum = usages.entry(&service.name).or_default();
            *sum = sum.plus(usage);
        }
    }
    usages
}

/// Returns what the tasks of a service use on their nodes. Ports are left out, and only counted for the spec.
fn measure_running(state: &State, service: &Service) -> Usage {
    // A lost task is on a node that went down, and another task fills its slot.
    let placed =
        state.tasks_of(service.id).filter(|task| task.node.is_some() && !task.is_final() && !task.lost);
    // A task that only has to be `Ready` waits for its predecessor to stop, and uses nothing yet.
    let started = placed.filter(|task| task.desired != DesiredState::Ready);
    started
        .filter_map(|task| state.template_of(task))
        .map(|template| Usage { ports: 0, ..measure_tasks(template, 1) })
        .fold(Usage::default(), Usage::plus)
}

/// Returns the usage that the spec of a service declares, or nothing if the service will start no more tasks.
fn measure_declared(state: &State, service: &Service) -> Usage {
    // A run is a service with a single task that is never replaced, as from `wharf run`. A standalone
    // container is a run too, but it can be started again, so it keeps counting.
    let has_ended = service.is_run()
        && !service.is_standalone()
        && state.tasks_of(service.id).all(|task| task.is_final());
    if service.removing || has_ended {
        Usage::default()
    } else {
        measure_spec(state, &service.name, &service.spec)
    }
}

/// Returns the highest usage that a spec can cause, including the additional tasks of a canary.
fn measure_spec(state: &State, name: &ServiceName, spec: &ServiceSpec) -> Usage {
    let tasks = match spec.mode {
        // A service that is scaled to zero until a request wakes it keeps one task in the quota, so that
        // waking it always succeeds.
        _ if spec.is_asleep() => 1,
        // A job runs at most `concurrent` tasks at a time. This does not hold for a job with a schedule or
        // with parameters (`has_runs`), which can use all its slots at once.
        Mode::ReplicatedJob { completions, concurrent } if concurrent > 0 && !spec.has_runs() => {
            completions.min(concurrent).into()
        }
        Mode::Replicated { replicas: count } | Mode::ReplicatedJob { completions: count, .. } => count.into(),
        Mode::Global | Mode::GlobalJob => state.nodes().count() as u64,
    };
    let Some(canary) = &spec.canary else { return measure_tasks(&spec.template, tasks) };
    // A canary may run for any time. Until its promotion, new slots get an old version (the "proven" one),
    // which may have higher limits. So all slots are counted with the highest limits of the versions in use.
    let mut slots = measure_tasks(&spec.template, tasks);
    if let Some(service) = state.service_named(name) {
        let wanted = state.tasks_of(service.id).filter(|task| task.is_wanted());
        let versions: BTreeSet<u64> =
            wanted.map(|task| task.template_version).chain([service.find_proven_version()]).collect();
        for old in versions.iter().filter_map(|version| service.templates.get(version)) {
            slots = slots.combine(measure_tasks(&old.spec, tasks), u64::max);
        }
    }
    // Canary tasks run in addition to the slots, but add no ports. If they write data, they take the place of
    // old tasks instead.
    let writes_data = spec.template.container.writes_data();
    let canary_tasks = if writes_data {
        0
    } else {
        canary.count_tasks(u32::try_from(tasks).unwrap_or(u32::MAX), writes_data)
    };
    slots.plus(Usage { ports: 0, ..measure_tasks(&spec.template, canary_tasks.into()) })
}

/// Returns the usage of this number of tasks of a template. Each counts with the larger of its limit and its
/// reservation.
fn measure_tasks(template: &TaskTemplate, tasks: u64) -> Usage {
    let limits = find_limits(&template.resources, &template.container.kernel_settings);
    let reserved = template.resources.reservations;
    // A port in host mode without a fixed number gets another number for each task. Other ports count once.
    let count_port =
        |port: &Port| if port.mode == PortMode::Host && port.published.is_none() { tasks } else { 1 };
    Usage {
        nano_cpus: limits.nano_cpus.max(reserved.nano_cpus).saturating_mul(tasks),
        memory: limits.memory.max(reserved.memory).saturating_mul(tasks),
        tasks,
        ports: template.container.ports.iter().map(count_port).sum(),
    }
}

/// Returns the limits of a container, where 0 means unlimited. Its CPU time can be limited in two ways: by
/// `cpus` in `resources`, and by `cpu_quota` in `settings`. The higher limit counts.
fn find_limits(resources: &Resources, settings: &KernelSettings) -> Reservation {
    let period = if settings.cpu_period == 0 { DEFAULT_CPU_PERIOD } else { settings.cpu_period };
    let nano_cpus = match u64::try_from(settings.cpu_quota) {
        Ok(quota) => resources.limits.nano_cpus.max(quota.saturating_mul(1_000_000_000) / period),
        // A negative quota means unlimited.
        Err(_) => 0,
    };
    Reservation { nano_cpus, memory: resources.limits.memory }
}

/// Checks that the events of a command keep all stacks within their quotas.
pub(crate) fn check_usage(state: &State, events: &[Event]) -> Result<(), Refusal> {
    let changed: Vec<(&ServiceName, &ServiceSpec)> = events
        .iter()
        .filter_map(|event| match event {
            Event::ServiceCreated { name, spec, .. } => Some((name, &**spec)),
            Event::ServiceUpdated { id, spec, .. } => Some((&state.service(*id)?.name, &**spec)),
            _ => None,
        })
        .collect();
    for (name, quota) in state.quotas() {
        let mut affected =
            changed.iter().filter(|(service, spec)| applies_to(quota, service, spec)).peekable();
        if affected.peek().is_none() {
            continue;
        }
        // Start from the present usage, subtract the old specs, and add the new specs.
        let before = measure_usage(state, quota);
        let mut after = before.clone();
        // The old specs of removed and updated services no longer count, even while their tasks stop. So a
        // stack at its limit can replace one service with another.
        for event in events {
            if let Event::ServiceRemoving { id, .. } | Event::ServiceUpdated { id, .. } = event
                && let Some(service) = state.service(*id)
                && let Some(usage) = after.get_mut(&service.name)
            {
                *usage = usage.combine(measure_declared(state, service), u64::saturating_sub);
            }
        }
        for (service, spec) in affected {
            let usage = measure_spec(state, service, spec);
            // A service that lacks the limits which the quota demands can still be scaled down.
            let keeps_template =
                state.service_named(service).is_some_and(|old| old.spec.template == spec.template);
            let only_scales_down =
                keeps_template && usage.tasks <= before.get(service).map_or(0, |old| old.tasks);
            if !only_scales_down {
                check_has_limits(name, quota, service, spec)?;
            }
            let sum = after.entry(service).or_default();
            *sum = sum.plus(usage);
        }
        RESOURCES.iter().try_for_each(|resource| resource.check(name, quota, &before, &after))?;
    }
    Ok(())
}

/// Returns the limits that a quota demands and a service lacks: `cpus` and `memory`.
#[must_use]
pub fn list_missing_limits(quota: &Quota, spec: &ServiceSpec) -> Vec<&'static str> {
    let container = &spec.template.container;
    let limits = find_limits(&spec.template.resources, &container.kernel_settings);
    // Each entry has the key, the quota's maximum, and the container's limit, where 0 means unlimited.
    let all = [("cpus", quota.nano_cpus, limits.nano_cpus), ("memory", quota.memory, limits.memory)];
    // A command in another service's container (`exec_in`) has no container that could be limited.
    let missing = all
        .into_iter()
        .filter(|(_, allowed, limit)| allowed.is_some() && *limit == 0 && container.exec_in.is_none());
    missing.map(|(key, ..)| key).collect()
}

fn check_has_limits(
    name: &str,
    quota: &Quota,
    service: &ServiceName,
    spec: &ServiceSpec,
) -> Result<(), Refusal> {
    let keys = list_missing_limits(quota, spec);
    if keys.is_empty() {
        return Ok(());
    }
    Err(Refusal::new(format!(
        "quota {name} limits {}, so {service} needs a limit: set deploy.resources.limits.{}, or --{} for a container",
        keys.join(" and ").replace("cpus", "CPUs"),
        keys.join(" and ."),
        keys.join(" and --")
    )))
}

impl Resource {
    /// Fails if the sum of this resource grows, and ends above the limit. The error names the largest
    /// consumers.
    fn check(
        &self,
        name: &str,
        quota: &Quota,
        before: &BTreeMap<&ServiceName, Usage>,
        after: &BTreeMap<&ServiceName, Usage>,
    ) -> Result<(), Refusal> {
        let sum = |services: &BTreeMap<&ServiceName, Usage>| {
            services.values().map(self.amount).fold(0, u64::saturating_add)
        };
        let Some(limit) = (self.limit)(quota) else { return Ok(()) };
        if sum(after) <= limit || sum(after) <= sum(before) {
            return Ok(());
        }
        let mut consumers: Vec<(u64, &ServiceName)> =
            after.iter().map(|(service, usage)| ((self.amount)(usage), *service)).collect();
        consumers.retain(|(amount, _)| *amount > 0);
        consumers.sort_by_key(|(amount, _)| std::cmp::Reverse(*amount));
        let named: Vec<String> = consumers
            .iter()
            .take(MAX_NAMED)
            .map(|(amount, service)| format!("{service} {}", (self.format)(*amount)))
            .collect();
        let mut list = named.join(", ");
        if consumers.len() > MAX_NAMED {
            // Writing to a string cannot fail.
            let _ = write!(list, " and {} more", consumers.len() - MAX_NAMED);
        }
        Err(Refusal::new(format!(
            "quota {name} limits {} to {}, and this change needs {} ({list}); use less, or ask an admin to raise it",
            self.name,
            (self.format)(limit),
            (self.format)(sum(after))
        )))
    }
}

/// Checks new limits for an existing container (`docker update`). Only the container's node stores the new
/// limits, so the quota keeps counting the limits in the spec. They must therefore not rise.
///
/// # Errors
/// When a limit rises under a quota, or the settings need a permit.
pub fn check_new_limits(
    state: &State,
    rights: &Rights,
    service: &Service,
    resources: Option<&Resources>,
    settings: Option<&KernelSettings>,
) -> Result<(), Refusal> {
    let name = &service.name;
    let template = &service.spec.template;
    if !rights.is_admin() && settings.is_some_and(has_priority) {
        check_privilege(
            state,
            find_service_owner(name, &service.spec),
            &format!("container {name}"),
            &Privilege::new("priority", ""),
        )?;
    }
    let counted = find_limits(&template.resources, &template.container.kernel_settings);
    let wanted = find_limits(
        resources.unwrap_or(&template.resources),
        settings.unwrap_or(&template.container.kernel_settings),
    );
    // Both `resources` and `settings` can limit the CPU. If the request has only one of them, the node keeps
    // the other from an earlier update, which is unknown here. So such a request is refused under a CPU
    // quota.
    let is_partial = resources.is_some() != settings.is_some();
    // A limit of 0 means unlimited.
    let rises = |wanted: u64, counted: u64| counted != 0 && (wanted == 0 || wanted > counted);
    let is_exceeded = |quota: &Quota| {
        (quota.nano_cpus.is_some() && (is_partial || rises(wanted.nano_cpus, counted.nano_cpus)))
            || (quota.memory.is_some() && rises(wanted.memory, counted.memory))
    };
    match state.quotas().find(|(_, quota)| applies_to(quota, name, &service.spec) && is_exceeded(quota)) {
        Some((quota, _)) => Err(Refusal::new(format!(
            "quota {quota} has counted the limits of {name}: create it again to raise them"
        ))),
        None => Ok(()),
    }
}

fn applies_to(quota: &Quota, name: &ServiceName, spec: &ServiceSpec) -> bool {
    let stack = find_service_owner(name, spec);
    quota.stacks.iter().any(|pattern| pattern.matches(stack))
}
