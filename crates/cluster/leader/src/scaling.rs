//! Autoscaling: decides how many tasks a service with `deploy.x-wharf-scale` gets. The leader collects the
//! loads and proposes the commands (`controller/src/features/scaling.rs`).
//!
//! The *need* is the number of tasks for the present load. Tasks are added at once, and removed only down to
//! the highest need (*peak*) within the cooldown. They are added above 110 % of the target and removed below
//! 100 %, so a load that jitters changes nothing. With `min: 0`, an idle service *sleeps* without any task.
//! An *obstacle* tells users why the number does not follow the load.
//!
//! * `need`: the tasks that the present load needs
//! * `wake_reasons`: what keeps a service awake

mod need;
mod wake_reasons;

pub use wharf_replicated::handlers::keep_scaled_numbers;

use need::find_need;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};
use wake_reasons::{WakeReason, describe_wakefulness, find_wake_reason};
use wharf_model::{
    ScalePolicy, ScalingObstacle, Service, count_replicas,
    ids::{ServiceId, TaskId, Timestamp},
    planted_bugs::{self, Bug},
};
use wharf_replicated::{
    command::Command,
    handlers::{check_quotas, derive_events},
    sleep::{find_needed, is_unproven},
    state::{State, apply},
};
use wharf_units::format_duration;

/// Time for which an obstacle must exist, or be gone, before that is recorded.
const OBSTACLE_DELAY: Duration = Duration::from_secs(10);

/// Latest measurements of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loads {
    /// Use of the tasks that are measured.
    pub tasks: BTreeMap<TaskId, TaskLoad>,
    /// Requests of each scaled service that a route leads to, including services without requests.
    pub traffic: BTreeMap<ServiceId, Traffic>,
    /// True if `traffic` has the requests of all proxies.
    pub has_all_traffic: bool,
    /// Services that the leader itself works with. They wake, and stay awake while they are listed here.
    pub leases: BTreeMap<ServiceId, Purpose>,
}

/// Work of the leader that needs a task of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A user runs a command in the service, copies files, or has a connection to it.
    Command,
    /// A snapshot or a backup of one of its volumes is made.
    Backup,
}

/// Resources that a task uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskLoad {
    /// Billionths of a CPU.
    pub nano_cpus: u64,
    /// Memory in bytes.
    pub memory: u64,
}

/// Requests of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Thousandths of a request per second.
    pub milli_requests: u64,
    /// Number of requests that wait for a task, or have not ended.
    pub open: u64,
}

/// Autoscaler of one leader. A new leader knows no earlier load, so it removes no task for a whole cooldown.
#[derive(Clone, Debug, Default)]
pub struct Scaler {
    services: BTreeMap<ServiceId, Observation>,
}

/// Recent needs of one service, and its obstacle.
#[derive(Clone, Debug, Default)]
struct Observation {
    /// Number of tasks after the last decision. Any other number was chosen by somebody else.
    replicas: u32,
    /// Needs within the cooldown that no later need has reached, oldest first. So the first is the highest.
    peaks: VecDeque<Peak>,
    /// Present obstacle.
    obstacle: Option<ScalingObstacle>,
    /// Time since which `obstacle` is the same.
    obstacle_since: Timestamp,
    /// Last time at which the service had a request.
    last_request: Option<Timestamp>,
}

/// Need of a service at one time.
#[derive(Clone, Debug)]
struct Peak {
    at: Timestamp,
    tasks: u32,
    reason: String,
}

/// Decision about one service.
struct Decision {
    /// `None` if the number of tasks stays.
    change: Option<Change>,
    /// What keeps the number of tasks from following the load.
    obstacle: Option<ScalingObstacle>,
}

/// New number of tasks, with the reason for users.
struct Change {
    replicas: u32,
    reason: String,
}

impl Scaler {
    /// Returns the commands that make all services follow their loads. They must be applied before the next
    /// call.
    pub fn decide(&mut self, state: &State, loads: &Loads, now: Timestamp) -> Vec<Command> {
        let mut earlier_observations = std::mem::take(&mut self.services);
        let mut commands = Vec::new();
        // Services can share a quota, so each decision sees those before it.
        let mut after = state.clone();
        // Services that can sleep and that another service needs now, each with the reason.
        let mut needed = find_needed(state);
        for (service, policy) in list_scaled_services(state) {
            let mut observation = earlier_observations.remove(&service.id).unwrap_or_default();
            let can_sleep = policy.min == 0;
            let wake_reason = if can_sleep {
                find_wake_reason(state, service, loads, needed.remove(&service.id))
            } else {
                None
            };
            let Decision { change, obstacle } =
                observation.decide(&after, service, policy, loads, wake_reason.as_ref(), now);
            if let Some(Change { replicas, reason }) = change {
                let version = service.version;
                let reason = reason.into();
                let command = Command::ScaleByLoad { service: service.id, version, replicas, reason };
                for event in derive_events(&after, &command).unwrap_or_default() {
                    apply(&mut after, &event);
                }
                commands.push(command);
            }
            let obstacle = observation.debounce_obstacle(obstacle, service.scaling.obstacle, now);
            if loads.traffic.get(&service.id).is_some_and(|traffic| *traffic != Traffic::default()) {
                observation.last_request = Some(now);
            }
            let has_recent_request = observation
                .last_request
                .is_some_and(|at| now.duration_since(at) <= policy.cooldown.to_duration());
            // Users are told why a service that could sleep is awake. If nothing needs the service and it has
            // an obstacle, that obstacle is the explanation already.
            let is_explained_by_obstacle = wake_reason.is_none() && !has_recent_request && obstacle.is_some();
            let is_kept_awake = can_sleep && observation.replicas > 0;
            let awake_reason = if is_kept_awake && !is_explained_by_obstacle {
                describe_wakefulness(service, wake_reason.as_ref(), has_recent_request)
            } else {
                String::new()
            };
            let explanation = Command::ExplainScaling { service: service.id, obstacle, awake_reason };
            if derive_events(state, &explanation).is_ok_and(|events| !events.is_empty()) {
                commands.push(explanation);
            }
            self.services.insert(service.id, observation);
        }
        commands
    }
}

impl Observation {
    /// Records the present need of a service, and decides about its number of tasks.
    fn decide(
        &mut self,
        state: &State,
        service: &Service,
        policy: &ScalePolicy,
        loads: &Loads,
        wake_reason: Option<&WakeReason>,
        now: Timestamp,
    ) -> Decision {
        let replicas = count_replicas(&service.spec);
        let need = find_need(state, service, policy, loads, wake_reason, now);
        // While an update is paused, the number stays: new tasks could be of the failed version, and removed
        // tasks could be the last good ones. A sleeping service may still wake.
        let is_paused = service.is_paused() && replicas > 0;
        let was_scaled_by_others = self.replicas != replicas;
        if was_scaled_by_others {
            self.peaks.clear();
        }
        // A peak at the present number blocks scaling down for a whole cooldown. It is added if:
        //
        // * somebody else has chosen the number, or this is the first observation
        // * the measurements are incomplete
        // * an update is running
        // * the scaling settings do not fit the service. A rollback can restore a template with which the
        //   service must not sleep.
        let is_unsettled = is_updating(service) || service.spec.check_scale().is_err();
        if was_scaled_by_others || need.doubt.is_some() || is_unsettled {
            self.add_peak(now, replicas, "");
        }
        // `wanted` is the need within `min` and `max`. `allowed` is also within the quotas.
        let wanted = if is_paused { replicas } else { policy.limit(need.tasks) };
        let allowed = if wanted > replicas { limit_to_quotas(state, service, wanted) } else { wanted };
        self.add_peak(now, allowed, &need.reason);
        self.peaks.retain(|peak| now.duration_since(peak.at) <= policy.cooldown.to_duration());
        let change =
            if allowed > replicas && !(replicas == 0 && planted_bugs::is_active(Bug::SleeperNeverWakes)) {
                Some(Change { replicas: allowed, reason: need.reason })
            } else {
                self.plan_scale_down(state, service, policy, now)
            };
        self.replicas = change.as_ref().map_or(replicas, |change| change.replicas);
        let obstacle = if is_paused {
            Some(ScalingObstacle::PausedUpdate)
        } else if allowed < wanted {
            Some(ScalingObstacle::Quota)
        } else if need.tasks > policy.max {
            Some(ScalingObstacle::Maximum)
        } else if wanted < replicas && service.runs_canary() {
            Some(ScalingObstacle::Canary)
        } else if replicas > 0 {
            need.doubt
        } else {
            None
        };
        Decision { change, obstacle }
    }

    /// Returns the change to the highest need within the cooldown, if the service has more tasks than that.
    fn plan_scale_down(
        &self,
        state: &State,
        service: &Service,
        policy: &ScalePolicy,
        now: Timestamp,
    ) -> Option<Change> {
        let peak = self.peaks.front()?;
        // Sleep removes all tasks, and would hide a crash loop of a service that has not proven to work.
        if peak.tasks == 0 && is_unproven(state, service, now) {
            return None;
        }
        if peak.tasks >= count_replicas(&service.spec) {
            return None;
        }
        let cooldown = format_duration(policy.cooldown.to_duration());
        let reason = match peak.tasks {
            0 => format!("it was idle for {cooldown}"),
            _ => format!("{}; it was not higher for {cooldown}", peak.reason),
        };
        Some(Change { replicas: policy.limit(peak.tasks), reason })
    }

    /// Records a need. Earlier needs that are not higher can never be the maximum again, so they are dropped.
    fn add_peak(&mut self, now: Timestamp, tasks: u32, reason: &str) {
        self.peaks.retain(|earlier| earlier.tasks > tasks);
        self.peaks.push_back(Peak { at: now, tasks, reason: reason.to_owned() });
    }

    /// Returns the obstacle to store: `present` once it has lasted for [`OBSTACLE_DELAY`], and until then
    /// `stored`.
    fn debounce_obstacle(
        &mut self,
        present: Option<ScalingObstacle>,
        stored: Option<ScalingObstacle>,
        now: Timestamp,
    ) -> Option<ScalingObstacle> {
        // The default time means that this is the first observation.
        if self.obstacle != present || self.obstacle_since == Timestamp::default() {
            self.obstacle = present;
            self.obstacle_since = now;
        }
        if now.duration_since(self.obstacle_since) >= OBSTACLE_DELAY { present } else { stored }
    }
}

/// Returns the highest number of tasks up to `wanted` that the quotas allow, and at least the present one.
fn limit_to_quotas(state: &State, service: &Service, wanted: u32) -> u32 {
    let is_allowed = |replicas: u32| {
        check_quotas(state, &Command::ScaleServices { replicas: vec![(service.name.clone(), replicas)] })
            .is_ok()
    };
    // A quota counts a sleeping service with one task, so it can always wake.
    let mut allowed = count_replicas(&service.spec).max(1);
    let mut highest = wanted;
    // A service that is at its quota already needs only this one check, and no binary search.
    if allowed < highest && !is_allowed(allowed + 1) {
        return allowed;
    }
    while allowed < highest {
        let middle = allowed + (highest - allowed).div_ceil(2);
        if is_allowed(middle) {
            allowed = middle;
        } else {
            highest = middle - 1;
        }
    }
    allowed
}

/// Returns the services whose number of tasks follows their load, with their settings.
pub fn list_scaled_services(state: &State) -> impl Iterator<Item = (&Arc<Service>, &ScalePolicy)> {
    let services = state.services().filter(|service| !service.removing && !state.is_stopped(service));
    services.filter_map(|service| Some((service, service.spec.active_scale()?)))
}

fn is_updating(service: &Service) -> bool {
    service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active())
}
