//! Checks that the baselines which follow from releases are those that the rules of feature level 8 record.
//!
//! The older rules look at rollouts and tasks, and the releases have the leader's verdicts. So the two may
//! differ after a change for which `may_differ` names a reason, until they agree again.

use crate::checks::{Check, Checked, ensure};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{Baseline, ChangeRecord, Progress, Service, ids::ServiceId, level::Level};
use wharf_replicated::{dependency::is_one_shot, event::Event, state::State};

/// Records of feature level 8, kept beside a state that no longer has them.
#[derive(Debug, Default)]
pub(super) struct Baselines {
    /// State before the next command.
    before: Option<State>,
    records: BTreeMap<ServiceId, ChangeRecord>,
    /// Services that are compared, each with whether it has been a one-shot since its creation.
    compared: BTreeMap<ServiceId, bool>,
    /// Services whose two baselines differ for a known reason.
    differing: BTreeSet<ServiceId>,
}

impl Baselines {
    /// Compares the baselines of the services that `events` have changed. The events have led to `state`.
    pub(super) fn apply_events(&mut self, state: &State, events: &[Event]) -> Checked {
        let Some(before) = self.before.replace(state.clone()) else { return Ok(()) };
        let changed = Vec::from_iter(events.iter().filter_map(|event| match event {
            Event::ServiceCreated { id, .. } | Event::ServiceUpdated { id, rollout: Some(_), .. } => {
                state.service(*id).filter(|service| !service.is_run())
            }
            _ => None,
        }));
        if before.level() < Level::RELEASE_BASELINES {
            return Ok(());
        }
        // The releases cannot tell what a service was for its dependents at the time.
        if events.iter().any(|event| matches!(event, Event::ReleaseBegan { .. })) {
            self.compared.retain(|id, runs_once| {
                state.service(*id).is_some_and(|service| is_one_shot(state, service) == *runs_once)
            });
        }
        if changed.is_empty() {
            return Ok(());
        }
        let earlier = self.records.clone();
        before.replay_change_records(&mut self.records, events);
        for service in changed {
            let id = service.id;
            if before.service(id).is_none() {
                self.compared.insert(id, is_one_shot(state, service));
            }
            let Some(record) = self.records.get(&id).filter(|_| self.compared.contains_key(&id)) else {
                continue;
            };
            let (derived, mut recorded) =
                (state.find_last_changes(service), wharf_replicated::LastChanges::from(record));
            // A release that was merged into its successor has that number now.
            recorded.releases = recorded.releases.map(|range| {
                let listed = state.stack(&service.name.stack).into_iter().flat_map(|stack| &stack.releases);
                let first = listed.map(|release| release.number).find(|number| number >= range.start());
                first.unwrap_or(*range.start())..=*range.end()
            });
            if derived == recorded {
                self.differing.remove(&id);
                continue;
            }
            let has_reason = self.differing.contains(&id)
                || earlier
                    .get(&id)
                    .is_some_and(|earlier| may_differ(&before, state, service, earlier, record));
            ensure(has_reason, Check::WrongVersion, || {
                format!("the baseline of {} is {derived:?}, but level 8 has {recorded:?}", service.name)
            })?;
            self.differing.insert(id);
        }
        Ok(())
    }
}

/// Returns whether the change that has turned the record `earlier` into `record` may be judged differently.
fn may_differ(
    before: &State,
    after: &State,
    service: &Service,
    earlier: &ChangeRecord,
    record: &ChangeRecord,
) -> bool {
    let Some((old, stack)) = before.service(service.id).zip(after.stack(&service.name.stack)) else {
        return false;
    };
    let changes = stack.list_changes(&service.name.service).filter(|(_, change)| change.replaces_tasks);
    let changes = Vec::from_iter(changes);
    // The stack no longer lists the whole history of the service.
    if changes.iter().all(|(_, change)| change.before.is_some()) {
        return true;
    }
    let [(_, last), (previous_release, previous), ..] = changes[..] else { return false };
    // Level 8 keeps the baseline of a job while the other services of its change are updating.
    if last.had_completed || old.spec.has_runs() {
        return record.numbers.len() > 1;
    }
    let is_done = previous.progress == Progress::Done;
    // Level 8 asks whether a new service has a task on a node now, and not whether it has had one.
    let has_placed_task = before
        .tasks_of(old.id)
        .any(|task| task.is_wanted() && task.node.is_some() && task.template_version == old.template_version);
    let is_new = earlier.baseline == Baseline::Absent;
    if is_new && is_done && !has_placed_task {
        return true;
    }
    if previous.before.is_some() && !previous_release.origin.is_return() {
        // The verdict comes a moment after the end of the rollout, or is another one. A service that stays
        // when its release is rolled back gets none.
        return is_done == old.has_open_update() || !(is_done || previous.is_superseded);
    }
    is_new && !is_done
}
