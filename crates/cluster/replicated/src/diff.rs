//! Compares two specs of a service, a volume or a network, and finds the settings that differ, for users.
//!
//! The results contain all values, including passwords. Whoever shows them calls [`Difference::disclose`].

mod difference;
mod drift;
mod listing;
mod objects;
mod ports;
mod settings;
mod values;

pub use difference::{Difference, DifferenceKind, Disclosure};
pub use drift::list_changes_by_hand;
pub use listing::list_settings;
pub use objects::{diff_networks, diff_volumes};
pub(crate) use settings::{Setting, collect_settings, split_map_entry};
pub(crate) use values::Notation;

use difference::is_sensitive;
use settings::Settings;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{ServiceSpec, TaskTemplate, strip_digest};
use wharf_routes::labels::LIMITED_LABEL;

/// Returns the settings in which two specs of a service of `stack` differ. The result is empty only if the
/// specs are equal; replicated commands rely on that.
#[must_use]
pub fn diff_specs(stack: &str, from: &ServiceSpec, to: &ServiceSpec) -> Vec<Difference> {
    let collect = |spec: &ServiceSpec| {
        let mut settings = collect_settings(stack, spec, Notation::Exact);
        settings.remove(ports::SETTING);
        settings
    };
    let mut rebuilt = from.clone();
    let new_builds = take_step_builds(&mut rebuilt, to);
    let mut found = diff_settings(&collect(&rebuilt), &collect(to));
    let place = found.partition_point(|difference| difference.setting.as_str() <= "pre_start");
    found.splice(place..place, new_builds);
    let place = found.partition_point(|difference| difference.setting.as_str() < ports::SETTING);
    found.splice(
        place..place,
        ports::diff_ports(&from.template.container.ports, &to.template.container.ports),
    );
    if from.mode.is_global() != to.mode.is_global() {
        let [before, after] = [from, to]
            .map(|spec| Some(if spec.mode.is_global() { "global" } else { "replicated" }.to_owned()));
        found.insert(0, Difference::between("deploy.mode", before, after));
    } else if from.template.restarted != to.template.restarted {
        // `wharf rollout restart` increments this counter and changes nothing else.
        found.push(Difference::new("restart", DifferenceKind::Restart));
    }
    // `collect_settings` leaves out some options, so a change of only these is reported in general terms.
    if found.is_empty() && from != to {
        found.push(Difference::new("options", DifferenceKind::Changed));
    }
    found
}

/// Gives the steps of `pre_start` in `from` the digests that their tags have in `to`, and returns these
/// changes. They get lines of their own, because the other values of steps may be passwords, and are hidden.
fn take_step_builds(from: &mut ServiceSpec, to: &ServiceSpec) -> Vec<Difference> {
    let steps = to.template.container.hooks.pre_start.iter().enumerate();
    let wanted = Vec::from_iter(steps.filter_map(|(index, step)| Some((index, step.image.as_deref()?))));
    let kept = BTreeSet::from_iter(wanted.iter().map(|(_, image)| *image));
    let present = from.template.container.hooks.pre_start.iter_mut().filter_map(|step| step.image.as_mut());
    let mut replaced = BTreeMap::<String, Vec<&mut String>>::new();
    for old in present.filter(|old| !kept.contains(old.as_str())).rev() {
        replaced.entry(strip_digest(old).to_owned()).or_default().push(old);
    }
    let mut found = Vec::new();
    for (index, image) in wanted {
        if let Some(old) = replaced.get_mut(strip_digest(image)).and_then(Vec::pop) {
            found.push(diff_images(&format!("pre_start[{index}].image"), old, image));
            image.clone_into(old);
        }
    }
    found
}

/// Returns `from` with what the leader has recorded about the writing of `to`: the author, the hints for
/// rollbacks, and the mark of routes that need permits. These are in nobody's file, so they are no
/// differences for users.
#[must_use]
pub fn copy_authorship(from: &ServiceSpec, to: &ServiceSpec) -> ServiceSpec {
    let mut copy =
        ServiceSpec { author: to.author.clone(), rollback_hints: to.rollback_hints.clone(), ..from.clone() };
    copy.copy_adopted_files(to);
    copy.labels.remove(LIMITED_LABEL);
    if let Some(mark) = to.labels.get(LIMITED_LABEL) {
        copy.labels.insert(LIMITED_LABEL.to_owned(), mark.clone());
    }
    copy
}

/// Returns the settings in which two versions of a service's template differ.
#[must_use]
pub fn diff_templates(stack: &str, from: &TaskTemplate, to: &TaskTemplate) -> Vec<Difference> {
    let spec = |template: &TaskTemplate| ServiceSpec { template: template.clone(), ..ServiceSpec::default() };
    diff_specs(stack, &spec(from), &spec(to))
}

fn diff_settings(before: &Settings, after: &Settings) -> Vec<Difference> {
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    names.into_iter().flat_map(|name| diff_setting(name, before.get(name), after.get(name))).collect()
}

/// Returns the differences of one setting; none if both values mean the same. `None` is a missing value.
fn diff_setting(name: &str, before: Option<&Setting>, after: Option<&Setting>) -> Vec<Difference> {
    match (before, after) {
        (before, after) if before == after => Vec::new(),
        (
            Some(Setting::File { version, location }),
            Some(Setting::File { version: next, location: new_location }),
        ) => {
            let content = (version != next).then(|| Difference::new(name, DifferenceKind::NewContent));
            content.into_iter().chain(diff_texts(name, location, new_location)).collect()
        }
        (before, after) if is_list(before) || is_list(after) => diff_lists(name, items(before), items(after)),
        (Some(Setting::Text(before)), Some(Setting::Text(after))) if name == "image" => {
            vec![diff_images(name, before, after)]
        }
        (before, after) => Vec::from_iter(diff_texts(name, &format_setting(before), &format_setting(after))),
    }
}

/// Returns the change of an image, without its digest. If only the digest differs, it is another build.
fn diff_images(setting: &str, before: &str, after: &str) -> Difference {
    let name = |image: &str| Some(strip_digest(image).to_owned());
    let difference = Difference::between(setting, name(before), name(after));
    if difference.before == difference.after {
        Difference { kind: DifferenceKind::NewBuild, ..difference }
    } else {
        difference
    }
}

fn is_list(setting: Option<&Setting>) -> bool {
    matches!(setting, Some(Setting::List(_)))
}

fn items(setting: Option<&Setting>) -> &[String] {
    match setting {
        Some(Setting::List(items)) => items,
        _ => &[],
    }
}

fn format_setting(setting: Option<&Setting>) -> String {
    match setting {
        None => String::new(),
        Some(Setting::Text(text)) => text.clone(),
        Some(Setting::List(items)) => items.join(", "),
        Some(Setting::File { location, .. }) => location.clone(),
    }
}

/// Returns which items were added to a list and removed from it.
fn diff_lists(name: &str, before: &[String], after: &[String]) -> Vec<Difference> {
    let (old_items, new_items) = (BTreeSet::from_iter(before), BTreeSet::from_iter(after));
    let removed: Vec<&str> =
        before.iter().filter(|item| !new_items.contains(item)).map(String::as_str).collect();
    let added: Vec<&str> =
        after.iter().filter(|item| !old_items.contains(item)).map(String::as_str).collect();
    if removed.is_empty() && added.is_empty() {
        // Only the order or the number of repetitions differs.
        return Vec::from_iter(diff_texts(name, &before.join(", "), &after.join(", ")));
    }
    let join = |items: &[&str]| (!items.is_empty()).then(|| items.join(", "));
    vec![Difference::between(name, join(&removed), join(&added))]
}

/// Returns the change of a value, or `None` if there is none. An empty text is a missing value, which equals
/// a default such as `0` or `false`, except in commands and in the maps of users.
fn diff_texts(name: &str, before: &str, after: &str) -> Option<Difference> {
    let has_default = !is_sensitive(name) && split_map_entry(name).is_none();
    let is_default = |text: &str| has_default && matches!(text, "" | "0" | "0s" | "false");
    if before == after || (is_default(before) && is_default(after)) {
        return None;
    }
    let value = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    Some(Difference::between(name, value(before), value(after)))
}
