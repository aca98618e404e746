//! Creates the objects that the fake control API returns.

use wharf_proto::v1::{
    Controller, Event, Network, NetworkMember, NetworkPart, NetworkSpec, Node, Object, PlanStackResponse,
    PlannedChange, PlannedPlacement, Service, Stack, Task, object,
};

pub(crate) fn node(name: &str, state: &str) -> Object {
    let node = Node {
        id: format!("id-{name}"),
        name: name.to_owned(),
        state: state.to_owned(),
        availability: "active".to_owned(),
        ..Node::default()
    };
    Object { object: Some(object::Object::Node(node)) }
}

pub(crate) fn controller(name: &str, role: &str) -> Object {
    let controller = Controller {
        id: format!("id-{name}"),
        name: name.to_owned(),
        role: role.to_owned(),
        reachable: true,
        ..Controller::default()
    };
    Object { object: Some(object::Object::Controller(controller)) }
}

pub(crate) fn controller_at(name: &str, address: &str) -> Object {
    let mut object = controller(name, "voter");
    if let Some(object::Object::Controller(controller)) = &mut object.object {
        address.clone_into(&mut controller.address);
    }
    object
}

/// Returns a stack in version 3.
pub(crate) fn stack(name: &str) -> Object {
    let stack = Stack { name: name.to_owned(), version: 3, ..Stack::default() };
    Object { object: Some(object::Object::Stack(stack)) }
}

/// Returns an event of a task, which happened `seconds` after the start of 1970.
pub(crate) fn event(sequence: u64, seconds: u64, name: &str, action: &str) -> Object {
    let event = Event {
        sequence,
        at: seconds * 1000,
        kind: "task".to_owned(),
        name: name.to_owned(),
        action: action.to_owned(),
        ..Event::default()
    };
    Object { object: Some(object::Object::Event(event)) }
}

/// Returns a replicated service without a rollout. All its running tasks have the current version.
pub(crate) fn service(name: &str, running: u32, desired: u32) -> Object {
    let (stack, _) = name.split_once('/').expect("full names");
    let service = Service {
        id: format!("id-{name}"),
        stack: stack.to_owned(),
        owner: stack.to_owned(),
        name: name.to_owned(),
        mode: "replicated".to_owned(),
        template: 1,
        running,
        desired,
        up_to_date: running,
        ..Service::default()
    };
    Object { object: Some(object::Object::Service(Box::new(service))) }
}

/// Returns an overlay network of a stack with these services.
pub(crate) fn network(name: &str, stack: &str, services: &[&str]) -> Object {
    let member = |(number, service): (usize, &&str)| NetworkMember {
        service_id: format!("id-{service}"),
        service: (*service).to_owned(),
        address: format!("10.64.0.{}", number + 2),
    };
    let node_subnet =
        NetworkPart { node_id: "id-a1".to_owned(), node: "a1".to_owned(), subnet: "10.64.4.0/24".to_owned() };
    let network = Network {
        name: name.to_owned(),
        stack: stack.to_owned(),
        spec: Some(NetworkSpec { driver: "overlay".to_owned(), internal: true, ..NetworkSpec::default() }),
        vni: 4097,
        subnet: "10.64.0.0/18".to_owned(),
        parts: vec![node_subnet],
        services: services.iter().enumerate().map(member).collect(),
        ..Network::default()
    };
    Object { object: Some(object::Object::Network(network)) }
}

/// Returns a task. Its name determines its service and slot.
pub(crate) fn task(name: &str, id: &str, state: &str, message: &str) -> Object {
    let (service, slot) = name.rsplit_once('.').expect("full names");
    let task = Task {
        id: id.to_owned(),
        name: name.to_owned(),
        service: service.to_owned(),
        stack: service.split_once('/').expect("full names").0.to_owned(),
        slot: slot.parse().expect("a number"),
        template: 1,
        state: state.to_owned(),
        desired: "running".to_owned(),
        message: message.to_owned(),
        ..Task::default()
    };
    Object { object: Some(object::Object::Task(task)) }
}

/// Returns a plan that creates a service with one task.
pub(crate) fn plan(version: u64, service: &str) -> PlanStackResponse {
    PlanStackResponse {
        version,
        changes: vec![PlannedChange {
            service: service.to_owned(),
            action: "create".to_owned(),
            tasks: 1,
            ..PlannedChange::default()
        }],
        placements: vec![PlannedPlacement {
            service: service.to_owned(),
            task: format!("{service}.1"),
            node: "a1".to_owned(),
        }],
        ..PlanStackResponse::default()
    }
}
