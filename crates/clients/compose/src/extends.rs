//! Resolves `extends`: a service inherits the keys that it does not set from another service, its base, in
//! this or another file.
//!
//! Errors are added to the session's report. A function that returns `None` has reported the reason.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::interpolate::interpolate;
use crate::merge;
use crate::normalise::{self, FileSettings};
use crate::paths::{display_path, resolve_path};
use crate::project_files::ProjectSettings;
use crate::report::Pos;
use crate::schema::{self, SERVICE, find_similar};
use crate::session::Session;
use crate::tree::{Entry, Map, Node, Value};

/// Longest chain of services that extend each other.
const MAX_CHAIN: usize = 32;

/// Index in `Extender::files` of the file whose services are resolved.
const MAIN_FILE: usize = 0;

/// Resolves the `extends` of one file's services.
pub(crate) struct Extender<'s, 'a> {
    session: &'s mut Session<'a>,
    settings: &'s ProjectSettings<'s>,
    /// The main file, followed by the files that `extends` has referred to so far.
    files: Vec<ExtendedFile>,
}

/// File with services that can be extended.
struct ExtendedFile {
    path: PathBuf,
    /// Directory for relative paths in the file.
    dir: PathBuf,
    services: Map,
    /// Whether the services are already checked, interpolated and normalised. This is true for the main file.
    /// In other files, only the services that are used as a base go through `prepare_service`.
    is_prepared: bool,
    /// Results by service name. `None` means that an error was reported.
    resolved: BTreeMap<String, Option<Node>>,
}

/// Service and file that `extends` refers to.
struct ExtendsTarget {
    service: String,
    /// Position of the service's name.
    pos: Pos,
    /// Path of the file, and the position of that path. `None` means the file that contains the `extends`.
    file: Option<(String, Pos)>,
}

impl<'s, 'a> Extender<'s, 'a> {
    pub(crate) fn new(session: &'s mut Session<'a>, settings: &'s ProjectSettings<'s>) -> Self {
        Extender { session, settings, files: Vec::new() }
    }

    /// Returns the services of the file at `path`, each merged with the service that it extends.
    pub(crate) fn resolve_all(mut self, path: PathBuf, services: Map) -> Map {
        let has_extends = |entry: &Entry| entry.value.as_map().is_some_and(|map| map.contains_key("extends"));
        if !services.values().any(has_extends) {
            return services;
        }
        let dir = self.settings.dir.to_owned();
        let names: Vec<(String, Pos)> =
            services.iter().map(|(name, entry)| (name.clone(), entry.key_pos)).collect();
        self.files.push(ExtendedFile { path, dir, services, is_prepared: true, resolved: BTreeMap::new() });
        let mut resolved = Map::new();
        for (name, key_pos) in names {
            if let Some(value) = self.resolve_service(MAIN_FILE, &name, key_pos, &mut Vec::new()) {
                resolved.insert(name, Entry { key_pos, value });
            }
        }
        resolved
    }

    /// Returns a service merged with the service that it extends. `chain` contains the services (file and
    /// name) that are being resolved, for finding cycles.
    fn resolve_service(
        &mut self,
        file_index: usize,
        name: &str,
        pos: Pos,
        chain: &mut Vec<(usize, String)>,
    ) -> Option<Node> {
        let link = (file_index, name.to_owned());
        if chain.contains(&link) {
            let names: Vec<&str> = chain.iter().map(|(_, name)| name.as_str()).chain([name]).collect();
            self.session.report.error(pos, format!("extends forms a cycle: {}", names.join(" -> ")));
            return None;
        }
        if chain.len() >= MAX_CHAIN {
            self.session.report.error(pos, format!("extends is nested more than {MAX_CHAIN} levels deep"));
            return None;
        }
        // A service is resolved only once, but each copy of the result takes memory and is charged.
        if let Some(resolved) = self.files[file_index].resolved.get(name) {
            let weight = resolved.as_ref().map_or(0, Node::weight);
            return if self.charge_budget(weight, pos) {
                self.files[file_index].resolved.get(name)?.clone()
            } else {
                None
            };
        }
        chain.push(link);
        let resolved = self.merge_with_base(file_index, name, pos, chain);
        chain.pop();
        self.files[file_index].resolved.insert(name.to_owned(), resolved.clone());
        resolved
    }

    /// Counts a copied service against the budget for the size of a project, because many services can extend
    /// a large one. `weight` is the size of the service (see [`Node::weight`]). Returns false if the budget
    /// is used up.
    fn charge_budget(&mut self, weight: usize, pos: Pos) -> bool {
        let is_affordable = self.session.budget.spend(weight);
        if !is_affordable {
            self.session.report.error(pos, "the project is too large after resolving extends");
        }
        is_affordable
    }

    /// Copies the service `name`, resolves its base, and merges the copy over the base. A service without
    /// `extends` is returned without a merge.
    fn merge_with_base(
        &mut self,
        file_index: usize,
        name: &str,
        pos: Pos,
        chain: &mut Vec<(usize, String)>,
    ) -> Option<Node> {
        let Some(entry) = self.files[file_index].services.get(name) else {
            let file = display_path(&self.session.working_dir, &self.files[file_index].path);
            let message = format!("cannot extend {name:?}: there is no such service in {file}");
            match find_similar(name, self.files[file_index].services.keys().map(String::as_str)) {
                Some(near) => self.session.report.error_hint(pos, message, format!("did you mean {near:?}?")),
                None => self.session.report.error(pos, message),
            }
            return None;
        };
        let weight = entry.value.weight();
        if !self.charge_budget(weight, pos) {
            return None;
        }
        let mut node = self.files[file_index].services.get(name)?.value.clone();
        if !self.files[file_index].is_prepared {
            self.prepare_service(file_index, name, &mut node);
        }
        let Some(extends) = node.as_map_mut().and_then(|map| map.shift_remove("extends")) else {
            return Some(node);
        };
        if extends.value.is_null() {
            return Some(node);
        }
        // The short form, a service name, was converted to a mapping by `normalise`.
        let target = self.parse_extends(&extends.value, name)?;
        let base_index = match target.file {
            Some((file, pos)) => {
                let path = resolve_path(&self.files[file_index].dir, Path::new(&file));
                self.open_file(path, pos)?
            }
            None => file_index,
        };
        let base = self.resolve_service(base_index, &target.service, target.pos, chain)?;
        Some(merge::merge_services(base, node))
    }

    fn parse_extends(&mut self, extends: &Node, name: &str) -> Option<ExtendsTarget> {
        let report = &mut self.session.report;
        let path = format!("services.{name}.extends");
        let Some(map) = extends.as_map() else {
            let found = extends.describe();
            report.error(extends.pos, format!("{path}: expected a service name or a mapping, found {found}"));
            return None;
        };
        let mut read_text = |key: &str| {
            let node = &map.get(key)?.value;
            match node.as_text().filter(|text| !text.is_empty()) {
                Some(text) => Some((text.to_owned(), node.pos)),
                None => {
                    let found = node.describe();
                    report.error(node.pos, format!("{path}.{key}: expected a string, found {found}"));
                    None
                }
            }
        };
        let service = read_text("service");
        let file = read_text("file");
        if service.is_none() && !map.contains_key("service") {
            report.error(extends.pos, format!("{path}: the key service is missing"));
        }
        let (service, pos) = service?;
        Some(ExtendsTarget { service, pos, file })
    }

    /// Returns the index of a file, and reads the file if this is its first use.
    fn open_file(&mut self, path: PathBuf, pos: Pos) -> Option<usize> {
        if let Some(known) = self.files.iter().position(|file| file.path == path) {
            return Some(known);
        }
        let mut services = Map::new();
        for mut document in self.session.read_compose_file(&path, pos)? {
            if let Some(Value::Map(found)) =
                document.root.shift_remove("services").map(|entry| entry.value.value)
            {
                services.extend(found);
            }
        }
        if services.is_empty() {
            let file = display_path(&self.session.working_dir, &path);
            self.session.report.error(pos, format!("{file} has no services"));
            return None;
        }
        let dir = path.parent().map_or_else(|| self.settings.dir.to_owned(), Path::to_owned);
        self.files.push(ExtendedFile { path, dir, services, is_prepared: false, resolved: BTreeMap::new() });
        Some(self.files.len() - 1)
    }

    /// Does for a base in another file what `project_files.rs` has done for the main file: checks the keys,
    /// replaces variables, and expands short forms and relative paths.
    fn prepare_service(&mut self, file_index: usize, name: &str, node: &mut Node) {
        let path = format!("services.{name}");
        let Session { report, budget, .. } = &mut *self.session;
        schema::check_keys(node, &SERVICE, &path, report);
        interpolate(node, self.settings.variables, report, budget);
        let file_settings =
            FileSettings { dir: &self.files[file_index].dir, variables: self.settings.variables, budget };
        normalise::expand_service(node, &path, &file_settings, report);
    }
}
