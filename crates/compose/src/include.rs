//! Resolves `include`: adds the services, volumes and other entries of other projects.

use std::path::{Path, PathBuf};

use crate::interpolate::Variables;
use crate::paths::{display_path, resolve_path};
use crate::project_files::{ProjectSettings, load_files};
use crate::report::Pos;
use crate::session::{MissingFile, Session};
use crate::tree::{Map, Node, Value};

/// Largest depth of nested includes.
const MAX_DEPTH: usize = 16;

/// Adds the projects in `includes` to the tree of `path`.
pub(crate) fn add_included_projects(
    session: &mut Session<'_>,
    root: &mut Map,
    includes: &Node,
    path: &Path,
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
    included_by.push(path.to_owned());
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

/// Loads the project of one entry of `include`. `path` is the key of the entry, for messages. `included_by`
/// contains the files that include this project, outermost first.
fn load_project(
    session: &mut Session<'_>,
    entry: &Node,
    path: &str,
    included_by: &[PathBuf],
    settings: &ProjectSettings<'_>,
) -> Option<Map> {
    let include = parse_include(session, entry, path, settings.dir)?;
    if included_by.len() > MAX_DEPTH {
        session.report.error(entry.pos, format!("include is nested more than {MAX_DEPTH} levels deep"));
        return None;
    }
    let mut files = Vec::new();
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
        files.extend(session.read_compose_file(file, *pos)?);
    }
    let variables = read_variables(session, &include, settings.variables);
    let settings = ProjectSettings { dir: &include.dir, variables: &variables, included_by };
    Some(load_files(session, files, &settings))
}

fn parse_include(session: &mut Session<'_>, entry: &Node, path: &str, dir: &Path) -> Option<Include> {
    let (files, directory, env_files) = match &entry.value {
        Value::Map(map) => {
            let get = |key: &str| map.get(key).map(|entry| &entry.value).filter(|node| !node.is_null());
            (get("path"), get("project_directory"), get("env_file"))
        }
        Value::Scalar(_) => (Some(entry), None, None),
        Value::Null | Value::List(_) => (None, None, None),
    };
    let Some(files) = files else {
        session.report.error_hint(
            entry.pos,
            format!("{path}: expected a path, found {}", entry.describe()),
            "write a path, or a mapping with the key path",
        );
        return None;
    };
    let files = parse_paths(session, files, &format!("{path}.path"), dir)?;
    let project_dir = match directory {
        Some(directory) => {
            parse_paths(session, directory, &format!("{path}.project_directory"), dir)?.into_iter().next()?.0
        }
        None => files.first()?.0.parent().map_or_else(|| dir.to_owned(), Path::to_owned),
    };
    let env_files = match env_files {
        Some(node) => Some(parse_paths(session, node, &format!("{path}.env_file"), dir)?),
        None => None,
    };
    Some(Include { files, dir: project_dir, env_files })
}

/// Parses a path or a list of paths.
fn parse_paths(
    session: &mut Session<'_>,
    node: &Node,
    path: &str,
    dir: &Path,
) -> Option<Vec<(PathBuf, Pos)>> {
    let items = match &node.value {
        Value::List(items) => items.as_slice(),
        Value::Null | Value::Scalar(_) | Value::Map(_) => std::slice::from_ref(node),
    };
    let mut found = Vec::new();
    for item in items {
        match item.as_text().filter(|text| !text.is_empty()) {
            Some(text) if text.contains("://") => {
                session.report.error(item.pos, format!("{path}: remote files are not supported: download the file, and include it by its path"));
            }
            Some(text) => found.push((resolve_path(dir, Path::new(text)), item.pos)),
            None => {
                session.report.error(item.pos, format!("{path}: expected a path, found {}", item.describe()));
            }
        }
    }
    (found.len() == items.len() && !found.is_empty()).then_some(found)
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
        let slot = root.entry(section.to_owned()).or_insert_with(|| {
            entry.value.value = Value::Map(Map::new());
            entry
        });
        if slot.value.is_null() {
            slot.value.value = Value::Map(Map::new());
        }
        let Some(existing_entries) = slot.value.as_map_mut() else { continue };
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
