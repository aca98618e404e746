//! Tells whether a service is stopped, and applies the event about that.
//!
//! A stopped service gets no tasks, and those that it has end. Their records stay, so the slots keep their
//! nodes, their data and their containers' own files. A start is then a restart that waits for `depends_on`.

use super::{
    ReconcileQueue, State,
    domain::{Domain, change},
    history::Content,
};
use crate::event::Event;
use std::collections::BTreeMap;
use wharf_model::{Service, ServiceName, StopReason, Switch, Task, ids::Millis};

impl State {
    /// Returns whether a service must have no tasks for now, whatever its spec says.
    #[must_use]
    pub fn is_stopped(&self, service: &Service) -> bool {
        service.stop.is_some() || self.is_stopped_for_point(service)
    }

    /// Returns whether a person has stopped a service, and all its tasks have ended.
    pub(crate) fn is_at_rest(&self, service: &Service) -> bool {
        service.stop.is_some() && self.tasks_of(service.id).all(|task| task.is_final())
    }

    /// Returns the services of a stack that a person has stopped.
    pub fn list_stopped_services<'a>(&'a self, stack: &str) -> impl Iterator<Item = &'a Service> + use<'a> {
        self.services_of(stack).map(|service| &**service).filter(|service| service.stop.is_some())
    }

    /// Returns why the cluster deploys no commit and no image to a stack. Nobody could see whether they work.
    #[must_use]
    pub fn explain_stop(&self, stack: &str) -> Option<String> {
        let last = self.stack(stack).and_then(|stack| stack.find_last_point());
        if last.is_some_and(|(_, point)| point.restores.is_some() && point.is_in_progress()) {
            return Some(format!("stack {stack} is getting the data of a restore point back"));
        }
        let first = self.list_stopped_services(stack).next()?;
        Some(if self.is_stack_stopped(stack) {
            format!("stack {stack} is stopped")
        } else {
            format!("service {} is stopped", first.name)
        })
    }

    /// Returns whether a person has stopped all services of a stack.
    #[must_use]
    pub fn is_stack_stopped(&self, stack: &str) -> bool {
        let mut services = self.services_of(stack).peekable();
        services.peek().is_some() && services.all(|service| service.stop.is_some())
    }

    /// Returns whether a task belongs to the time before the last stop of its service.
    #[must_use]
    pub fn precedes_stop(&self, task: &Task) -> bool {
        self.slot_tasks(task.service, task.slot)
            .any(|other| other.id >= task.id && other.stop_reason == Some(StopReason::ServiceStopped))
    }

    /// Returns the time that a person has given a task to end, instead of its grace period.
    #[must_use]
    pub fn find_stop_timeout(&self, task: &Task) -> Option<Millis> {
        self.service(task.service)?.stop?.timeout
    }

    /// Returns the services that a request for the services `names` of a stack concerns, by name. No names
    /// mean all. A job that labels declare follows its service, and a start includes what is depended on.
    #[must_use]
    pub fn list_switched_services(&self, stack: &str, names: &[String], switch: Switch) -> Vec<&Service> {
        let all: Vec<&Service> = self
            .services_of(stack)
            .map(|service| &**service)
            .filter(|service| !service.removing && !service.is_run())
            .collect();
        if names.is_empty() {
            return all;
        }
        let is_named = |name: &str| names.iter().any(|other| other == name);
        let mut unexamined: Vec<&Service> = all
            .into_iter()
            .filter(|service| {
                is_named(&service.name.service) || service.spec.declared_by.as_deref().is_some_and(is_named)
            })
            .collect();
        let mut found = BTreeMap::new();
        while let Some(service) = unexamined.pop() {
            if found.insert(&service.name, service).is_none() && switch == Switch::Start {
                let required = service.spec.depends_on.iter().filter(|(_, dependency)| dependency.required);
                let others =
                    required.filter_map(|(name, _)| self.service_named(&ServiceName::new(stack, name)));
                unexamined.extend(others.map(|other| &**other));
            }
        }
        found.into_values().collect()
    }
}

/// Events about stops.
pub(crate) struct Stops;

impl Domain for Stops {
    fn apply(&self, state: &mut State, event: &Event) {
        let Event::ServiceSwitched { id, stop } = event else { return };
        let now = state.now;
        change(&mut state.services, id, |service| {
            service.stop = *stop;
            // Decisions of autoscaling and image updates name the version that they have seen.
            service.version += 1;
            // Runs that were due during the stop are not made up for.
            if stop.is_none() && service.spec.schedule.is_some() {
                service.handled_until = service.handled_until.max(now);
            }
        });
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let Event::ServiceSwitched { id, stop } = event else { return None };
        let action = if stop.is_some() { "stopped" } else { "started" };
        Some(Content::new("service", &state.service(*id)?.name, action, ""))
    }

    fn wake(&self, queue: &mut ReconcileQueue, state: &State, event: &Event) {
        let Event::ServiceSwitched { id, .. } = event else { return };
        queue.services.insert(*id);
        queue.needs_scheduling = true;
        queue.add_dependents(state, *id);
        if let Some(service) = state.service(*id) {
            queue.add_dependencies(state, service);
        }
    }
}
