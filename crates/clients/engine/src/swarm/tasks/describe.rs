//! Converts tasks of services to the format of Docker's API, for `docker service ps` and `docker inspect`.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Serialize;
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
        services::{effective_template_version, is_job},
        swarm_id,
    },
    times,
};

/// Describes tasks. They share their specs and networks, so each of these is converted only once.
pub(super) struct Describer<'a> {
    /// Spec of each service with one of its templates, by the service's id and the template's version.
    specs: HashMap<&'a str, BTreeMap<u64, SharedSpec>>,
    /// Networks of the tasks with their descriptions, by name.
    networks: HashMap<&'a str, (&'a v1::Network, Value)>,
}

/// Settings that the tasks of one template have in common.
struct SharedSpec {
    labels: BTreeMap<String, String>,
    template: Value,
}

/// Task in Docker's format.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DescribedTask<'a> {
    created_at: String,
    desired_state: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    generic_resources: Vec<Value>,
    #[serde(rename = "ID")]
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    job_iteration: Option<Version>,
    labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    networks_attachments: Vec<Attachment<'a>>,
    #[serde(rename = "NodeID", skip_serializing_if = "Option::is_none")]
    node_id: Option<String>,
    #[serde(rename = "ServiceID")]
    service_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot: Option<u64>,
    spec: Option<&'a Value>,
    status: Value,
    updated_at: String,
    version: Version,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Version {
    index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Attachment<'a> {
    addresses: [String; 1],
    network: &'a Value,
}

/// Returns Docker's name of a task: the task `shop/web.1` of the service `shop/web` is `shop_web.1`.
pub(super) fn docker_name(task: &str, service: &str) -> String {
    format!("{}{}", service_name(service), task.strip_prefix(service).unwrap_or_default())
}

impl<'a> Describer<'a> {
    /// Prepares the descriptions of `tasks`.
    pub(super) fn new(references: &'a References, tasks: &[&'a ServiceTask]) -> Self {
        let mut describer = Describer { specs: HashMap::new(), networks: HashMap::new() };
        for &ServiceTask { task, service } in tasks {
            let versions = describer.specs.entry(service.id.as_str()).or_default();
            versions.entry(task.template).or_insert_with(|| convert_spec(service, task.template, references));
        }
        let addresses = tasks.iter().flat_map(|found| &found.task.addresses);
        let used = BTreeSet::from_iter(addresses.map(|address| &address.network));
        for network in references.networks.iter().filter(|network| used.contains(&network.name)) {
            describer.networks.insert(network.name.as_str(), (network, describe_network(network)));
        }
        describer
    }

    fn find_spec(&self, task: &ServiceTask) -> Option<&SharedSpec> {
        self.specs.get(task.service.id.as_str())?.get(&task.task.template)
    }

    /// Returns the labels of the task's service.
    pub(super) fn get_labels(&self, task: &ServiceTask) -> &BTreeMap<String, String> {
        static NO_LABELS: BTreeMap<String, String> = BTreeMap::new();
        self.find_spec(task).map_or(&NO_LABELS, |spec| &spec.labels)
    }

    pub(super) fn describe(&self, task: &ServiceTask) -> DescribedTask<'_> {
        let spec = self.find_spec(task).map(|spec| &spec.template);
        let ServiceTask { task, service } = task;
        let attachments = task.addresses.iter().filter_map(|address| {
            let (network, described) = self.networks.get(address.network.as_str())?;
            Some(Attachment { addresses: [with_prefix(&address.address, network)], network: described })
        });
        let devices = task.devices.iter().filter_map(|device| device.split_once('='));
        DescribedTask {
            created_at: times::rfc3339(task.created),
            desired_state: desired_state(task, service).to_owned(),
            generic_resources: devices
                .map(|(kind, name)| json!({ "NamedResourceSpec": { "Kind": kind, "Value": name } }))
                .collect(),
            id: swarm_id(&task.id),
            job_iteration: is_job(service)
                .then(|| Version { index: effective_template_version(service, task) }),
            labels: BTreeMap::new(),
            networks_attachments: attachments.collect(),
            node_id: task.node_id.parse().ok().map(|id: NodeId| ids::node_id(id.0)),
            service_id: swarm_id(&service.id),
            // Wharf counts slots from 1, and has 0 for the tasks of global services, which have no slot.
            // Docker also counts from 1, except for jobs, where it starts at 0.
            slot: (task.slot != 0).then(|| u64::from(task.slot) - u64::from(is_job(service))),
            spec,
            status: describe_status(task),
            updated_at: times::rfc3339(task.since),
            version: Version { index: task.since },
        }
    }
}

/// Converts the spec of a service, with the template of this version.
fn convert_spec(service: &v1::Service, template: u64, references: &References) -> SharedSpec {
    let mut wharf_spec = service.spec.clone().unwrap_or_default();
    if let Some(version) = service.history.iter().find(|version| version.version == template) {
        wharf_spec.template.clone_from(&version.template);
    }
    let spec = restore_spec(&service.name, &wharf_spec, references);
    SharedSpec { template: json!(spec.task_template), labels: spec.labels }
}

fn describe_network(network: &v1::Network) -> Value {
    let settings = network.spec.clone().unwrap_or_default();
    let is_overlay = matches!(settings.driver.as_str(), "" | "overlay");
    json!({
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
    })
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
        let task = task(|_| ());
        let described = json!(Describer::new(&references, &[&task]).describe(&task));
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
        let references = references();
        let described = json!(Describer::new(&references, &[&job]).describe(&job));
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
