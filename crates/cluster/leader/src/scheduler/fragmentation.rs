//! Rates nodes by the fragmentation of their devices, such as GPUs, that a placement would cause.
//!
//! A free part of a device is useless for a task if it is too small, or if its node lacks the CPUs or the
//! memory. For example, a task that takes the last memory of a node makes the node's free GPUs useless. The
//! tasks that run or wait in the cluster serve as a sample of future tasks (`Demand`). `rate_node` measures
//! how much of the node's devices these tasks could use before and after the placement, and the node with the
//! smallest loss is the best.
//!
//! This extends "fragmentation gradient descent" (Weng et al., USENIX ATC 2023) by memory, and by the number
//! of tasks for which the CPUs and the memory suffice.

use super::cluster_view::NodeEntry;
use crate::ranking::DeviceFit;
use std::{cmp::Reverse, collections::BTreeMap};
use wharf_model::{Constraint, DeviceRequest, Reservation, TaskTemplate, choose_devices};
use wharf_replicated::state::{DeviceNeed, State, eligibility::is_met};

/// Number of the most frequent needs that count. It limits the time for each node.
const MAX_NEEDS: usize = 64;
/// Difference of two losses below which they may count as equal: a hundredth of a device in each of the two
/// measures.
const LOSS_STEP: u64 = 20;

/// Most frequent needs of the tasks with devices.
#[derive(Default)]
pub(super) struct Demand {
    classes: Vec<Class>,
    /// Sum of the tasks of all needs.
    tasks: u64,
}

/// Needs that accept the same devices of the same nodes.
struct Class {
    constraints: Vec<Constraint>,
    /// Request of any of the needs.
    request: DeviceRequest,
    needs: Vec<Need>,
}

/// Amounts that some tasks need.
struct Need {
    tasks: u64,
    /// Number of devices; `None` means all.
    count: Option<u32>,
    /// Thousandths of each device.
    share: u64,
    reservation: Reservation,
}

/// Devices, CPUs and memory that are left on a node.
struct FreeCapacity {
    /// Thousandths of each device.
    parts: Vec<u64>,
    resources: Reservation,
}

impl Demand {
    /// Collects the needs of the tasks that have a node, or wait for one.
    pub(super) fn new(state: &State) -> Self {
        let mut waiting: Vec<(DeviceNeed, u64)> = Vec::new();
        for (service, version) in state.unplaced_groups() {
            let template = state.service(service).and_then(|service| service.templates.get(&version));
            for need in template.into_iter().flat_map(|template| DeviceNeed::list(&template.spec)) {
                waiting.push((need, state.unplaced_tasks_of(service, version).count() as u64));
            }
        }
        let mut counts: BTreeMap<&DeviceNeed, u64> = state.device_needs().collect();
        for (need, tasks) in &waiting {
            *counts.entry(need).or_default() += tasks;
        }
        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_, tasks)| Reverse(*tasks));
        let mut demand = Demand::default();
        for (need, tasks) in counts.into_iter().take(MAX_NEEDS) {
            demand.add_need(need, tasks);
        }
        demand
    }

    fn add_need(&mut self, need: &DeviceNeed, tasks: u64) {
        let DeviceNeed { constraints, request, nano_cpus, memory } = need;
        let reservation = Reservation { nano_cpus: *nano_cpus, memory: *memory };
        let need = Need { tasks, count: request.count(), share: request.share().into(), reservation };
        let is_same =
            |class: &Class| class.constraints == *constraints && class.request.devices() == request.devices();
        match self.classes.iter().position(is_same) {
            Some(position) => self.classes[position].needs.push(need),
            None => {
                let constraints = constraints.clone();
                let request = request.clone();
                self.classes.push(Class { constraints, request, needs: vec![need] });
            }
        }
        self.tasks += tasks;
    }

    /// Rates a node that can run a task of `template`.
    pub(super) fn rate_node(&self, entry: &NodeEntry<'_>, template: &TaskTemplate) -> DeviceFit {
        let node = entry.node;
        let machine = &entry.node.description;
        let requests = &template.container.devices.requests;
        let takes_nothing = requests.is_empty() && template.resources.reservations == Reservation::default();
        if self.tasks == 0 || machine.devices.is_empty() || takes_nothing {
            return DeviceFit::default();
        }
        let capacity = Reservation { nano_cpus: machine.nano_cpus, memory: machine.memory };
        let before = FreeCapacity {
            parts: machine.devices.iter().map(|device| entry.load.find_free_part(device)).collect(),
            resources: subtract(capacity, entry.reserved()),
        };
        let mut after = FreeCapacity {
            parts: before.parts.clone(),
            resources: subtract(before.resources, template.resources.reservations),
        };
        let chosen =
            choose_devices(&Vec::from_iter(requests), &machine.devices, |device| before.parts[device]);
        for (device, share) in chosen.unwrap_or_default() {
            after.parts[device] = after.parts[device].saturating_sub(share.into());
        }
        let list_accepted = |request: &DeviceRequest| {
            Vec::from_iter(
                (0..machine.devices.len()).filter(|device| request.accepts(&machine.devices[*device])),
            )
        };
        let mut loss: u64 = 0;
        for class in &self.classes {
            if !class.constraints.iter().all(|constraint| is_met(constraint, node)) {
                continue;
            }
            let accepted = list_accepted(&class.request);
            for need in &class.needs {
                let lost =
                    need.measure_use(&before, &accepted).saturating_sub(need.measure_use(&after, &accepted));
                loss = loss.saturating_add(lost.saturating_mul(need.tasks));
            }
        }
        let average_loss = loss / self.tasks;
        let left = requests.iter().flat_map(list_accepted).map(|device| after.parts[device]);
        DeviceFit {
            // Rounded to the nearest step.
            loss: (average_loss + LOSS_STEP / 2) / LOSS_STEP,
            left: left.fold(0, u64::saturating_add),
        }
    }
}

impl Need {
    /// Returns how useful the `accepted` devices of a node are for tasks with this need, in thousandths of a
    /// device. It is 0 if no such task fits. Otherwise, it is the sum of two measures:
    ///
    /// 1. the free parts of the devices that are large enough for such a task
    /// 2. as much of these parts as such tasks could take before the node's CPUs or memory run out
    fn measure_use(&self, capacity: &FreeCapacity, accepted: &[usize]) -> u64 {
        let left = capacity.resources;
        let wanted = self.reservation;
        if left.nano_cpus < wanted.nano_cpus || left.memory < wanted.memory {
            return 0;
        }
        let parts = accepted.iter().map(|device| capacity.parts[*device]).filter(|part| *part >= self.share);
        let (devices, free) = parts.fold((0_u64, 0_u64), |(devices, sum), part| (devices + 1, sum + part));
        let count = self.count.map_or(accepted.len() as u64, u64::from);
        if devices < count {
            return 0;
        }
        // A resource suffices for `left / wanted` tasks, each of which takes `count * share` thousandths. A
        // resource that the tasks do not reserve sets no limit.
        let limit = |left: u64, wanted: u64| left.saturating_mul(count * self.share).checked_div(wanted);
        let limits = [limit(left.nano_cpus, wanted.nano_cpus), limit(left.memory, wanted.memory)];
        let reachable = limits.into_iter().flatten().fold(free, u64::min);
        free + reachable
    }
}

fn subtract(from: Reservation, less: Reservation) -> Reservation {
    Reservation {
        nano_cpus: from.nano_cpus.saturating_sub(less.nano_cpus),
        memory: from.memory.saturating_sub(less.memory),
    }
}
