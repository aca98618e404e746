//! Loads the files from which Compose has started a project.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;
use wharf_compose::{Diagnostics, LoadInput, Loaded, Origin};

use crate::model::Host;
use crate::projects::{Project, is_of_compose};
use crate::{paths, profiles, written};

/// The project that the user's files describe.
pub(crate) struct OwnFiles {
    pub(crate) input: LoadInput,
    pub(crate) loaded: Loaded,
    pub(crate) document: Value,
    /// Files on which the project depends, also missing ones such as `.env`.
    pub(crate) paths: BTreeSet<PathBuf>,
}

/// Returns the files that a load asks for, as far as it gets with those that the host has.
pub(crate) fn list_wanted(host: &Host, project: &Project<'_>) -> Vec<PathBuf> {
    let Some(input) = find_input(project) else { return Vec::new() };
    let mut wanted = Vec::new();
    for input in [activate_all(&input), input] {
        let (loaded, asked) = load_input(host, &input);
        wanted.extend(asked);
        if let Ok(loaded) = loaded {
            wanted.extend(list_stored_files(&loaded));
            wanted.extend(paths::list_wanted(host, &loaded));
        }
    }
    wanted
}

/// Returns the result of a load, and the files that it has asked for.
fn load_input(host: &Host, input: &LoadInput) -> (Result<Loaded, Diagnostics>, BTreeSet<PathBuf>) {
    let asked = RefCell::new(BTreeSet::new());
    let note = |path: &Path| -> io::Result<Vec<u8>> {
        asked.borrow_mut().insert(path.to_owned());
        read(host, path)
    };
    let loaded = wharf_compose::load(input, &note);
    (loaded, asked.into_inner())
}

fn activate_all(input: &LoadInput) -> LoadInput {
    LoadInput { profiles: vec![written::ALL_PROFILES.to_owned()], ..input.clone() }
}

/// Returns the files of secrets and configs, which only an apply reads.
pub(crate) fn list_stored_files(loaded: &Loaded) -> Vec<PathBuf> {
    let stored = loaded.project.secrets.values().chain(loaded.project.configs.values());
    let paths = stored.filter_map(|file| match &file.origin {
        Origin::File(path) => Some(PathBuf::from(path)),
        Origin::Environment { .. } | Origin::Content(_) | Origin::External => None,
    });
    paths.collect()
}

/// Loads the files, or says why that fails.
pub(crate) fn load(host: &Host, project: &Project<'_>) -> Result<OwnFiles, String> {
    let mut input = find_input(project).ok_or_else(|| "Docker knows no Compose file of it".to_owned())?;
    if let Ok(plain) = load_input(host, &input).0 {
        input.profiles = profiles::choose_active(project, &plain.profiles, &plain.inactive_services);
    } else if let Ok(all) = load_input(host, &activate_all(&input)).0 {
        // A service depends on one in a profile.
        let disabled = Vec::from_iter(
            all.profiles.iter().filter(|(_, own)| !own.is_empty()).map(|(name, _)| name.clone()),
        );
        input.profiles = profiles::choose_active(project, &all.profiles, &disabled);
    }
    let (loaded, paths) = load_input(host, &input);
    let loaded = loaded
        .map_err(|errors| format!("its files cannot be loaded: {}", written::format_errors(&errors)))?;
    let document = written::to_document(&loaded.project)?;
    Ok(OwnFiles { input, loaded, document, paths })
}

impl OwnFiles {
    /// Returns a service as `wharf config` prints it, to copy its keys into a written file.
    pub(crate) fn find_printed(&self, service: &str) -> Option<&Value> {
        self.document["services"].get(service)
    }

    /// Returns the project with the services of all profiles, if that can be loaded.
    pub(crate) fn load_all_profiles(&self, host: &Host) -> Option<Loaded> {
        load_input(host, &activate_all(&self.input)).0.ok()
    }

    /// Returns whether the files give the project its name, which is not so after `docker compose -p`.
    pub(crate) fn has_own_name(&self, host: &Host) -> bool {
        let input = LoadInput { project_name: None, ..self.input.clone() };
        load_input(host, &input).0.is_ok_and(|loaded| loaded.project.name == self.loaded.project.name)
    }
}

pub(crate) fn read(host: &Host, path: &Path) -> io::Result<Vec<u8>> {
    let content = host.files.get(path).and_then(Option::as_ref);
    content.map(|content| content.0.clone()).ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Reads the arguments of the last `docker compose up` from the labels of the newest container.
fn find_input(project: &Project<'_>) -> Option<LoadInput> {
    let containers = project.services.values().flatten().copied().filter(|found| is_of_compose(found));
    let newest = containers.max_by(|a, b| a.created.cmp(&b.created))?;
    let directory = newest.label("com.docker.compose.project.working_dir");
    let list = |key: &str| -> Vec<PathBuf> {
        let names = newest.label(key).split(',').filter(|name| !name.is_empty());
        names.map(|name| Path::new(directory).join(name)).collect()
    };
    let files = list("com.docker.compose.project.config_files");
    let env_files = list("com.docker.compose.project.environment_file");
    (directory.starts_with('/') && !files.is_empty()).then(|| LoadInput {
        files,
        project_name: Some(project.name.clone()),
        project_dir: Some(directory.into()),
        working_dir: directory.into(),
        environment: BTreeMap::from([("PWD".to_owned(), directory.to_owned())]),
        env_files: (!env_files.is_empty()).then_some(env_files),
        profiles: Vec::new(),
    })
}
