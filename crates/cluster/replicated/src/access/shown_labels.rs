//! Decides which values of labels a user with the role `view` reads. A spec does not tell which of its texts
//! came from variables, so a value is shown only if its label is known to describe the object.

use super::routes::is_password_label;
use std::collections::BTreeMap;
use wharf_model::{MASK, has_secret_word};

/// Beginnings of the labels by which Wharf, Docker, proxies and monitoring find objects.
const SHOWN_PREFIXES: [&str; 5] = ["wharf.", "com.docker.", "org.opencontainers.", "traefik.", "prometheus"];
/// Beginnings of those among them that contain commands.
const COMMAND_PREFIXES: [&str; 2] = ["wharf.backup.before", "wharf.backup.after"];

/// Returns whether the value of a label may contain a password.
#[must_use]
pub fn is_hidden_label(label: &str, value: &str) -> bool {
    if matches!(value, "" | "true" | "false") {
        return false;
    }
    let label = label.to_ascii_lowercase();
    let begins_with = |prefixes: &[&str]| prefixes.iter().any(|prefix| label.starts_with(prefix));
    // Earlier parts are names that users choose, such as that of a router `keycloak`.
    let option = label.rsplit('.').next().unwrap_or_default();
    !begins_with(&SHOWN_PREFIXES)
        || begins_with(&COMMAND_PREFIXES)
        || is_password_label(&label)
        || has_secret_word(option)
        || option == "authorization"
}

/// Masks the values of labels that may contain a password.
pub fn mask_labels(labels: &mut BTreeMap<String, String>) {
    for (label, value) in labels {
        if is_hidden_label(label, value) {
            MASK.clone_into(value);
        }
    }
}
