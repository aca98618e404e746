//! Load of a node: the resources that its tasks use, and the numbers of its tasks. They are updated as tasks
//! come and go, so that the scheduler does not have to count.

use imbl::{OrdMap, OrdSet};
use std::sync::Arc;
use wharf_model::{
    Allocation, NodeDevice, PortMode, Protocol, PublishedPort, Reservation, TaskTemplate,
    ids::{ServiceId, TaskId},
};

/// Resources used by a node's live tasks: tasks that were placed there and have not ended.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeLoad {
    /// Live tasks.
    pub tasks: OrdSet<TaskId>,
    /// Sum of the reservations of all live tasks.
    pub reserved: Reservation,
    /// Ports that live tasks publish on this node only. Standalone containers publish theirs only while they
    /// run.
    pub ports: OrdSet<(u16, Protocol, TaskId)>,
    services: OrdMap<ServiceId, TaskCount>,
    /// Number of live tasks in each cluster network.
    networks: OrdMap<String, u32>,
    /// Live tasks that were asked to stop.
    stopping: OrdSet<TaskId>,
    /// Tasks that the scheduler only expects here. Their reservations are not included.
    expected: OrdSet<TaskId>,
    /// Live tasks with reserved devices.
    device_allocations: OrdMap<TaskId, Arc<Allocation>>,
    /// Thousandths of each device that live tasks have reserved. Unused devices are missing.
    device_use: OrdMap<String, u64>,
}

/// Number of live tasks of a service on a node, and how many of them are stopping.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct TaskCount {
    live: u32,
    stopping: u32,
}

impl NodeLoad {
    /// Returns the number of live tasks of `service`, including stopping ones.
    #[must_use]
    pub fn count_tasks(&self, service: ServiceId) -> u32 {
        self.services.get(&service).map_or(0, |count| count.live)
    }

    /// Returns the number of live tasks of `service` that are not stopping. The scheduler spreads tasks by
    /// this number.
    #[must_use]
    pub fn count_wanted_tasks(&self, service: ServiceId) -> u32 {
        self.services.get(&service).map_or(0, |count| count.live - count.stopping)
    }

    /// Returns the number of live tasks that are not stopping.
    #[must_use]
    pub fn count_all_wanted_tasks(&self) -> usize {
        self.tasks.len() - self.stopping.len()
    }

    /// Returns the number of live tasks in a network.
    #[must_use]
    pub fn count_tasks_in_network(&self, network: &str) -> u32 {
        self.networks.get(network).copied().unwrap_or_default()
    }

    /// Returns whether a live task publishes a port on this node only.
    #[must_use]
    pub fn is_port_taken(&self, port: u16, protocol: Protocol) -> bool {
        let all = (port, protocol, TaskId(0))..=(port, protocol, TaskId(u64::MAX));
        self.ports.range(all).next().is_some()
    }

    /// Sets the ports that a live standalone container publishes now.
    pub fn set_ports(&mut self, task: TaskId, ports: &[PublishedPort]) {
        let previous_ports: Vec<_> =
            self.ports.iter().filter(|(.., owner)| *owner == task).copied().collect();
        for port in &previous_ports {
            self.ports.remove(port);
        }
        // An ended container occupies no ports.
        if !self.tasks.contains(&task) {
            return;
        }
        for port in ports {
            self.ports.insert((port.published, port.binding.protocol, task));
        }
    }

    /// Returns the services that have live tasks on the node.
    pub fn services(&self) -> impl Iterator<Item = ServiceId> {
        self.services.keys().copied()
    }

    /// Adds a live task.
    pub fn add_task(&mut self, task: TaskId, service: ServiceId, template: &TaskTemplate) {
        if self.tasks.insert(task).is_some() {
            return;
        }
        let reservations = template.resources.reservations;
        self.reserved.nano_cpus = self.reserved.nano_cpus.saturating_add(reservations.nano_cpus);
        self.reserved.memory = self.reserved.memory.saturating_add(reservations.memory);
        for (port, protocol) in list_host_ports(template) {
            self.ports.insert((port, protocol, task));
        }
        for network in template.container.network_names() {
            self.join(network);
        }
        self.services.entry(service).or_default().live += 1;
    }

    /// Adds a task that counts for spreading, but takes no capacity.
    pub fn add_expected_task(&mut self, task: TaskId, service: ServiceId) {
        self.add_task(task, service, &TaskTemplate::default());
        self.expected.insert(task);
    }

    /// Returns whether the reservations of a task are included.
    pub(crate) fn has_reserved_for(&self, task: TaskId) -> bool {
        self.tasks.contains(&task) && !self.expected.contains(&task)
    }

    /// Reserves the devices of a task until the task is removed.
    pub fn assign_devices(&mut self, task: TaskId, allocation: Option<&Arc<Allocation>>) {
        let Some(allocation) = allocation.filter(|allocation| !allocation.devices.is_empty()) else { return };
        self.release_devices(task);
        self.device_allocations.insert(task, allocation.clone());
        for (name, share) in allocation.device_shares() {
            *self.device_use.entry(name.clone()).or_default() += u64::from(share);
        }
    }

    fn release_devices(&mut self, task: TaskId) {
        let Some(allocation) = self.device_allocations.remove(&task) else { return };
        for (name, share) in allocation.device_shares() {
            let Some(used) = self.device_use.get_mut(name) else { continue };
            *used = used.saturating_sub(u64::from(share));
            if *used == 0 {
                self.device_use.remove(name);
            }
        }
    }

    /// Returns the thousandths of each device that live tasks have reserved. Unused devices are missing.
    pub fn device_use(&self) -> impl Iterator<Item = (&String, &u64)> {
        self.device_use.iter()
    }

    /// Returns the thousandths of a device that no live task has reserved.
    #[must_use]
    pub fn find_free_part(&self, device: &NodeDevice) -> u64 {
        device.find_free_part(self.device_use.get(&device.name).copied().unwrap_or(0))
    }

    /// Reserves at least as much of each device as `other` does.
    pub fn reserve_devices_of(&mut self, other: &NodeLoad) {
        for (name, other_use) in other.device_use() {
            let used = self.device_use.entry(name.clone()).or_default();
            *used = (*used).max(*other_use);
        }
    }

    /// Updates the counts after a task has left networks or joined others.
    pub fn change_networks<'a>(
        &mut self,
        from: impl IntoIterator<Item = &'a str>,
        to: impl IntoIterator<Item = &'a str>,
    ) {
        for network in to {
            self.join(network);
        }
        for network in from {
            self.leave(network);
        }
    }

    fn join(&mut self, network: &str) {
        match self.networks.get_mut(network) {
            Some(count) => *count += 1,
            None => drop(self.networks.insert(network.to_owned(), 1)),
        }
    }

    fn leave(&mut self, network: &str) {
        let Some(count) = self.networks.get_mut(network) else { return };
        *count -= 1;
        if *count == 0 {
            self.networks.remove(network);
        }
    }

    /// Marks a task as stopping. The task uses its resources until it has ended.
    pub fn mark_stopping(&mut self, task: TaskId, service: ServiceId) {
        if self.tasks.contains(&task) && self.stopping.insert(task).is_none() {
            self.services.entry(service).or_default().stopping += 1;
        }
    }

    /// Reverts [`NodeLoad::mark_stopping`].
    pub fn unmark_stopping(&mut self, task: TaskId, service: ServiceId) {
        if self.stopping.remove(&task).is_some()
            && let Some(count) = self.services.get_mut(&service)
        {
            count.stopping -= 1;
        }
    }

    /// Removes a task that has ended, and subtracts the networks of `template`. If the task has joined or
    /// left networks, callers first correct the counts with [`NodeLoad::change_networks`].
    pub fn remove_task(&mut self, task: TaskId, service: ServiceId, template: &TaskTemplate) {
        if self.tasks.remove(&task).is_none() {
            return;
        }
        let reservations = template.resources.reservations;
        self.reserved.nano_cpus = self.reserved.nano_cpus.saturating_sub(reservations.nano_cpus);
        self.reserved.memory = self.reserved.memory.saturating_sub(reservations.memory);
        for (port, protocol) in list_host_ports(template) {
            self.ports.remove(&(port, protocol, task));
        }
        if template.container.is_standalone() {
            // These ports come from the reports of its node, not from the template.
            self.set_ports(task, &[]);
        }
        for network in template.container.network_names() {
            self.leave(network);
        }
        self.release_devices(task);
        let was_stopping = self.stopping.remove(&task).is_some();
        let Some(count) = self.services.get_mut(&service) else { return };
        count.live -= 1;
        count.stopping -= u32::from(was_stopping);
        if count.live == 0 {
            self.services.remove(&service);
        }
    }
}

/// Returns the ports that a task occupies on its own node from its placement to its end. A standalone
/// container has none of these, because it occupies its ports only while it runs (`NodeLoad::set_ports`).
fn list_host_ports(template: &TaskTemplate) -> impl Iterator<Item = (u16, Protocol)> {
    let occupies_ports = !template.container.is_standalone();
    let ports = template.container.published_ports();
    let ports = ports.filter(move |(.., mode)| occupies_ports && *mode == PortMode::Host);
    ports.map(|(port, protocol, _)| (port, protocol))
}
