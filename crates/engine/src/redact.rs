//! Hides sensitive values in the stored requests of Docker's clients.
//!
//! The cluster stores the JSON with which a client created a container or service. It can contain passwords:
//! in environment variables, in the options of volume and log drivers, and as hashes in labels for HTTP
//! routes. The controllers call this module before they show that JSON to a user who may not read these
//! values.

use serde_json::Value;
use wharf_cluster::{access::is_password_label, model::MASK};

/// Field with environment variables.
const ENVIRONMENT: &str = "Env";
/// Fields with options of drivers, which may contain passwords.
const DRIVER_FIELDS: [&str; 3] = ["DriverConfig", "LogConfig", "LogDriver"];

/// Returns the stored settings of a container without the values of its environment and the options of its
/// drivers. Password hashes in labels are masked too, unless `shows_hashes` is true. Invalid JSON gives an
/// empty result.
#[must_use]
pub fn redact_request(stored: &[u8], shows_hashes: bool) -> Vec<u8> {
    let Ok(mut settings) = serde_json::from_slice::<Value>(stored) else { return Vec::new() };
    redact(&mut settings, shows_hashes);
    settings.to_string().into_bytes()
}

fn redact(value: &mut Value, shows_hashes: bool) {
    match value {
        Value::Array(items) => {
            for item in items {
                redact(item, shows_hashes);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                match field {
                    Value::Array(variables) if name == ENVIRONMENT => {
                        variables.iter_mut().for_each(redact_variable);
                    }
                    Value::Object(driver) if DRIVER_FIELDS.contains(&name.as_str()) => {
                        // The driver's name is a string and stays. Its options are a nested object.
                        driver.retain(|_, part| !part.is_object());
                    }
                    Value::String(hashes) if !shows_hashes && is_password_label(name) => {
                        MASK.clone_into(hashes);
                    }
                    _ => redact(field, shows_hashes),
                }
            }
        }
        _ => {}
    }
}

/// Replaces the value in `NAME=VALUE` by the mask.
fn redact_variable(variable: &mut Value) {
    if let Some((name, _)) = variable.as_str().and_then(|text| text.split_once('=')) {
        *variable = format!("{name}={MASK}").into();
    }
}

/// Redacts the settings of a service as a client of Docker wrote them. They are stored as a JSON list of
/// differences from Wharf's own description of the service (see `swarm::posted`). Each difference that
/// mentions the environment, a driver or a password label is removed, so clients see Wharf's description of
/// these settings instead.
#[must_use]
pub fn redact_written_settings(stored: &str) -> String {
    let Ok(mut differences) = serde_json::from_str::<Vec<Value>>(stored) else { return String::new() };
    differences.retain(|difference| {
        // The search is on the JSON text, so it finds names on any level. Splitting at quotes yields each
        // string.
        let text = difference.to_string();
        let has_password_label = text.split('"').any(is_password_label);
        let has_field = |field: &str| text.contains(&format!("\"{field}\""));
        let is_sensitive =
            has_password_label || DRIVER_FIELDS.into_iter().any(has_field) || has_field(ENVIRONMENT);
        !is_sensitive
    });
    Value::from(differences).to_string()
}
