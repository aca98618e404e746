//! Decides what stopping and starting a stack does to its services. The cluster has no state "stopped".
//! Instead, a stop changes the spec of each service, and stores the former setting in a label:
//!
//! ```text
//! service                change                   value of the label
//! with a schedule        schedule is suspended    "schedule"
//! replicated             replicas = 0             former replicas
//! job with parameters    completions = 0          former completions
//! ```
//!
//! A start undoes the change. The next apply of the stack's file also removes the label.

use wharf_cluster::model::RUN_STACK;
use wharf_proto::v1::{Service, ServiceSpec, service_spec::Mode};

/// Label of a stopped service, with its former number of replicas or completions, or with [`SCHEDULE`].
const STOPPED_LABEL: &str = "wharf.stopped";
const SCHEDULE: &str = "schedule";
/// Label that is `True` for the containers of `docker compose run`.
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Switch {
    Stop,
    Start,
}

impl Switch {
    /// Returns the next spec of a service, or `None` if it stays as it is. Global services stay as they are.
    /// So does a job without a schedule or parameters, because a change would run it again.
    pub(crate) fn change_spec(self, service: &Service) -> Option<ServiceSpec> {
        // `RUN_STACK` collects the containers that were started without a Compose file.
        if service.removing || service.stack == RUN_STACK {
            return None;
        }
        let mut spec = service.spec.clone()?;
        match self {
            Switch::Stop => {
                let former_setting = stop_spec(&mut spec)?;
                spec.labels.insert(STOPPED_LABEL.to_owned(), former_setting);
            }
            Switch::Start => {
                let former_setting = spec.labels.remove(STOPPED_LABEL)?;
                spec = start_spec(spec, &former_setting)?;
            }
        }
        // Autoscaling must not start a stopped service.
        if let Some(policy) = &mut spec.scale {
            policy.suspended = self == Switch::Stop;
        }
        Some(spec)
    }

    /// Returns whether the switch would change a service or a container. `is_declared` is false for a project
    /// of Docker Compose.
    pub(crate) fn affects(self, service: &Service, is_declared: bool) -> bool {
        if is_declared {
            self.change_spec(service).is_some()
        } else {
            let would_change = match self {
                Switch::Stop => service.running > 0,
                Switch::Start => service.running == 0,
            };
            is_lasting_container(service) && would_change
        }
    }
}

/// Changes a spec so that its service stops, and returns the value for [`STOPPED_LABEL`]. Returns `None` if
/// there is nothing to stop.
fn stop_spec(spec: &mut ServiceSpec) -> Option<String> {
    // An autoscaled service is stopped even if it has no replicas now, because a request could wake it.
    let is_autoscaled = spec.scale.is_some_and(|policy| !policy.suspended);
    let has_parameters = !spec.parameters.is_empty();
    match (&mut spec.schedule, &mut spec.mode) {
        (Some(schedule), _) if !schedule.suspended => {
            schedule.suspended = true;
            Some(SCHEDULE.to_owned())
        }
        (None, Some(Mode::Replicated(mode))) if mode.replicas > 0 || is_autoscaled => {
            Some(std::mem::take(&mut mode.replicas).to_string())
        }
        (None, Some(Mode::ReplicatedJob(mode))) if has_parameters && mode.completions > 0 => {
            Some(std::mem::take(&mut mode.completions).to_string())
        }
        _ => None,
    }
}

/// Undoes [`stop_spec`]. Returns `None` if somebody has changed the setting since the stop, or if the label's
/// value is invalid.
fn start_spec(mut spec: ServiceSpec, former_setting: &str) -> Option<ServiceSpec> {
    let has_parameters = !spec.parameters.is_empty();
    match (&mut spec.schedule, &mut spec.mode) {
        (Some(schedule), _) if schedule.suspended => schedule.suspended = false,
        (None, Some(Mode::Replicated(mode))) if mode.replicas == 0 => {
            mode.replicas = former_setting.parse().ok()?;
        }
        (None, Some(Mode::ReplicatedJob(mode))) if has_parameters && mode.completions == 0 => {
            mode.completions = former_setting.parse().ok()?;
        }
        _ => return None,
    }
    Some(spec)
}

/// Returns whether this is a container that `docker compose stop` and `start` would include: a standalone
/// container (only those have a `lifecycle`) that is not from `docker compose run`.
pub(crate) fn is_lasting_container(service: &Service) -> bool {
    let container = service.spec.as_ref().and_then(|spec| spec.template.as_ref()?.container.as_ref());
    container.is_some_and(|container| {
        container.lifecycle.is_some()
            && container.labels.get(ONE_OFF_LABEL).is_none_or(|value| value != "True")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{Global, Replicated, ReplicatedJob, Schedule};

    fn change(switch: Switch, spec: &ServiceSpec) -> Option<ServiceSpec> {
        switch.change_spec(&Service { spec: Some(spec.clone()), ..Service::default() })
    }

    fn create_spec(mode: Mode, suspended: Option<bool>) -> ServiceSpec {
        let schedule = suspended.map(|suspended| Schedule { suspended, ..Schedule::default() });
        ServiceSpec { mode: Some(mode), schedule, ..ServiceSpec::default() }
    }

    #[test]
    fn a_start_undoes_exactly_what_the_stop_has_done() {
        let replicated = |replicas| create_spec(Mode::Replicated(Replicated { replicas }), None);
        let job = |suspended| create_spec(Mode::ReplicatedJob(ReplicatedJob::default()), suspended);
        let mode = Some(Mode::ReplicatedJob(ReplicatedJob { completions: 2, concurrent: 2 }));
        let with_queue = ServiceSpec { mode, parameters: vec!["FILE".to_owned()], ..ServiceSpec::default() };
        for spec in [replicated(3), job(Some(false)), with_queue] {
            let stopped = change(Switch::Stop, &spec).unwrap();
            assert_eq!(change(Switch::Stop, &stopped), None);
            assert_eq!(change(Switch::Start, &stopped), Some(spec));
        }
        for spec in [replicated(0), job(Some(true)), job(None), create_spec(Mode::Global(Global {}), None)] {
            assert_eq!([Switch::Stop, Switch::Start].map(|switch| change(switch, &spec)), [None, None]);
        }
        // Somebody has scaled the stopped service.
        let scaled =
            ServiceSpec { mode: replicated(1).mode, ..change(Switch::Stop, &replicated(3)).unwrap() };
        assert_eq!(change(Switch::Start, &scaled), None);
    }
}
