//! Parses `logging` and checks the options of the driver.

use wharf_model::LogDriver;

use super::field::Field;
use crate::log_options::{self, Problem};
use crate::model::Logging;
use crate::report::Report;
use crate::schema::find_similar;

pub(super) fn parse_logging(field: &Field<'_>, report: &mut Report) -> Option<Logging> {
    let object = field.parse_object(report)?;
    let driver = match object.field("driver") {
        // With an unknown driver, the whole section is dropped, because its options have no known meaning.
        Some(field) => Some(parse_driver(&field, report)?),
        None => None,
    };
    let mut logging = Logging { driver, ..Logging::default() };
    let options = object.field("options").and_then(|field| field.parse_object(report));
    let Some(options) = options else { return Some(logging) };
    for (name, _, field) in options.entries() {
        if let Err(Problem { reason, hint }) = log_options::check_name(driver, name) {
            field.error_hint(report, reason, hint);
        } else if log_options::is_ignored(driver, name) || is_unused_by_format(driver, name) {
            field.warn(report, "has no effect", "remove it");
        } else if let Some(field) = options.field(name) {
            // Unlike `entries`, `field` omits an option whose value is null or empty.
            set_option(&mut logging, name, &field, report);
        }
    }
    if logging.options.contains_key("max-buffer-size")
        && logging.options.get("mode").map(String::as_str) != Some("non-blocking")
        && let Some(field) = options.field("max-buffer-size")
    {
        field.error_hint(report, "requires mode: non-blocking", "add mode: non-blocking");
    }
    Some(logging)
}

/// Returns whether an option adds fields to log lines that the driver's format does not have. Such an option
/// is dropped, because changing it would otherwise replace the tasks without any effect.
fn is_unused_by_format(driver: Option<LogDriver>, name: &str) -> bool {
    let selects_fields = ["env", "env-regex", "labels", "labels-regex"].contains(&name);
    match driver {
        Some(LogDriver::Local) => selects_fields || name == "tag",
        Some(LogDriver::Syslog) => selects_fields,
        _ => false,
    }
}

fn parse_driver(field: &Field<'_>, report: &mut Report) -> Option<LogDriver> {
    let text = field.parse_text(report)?;
    // The Loki driver is a plugin that can be installed under several names.
    if text.contains("loki-docker-driver") {
        return Some(LogDriver::Loki);
    }
    let driver = LogDriver::ALL.into_iter().find(|driver| driver.as_str() == text);
    if driver.is_none() {
        let names = LogDriver::ALL.map(LogDriver::as_str);
        let hint = match find_similar(&text, names.into_iter()) {
            Some(near) => format!("did you mean {near:?}?"),
            None => format!("supported drivers are {}", names.join(", ")),
        };
        field.warn(report, "is not a supported log driver, so the node's default is used", hint);
    }
    driver
}

/// Parses an option that the driver has, and adds it to `logging`.
fn set_option(logging: &mut Logging, name: &str, field: &Field<'_>, report: &mut Report) {
    match name {
        // -1 means unlimited, as in Docker.
        "max-size" if field.raw_text() == Some("-1") => {}
        "max-size" => logging.max_size = field.parse_bytes(report),
        "max-file" => {
            let files = field.parse_integer(report, 1..=1_000);
            logging.max_file = files.and_then(|files| u32::try_from(files).ok());
        }
        _ => {
            let value = match name {
                "compress" => parse_compress(field, logging.driver, report),
                _ => parse_value(name, field, report),
            };
            if let Some(value) = value {
                logging.options.insert(name.to_owned(), value);
            }
        }
    }
}

fn parse_value(name: &str, field: &Field<'_>, report: &mut Report) -> Option<String> {
    // Options are strings, but files often have booleans and numbers without quotes. `raw_text` accepts every
    // scalar, so `parse_text` only reports the other types.
    let text = field.raw_text().map(str::to_owned).or_else(|| field.parse_text(report))?;
    if name == "tag"
        && let Some(Problem { reason, hint }) = log_options::find_unknown_placeholder(&text)
    {
        field.warn(report, &reason, hint);
    }
    match log_options::normalise_value(name, &text) {
        Ok(value) => Some(value),
        Err(Problem { reason, hint }) => field.reject_with_hint(report, reason, hint),
    }
}

fn parse_compress(field: &Field<'_>, driver: Option<LogDriver>, report: &mut Report) -> Option<String> {
    // Docker expects a string, so the boolean is converted to a string below.
    let is_enabled = field.parse_boolean(report)?;
    if is_enabled && driver == Some(LogDriver::JsonFile) {
        field.warn(
            report,
            "has no effect",
            "json-file does not compress its files: use the log driver local",
        );
        return None;
    }
    Some(is_enabled.to_string())
}
