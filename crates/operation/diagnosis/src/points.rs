//! Connects problems with restore points: names the way back after a failed migration, and says what has
//! happened to the data.

use wharf_leader::releases::{
    find_left_failure,
    points::{ReturnOffer, explain_wait, find_restorable_time, find_return_offer, plan_return},
};
use wharf_model::{
    PointStep, Release, ReleaseOrigin, ReleaseOutcome, RestorePoint, ReturnObstacle, Service, Stack,
    ids::Timestamp,
};
use wharf_problems::{
    Kind, SETTLING_TIME, Severity, TypedProblem, advise, append_sentence, create_problem, offer, offer_log,
};
use wharf_proto::{
    point_text::name_data,
    remedies::RemedyKind,
    v1::{Problem, Remedy},
};
use wharf_replicated::state::State;

/// Sentence for a failed update whose data has returned by itself.
pub(crate) const DATA_IS_BACK: &str =
    "The data from before the update is back, and no confirmed write is lost.";

/// Returns whether a problem only says that a service waits, while a restore point makes it wait.
#[must_use]
pub fn is_excused_by_point(problem: &Problem, state: &State, service: &Service) -> bool {
    problem.kind() == Some(Kind::ServiceWaiting) && state.awaits_point(service)
}

/// Finds a new task without a health check that runs, but keeps the clients waiting because it does not
/// listen.
#[must_use]
pub fn find_long_migration(state: &State, service: &Service, now: Timestamp) -> Option<Problem> {
    if !state.awaits_admission(service) {
        return None;
    }
    let task = state.tasks_of(service.id).find(|task| {
        task.is_wanted()
            && task.status.hindrances.is_not_listening
            && task.status.since.plus(SETTLING_TIME) < now
    })?;
    let name = service.name.to_string();
    let title = format!("{name} needs over a minute to start");
    let reason = format!(
        "{} runs, but does not listen yet, so its clients are still held back",
        state.task_name(task)
    );
    let remedies = vec![offer_log(&task.id.to_string())];
    let problem = create_problem(Kind::SlowStart, &name, Severity::Warning, title, &reason, remedies);
    let stack = service.name.stack.to_string();
    Some(Problem { stack, service: name, since: task.status.since.0, ..problem })
}

/// Adds to the problem of a service what the restore point of its last update means for it.
pub fn explain_point(problem: &mut Problem, state: &State, service: &Service) {
    let Some(stack) = state.stack(&service.name.stack) else { return };
    let is_about_update = matches!(problem.kind(), Some(Kind::UpdateStopped | Kind::UpdateRolledBack));
    if !is_about_update && problem.kind() != Some(Kind::ServiceFailing) {
        return;
    }
    let name = &*service.name.service;
    let is_member = |point: &RestorePoint| point.list_members().any(|member| member == name);
    if let Some(found) = find_return_offer(state, stack)
        && stack.release(found.release).and_then(|release| release.point.as_deref()).is_some_and(is_member)
    {
        let is_rolled_back = !stack.is_left_with_failure(name);
        if problem.kind() == Some(Kind::ServiceFailing)
            && is_rolled_back
            && has_recovered(state, stack, &found)
        {
            // The earlier version has worked on this data, which has had many writes since.
            problem.remedies.extend(offer_return(
                "Only if the log shows data that the failed update has damaged, return",
                state,
                &stack.name,
            ));
        } else {
            let runs_earlier_version = problem.kind() == Some(Kind::UpdateRolledBack) && is_rolled_back;
            add_offer(problem, state, stack, &found, runs_earlier_version);
        }
        return;
    }
    // The new image has started only after its release, which so could not fail.
    let last = stack.list_points().find(|(_, point)| point.is_kept()).map(|(_, point)| point);
    if problem.kind() == Some(Kind::ServiceFailing)
        && last.is_some_and(|point| {
            point.obstacle == Some(ReturnObstacle::NotRunning) && point.services.contains_key(name)
        })
        && let Some(remedy) = offer_return("If the new image has never worked, return", state, &stack.name)
    {
        problem
            .remedies
            .retain(|other| !matches!(other.kind(), RemedyKind::RollBack | RemedyKind::UndoRelease));
        problem.remedies.push(remedy);
        return;
    }
    if let Some(remedy) = offer_later_data(state, stack, service) {
        append_sentence(
            problem,
            "The return has set the later writes aside, and an apply does not bring them back.",
        );
        problem
            .remedies
            .retain(|other| !matches!(other.kind(), RemedyKind::RollBack | RemedyKind::UndoRelease));
        problem.remedies.insert(0, remedy);
        return;
    }
    if !is_about_update {
        return;
    }
    mention_returned_data(problem, state, service);
    let Some(last) = find_last_change(stack, service) else { return };
    let mut undone = last.undoes.iter().filter_map(|number| stack.release(*number));
    let has_failed_point =
        |release: &&Release| release.point.as_ref().is_some_and(|point| !point.failure.is_empty());
    let failed = match last.origin {
        ReleaseOrigin::Rollback => undone.find(has_failed_point),
        _ => Some(last).filter(has_failed_point),
    };
    let Some(failed) = failed else { return };
    match failed.point.as_ref().and_then(|point| point.restores.as_ref()) {
        None => problem.remedies = offer_without_point(state, stack, failed, service),
        // No file repeats a user's return, and its point may be gone.
        Some(restored) if !restored.is_automatic => {
            let text = "Correct the cause, and repeat the return. To list the releases whose data is kept:";
            problem.remedies = vec![advise(text, &["rollout", "history", &stack.name])];
        }
        Some(_) => {}
    }
}

/// Returns whether the rollback of a failed update has taken all of it back, and has worked.
fn has_recovered(state: &State, stack: &Stack, found: &ReturnOffer) -> bool {
    stack.releases.iter().any(|rollback| {
        rollback.undoes.contains(&found.release)
            && rollback.outcome == ReleaseOutcome::Good
            && rollback.kept.is_empty()
            && find_left_failure(state, stack, rollback).is_none()
    })
}

/// Offers to take a user's return back, if it has replaced the data, and its version has failed then.
fn offer_later_data(state: &State, stack: &Stack, service: &Service) -> Option<Remedy> {
    let last = find_last_change(stack, service).filter(|last| last.outcome == ReleaseOutcome::Failed)?;
    let (release, point) = stack.list_points().find(|(_, point)| point.is_kept())?;
    let is_return = point.restores.is_some() && !point.is_automatic();
    if release.number != last.number || !is_return || !point.failure.is_empty() {
        return None;
    }
    offer_return("Take the return back, and go", state, &stack.name)
}

/// Says that the data is back, if it has returned by itself with the last change of a service.
pub(crate) fn mention_returned_data(problem: &mut Problem, state: &State, service: &Service) {
    let last = state.stack(&service.name.stack).and_then(|stack| find_last_change(stack, service));
    let point = last.and_then(|release| release.point.as_deref());
    if point.is_some_and(|point| point.is_automatic() && point.taken.is_some() && !point.holds_versions()) {
        append_sentence(problem, DATA_IS_BACK);
    }
}

fn find_last_change<'a>(stack: &'a Stack, service: &'a Service) -> Option<&'a Release> {
    let mut changes = stack.list_changes(&service.name.service).map(|(release, _)| release);
    changes.find(|release| release.origin != ReleaseOrigin::Restart)
}

fn add_offer(
    problem: &mut Problem,
    state: &State,
    stack: &Stack,
    found: &ReturnOffer,
    runs_earlier_version: bool,
) {
    let purpose = if runs_earlier_version {
        "If the previous version cannot use the data, return"
    } else {
        "Return to the previous version, and"
    };
    let Some(remedy) = offer_return(purpose, state, &stack.name) else { return };
    if let Some(obstacle) = &found.obstacle {
        append_sentence(problem, &format!("The data has not returned by itself, because {obstacle}."));
    }
    // These would start one of the two versions on half-migrated data, or the new one on older data.
    problem.remedies.retain(|other| {
        !matches!(other.kind(), RemedyKind::RollBack | RemedyKind::UndoRelease | RemedyKind::Restart)
            && other.words.get(1).is_none_or(|verb| verb != "volume")
    });
    let position = if runs_earlier_version { problem.remedies.len() } else { 0 };
    problem.remedies.insert(position, remedy);
}

/// Offers the return of a stack with its data, unless the cluster would refuse that. `purpose` begins the
/// sentence, and "to the data of" follows it.
pub(crate) fn offer_return(purpose: &str, state: &State, stack: &str) -> Option<Remedy> {
    let planned = plan_return(state, stack, /* to */ None).ok()?;
    let mut text =
        format!("{purpose} to the data of {}. This sets aside all later writes", format_time(planned.taken)?);
    let mut words = vec!["rollout", "undo", stack, "--with-data"];
    if !planned.left.is_empty() {
        let left = Vec::from_iter(planned.left.iter().map(|data| data.as_str().to_owned()));
        text += &format!(", and leaves {} as it is, perhaps migrated", name_data(&left));
        words.push("--accept-loss");
    }
    let remedy = offer(RemedyKind::UndoRelease, &format!("{text}:"), &words);
    Some(Remedy { version: planned.to, ..remedy })
}

fn format_time(time: Timestamp) -> Option<String> {
    let time = jiff::Timestamp::from_millisecond(time.0.try_into().ok()?).ok()?;
    Some(time.strftime("%F %H:%M UTC").to_string())
}

/// Returns the ways on after the point of an update has failed. Only some ways in have an option for that.
fn offer_without_point(state: &State, stack: &Stack, failed: &Release, service: &Service) -> Vec<Remedy> {
    let spec = state.find_released_spec(stack, failed.number, &service.name.service);
    match (failed.origin, spec) {
        (ReleaseOrigin::Commit, _) => {
            let text =
                "To go without a point, commit x-wharf-restore-point: false. Or correct the cause, and run:";
            vec![advise(text, &["source", "deploy", &stack.name])]
        }
        (ReleaseOrigin::Image | ReleaseOrigin::Service, Some(spec)) => {
            let name = service.name.to_string();
            let update = ["update", name.as_str(), "--image", spec.template.container.image.as_str()];
            vec![
                advise("Correct the cause, and run:", &update),
                advise("To go without a point:", &[&update[..], &["--no-restore-point"]].concat()),
            ]
        }
        _ => vec![
            offer(RemedyKind::Apply, "Correct the cause, and repeat the change, as in:", &["apply"]),
            offer(
                RemedyKind::Apply,
                "To go without a point, add its option:",
                &["apply", "--no-restore-point"],
            ),
        ],
    }
}

/// Finds a return that waits for a node, or that has failed.
#[must_use]
pub fn find_return_problem(state: &State, stack: &Stack) -> Option<Problem> {
    find_waiting_return(state, stack)
        .or_else(|| find_stranded_return(state, stack))
        .or_else(|| find_failed_return(state, stack))
}

fn find_waiting_return(state: &State, stack: &Stack) -> Option<Problem> {
    let reason = explain_wait(state, stack)?;
    let (_, point) = stack.find_last_point()?;
    let name = stack.name.as_str();
    let title = format!("{name} is stopped until its data can return");
    let text = "Bring the node back. The return then ends by itself. To see the nodes:";
    let remedies = vec![advise(text, &["get", "nodes"])];
    let problem = create_problem(Kind::UpdateStopped, name, Severity::Critical, title, &reason, remedies);
    Some(Problem { stack: stack.name.clone(), since: point.since.0, ..problem })
}

/// Finds a stack that has the version of a failed update again. Its tasks may look healthy.
fn find_failed_return(state: &State, stack: &Stack) -> Option<Problem> {
    if stack.find_last_point().is_some_and(|(_, point)| point.is_in_progress()) {
        return None;
    }
    let name = stack.name.as_str();
    let (_, point) =
        stack.list_points().find(|(_, point)| point.is_automatic() && !point.failure.is_empty())?;
    let source = stack.release(point.restores.as_ref()?.release)?.point.as_deref()?;
    state.services_of(name).find(|service| stack.is_left_with_failure(&service.name.service))?;
    let remedy = offer_return("Correct the cause, and return", state, name).unwrap_or_else(|| {
        if find_restorable_time(state, stack, stack.find_point_number(source)).is_some() {
            advise("Correct the cause, and run:", &["rollout", "undo", name, "--with-data"])
        } else {
            let text = "The restore point is gone. Restore a backup, and choose its release from:";
            advise(text, &["rollout", "history", name])
        }
    });
    let title = format!("{name} still has the version and the data of a failed update");
    let problem =
        create_problem(Kind::UpdateStopped, name, Severity::Critical, title, &point.failure, vec![remedy]);
    Some(Problem { stack: stack.name.clone(), since: point.since.0, ..problem })
}

/// Finds a return that could be neither finished nor undone. It has stopped the services, so that none of
/// them reports it.
fn find_stranded_return(state: &State, stack: &Stack) -> Option<Problem> {
    let (_, point) = stack.find_last_point()?;
    if point.step != PointStep::Open || point.failure.is_empty() {
        return None;
    }
    let name = stack.name.as_str();
    state.services_of(name).find(|service| service.stop.is_some())?;
    let purpose = "Correct the cause, and return";
    let mut remedies = Vec::from_iter(offer_return(purpose, state, name));
    remedies.push(advise("If you have restored its volumes from a backup:", &["start", &format!("{name}/")]));
    let title = format!("The data of {name} has returned only in part");
    let problem =
        create_problem(Kind::UpdateStopped, name, Severity::Critical, title, &point.failure, remedies);
    Some(Problem { stack: stack.name.clone(), since: point.since.0, ..problem })
}
