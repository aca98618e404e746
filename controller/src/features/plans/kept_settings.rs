//! Keeps the settings of a service that an edit does not mention, because its client cannot express them.

use wharf_model::ServiceSpec;

/// Copies the addresses that may connect to a service's ports (`allowed_sources`) from the stored spec
/// `known`, if the `changed` spec has none. A client that does not know this field drops it, which must
/// not open the ports to everybody.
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

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::{ALLOW_LABEL, AllowedSources, Port};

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
}
