//! Describes services with their state in the format of Docker's API.
//!
//! Docker's "update" is Wharf's rollout. `service.rollout` is the latest rollout, even if it ended long ago.
//! `service.template` is the version of the current template, and `service.history` has the templates by
//! version.

use serde_json::{Value, json};
use wharf_model::{EndpointMode, RolloutState, keywords::Keyword};
use wharf_proto::v1::{self, service_spec::Mode};

use super::service_id;
use crate::{
    swarm::{
        describe::{convert_spec, describe_port, restore_spec},
        references::References,
        schema::{Port, ServiceSpec},
    },
    times,
};

/// Describes a service. `with_status` adds the numbers of its tasks.
pub(super) fn service(service: &v1::Service, references: &References, with_status: bool) -> Value {
    let wharf_spec = service.spec.clone().unwrap_or_default();
    let described = restore_spec(&service.name, &wharf_spec, references);
    let container = wharf_spec.template.as_ref().and_then(|template| template.container.as_ref());
    let ports: Vec<Port> =
        container.iter().flat_map(|container| &container.ports).map(describe_port).collect();
    // With `dnsrr`, the name of the service resolves to the addresses of its tasks, and its virtual IP is not
    // used.
    let addresses = if wharf_spec.endpoint_mode == EndpointMode::Dnsrr.keyword() {
        Vec::new()
    } else {
        references.virtual_ips(service)
    };
    let addresses: Vec<Value> = addresses
        .into_iter()
        .map(|(network, address)| json!({ "NetworkID": network, "Addr": address }))
        .collect();
    let mut value = json!({
        "ID": service_id(service),
        "Version": { "Index": service.version },
        "CreatedAt": times::rfc3339(service.created),
        "UpdatedAt": times::rfc3339(service.updated),
        "Spec": described,
        "Endpoint": { "Spec": described.endpoint_spec.clone().unwrap_or_default() },
    });
    if !ports.is_empty() {
        value["Endpoint"]["Ports"] = json!(ports);
    }
    if !addresses.is_empty() {
        value["Endpoint"]["VirtualIPs"] = json!(addresses);
    }
    if let Some(status) = describe_update_status(service) {
        value["UpdateStatus"] = status;
    }
    if with_status {
        value["ServiceStatus"] = json!({
            "RunningTasks": service.running,
            "DesiredTasks": count_desired_tasks(service, &wharf_spec),
            "CompletedTasks": service.completed,
        });
    }
    if is_job(service) {
        let started = service.rollout.as_ref().map_or(service.created, |rollout| rollout.started);
        value["JobStatus"] = json!({
            "JobIteration": { "Index": service.template },
            "LastExecution": times::rfc3339(started),
        });
    }
    value
}

/// Returns Docker's `PreviousSpec`: the current spec with the template from before the last rollout. Only
/// templates have a history, so all other settings are the current ones. Returns `None` in these cases:
///
/// * The last change has not replaced any tasks.
/// * The last rollout was an automatic rollback. The previous template is then the one that failed, which a
///   swarm does not show either.
/// * The previous template is the current one, or is no longer in the history.
pub(super) fn previous_spec(service: &v1::Service, references: &References) -> Option<ServiceSpec> {
    let rollout = service.rollout.as_ref()?;
    if !has_replaced_tasks(service) || rollout.automatic || rollout.from == service.template {
        return None;
    }
    let previous = service.history.iter().find(|version| version.version == rollout.from)?;
    let spec = v1::ServiceSpec { template: previous.template.clone(), ..service.spec.clone()? };
    Some(convert_spec(&service.name, &spec, references))
}

/// Returns whether a service is a job, whose tasks run to completion: its mode is `replicated-job` or
/// `global-job`.
pub(in crate::swarm) fn is_job(service: &v1::Service) -> bool {
    service.mode.ends_with("-job")
}

/// Returns the template version of a task. If the task's template differs from the service's current template
/// only in the placement rules, returns the current version, because the task need not be replaced.
pub(in crate::swarm) fn effective_template_version(service: &v1::Service, task: &v1::Task) -> u64 {
    if service.is_equivalent_version(task.template) { service.template } else { task.template }
}

/// Returns how many tasks should run now. For a job, completed tasks no longer count.
fn count_desired_tasks(service: &v1::Service, spec: &v1::ServiceSpec) -> u32 {
    let remaining = service.desired.saturating_sub(service.completed);
    match &spec.mode {
        Some(Mode::ReplicatedJob(job)) => remaining.min(job.concurrent),
        Some(Mode::GlobalJob(_)) => remaining,
        _ => service.desired,
    }
}

/// Returns whether the last change of a service has replaced its tasks, or an update is still in progress.
/// Scaling, for example, replaces none.
pub(super) fn has_replaced_tasks(service: &v1::Service) -> bool {
    service.rollout.as_ref().is_some_and(|rollout| {
        let is_over = matches!(rollout.state(), Some(RolloutState::Completed | RolloutState::RolledBack));
        // If the service was changed after the rollout had started, that later change has started no rollout
        // of its own.
        !is_over || rollout.started >= service.updated
    })
}

/// Describes the last rollout. Returns `None` in two cases:
///
/// * A later change has replaced no tasks. Clients would mistake the old status for the status of that
///   change.
/// * The service is a job. `docker` would stop waiting for the job's tasks as soon as the update is complete.
fn describe_update_status(service: &v1::Service) -> Option<Value> {
    if !has_replaced_tasks(service) || is_job(service) {
        return None;
    }
    let rollout = service.rollout.as_ref()?;
    let (state, is_over, default_message) = match rollout.state()? {
        RolloutState::Updating => ("updating", false, "update in progress"),
        RolloutState::Paused => ("paused", false, "update paused"),
        RolloutState::Completed => ("completed", true, "update completed"),
        RolloutState::RollingBack => ("rollback_started", false, "rollback in progress"),
        RolloutState::RollbackPaused => ("rollback_paused", false, "rollback paused"),
        RolloutState::RolledBack => ("rollback_completed", true, "rollback completed"),
    };
    let message = if rollout.message.is_empty() { default_message } else { rollout.message.as_str() };
    let mut status =
        json!({ "State": state, "StartedAt": times::rfc3339(rollout.started), "Message": message });
    if is_over {
        status["CompletedAt"] = json!(times::rfc3339(rollout.since));
    }
    Some(status)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::references::tests::references;

    fn template(image: &str, constraint: &str) -> v1::TaskTemplate {
        let container = v1::ContainerSpec { image: image.to_owned(), ..v1::ContainerSpec::default() };
        let placement =
            v1::Placement { constraints: vec![constraint.to_owned()], ..v1::Placement::default() };
        v1::TaskTemplate {
            container: Some(container),
            placement: Some(placement),
            ..v1::TaskTemplate::default()
        }
    }

    fn web() -> v1::Service {
        let version = |version: u64, template: v1::TaskTemplate| v1::TemplateVersion {
            version,
            template: Some(template),
            ..v1::TemplateVersion::default()
        };
        let rollout = v1::Rollout {
            state: "completed".to_owned(),
            from: 2,
            to: 3,
            started: 5000,
            since: 6000,
            ..v1::Rollout::default()
        };
        v1::Service {
            id: "5".to_owned(),
            name: "shop/web".to_owned(),
            mode: "replicated".to_owned(),
            version: 4,
            template: 3,
            history: vec![
                version(1, template("web:1", "")),
                version(2, template("web:2", "")),
                version(3, template("web:2", "node.id==1")),
            ],
            rollout: Some(rollout),
            updated: 5000,
            running: 2,
            desired: 3,
            spec: Some(v1::ServiceSpec {
                template: Some(template("web:2", "node.id==1")),
                ..v1::ServiceSpec::default()
            }),
            ..v1::Service::default()
        }
    }

    #[test]
    fn services_have_all_fields_that_clients_read() {
        let described = service(&web(), &references(), true);
        assert_eq!(described["Spec"]["Name"], "shop_web");
        assert_eq!(described["Spec"]["Labels"]["com.docker.stack.namespace"], "shop");
        assert_eq!(described["Version"]["Index"], 4);
        assert_eq!(described["Endpoint"]["VirtualIPs"][0]["Addr"], "10.64.0.9/18");
        assert_eq!(
            described["ServiceStatus"],
            json!({ "RunningTasks": 2, "DesiredTasks": 3, "CompletedTasks": 0 })
        );
        assert_eq!(described["UpdateStatus"]["State"], "completed");
        assert_eq!(described["UpdateStatus"]["CompletedAt"], "1970-01-01T00:00:06Z");
        assert_eq!(described["JobStatus"], Value::Null);
        let job = v1::Service { mode: "replicated-job".to_owned(), ..web() };
        assert_eq!(service(&job, &references(), false)["JobStatus"]["JobIteration"]["Index"], 3);
    }

    #[test]
    fn the_status_of_an_update_ends_with_the_next_change() {
        let scaled = v1::Service { updated: 9000, ..web() };
        assert_eq!(describe_update_status(&scaled), None);
        assert_eq!(
            previous_spec(&scaled, &references()),
            None,
            "the update before cannot be rolled back any more"
        );
        let mut active = scaled;
        active.rollout =
            active.rollout.map(|rollout| v1::Rollout { state: "rolling back".to_owned(), ..rollout });
        assert_eq!(describe_update_status(&active).unwrap()["State"], "rollback_started");
    }

    #[test]
    fn tasks_are_current_if_only_the_placement_differs() {
        let task =
            |template: u64| effective_template_version(&web(), &v1::Task { template, ..v1::Task::default() });
        // Versions 2 and 3 differ only in their constraint.
        assert_eq!((task(1), task(2), task(3)), (1, 3, 3));
        let previous = previous_spec(&web(), &references()).unwrap();
        assert_eq!(previous.task_template.container_spec.unwrap().image, "web:2");
        // After an automatic rollback, this would be the version that failed.
        let mut restored = web();
        restored.rollout = restored.rollout.map(|rollout| v1::Rollout { automatic: true, ..rollout });
        assert_eq!(previous_spec(&restored, &references()), None);
    }
}
