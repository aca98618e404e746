//! Plans what users ask for: the return of a stack to a release, or of one service to an earlier template.
//! The caller checks the user's rights on the resulting command.

use super::{
    data_risks::{RiskKind, find_undo_risk, shares_all_data_with_canary},
    left_failures::find_left_failure,
    plan::{explain_no_change, plan_rollback},
    scope::list_abandoned,
    targets::{Limits, Scope, Target, revert},
};
use std::collections::BTreeSet;
use wharf_model::{ReleaseOrigin, ReleaseOutcome, Rollout, Service, ServiceName, ServiceSpec, Stack};
use wharf_replicated::{
    access::credit_template,
    command::{Command, Rollback},
    state::{Rejection, State},
};

/// Returns the command that undoes the last update of a service, or gives it the template version `to`.
///
/// # Errors
/// When the service cannot return.
pub fn create_undo(state: &State, name: &ServiceName, to: Option<u64>) -> Result<Command, Rejection> {
    let rollback = plan_service_undo(state, name, to)?;
    check_service_undo(state, &rollback)?;
    Ok(Command::RollBack { rollback: Box::new(rollback) })
}

/// Checks that the planned undo of a service gives no data a second writer. Scripts confirm every undo, so a
/// confirmation is not enough for that.
///
/// # Errors
/// When it does.
pub fn check_service_undo(state: &State, rollback: &Rollback) -> Result<(), Rejection> {
    if let Some(risk) = find_undo_risk(state, rollback)
        && matches!(risk.kind, RiskKind::SecondWriter(_))
        && state
            .service_named(&risk.service)
            .is_some_and(|service| !shares_all_data_with_canary(state, service))
    {
        return Err(Rejection::Precondition(format!(
            "service {} cannot return alone: {}. Nothing was changed. Apply a file in which the other \
             service leaves that data, or in which both share it",
            risk.service,
            risk.describe()
        )));
    }
    Ok(())
}

/// Plans the undo of a service that the cluster has already rolled back, as in `wharf apply || wharf rollout
/// undo SERVICE`. It changes nothing, and only accepts that rollback. Returns `None` for any other service.
#[must_use]
pub fn plan_acceptance(state: &State, name: &ServiceName) -> Option<Rollback> {
    let service = state.service_named(name)?;
    if service.is_paused() || !service.rollout.as_ref().is_some_and(Rollout::is_automatic_rollback) {
        return None;
    }
    let stack = state.stack(&name.stack).filter(|stack| !stack.is_left_with_failure(&name.service))?;
    let rollback = plan_no_change(state, stack);
    Some(Rollback { named: Some(name.service.to_string()), ..rollback })
}

/// Like [`plan_acceptance`], for a stack whose last change is a rollback that has not failed. Returns the
/// number of that release, too. Clients repeat it as `to`.
#[must_use]
pub fn plan_stack_acceptance(state: &State, name: &str, to: Option<u64>) -> Option<(u64, Rollback)> {
    let stack = state.stack(name)?;
    let last = stack.releases.iter().rfind(|last| last.origin != ReleaseOrigin::Restart)?;
    let is_rolled_back = last.origin == ReleaseOrigin::Rollback
        && last.outcome != ReleaseOutcome::Failed
        && find_left_failure(state, stack, last).is_none()
        && !last.services.keys().any(|service| stack.is_left_with_failure(service));
    if !is_rolled_back || to.is_some_and(|to| to != last.number) {
        return None;
    }
    Some((last.number, plan_no_change(state, stack)))
}

fn plan_no_change(state: &State, stack: &Stack) -> Rollback {
    Rollback {
        spec: state.complete_spec(stack, state.list_declared_specs(&stack.name)),
        version: stack.version,
        ..Rollback::default()
    }
}

fn refuse_after_failed_return(stack: &str) -> Rejection {
    Rejection::Precondition(format!(
        "stack {stack}: the last update failed, and its data could not return. The earlier version needs that \
         data: wharf rollout undo {stack} --with-data"
    ))
}

fn find_stack<'a>(state: &'a State, name: &str) -> Result<&'a Stack, Rejection> {
    state.stack(name).map(|stack| &**stack).ok_or_else(|| Rejection::missing("stack", name))
}

/// Plans the return of a stack to the release `to`, by default to the last good one that differs from the
/// present. Returns the number of that release, too.
///
/// # Errors
/// When there is no such release, or the stack cannot return to it.
pub fn plan_stack_undo(state: &State, name: &str, to: Option<u64>) -> Result<(u64, Rollback), Rejection> {
    let stack = find_stack(state, name)?;
    let command = format!("wharf rollout history {name}");
    let candidates = match to {
        Some(number) if stack.release(number).is_none() => {
            return Err(Rejection::not_found(format!(
                "stack {name} lists no release {number}; see: {command}"
            )));
        }
        Some(number) => vec![number],
        None => {
            let last = stack.releases.iter().rfind(|last| last.origin != ReleaseOrigin::Restart);
            if let Some(rollback) = last.filter(|last| last.origin == ReleaseOrigin::Rollback) {
                if rollback.services.keys().any(|service| stack.is_left_with_failure(service)) {
                    return Err(refuse_after_failed_return(name));
                }
                if let Some((service, reason)) = find_left_failure(state, stack, rollback) {
                    return Err(Rejection::Precondition(format!(
                        "stack {name}: the last release was rolled back automatically, but {service} still \
                         fails. It stays, because {reason}"
                    )));
                }
                return Err(Rejection::Precondition(format!(
                    "stack {name}: the last release failed and was rolled back automatically, so there is nothing to \
                     undo. To choose an older release: {command}"
                )));
            }
            let ways_back = stack.list_ways_back();
            let working = ways_back.filter(|release| find_left_failure(state, stack, release).is_none());
            working.map(|release| release.number).collect()
        }
    };
    let mut refusal = format!(
        "stack {name} has no earlier good release with other services; to choose another one: {command}"
    );
    for number in candidates {
        let later = stack.releases.iter().map(|release| release.number);
        let releases: BTreeSet<u64> = later.filter(|later| *later > number).collect();
        let scope =
            Scope { state, stack, releases: &releases, subject: None, forces_subject: false, returned: None };
        let (rollback, _) = plan_rollback(scope, /* chosen */ None, /* failure */ None)?;
        let Some(reason) = explain_no_change(scope, &rollback) else { return Ok((number, rollback)) };
        // An even older release would take back more than the user expects.
        if to.is_some() || !rollback.kept.is_empty() {
            refusal = format!("stack {name} cannot return to release {number}: {reason}");
            break;
        }
    }
    Err(Rejection::Precondition(refusal))
}

/// Plans the undo of a service's last update, or its return to the template version `to`. If the update is
/// unfinished, the rest of its release returns too. The service returns even if that is a risk for its data.
///
/// # Errors
/// When there is no such version, or the service cannot return to it.
pub fn plan_service_undo(state: &State, name: &ServiceName, to: Option<u64>) -> Result<Rollback, Rejection> {
    let service = state.service_named(name).ok_or_else(|| Rejection::missing("service", name))?;
    wharf_replicated::handlers::check_not_a_run(service)?;
    let stack = find_stack(state, &name.stack)?;
    let is_rolled_back = service.rollout.as_ref().is_some_and(Rollout::is_automatic_rollback);
    if to.is_none() && is_rolled_back && stack.is_left_with_failure(&name.service) {
        return Err(refuse_after_failed_return(&stack.name));
    }
    let version = choose_version(service, to)?;
    let short_name = &*name.service;
    let mut releases = list_abandoned(state, stack, short_name);
    if stack.begins_with_any(&releases) {
        releases.clear();
    }
    let scope = Scope {
        state,
        stack,
        releases: &releases,
        subject: Some(short_name),
        forces_subject: true,
        returned: None,
    };
    let targets = scope.find_targets(&Limits::new());
    let returned = targets.get(short_name).and_then(|target| target.spec.as_ref());
    let chosen = if to.is_some() || returned.is_none_or(|spec| spec.template == service.spec.template) {
        Some(find_version(stack, service, version)?)
    } else {
        None
    };
    Ok(plan_rollback(scope, chosen.as_ref(), /* failure */ None)?.0)
}

/// Returns the template version to which a service returns by itself.
fn choose_version(service: &Service, to: Option<u64>) -> Result<u64, Rejection> {
    let name = &service.name;
    let present = service.template_version;
    // The previous version would be the one that has failed.
    if to.is_none() && service.rollout.as_ref().is_some_and(Rollout::is_automatic_rollback) {
        return Err(Rejection::Precondition(format!(
            "service {name}: the last update failed and was undone automatically, so there is nothing to undo. To choose an \
             older version: wharf rollout history {name}"
        )));
    }
    let previous = service.rollout.as_ref().map(|rollout| rollout.from).filter(|from| *from != present);
    let next_older = service.templates.keys().rev().find(|version| **version < present).copied();
    match to.or(previous).or(next_older) {
        None => Err(Rejection::Precondition(format!("service {name} has no older version to return to"))),
        Some(version) if version == present => {
            Err(Rejection::Precondition(format!("service {name} already has version {version}")))
        }
        Some(version) => Ok(version),
    }
}

/// Returns the spec that a service had last with a template version, with its routes and dependencies. If no
/// listed release has that template, only the template returns.
fn find_version(stack: &Stack, service: &Service, version: u64) -> Result<Target, Rejection> {
    let template = service.templates.get(&version).ok_or_else(|| {
        let versions: Vec<String> = service.templates.keys().map(u64::to_string).collect();
        let name = &service.name;
        Rejection::not_found(format!(
            "service {name} has no version {version}; available versions: {}",
            versions.join(", ")
        ))
    })?;
    let replacement = stack
        .list_changes(&service.name.service)
        .find(|(_, change)| change.before.as_ref().is_some_and(|before| before.template == *template.spec));
    if let Some((release, change)) = replacement {
        let spec = revert(Some(&*service.spec), change);
        let reverted = Some(release.number);
        return Ok(Target { spec, had_completed: change.had_completed, reverted, ..Target::default() });
    }
    let mut spec = ServiceSpec { template: (*template.spec).clone(), ..(*service.spec).clone() };
    spec.allowed_sources.clone_from(service.find_allowed_sources(version));
    credit_template(&mut spec, template);
    Ok(Target { spec: Some(spec), ..Target::default() })
}
