//! Processes the files of one project and merges them into one tree.

use std::path::{Path, PathBuf};

use crate::extends::Extender;
use crate::include;
use crate::interpolate::{Variables, interpolate};
use crate::merge;
use crate::normalise::{self, FileSettings};
use crate::report::{Pos, Report};
use crate::schema::{self, ROOT};
use crate::session::{ComposeDocument, Session};
use crate::tree::{Entry, Map, Node, Value};

/// Weight of the earlier documents for which a merge costs one unit of the budget. A merge copies nothing,
/// but goes through their lists.
const MERGED_WEIGHT_PER_UNIT: usize = 8;

/// Directory, variables and parents of a project.
pub(crate) struct ProjectSettings<'a> {
    /// Directory for relative paths.
    pub(crate) dir: &'a Path,
    /// Variables for interpolation.
    pub(crate) variables: &'a Variables,
    /// Files that include this project, outermost first.
    pub(crate) included_by: &'a [PathBuf],
}

/// Processes and merges files; later files have precedence. Errors in a file are reported, and its valid
/// parts are used.
pub(crate) fn load_files(
    session: &mut Session<'_>,
    files: Vec<ComposeDocument>,
    settings: &ProjectSettings<'_>,
) -> Map {
    let mut merged = Map::new();
    for file in files {
        let weight: usize = merged.values().map(|entry| entry.value.weight()).sum();
        if !session.budget.spend(weight / MERGED_WEIGHT_PER_UNIT) {
            let pos = file.root.values().next().map_or(Pos::UNKNOWN, |entry| entry.key_pos);
            session.report.error(pos, "the project is too large after merging its files and documents");
            break;
        }
        let root = load_file(session, file, settings);
        merged = merge::merge_files(merged, root);
    }
    set_default_build_contexts(session, &mut merged, settings.dir);
    merged
}

/// Sets the context of builds that do not specify a context to the project directory. For included files,
/// this is the directory of their own project.
fn set_default_build_contexts(session: &mut Session<'_>, root: &mut Map, dir: &Path) {
    let Some(services) = root.get_mut("services").and_then(|entry| entry.value.as_map_mut()) else { return };
    for service in services.values_mut().filter_map(|entry| entry.value.as_map_mut()) {
        let Some(build) = service.get_mut("build") else { continue };
        let pos = build.key_pos;
        let Some(build) = build.value.as_map_mut() else { continue };
        let is_given =
            build.get("context").is_some_and(|entry| !matches!(entry.value.as_text(), None | Some("")));
        if !is_given && !session.budget.spend_on_directory(dir) {
            session.report.error(pos, normalise::TOO_LARGE_WITH_PATHS);
            return;
        }
        if !is_given && let Some(dir) = dir.to_str() {
            build.insert("context".to_owned(), Entry { key_pos: pos, value: Node::text(pos, dir) });
        }
    }
}

/// Reports a file in version 1 of the format, which has services at the top level.
fn reject_version_1(root: &mut Map, report: &mut Report) {
    let is_service = |entry: &Entry| {
        entry.value.as_map().is_some_and(|map| map.contains_key("image") || map.contains_key("build"))
    };
    if ["services", "include"].iter().any(|key| root.contains_key(*key)) {
        return;
    }
    let Some((name, entry)) = root.iter().find(|(name, entry)| !name.starts_with("x-") && is_service(entry))
    else {
        return;
    };
    report.error_hint(
        entry.key_pos,
        format!("{name:?} is at the top level, as in version 1 of Compose files"),
        "write services: before the services, and indent them",
    );
    // Otherwise each service would also be reported as an unknown key.
    root.retain(|_, entry| !is_service(entry));
}

/// Processes a file with the projects that it includes and the services that its services extend.
fn load_file(session: &mut Session<'_>, file: ComposeDocument, settings: &ProjectSettings<'_>) -> Map {
    let ComposeDocument { path, root } = file;
    let mut root = prepare_document(session, root, settings);
    if let Some(includes) = root.shift_remove("include") {
        include::add_included_projects(session, &mut root, &includes.value, &path, settings);
    }
    if let Some(services) = root.get_mut("services").and_then(|entry| entry.value.as_map_mut()) {
        let prepared = std::mem::take(services);
        *services = Extender::new(session, settings).resolve_all(path, prepared);
    }
    root
}

/// Checks the keys of a document, replaces variables and expands short forms.
fn prepare_document(session: &mut Session<'_>, root: Map, settings: &ProjectSettings<'_>) -> Map {
    let Session { report, budget, encrypted, .. } = session;
    let mut root = root;
    reject_version_1(&mut root, report);
    let mut node = Node::new(Pos::UNKNOWN, Value::Map(root));
    schema::check_keys(&mut node, &ROOT, "", report);
    interpolate(&mut node, settings.variables, report, budget);
    let file_settings = FileSettings { dir: settings.dir, variables: settings.variables, budget };
    let Some(root) = node.as_map_mut() else { return Map::new() };
    // Interpolation has inserted a mark such as `<encrypted:NAME>` for each encrypted variable. Report the
    // marks in places that cannot keep a secret now, because later steps would only say that the value is
    // invalid.
    encrypted.reject_visible_marks(root, report);
    let services = root.get_mut("services").and_then(|entry| entry.value.as_map_mut());
    for (name, entry) in services.into_iter().flatten() {
        normalise::expand_service(&mut entry.value, &format!("services.{name}"), &file_settings, report);
    }
    for section in ["volumes", "networks", "secrets", "configs"] {
        let members = root.get_mut(section).and_then(|entry| entry.value.as_map_mut());
        for (name, entry) in members.into_iter().flatten() {
            normalise::expand_declaration(
                &mut entry.value,
                &format!("{section}.{name}"),
                &file_settings,
                report,
            );
        }
    }
    std::mem::take(root)
}
