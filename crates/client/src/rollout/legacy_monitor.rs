//! Times the monitoring period of new tasks for released controllers, which send no verdict on a service.

use super::{ServiceStatus, StateBeforeChange, legacy::continues_on_failure};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;
use wharf_cluster::model::TaskState;
use wharf_proto::v1::{Service, Task};

/// Monitoring periods of the tasks that a change has started.
#[derive(Default)]
pub struct TaskMonitor {
    /// Time at which each task was first seen running, by ID.
    running_since: BTreeMap<String, Instant>,
    /// End of the monitoring period that ends next.
    next_end: Option<Instant>,
    /// IDs of the tasks that have been `starting`.
    seen_starting: BTreeSet<String>,
}

impl TaskMonitor {
    /// Records the state of a task.
    pub fn observe(&mut self, task: &Task) {
        if task.state() == Some(TaskState::Starting) {
            self.seen_starting.insert(task.id.clone());
        }
    }

    /// Returns whether a running task is known to have passed a health check.
    ///
    /// A check in the service's spec is visible here. A check that the image defines is not, but it makes the
    /// task pass through the state `starting`. That state proves nothing if the service has `post_start`
    /// hooks, because they cause it, too.
    pub fn has_passed_health_check(&self, service: &Service, task: &Task) -> bool {
        let template = service.spec.as_ref().and_then(|spec| spec.template.as_ref());
        let container = template.and_then(|template| template.container.as_ref());
        let check = container.and_then(|container| container.healthcheck.as_ref()?.test.first());
        let hooks = container.and_then(|container| container.hooks.as_ref());
        // The first word of a check's `test` is its kind, and `NONE` disables the check.
        let has_check_in_spec = check.is_some_and(|kind| kind != "NONE");
        let has_post_start_hooks = hooks.is_some_and(|hooks| !hooks.post_start.is_empty());
        has_check_in_spec || (!has_post_start_hooks && self.seen_starting.contains(&task.id))
    }

    /// Returns whether any of these running tasks is still in its monitoring period. The period of a task
    /// begins when it is first passed to this function. Remembers the end for [`TaskMonitor::take_next_end`].
    pub fn is_monitoring<'a>(&mut self, tasks: impl Iterator<Item = &'a Task>, period: Duration) -> bool {
        let now = Instant::now();
        let started = tasks.map(|task| *self.running_since.entry(task.id.clone()).or_insert(now));
        let Some(end) = started.max().map(|started| started + period).filter(|end| *end > now) else {
            return false;
        };
        self.next_end = Some(self.next_end.map_or(end, |next| next.min(end)));
        true
    }

    /// Returns the time at which the tasks have to be checked again even if their state does not change. Also
    /// clears it: [`TaskMonitor::is_monitoring`] sets the next one during that check.
    pub fn take_next_end(&mut self) -> Option<Instant> {
        self.next_end.take()
    }
}

/// Returns the time for which the client has to check that new tasks stay up. Returns `None`:
///
/// * for a job, whose tasks end
/// * for an update, because the cluster monitors it. The exception is an update that continues after
///   failures: the cluster never reports it as failed, so the client has to monitor it.
/// * if the service sets no such time
pub(super) fn monitor_time(service: &Service) -> Option<Duration> {
    let is_monitored_by_cluster = service.rollout.is_some() && !continues_on_failure(service);
    if is_monitored_by_cluster || service.is_job() {
        return None;
    }
    let update = service.spec.as_ref()?.update.as_ref()?;
    (update.monitor > 0).then(|| Duration::from_millis(update.monitor))
}

/// Returns the status of a service whose tasks all run. It is pending until its new tasks have stayed up for
/// the monitoring `period`.
pub(super) fn monitor_new_tasks(
    monitor: &mut TaskMonitor,
    before: &StateBeforeChange,
    service: &Service,
    tasks: &[&Task],
    period: Duration,
) -> ServiceStatus {
    let running: Vec<&Task> =
        tasks.iter().copied().filter(|task| task.state() == Some(TaskState::Running)).collect();
    let is_known_to_work =
        |task: &Task| monitor.has_passed_health_check(service, task) || before.running.contains(&task.id);
    let monitored: Vec<&Task> = running.iter().copied().filter(|task| !is_known_to_work(task)).collect();
    if monitor.is_monitoring(monitored.into_iter(), period) {
        let period = humantime::format_duration(period);
        ServiceStatus::Pending(format!("monitoring new tasks for {period}"))
    } else if running.len() < service.up_to_date as usize {
        // Services and tasks are watched separately, so the service may still count a task that has just
        // failed.
        ServiceStatus::Pending(String::new())
    } else {
        ServiceStatus::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{Rollout, ServiceSpec, UpdateConfig};

    #[test]
    fn new_tasks_are_monitored_unless_the_cluster_does_it() {
        let update = UpdateConfig { monitor: 5_000, ..Default::default() };
        let spec = Some(ServiceSpec { update: Some(update), ..Default::default() });
        let mut service = Service { spec, ..Service::default() };
        assert_eq!(monitor_time(&service), Some(Duration::from_secs(5)));
        let job = Service { mode: "replicated-job".to_owned(), ..service.clone() };
        assert_eq!(monitor_time(&job), None);
        service.rollout = Some(Rollout { state: "completed".to_owned(), ..Rollout::default() });
        assert_eq!(monitor_time(&service), None);
    }
}
