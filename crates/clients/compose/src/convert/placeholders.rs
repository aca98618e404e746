//! Warns where a text looks like one of Swarm's placeholders, but is not expanded.

use super::compose;
use std::collections::BTreeMap;
use wharf_model::expand::{Field, NAMESPACE_LABEL, Part, parse_parts};

/// Maximum length of a placeholder in a warning, in characters.
const MAX_PLACEHOLDER_LENGTH: usize = 60;
/// Objects that Swarm's placeholders read. Braces without them are part of a password, or of a template for
/// the container's own program.
const SWARM_OBJECTS: [&str; 3] = [".Service.", ".Task.", ".Node."];

/// Returns a warning for each placeholder that is meant for Swarm, but not supported. As in Compose, the
/// text that contains it is passed to the containers unchanged.
pub fn find_unknown_placeholders(project: &compose::Project) -> Vec<compose::Diagnostic> {
    let mut warnings = Vec::new();
    for (name, service) in &project.services {
        for (field, text) in list_texts_with_placeholders(service) {
            if let Some(reason) = explain_unknown(text, &service.deploy.labels) {
                let hint = "the text is passed to the containers unchanged".to_owned();
                warnings.push(warning(format!("services.{name}.{field}: {reason}"), hint));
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
    let is_for_swarm = |placeholder: &str| SWARM_OBJECTS.iter().any(|object| placeholder.contains(object));
    match parse_parts(text) {
        Err(placeholder) if placeholder.ends_with("}}") && is_for_swarm(placeholder) => {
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

fn warning(message: String, hint: String) -> compose::Diagnostic {
    compose::Diagnostic {
        severity: compose::Severity::Warning,
        file: String::new(),
        line: 0,
        column: 0,
        message,
        hint: Some(hint),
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
                "services.web.volumes: {{.Service.Nam}} is not a supported template",
            ]
        );
    }

    #[test]
    fn only_the_placeholders_of_the_compose_file_are_expanded() {
        let read = |path: &std::path::Path| {
            let text = match path.file_name().and_then(|name| name.to_str()) {
                Some(".env") => "FORMAT='a {{.Node.ID}}'\nPASSWORD='a{{b}}'\nUNUSED='{{.Task.ID}}'\n",
                Some("app.env") => {
                    "SLOT='{{.Task.Slot}}'\nALERT='{{ .Labels.alertname }}'\nQUOTE='{{\"a\"}}'\n"
                }
                _ => {
                    "name: shop\nservices: {web: {image: a, env_file: app.env, environment: \
                     [FORMAT, 'TEXT=on ${FORMAT}', 'SECRET=${PASSWORD}', 'OWN={{.Task.ID}}', \
                     'MIXED={{.Task.ID}} ${FORMAT} ${PASSWORD}', 'DEFAULT=${UNSET:-{{.Task.ID}}}']}}"
                }
            };
            Ok(text.as_bytes().to_vec())
        };
        let files = vec!["compose.yaml".into()];
        let input = crate::LoadInput { files, working_dir: "/shop".into(), ..Default::default() };
        let project = crate::load(&input, &read).unwrap().project;
        let expand = |text: &str| -> String {
            let Ok(parts) = parse_parts(text) else { return text.to_owned() };
            parts.into_iter().map(|part| if let Part::Text(text) = part { text } else { "7" }).collect()
        };
        for (name, expected) in [
            ("SLOT", "{{.Task.Slot}}"),
            ("ALERT", "{{ .Labels.alertname }}"),
            ("QUOTE", "{{\"a\"}}"),
            ("FORMAT", "a {{.Node.ID}}"),
            ("TEXT", "on a {{.Node.ID}}"),
            ("SECRET", "a{{b}}"),
            ("OWN", "7"),
            ("MIXED", "7 a {{.Node.ID}} a{{b}}"),
            ("DEFAULT", "7"),
        ] {
            assert_eq!(expand(&project.services["web"].container.environment[name]), expected, "{name}");
        }
        assert_eq!(find_unknown_placeholders(&project), []);
        let loaded = &project.services["web"].container.environment;
        assert_eq!(crate::restore_value(&loaded["QUOTE"]), "{{\"a\"}}");
        assert_eq!(crate::restore_value(&loaded["ALERT"]), "{{ .Labels.alertname }}");
    }
}
