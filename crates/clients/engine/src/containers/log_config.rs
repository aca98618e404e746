//! Checks the log options of containers and services, and describes containers for log drivers.

use std::collections::BTreeMap;

use wharf_compose::log_options::{self, Problem};
use wharf_model::{LogDriver, local_name::local_name};
use wharf_proto::v1;

use super::{container::Container, request::LogConfig};
use crate::{error::ApiError, local_names::PROJECT_LABEL, swarm::stack_namespace};

/// Properties of a container with which log drivers label its lines. They are the same as `docker ps` shows
/// at the endpoint where the container was created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSource {
    /// Full id.
    pub id: String,
    /// Name without a leading slash.
    pub name: String,
    /// Name of the image.
    pub image: String,
    /// Labels, including the labels that a swarm adds to tasks.
    pub labels: BTreeMap<String, String>,
    /// Name of the Compose project or stack.
    pub project: Option<String>,
    /// Name of the service in this project.
    pub service: Option<String>,
}

impl LogSource {
    /// Describes the container of a task. The task needs its id, slot and service, and the ids of its service
    /// and node.
    #[must_use]
    pub fn new(mut task: v1::Task, spec: v1::ContainerSpec) -> Self {
        let own_labels = spec.labels.clone();
        // `Container` derives Docker's id, name and labels. Without a service, it reads the spec from
        // `task.listed`.
        task.listed.get_or_insert_default().spec = Some(spec);
        let container = Container { task, ..Container::default() };
        // Without Compose's labels, the project and service come from the full name of the service, such as
        // `shop/web`.
        let full_name = container.task.service.as_str();
        let is_service_task = container.run_name().is_none();
        let stack = if is_service_task { stack_namespace(full_name) } else { None };
        let service_in_stack = match full_name.split_once('/') {
            Some((_, service)) if stack.is_some() => Some(service),
            _ => None,
        };
        let label_or = |label: &str, default: Option<&str>| {
            own_labels.get(label).map(String::as_str).or(default).map(str::to_owned)
        };
        let mut labels = container.labels();
        // `Container` can append the node to the project and the name, as in `shop@a1`. Logs have the names
        // that the user wrote, so the project label is restored here, and `local_name` removes the suffix
        // from the name.
        if let Some(project) = own_labels.get(PROJECT_LABEL) {
            labels.insert(PROJECT_LABEL.to_owned(), project.clone());
        }
        LogSource {
            id: container.id(),
            name: local_name(&container.name()).to_owned(),
            image: container.image(),
            labels,
            project: label_or(PROJECT_LABEL, stack),
            service: label_or("com.docker.compose.service", service_in_stack),
        }
    }
}

fn find_driver(name: &str) -> Option<LogDriver> {
    LogDriver::ALL.into_iter().find(|driver| driver.as_str() == name)
}

fn describe_problem(name: &str, Problem { reason, hint }: &Problem) -> String {
    format!("log option {name}: {reason}: {hint}")
}

/// Checks that a log driver has an option. An empty `driver` stands for the node's default.
///
/// # Errors
/// If it has no such option.
pub fn check_log_option(driver: &str, name: &str) -> anyhow::Result<()> {
    // The message begins with Docker's words.
    log_options::check_name(find_driver(driver), name)
        .map_err(|Problem { reason, hint }| anyhow::anyhow!("unknown log opt '{name}': it {reason}; {hint}"))
}

/// Checks the options of a request, and returns the options that have an effect in their normal form.
pub(super) fn normalise_options(config: &LogConfig) -> Result<BTreeMap<String, String>, ApiError> {
    let mut options = BTreeMap::new();
    for (name, value) in &config.config {
        check_log_option(&config.driver, name).map_err(|error| ApiError::invalid(error.to_string()))?;
        if !log_options::is_ignored(find_driver(&config.driver), name) {
            let value = log_options::normalise_value(name, value)
                .map_err(|problem| ApiError::invalid(describe_problem(name, &problem)))?;
            options.insert(name.clone(), value);
        }
    }
    if options.contains_key("max-buffer-size")
        && options.get("mode").is_none_or(|mode| mode != "non-blocking")
    {
        return Err(ApiError::invalid("log option max-buffer-size: requires mode=non-blocking"));
    }
    Ok(options)
}

/// Returns warnings about options that do not have the effect that they have in Docker.
pub(super) fn list_warnings(config: &LogConfig) -> Vec<String> {
    let ignored =
        config.config.keys().filter(|name| log_options::is_ignored(find_driver(&config.driver), name));
    let placeholder = config.config.get("tag").and_then(|tag| log_options::find_unknown_placeholder(tag));
    ignored
        .map(|name| format!("log option {name} has no effect"))
        .chain(placeholder.map(|problem| describe_problem("tag", &problem)))
        .collect()
}
