//! Names, ids, labels and variables of a container, which log drivers add to its lines. The values are the
//! same that clients of Docker show, so that queries and dashboards for Docker's logs work.

use std::collections::BTreeMap;

use regex::Regex;
use wharf_engine::LogSource;
use wharf_image::ImageConfig;
use wharf_model::ContainerSpec;
use wharf_proto::v1;
use wharf_runtime::logs::LogDriver;

use super::log_drivers::DriverOptions;
use super::{SpecError, build_environment, choose_command};
use crate::tasks::task::TaskAssignment;

/// Number of digits that Docker shows of an id.
const SHORT_ID_LENGTH: usize = 12;

/// Image and node of a container.
#[derive(Debug, Clone)]
pub struct LogContext<'a> {
    /// Configuration of the image.
    pub image: &'a ImageConfig,
    /// Digest of this configuration.
    pub image_id: String,
    /// Id of the node.
    pub node_id: &'a str,
    /// Name of the node.
    pub node_name: &'a str,
}

/// Everything that a log can say about its container.
pub(super) struct LogFields<'a> {
    /// The container's id, name, image and labels, as Docker's API shows them.
    source: LogSource,
    context: &'a LogContext<'a>,
    command: String,
    environment: BTreeMap<String, String>,
}

impl<'a> LogFields<'a> {
    pub(super) fn new(
        task: &TaskAssignment,
        spec: &ContainerSpec,
        context: &'a LogContext<'a>,
    ) -> Result<Self, SpecError> {
        let described = v1::Task {
            id: task.id.to_string(),
            service: task.service.clone(),
            service_id: task.service_id.clone(),
            slot: task.slot,
            node_id: context.node_id.to_owned(),
            ..v1::Task::default()
        };
        let mut source = LogSource::new(described, spec.into());
        // Show the image's name as the user wrote it. The spec may name a copy in the cluster's registry.
        if let Some(name) = &task.image_name {
            source.image.clone_from(name);
        }
        for (name, value) in &context.image.labels {
            source.labels.entry(name.clone()).or_insert_with(|| value.clone());
        }
        let variables = build_environment(task, spec, context.image, context.node_name);
        let variables = variables.iter().filter_map(|variable| variable.split_once('='));
        Ok(LogFields {
            source,
            context,
            command: choose_command(spec, context.image)?.join(" "),
            environment: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        })
    }

    /// Returns the container's full id.
    pub(super) fn id(&self) -> &str {
        &self.source.id
    }

    /// Returns the attributes of each line: the attributes that the driver always adds, and the labels and
    /// variables that the options select.
    pub(super) fn list_attributes(
        &self,
        driver: LogDriver,
        options: &DriverOptions<'_>,
    ) -> BTreeMap<String, String> {
        let LogSource { name, image, labels, project, service, .. } = &self.source;
        let tag = options.find("tag").map(|tag| self.expand(tag));
        let name_with_slash = format!("/{name}");
        let driver_attributes = match driver {
            LogDriver::JsonFile => vec![("tag", tag.as_ref())],
            LogDriver::Journald => vec![("CONTAINER_NAME", Some(name)), ("IMAGE_NAME", Some(image))],
            // Of Docker's drivers, only this one keeps the slash.
            LogDriver::Fluentd => {
                vec![("container_name", Some(&name_with_slash)), ("image_name", Some(image))]
            }
            LogDriver::Gelf => vec![
                ("container_name", Some(name)),
                ("image_name", Some(image)),
                ("image_id", Some(&self.context.image_id)),
                ("command", Some(&self.command)),
            ],
            LogDriver::Loki => vec![
                ("container_name", Some(name)),
                ("compose_project", project.as_ref()),
                ("compose_service", service.as_ref()),
                ("swarm_stack", labels.get("com.docker.stack.namespace")),
                ("swarm_service", labels.get("com.docker.swarm.service.name")),
            ],
            // These formats have no attributes.
            LogDriver::Local | LogDriver::Syslog | LogDriver::None => return BTreeMap::new(),
        };
        driver_attributes
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?.clone())))
            .chain(select(labels, options.find("labels"), options.find("labels-regex")))
            .chain(select(&self.environment, options.find("env"), options.find("env-regex")))
            .collect()
    }

    /// Replaces placeholders such as `{{.Name}}` in a tag or in the value of a label. Unknown ones stay
    /// unchanged.
    pub(super) fn expand(&self, pattern: &str) -> String {
        let mut expanded = String::new();
        let mut remaining = pattern;
        while let Some((before, placeholder_start)) = remaining.split_once("{{") {
            let Some((placeholder, after)) = placeholder_start.split_once("}}") else { break };
            expanded.push_str(before);
            match self.find_value(placeholder.trim()) {
                Some(value) => expanded.push_str(&value),
                None => expanded.extend(["{{", placeholder, "}}"]),
            }
            remaining = after;
        }
        expanded.push_str(remaining);
        expanded
    }

    fn find_value(&self, placeholder: &str) -> Option<String> {
        let source = &self.source;
        let image_id = self.context.image_id.as_str();
        let value = match placeholder {
            ".ID" => shorten_id(&source.id),
            ".FullID" | ".ContainerID" => &source.id,
            ".Name" => &source.name,
            ".ContainerName" => return Some(format!("/{}", source.name)),
            ".ImageID" => shorten_id(image_id),
            ".ImageFullID" | ".ContainerImageID" => image_id,
            ".ImageName" | ".ContainerImageName" => &source.image,
            ".Command" => &self.command,
            ".Hostname" => self.context.node_name,
            ".DaemonName" => "wharf",
            _ => {
                // The only other known form is `index .ContainerLabels "NAME"`. A missing label expands to
                // nothing.
                let label = placeholder.strip_prefix("index .ContainerLabels \"")?.strip_suffix('"')?;
                source.labels.get(label).map_or("", String::as_str)
            }
        };
        Some(value.to_owned())
    }
}

/// Returns the first 12 digits of an id, without a prefix such as `sha256:`.
fn shorten_id(id: &str) -> &str {
    let digits = id.split_once(':').map_or(id, |(_, digits)| digits);
    digits.get(..SHORT_ID_LENGTH).unwrap_or(digits)
}

/// Returns the entries whose names are in a list with commas, or match a regular expression.
fn select(
    entries: &BTreeMap<String, String>,
    names: Option<&str>,
    pattern: Option<&str>,
) -> Vec<(String, String)> {
    // New specs are checked, but a stored spec may have an invalid expression. It then selects nothing, so
    // that the tasks still start.
    let pattern = pattern.and_then(|pattern| Regex::new(pattern).ok());
    let is_selected = |name: &str| {
        names.is_some_and(|names| names.split(',').any(|listed| listed.trim() == name))
            || pattern.as_ref().is_some_and(|pattern| pattern.is_match(name))
    };
    entries
        .iter()
        .filter(|(name, _)| is_selected(name))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}
