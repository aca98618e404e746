//! Entry point of the crate: its input, its result and the order of the processing steps.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::implied_dependencies;
use crate::interpolate::Variables;
use crate::merge;
use crate::model::Project;
use crate::orphans::OrphanSettings;
use crate::parse::{self, ParsedProject};
use crate::paths::resolve_path;
use crate::project_files::{ProjectSettings, load_files};
use crate::project_name::{NAME_VARIABLE, find_project_name};
use crate::report::Pos;
use crate::session::{ComposeDocument, MissingFile, Session};
use crate::variable_uses::UsedVariables;

/// Path of standard input.
const STDIN: &str = "-";

/// Source of files.
pub trait FileSource {
    /// Returns the content of a file. Paths are absolute, except for `-` if the caller gave it.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
}

impl<F: Fn(&Path) -> io::Result<Vec<u8>>> FileSource for F {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self(path)
    }
}

/// Input of [`load`].
#[derive(Debug, Clone, Default)]
pub struct LoadInput {
    /// Compose files, at least one. Later files have precedence.
    pub files: Vec<PathBuf>,
    /// Project name with the highest precedence.
    pub project_name: Option<String>,
    /// Directory for relative paths in the files. The default is the directory of the first file.
    pub project_dir: Option<PathBuf>,
    /// Absolute path of the current directory, for relative paths in this struct.
    pub working_dir: PathBuf,
    /// Environment variables, for interpolation and for `environment` entries without a value.
    pub environment: BTreeMap<String, String>,
    /// Files with more variables. Later files have precedence, and the environment has precedence over all
    /// files. The default is the list in `COMPOSE_ENV_FILES`, or else `.env` in the project directory, if it
    /// exists.
    pub env_files: Option<Vec<PathBuf>>,
    /// Active profiles, in addition to those in `COMPOSE_PROFILES`. `*` activates all.
    pub profiles: Vec<String>,
}

impl LoadInput {
    /// Returns the absolute form of one of the paths in this struct. `-` stays, because it means standard
    /// input.
    #[must_use]
    pub fn resolve_path(&self, path: &Path) -> PathBuf {
        if path == Path::new(STDIN) { path.to_owned() } else { resolve_path(&self.working_dir, path) }
    }

    /// Returns the directory at which the relative paths in the files begin.
    #[must_use]
    pub fn find_project_dir(&self) -> PathBuf {
        if let Some(dir) = &self.project_dir {
            return resolve_path(&self.working_dir, dir);
        }
        let first = self.files.iter().find(|path| *path != STDIN).map(|path| self.resolve_path(path));
        first.as_deref().and_then(Path::parent).unwrap_or(&self.working_dir).to_owned()
    }

    /// Returns the env files that the caller or the environment sets explicitly: an empty list if the
    /// environment disables them, and `None` if the default applies.
    #[must_use]
    pub fn named_env_files(&self) -> Option<Vec<PathBuf>> {
        if self.env_files.is_some() {
            return self.env_files.clone();
        }
        let variable =
            |name: &str| self.environment.get(name).map(String::as_str).filter(|text| !text.is_empty());
        if let Some(names) = variable("COMPOSE_ENV_FILES") {
            return Some(names.split(',').filter(|name| !name.is_empty()).map(PathBuf::from).collect());
        }
        let is_off =
            matches!(variable("COMPOSE_DISABLE_ENV_FILE"), Some("1" | "t" | "T" | "true" | "TRUE" | "True"));
        is_off.then(Vec::new)
    }
}

/// Project and its warnings.
#[derive(Debug, Clone, PartialEq)]
pub struct Loaded {
    /// The project.
    pub project: Project,
    /// True if any service, also one of an inactive profile, has Swarm's keys in `deploy`.
    pub has_swarm_keys: bool,
    /// Names of the services that `project` lacks, because none of their profiles is active.
    pub inactive_services: Vec<String>,
    /// Profiles of each service of the files, active or not.
    pub profiles: BTreeMap<String, Vec<String>>,
    /// Absolute sources of the bind mounts that the files name by a relative path. The value is true if any
    /// mount of the source is explicitly writable (`:rw`).
    pub relative_mounts: BTreeMap<String, bool>,
    /// Settings from the environment and the env files.
    pub orphans: OrphanSettings,
    /// Variables that the files use.
    pub variables: UsedVariables,
    /// Diagnostics with [`Severity::Warning`](crate::Severity::Warning).
    pub warnings: Vec<Diagnostic>,
}

/// Reads Compose files, merges them, replaces variables and checks the result.
///
/// # Errors
/// Returns all errors that can be found in one run, and the warnings.
pub fn load(input: &LoadInput, files: &dyn FileSource) -> Result<Loaded, Diagnostics> {
    load_in(Session::new(files, input.working_dir.clone()), input)
}

/// Loads a project for its names and services. A secret or config from a variable that is not set is empty,
/// so the result must not be applied.
///
/// # Errors
/// As [`load`].
pub fn load_outline(input: &LoadInput, files: &dyn FileSource) -> Result<Loaded, Diagnostics> {
    let mut session = Session::new(files, input.working_dir.clone());
    session.needs_contents = false;
    load_in(session, input)
}

fn load_in(mut session: Session<'_>, input: &LoadInput) -> Result<Loaded, Diagnostics> {
    let project = load_project(&mut session, input);
    let failed = session.report.has_errors();
    let relative_mounts = std::mem::take(&mut session.report.relative_mounts);
    let orphans = session.orphans;
    let variables = std::mem::take(&mut session.report.variable_uses).finish();
    let diagnostics = session.report.finish();
    match project {
        Some(ParsedProject { project, has_swarm_keys, inactive_services, profiles }) if !failed => {
            Ok(Loaded {
                project,
                has_swarm_keys,
                inactive_services,
                profiles,
                relative_mounts,
                orphans,
                variables,
                warnings: diagnostics.0,
            })
        }
        _ => Err(diagnostics),
    }
}

/// Runs the steps of a load in order. Errors are added to the session's report, so the caller must check the
/// report also if a project is returned.
fn load_project(session: &mut Session<'_>, input: &LoadInput) -> Option<ParsedProject> {
    if input.files.is_empty() {
        session.report.error_hint(Pos::UNKNOWN, "no Compose file was given", "give one with -f");
        return None;
    }
    let mut documents = Vec::new();
    for path in &input.files {
        documents.push(session.read_compose_file(&input.resolve_path(path), Pos::UNKNOWN));
    }
    // All files are read before the first error ends the load, so that every unreadable file is reported.
    let documents: Vec<ComposeDocument> = documents.into_iter().collect::<Option<Vec<_>>>()?.concat();
    let project_dir = input.find_project_dir();
    let mut variables = read_variables(session, input, &project_dir);
    reject_encrypted_settings(session, input, &variables);
    session.orphans = OrphanSettings::read(|name| variables.get(name).cloned());
    let name = find_project_name(input, &documents, &project_dir, &variables, &mut session.report);
    variables.insert(NAME_VARIABLE.to_owned(), name.clone());
    let settings = ProjectSettings { dir: &project_dir, variables: &variables, included_by: &[] };
    let mut root = load_files(session, documents, &settings);
    merge::remove_reset_values(&mut root);
    // An encrypted value can stay secret only in `environment` and in the `content` of secrets. Check this
    // again after the merge, because extended files and entries without a value can have added such values.
    session.encrypted.reject_visible_marks(&mut root, &mut session.report);
    crate::encrypted::reject_ciphertext_in_services(&root, &mut session.report);
    // A reference such as `network_mode: container:NAME` becomes one to the service with this
    // `container_name`, so that it implies a dependency too.
    implied_dependencies::resolve_container_names(&mut root);
    implied_dependencies::add_to_services(&mut root);
    let profiles = parse::find_active_profiles(&input.profiles, &variables);
    let parsed = parse::parse_project(session, &root, name, &variables, &profiles);
    session.report.variable_uses.find_services(&root);
    Some(parsed)
}

/// Reports the `COMPOSE_*` variables that are encrypted, because the loader needs their values and has no
/// key.
///
/// Instead of its value, such a variable contains a mark like `<encrypted:NAME>` (see `encrypted.rs`).
fn reject_encrypted_settings(session: &mut Session<'_>, input: &LoadInput, variables: &Variables) {
    for (name, value) in variables {
        // The variable with the project's name is not read if the caller has given a name.
        let is_overridden = name == NAME_VARIABLE && input.project_name.is_some();
        if name.starts_with("COMPOSE_") && !is_overridden {
            session.encrypted.reject_mark(value, Pos::UNKNOWN, name, &mut session.report);
        }
    }
}

/// Returns the environment and the variables of env files; the environment has precedence.
fn read_variables(session: &mut Session<'_>, input: &LoadInput, project_dir: &Path) -> Variables {
    let (files, missing) = match input.named_env_files() {
        Some(files) => {
            (files.iter().map(|file| resolve_path(&input.working_dir, file)).collect(), MissingFile::Error)
        }
        None => (vec![project_dir.join(".env")], MissingFile::Ignore),
    };
    session.read_variables(files.into_iter().map(|file| (file, Pos::UNKNOWN)), missing, &input.environment)
}
