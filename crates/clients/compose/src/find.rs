//! Finds the Compose files and env files of a project if the user has named no Compose file.

use std::path::{Path, PathBuf};

use crate::interpolate::Variables;
use crate::load::{FileSource, LoadInput};
use crate::paths::resolve_path;
use crate::report::Pos;
use crate::session::{MissingFile, Session};

/// Default names of Compose files in order of preference, as in Docker.
pub const DEFAULT_FILE_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// Default names of the file that is merged over the first Compose file.
const OVERRIDE_FILE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// Variable with the names of the project's files.
const FILES_VARIABLE: &str = "COMPOSE_FILE";
/// Variable with the separator between these names.
const SEPARATOR_VARIABLE: &str = "COMPOSE_PATH_SEPARATOR";

/// Files of a project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectFiles {
    /// Compose files, for [`LoadInput::files`].
    pub files: Vec<PathBuf>,
    /// Env files, for [`LoadInput::env_files`].
    pub env_files: Option<Vec<PathBuf>>,
    /// Files with other default names in the same directory, which are ignored.
    pub ignored_files: Vec<PathBuf>,
}

/// Finds the files of a project as Docker does:
///
/// 1. the files in `COMPOSE_FILE`, if the environment or `.env` sets this variable;
/// 2. otherwise a file with a default name and its override file, in the current directory or in the nearest
///    parent that has such a file.
///
/// Returns `None` if there are none.
pub fn find_files(input: &LoadInput, source: &dyn FileSource) -> Option<ProjectFiles> {
    let directory = &input.working_dir;
    let variables = read_variables(input, source);
    if let Some(names) = variables.get(FILES_VARIABLE).filter(|names| !names.is_empty()) {
        let separator = variables.get(SEPARATOR_VARIABLE).filter(|separator| !separator.is_empty());
        let separator = separator.map_or(":", String::as_str);
        let files: Vec<PathBuf> =
            names.split(separator).filter(|name| !name.is_empty()).map(PathBuf::from).collect();
        let env_files = choose_env_files(input, source, &files);
        return Some(ProjectFiles { files, env_files, ignored_files: Vec::new() });
    }
    directory.ancestors().find_map(|directory| {
        let find_existing = |names: [&str; 4]| -> Vec<PathBuf> {
            names
                .map(|name| directory.join(name))
                .into_iter()
                .filter(|path| source.read(path).is_ok())
                .collect()
        };
        let mut files = find_existing(DEFAULT_FILE_NAMES);
        if files.is_empty() {
            return None;
        }
        // Only the first existing name is used, here and for the override file.
        let mut ignored_files = files.split_off(1);
        let mut overrides = find_existing(OVERRIDE_FILE_NAMES).into_iter();
        files.extend(overrides.next());
        ignored_files.extend(overrides);
        Some(ProjectFiles { files, env_files: input.env_files.clone(), ignored_files })
    })
}

/// Returns the environment and the variables of env files; the environment has precedence. Errors in env
/// files are reported when the project is loaded.
fn read_variables(input: &LoadInput, source: &dyn FileSource) -> Variables {
    let mut session = Session::new(source, input.working_dir.clone());
    let files = input.named_env_files().unwrap_or_else(|| vec![PathBuf::from(".env")]);
    let files = files.iter().map(|file| (resolve_path(&input.working_dir, file), Pos::UNKNOWN));
    session.read_variables(files, MissingFile::Ignore, &input.environment)
}

/// Chooses the env files for the Compose `files` that `COMPOSE_FILE` names.
///
/// If these are in another directory and the user has named no env files, the result is `.env` there and then
/// `.env` in the current directory, which has precedence. Otherwise the choice of `input` is kept.
fn choose_env_files(input: &LoadInput, source: &dyn FileSource, files: &[PathBuf]) -> Option<Vec<PathBuf>> {
    let current_file = input.working_dir.join(".env");
    let first = resolve_path(&input.working_dir, files.first()?);
    let project_file =
        first.parent().map_or_else(|| current_file.clone(), |directory| directory.join(".env"));
    if input.named_env_files().is_some() || project_file == current_file {
        return input.env_files.clone();
    }
    let exists = |path: &PathBuf| source.read(Path::new(path)).is_ok();
    Some([project_file, current_file].into_iter().filter(exists).collect())
}
