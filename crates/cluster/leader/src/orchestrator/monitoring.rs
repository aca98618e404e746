//! Decides how long the new tasks of a service have to stay up until they are known to work.
//!
//! A new version runs for the `monitor` time. A version that has worked before only has to show that it does
//! not crash at once, so that starts, restarts, moves and scaling end quickly. A time that a user has chosen
//! applies to both.

use wharf_model::{
    Mode, Progress, Release, ReleaseOrigin, Service, ServiceName, ServiceSpec, Stack, UpdateConfig,
    ids::Millis,
};
use wharf_replicated::state::State;

/// Time for which a task of a version that has worked before has to stay up.
const KNOWN_VERSION_MONITOR: Millis = Millis(500);

/// Returns how long a new task of `service` has to stay up under the update settings `config`.
pub(super) fn find_monitor_time(state: &State, service: &Service, config: &UpdateConfig) -> Millis {
    if !config.has_chosen_monitor() && repeats_good_version(state, service) {
        KNOWN_VERSION_MONITOR
    } else {
        config.monitor
    }
}

/// Returns whether the service's new tasks only repeat what has worked before.
fn repeats_good_version(state: &State, service: &Service) -> bool {
    // A run is in no release, but its stack may have a service of the same name.
    let Some(stack) = state.stack(&service.name.stack) else { return false };
    if service.is_run() || service.is_paused() || stack.releases.is_empty() {
        return false;
    }
    let mut watched = stack.list_watched_changes(&service.name.service).peekable();
    if watched.peek().is_none() {
        // A rollout outlives the watch of a release that was superseded.
        let is_rolling = service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active());
        return !is_rolling && has_worked(stack, service, /* before */ u64::MAX);
    }
    watched.all(|(release, _)| is_repetition(state, stack, service, release))
}

/// Returns whether a release starts a service as it has worked before, and with the same dependencies.
fn is_repetition(state: &State, stack: &Stack, service: &Service, release: &Release) -> bool {
    // A return meets the data of a later version, and Docker's forced update may pull another image.
    if !matches!(release.origin, ReleaseOrigin::Restart | ReleaseOrigin::Apply) || release.point.is_some() {
        return false;
    }
    let changed = service.spec.depends_on.keys().filter(|name| release.services.contains_key(*name));
    let mut dependencies =
        changed.filter_map(|name| state.service_named(&ServiceName::new(&stack.name, name)));
    has_worked(stack, service, release.number)
        && dependencies.all(|needed| has_worked(stack, needed, release.number))
}

/// Returns whether the service's present version has worked in a release with a number below `before`, and
/// has neither been replaced by another version nor failed since.
fn has_worked(stack: &Stack, service: &Service, before: u64) -> bool {
    // The spec that the next older change has given the service; `None` if that change has removed it.
    let mut released = Some(&*service.spec);
    for (release, change) in stack.list_changes(&service.name.service) {
        if let Some(spec) = released {
            if change.progress == Progress::Failed || !is_same_version(spec, &service.spec) {
                return false;
            }
            // A change without replicas is done although nothing has run.
            let has_run = change.replaces_tasks && change.mode != Some(Mode::Replicated { replicas: 0 });
            if has_run && change.progress == Progress::Done && release.number < before {
                return true;
            }
        }
        released = change.before.as_deref();
    }
    // The version is older than all listed releases. Its own release would be listed if it had not worked.
    released.is_some_and(|spec| is_same_version(spec, &service.spec))
}

/// Returns whether two specs give the same tasks, apart from their number and the counters of restarts.
/// Templates name the versions of their secrets, configs and project files.
fn is_same_version(first: &ServiceSpec, second: &ServiceSpec) -> bool {
    first.template.has_same_settings(&second.template)
        && first.template.placement == second.template.placement
        && first.mode.is_global() == second.mode.is_global()
        && first.mode.is_job() == second.mode.is_job()
}
