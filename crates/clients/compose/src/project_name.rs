//! Finds the project's name in the input, the environment, the files or the name of the directory.

use std::path::Path;

use crate::interpolate::{Variables, substitute};
use crate::load::LoadInput;
use crate::report::{Pos, Report};
use crate::session::ComposeDocument;

/// Variable that sets the project's name and contains it during interpolation.
pub(crate) const NAME_VARIABLE: &str = "COMPOSE_PROJECT_NAME";

/// Longest project name in bytes. The cluster accepts no longer names of stacks.
const MAX_NAME_LENGTH: usize = 63;
/// Hint for invalid project names.
const NAME_RULE: &str =
    "project names consist of up to 63 lower-case letters, digits, - and _, and start with a letter or digit";

/// Finds the project's name. The first of these that is set and not empty is used:
///
/// 1. the name in `input`, or the variable `COMPOSE_PROJECT_NAME` if `input` has no name. An empty name in
///    `input` also hides the variable, so the search continues with the files;
/// 2. the key `name` of the files, from the last file to the first;
/// 3. the name of the project directory.
///
/// An invalid name is reported, but its start is returned anyway. The result is empty if the directory's name
/// is needed and yields no name, which is reported, too.
pub(crate) fn find_project_name(
    input: &LoadInput,
    files: &[ComposeDocument],
    project_dir: &Path,
    variables: &Variables,
    report: &mut Report,
) -> String {
    let given = input.project_name.clone().or_else(|| variables.get(NAME_VARIABLE).cloned());
    if let Some(name) = given.filter(|name| !name.is_empty()) {
        return check_name(&name, Pos::UNKNOWN, report);
    }
    for file in files.iter().rev() {
        let Some(entry) = file.root.get("name") else { continue };
        // Errors and unset variables are ignored here. They are reported when the whole file is interpolated.
        let text = entry.value.as_text().and_then(|text| substitute(text, variables, &mut |_| ()).ok());
        if let Some(name) = text.filter(|name| !name.is_empty()) {
            let normalised = normalise_name(&name);
            // Without any valid character, the error shows the name as written.
            let name = if normalised.is_empty() { name } else { normalised };
            return check_name(&name, entry.value.pos, report);
        }
    }
    let directory = project_dir.file_name().map(|name| name.to_string_lossy()).unwrap_or_default();
    let name = normalise_name(&directory);
    if name.is_empty() {
        report.error_hint(
            Pos::UNKNOWN,
            "cannot derive a project name from the name of the directory",
            "add name: to the file, or give a project name",
        );
    } else if name.len() > MAX_NAME_LENGTH {
        report.error_hint(
            Pos::UNKNOWN,
            format!("the name of the directory is too long for a project name: {name:?}"),
            format!("add name: to the file, or give a project name, with up to {MAX_NAME_LENGTH} characters"),
        );
    }
    name
}

/// Converts the name in a file, or the name of a directory, to a project name as Docker Compose does: `My
/// Shop` becomes `myshop`.
#[must_use]
pub fn normalise_name(name: &str) -> String {
    let name: String = name.to_lowercase().chars().filter(|c| is_name_character(*c)).collect();
    name.trim_start_matches(['-', '_']).to_owned()
}

fn check_name(name: &str, pos: Pos, report: &mut Report) -> String {
    let has_valid_start = name.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit());
    if !has_valid_start || !name.chars().all(is_name_character) || name.len() > MAX_NAME_LENGTH {
        report.error_hint(pos, format!("{name:?} is not a valid project name"), NAME_RULE);
    }
    // The name is copied into the default names of all objects, so one that is too long must not stay so.
    name.chars().take(MAX_NAME_LENGTH).collect()
}

fn is_name_character(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_')
}
