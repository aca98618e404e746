//! Describes tasks.

use super::{
    Described, Description, Row, Value,
    cells::{format_cpus_of, format_memory_of},
};
use crate::{
    display::{describe_waits, format_port, format_share, task_state},
    v1::{Kind, PublishedPort, Task},
};
use std::borrow::Cow;

/// Describes tasks as a kind of object.
pub const TASKS: Description = Description {
    has_details: true,
    rm_refusal: Some(
        "tasks are managed by their service; use wharf scale to stop tasks, or wharf restart to replace them",
    ),
    ..Description::new(Kind::Task, "task", "tasks", &["task", "ps"])
};

impl Described for Task {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    fn key(&self) -> Cow<'_, str> {
        Cow::from(&self.id)
    }

    fn row(&self) -> Row {
        let addresses: Vec<&str> = self.addresses.iter().map(|found| found.address.as_str()).collect();
        Row::default()
            .with("NAME", &self.name)
            .with("NODE", &self.node)
            .with("STATE", task_state(self))
            .with("RESTARTS", self.restarts)
            .with_wide("DESIRED", &self.desired)
            .with("AGE", Value::Age(self.created))
            .with_wide("ADDRESSES", addresses.join(","))
            .with_wide("PORTS", Vec::from_iter(self.ports.iter().map(format_published)).join(","))
            .with_wide("IMAGE", Value::Image(self.image.clone()))
            .with_wide("USED CPUS", format_cpus_of(self.used))
            .with_wide("USED MEMORY", format_memory_of(self.used))
            .with_wide("VERSION", self.template)
            .with_wide("PID", format_pid(self))
            .with_wide("ID", &self.id)
            .with("MESSAGE", &self.message)
    }

    fn details(&self) -> Row {
        let signal = self.signal.map(|signal| format!(" (signal {signal})")).unwrap_or_default();
        let oom = if self.oom_killed { " (out of memory)" } else { "" };
        let repeats_wait = self.waits.first().is_some_and(|link| link.reason == self.message);
        let mut lines = Row::default()
            .with("Task", &self.name)
            .with("Id", &self.id)
            .with("Service", &self.service)
            .with("Node", &self.node)
            .with("Image", &self.image)
            .with(
                "State",
                Value::Joined(vec![task_state(self).into(), " since ".into(), Value::Time(self.since)]),
            )
            .with("Desired", &self.desired)
            .with("Message", if repeats_wait { "" } else { self.message.as_str() });
        for (label, text) in describe_waits(&self.waits) {
            lines = lines.with(label, text);
        }
        lines = lines
            .with("Created", Value::Time(self.created))
            .with("Started", Value::Time(self.started.unwrap_or(0)))
            .with("Restarts", self.restarts)
            .with("Exit code", self.exit_code.map(|code| format!("{code}{signal}{oom}")).unwrap_or_default())
            .with("Process", format_pid(self));
        for device in &self.devices {
            let share =
                self.device_shares.get(device).map(|share| format!("{} of ", format_share((*share).into())));
            lines = lines.with("Device", format!("{}{device}", share.unwrap_or_default()));
        }
        for found in &self.addresses {
            lines = lines.with("Address", format!("{} in {}", found.address, found.network));
        }
        self.ports
            .iter()
            .fold(lines, |lines, port| lines.with("Port", format_published(port).replace("->", " -> ")))
    }
}

fn format_published(port: &PublishedPort) -> String {
    format_port(&port.host_ip, port.published, port.target, &port.protocol)
}

fn format_pid(task: &Task) -> String {
    task.pid.map(|pid| pid.to_string()).unwrap_or_default()
}
