//! Hides sensitive values in the stored requests of Docker's clients.
//!
//! The cluster stores the JSON with which a client created a container or service. It can contain passwords:
//! in environment variables, commands, labels, annotations, and the options of volume and log drivers. The
//! controllers call this module before they show that JSON to a user who may not read these values.

use serde_json::Value;
use wharf_model::MASK;
use wharf_proto::v1::Lifecycle;
use wharf_replicated::access::is_hidden_label;

/// Field with environment variables.
const ENVIRONMENT: &str = "Env";
/// Fields with the words of a command, for containers and for services.
const COMMAND_FIELDS: [&str; 4] = ["Entrypoint", "Cmd", "Command", "Args"];
/// Field with the kind of a health check, followed by its command.
const HEALTH_TEST: &str = "Test";
/// Field with labels.
const LABELS: &str = "Labels";
/// Field with annotations for the runtime.
const ANNOTATIONS: &str = "Annotations";
/// Fields with options of drivers, which may contain passwords.
const DRIVER_FIELDS: [&str; 3] = ["DriverConfig", "LogConfig", "LogDriver"];
/// Field of a container's summary with its command line.
const SUMMARY_COMMAND: &str = "command";

/// Masks what may be a password in the stored request of a container, and in its summary. `shows_labels`
/// keeps all labels. Invalid JSON becomes empty.
pub fn redact_lifecycle(lifecycle: &mut Lifecycle, shows_labels: bool) {
    lifecycle.request = change_json(&lifecycle.request, |request| redact(request, shows_labels)).into();
    let mask_command = |summary: &mut Value| {
        if let Some(command) = summary.get_mut(SUMMARY_COMMAND) {
            *command = MASK.into();
        }
    };
    lifecycle.summary = change_json(&lifecycle.summary, mask_command).into();
}

fn change_json(stored: &[u8], change: impl FnOnce(&mut Value)) -> Vec<u8> {
    let Ok(mut value) = serde_json::from_slice::<Value>(stored) else { return Vec::new() };
    change(&mut value);
    value.to_string().into_bytes()
}

fn redact(value: &mut Value, shows_labels: bool) {
    match value {
        Value::Array(items) => {
            for item in items {
                redact(item, shows_labels);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                match field {
                    Value::Array(variables) if name == ENVIRONMENT => {
                        variables.iter_mut().for_each(redact_variable);
                    }
                    Value::Array(words) if COMMAND_FIELDS.contains(&name.as_str()) => {
                        mask_words(words, /* kept */ 0);
                    }
                    Value::Array(words) if name == HEALTH_TEST => mask_words(words, /* kept */ 1),
                    Value::Object(driver) if DRIVER_FIELDS.contains(&name.as_str()) => {
                        // The driver's name is a string and stays. Its options are a nested object.
                        driver.retain(|_, part| !part.is_object());
                    }
                    Value::Object(annotations) if name == ANNOTATIONS => {
                        for text in annotations.values_mut() {
                            *text = MASK.into();
                        }
                    }
                    Value::Object(labels) if name == LABELS && !shows_labels => {
                        for (label, text) in labels {
                            if is_hidden_label(label, text.as_str().unwrap_or_default()) {
                                *text = MASK.into();
                            }
                        }
                    }
                    _ => redact(field, shows_labels),
                }
            }
        }
        _ => {}
    }
}

/// Replaces all but the first `kept` words by one mask.
fn mask_words(words: &mut Vec<Value>, kept: usize) {
    if words.len() > kept {
        words.truncate(kept);
        words.push(MASK.into());
    }
}

/// Replaces the value in `NAME=VALUE` by the mask.
fn redact_variable(variable: &mut Value) {
    if let Some((name, _)) = variable.as_str().and_then(|text| text.split_once('=')) {
        *variable = format!("{name}={MASK}").into();
    }
}

/// Returns whether a setting has something that would be masked. `path` has the names of the fields that lead
/// to it.
pub(crate) fn has_hidden_part(path: &[String], setting: &Value, shows_labels: bool) -> bool {
    let wrap = |inner: Value, name: &String| Value::Object([(name.clone(), inner)].into_iter().collect());
    let original = path.iter().rev().fold(setting.clone(), wrap);
    let mut redacted = original.clone();
    redact(&mut redacted, shows_labels);
    redacted != original
}
