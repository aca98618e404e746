//! Takes secrets and configs along, as files beside the Compose file.
//!
//! Swarm's API returns configs, but never secrets. Those are read from running tasks, and so are templates,
//! which only a task has in their expanded form.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use super::{Draft, Service, find_swarm_manager, prune};
use crate::{ContainerFile, Content, Host, Survey, WantedFile, api::FileTarget};

/// Use of a secret or config by a service.
struct Reference<'a> {
    /// `secrets` or `configs`.
    section: &'static str,
    name: &'a str,
    /// Absolute path in the container.
    path: String,
    /// Owner and mode.
    file: &'a FileTarget,
    /// The content, if the API has it.
    content: Option<Content>,
    is_template: bool,
}

fn list_references<'a>(manager: &Host, service: &Service<'a>) -> Vec<Reference<'a>> {
    let mut references = Vec::new();
    let container = service.container();
    for (section, entries, directory, objects) in [
        ("secrets", &container.secrets, "/run/secrets/", &manager.secrets),
        ("configs", &container.configs, "/", &manager.configs),
    ] {
        for entry in entries {
            let Some(file) = &entry.file else { continue };
            let target = &file.name;
            let spec = objects.iter().find(|object| object.id == entry.id).map(|object| &object.spec);
            let is_template = spec.is_some_and(|spec| spec.templating.is_some());
            let data = if is_template { None } else { spec.and_then(|spec| spec.data.as_deref()) };
            references.push(Reference {
                section,
                name: &entry.name,
                path: if target.starts_with('/') { target.clone() } else { format!("{directory}{target}") },
                file,
                content: data.and_then(|data| BASE64_STANDARD.decode(data).ok()).map(Content),
                is_template,
            });
        }
    }
    references
}

/// Returns the paths of the secrets and templates in one running task of each service.
#[must_use]
pub fn list_wanted_files(survey: &Survey) -> Vec<WantedFile> {
    let Some(manager) = find_swarm_manager(survey) else { return Vec::new() };
    let mut wanted = Vec::new();
    for model in &manager.services {
        let service = Service::read(survey, model);
        let Some(task) = service.tasks.first() else { continue };
        let unknown = list_references(manager, &service).into_iter().filter(|used| used.content.is_none());
        wanted.extend(unknown.map(|used| WantedFile {
            node: task.host.node.clone(),
            container: task.container.id.clone(),
            path: used.path,
        }));
    }
    wanted
}

fn read_in_task(service: &Service<'_>, path: &str) -> Result<Content, String> {
    let task = service.tasks.first().ok_or("no running task has it; start one")?;
    match task.host.container_files.get(&(task.container.id.clone(), path.to_owned())) {
        Some(ContainerFile::File(content)) => Ok(content.clone()),
        Some(ContainerFile::Unreadable(reason)) => Err(reason.clone()),
        _ => Err(format!("its task on {} has no file {path}; try again", task.host.node)),
    }
}

fn find_content(draft: &Draft<'_>, service: &Service<'_>, used: &Reference<'_>) -> Result<Content, String> {
    if let Some(content) = &used.content {
        return Ok(content.clone());
    }
    let own = read_in_task(service, &used.path);
    if own.is_ok() || used.is_template {
        return own;
    }
    let of_others = draft.manager.services.iter().find_map(|model| {
        let other = Service::read(draft.survey, model);
        let references = list_references(draft.manager, &other);
        let same = references.iter().find(|same| (same.section, same.name) == (used.section, used.name))?;
        read_in_task(&other, &same.path).ok()
    });
    of_others.map_or(own, Ok)
}

/// Adds the secrets and configs of a service to its definition, and declares them.
pub(super) fn attach(draft: &mut Draft<'_>, service: &Service<'_>, definition: &mut Value) {
    for used in list_references(draft.manager, service) {
        let Reference { section, name, file, .. } = used;
        let kind = section.trim_end_matches('s');
        let content = match find_content(draft, service, &used) {
            Ok(content) => content,
            Err(reason) => {
                draft
                    .refuse(format!("the {kind} {name} of {} cannot be read: {reason}", service.full_name()));
                continue;
            }
        };
        let mut name = name.to_owned();
        if used.is_template {
            draft.note(format!(
                "the {kind} {name} is a template; all tasks of {} get the text of the first",
                service.name
            ));
            name = format!("{name}.{}", service.name);
        }
        let path = format!("{section}/{name}");
        let key = draft.declare(section, &name, json!({"file": format!("./{path}")}));
        draft.files.insert(path, content);
        let entry = prune(json!({
            "source": key,
            "target": used.path,
            "uid": file.uid,
            "gid": file.gid,
            "mode": file.mode.map(|mode| format!("0{mode:o}")),
        }));
        match definition[section].as_array_mut() {
            Some(entries) => entries.push(entry),
            None => definition[section] = json!([entry]),
        }
    }
}
