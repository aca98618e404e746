//! Commands that have other rules at an older level.
//!
//! A handler that calls another one does not pass this table. Each such call is at a newer level than the
//! entry of its command.

use super::{slots, volume_removal};
use crate::{
    command::Command,
    handlers::{
        directories,
        rules::EventsResult,
        services::{self, runs::check_not_a_run},
        volumes,
    },
    state::{Rejection, State},
};
use wharf_model::{Mode, ServiceName, StandbyChange, StandbyStep, ids::ServiceId, level::Level};

/// Returns the result of a command, or `None` if its handler decides at the level of `state`.
pub(crate) fn derive_older_events(state: &State, command: &Command) -> Option<EventsResult> {
    let level = state.level();
    Some(match command {
        Command::SetDesired { tasks: desired } if level < Level::EXCLUSIVE_DATA => {
            Ok(slots::set_desired(state, desired))
        }
        Command::RemoveVolume { name, force } if level < Level::VOLUME_REPORTS => {
            volume_removal::remove(state, name, *force)
        }
        Command::CreateTasks { tasks: new } if level < Level::DRAIN_HANDOVER => Ok(slots::create(state, new)),
        Command::ScaleServices { replicas } if level < Level::SUSPENDED_SCHEDULES => {
            Err(refuse_suspension(state, replicas)?)
        }
        Command::Standby { change: StandbyChange::Step { step, .. } } if level < find_step_level(step) => {
            Err(volumes::standbys::create_conflict())
        }
        Command::UseDirectories { service, slot, node } if level < Level::PATH_HOMES => {
            directories::derive_choice(state, service, *slot, *node, directories::Followers::default())
        }
        Command::ForgetService { service } if level < Level::STACK_DATA_REMOVAL => {
            delete_with_volumes(state, *service)
        }
        _ => return None,
    })
}

/// Returns the first level that takes a step of a standby unit.
fn find_step_level(step: &StandbyStep) -> Level {
    match step {
        StandbyStep::RecordRound(_) => Level::VOLUME_COPIES,
        StandbyStep::ChooseArbiter(_) => Level::LEASE_ARBITERS,
        _ => Level::FIRST,
    }
}

/// Returns the rejection of a command that scales a global job with a schedule, or `None` for other commands.
fn refuse_suspension(state: &State, replicas: &[(ServiceName, u32)]) -> Option<Rejection> {
    let (position, job) = replicas.iter().enumerate().find_map(|(position, (name, _))| {
        let job = state.service_named(name)?;
        (job.spec.mode == Mode::GlobalJob && job.spec.schedule.is_some()).then_some((position, job))
    })?;
    // The first fault of the command is reported.
    let earlier = services::scale(&replicas[..position]).derive_events(state);
    Some(earlier.and_then(|_| check_not_a_run(job)).err().unwrap_or_else(|| {
        Rejection::Invalid(format!(
            "job {} is global and cannot be scaled: to suspend it, upgrade all controllers first",
            job.name
        ))
    }))
}

/// Deletes a removed service. Its anonymous volumes can go with it even if it is no run.
fn delete_with_volumes(state: &State, id: ServiceId) -> EventsResult {
    let mut events = services::delete(id).derive_events(state)?;
    if let Some(service) = state.service(id).filter(|service| service.removes_volumes && !service.is_run()) {
        let removal = events.pop();
        events.extend(volumes::derive_anonymous_volume_removal(state, service));
        events.extend(removal);
    }
    Ok(events)
}
