//! Recognizes an image that returns to data which a later one may have converted.

use super::uses::{Comparison, Use};
use std::cmp::Ordering;
use wharf_model::{
    ImageParts, Progress, ServiceName, ServiceSpec, Stack, find_program, has_same_digest, is_database,
    versions::Version,
};
use wharf_replicated::{access::is_pushed_to_cluster, state::State};

/// Returns whether the image of `used` is earlier than one that has started on its data. `replaced` is the
/// image that it follows there.
pub(super) fn is_earlier_image(comparison: &Comparison<'_>, used: &Use, replaced: &str) -> bool {
    let state = comparison.before;
    let Some(wanted) = comparison.after.service_named(&used.service) else { return false };
    // A job follows the image of its server, which decides.
    if comparison.is_job(&used.service) {
        return false;
    }
    let stack = state.stack(comparison.stack);
    let started = stack.and_then(|stack| find_started_spec(state, stack, &used.service));
    // The migrations of an own build have to suit its previous release. A database below it does not.
    if wanted.spec.rollback_hints.is_built {
        let base = &wanted.spec.rollback_hints.base_image;
        return is_database(base)
            && started.is_some_and(|started| {
                compare_versions(base, &started.rollback_hints.base_image) == Some(Ordering::Less)
            });
    }
    if is_pushed_to_cluster(state, &used.image) && !is_database(&used.image) {
        return false;
    }
    // The present spec has converted nothing if none of its tasks has started.
    let present = state.service_named(&used.service).map(|service| get_image(&service.spec));
    let converter = if present == Some(replaced) { started.map_or(replaced, get_image) } else { replaced };
    match compare_versions(&used.image, converter) {
        Some(order) => order == Ordering::Less,
        None => stack.is_some_and(|stack| has_come_first(stack, &used.service, &used.image, converter)),
    }
}

/// Compares the versions in the tags of two images of one program.
pub(super) fn compare_versions(first: &str, second: &str) -> Option<Ordering> {
    if find_program(first) != find_program(second) {
        return None;
    }
    Version::parse(ImageParts::split(first).tag)?.compare(&Version::parse(ImageParts::split(second).tag)?)
}

/// Returns whether a service has had `image` before it first had `other`. The first time counts, so that an
/// update which was taken back can be tried again.
fn has_come_first(stack: &Stack, service: &ServiceName, image: &str, other: &str) -> bool {
    let is_same = |first: &str, second: &str| first == second || has_same_digest(first, second);
    let changes = stack.releases.iter().filter_map(|release| release.services.get(&*service.service));
    let mut replaced = changes.filter_map(|change| change.before.as_deref()).map(get_image);
    let first = replaced.find(|old| is_same(old, image) || is_same(old, other));
    first.is_some_and(|first| !is_same(first, other))
}

/// Returns the last spec of a service of which a task may have started, or may start at any moment.
pub(crate) fn find_started_spec<'a>(
    state: &'a State,
    stack: &'a Stack,
    name: &ServiceName,
) -> Option<&'a ServiceSpec> {
    let service = state.service_named(name);
    let mut spec = service.map(|service| &*service.spec);
    for (release, change) in stack.list_changes(&name.service) {
        let has_started = |spec: &ServiceSpec| {
            change.progress != Progress::Waiting
                || service
                    .is_some_and(|service| state.may_have_run(service, get_image(spec), release.created))
        };
        if spec.is_some_and(has_started) {
            break;
        }
        spec = change.before.as_deref();
    }
    spec
}

fn get_image(spec: &ServiceSpec) -> &str {
    &spec.template.container.image
}
