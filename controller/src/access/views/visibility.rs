//! Rules for non-admin users that the views of several kinds share: which stack owns an object, and which
//! values are masked for users without the permission `ReadValues`.
//!
//! An object whose stack is unknown is attributed to `RUN_STACK`, the built-in stack of single containers.

use std::collections::BTreeMap;
use wharf_engine::redact_lifecycle;
use wharf_model::{MASK, RUN_STACK, mask_volume_options};
use wharf_proto::v1;
use wharf_replicated::{
    access::{Action, Rights, Subject, find_service_owner, is_permitted_for, mask_labels},
    state::State,
};

/// Returns whether an object belongs to a stack that the user may read, or an admin shares it with such a
/// stack.
pub(crate) fn is_visible(state: &State, rights: &Rights, subject: Subject<'_>) -> bool {
    rights.allows(Action::Read, subject.find_owner(state).unwrap_or(RUN_STACK))
        || is_permitted_for(state, rights, Action::Read, &subject.to_privilege())
}

/// Returns whether the user may read the values of an object, such as the content of a config.
pub(super) fn shows_values(state: &State, rights: &Rights, subject: Subject<'_>) -> bool {
    subject.find_owner(state).is_some_and(|stack| rights.allows(Action::ReadValues, stack))
}

/// Returns the stack of the service with this id.
pub(super) fn find_owner_by_id<'a>(state: &'a State, id: &str) -> &'a str {
    let service = id.parse().ok().and_then(|id| state.service(id));
    service.map_or(RUN_STACK, |service| find_service_owner(&service.name, &service.spec))
}

/// Returns whether the user may read the service or slot with this full name, such as `shop/web` or
/// `shop/web.1`. If no service has exactly this name, the stack before the slash decides.
pub(super) fn may_read_service(state: &State, rights: &Rights, name: &str) -> bool {
    let stack = match name.parse().ok().and_then(|name| state.service_named(&name)) {
        Some(service) => find_service_owner(&service.name, &service.spec),
        None => name.split_once('/').map_or(RUN_STACK, |(stack, _)| stack),
    };
    rights.allows(Action::Read, stack)
}

/// Masks the labels of an object that may contain passwords, unless the user may read them.
pub(super) fn restrict_labels(
    state: &State,
    rights: &Rights,
    subject: Subject<'_>,
    labels: &mut BTreeMap<String, String>,
) {
    if !rights.allows_password_labels(subject.find_owner(state).unwrap_or(RUN_STACK)) {
        mask_labels(labels);
    }
}

/// Masks the settings in which people put passwords: variables, commands, annotations, labels, the options of
/// logging, and the same in the Docker request that created the container. `shows_labels` keeps all labels.
pub(super) fn redact_container(container: &mut v1::ContainerSpec, shows_labels: bool) {
    if !shows_labels {
        mask_labels(&mut container.labels);
    }
    // The first word is masked too, because it can be an argument of the image's entrypoint.
    for words in container.entrypoint.iter_mut().chain(&mut container.command) {
        mask_words(&mut words.items, /* kept */ 0);
    }
    if let Some(check) = &mut container.healthcheck {
        // The first word is the kind of the check.
        mask_words(&mut check.test, /* kept */ 1);
    }
    let hooks = container
        .hooks
        .iter_mut()
        .flat_map(|hooks| hooks.post_start.iter_mut().chain(&mut hooks.pre_stop).chain(&mut hooks.pre_start));
    for hook in hooks {
        mask_words(&mut hook.command, /* kept */ 0);
        mask_values(&mut hook.environment);
    }
    mask_values(&mut container.environment);
    mask_values(&mut container.annotations);
    if let Some(logging) = &mut container.logging {
        // The function for the options of volumes also masks the options of a logging driver.
        mask_volume_options(&mut logging.options);
    }
    if let Some(lifecycle) = &mut container.lifecycle {
        redact_lifecycle(lifecycle, shows_labels);
    }
}

/// Replaces all but the first `kept` words by one mask.
fn mask_words(words: &mut Vec<String>, kept: usize) {
    if words.len() > kept {
        words.truncate(kept);
        words.push(MASK.to_owned());
    }
}

fn mask_values(values: &mut BTreeMap<String, String>) {
    for value in values.values_mut() {
        MASK.clone_into(value);
    }
}
