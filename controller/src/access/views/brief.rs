//! Tasks and services as lists of containers show them. `docker ps` reads thousands of them, so most fields
//! are left out.

use wharf_model::{
    ContainerSpec, Lifecycle, NetworkMode, Service, Task, TaskTemplate, choose_hostname,
    expand::{self, TaskContext},
};
use wharf_proto::v1;
use wharf_replicated::state::State;

/// Converts a task of a service. The result includes the settings of its container, so that clients need not
/// request the service too.
pub(super) fn convert_task(state: &State, service: &Service, task: &Task) -> v1::Task {
    let listed = v1::ListedContainer {
        spec: state.template_of(task).map(|template| convert_container(&template.container)),
        // The protocol calls this field `posted`: the settings as a client of Docker's API wrote them.
        posted: service.spec.docker_settings.clone(),
        removing: service.removing,
        hostname: find_hostname(state, service, task).unwrap_or_default(),
    };
    v1::Task {
        service: service.name.to_string(),
        listed: Some(Box::new(listed)),
        ..super::task::summarize_task(state, task)
    }
}

/// Returns the host name of a task that Docker's API shows as a container of Docker Compose.
fn find_hostname(state: &State, service: &Service, task: &Task) -> Option<String> {
    if !super::task::is_compose_container(state, service, task) {
        return None;
    }
    let node = task.node.and_then(|id| state.node(id)).map(|node| &**node);
    let context = TaskContext { task: Some(task.id), ..TaskContext::new(service, task.slot, node) };
    let given = state.template_of(task)?.container.hostname.as_deref();
    let given = given.map(|hostname| expand::expand(hostname, &context));
    Some(choose_hostname(given.as_deref(), &state.task_name(task)))
}

/// Converts a service, with the container settings of each of its templates.
pub(super) fn convert_service(service: &Service) -> v1::Service {
    // A standalone container has a single template, which `spec` contains, so it needs no history.
    let history = if service.is_standalone() {
        Vec::new()
    } else {
        let versions = service.templates.iter().map(|(version, template)| v1::TemplateVersion {
            version: *version,
            template: Some(convert_template(&template.spec)),
            ..v1::TemplateVersion::default()
        });
        versions.collect()
    };
    let spec = v1::ServiceSpec {
        labels: service.spec.labels.clone(),
        template: Some(convert_template(&service.spec.template)),
        posted: service.spec.docker_settings.clone(),
        ..v1::ServiceSpec::default()
    };
    v1::Service {
        id: service.id.to_string(),
        stack: service.name.stack.to_string(),
        name: service.name.to_string(),
        spec: Some(spec),
        template: service.template_version,
        history,
        removing: service.removing,
        ..v1::Service::default()
    }
}

fn convert_template(template: &TaskTemplate) -> v1::TaskTemplate {
    let container = Some(convert_container(&template.container));
    v1::TaskTemplate { container, ..v1::TaskTemplate::default() }
}

fn convert_container(container: &ContainerSpec) -> v1::ContainerSpec {
    // Only a standalone container has a `lifecycle`. Its `summary` is JSON with the settings that lists show.
    // The summary contains the command, so `entrypoint` and `command` are left out then.
    let has_summary =
        container.lifecycle.as_ref().is_some_and(|lifecycle| !lifecycle.summary.bytes().is_empty());
    let convert_words = |words: &Option<Vec<String>>| {
        if has_summary {
            return None;
        }
        words.as_ref().map(|items| v1::StringList { items: items.clone() })
    };
    let network_mode = match container.network_mode {
        NetworkMode::Bridge => "bridge",
        NetworkMode::Host => "host",
        NetworkMode::None => "none",
    };
    // A lifecycle also holds the request that created the container, which may be large. Lists do not need
    // it.
    let keep_only_summary = |lifecycle: &Lifecycle| v1::Lifecycle {
        summary: lifecycle.summary.bytes().to_vec().into(),
        ..v1::Lifecycle::default()
    };
    v1::ContainerSpec {
        image: container.image.clone(),
        entrypoint: convert_words(&container.entrypoint),
        command: convert_words(&container.command),
        labels: container.labels.clone(),
        mounts: container.mounts.iter().map(v1::Mount::from).collect(),
        ports: container.ports.iter().map(v1::Port::from).collect(),
        network_mode: network_mode.to_owned(),
        networks: container.networks.iter().map(|(name, network)| (name.clone(), network.into())).collect(),
        lifecycle: container.lifecycle.as_ref().map(keep_only_summary),
        ..v1::ContainerSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_do_not_contain_the_request_that_created_a_container() {
        let lifecycle = Lifecycle {
            request: vec![1; 10_000].into(),
            summary: b"{}".to_vec().into(),
            ..Lifecycle::default()
        };
        let environment = [("PASSWORD".to_owned(), "x".repeat(1000))].into();
        let labels = [("com.example".to_owned(), "1".to_owned())].into();
        let container = ContainerSpec {
            image: "web:1".to_owned(),
            labels,
            environment,
            command: Some(vec!["x".repeat(1000)]),
            lifecycle: Some(lifecycle),
            ..ContainerSpec::default()
        };
        let converted = convert_container(&container);
        assert_eq!((converted.image.as_str(), converted.labels.len()), ("web:1", 1));
        assert_eq!(converted.lifecycle.as_ref().map(|lifecycle| &*lifecycle.summary), Some(&b"{}"[..]));
        assert!(prost::Message::encoded_len(&converted) < 100, "{converted:?}");
    }
}
