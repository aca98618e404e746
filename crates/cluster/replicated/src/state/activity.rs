//! Tells whether a service is stopped, asleep, waking or running.
//!
//! A service is *asleep* if autoscaling has reduced it to zero tasks until it is needed again. It is *waking*
//! while it could sleep and should run, but has no running task.

use super::State;
use wharf_model::{Activity, Mode, Service, TaskState};

impl State {
    /// Returns the activity of a service. The number of its replicas cannot tell, because it is 0 both for a
    /// stopped service and for a sleeping one.
    #[must_use]
    pub fn activity(&self, service: &Service) -> Activity {
        let has_running_task = || {
            self.tasks_of(service.id).any(|task| task.is_wanted() && task.status.state == TaskState::Running)
        };
        let has_no_replicas = matches!(
            service.spec.mode,
            Mode::Replicated { replicas: 0 } | Mode::ReplicatedJob { completions: 0, .. }
        );
        if service.removing || self.is_stopped(service) {
            Activity::Stopped
        } else if service.spec.is_asleep() {
            Activity::Asleep
        } else if has_no_replicas {
            Activity::Stopped
        } else if service.spec.can_sleep() && !has_running_task() {
            Activity::Waking
        } else {
            Activity::Running
        }
    }
}
