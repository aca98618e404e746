//! Checks the settings that a node writes into formats with one entry in each line: `/etc/hosts`,
//! `/etc/hostname` and syslog. A line break in such a value would add an entry.
//!
//! Controllers convert each spec that they get, by whichever way in. Agents convert it again after its
//! placeholders were expanded, so they check the final values.

use super::Invalid;
use crate::v1;
use wharf_model::{
    ServiceSpec,
    expand::{Field, Part, has_placeholder, parse_parts},
};

/// Checks the names and the syslog tag of a container.
pub(super) fn check_container(message: &v1::ContainerSpec) -> Result<(), Invalid> {
    for (field, name) in [("hostname", &message.hostname), ("domainname", &message.domainname)] {
        check_line(field, name.as_deref().unwrap_or_default())?;
    }
    let syslog = message.logging.as_ref().filter(|logging| logging.driver.as_deref() == Some("syslog"));
    match syslog.and_then(|logging| logging.options.get("tag")) {
        Some(tag) => check_line("logging.options.tag", tag),
        None => Ok(()),
    }
}

/// Checks that a value cannot end the line of which it becomes a part.
///
/// # Errors
/// If it has a line break or another control character.
pub fn check_line(field: &str, value: &str) -> Result<(), Invalid> {
    if value.contains(char::is_control) {
        let reason = format!("{value:?} has a line break or another control character; remove it");
        return Err(Invalid::new(field, reason));
    }
    Ok(())
}

/// Checks what the placeholders of a service's host name will insert, so that the service is refused before
/// any task is replaced. White space would separate two names in `/etc/hosts`.
pub(super) fn check_expanded_hostname(spec: &ServiceSpec) -> Result<(), Invalid> {
    let hostname = spec.template.container.hostname.as_deref().filter(|name| has_placeholder(name));
    // A text with an unknown placeholder is not expanded.
    let parts = hostname.and_then(|name| parse_parts(name).ok()).unwrap_or_default();
    let separates = |text: &str| text.contains(|c: char| c.is_whitespace() || c.is_control());
    for part in parts {
        let culprit = match part {
            Part::Text(text) if separates(text) => "its text".to_owned(),
            Part::Field(Field::ServiceLabel(key))
                if spec.labels.get(key).is_some_and(|value| separates(value)) =>
            {
                format!("the label {key:?}, which its template inserts,")
            }
            Part::Text(_) | Part::Field(_) => continue,
        };
        let reason =
            format!("{culprit} has white space or a control character; use only letters, digits, - and .");
        return Err(Invalid::new("hostname", reason));
    }
    Ok(())
}
