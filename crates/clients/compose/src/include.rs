//! Resolves `include`: adds the services, volumes and other entries of other projects.
//!
//! Errors are added to the session's report. A parameter `key` names a place in the YAML tree for these
//! messages, such as `include[0].path`.

use std::path::{Path, PathBuf};

use crate::interpolate::Variables;
use crate::paths::{display_path, resolve_path};
use crate::project_files::{ProjectSettings, load_files};
use crate::report::Pos;
use crate::session::{MissingFile, Session};
use crate::tree::{Map, Node, Value};

/// Largest depth of nested includes.
const MAX_DEPTH: usize = 16;

/// Adds the projects in `includes` to `root`, the tree of the file `including_file`.
pub(crate) fn add_included_projects(
    session: &mut Session<'_>,
    root: &mut Map,
    includes: &Node,
    including_file: &Path,
    settings: &ProjectSettings<'_>,
) {
    let Value::List(entries) = &includes.value else {
        if !includes.is_null() {
            let found = includes.describe();
            session.report.error(includes.pos, format!("include: expected a list, found {found}"));
        }
        return;
    };
    let mut included_by = settings.included_by.to_vec();
    included_by.push(including_file.to_owned());
    for (index, entry) in entries.iter().enumerate() {
        if let Some(tree) = load_project(session, entry, &format!("include[{index}]"), &included_by, settings)
        {
            merge_project(session, root, tree, entry.pos);
        }
    }
}

/// Entry of `include`, with the directory for its relative paths.
struct Include {
    files: Vec<(PathBuf, Pos)>,
    dir: PathBuf,
    /// Env files. The default is `.env` in `dir`, if it exists.
    env_files: Option<Vec<(PathBuf, Pos)>>,
}

/// Loads the project of one entry of `include`. `included_by` contains the files that include this project,
/// outermost first.
fn load_project(
    session: &mut Session<'_>,
    entry: &Node,
    key: &str,
    included_by: &[PathBuf],
    settings: &ProjectSettings<'_>,
) -> Option<Map> {
    let include = parse_include(session, entry, key, settings.dir)?;
    if included_by.len() > MAX_DEPTH {
        session.report.error(entry.pos, format!("include is nested more than {MAX_DEPTH} levels deep"));
        return None;
    }
    let mut documents = Vec::new();
    for (file, pos) in &include.files {
        if included_by.contains(file) {
            let names: Vec<String> = included_by
                .iter()
                .chain([file])
                .map(|file| display_path(&session.working_dir, file))
                .collect();
            session.report.error(*pos, format!("include forms a cycle: {}", names.join(" -> ")));
            return None;
        }
        documents.extend(session.read_compose_file(file, *pos)?);
    }
    let variables = read_variables(session, &include, settings.variables);
    let settings = ProjectSettings { dir: &include.dir, variables: &variables, included_by };
    Some(load_files(session, documents, &settings))
}

/// Parses an entry of `include`: a path, or a mapping with `path`, `project_directory` and `env_file`.
/// Relative paths start at `dir`.
fn parse_include(session: &mut Session<'_>, entry: &Node, key: &str, dir: &Path) -> Option<Include> {
    let (files_node, directory_node, env_files_node) = match &entry.value {
        Value::Map(map) => {
            let get = |key: &str| map.get(key).map(|entry| &entry.value).filter(|node| !node.is_null());
            (get("path"), get("project_directory"), get("env_file"))
        }
        Value::Scalar(_) => (Some(entry), None, None),
        Value::Null | Value::List(_) => (None, None, None),
    };
    let Some(files_node) = files_node else {
        session.report.error_hint(
            entry.pos,
            format!("{key}: expected a path, found {}", entry.describe()),
            "write a path, or a mapping with the key path",
        );
        return None;
    };
    let files = parse_paths(session, files_node, &format!("{key}.path"), dir)?;
    let project_dir = match directory_node {
        Some(node) => {
            let directories = parse_paths(session, node, &format!("{key}.project_directory"), dir)?;
            let (directory, _) = directories.into_iter().next()?;
            directory
        }
        None => {
            let (first_file, _) = files.first()?;
            first_file.parent().map_or_else(|| dir.to_owned(), Path::to_owned)
        }
    };
    let env_files = match env_files_node {
        Some(node) => Some(parse_paths(session, node, &format!("{key}.env_file"), dir)?),
        None => None,
    };
    Some(Include { files, dir: project_dir, env_files })
}

/// Parses a path or a list of paths. Reports an error and returns `None` if an item is invalid or the list is
/// empty.
fn parse_paths(session: &mut Session<'_>, node: &Node, key: &str, dir: &Path) -> Option<Vec<(PathBuf, Pos)>> {
    let items = match &node.value {
        Value::List(items) => items.as_slice(),
        Value::Null | Value::Scalar(_) | Value::Map(_) => std::slice::from_ref(node),
    };
    if items.is_empty() {
        session.report.error(node.pos, format!("{key}: the list is empty; name a file, or remove the key"));
        return None;
    }
    let mut found = Vec::new();
    for item in items {
        match item.as_text().filter(|text| !text.is_empty()) {
            Some(text) if text.contains("://") => {
                session.report.error(
                    item.pos,
                    format!(
                        "{key}: remote files are not supported: download the file, and include it by its path"
                    ),
                );
            }
            Some(text) => found.push((resolve_path(dir, Path::new(text)), item.pos)),
            None => {
                session.report.error(item.pos, format!("{key}: expected a path, found {}", item.describe()));
            }
        }
    }
    (found.len() == items.len()).then_some(found)
}

/// Returns the variables of an included project: the variables of its env files and the variables of the
/// including project, which have precedence.
fn read_variables(session: &mut Session<'_>, include: &Include, outer: &Variables) -> Variables {
    let (files, missing) = match &include.env_files {
        Some(files) => (files.clone(), MissingFile::Error),
        None => (vec![(include.dir.join(".env"), Pos::UNKNOWN)], MissingFile::Ignore),
    };
    session.read_variables(files, missing, outer)
}

/// Adds the entries of an included project. Two projects can define the same entry only if both definitions
/// are equal.
fn merge_project(session: &mut Session<'_>, root: &mut Map, mut tree: Map, pos: Pos) {
    for section in ["services", "volumes", "networks", "secrets", "configs"] {
        let Some(mut entry) = tree.shift_remove(section) else { continue };
        let Some(definitions) = entry.value.as_map_mut().map(std::mem::take) else { continue };
        // A section that is missing in the including file starts empty, so that the entries are added below.
        let root_section = root.entry(section.to_owned()).or_insert_with(|| {
            entry.value.value = Value::Map(Map::new());
            entry
        });
        if root_section.value.is_null() {
            root_section.value.value = Value::Map(Map::new());
        }
        let Some(existing_entries) = root_section.value.as_map_mut() else { continue };
        for (name, definition) in definitions {
            match existing_entries.get(&name) {
                None => {
                    existing_entries.insert(name, definition);
                }
                Some(existing) if existing.value.is_equivalent(&definition.value) => {}
                Some(existing) => session.report.error_hint(
                    existing.key_pos,
                    format!("{section}.{name} is defined differently here and in an included file"),
                    format!(
                        "rename one of them, or override it in another file given with -f (included in line {})",
                        pos.line
                    ),
                ),
            }
        }
    }
}
