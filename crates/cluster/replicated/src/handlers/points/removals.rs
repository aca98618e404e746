//! Records the removal of a stack as a release, and finds the way back across such a release.

use crate::{event::Event, handlers::releases::recording::record_release, state::State};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{PointStep, Release, ReleaseOrigin, Stack};

/// Adds a release for each stack that `events` remove, if its data stays or it has a project.
pub(crate) fn record_removals(state: &State, events: Vec<Event>) -> Vec<Event> {
    let removed = events.iter().filter_map(|event| match event {
        Event::StackRemoved { stack } => derive_release(state, stack, &events),
        _ => None,
    });
    let mut all = Vec::from_iter(removed);
    all.extend(events);
    all
}

fn derive_release(state: &State, stack: &Arc<str>, events: &[Event]) -> Option<Event> {
    let has_data = state.list_data_written_by(stack).next().is_some()
        || state.services_of(stack).any(|service| service.writes_data(service.template_version));
    // The next apply is compared with the project. Nobody applies the preview of a branch by hand.
    let has_project = state.project_version(stack).is_some() && state.find_source_of_preview(stack).is_none();
    if !has_data && !has_project {
        return None;
    }
    let mut changes = vec![Event::StackUpdated { stack: stack.clone(), volumes: BTreeMap::new() }];
    for event in events {
        match event {
            Event::ServiceRemoving { id, volumes } => {
                if state.service(*id).is_none_or(|service| service.name.stack != *stack) {
                    continue;
                }
                if *volumes {
                    return None;
                }
            }
            Event::NetworkRemoving { .. } | Event::NetworkRemoved { .. } => {}
            _ => continue,
        }
        changes.push(event.clone());
    }
    let recorded = record_release(state, ReleaseOrigin::Removal, changes);
    let mut began = recorded.into_iter().find(|event| matches!(event, Event::ReleaseBegan { .. }))?;
    if let Event::ReleaseBegan { release, .. } = &mut began {
        // Users would read that the volumes are removed.
        Arc::make_mut(release).objects.clear();
    }
    Some(began)
}

/// Returns the first release that the data has not seen: the last one, or the removal that precedes it. The
/// services of a stack that is applied again are so compared with those that it had, and can return to them.
pub(super) fn find_first_unseen(stack: &Stack) -> u64 {
    let mut releases = stack.releases.iter().rev().peekable();
    let last = releases.next().map_or(0, |last| last.number);
    let Some(mut first) = releases.next_if(|own| own.origin == ReleaseOrigin::Removal) else { return last };
    // Clients of Swarm's API remove a stack service by service.
    let only_removes = |release: &Release| {
        release.origin == ReleaseOrigin::Service && release.services.values().all(|own| own.mode.is_none())
    };
    while let Some(earlier) = releases.next_if(|own| only_removes(own)) {
        first = earlier;
    }
    // The removal has ended an update that was still waiting for its point.
    let waiting = releases.next().and_then(|earlier| earlier.point.as_deref());
    waiting.filter(|point| point.step == PointStep::Cancelled).map_or(first.number, |point| point.first)
}
