//! Stops that a console below feature level 9 has written into a spec. At level 9, a start takes them back.
//! The rise to level 10 turns them into ordinary stops.

use crate::{event::Event, state::State};
use std::sync::Arc;
use wharf_model::{Mode, Service, ServiceSpec, Stop, level::Level};

/// Label with the former number of replicas or completions, which is then 0. It has the word `schedule` if
/// the schedule was suspended instead.
const STOPPED_LABEL: &str = "wharf.stopped";
/// Largest number that the API accepts. Whoever may deploy can also write the label.
const MAX_FORMER_NUMBER: u32 = 1_000_000;

/// Returns the event with which a start takes back the label's stop, at a level that still has such stops.
pub(crate) fn derive_start(state: &State, service: &Service) -> Option<Event> {
    if state.level() < Level::CONVERTED_STOPS { restore_spec(service) } else { None }
}

/// Returns the events that give each service with such a stop its former spec, and keep it stopped.
pub(crate) fn convert(state: &State) -> Vec<Event> {
    let mut events = Vec::new();
    for service in state.services().filter(|service| !service.removing && !service.is_run()) {
        let Some(update) = restore_spec(service) else { continue };
        if service.stop.is_none() {
            let stop = Stop { since: service.updated, timeout: None };
            events.push(Event::ServiceSwitched { id: service.id, stop: Some(stop) });
        }
        events.push(update);
    }
    events
}

fn restore_spec(service: &Service) -> Option<Event> {
    let spec = Arc::new(find_former_spec(&service.spec)?);
    let template_version = service.template_version;
    Some(Event::ServiceUpdated { id: service.id, spec, template_version, rollout: None })
}

/// Returns the spec from before the stop. Returns `None` if there was no such stop, or if somebody has
/// changed the setting since.
fn find_former_spec(stopped: &ServiceSpec) -> Option<ServiceSpec> {
    let former = stopped.labels.get(STOPPED_LABEL)?;
    let number = former.parse::<u32>().ok().filter(|number| *number <= MAX_FORMER_NUMBER);
    let mut spec = stopped.clone();
    match (&mut spec.schedule, &mut spec.mode) {
        (Some(schedule), _) if schedule.suspended => schedule.suspended = false,
        (None, Mode::Replicated { replicas }) if *replicas == 0 => {
            // A service that autoscaling has put to sleep was started since.
            if stopped.active_scale().is_some() {
                return None;
            }
            *replicas = number?;
        }
        (None, Mode::ReplicatedJob { completions, .. })
            if *completions == 0 && !stopped.parameters.is_empty() =>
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
