//! Reads the environment and labels of a service. The keys `environment` and `labels` have precedence over
//! the files in `env_file` and `label_file`.
//!
//! `normalise` has already expanded short forms. It has also filled in each key of `environment` that has no
//! value, if the project has a variable with this name.
//!
//! A value from a file that SOPS has encrypted is represented by a mark, a text such as `<encrypted:NAME>`.

use std::collections::BTreeMap;
use std::path::Path;

use super::field::{Field, Object};
use crate::env_file::{EnvFile, Format, Variable};
use crate::interpolate::Variables;
use crate::literal_values::protect_value;
use crate::schema::join_path;
use crate::session::{MissingFile, Session};

/// Largest size of a variable's name and value together. The kernel accepts 128 KiB including `=` and the
/// final NUL.
pub(crate) const MAX_VARIABLE_SIZE: usize = (128 << 10) - 2;

/// Reads `env_file` and `environment`.
pub(super) fn read_environment(
    session: &mut Session<'_>,
    service: &Object<'_>,
    variables: &Variables,
) -> BTreeMap<String, String> {
    let mut environment = BTreeMap::new();
    if let Some(field) = service.field("env_file") {
        for item in field.parse_items(&mut session.report) {
            for variable in read_variables(session, &item, variables) {
                let protected = protect_value(&variable.value);
                environment.insert(variable.name, protected.unwrap_or(variable.value));
            }
        }
    }
    if let Some(field) = service.field("environment") {
        for (name, value, pos) in field.parse_optional_pairs(&mut session.report) {
            if name.is_empty() || name.contains(['=', '\0']) {
                session.report.error(pos, format!("{}: {name:?} is not a valid variable name", field.path()));
                continue;
            }
            match value {
                Some(value) => {
                    environment.insert(name, value);
                }
                // The value from `env_file` stays.
                None if environment.contains_key(&name) => {}
                // In a list, `"KEY: value"` with quotes is a single string and not a mapping.
                None if name.contains(": ") => {
                    let pair = session.report.find_written(pos, &name).replacen(": ", "=", 1);
                    let message = format!("{}: expected KEY=VALUE", field.path());
                    session.report.error_hint(pos, message, format!("write {pair}"));
                }
                None => {
                    let subject = join_path(field.path(), session.report.find_written(pos, &name));
                    session.report.warn_about(
                        pos,
                        &subject,
                        "is ignored because it has no value here or in the environment",
                        Some("write \"\" for an empty value".to_owned()),
                    );
                }
            }
        }
    }
    check_values(session, service, &environment);
    environment
}

/// Reports the values that a container cannot get:
///
/// * values with a mark that belongs to no encrypted file of the project;
/// * values with a NUL character;
/// * values that are too large.
fn check_values(session: &mut Session<'_>, service: &Object<'_>, environment: &BTreeMap<String, String>) {
    for (name, value) in environment {
        if session.encrypted.has_unknown_mark(value) {
            let message =
                format!("{}.environment: {name:?} has only the mark of an encrypted value", service.path());
            session.report.error_hint(
                service.pos(),
                message,
                "use the original files, not the output of wharf config",
            );
        }
        let message = if value.contains('\0') {
            format!("{}.environment: {name:?} contains a NUL character", service.path())
        } else if name.len() + value.len() > MAX_VARIABLE_SIZE {
            let found = value.len();
            let path = service.path();
            format!(
                "{path}.environment: {name:?} has {found} bytes, but Linux allows {MAX_VARIABLE_SIZE} including the name"
            )
        } else {
            continue;
        };
        let source = service.field("environment").or_else(|| service.field("env_file"));
        let pos = source.map_or(service.pos(), |field| field.pos());
        session.report.error_hint(
            pos,
            message,
            "put it into a config or a secret, which the service reads as a file",
        );
    }
}

/// Reads `label_file` and `labels`.
pub(super) fn read_labels(
    session: &mut Session<'_>,
    service: &Object<'_>,
    variables: &Variables,
) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    if let Some(field) = service.field("label_file") {
        for item in field.parse_items(&mut session.report) {
            let Some(path) = item.parse_non_empty_text(&mut session.report) else { continue };
            let label_file = session.read_env_file(
                Path::new(&path),
                item.pos(),
                MissingFile::Error,
                Format::Dotenv,
                variables,
            );
            for (name, value) in label_file.into_iter().flat_map(EnvFile::into_pairs) {
                // Labels are not kept secret, so an encrypted value is an error.
                session.encrypted.reject_mark(&value, item.pos(), field.path(), &mut session.report);
                labels.insert(name, value);
            }
        }
    }
    if let Some(field) = service.field("labels") {
        labels.extend(field.parse_pairs(&mut session.report));
    }
    labels
}

/// Reads the file of one item of `env_file`. Returns no variables after an error, or if an optional file does
/// not exist.
fn read_variables(session: &mut Session<'_>, item: &Field<'_>, variables: &Variables) -> Vec<Variable> {
    let report = &mut session.report;
    let Some(object) = item.parse_object(report) else { return Vec::new() };
    let Some(path_field) = object.field("path") else {
        item.error(report, "the key path is missing");
        return Vec::new();
    };
    let Some(path) = path_field.parse_non_empty_text(report) else { return Vec::new() };
    let required = object.field("required").and_then(|field| field.parse_boolean(report)).unwrap_or(true);
    let missing = if required { MissingFile::Error } else { MissingFile::Ignore };
    let format = object
        .field("format")
        .and_then(|field| field.parse_choice(report, &[("raw", Format::Raw)]))
        .unwrap_or_default();
    let parsed = session.read_env_file(Path::new(&path), path_field.pos(), missing, format, variables);
    if parsed.is_none() {
        session.report.variable_uses.missing_files.insert(path.into());
    }
    parsed.map(|parsed| parsed.variables).unwrap_or_default()
}
