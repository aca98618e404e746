//! Loads a Compose file that was generated from the options of a command, so that they have the same syntax
//! and meaning.

use crate::{
    failure::{Failure, Result},
    interact::resolve_env,
};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use wharf_compose::{LoadInput, Project, load};

/// Name of the service in the generated Compose file.
pub(crate) const SERVICE: &str = "run";
/// Name of the generated Compose file, which only exists in memory.
const GENERATED_FILE: &str = "arguments";

/// Converts `--ulimit NAME=SOFT[:HARD]` to the syntax of a Compose file.
pub(crate) fn parse_ulimit(text: &str) -> Result<(String, Value)> {
    let invalid = || Failure::usage(format!("--ulimit: {text:?} is not NAME=SOFT[:HARD]"));
    let (name, values) = text.split_once('=').ok_or_else(invalid)?;
    let (soft, hard) = values.split_once(':').unwrap_or((values, values));
    let number = |text: &str| text.parse::<i64>().map_err(|_| invalid());
    Ok((name.to_owned(), json!({ "soft": number(soft)?, "hard": number(hard)? })))
}

/// Returns the entries for files with environment variables. As in Docker, quotes are part of the values.
pub(crate) fn env_file_entries(paths: &[PathBuf]) -> Value {
    paths.iter().map(|path| json!({ "path": path, "format": "raw" })).collect()
}

/// Returns the environment variables (`KEY=VALUE`) from files and from arguments. Arguments override files.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn read_env(files: &[PathBuf], arguments: Vec<String>) -> Result<Vec<String>> {
    let arguments = resolve_env(arguments);
    if files.is_empty() {
        return Ok(arguments);
    }
    // Only the environment of this service is used, but every service needs an image.
    let service = json!({ "image": SERVICE, "env_file": env_file_entries(files), "environment": arguments });
    let project = load_generated_project(json!({ "name": SERVICE, "services": { SERVICE: service } }))?;
    let variables = project.services.into_values().flat_map(|service| service.container.environment);
    let format_pair = |(name, value): (String, String)| {
        let pair = format!("{name}={value}");
        if arguments.contains(&pair) {
            pair
        } else {
            format!("{name}={}", wharf_compose::restore_value(&value))
        }
    };
    Ok(variables.map(format_pair).collect())
}

/// Parses a generated Compose file.
///
/// # Errors
/// If a value is invalid.
pub(crate) fn load_generated_project(mut document: Value) -> Result<Project> {
    escape_dollars(&mut document);
    let bytes = document.to_string().into_bytes();
    let input = LoadInput {
        files: vec![PathBuf::from(GENERATED_FILE)],
        working_dir: std::env::current_dir()?,
        env_files: Some(Vec::new()),
        ..LoadInput::default()
    };
    // Other files, such as env files, are read from disk.
    let read =
        |path: &Path| if path.ends_with(GENERATED_FILE) { Ok(bytes.clone()) } else { std::fs::read(path) };
    let loaded = load(&input, &read).map_err(|diagnostics| {
        let messages: Vec<String> =
            diagnostics.0.iter().map(|diagnostic| diagnostic.message.clone()).collect();
        Failure::usage(messages.join("; "))
    })?;
    if let Some((name, _)) = loaded.project.encrypted.files().first() {
        return Err(Failure::usage(format!(
            "{name} is encrypted with SOPS, which needs a stack; use: wharf apply"
        )));
    }
    Ok(loaded.project)
}

/// Escapes dollar signs, which would start a variable in a Compose file.
fn escape_dollars(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace('$', "$$"),
        Value::Array(list) => list.iter_mut().for_each(escape_dollars),
        Value::Object(map) => map.values_mut().for_each(escape_dollars),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
