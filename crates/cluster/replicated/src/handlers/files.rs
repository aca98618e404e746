//! Commands about secrets and configs (both are "files"), and the effects of applying a stack on them.
//!
//! A file has several versions of its content. Each template names the version that it uses, so a version is
//! only deleted when no template needs it, not even for a rollback. A file that a stack declares can only be
//! changed by applying that stack.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::{
    rules::{EventsResult, Handler, Rules, join_service_names},
    volumes::{backups, csi},
};
use crate::{
    access::{Subject, User, find_owner},
    audit::entry_for_object,
    command::Command,
    event::Event,
    state::{Rejection, RejectionKind, State, redaction::redact_blob},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{Blob, FileKind, FileSpec, Release, ServiceSpec, StackSpec, StoredFile, level::Level};

const KINDS: [FileKind; 2] = [FileKind::Secret, FileKind::Config];

/// Stores a secret or config that no stack declares. An existing one gets new content only with `replace`.
pub(crate) fn store<'a>(
    kind: FileKind,
    name: &'a str,
    labels: &'a BTreeMap<String, String>,
    version: &'a str,
    data: &'a Blob,
    size: u64,
    replace: bool,
) -> Handler<'a> {
    let check = move |user: User| user.check_file(kind, name, labels);
    let audit = move |state: &State| {
        entry_for_object(state, &format!("{kind}.store"), name, Subject::File(kind, name))
            .or_in_stack(find_owner(name, /* stack */ None, labels))
    };
    let redact = |command: &mut Command| {
        if let Command::StoreFile { data, .. } = command {
            redact_blob(data);
        }
    };
    let rules = Rules::for_users(Level::THIRD, check, audit).with_secrets(redact);
    rules.with_effects(move |state| {
        let stored_file = state.file(kind, name);
        if stored_file.is_some() && !replace {
            return Err(Rejection::Conflict(format!(
                "there is already a {kind} {name}: choose another name, or replace its content with --replace"
            )));
        }
        if let Some(stored_file) = stored_file {
            check_undeclared(stored_file)?;
        }
        let mut events = vec![Event::FileStored {
            kind,
            name: name.into(),
            stack: None,
            labels: labels.clone(),
            version: version.into(),
            data: Some(data.clone()),
            size,
        }];
        events.extend(derive_version_pruning(state, kind, name, version, /* spec */ None));
        Ok(events)
    })
}

/// Rejects a change of a secret or config that a stack declares.
fn check_undeclared(file: &StoredFile) -> Result<(), Rejection> {
    let StoredFile { kind, name, .. } = file;
    let Some(stack) = &file.stack else { return Ok(()) };
    Err(Rejection::Conflict(format!(
        "{kind} {name} is declared by stack {stack}: change it there, and apply the stack"
    )))
}

/// Replaces the labels of a secret or config that no stack declares.
pub(crate) fn label<'a>(kind: FileKind, name: &'a str, labels: &'a BTreeMap<String, String>) -> Handler<'a> {
    let check = move |user: User| user.check_file(kind, name, labels);
    let audit = move |state: &State| {
        entry_for_object(state, &format!("{kind}.label"), name, Subject::File(kind, name))
    };
    Rules::for_users(Level::FOURTH, check, audit).with_effects(move |state| {
        let stored_file = state.file(kind, name);
        let stored_file = stored_file.ok_or_else(|| Rejection::missing(kind, name))?;
        check_undeclared(stored_file)?;
        Ok(vec![derive_undeclared_file(state, stored_file, labels)])
    })
}

/// Returns the event that gives an existing secret or config these labels, and makes it belong to no stack.
fn derive_undeclared_file(state: &State, file: &StoredFile, labels: &BTreeMap<String, String>) -> Event {
    Event::FileStored {
        kind: file.kind,
        name: file.name.clone(),
        stack: None,
        labels: labels.clone(),
        version: file.current.clone(),
        // The state has the content already.
        data: None,
        size: state.file_version(file.kind, &file.name, &file.current).map_or(0, |stored| stored.size),
    }
}

/// Removes a secret or config, unless a service, a backup or a CSI volume uses it.
pub(crate) fn remove(kind: FileKind, name: &str) -> Handler<'_> {
    let check = move |user: User| Subject::File(kind, name).check_change(user.state, user.rights);
    let audit = move |state: &State| {
        entry_for_object(state, &format!("{kind}.remove"), name, Subject::File(kind, name))
    };
    Rules::for_users(Level::THIRD, check, audit).with_effects(move |state| {
        if state.file(kind, name).is_none() {
            return Err(Rejection::missing(kind, name));
        }
        if kind == FileKind::Secret {
            backups::check_secret_unused(state, name)?;
            csi::check_secret_unused(state, name)?;
        }
        let users = state.services_using_file(kind, name);
        if users.is_empty() {
            return Ok(vec![Event::FileRemoved { kind, name: name.into() }]);
        }
        Err(Rejection::Precondition(format!("{kind} {name} is in use by {}", join_service_names(&users))))
    })
}

/// Returns `spec` with the versions of the secrets and configs that its services use.
pub(super) fn set_file_versions(state: &State, spec: &StackSpec) -> Result<StackSpec, Rejection> {
    let mut spec = spec.clone();
    let StackSpec { services, secrets, configs, .. } = &mut spec;
    for (service_name, service) in services {
        for file in &mut service.template.container.files {
            let declared = match file.kind {
                FileKind::Secret => secrets.get(&file.source),
                FileKind::Config => configs.get(&file.source),
            };
            let kind = file.kind;
            let name = &file.source;
            let version = match declared {
                Some(FileSpec { external: false, version, .. }) => version.clone(),
                Some(_) => match state.file(kind, name) {
                    Some(stored_file) => stored_file.current.to_string(),
                    None => {
                        // Configs are created with `wharf config-object`, because `wharf config` prints the
                        // Compose model.
                        let noun = if kind == FileKind::Secret { "secret" } else { "config-object" };
                        return Err(RejectionKind::MissingExternalFile.advise(
                            state.level(),
                            [&[noun, "create", name, "FILE"]],
                            |[command]| {
                                format!("external {kind} {name} does not exist; to create it: {command}")
                            },
                        ));
                    }
                },
                None => {
                    return Err(Rejection::Invalid(format!(
                        "service {service_name} uses {kind} {name}, which the stack does not declare"
                    )));
                }
            };
            file.version = version;
        }
    }
    Ok(spec)
}

/// Returns the events that store the secrets and configs of the stack `spec`, and delete the secrets and
/// configs that nothing needs afterwards.
pub(super) fn apply_stack(state: &State, spec: &StackSpec) -> EventsResult {
    let stack: Arc<str> = spec.name.as_str().into();
    let mut events = Vec::new();
    for kind in KINDS {
        for (name, file) in spec.files(kind).iter().filter(|(_, file)| !file.external) {
            let stored_file = state.file(kind, name);
            if let Some(stored_file) =
                stored_file.filter(|stored_file| stored_file.stack.as_ref() != Some(&stack))
            {
                let owner = match &stored_file.stack {
                    Some(other) => format!("stack {other} declares"),
                    None => "no stack declares".to_owned(),
                };
                return Err(Rejection::Conflict(format!(
                    "there is already a {kind} {name}, which {owner}: declare it with external: true, or choose \
                     another name"
                )));
            }
            let is_stored = state.file_version(kind, name, &file.version).is_some();
            // The leader omits content that the cluster already has. If that content has been deleted since,
            // the command cannot store it.
            if !is_stored && file.data.is_none() {
                return Err(Rejection::Conflict(format!(
                    "{kind} {name} has changed in the meantime: apply the stack again"
                )));
            }
            let is_unchanged = stored_file.is_some_and(|stored_file| {
                *stored_file.current == *file.version && stored_file.labels == file.labels
            });
            if is_stored && is_unchanged {
                continue;
            }
            events.push(Event::FileStored {
                kind,
                name: name.as_str().into(),
                stack: Some(stack.clone()),
                labels: file.labels.clone(),
                version: file.version.as_str().into(),
                data: if is_stored { None } else { file.data.clone() },
                size: file.size,
            });
            events.extend(derive_version_pruning(state, kind, name, &file.version, Some(spec)));
        }
    }
    events.extend(derive_undeclared_files(state, spec, &stack));
    Ok(events)
}

/// Returns the events for the secrets and configs that a stack has declared so far, and no longer declares.
fn derive_undeclared_files(state: &State, spec: &StackSpec, stack: &Arc<str>) -> Vec<Event> {
    let mut events = Vec::new();
    let undeclared = state.files().filter(|file| {
        file.stack.as_ref() == Some(stack)
            && spec.files(file.kind).get(&*file.name).is_none_or(|file| file.external)
    });
    for file in undeclared {
        // A file that the stack now declares as external stays, and belongs to no stack any more. It gets a
        // label that lets the stack's users keep their access. Logs below feature level 4 treat it like any
        // other file that is no longer declared.
        if spec.files(file.kind).contains_key(&*file.name) && state.level() >= Level::RELEASE_AS_EXTERNAL {
            events.push(derive_undeclared_file(
                state,
                file,
                &state.add_former_stack_label(&file.labels, stack),
            ));
            continue;
        }
        // The file stays while a template needs it, for example for a rollback, or a volume does.
        if !find_needed_versions(state, file.kind, &file.name, Some(spec)).is_empty()
            || is_needed_by_driver(state, file)
            || is_needed_by_earlier_backup(state, file, stack)
        {
            continue;
        }
        events.push(Event::FileRemoved { kind: file.kind, name: file.name.clone() });
    }
    events
}

/// Returns whether a file is a secret of backups that the undo of this change, or of a listed release, would
/// bring back.
fn is_needed_by_earlier_backup(state: &State, file: &StoredFile, stack: &str) -> bool {
    let Some(stack) = state.stack(stack) else { return false };
    let earlier = stack.list_reversible_releases().flat_map(Release::list_replaced_volumes);
    let mut policies = stack.volumes.iter().chain(earlier).filter_map(|(_, volume)| volume.backup.as_ref());
    state.level() >= Level::EARLIER_VOLUMES
        && file.kind == FileKind::Secret
        && policies.any(|policy| policy.secrets.values().any(|secret| *secret == *file.name))
}

/// Returns whether a file is a secret that has to stay as long as a CSI volume, which outlives its stack.
fn is_needed_by_driver(state: &State, file: &StoredFile) -> bool {
    file.kind == FileKind::Secret && state.csi_volumes_with_secret(&file.name).next().is_some()
}

/// Returns the events that remove a stack's secrets and configs, except the secrets and configs that other
/// stacks use.
pub(super) fn derive_stack_removal(state: &State, stack: &str) -> Vec<Event> {
    state
        .files()
        .filter(|file| file.stack.as_deref() == Some(stack) && !is_needed_by_driver(state, file))
        .filter(|file| {
            state.services_using_file(file.kind, &file.name).iter().all(|user| *user.stack == *stack)
        })
        .map(|file| Event::FileRemoved { kind: file.kind, name: file.name.clone() })
        .collect()
}

/// Returns the events that delete the versions of a secret or config that no template needs, except its
/// `current` version. `spec` is the stack that is being applied, if any: its templates are not in the state
/// yet.
fn derive_version_pruning(
    state: &State,
    kind: FileKind,
    name: &str,
    current: &str,
    spec: Option<&StackSpec>,
) -> Vec<Event> {
    let needed = find_needed_versions(state, kind, name, spec);
    state
        .file_versions_of(kind, name)
        .filter(|(version, _)| ***version != *current && !needed.contains(&***version))
        .map(|(version, _)| Event::FilePruned { kind, name: name.into(), version: version.clone() })
        .collect()
}

/// Returns the versions of a secret or config that a template needs: one of the state's services or
/// releases, or one of the services of `spec`.
fn find_needed_versions<'a>(
    state: &'a State,
    kind: FileKind,
    name: &str,
    spec: Option<&'a StackSpec>,
) -> BTreeSet<&'a str> {
    let existing = state
        .services()
        .flat_map(|service| service.templates.values())
        .flat_map(|template| &template.spec.container.files);
    let applied_services = spec.into_iter().flat_map(|spec| spec.services.values());
    // Below feature level 8, a stack that is deployed from Git returns to its fallback if a commit fails.
    let fallback_services = state.list_fallbacks().flat_map(|spec| spec.services.values());
    let declared = applied_services
        .chain(fallback_services)
        .chain(state.list_earlier_specs())
        .flat_map(|service: &ServiceSpec| &service.template.container.files);
    existing
        .chain(declared)
        .filter(|file| file.kind == kind && file.source == name)
        .map(|file| file.version.as_str())
        .collect()
}
