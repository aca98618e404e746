//! Converts tasks of services to the format of Docker's API, for `docker service ps` and `docker inspect`.

use std::collections::{BTreeMap, HashMap};

use serde_json::{Value, json};
use wharf_model::{
    DesiredState, INGRESS_NETWORK, NodeState, TaskState,
    ids::{NodeId, TaskId},
};
use wharf_proto::v1;

use super::ServiceTask;
use crate::{
    ids, networks,
    swarm::{
        describe::restore_spec,
        names::service_name,
        references::{References, with_prefix},
        schema::ServiceSpec,
        services::{effective_template_version, is_job},
        swarm_id,
    },
    times,
};

/// Describes tasks. The tasks of a service share their spec, so each spec is converted only once and then
/// cached.
pub(super) struct Describer<'a> {
    references: &'a References,
    /// Spec of each service with one of its templates, by the service's id and the template's version.
    specs: HashMap<(String, u64), ServiceSpec>,
}

/// Returns Docker's name of a task: the task `shop/web.1` of the service `shop/web` is `shop_web.1`.
pub(super) fn docker_name(task: &str, service: &str) -> String {
    format!("{}{}", service_name(service), task.strip_prefix(service).unwrap_or_default())
}

impl<'a> Describer<'a> {
    pub(super) fn new(references: &'a References) -> Self {
        Describer { references, specs: HashMap::new() }
    }

    /// Returns the spec of the service, with the template from which the task was created.
    fn spec(&mut self, task: &ServiceTask) -> &ServiceSpec {
        let ServiceTask { task, service } = task;
        let references = self.references;
        self.specs.entry((service.id.clone(), task.template)).or_insert_with(|| {
            let mut wharf_spec = service.spec.clone().unwrap_or_default();
            if let Some(version) = service.history.iter().find(|version| version.version == task.template) {
                wharf_spec.template.clone_from(&version.template);
            }
            restore_spec(&service.name, &wharf_spec, references)
        })
    }

    /// Returns the labels of the task's service.
    pub(super) fn labels(&mut self, task: &ServiceTask) -> BTreeMap<String, String> {
        self.spec(task).labels.clone()
    }

    pub(super) fn describe(&mut self, task: &ServiceTask) -> Value {
        let spec = json!(self.spec(task).task_template);
        let ServiceTask { task, service } = task;
        let node = task.node_id.parse().map_or_else(|_| String::new(), |id: NodeId| ids::node_id(id.0));
        let mut value = json!({
            "ID": swarm_id(&task.id),
            "Version": { "Index": task.since },
            "CreatedAt": times::rfc3339(task.created),
            "UpdatedAt": times::rfc3339(task.since),
            "Labels": {},
            "Spec": spec,
            "ServiceID": swarm_id(&service.id),
            "Status": describe_status(task),
            "DesiredState": desired_state(task, service),
        });
        if !node.is_empty() {
            value["NodeID"] = json!(node);
        }
        // Wharf counts slots from 1, and has 0 for the tasks of global services, which have no slot. Docker
        // also counts from 1, except for jobs, where it starts at 0.
        match task.slot {
            0 => {}
            slot if is_job(service) => value["Slot"] = json!(slot - 1),
            slot => value["Slot"] = json!(slot),
        }
        if is_job(service) {
            value["JobIteration"] = json!({ "Index": effective_template_version(service, task) });
        }
        let attachments: Vec<Value> =
            task.addresses.iter().filter_map(|address| self.attachment(address)).collect();
        if !attachments.is_empty() {
            value["NetworksAttachments"] = json!(attachments);
        }
        let devices = task.devices.iter().filter_map(|device| device.split_once('='));
        let devices: Vec<Value> = devices
            .map(|(kind, name)| json!({ "NamedResourceSpec": { "Kind": kind, "Value": name } }))
            .collect();
        if !devices.is_empty() {
            value["GenericResources"] = json!(devices);
        }
        value
    }

    fn attachment(&self, address: &v1::TaskAddress) -> Option<Value> {
        let network = self.references.networks.iter().find(|network| network.name == address.network)?;
        let settings = network.spec.clone().unwrap_or_default();
        let is_overlay = matches!(settings.driver.as_str(), "" | "overlay");
        let described = json!({
            "ID": networks::id_of(network),
            "Version": { "Index": network.created },
            "CreatedAt": times::rfc3339(network.created),
            "UpdatedAt": times::rfc3339(network.created),
            "Spec": {
                "Name": network.name,
                "Labels": settings.labels,
                "DriverConfiguration": { "Name": if is_overlay { "overlay" } else { settings.driver.as_str() } },
                "Internal": settings.internal,
                "Attachable": settings.attachable,
                "Ingress": network.name == INGRESS_NETWORK,
                "Scope": "swarm",
            },
            "DriverState": { "Name": "overlay" },
            "IPAMOptions": { "Driver": { "Name": "default" }, "Configs": [{ "Subnet": network.subnet }] },
        });
        Some(json!({ "Network": described, "Addresses": [with_prefix(&address.address, network)] }))
    }
}

/// Returns the desired state of a task. As in a swarm, tasks of jobs have `complete` instead of `running`,
/// and tasks that have ended or are on a lost node have `shutdown`. Prometheus relies on this: it keeps tasks
/// with any other desired state as scrape targets.
pub(super) fn desired_state<'a>(task: &'a v1::Task, service: &v1::Service) -> &'a str {
    // A completed task of a job keeps the desired state `complete`, so it does not count as ended here.
    let has_ended = match task.state() {
        Some(TaskState::Complete) => !is_job(service),
        state => state.is_some_and(TaskState::is_final),
    };
    let is_lost = task.node_state() == Some(NodeState::Down);
    match task.desired() {
        Some(DesiredState::Ready | DesiredState::Running) if has_ended || is_lost => "shutdown",
        Some(DesiredState::Running) if is_job(service) => "complete",
        _ => &task.desired,
    }
}

/// Describes the state of a task. Clients show `Err` as the reason why a task does not run, also if the
/// cluster has stopped it.
fn describe_status(task: &v1::Task) -> Value {
    let has_failed =
        matches!(task.state(), Some(TaskState::Failed | TaskState::Rejected | TaskState::Orphaned));
    let was_stopped = task.state() == Some(TaskState::Shutdown);
    let is_waiting = matches!(task.state(), Some(TaskState::New | TaskState::Pending));
    let exit_code = task.exit_code.unwrap_or(0);
    let error = match task.message.as_str() {
        "" if has_failed && exit_code != 0 => format!("task: non-zero exit ({exit_code})"),
        message if has_failed || was_stopped || is_waiting => message.to_owned(),
        _ => String::new(),
    };
    // The task's message is shown either as `Err` or as `Message`. In all other cases, `Message` repeats the
    // state.
    let message = if error.is_empty() && !task.message.is_empty() { &task.message } else { &task.state };
    let ports = task.ports.iter().map(|port| {
        json!({
            "Protocol": if port.protocol.is_empty() { "tcp" } else { port.protocol.as_str() },
            "TargetPort": port.target,
            "PublishedPort": port.published,
            "PublishMode": "host",
        })
    });
    let ports: Vec<Value> = ports.collect();
    let mut status = json!({
        "Timestamp": times::rfc3339(task.since),
        "State": task.state,
        "Message": message,
        "PortStatus": if ports.is_empty() { json!({}) } else { json!({ "Ports": ports }) },
    });
    if !error.is_empty() {
        status["Err"] = json!(error);
    }
    if !task.node_id.is_empty() {
        let container = task.id.parse().map_or_else(|_| String::new(), |id: TaskId| ids::container_id(id));
        status["ContainerStatus"] =
            json!({ "ContainerID": container, "PID": task.pid.unwrap_or(0), "ExitCode": exit_code });
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::references::tests::references;
    use std::sync::Arc;

    fn task(change: impl FnOnce(&mut v1::Task)) -> ServiceTask {
        let version = |version: u64, image: &str| {
            let container = v1::ContainerSpec { image: image.to_owned(), ..v1::ContainerSpec::default() };
            let template = v1::TaskTemplate { container: Some(container), ..v1::TaskTemplate::default() };
            v1::TemplateVersion { version, template: Some(template), ..v1::TemplateVersion::default() }
        };
        let mut task = v1::Task {
            id: "6".to_owned(),
            name: "shop/web.2".to_owned(),
            service: "shop/web".to_owned(),
            node_id: "1".to_owned(),
            slot: 2,
            template: 1,
            state: "running".to_owned(),
            desired: "running".to_owned(),
            addresses: vec![v1::TaskAddress {
                network: "shop_back".to_owned(),
                address: "10.64.4.7".to_owned(),
            }],
            ..v1::Task::default()
        };
        change(&mut task);
        let service = v1::Service {
            id: "5".to_owned(),
            name: "shop/web".to_owned(),
            mode: "replicated".to_owned(),
            template: 2,
            history: vec![version(1, "web:1"), version(2, "web:2")],
            ..v1::Service::default()
        };
        ServiceTask { task, service: Arc::new(service) }
    }

    #[test]
    fn tasks_have_all_fields_that_clients_read() {
        let references = references();
        let described = Describer::new(&references).describe(&task(|_| ()));
        assert_eq!(described["Spec"]["ContainerSpec"]["Image"], "web:1", "a task keeps its template");
        assert_eq!((&described["Slot"], &described["NodeID"]), (&json!(2), &json!(ids::node_id(1))));
        assert_eq!(described["ServiceID"], ids::swarm_id(5));
        let attachment = &described["NetworksAttachments"][0];
        assert_eq!(attachment["Network"]["ID"], references.network_id("shop_back"));
        assert_eq!(attachment["Addresses"], json!(["10.64.4.7/18"]));
        assert_eq!(described["Status"]["State"], "running");
        assert_eq!(described["Status"]["ContainerStatus"]["ContainerID"], ids::container_id(TaskId(6)));
        assert_eq!(docker_name("shop/web.2", "shop/web"), "shop_web.2");
    }

    #[test]
    fn clients_see_why_a_task_does_not_run() {
        let error = |state: &str, message: &str, code: Option<i32>| {
            let task = task(|task| {
                state.clone_into(&mut task.state);
                message.clone_into(&mut task.message);
                task.exit_code = code;
            });
            describe_status(&task.task)["Err"].clone()
        };
        assert_eq!(error("failed", "", Some(3)), "task: non-zero exit (3)");
        assert_eq!(
            error("pending", "1 of 1 nodes: not enough memory", None),
            "1 of 1 nodes: not enough memory"
        );
        assert_eq!(error("shutdown", "replaced by an update", Some(143)), "replaced by an update");
        assert_eq!(error("preparing", "pulling the image", None), Value::Null);
    }

    #[test]
    fn tasks_of_jobs_have_other_slots_and_desired_states() {
        let mut job = task(|task| task.template = 2);
        Arc::make_mut(&mut job.service).mode = "replicated-job".to_owned();
        let described = Describer::new(&references()).describe(&job);
        assert_eq!((&described["Slot"], &described["JobIteration"]), (&json!(1), &json!({ "Index": 2 })));
        assert_eq!(described["DesiredState"], "complete");
    }

    #[test]
    fn tasks_that_cannot_run_any_more_are_not_desired() {
        let desired = |state: &str, node_state: &str| {
            let ServiceTask { task, service } = task(|task| {
                state.clone_into(&mut task.state);
                node_state.clone_into(&mut task.node_state);
            });
            desired_state(&task, &service).to_owned()
        };
        assert_eq!([desired("running", "ready"), desired("running", "unknown")], ["running"; 2]);
        assert_eq!(
            [desired("running", "down"), desired("orphaned", ""), desired("failed", "ready")],
            ["shutdown"; 3]
        );
    }
}
