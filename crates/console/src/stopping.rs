//! Decides what stopping and starting a stack does to its services. The cluster has no such state: a stopped
//! service has no replicas or a suspended schedule, and a label stores its previous setting. The next apply
//! of its file removes the label.

use wharf_cluster::model::RUN_STACK;
use wharf_proto::v1::{Service, ServiceSpec, service_spec::Mode};

/// Label of a stopped service, with its former number of replicas or [`SCHEDULE`].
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
    /// Returns the next spec of a service, or `None` if it stays as it is. A job without a schedule or
    /// parameters is left alone, because a change would run it again.
    pub(crate) fn change_spec(self, service: &Service) -> Option<ServiceSpec> {
        if service.removing || service.stack == RUN_STACK {
            return None;
        }
        let mut spec = service.spec.clone()?;
        let former_setting = spec.labels.remove(STOPPED_LABEL);
        // An autoscaled service is stopped even if it has no replicas now, or a request could wake it.
        let is_scaling = spec.scale.is_some_and(|policy| !policy.suspended);
        let has_queue = !spec.parameters.is_empty();
        // Each arm changes the spec, and returns the new value of the label.
        let label = match (self, &mut spec.schedule, &mut spec.mode) {
            (Switch::Stop, Some(schedule), _) if !schedule.suspended => {
                schedule.suspended = true;
                Some(SCHEDULE.to_owned())
            }
            (Switch::Stop, None, Some(Mode::Replicated(mode))) if mode.replicas > 0 || is_scaling => {
                Some(std::mem::take(&mut mode.replicas).to_string())
            }
            (Switch::Start, Some(schedule), _) if schedule.suspended && former_setting.is_some() => {
                schedule.suspended = false;
                None
            }
            (Switch::Start, None, Some(Mode::Replicated(mode))) if mode.replicas == 0 => {
                mode.replicas = former_setting?.parse().ok()?;
                None
            }
            (Switch::Stop, None, Some(Mode::ReplicatedJob(mode))) if has_queue && mode.completions > 0 => {
                Some(std::mem::take(&mut mode.completions).to_string())
            }
            (Switch::Start, None, Some(Mode::ReplicatedJob(mode))) if has_queue && mode.completions == 0 => {
                mode.completions = former_setting?.parse().ok()?;
                None
            }
            _ => return None,
        };
        if let Some(policy) = &mut spec.scale {
            policy.suspended = self == Switch::Stop;
        }
        spec.labels.extend(label.map(|label| (STOPPED_LABEL.to_owned(), label)));
        Some(spec)
    }

    /// Returns whether the switch would change a service or a container. `is_declared` is false for a project
    /// of Docker Compose.
    pub(crate) fn affects(self, service: &Service, is_declared: bool) -> bool {
        if is_declared {
            self.change_spec(service).is_some()
        } else {
            is_lasting_container(service) && (service.running > 0) == (self == Switch::Stop)
        }
    }
}

/// Returns whether this is a container that `docker compose stop` and `start` would include.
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
