//! Compatibility with clients of older versions.

use wharf_cluster::{
    model::{CONTAINER_NAME_LABEL, ServiceName, ServiceSpec},
    state::State,
};
use wharf_proto::{remarks::NoteKind, v1};

/// Returns a warning for each service of a plan that should keep an image, and does not. A client that sends
/// no intent keeps only the images of existing services, or none at all.
pub(super) fn warn_of_data_images(stack: &str, plan: &v1::PlanStackResponse) -> Vec<v1::PlannedNote> {
    let warnings = plan.images_to_keep.iter().map(|(name, image)| {
        let text = format!(
            "data was written with {image}, and its tag has moved since; to keep that image, write it into the \
             file, or upgrade the client"
        );
        v1::PlannedNote::warning(NoteKind::Image, ServiceName::new(stack, name), text)
    });
    warnings.collect()
}

/// Gives each mount without a kind the kind that its service has at that target. A client drops the kinds
/// that it does not know when it edits a spec that it has read. Clients of feature level 6 do so with the
/// directories of a project.
pub(super) fn keep_unknown_mounts(state: &State, changes: &mut v1::StackSpec) {
    for (name, changed) in &mut changes.services {
        let Some(known) = state.service_named(&ServiceName::new(&changes.name, name)) else { continue };
        let known = &known.spec.template.container.mounts;
        let container = changed.template.as_mut().and_then(|template| template.container.as_mut());
        for mount in container.into_iter().flat_map(|container| &mut container.mounts) {
            if mount.kind.is_none()
                && let Some(stored) = known.iter().find(|stored| stored.target == mount.target)
            {
                mount.kind = v1::Mount::from(stored).kind;
            }
        }
    }
}

/// Copies the addresses that may connect to a service's ports (`allowed_sources`) from the stored spec
/// `known`, if the `changed` spec has none. An older client drops this field when it edits a spec that it has
/// read, which must not open the ports to everybody.
///
/// The same holds for an unchanged label `wharf.allow` that admits more than the stored rules. A rollback has
/// restored that label and kept the limit, which an update of something else must not lift.
pub(crate) fn keep_allowed_sources(changed: &mut ServiceSpec, known: &ServiceSpec) {
    let has_outdated_label = changed.find_allow_label().is_some()
        && changed.find_allow_label() == known.find_allow_label()
        && known.allowed_sources.is_within(&changed.allowed_sources, &changed.template.container);
    if changed.allowed_sources.is_empty() || has_outdated_label {
        changed.allowed_sources.clone_from(&known.allowed_sources);
    }
}

/// Copies the steps of `pre_start` and the disposable paths in the same way, so that such a client's new
/// image neither starts without its migrations, nor is tied to a node.
pub(crate) fn keep_container_settings(changed: &mut ServiceSpec, known: &ServiceSpec) {
    let steps = &mut changed.template.container.hooks.pre_start;
    if steps.is_empty() {
        steps.clone_from(&known.template.container.hooks.pre_start);
    }
    let paths = &mut changed.template.container.disposable_paths;
    if paths.is_empty() {
        paths.clone_from(&known.template.container.disposable_paths);
    }
}

/// Copies the `container_name` of the stored spec `known`, if the `requested` spec has it as an alias.
/// Clients of feature level 7 send it only in this form, and their unchanged file must not remove it.
pub(super) fn keep_container_name(requested: &mut ServiceSpec, known: &ServiceSpec) {
    let Some(name) = known.labels.get(CONTAINER_NAME_LABEL) else { return };
    if requested.template.container.networks.values().any(|network| network.aliases.contains(name)) {
        requested.labels.entry(CONTAINER_NAME_LABEL.to_owned()).or_insert_with(|| name.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_commands::{apply_shop, execute};
    use wharf_cluster::model::{ALLOW_LABEL, AllowedSources, Mount, MountKind, Port};

    #[test]
    fn the_unchanged_label_of_a_rollback_opens_no_port() {
        let create = |label: &str, rules: &str| {
            let to_labels = |text: &str| [(ALLOW_LABEL.to_owned(), text.to_owned())].into();
            let mut spec = ServiceSpec { labels: to_labels(rules), ..ServiceSpec::default() };
            let parsed = AllowedSources::from_labels(&spec.labels, &spec.template.container.labels);
            spec.allowed_sources = parsed.unwrap().unwrap();
            spec.labels = to_labels(label);
            spec.template.container.ports = vec![Port { target: 80, ..Port::default() }];
            spec
        };
        let known = create("everybody", "10.0.0.1");
        for (label, expected) in [("everybody", "10.0.0.1"), ("10.0.0.0/8", "10.0.0.0/8")] {
            let mut changed = create(label, label);
            keep_allowed_sources(&mut changed, &known);
            assert_eq!(changed, create(label, expected));
        }
    }

    #[test]
    fn a_mount_of_an_unknown_kind_survives_an_update() {
        let kind = MountKind::Volume { name: None, nocopy: true, subpath: None };
        let stored = Mount { kind, target: "/www".to_owned(), read_only: false };
        let mut web = ServiceSpec::default();
        web.template.container.mounts = vec![stored.clone()];
        let mut state = State::default();
        execute(&mut state, apply_shop([("web", web)]));

        let create_changes = |mounts| {
            let container = Some(v1::ContainerSpec { mounts, ..v1::ContainerSpec::default() });
            let template = Some(v1::TaskTemplate { container, ..v1::TaskTemplate::default() });
            let services = [("web".to_owned(), v1::ServiceSpec { template, ..v1::ServiceSpec::default() })];
            v1::StackSpec { name: "shop".to_owned(), services: services.into(), ..v1::StackSpec::default() }
        };
        let without_kind = |target: &str| v1::Mount { target: target.to_owned(), ..v1::Mount::default() };
        let mut changes = create_changes(vec![without_kind("/www"), without_kind("/new")]);
        keep_unknown_mounts(&state, &mut changes);
        assert_eq!(changes, create_changes(vec![v1::Mount::from(&stored), without_kind("/new")]));
    }
}
