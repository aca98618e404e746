//! Takes the steps of restore points. `wharf_leader::releases::points` says what is due, and the state has
//! each step, so a new leader repeats the present one.
//!
//! * `lead`: follows the point of one stack, and reports the results of its steps
//! * `taking`: the steps of an update; `returning`: those of a return; `nodes`: the streams that both use
//! * `chores`: settles and deletes the points of releases that have ended

mod chores;
mod lead;
mod nodes;
mod returning;
mod taking;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{
    task::{AbortHandle, JoinSet},
    time::sleep,
};

use crate::{
    core::Core,
    leader::{LoopResult, dispatcher::Sessions},
};
use wharf_leader::releases::points::{find_next_expiry, find_work, list_chores};
use wharf_replicated::event::Event;

/// Longest time between two searches for work, for which the leader has seen no event.
const INTERVAL: Duration = Duration::from_secs(10);

/// Runs while this controller leads, also in a silent cluster, whose updates would otherwise wait for ever.
pub(super) async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> LoopResult {
    let is_relevant =
        |event: &Event| matches!(event, Event::PointChanged { .. } | Event::ReleaseEnded { .. });
    let mut changes = core.published.subscribe_to(is_relevant);
    let mut jobs = JoinSet::new();
    // The jobs by their stacks, and the chores by their points.
    let mut leading: BTreeMap<String, AbortHandle> = BTreeMap::new();
    let mut tidying: BTreeMap<String, AbortHandle> = BTreeMap::new();
    loop {
        leading.retain(|_, job| !job.is_finished());
        tidying.retain(|_, job| !job.is_finished());
        let (state, now) = (core.published.state(), core.proposer.now());
        for stack in state.stacks().filter(|stack| find_work(&state, stack, now).is_some()) {
            leading
                .entry(stack.name.clone())
                .or_insert_with(|| jobs.spawn(lead::run(core.clone(), sessions.clone(), stack.name.clone())));
        }
        for chore in list_chores(&state, now) {
            let entry = tidying.entry(chore.point.name.clone());
            entry.or_insert_with(|| jobs.spawn(chores::run(core.clone(), sessions.clone(), chore)));
        }
        let expiry = find_next_expiry(&state).filter(|time| *time > now);
        drop(state);
        tokio::select! {
            change = changes.next() => if change.is_none() { return Ok(()) },
            Some(_) = jobs.join_next() => {}
            () = sleep(expiry.map_or(INTERVAL, |time| time.duration_since(now).min(INTERVAL))) => {}
        }
    }
}
