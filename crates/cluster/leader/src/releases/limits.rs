//! Decides who stays if a planned rollback is not safe, and words the reason.

use super::{
    data_risks::{DataRisk, RiskKind},
    targets::{Limit, Limits, Scope, Targets},
};
use wharf_model::ReleaseOrigin;

/// Limits the return of the services that `risks` name. Returns false if no plan can avoid these risks, or
/// the subject takes them. `is_automatic` is false if a user has asked for the rollback.
pub(super) fn avoid_risks(
    scope: Scope<'_>,
    targets: &Targets,
    risks: &[DataRisk],
    is_automatic: bool,
    limits: &mut Limits,
) -> bool {
    let mut has_changed = false;
    for risk in risks {
        let name = &*risk.service.service;
        // The cluster gives data no second writer. `check_service_undo` decides for a user's undo.
        let is_accepted =
            is_forced(scope, name) && !(is_automatic && matches!(risk.kind, RiskKind::SecondWriter(_)));
        let Some(reverted) = targets.get(name).and_then(|target| target.reverted).filter(|_| !is_accepted)
        else {
            continue;
        };
        let (reason, other_reason) = explain(scope, risk);
        // A later version of the service itself may be safe, so it gives up one release at a time.
        let release = if risk.counterpart.is_some() { u64::MAX } else { reverted };
        has_changed |= raise(limits, name, release, reason);
        if let Some(other) = risk.counterpart.as_deref().filter(|other| !is_forced(scope, other)) {
            has_changed |= raise(limits, other, u64::MAX, other_reason);
        }
    }
    has_changed
}

/// Limits the return of the services that depend on one which stays away: those whose earlier version would
/// wait for it, and those that may have replaced it. Returns false if there is none.
pub(super) fn avoid_absences(scope: Scope<'_>, targets: &Targets, limits: &mut Limits) -> bool {
    let stays_away = |name: &str| {
        targets.get(name).is_some_and(|target| target.spec.is_none() && target.obstacle.is_some())
    };
    let Some(absent) = targets.keys().find(|name| stays_away(name)) else { return false };
    let free = || targets.iter().filter(|(name, _)| !is_forced(scope, name));
    let mut has_changed = false;
    let mut absent_dependent = None;
    for (name, target) in free() {
        let Some((spec, reverted)) = target.spec.as_ref().zip(target.reverted) else { continue };
        let mut dependencies = spec.depends_on.iter();
        if let Some((other, _)) = dependencies.find(|(other, needed)| needed.required && stays_away(other)) {
            let reason = format!("its earlier version needs {other}, which cannot return");
            has_changed |= raise(limits, name, reverted, reason);
            absent_dependent = absent_dependent.or(scope.find_service(name).is_none().then_some(name));
        }
    }
    // The stack must not end up with neither name of a renamed service. One that stays away for the sake of
    // its data can only have been replaced by a service with data.
    for (name, _) in free().filter(|(_, target)| target.spec.is_none()) {
        let Some(service) = scope.find_service(name) else { continue };
        let has_data = || {
            let data = scope.state.list_writable_data(&service.name, &service.spec, &[&service.spec]);
            data.keys().any(|data| scope.state.may_be_written(data))
        };
        if let Some(replaced) = absent_dependent.or_else(|| has_data().then_some(absent)) {
            let reason = format!("it may have replaced {replaced}, which cannot return");
            has_changed |= raise(limits, name, u64::MAX, reason);
        }
    }
    has_changed
}

fn is_forced(scope: Scope<'_>, name: &str) -> bool {
    scope.forces_subject && scope.subject == Some(name)
}

/// Returns false if the service has this limit already. Limits only grow, so the planning ends.
fn raise(limits: &mut Limits, name: &str, release: u64, reason: String) -> bool {
    let limit = limits.entry(name.to_owned()).or_insert(Limit { release: 0, reason });
    let is_higher = limit.release < release;
    limit.release = limit.release.max(release);
    is_higher
}

/// Returns whether a restore point has the data of a risk as it was before the service's last update.
fn has_point(scope: Scope<'_>, risk: &DataRisk) -> bool {
    let mut changes = scope.stack.list_changes(&risk.service.service);
    let update =
        changes.find(|(release, change)| change.replaces_tasks && release.origin != ReleaseOrigin::Restart);
    let point = update.and_then(|(release, _)| release.point.as_deref());
    point.is_some_and(|point| point.is_kept() && point.covers(&risk.data))
}

/// Returns why the service of a risk stays, and why its counterpart does.
fn explain(scope: Scope<'_>, risk: &DataRisk) -> (String, String) {
    let (service, data) = (&risk.service, &risk.data);
    let name = &service.service;
    let exists = scope.find_service(name).is_some();
    let reason = match (&risk.kind, &risk.counterpart) {
        (RiskKind::SecondWriter(other), _) => format!("{other} writes to {data} now"),
        (RiskKind::HiddenFrom(_), _) => {
            format!("{}; apply the files of the version that should run", risk.describe())
        }
        (RiskKind::EarlierImage { .. }, Some(other)) => {
            let reason = format!(
                "{other} has taken over its data, and may have converted it; if the earlier image can read the \
                 data, apply the earlier file"
            );
            return (reason, format!("it may have converted the data that {name} had before"));
        }
        // Problems and refusals add the command that returns with the data.
        (RiskKind::EarlierImage { converter, .. }, None) if has_point(scope, risk) => {
            format!("{converter} has started on its data, and may have converted it")
        }
        (RiskKind::EarlierImage { converter, .. }, None) if exists && !risk.displaces_other => format!(
            "{converter} has started on its data, and may have converted it; if the earlier image can read the data: \
             wharf rollout undo {service} --accept-loss"
        ),
        (RiskKind::EarlierImage { converter, .. }, None) => format!(
            "{converter} has started on its data, and may have converted it; if the earlier image can read the data, \
             apply the earlier file"
        ),
        (RiskKind::LeftData, Some(other)) => {
            let reason = format!("it has started on {data}, which {other} does not have");
            return (reason, format!("{name} has replaced it, and has started on {data}"));
        }
        (RiskKind::LeftData, None) if risk.displaces_other => format!(
            "it has started on {data}, and another service on its earlier data; to return both, and leave \
             what they have written, apply the earlier file"
        ),
        (RiskKind::LeftData, None) => format!(
            "it has started on {data}, which its earlier version does not have; to leave what it has written there: \
             wharf rollout undo {service} --accept-loss"
        ),
    };
    (reason, String::new())
}
