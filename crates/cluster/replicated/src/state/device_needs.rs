//! Counts the live tasks that use devices, by what they need. The scheduler expects further tasks like these.

use super::State;
use wharf_model::{Constraint, DeviceRequest, TaskTemplate};

/// Request for devices, with the other things that its task needs from the same node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeviceNeed {
    /// Placement constraints of the task.
    pub constraints: Vec<Constraint>,
    /// Devices that it requests.
    pub request: DeviceRequest,
    /// Reserved processors, in billionths.
    pub nano_cpus: u64,
    /// Reserved memory in bytes.
    pub memory: u64,
}

impl DeviceNeed {
    /// Returns one need for each request of a template.
    pub fn list(template: &TaskTemplate) -> impl Iterator<Item = DeviceNeed> {
        template.container.devices.requests.iter().map(move |request| DeviceNeed {
            constraints: template.placement.constraints.clone(),
            request: request.clone(),
            nano_cpus: template.resources.reservations.nano_cpus,
            memory: template.resources.reservations.memory,
        })
    }
}

impl State {
    /// Returns the needs of the tasks that have a node and have not ended, each with the number of its tasks.
    pub fn device_needs(&self) -> impl Iterator<Item = (&DeviceNeed, u64)> {
        self.device_needs.iter().map(|(need, tasks)| (need, *tasks))
    }

    pub(super) fn add_device_needs(&mut self, template: &TaskTemplate) {
        for need in DeviceNeed::list(template) {
            *self.device_needs.entry(need).or_default() += 1;
        }
    }

    pub(super) fn remove_device_needs(&mut self, template: &TaskTemplate) {
        for need in DeviceNeed::list(template) {
            let Some(tasks) = self.device_needs.get_mut(&need) else { continue };
            *tasks -= 1;
            if *tasks == 0 {
                self.device_needs.remove(&need);
            }
        }
    }
}
