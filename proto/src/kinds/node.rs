//! Describes nodes.

use super::{
    Described, Description, Row, Value,
    cells::{format_cpus_of, format_labels, format_memory_of},
};
use crate::{
    display::{format_bytes, format_cpus, format_resources, format_share, node_state},
    v1::{Kind, Node},
};
use std::borrow::Cow;

pub(super) const NODES: Description =
    Description { has_details: true, ..Description::new(Kind::Node, "node", "nodes", &["node", "no"]) };

/// Formats a part of a capacity with its share, as in `1.5 (38%)`; empty if the capacity is unknown.
fn format_part(part: u64, capacity: u64, format: fn(u64) -> String) -> String {
    let rounded = (u128::from(part) * 100 + u128::from(capacity / 2)).checked_div(capacity.into());
    rounded.map(|percent| format!("{} ({percent}%)", format(part))).unwrap_or_default()
}

impl Described for Node {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    fn key(&self) -> Cow<'_, str> {
        Cow::from(&self.id)
    }

    fn row(&self) -> Row {
        let machine = self.description.clone().unwrap_or_default();
        let platform = machine.platform.unwrap_or_default();
        let reserved = self.reserved.unwrap_or_default();
        Row::default()
            .with("NAME", &self.name)
            .with("STATE", node_state(self))
            .with("AVAILABILITY", &self.availability)
            .with("TASKS", self.tasks)
            .with("ADDRESS", machine.address)
            .with_wide("CPUS", format_cpus(machine.nano_cpus))
            .with_wide("MEMORY", format_bytes(machine.memory))
            .with_wide("SYSTEM CPUS", format_cpus_of(machine.system_reserve))
            .with_wide("SYSTEM MEMORY", format_memory_of(machine.system_reserve))
            .with_wide("RESERVED CPUS", format_part(reserved.nano_cpus, machine.nano_cpus, format_cpus))
            .with_wide("RESERVED MEMORY", format_part(reserved.memory, machine.memory, format_bytes))
            .with_wide("FREE CPUS", format_cpus_of(self.free))
            .with_wide("FREE MEMORY", format_memory_of(self.free))
            .with_wide("USED CPUS", format_cpus_of(self.used))
            .with_wide("USED MEMORY", format_memory_of(self.used))
            .with_wide("PLATFORM", format!("{}/{}", platform.os, platform.architecture))
            .with_wide("KERNEL", machine.kernel)
            .with_wide("CGROUPS", machine.cgroups)
            .with_wide("RUNTIMES", machine.runtimes.join(","))
            .with_wide("LABELS", format_labels(&self.labels))
            .with_wide("ID", &self.id)
            .with("AGE", Value::Age(self.joined))
            .with("MESSAGE", &self.message)
    }

    fn details(&self) -> Row {
        let machine = self.description.clone().unwrap_or_default();
        let platform = machine.platform.unwrap_or_default();
        let reserved = self.reserved.unwrap_or_default();
        let system = machine.system_reserve.unwrap_or_default();
        let (free, limits) = (self.free.unwrap_or_default(), self.limits.unwrap_or_default());
        let state = format!("{} since ", node_state(self));
        let message = format!(" {}", self.message);
        let address = match machine.translated_address.as_str() {
            "" => machine.address,
            nat_address => format!("{}, behind NAT at {nat_address}", machine.address),
        };
        let mut lines = Row::default()
            .with("Node", &self.name)
            .with("Id", &self.id)
            .with("State", Value::Joined(vec![state.into(), Value::Time(self.since), message.into()]))
            .with("Availability", &self.availability)
            .with("Address", address)
            .with("Platform", format!("{}/{}", platform.os, platform.architecture))
            .with("Kernel", machine.kernel)
            .with("Cgroups", machine.cgroups)
            .with("Runtimes", machine.runtimes.join(", "))
            .with("CNI lists", machine.conf_lists.join(", "))
            .with("Agent", machine.version)
            .with("Capacity", format_resources(machine.nano_cpus, machine.memory))
            .with("For the system", format_resources(system.nano_cpus, system.memory))
            .with("Reserved", format_resources(reserved.nano_cpus, reserved.memory))
            .with("Free", format_resources(free.nano_cpus, free.memory))
            .with("Sum of limits", format_resources(limits.nano_cpus, limits.memory));
        for device in &machine.devices {
            // `device.tasks` tasks may each use the whole device, so the sum of all reservations is divided
            // by that number.
            let thousandths = self.reserved_devices.get(&device.name).copied().unwrap_or(0);
            let share = format_share(thousandths / u64::from(device.tasks.max(1)));
            lines = lines.with("Device", format!("{}, {share} reserved", device.name));
        }
        for (key, value) in &self.labels {
            lines = lines.with("Label", format!("{key}={value}"));
        }
        // These are sources of bind mounts whose data ties a slot to this node.
        for directory in &self.directories {
            lines = lines.with("Data", format!("{} of {}", directory.path, directory.slot));
        }
        lines
    }
}
