//! Converts between Compose files and documents in JSON. In a document, `$` has no special meaning.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde_json::Value;
use wharf_compose::{Diagnostics, LoadInput, Loaded, Project, Severity};

use crate::model::{COMPOSE_FILE, Content};

/// Directory in which written files are assumed to be while they are checked.
pub(crate) const DIRECTORY: &str = "/wharf-adopt";

/// Profile that stands for all.
pub(crate) const ALL_PROFILES: &str = "*";

/// Prints a document as a Compose file.
fn to_yaml(document: &Value) -> Result<String, String> {
    let mut document = document.clone();
    replace(&mut document, "$", "$$");
    serde_saphyr::to_string(&document).map_err(|error| format!("its settings cannot be printed: {error}"))
}

/// Returns a project as `wharf config` shows it, where each setting has only one form.
pub(crate) fn to_document(project: &Project) -> Result<Value, String> {
    let text = wharf_compose::to_json(project).map_err(|error| error.to_string())?;
    let mut document: Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    replace(&mut document, "$$", "$");
    Ok(document)
}

fn replace(value: &mut Value, from: &str, to: &str) {
    match value {
        Value::String(text) => *text = text.replace(from, to),
        Value::Array(items) => items.iter_mut().for_each(|item| replace(item, from, to)),
        Value::Object(entries) => entries.values_mut().for_each(|item| replace(item, from, to)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Adds the Compose file of a document to the files that it names, checks that Wharf accepts it, and returns
/// the project.
pub(crate) fn add_and_load(
    document: &Value,
    files: &mut BTreeMap<String, Content>,
) -> Result<Loaded, String> {
    load_with_profiles(document, files, Vec::new())
}

/// Returns whether Wharf accepts a document also if all its profiles are active.
pub(crate) fn check_all_profiles(document: &Value, files: &BTreeMap<String, Content>) -> bool {
    load_with_profiles(document, &mut files.clone(), vec![ALL_PROFILES.to_owned()]).is_ok()
}

fn load_with_profiles(
    document: &Value,
    files: &mut BTreeMap<String, Content>,
    profiles: Vec<String>,
) -> Result<Loaded, String> {
    files.insert(COMPOSE_FILE.to_owned(), Content(to_yaml(document)?.into_bytes()));
    let files = &*files;
    let read = |path: &Path| -> io::Result<Vec<u8>> {
        let name = path.strip_prefix(DIRECTORY).ok().and_then(Path::to_str);
        let content = name.and_then(|name| files.get(name));
        content.map(|content| content.0.clone()).ok_or_else(|| io::ErrorKind::NotFound.into())
    };
    let input = LoadInput {
        files: vec![COMPOSE_FILE.into()],
        working_dir: DIRECTORY.into(),
        env_files: Some(Vec::new()),
        profiles,
        ..LoadInput::default()
    };
    wharf_compose::load(&input, &read)
        .map_err(|errors| format!("Wharf cannot take its settings: {}", format_errors(&errors)))
}

/// Lists the errors without the lines of the files, which may contain secrets.
pub(crate) fn format_errors(diagnostics: &Diagnostics) -> String {
    let errors = diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error);
    Vec::from_iter(errors.map(|error| error.message.as_str())).join("; ")
}
