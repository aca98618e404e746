//! Keeps the things that a request does not mention. Services of inactive profiles stay. If files or
//! variables of the last apply are left out, or it was that of another project, or the project's directory
//! has another name, a person has to accept what is lost.

use std::collections::{BTreeMap, BTreeSet};

use super::protections;
use crate::features::projects::{LastApply, Origin};
use wharf_leader::data_effects::{DataEffect, EffectKind};
use wharf_model::{
    ContainerSpec, FileKind, ServiceName, ServiceSpec, StackSpec,
    expand::{has_placeholder, may_expand_to},
    find_program,
};
use wharf_proto::{
    display::strip_digest,
    remarks::NoteKind,
    v1::{PlannedNote, PlannedOmission},
};
use wharf_replicated::state::State;
use wharf_units::text::escape_value;

/// Kind of the omission in which another file has replaced the first one.
const MAIN_FILE: &str = "main-file";
/// Kind of the omission in which files of the last apply are left out.
const FILES: &str = "files";
/// Kind of the omission in which only variables are left out.
const VARIABLES: &str = "variables";
/// Kind of the omission in which a new stack is named after a directory, which may have had another name.
const DIRECTORY: &str = "directory";
/// Largest number of services, variables or protections that a text names.
const MAX_NAMED: usize = 6;

/// Adds the existing services of inactive profiles to `spec` as they are, with the objects that they use.
/// Returns a note for each.
pub(super) fn keep_inactive_services(
    state: &State,
    spec: &mut StackSpec,
    inactive: &[String],
) -> Vec<PlannedNote> {
    let Some(stack) = state.stack(&spec.name).filter(|_| !inactive.is_empty()) else { return Vec::new() };
    let inactive = BTreeSet::from_iter(inactive);
    let mut services = state.list_declared_specs(&spec.name);
    services.retain(|name, service| {
        let owner = service.declared_by.as_ref().unwrap_or(name);
        inactive.contains(owner) && !spec.services.contains_key(name)
    });
    let present = state.complete_spec(stack, services);
    let mut files: BTreeSet<(FileKind, &String)> = BTreeSet::new();
    let mut notes = Vec::new();
    for (name, service) in &present.services {
        let container = &service.template.container;
        files.extend(container.files.iter().map(|file| (file.kind, &file.source)));
        for (name, network) in
            container.networks.keys().filter_map(|name| present.networks.get_key_value(name))
        {
            spec.networks.entry(name.clone()).or_insert_with(|| network.clone());
        }
        let full_name = ServiceName::new(&spec.name, name);
        for name in list_volumes(state, &full_name, container, &present) {
            let Some(volume) = present.volumes.get(name) else { continue };
            // The files can only describe a project volume while an active service mounts its path.
            let is_declared = spec
                .volumes
                .get(name)
                .is_some_and(|new| new.directory.is_some() || volume.directory.is_none());
            if !is_declared {
                let backup = volume.backup.iter().flat_map(|policy| policy.secrets.values());
                let driver = volume.csi.iter().flat_map(|csi| csi.secrets.values());
                files.extend(backup.chain(driver).map(|secret| (FileKind::Secret, secret)));
                spec.volumes.insert(name.to_owned(), volume.clone());
            }
        }
        spec.services.insert(name.clone(), service.clone());
        let text = format!(
            "it stays as it is, because its profile is not active; to remove it: wharf rm service {full_name}"
        );
        notes.push(PlannedNote::note(NoteKind::Compose, full_name, text));
    }
    for (kind, name) in files {
        if let Some(file) = present.files(kind).get(name) {
            spec.files_mut(kind).entry(name.clone()).or_insert_with(|| file.clone());
        }
    }
    notes
}

/// Returns the names under which `present` may declare the volumes of a service.
fn list_volumes<'a>(
    state: &'a State,
    name: &ServiceName,
    container: &'a ContainerSpec,
    present: &'a StackSpec,
) -> Vec<&'a str> {
    let mut names = Vec::from_iter(container.volume_names());
    let Some(service) = state.service_named(name) else { return names };
    for (volume, _) in service.list_all_image_volumes(container) {
        // The backups of an image's volume are declared for a name with the placeholder of its slot.
        let patterns = present.volumes.keys().filter(|pattern| has_placeholder(pattern));
        let matching = patterns.filter(|pattern| may_expand_to(pattern, volume, /* allow_empty */ true));
        names.extend(matching.map(String::as_str));
    }
    names
}

/// Returns the sign that `spec` is not all that its stack was made of, if there is one.
pub(super) fn find_omission(state: &State, spec: &StackSpec, last: &LastApply) -> Option<PlannedOmission> {
    if last.origin == Origin::Same && last.left_out_files.is_empty() && last.unset_variables.is_empty() {
        return suspect_renamed_directory(state, spec, last);
    }
    let present = state.list_declared_specs(&spec.name);
    let other_project = match &last.origin {
        Origin::Repository(repository) => Some(repository),
        Origin::Directory(directory) if has_other_services(&present, spec, last) => Some(directory),
        Origin::Directory(_) | Origin::Same => None,
    };
    let unset = format!("has no value for {}", join_names(&last.unset_variables));
    let (kind, fact, advice) = match other_project {
        Some(place) => (
            "project",
            format!(
                "its last apply seems to have been that of another project, from {}",
                escape_value(place)
            ),
            "to run both, give this one a name of its own, with -p or the key name",
        ),
        None if !last.left_out_files.is_empty() => (
            if last.has_other_main_file { MAIN_FILE } else { FILES },
            format!(
                "this apply leaves out {}, which the last one had",
                escape_value(&last.left_out_files.join(", "))
            ),
            "if that is a slip, name all files again, with -f or --env-file",
        ),
        None if last.unset_variables.is_empty() => return suspect_renamed_directory(state, spec, last),
        None => (
            VARIABLES,
            format!("this apply {unset}, unlike the last one"),
            "if that is a slip, restore .env or set each variable again; to set one to nothing, write NAME=",
        ),
    };
    let removed = present.keys().filter(|name| !spec.services.contains_key(*name));
    let removed_services = Vec::from_iter(removed.map(|name| ServiceName::new(&spec.name, name).to_string()));
    let removal = match removed_services.len() {
        0 => String::new(),
        count if count <= MAX_NAMED => format!(", and this removes {}", removed_services.join(", ")),
        count => format!(", and this removes {count} services"),
    };
    let mut parts = vec![format!("{fact}{removal}")];
    if kind != VARIABLES && !last.unset_variables.is_empty() {
        parts.push(format!("it {unset}"));
    }
    let mut weakened_services = Vec::new();
    for (name, lost) in protections::list_lost(state, spec, /* lacks_files */ kind == FILES) {
        let name = ServiceName::new(&spec.name, &name).to_string();
        if weakened_services.len() < MAX_NAMED {
            parts.push(format!("{name} loses {}", join_names(&Vec::from_iter(lost))));
        }
        weakened_services.push(name);
    }
    Some(PlannedOmission {
        kind: kind.to_owned(),
        files: last.left_out_files.clone(),
        removed_services,
        text: format!("{}; {advice}", parts.join("; ")),
        unset_variables: last.unset_variables.clone(),
        weakened_services,
    })
}

/// Returns the first names of a list, and the number of the others.
fn join_names(names: &[String]) -> String {
    let (named, others) = names.split_at(names.len().min(MAX_NAMED));
    let named = escape_value(&named.join(", "));
    if others.is_empty() { named } else { format!("{named} and {} more", others.len()) }
}

/// Returns the omission of a new stack whose name nobody has chosen. It counts only with data that a removed
/// stack has left under another name.
fn suspect_renamed_directory(state: &State, spec: &StackSpec, last: &LastApply) -> Option<PlannedOmission> {
    let is_suspect =
        state.stack(&spec.name).is_none() && spec.name == wharf_compose::normalise_name(&last.directory_name);
    is_suspect.then(|| PlannedOmission {
        kind: DIRECTORY.to_owned(),
        text: "this new stack has the name of its directory, and data of a removed stack fits it; if the \
               directory was renamed, give the former name with -p or the key name"
            .to_owned(),
        ..PlannedOmission::default()
    })
}

/// Returns whether an omission needs consent, whatever happens to data.
pub(super) fn is_loss(omission: &PlannedOmission) -> bool {
    !omission.removed_services.is_empty()
        || !omission.unset_variables.is_empty()
        || !omission.weakened_services.is_empty()
}

/// Returns whether a plan with these effects begins with an omission. Naming another main file is a choice,
/// and most directories were never renamed, so these only matter if something is lost.
pub(super) fn is_worth_naming(omission: &PlannedOmission, effects: &[DataEffect]) -> bool {
    match omission.kind.as_str() {
        MAIN_FILE => is_loss(omission) || effects.iter().any(DataEffect::is_loss),
        DIRECTORY => effects.iter().any(|effect| hides(omission, effect)),
        _ => true,
    }
}

/// Returns whether an effect is a loss that may come from an omission. What the missing files have declared,
/// the present ones cannot show: that may also be the version of a database.
pub(super) fn hides(omission: &PlannedOmission, effect: &DataEffect) -> bool {
    match &effect.kind {
        // Beside a running stack, the new one is meant as a copy.
        kind if omission.kind == DIRECTORY => matches!(kind, EffectKind::OtherStack { is_in_use: false, .. }),
        EffectKind::AnotherImage { before, after } => {
            !omission.files.is_empty() && strip_digest(before) != strip_digest(after)
        }
        _ => effect.is_loss(),
    }
}

/// Returns whether `spec` brings something else in place of at least half of the `present` services.
fn has_other_services(present: &BTreeMap<String, ServiceSpec>, spec: &StackSpec, last: &LastApply) -> bool {
    // Many projects have the same database, and the same names of services. So these only count if something
    // else speaks for one project: the paths of a pipeline, or a name that is not that of the directory.
    let is_probably_same = last.is_like_pipeline || spec.name != last.directory_name;
    let is_continued = |name: &String, old: &ServiceSpec| {
        let program = find_program(&old.template.container.image);
        spec.services
            .get(name)
            .is_some_and(|new| is_probably_same || find_program(&new.template.container.image) == program)
    };
    let mut gone =
        Vec::from_iter(present.iter().filter(|(name, old)| !is_continued(name, old)).map(|(_, old)| old));
    let added = spec
        .services
        .iter()
        .filter(|(name, _)| !present.get(*name).is_some_and(|old| is_continued(name, old)));
    let mut added = Vec::from_iter(added.map(|(_, new)| new));
    if is_probably_same {
        let known = BTreeSet::from_iter(gone.iter().copied().flat_map(list_marks));
        let coming = BTreeSet::from_iter(added.iter().copied().flat_map(list_marks));
        gone.retain(|old| list_marks(old).all(|mark| !coming.contains(&mark)));
        added.retain(|new| list_marks(new).all(|mark| !known.contains(&mark)));
    }
    !added.is_empty() && !gone.is_empty() && gone.len() * 2 >= present.len()
}

/// Returns what a service keeps when it is renamed or gets another image: its program, and its volumes.
fn list_marks(service: &ServiceSpec) -> impl Iterator<Item = &str> {
    let container = &service.template.container;
    container.volume_names().chain([find_program(&container.image)])
}
