//! Warns where Swarm's placeholders do not do what their author may expect: a text that looks like one is
//! not expanded, or the value of a variable is expanded, which Compose never does.

use super::compose;
use std::collections::BTreeMap;
use wharf_cluster::expand::{Field, NAMESPACE_LABEL, Part, has_placeholder, parse_parts};

/// Maximum length of a placeholder in a warning, in characters.
const MAX_PLACEHOLDER_LENGTH: usize = 60;
/// Placeholder that stands for two opening braces.
const LITERAL_BRACES: &str = r#"{{"{{"}}"#;

/// Returns a warning for each placeholder that Swarm does not support. As in Compose, the text that contains
/// it is passed to the containers unchanged.
///
/// Also returns a warning for each variable whose value is expanded. No warning quotes the value of a
/// variable, which may be a password.
pub fn find_unknown_placeholders(project: &compose::Project) -> Vec<compose::Diagnostic> {
    let mut warnings = Vec::new();
    for (name, service) in &project.services {
        for (field, text) in list_texts_with_placeholders(service) {
            if !has_placeholder(text) {
                continue;
            }
            let place = format!("services.{name}.{field}");
            let variables = project.variables_with_braces.iter();
            let used: Vec<_> = variables.filter(|(_, value)| text.contains(value.as_str())).collect();
            let unknown = explain_unknown(text, &service.deploy.labels);
            if used.is_empty() {
                let hint = "the text is passed to the containers unchanged";
                warnings.extend(unknown.map(|reason| warning(format!("{place}: {reason}"), hint.to_owned())));
            } else if unknown.is_none() && parse_parts(text).is_ok() {
                warnings.extend(warn_about_variables(&place, &field, &used));
            }
        }
    }
    warnings
}

/// Returns the warning for an expanded text that contains the values of the `used` variables, unless these
/// write all their braces literally.
fn warn_about_variables(place: &str, field: &str, used: &[&(String, String)]) -> Option<compose::Diagnostic> {
    let expanded = used.iter().filter(|(_, value)| value.split(LITERAL_BRACES).any(has_placeholder));
    let names: Vec<&str> = expanded.map(|(name, _)| name.as_str()).collect();
    // Several variables can have the same value. The one with the name of the field is the likely source.
    let own_name = field.strip_prefix("environment.").filter(|name| names.contains(name));
    let variable = own_name.or(names.first().copied())?;
    let message = format!(
        "{place}: the value of the variable {variable} has a template in double braces, which Wharf expands, \
         unlike Compose"
    );
    let hint = format!(
        "to pass it unchanged, write each {{{{ in the value as {LITERAL_BRACES}; to have it expanded without this \
         warning, write the template in the Compose file"
    );
    Some(warning(message, hint))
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
                "services.web.environment.RULE: {{ normalize .Name }} is not a supported template",
                "services.web.volumes: {{.Service.Nam}} is not a supported template",
            ]
        );
    }

    #[test]
    fn an_expanded_variable_is_named_without_its_value() {
        let read = |path: &std::path::Path| {
            let text = match path.file_name().and_then(|name| name.to_str()) {
                Some(".env") => {
                    "FORMAT='hush {{.Node.Hostname}}'\nPASSWORD='hush{{hush}}'\nUNUSED='{{.Task.ID}}'\n"
                }
                Some("app.env") => {
                    "SLOT='hush {{.Task.Slot}}'\nALERT='{{ .Labels.alertname }}'\nKEPT='{{\"{{\"}}.Task.Name}}'\n"
                }
                _ => {
                    "name: shop\nservices: {web: {image: a, env_file: app.env, environment: \
                     {TEXT: 'on ${FORMAT}', SECRET: '${PASSWORD}', OWN: '{{.Node.ID}}'}}}"
                }
            };
            Ok(text.as_bytes().to_vec())
        };
        let files = vec!["compose.yaml".into()];
        let input = crate::LoadInput { files, working_dir: "/shop".into(), ..Default::default() };
        let project = crate::load(&input, &read).unwrap().project;
        assert_eq!(project.services["web"].container.environment["ALERT"], "{{ .Labels.alertname }}");
        let warnings: Vec<String> =
            find_unknown_placeholders(&project).iter().map(ToString::to_string).collect();
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].contains("environment.SLOT: the value of the variable SLOT"), "{warnings:?}");
        assert!(warnings[1].contains("environment.TEXT: the value of the variable FORMAT"), "{warnings:?}");
        assert!(warnings.iter().all(|text| text.contains(LITERAL_BRACES) && !text.contains("hush")));
    }
}
