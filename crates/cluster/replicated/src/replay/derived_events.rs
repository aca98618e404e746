//! Turns the events of the handlers, which know only the newest level, into those of an older level.

use crate::{event::Event, state::State};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{Acceptance, AccessValue, AccountKind, Deployment, DesiredState, Source, level::Level};

/// Returns the events of a command as the level of `state` has them. `state` is from before the command.
pub(crate) fn lower_events(state: &State, mut events: Vec<Event>) -> Vec<Event> {
    // Migrations belong to the level that they reach.
    if matches!(events.first(), Some(Event::LevelRaised { .. })) {
        return events;
    }
    events.retain(|event| state.level() >= find_first_level(state, event));
    if state.level() < Level::RELEASE_ACCEPTANCE {
        accept_in_rollouts(&mut events);
    }
    for event in &mut events {
        clear_newer_fields(state, event);
    }
    events
}

/// Returns the level below which an event is dropped. Events that no command of an older level can cause
/// need no entry.
fn find_first_level(state: &State, event: &Event) -> Level {
    match event {
        Event::NodeStateChanged { node, state: to, .. }
            if state.node(*node).is_some_and(|node| node.status.state == *to) =>
        {
            Level::READY_NODE_MESSAGES
        }
        Event::BackupsPaused { .. } => Level::PAUSED_BACKUPS,
        Event::RollbackAccepted { .. } => Level::ACCEPTED_ROLLBACKS,
        Event::ImageMountChanged { .. } => Level::IMAGE_VOLUMES,
        Event::ReleaseBegan { .. } => Level::RELEASES,
        Event::ReleaseAccepted { .. } => Level::RELEASE_ACCEPTANCE,
        Event::DataObserved { .. } => Level::DATA_RECORDS,
        _ => Level::FIRST,
    }
}

/// Marks the rollouts that a rollback starts as accepted, if its release is. Level 8 has the mark only there.
fn accept_in_rollouts(events: &mut [Event]) {
    let mut is_accepted = false;
    let mut started = BTreeSet::new();
    for event in events {
        match event {
            Event::ReleaseBegan { release, .. } => {
                is_accepted = release.acceptance == Some(Acceptance::Given);
            }
            Event::ServiceUpdated { id, rollout: Some(_), .. } if is_accepted => {
                started.insert(*id);
            }
            Event::RolloutChanged { id, rollout } => rollout.is_accepted |= started.remove(&*id),
            _ => {}
        }
    }
}

/// Gives the fields of an event the values that they have at the level of `state`.
fn clear_newer_fields(state: &State, event: &mut Event) {
    let level = state.level();
    match event {
        // The task of a new run waits for no predecessor.
        Event::TaskCreated { service, desired, .. }
            if level < Level::EXCLUSIVE_DATA && state.service(*service).is_none() =>
        {
            *desired = DesiredState::Running;
        }
        Event::NodeRegistered { node } if level < Level::ENCRYPTION_OUTSIDE_SITE => {
            node.encrypts_outside_site = false;
        }
        // An account that is reset keeps its time of creation.
        Event::AccessStored { record } if level < find_reset_level(&record.value) => {
            if let Some(stored) = state.access_record(record.value.kind(), &record.name) {
                Arc::make_mut(record).created = stored.created;
            }
        }
        Event::TargetRecorded { target } if level < Level::NOTIFICATION_DETAILS => {
            Arc::make_mut(target).sent.clear();
        }
        Event::RolloutChanged { rollout, .. } if level < Level::PAUSE_CAUSES => {
            rollout.lacks_earlier_version = None;
        }
        Event::ImageHistoryChanged { history, .. } if level < Level::GUARDED_IMAGE_UPDATES => {
            Arc::make_mut(history).unguarded = None;
        }
        Event::ReleaseBegan { release, .. } => {
            if level < Level::EARLIER_VOLUMES {
                Arc::make_mut(release).earlier_volumes.clear();
            }
            if level < Level::RELEASE_ACCEPTANCE {
                Arc::make_mut(release).acceptance = None;
            }
        }
        Event::SourceRecorded { source } if level < Level::DEPLOYMENT_DETAILS => {
            lower_source(Arc::make_mut(source), level);
        }
        Event::DeploymentChanged { deployment, .. } if level < Level::DEPLOYMENT_DETAILS => {
            clear_details(deployment);
        }
        _ => {}
    }
}

/// Returns the first level at which the reset of a record gives it a new time of creation.
fn find_reset_level(value: &AccessValue) -> Level {
    match value {
        AccessValue::Account(account) if account.kind == AccountKind::User => Level::RESET_USERS_ARE_NEW,
        _ => Level::LOCKOUT_TRACKING,
    }
}

/// Removes the details of a source's deployments, and what else `level` lacks.
fn lower_source(source: &mut Source, level: Level) {
    if level < Level::FORMER_PREVIEWS {
        source.former_previews.clear();
    }
    for stack in source.stacks.values_mut() {
        // The other stacks stay shared with the state.
        if stack.deployments.iter().chain(&stack.running).any(|deployment| deployment.details.is_some()) {
            let stack = Arc::make_mut(stack);
            stack.deployments.iter_mut().chain(&mut stack.running).for_each(clear_details);
        }
    }
}

fn clear_details(deployment: &mut Arc<Deployment>) {
    if deployment.details.is_some() {
        Arc::make_mut(deployment).details = None;
    }
}
