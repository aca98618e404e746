//! The filters of `wharf get`: which have a meaning for a kind, and which objects they select.
//!
//! Controllers apply `--stack`, `--service` and `--node` only to objects that record this themselves. All
//! else is decided here, from what the user may read anyway.

use super::states::{judge, read_problems};
use crate::{
    cli::{Get, LabelFilter},
    client::{Client, into_services, list_request},
    failure::Result,
    names,
    output::find_job_result,
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_client::rollout::is_final;
use wharf_proto::{
    kinds::{Description, JOBS, Value},
    v1::{GetRequest, Kind, Object, Problem, Service, Task, object::Object as Message},
};

/// Filters that have a meaning for the listed kind.
#[derive(Default)]
pub(super) struct Filters {
    /// Request with the filters that the controller applies.
    pub(super) request: GetRequest,
    /// Request for the tasks that connect the listed objects with a node, or nodes with a stack or service.
    tasks: Option<GetRequest>,
    /// Full name of the service that the objects belong to, or that uses them.
    service: Option<String>,
    /// Name of the node that events are about.
    node: Option<String>,
    labels: Vec<LabelFilter>,
    states: Vec<String>,
    lists_jobs: bool,
}

/// Other objects on which the selection depends.
#[derive(Default)]
pub(super) struct Related {
    /// Names of the nodes, services or stacks that have one of the selected tasks.
    names: BTreeSet<String>,
    services: BTreeMap<String, Service>,
    problems: Vec<Problem>,
}

/// Returns the filters that have a meaning for a kind.
fn list_options(kind: &Description) -> &'static [&'static str] {
    match kind.kind {
        Kind::Service | Kind::Task | Kind::Node | Kind::Volume => {
            &["--stack", "--service", "--node", "--label", "--state"]
        }
        Kind::Stack => &["--stack", "--service", "--node", "--state"],
        Kind::Network => &["--stack", "--service", "--node", "--label"],
        Kind::Secret | Kind::Config => &["--stack", "--service", "--label"],
        Kind::Event => &["--stack", "--service", "--node"],
        Kind::Route => &["--stack", "--service"],
        Kind::Source | Kind::Certificate => &["--stack", "--state"],
        Kind::Controller | Kind::Registry | Kind::Account | Kind::Unspecified => &[],
    }
}

impl Filters {
    /// Takes the filters from the arguments. Those without a meaning for the kind only cause a warning,
    /// because scripts pass them.
    ///
    /// # Errors
    /// If the name of a service is unknown or ambiguous.
    pub(super) async fn resolve(client: &Client, args: &Get) -> Result<Self> {
        let kind = args.kind.kind;
        let known = list_options(args.kind);
        let accept = |option: &str, is_given: bool| {
            if is_given && !known.contains(&option) {
                let instead = match known {
                    [] => "they have no filters".to_owned(),
                    _ => format!("their filters are {}", known.join(", ")),
                };
                eprintln!(
                    "warning: {option} means nothing for {}, and is ignored; {instead}",
                    args.kind.plural
                );
            }
            known.contains(&option)
        };
        let stack = args.stack.clone().filter(|_| accept("--stack", true)).unwrap_or_default();
        let service = match args.service.as_deref().filter(|_| accept("--service", true)) {
            Some(name) => Some(names::resolve_service(client, name).await?),
            None => None,
        };
        let node = args.node.clone().filter(|_| accept("--node", true));
        let labels = if accept("--label", !args.label.is_empty()) { args.label.clone() } else { Vec::new() };
        let states = if accept("--state", !args.state.is_empty()) { args.state.clone() } else { Vec::new() };
        let request = GetRequest {
            node: node.clone().unwrap_or_default(),
            service: service.clone().unwrap_or_default(),
            stale: args.stale,
            all: args.all,
            ..names::select_stack(kind, stack)
        };
        let of_tasks = GetRequest { kind: Kind::Task.into(), all: false, ..request.clone() };
        let (request, tasks) = match kind {
            Kind::Service | Kind::Stack if !request.node.is_empty() => (request, Some(of_tasks)),
            Kind::Node if !request.stack.is_empty() || service.is_some() => {
                (GetRequest { stack: String::new(), service: String::new(), ..request }, Some(of_tasks))
            }
            Kind::Service | Kind::Task | Kind::Event => (request, None),
            _ => (GetRequest { service: String::new(), ..request }, None),
        };
        Ok(Filters { request, tasks, service, node, labels, states, lists_jobs: *args.kind == JOBS })
    }

    /// Returns whether `--state` selects.
    pub(super) fn has_states(&self) -> bool {
        !self.states.is_empty()
    }

    /// Returns whether the selection can change while the listed objects stay the same.
    pub(super) fn needs_related(&self) -> bool {
        self.tasks.is_some() || self.needs_problems() || self.needs_services()
    }

    fn needs_problems(&self) -> bool {
        self.has_states() && matches!(self.request.kind(), Kind::Service | Kind::Stack)
    }

    fn needs_services(&self) -> bool {
        match self.request.kind() {
            Kind::Task => !self.labels.is_empty(),
            Kind::Stack => self.has_states() || self.tasks.is_some(),
            _ => false,
        }
    }

    /// Reads the other objects on which the selection depends.
    ///
    /// # Errors
    /// If a request fails.
    pub(super) async fn read_related(&self, client: &Client) -> Result<Related> {
        let mut related = Related::default();
        if self.needs_services() {
            let request = GetRequest { stale: self.request.stale, ..list_request(Kind::Service) };
            let services = into_services(client.get(&request).await?);
            related.services = services.into_iter().map(|service| (service.name.clone(), service)).collect();
        }
        if let Some(request) = &self.tasks {
            let tasks: Vec<Task> = client.list(request).await?;
            let name_holder = |task: Task| match self.request.kind() {
                Kind::Node => task.node,
                Kind::Stack => match related.services.get(&task.service) {
                    Some(service) if !service.owner.is_empty() => service.owner.clone(),
                    _ => task.stack,
                },
                _ => task.service,
            };
            let names = tasks.into_iter().filter(|task| !is_final(task)).map(name_holder).collect();
            related.names = names;
        }
        if self.needs_problems() {
            related.problems = read_problems(client).await.unwrap_or_else(|| {
                eprintln!("warning: the cluster's problems cannot be read, so no state is \"failing\"");
                Vec::new()
            });
        }
        Ok(related)
    }

    /// Returns whether all filters select an object.
    pub(super) fn selects(&self, object: &Object, related: &Related) -> bool {
        let is_wanted = |state: &String| self.states.iter().any(|wanted| wanted.eq_ignore_ascii_case(state));
        self.selects_in_any_state(object, related)
            && (!self.has_states() || self.list_states(object, related).iter().any(is_wanted))
    }

    /// Keeps the selected objects. Notes explain filters that may be mistaken: if `--state` leaves none, they
    /// say which states there are.
    pub(super) fn retain(&self, objects: &mut Vec<Object>, related: &Related) {
        objects.retain(|object| self.selects_in_any_state(object, related));
        let has_comma =
            |label: &LabelFilter| label.value.iter().chain([&label.key]).any(|text| text.contains(','));
        if objects.is_empty() && self.labels.iter().any(has_comma) {
            eprintln!("note: a comma is a part of the label; to require several labels, repeat -l");
        }
        if self.request.kind() == Kind::Event && self.node.is_some() {
            eprintln!("note: --node selects the events of the node itself, and not those of its tasks");
        }
        if !self.has_states() {
            return;
        }
        let states = BTreeSet::from_iter(objects.iter().flat_map(|object| self.list_states(object, related)));
        objects.retain(|object| self.selects(object, related));
        if objects.is_empty() && !states.is_empty() {
            let lacks_ended = self.request.kind() == Kind::Task && !self.request.all;
            let more = if lacks_ended { "; --all adds the tasks that were replaced" } else { "" };
            let states = wharf_units::text::escape_value(&Vec::from_iter(states).join(", "));
            eprintln!("note: the states in this list are: {states}{more}");
        }
    }

    fn selects_in_any_state(&self, object: &Object, related: &Related) -> bool {
        let Some(message) = &object.object else { return false };
        let is_about_node = match (message, &self.node) {
            (Message::Event(event), Some(node)) => event.kind() == Some(Kind::Node) && event.name == *node,
            _ => true,
        };
        let has_label = |wanted: &LabelFilter| {
            let mut values = list_labels(message, related)
                .into_iter()
                .flatten()
                .filter_map(|labels| labels.get(&wanted.key));
            values.any(|value| wanted.value.as_ref().is_none_or(|wanted| wanted == value))
        };
        is_about_node
            && (self.tasks.is_none() || related.names.contains(&object.name()))
            && self.service.as_ref().is_none_or(|service| belongs_to(message, service))
            && self.labels.iter().all(has_label)
    }

    /// Returns the words that the table shows for the state of an object.
    fn list_states(&self, object: &Object, related: &Related) -> Vec<String> {
        if let Some(Message::Service(job)) = &object.object
            && self.lists_jobs
        {
            return vec![find_job_result(job, &related.problems)];
        }
        let judged = judge(object, related.services.values(), &related.problems).map(str::to_owned);
        let cells = object.message().map(|message| message.row().0).unwrap_or_default();
        let shown = cells.into_iter().filter_map(|cell| match (cell.heading, cell.value) {
            ("STATE" | "AVAILABILITY" | "ROLLOUT", Value::Text(state)) => Some(state),
            _ => None,
        });
        judged.into_iter().chain(shown).filter(|state| !state.is_empty()).collect()
    }
}

/// Returns whether an object has a service, or is used by it. It is true for the kinds that the controller or
/// the related tasks have selected already.
fn belongs_to(message: &Message, service: &str) -> bool {
    match message {
        Message::Stack(stack) => service.split_once('/').is_some_and(|(name, _)| name == stack.name),
        Message::Volume(volume) => volume.used_by.iter().any(|name| name == service),
        Message::File(file) => file.used_by.iter().any(|name| name == service),
        Message::Network(network) => network.services.iter().any(|member| member.service == service),
        Message::Route(route) => route.service == service,
        _ => true,
    }
}

/// Returns the sets of labels of an object. A service has its own and those of its containers, and a task
/// has those of its service.
fn list_labels<'a>(message: &'a Message, related: &'a Related) -> [Option<&'a BTreeMap<String, String>>; 2] {
    let list_for_service = |service: Option<&'a Service>| {
        let spec = service.and_then(|service| service.spec.as_ref());
        let container = spec.and_then(|spec| spec.template.as_ref()?.container.as_ref());
        [spec.map(|spec| &spec.labels), container.map(|container| &container.labels)]
    };
    match message {
        Message::Service(service) => list_for_service(Some(service)),
        Message::Task(task) => list_for_service(related.services.get(&task.service)),
        Message::Node(node) => [Some(&node.labels), node.description.as_ref().map(|machine| &machine.labels)],
        Message::Volume(volume) => [volume.spec.as_ref().map(|spec| &spec.labels), None],
        Message::Network(network) => [network.spec.as_ref().map(|spec| &spec.labels), None],
        Message::File(file) => [Some(&file.labels), None],
        _ => [None, None],
    }
}
