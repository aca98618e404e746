//! Stops: a person has stopped a service, which keeps its spec, its slots and its files until it is started.

use super::{Mode, Service, ServiceSpec, is_default};
use crate::ids::{Millis, Timestamp};
use serde::{Deserialize, Serialize};

/// Label with which consoles before feature level 9 have stopped a service. It has the former number of
/// replicas or completions, which is then 0, or the word `schedule` if the schedule was suspended instead.
const STOPPED_LABEL: &str = "wharf.stopped";
/// Largest number that the API accepts. Whoever may deploy can also write the label.
const MAX_FORMER_NUMBER: u32 = 1_000_000;

/// Mark of a service that a person has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// Time of the request.
    pub since: Timestamp,
    /// Time that its tasks get to end, instead of their grace period.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout: Option<Millis>,
}

/// Request to stop or to start services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Switch {
    /// Ends their tasks.
    Stop {
        /// Time that the tasks get to end, instead of their grace period.
        timeout: Option<Millis>,
    },
    /// Gives them tasks again, and also the stopped services that they depend on.
    Start,
}

impl ServiceSpec {
    /// Returns the spec from before a stop by an earlier console. Returns `None` if there was no such stop,
    /// or if somebody has changed the setting since.
    #[must_use]
    pub fn undo_stop_by_label(&self) -> Option<ServiceSpec> {
        let former = self.labels.get(STOPPED_LABEL)?;
        let number = former.parse::<u32>().ok().filter(|number| *number <= MAX_FORMER_NUMBER);
        let mut spec = self.clone();
        match (&mut spec.schedule, &mut spec.mode) {
            (Some(schedule), _) if schedule.suspended => schedule.suspended = false,
            (None, Mode::Replicated { replicas }) if *replicas == 0 => {
                // A service that autoscaling has put to sleep was started since.
                if self.active_scale().is_some() {
                    return None;
                }
                *replicas = number?;
            }
            (None, Mode::ReplicatedJob { completions, .. })
                if *completions == 0 && !self.parameters.is_empty() =>
            {
                *completions = number?;
            }
            _ => return None,
        }
        spec.labels.remove(STOPPED_LABEL);
        if let Some(policy) = spec.scale.as_deref_mut() {
            policy.suspended = false;
        }
        Some(spec)
    }
}

impl Service {
    /// Returns since when lists show the service as stopped by a person, also with an earlier console.
    #[must_use]
    pub fn find_stop_time(&self) -> Option<Timestamp> {
        let by_label = || self.spec.undo_stop_by_label().map(|_| self.updated);
        self.stop.map(|stop| stop.since).or_else(by_label)
    }
}
