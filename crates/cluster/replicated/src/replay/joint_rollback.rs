//! Rules of feature level 7: which services of a stack are rolled back together, and to which versions.
//!
//! A *change* is one command that updates services: an `apply`, a commit or a new image. Each service records
//! the numbers of its unfinished changes, and its `Baseline` (see `ChangeRecord`). If one service fails, for
//! example the web server of a new release:
//!
//! * The other services of the same change, such as the worker, return too. So do the services of changes
//!   that overlap with theirs. These updates are *abandoned*.
//! * A service stays if its new version may have converted its data, or if a service that stays needs it.
//! * Later changes that still *wait* for a returning service are undone, and a new service of such a change
//!   is removed.
//!
//! To *return* means to be rolled back. An update is *open* until it has completed or is rolled back. A
//! *one-shot* runs to completion once for each version, such as a migration. A job that *has runs* is started
//! by a schedule or on request, and not by a change.
//!
//! `rollbacks.rs` turns the result into events.

#![allow(clippy::disallowed_fields, reason = "replays old log entries")]

use super::change_records::{find_baseline, is_waiting};
use crate::state::{State, dependency::is_one_shot};
use std::collections::BTreeSet;
use wharf_model::{Service, ids::ServiceId};

/// Effects of a rollback on the other services of the stack.
#[derive(Default)]
pub(crate) struct JointRollback<'a> {
    /// Services with the template versions to which they return.
    pub(crate) restored: Vec<(&'a Service, u64)>,
    /// New services that have been waiting for a version that now never comes.
    pub(crate) removed: Vec<&'a Service>,
}

/// Returns the version to which `failed` returns instead of `previous`. It is an earlier version if
/// `previous` came with a change that another service now gives up.
pub(crate) fn choose_rollback_version(state: &State, failed: &Service, previous: u64) -> u64 {
    let abandoned = list_abandoned_updates(state, failed);
    let earlier = find_version_before(failed, &abandoned).or_else(|| find_shared_baseline(state, failed));
    match earlier {
        Some(version) if version != failed.template_version => version,
        _ => previous,
    }
}

/// Returns the baseline of `failed` if the joint rollback undoes more than the last change of `failed`:
/// another service gives up one of the earlier changes too, or returns to a version before its own baseline.
///
/// This matters for a canary that runs beside the tasks of an unfinished update. By itself, it would return
/// only to their version.
fn find_shared_baseline(state: &State, failed: &Service) -> Option<u64> {
    let (_, earlier_changes) = failed.change.numbers.split_last()?;
    let baseline = failed.change.baseline.version()?;
    let goes_further_back = |(other, to): &(&Service, u64)| {
        let has_earlier_change = other.change.numbers.iter().any(|number| earlier_changes.contains(number));
        has_earlier_change || Some(*to) != other.change.baseline.version()
    };
    plan_joint_rollback(state, failed).restored.iter().any(goes_further_back).then_some(baseline)
}

/// Returns the services whose unfinished updates end with a rollback of `failed`. Each of them gives up all
/// changes since its baseline, which can reach further services. Empty if `failed` has finished its change.
fn list_abandoned_updates<'a>(state: &'a State, failed: &'a Service) -> Vec<&'a Service> {
    if !failed.has_open_update() && find_baseline(state, failed).is_some() {
        return Vec::new();
    }
    let mut open =
        Vec::from_iter(state.services_of(&failed.name.stack).map(|other| &**other).filter(|other| {
            other.id != failed.id && other.has_open_update() && !may_have_converted_data(state, other, failed)
        }));
    // Breadth-first search: each abandoned update draws in the open updates that share a change with it.
    let mut abandoned = vec![failed];
    let mut position = 0;
    while let Some(&service) = abandoned.get(position) {
        abandoned.extend(open.extract_if(.., |other| other.change.overlaps(&service.change)));
        position += 1;
    }
    abandoned
}

/// Returns the version that a service had before the changes which it has finished, but which the `abandoned`
/// updates give up. The search ends at the first change that stays, because later versions build on it.
fn find_version_before(service: &Service, abandoned: &[&Service]) -> Option<u64> {
    let writes_data = service.writes_data(service.change.baseline.version()?);
    // The service has already run with its baseline, and may have converted its data. So, as in
    // `may_have_converted_data`, a service with data only returns with an abandoned update of the same image.
    let may_return_with = |other: &Service| !writes_data || has_same_image(service, other);
    let is_given_up = |number: u64| {
        abandoned.iter().any(|other| other.change.numbers.contains(&number) && may_return_with(other))
    };
    // Walk back from the newest finished change, as long as the template before it is still stored.
    let undone = service.change.finished.iter().rev().take_while(|finished| {
        service.templates.contains_key(&finished.previous_version) && is_given_up(finished.number)
    });
    undone.last().map(|finished| finished.previous_version)
}

fn has_same_image(service: &Service, other: &Service) -> bool {
    service.spec.template.container.image == other.spec.template.container.image
}

/// Returns what has to follow if `failed` gives up its unfinished change.
pub(crate) fn plan_joint_rollback<'a>(state: &'a State, failed: &Service) -> JointRollback<'a> {
    let abandoned = list_abandoned_updates(state, failed);
    let mut plan = JointRollback::default();
    for service in list_returning_services(state, failed, &abandoned) {
        match &service.rollout {
            Some(rollout) => {
                let baseline = service.change.baseline.version().unwrap_or(rollout.from);
                let to = find_version_before(service, &abandoned).unwrap_or(baseline);
                if to != service.template_version {
                    plan.restored.push((service, to));
                }
            }
            // A service without a rollout has no earlier version, so it is removed. But it stays if it has
            // been in use: autoscaling has changed it, or it is a job with several executions.
            None if service.scaling.changes.is_empty() && service.executions.len() <= 1 => {
                plan.removed.push(service);
            }
            None => {}
        }
    }
    plan
}

/// Returns the other services of the stack that give up their changes together with `failed`.
fn list_returning_services<'a>(
    state: &'a State,
    failed: &Service,
    abandoned: &[&Service],
) -> Vec<&'a Service> {
    let Some(first_abandoned) = abandoned.iter().filter_map(|service| service.change.numbers.first()).min()
    else {
        return Vec::new();
    };
    // 1. Only services that were changed since the first abandoned change are concerned. Those that an
    //    abandoned change has updated return, unless they may have converted their data.
    let is_recent = |other: &&Service| {
        other.id != failed.id && other.change.numbers.last().is_some_and(|last| last >= first_abandoned)
    };
    let recent = state.services_of(&failed.name.stack).map(|other| &**other).filter(is_recent);
    let (mut returning, others): (Vec<&Service>, Vec<&Service>) = recent.partition(|other| {
        other.rollout.is_some()
            && abandoned.iter().any(|service| other.change.overlaps(&service.change))
            && !may_have_converted_data(state, other, failed)
    });
    let (mut waiting, staying): (Vec<&Service>, Vec<&Service>) =
        others.into_iter().partition(|other| is_waiting(state, other));
    // 2. A long-running service that keeps its new version was started with the new versions of the services
    //    that it needs. So these stay too, unless they have not started yet.
    let long_running = staying.iter().filter(|other| !other.spec.mode.is_job());
    let needed: BTreeSet<ServiceId> =
        long_running.flat_map(|other| state.list_needed_services(other)).collect();
    returning.retain(|other| !needed.contains(&other.id) || is_waiting(state, other));
    // 3. A service that still waits for a returning service was declared for a version that goes away. So it
    //    returns too, which can draw in further waiting services.
    let depends_on =
        |other: &Service, leaving: &Service| other.spec.depends_on.contains_key(&*leaving.name.service);
    while let Some(position) = waiting.iter().position(|other| {
        depends_on(other, failed) || returning.iter().any(|leaving| depends_on(other, leaving))
    }) {
        returning.push(waiting.remove(position));
    }
    returning
}

/// Returns whether a service must stay, because its new version may have converted its data to a format that
/// the old version cannot read. That concerns long-running services that write data and have started.
///
/// A service with the same image as `failed` is excepted: the risk is taken, because that image has failed.
fn may_have_converted_data(state: &State, service: &Service, failed: &Service) -> bool {
    if !service.writes_data(service.template_version) || has_same_image(service, failed) {
        return false;
    }
    let is_job = service.spec.has_runs() || is_one_shot(state, service);
    !is_job && !is_waiting(state, service)
}
