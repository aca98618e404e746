//! Finds the profiles with which a project runs, and brings the services of the others into a written file.
//! Docker does not record profiles.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use wharf_compose::{Loaded, MountKind, Origin, Service, StoredFile};

use crate::document::entries;
use crate::draft::Draft;
use crate::model::Content;
use crate::own_files::{self, OwnFiles};
use crate::projects::Project;
use crate::{compare, docker, written};

/// Returns profiles that enable the running ones of the `disabled` services, and no service without a
/// container. `all` has the profiles of each service.
pub(crate) fn choose_active(
    project: &Project<'_>,
    all: &BTreeMap<String, Vec<String>>,
    disabled: &[String],
) -> Vec<String> {
    let runs = |name: &str| project.services.get(name).is_some_and(|replicas| replicas[0].is_running());
    let list_members = |profile: &String| {
        Vec::from_iter(disabled.iter().filter(|name| all.get(*name).is_some_and(|own| own.contains(profile))))
    };
    let mut active: Vec<String> = Vec::new();
    for own in disabled.iter().filter(|name| runs(name)).filter_map(|name| all.get(name)) {
        if own.iter().any(|profile| active.contains(profile)) {
            continue;
        }
        let fitting = (own.iter())
            .filter(|profile| list_members(profile).iter().all(|name| project.services.contains_key(*name)));
        let count_stopped =
            |profile: &&String| list_members(profile).iter().filter(|name| !runs(name)).count();
        active.extend(fitting.min_by_key(count_stopped).cloned());
    }
    active
}

/// Adds the services of inactive profiles to the document of a written file. One that cannot be expressed
/// there is left out, and the plan names it.
pub(crate) fn add_inactive(draft: &mut Draft<'_>, own: &OwnFiles, document: &mut Value) {
    let host = draft.context.host;
    let mut missing = own.loaded.inactive_services.clone();
    missing.retain(|name| !draft.stack.services.contains(name));
    if missing.is_empty() {
        return;
    }
    let mut added = Vec::new();
    if let Some(all) = own.load_all_profiles(host)
        && let Ok(printed) = written::to_document(&all.project)
    {
        let mut result =
            Addition { all: &all, printed: &printed, document: document.clone(), files: draft.files.clone() };
        for name in &missing {
            let mut attempt = result.clone();
            if all.project.services.get(name).is_some_and(|service| attempt.add(draft, service).is_some()) {
                result = attempt;
                added.push(name.clone());
            }
        }
        result.remove_missing_dependencies(&added);
        if written::check_all_profiles(&result.document, &result.files) {
            *document = result.document;
            draft.files = result.files;
        } else {
            added.clear();
        }
    }
    missing.retain(|name| !added.contains(name));
    draft.stack.lost_keys.extend(missing.iter().map(|name| format!("the service {name}")));
}

/// Written project to which services are added.
#[derive(Clone)]
struct Addition<'a> {
    /// The user's project with all profiles, and its document.
    all: &'a Loaded,
    printed: &'a Value,
    document: Value,
    files: BTreeMap<String, Content>,
}

impl Addition<'_> {
    /// Adds a service with what it uses. After `None`, `self` is incomplete.
    fn add(&mut self, draft: &Draft<'_>, service: &Service) -> Option<()> {
        let (host, all) = (draft.context.host, self.all);
        let mut settings = self.printed["services"][&service.name].clone();
        settings["profiles"] = json!(all.profiles.get(&service.name)?);
        for (index, mount) in service.volumes.iter().enumerate() {
            let entry = settings.get_mut("volumes")?.get_mut(index)?;
            match &mount.kind {
                MountKind::Volume { source: Some(key), .. } => {
                    let volume = all.project.volumes.get(key)?;
                    entry["source"] = self.declare("volumes", key, &volume.name, volume.external)?.into();
                }
                MountKind::Bind { source, .. } if !docker::is_socket(source) => {
                    entry["x-wharf-from"] = "node".into();
                }
                _ => {}
            }
        }
        if let Some(Value::Object(networks)) = settings.get_mut("networks") {
            for (key, attachment) in std::mem::take(networks) {
                let network = all.project.networks.get(&key)?;
                networks.insert(self.declare("networks", &key, &network.name, network.external)?, attachment);
            }
        }
        for (section, uses, declared) in [
            ("secrets", &service.secrets, &all.project.secrets),
            ("configs", &service.configs, &all.project.configs),
        ] {
            for used in uses {
                self.store(draft, section, &used.source, declared.get(&used.source)?)?;
            }
        }
        if compare::is_tied_to_node(service, &BTreeMap::new()) {
            settings["deploy"]["placement"]["constraints"] = json!([format!("node.hostname=={}", host.node)]);
        }
        self.document["services"][&service.name] = settings;
        Some(())
    }

    /// Returns the key of a volume or a network in the written file, and declares it if it is new there.
    fn declare(&mut self, section: &str, key: &str, name: &str, is_external: bool) -> Option<String> {
        if let Some((known, _)) = entries(&self.document[section]).find(|(_, known)| known["name"] == name) {
            return Some(known.clone());
        }
        // Nothing would create an external one.
        if is_external || self.document[section].get(key).is_some() {
            return None;
        }
        self.document[section][key] = self.printed[section][key].clone();
        Some(key.to_owned())
    }

    /// Puts a secret or a config into a file beside the written one.
    fn store(&mut self, draft: &Draft<'_>, section: &str, key: &str, stored: &StoredFile) -> Option<()> {
        let content = match &stored.origin {
            Origin::File(path) => own_files::read(draft.context.host, Path::new(path)).ok()?,
            Origin::Environment { value, .. } | Origin::Content(value) => value.as_bytes().to_vec(),
            Origin::External => return None,
        };
        let path = format!("{section}/{key}");
        self.document[section][key] = json!({"name": stored.name, "file": format!("./{path}")});
        self.files.insert(path, Content(content));
        Some(())
    }

    /// Removes the dependencies of the `added` services on those that do not move, such as a replaced proxy.
    fn remove_missing_dependencies(&mut self, added: &[String]) {
        let present = Vec::from_iter(entries(&self.document["services"]).map(|(name, _)| name.clone()));
        for name in added {
            if let Some(Value::Object(wanted)) = self.document["services"][name].get_mut("depends_on") {
                wanted.retain(|other, _| present.contains(other));
            }
        }
    }
}
