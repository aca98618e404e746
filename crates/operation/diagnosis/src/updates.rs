//! Connects problems with releases: suggests an undo when a problem begins soon after one, and says what a
//! rollback has left as it is.

use std::{collections::BTreeSet, time::Duration};

use wharf_leader::releases::{
    Kept, RiskKind, find_undo_risk, list_kept_by_release, plan_service_undo, plan_stack_undo,
    shares_all_data_with_canary,
};
use wharf_model::{
    Commit, ImageParts, Progress, ReleaseOrigin, ReleaseOutcome, RolloutState, Service, Slot, Stack,
    TaskTemplate, Volume, ids::Timestamp,
};
use wharf_problems::{
    Kind, ROLLBACK_RETENTION, Severity, TypedProblem, advise, append_sentence, create_problem, offer,
    offer_all_logs, offer_apply, offer_rollback,
};
use wharf_proto::{
    remedies::RemedyKind,
    v1::{Problem, Remedy},
};
use wharf_replicated::state::{Candidate, State, check_placement_rules};

use crate::points::offer_return;

/// Time after its completion for which an update is suspected of causing the service's problems.
const SUSPECT_TIME: Duration = Duration::from_secs(3600);
/// Largest number of services of a release that a problem names.
const MAX_NAMED_SERVICES: usize = 5;

/// Names the stack's last release with its undo, if that has completed within the last hour. The faults of a
/// release do not always show during its rollout.
pub fn suspect_update(problem: &mut Problem, state: &State, service: &Service, now: Timestamp) {
    offer_way_back(problem, state, service);
    match state.stack(&service.name.stack) {
        Some(stack) if !stack.releases.is_empty() => suspect_release(problem, state, stack, service, now),
        _ => suspect_rollout(problem, state, service, now),
    }
}

fn suspect_release(problem: &mut Problem, state: &State, stack: &Stack, service: &Service, now: Timestamp) {
    // Taking back a restart would not help.
    let last = stack.releases.iter().rfind(|release| release.origin != ReleaseOrigin::Restart);
    let Some((release, earlier)) = last.zip(stack.list_ways_back().next()) else { return };
    // A route also fails because of the services behind its own, such as an application behind nginx.
    let is_concerned =
        problem.kind() == Some(Kind::RouteErrors) || release.services.contains_key(&*service.name.service);
    let is_recent = release.outcome == ReleaseOutcome::Good && now < release.since.plus(SUSPECT_TIME);
    if !is_concerned || !is_recent || release.origin.is_return() {
        return;
    }
    let name = &*service.name.stack;
    let mut subject = format!("release {}", release.number);
    let mut text = format!("If it began with {subject}, take that back:");
    if let Some((commit, _)) = &release.commit {
        subject += &format!(" (commit {})", Commit::shorten(&commit.id));
        text = format!("If it began with {subject}, revert the commit. To go back at once:");
    }
    let changed = Vec::from_iter(release.services.keys().take(MAX_NAMED_SERVICES).map(String::as_str));
    let more = if release.services.len() > changed.len() { " and others" } else { "" };
    let changes =
        if changed.is_empty() { String::new() } else { format!(", for {}{more}", changed.join(", ")) };
    append_sentence(problem, &format!("The last change of {name} was {subject}{changes}."));
    problem.remedies.extend(offer_undo(&text, state, service, earlier.number));
    if release.point.as_ref().is_some_and(|point| point.is_kept()) {
        problem.remedies.extend(offer_return("If the update has damaged the data, return", state, name));
    }
}

/// Offers the return of a service's stack to the release `to`, unless the cluster would refuse that, or would
/// leave this service as it is. Both happen if an image may have converted its data.
fn offer_undo(text: &str, state: &State, service: &Service, to: u64) -> Option<Remedy> {
    let stack = &*service.name.stack;
    let (_, rollback) = plan_stack_undo(state, stack, Some(to)).ok()?;
    let returned = rollback.spec.services.get(&*service.name.service);
    if rollback.kept.contains_key(&*service.name.service)
        || returned.is_some_and(|spec| !has_place(state, service, &spec.template))
    {
        return None;
    }
    // Without the slash, the command would mean a service with the name of the stack.
    let slash = if state.services().any(|other| *other.name.service == *stack) { "/" } else { "" };
    let (target, number) = (format!("{stack}{slash}"), to.to_string());
    let remedy = offer(RemedyKind::UndoRelease, text, &["rollout", "undo", &target, "--to", &number]);
    Some(Remedy { version: to, ..remedy })
}

/// Names the last release that worked, if an undo of the service has failed. The cluster does not roll an
/// undo back. If no release can return, the data is the likely cause, so its backups are named instead.
pub fn offer_way_back(problem: &mut Problem, state: &State, service: &Service) {
    let Some(stack) = state.stack(&service.name.stack) else { return };
    let Some(number) = find_way_back(stack, &service.name.service) else { return };
    let remedies = match offer_undo("Return to the last release that worked:", state, service, number) {
        Some(undo) => vec![undo],
        None => offer_earlier_data(state, stack, service, number),
    };
    problem.remedies.splice(0..0, remedies);
}

/// Offers the backups of a service's volumes from before the releases after `good`.
fn offer_earlier_data(state: &State, stack: &Stack, service: &Service, good: u64) -> Vec<Remedy> {
    let Some(next) = stack.releases.iter().find(|release| release.number > good) else { return Vec::new() };
    let names = BTreeSet::from_iter(state.tasks_of(service.id).flat_map(|task| state.volumes_of(task)));
    let offer_backup = |volume: &Volume| {
        let name = &volume.name;
        let text = format!("If release {} has converted the data of {name},", next.number);
        // The latest backup may already have the converted data.
        Some(if volume.backups.last_good.as_ref()?.at < next.created {
            advise(
                &format!("{text} restore its last backup:"),
                &["volume", "restore", name, "--backup", "latest"],
            )
        } else {
            advise(&format!("{text} restore an earlier backup. To list them:"), &["volume", "backups", name])
        })
    };
    names.iter().filter_map(|name| offer_backup(state.volume(name)?)).collect()
}

fn find_way_back(stack: &Stack, service: &str) -> Option<u64> {
    let undo = stack.releases.last()?;
    let has_failed = undo.origin == ReleaseOrigin::Undo && undo.outcome == ReleaseOutcome::Failed;
    if !has_failed || !undo.services.contains_key(service) {
        return None;
    }
    stack.list_ways_back().next().map(|release| release.number)
}

/// Removes the advice to return to a version of the service that has failed or never ran, whose node is
/// gone, or that would be a second writer. If the return to another one risks data, its advice gets that
/// condition, and the confirmation that the command needs.
pub fn drop_failed_versions(problem: &mut Problem, state: &State, service: &Service) {
    let Some(stack) = state.stack(&service.name.stack) else { return };
    problem.remedies.retain(|remedy| {
        let template =
            service.templates.get(&remedy.version).filter(|_| remedy.kind() == RemedyKind::RollBack);
        template.is_none_or(|template| {
            !has_version_failed(stack, &service.name.service, template.created)
                && !has_never_run(state, stack, service, remedy.version, template.created)
                && has_place(state, service, &template.spec)
        })
    });
    if shares_all_data_with_canary(state, service) {
        return;
    }
    let mut may_be_converted = false;
    problem.remedies.retain_mut(|remedy| {
        if remedy.kind() != RemedyKind::RollBack {
            return true;
        }
        let version = remedy.version;
        let rollback = plan_service_undo(state, &service.name, Some(version)).ok();
        let Some(risk) = rollback.and_then(|rollback| find_undo_risk(state, &rollback)) else { return true };
        let text = match risk.kind {
            RiskKind::EarlierImage { .. } => {
                may_be_converted = true;
                "If the previous image can read the present data, return to it:".to_owned()
            }
            RiskKind::LeftData => format!("To leave what it has written to {}, and go back:", risk.data),
            RiskKind::SecondWriter(_) | RiskKind::HiddenFrom(_) => return false,
        };
        let (name, number) = (service.name.to_string(), version.to_string());
        let arguments = ["rollout", "undo", name.as_str(), "--to", number.as_str(), "--accept-loss"];
        *remedy = Remedy { version, ..offer(RemedyKind::RollBack, &text, &arguments) };
        true
    });
    let mut changes = stack.list_changes(&service.name.service);
    let update =
        changes.find(|(release, change)| change.replaces_tasks && release.origin != ReleaseOrigin::Restart);
    if let Some((release, _)) = update
        && may_be_converted
    {
        // The earlier image may need the earlier data, so the backups come first.
        let mut backups = offer_earlier_data(state, stack, service, release.number.saturating_sub(1));
        backups.retain(|backup| !problem.remedies.contains(backup));
        let first =
            problem.remedies.iter().position(|remedy| remedy.kind() == RemedyKind::RollBack).unwrap_or(0);
        problem.remedies.splice(first..first, backups);
    }
}

/// Returns whether the cluster still has the node and the volumes that an earlier template needs.
fn has_place(state: &State, service: &Service, template: &TaskTemplate) -> bool {
    let candidate = Candidate { template, service: service.id, slot: Slot::Replica(1) };
    let mut volumes = template.container.volume_names().filter_map(|name| state.volume(name));
    state.nodes().any(|node| check_placement_rules(candidate, node).is_ok())
        && !volumes.any(|volume| state.is_volume_lost(volume))
}

/// Returns whether no task of a version has started. Its release tells that, because old tasks are forgotten.
fn has_never_run(state: &State, stack: &Stack, service: &Service, version: u64, created: Timestamp) -> bool {
    let mut changes = stack.list_changes(&service.name.service);
    changes.any(|(release, change)| release.created == created && change.progress == Progress::Waiting)
        && !state
            .tasks_of(service.id)
            .any(|task| task.template_version == version && task.status.started.is_some())
}

/// One command makes a version and its release, so both have the time `created`.
fn has_version_failed(stack: &Stack, service: &str, created: Timestamp) -> bool {
    let mut changes = stack.list_changes(service);
    changes.any(|(release, change)| release.created == created && change.progress == Progress::Failed)
}

/// Adds to the problem of an automatic rollback which release it took back, and what it has left as it is.
pub fn explain_rollback(problem: &mut Problem, state: &State, service: &Service) {
    let Some(stack) = state.stack(&service.name.stack) else { return };
    let mut changes = stack.list_changes(&service.name.service);
    let Some((rollback, change)) = changes.find(|(release, _)| release.origin == ReleaseOrigin::Rollback)
    else {
        return;
    };
    let is_by_user =
        |number: &u64| stack.release(*number).is_some_and(|own| own.origin == ReleaseOrigin::Apply);
    let has_same_tag = change.before.as_ref().is_some_and(|failed| {
        let new = ImageParts::split(&failed.template.container.image);
        let old = ImageParts::split(&service.spec.template.container.image);
        !failed.rollback_hints.is_built
            && (old.repository, old.tag) == (new.repository, new.tag)
            && old.digest != new.digest
    });
    // An apply keeps the present image of such a tag.
    if has_same_tag
        && rollback.undoes.iter().all(is_by_user)
        && let Some(index) = problem.remedies.iter().position(|remedy| remedy.kind() == RemedyKind::Apply)
    {
        problem.remedies[index] =
            offer_apply("To stay with the present image, or after a change of the file:");
        let text = "To try the new image of its tag again, once the cause is corrected:";
        problem.remedies.insert(index, advise(text, &["update", &stack.name]));
    }
    let undone = Vec::from_iter(rollback.undoes.iter().map(u64::to_string));
    append_sentence(problem, &format!("Release {} was taken back.", undone.join(", ")));
    for Kept { name, fate, reason } in
        list_kept_by_release(state, stack, rollback).into_iter().take(MAX_NAMED_SERVICES)
    {
        // A full stop would be pasted with the command that may end the reason.
        append_sentence(problem, &format!("{}/{name} {fate}, because {reason}", service.name.stack));
    }
}

/// Finds the rollback of a release that has only created services. No service is left that could report it.
#[must_use]
pub fn find_removed_service(stack: &Stack, now: Timestamp) -> Option<Problem> {
    let (rollback, failed, name) = stack.find_rolled_back_creation()?;
    if now >= rollback.created.plus(ROLLBACK_RETENTION) {
        return None;
    }
    let service = format!("{}/{name}", stack.name);
    let title = format!("The new service {service} has failed, and was removed again");
    let reason = format!("Release {} was taken back: {}", failed.number, failed.reason);
    // The spec is gone, so it is unknown whether the project builds the image.
    let text = "Correct the cause or undo the change, and run, with --build if you have changed its source:";
    let remedies = vec![offer_all_logs(&service), offer_apply(text)];
    let problem =
        create_problem(Kind::UpdateRolledBack, &service, Severity::Warning, title, &reason, remedies);
    Some(Problem { stack: stack.name.clone(), service, since: rollback.created.0, ..problem })
}

/// Suggests to revert the last update of a service.
fn suspect_rollout(problem: &mut Problem, state: &State, service: &Service, now: Timestamp) {
    let Some(update) = service
        .rollout
        .as_ref()
        .filter(|rollout| rollout.state == RolloutState::Completed && now < rollout.since.plus(SUSPECT_TIME))
    else {
        return;
    };
    // `wharf restart` also causes a rollout, whose template differs only in the counter `restarted`.
    // Reverting that would not help, so the templates are compared without the counter.
    let previous = service.templates.get(&update.from).map(|template| {
        let mut previous = (*template.spec).clone();
        previous.copy_counters(&service.spec.template);
        previous
    });
    if previous.is_none_or(|previous| previous == service.spec.template) {
        return;
    }
    let stack = &service.name.stack;
    // If the update came from a Git repository (a source), the user should revert the commit there instead.
    let git_deployment = state
        .sources()
        .find_map(|source| source.stacks.get(stack)?.running.as_ref())
        .filter(|deployment| deployment.applied.is_some_and(|applied| applied >= update.started));
    problem.remedies.push(match git_deployment {
        Some(deployment) => advise(
            &format!(
                "If it began with commit {}, revert that. For its changes:",
                Commit::shorten(&deployment.commit.id)
            ),
            &["source", "show", stack],
        ),
        None => offer_rollback("If it began with the last update:", &service.name.to_string(), update.from),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{collections::BTreeMap, sync::Arc};
    use wharf_model::{Release, ServiceChange};

    #[test]
    fn a_failed_undo_leads_to_the_last_release_that_worked() {
        let create = |number: u64, outcome: ReleaseOutcome, progress: Progress| {
            let mut release = Release { number, origin: ReleaseOrigin::Undo, outcome, ..Release::default() };
            release.services.insert("web".to_owned(), ServiceChange { progress, ..ServiceChange::default() });
            Arc::new(release)
        };
        let mut stack = Stack {
            name: "shop".to_owned(),
            version: 3,
            volumes: BTreeMap::new(),
            created: Timestamp::default(),
            updated: Timestamp::default(),
            failed_build: None,
            releases: vec![
                create(1, ReleaseOutcome::Undone, Progress::Done),
                create(2, ReleaseOutcome::Undone, Progress::Failed),
                create(3, ReleaseOutcome::Failed, Progress::Failed),
            ],
        };
        assert_eq!(find_way_back(&stack, "web"), Some(1));
        assert_eq!(find_way_back(&stack, "db"), None);
        assert!(has_version_failed(&stack, "web", Timestamp::default()));
        assert!(!has_version_failed(&stack, "web", Timestamp(1)));
        assert!(!has_version_failed(&stack, "db", Timestamp::default()));
        stack.releases.push(create(4, ReleaseOutcome::Good, Progress::Done));
        assert_eq!(find_way_back(&stack, "web"), None);
    }

    #[test]
    fn the_rollback_of_a_new_service_is_a_problem_for_a_day() {
        let mut failed = Release { number: 2, reason: "exit code 3".to_owned(), ..Release::default() };
        let creation = ServiceChange { progress: Progress::Failed, ..ServiceChange::default() };
        failed.services.insert("mail".to_owned(), creation);
        let mut rollback =
            Release { number: 3, origin: ReleaseOrigin::Rollback, undoes: [2].into(), ..Release::default() };
        rollback.services.insert("mail".to_owned(), ServiceChange::default());
        let start = Timestamp::default();
        let stack = Stack {
            name: "shop".to_owned(),
            version: 3,
            volumes: BTreeMap::new(),
            created: start,
            updated: start,
            failed_build: None,
            releases: vec![Arc::new(failed), Arc::new(rollback)],
        };
        let problem = find_removed_service(&stack, start).unwrap();
        assert_eq!((&*problem.id, &*problem.stack), ("update-rolled-back:shop/mail", "shop"));
        assert_eq!(problem.reason, "Release 2 was taken back: exit code 3");
        assert_eq!(find_removed_service(&stack, start.plus(ROLLBACK_RETENTION)), None);
    }
}
