//! Finds texts in a project that look like Swarm placeholders but are not expanded.

use super::compose;
use std::collections::BTreeMap;
use wharf_cluster::expand::{Field, NAMESPACE_LABEL, Part, has_placeholder, parse_parts};

/// Maximum length of a placeholder in a warning, in characters.
const MAX_PLACEHOLDER_LENGTH: usize = 60;

/// Returns a warning for each placeholder that Swarm does not support. As in Compose, the text that contains
/// it is passed to the containers unchanged.
pub fn find_unknown_placeholders(project: &compose::Project) -> Vec<compose::Diagnostic> {
    let mut warnings = Vec::new();
    for (name, service) in &project.services {
        for (field, text) in list_texts_with_placeholders(service) {
            if let Some(reason) = explain_unknown(text, &service.deploy.labels) {
                warnings.push(warning(format!("services.{name}.{field}: {reason}")));
            }
        }
    }
    warnings
}

/// Returns the texts of a service in which Swarm expands placeholders, with the names of their fields.
fn list_texts_with_placeholders(service: &compose::Service) -> impl Iterator<Item = (String, &str)> {
    let environment = service.container.environment.iter();
    let environment = environment.map(|(key, value)| (format!("environment.{key}"), value.as_str()));
    let hostname = service.container.hostname.iter().map(|name| ("hostname".to_owned(), name.as_str()));
    let mounts = service.volumes.iter().flat_map(|mount| {
        let source = match &mount.kind {
            compose::MountKind::Bind { source, .. } => Some(source),
            // The controllers reject unknown placeholders in the names of volumes.
            compose::MountKind::Volume { .. } | compose::MountKind::Tmpfs { .. } => None,
        };
        source.into_iter().chain([&mount.target]).map(|path| ("volumes".to_owned(), path.as_str()))
    });
    environment.chain(hostname).chain(mounts)
}

/// Returns the reason why the placeholders in a string are not expanded, or `None` if they are. Unclosed
/// braces are not a placeholder.
fn explain_unknown(text: &str, labels: &BTreeMap<String, String>) -> Option<String> {
    if !has_placeholder(text) {
        return None;
    }
    match parse_parts(text) {
        Err(placeholder) if placeholder.ends_with("}}") => {
            let placeholder: String = placeholder.chars().take(MAX_PLACEHOLDER_LENGTH).collect();
            Some(format!("{placeholder} is not a supported template"))
        }
        Err(_) => None,
        Ok(parts) => parts.into_iter().find_map(|part| match part {
            Part::Field(Field::ServiceLabel(key)) if key != NAMESPACE_LABEL && !labels.contains_key(key) => {
                Some(format!("the template refers to the label {key:?}, which is not in deploy.labels"))
            }
            Part::Field(_) | Part::Text(_) => None,
        }),
    }
}

fn warning(message: String) -> compose::Diagnostic {
    compose::Diagnostic {
        severity: compose::Severity::Warning,
        file: String::new(),
        line: 0,
        column: 0,
        message,
        hint: Some("the text is passed to the containers unchanged".to_owned()),
        source_line: None,
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::load_project, *};

    #[test]
    fn unknown_placeholders_cause_warnings() {
        let project = load_project(
            r#"
name: shop
services:
  web:
    image: a
    hostname: "{{.Node.Hostname}}"
    environment:
      KNOWN: '{{.Task.Slot}} {{index .Service.Labels "tier"}}'
      RULE: "Host(`{{ normalize .Name }}`)"
      OTHER: "{{.Service.Labels.absent}}"
      PASSWORD: "a{{b"
    volumes: ["/srv/{{.Service.Nam}}:/data"]
    deploy: {labels: {tier: front}}
"#,
        );
        let warnings = find_unknown_placeholders(&project);
        let warnings: Vec<&str> = warnings.iter().map(|warning| warning.message.as_str()).collect();
        assert_eq!(
            warnings,
            [
                "services.web.environment.OTHER: the template refers to the label \"absent\", which is not in deploy.labels",
                "services.web.environment.RULE: {{ normalize .Name }} is not a supported template",
                "services.web.volumes: {{.Service.Nam}} is not a supported template",
            ]
        );
    }
}
