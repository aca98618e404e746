//! Tests of the tables of objects.

use super::{super::to_json, *};
use wharf_proto::{
    display::{format_bytes, format_cpus, format_running, node_state, task_state},
    v1::{
        ContainerSpec, Controller, CsiSpec, Event, Node, NodeDescription, Platform, Port, PublishedPort,
        Rollout, Service, ServiceSpec, Stack, Task, TaskAddress, TaskTemplate, Volume, VolumeSpec,
    },
};

fn render(object: object::Object, wide: bool) -> String {
    object_table(&[Object { object: Some(object) }], wide).render()
}

#[test]
fn a_service_whose_tasks_have_completed_is_done() {
    let counted = |running, finished| Service { running, finished, desired: 3, ..Service::default() };
    for (service, expected) in
        [(counted(2, 0), "2/3"), (counted(1, 2), "1/3, 2 done"), (counted(0, 3), "done")]
    {
        assert_eq!(format_running(&service), expected);
    }
}

#[test]
fn a_table_of_services_fits_in_100_columns() {
    let port = |published| Port {
        target: 8000,
        published: Some(published),
        mode: "ingress".to_owned(),
        ..Port::default()
    };
    let service = |name: &str, image: &str, ports: u32| {
        let container = ContainerSpec {
            image: format!("{image}@sha256:{}", "0".repeat(64)),
            ports: (0..ports).map(|number| port(18_000 + number)).collect(),
            ..ContainerSpec::default()
        };
        let template = TaskTemplate { container: Some(container), ..TaskTemplate::default() };
        let service = Service {
            name: name.to_owned(),
            mode: "replicated".to_owned(),
            running: 10,
            desired: 12,
            spec: Some(ServiceSpec { template: Some(template), ..ServiceSpec::default() }),
            rollout: Some(Rollout { state: "updating".to_owned(), ..Rollout::default() }),
            created: 1,
            ..Service::default()
        };
        Object { object: Some(object::Object::Service(Box::new(service))) }
    };
    let services = [
        service("production-shop/frontend", "registry.example.com:5000/team/frontend:2026.12.1", 4),
        service("shop/db", "postgres:17", 0),
    ];
    let text = object_table(&services, false).render();
    assert!(text.lines().all(|line| line.chars().count() <= DEFAULT_WIDTH), "{text}");
    assert!(text.contains("frontend:2026.12.1 ") && text.contains(" postgres:17 "), "{text}");
    assert!(!text.contains("sha256"), "{text}");
    assert!(
        object_table(&services, true).render().contains("registry.example.com:5000/team/frontend:2026.12.1 ")
    );
}

#[test]
fn services_are_formatted_as_rows() {
    let everywhere = Port {
        target: 80,
        published: Some(8080),
        protocol: "tcp".to_owned(),
        mode: "ingress".to_owned(),
        ..Port::default()
    };
    let on_its_node =
        Port { mode: String::new(), host_ip: Some("127.0.0.1".to_owned()), ..everywhere.clone() };
    let ports = vec![everywhere, on_its_node];
    let container = ContainerSpec { image: "web:1".to_owned(), ports, ..ContainerSpec::default() };
    let template = TaskTemplate { container: Some(container), ..TaskTemplate::default() };
    let service = Service {
        id: "a".to_owned(),
        name: "shop/web".to_owned(),
        mode: "replicated".to_owned(),
        running: 5,
        desired: 6,
        up_to_date: 4,
        template: 2,
        spec: Some(ServiceSpec { template: Some(template), ..ServiceSpec::default() }),
        rollout: Some(Rollout { state: "updating".to_owned(), ..Rollout::default() }),
        unplaced: [(2, "1 of 1 nodes: not enough memory".to_owned())].into(),
        ..Service::default()
    };
    let expected = "\
NAME      MODE        RUNNING  IMAGE  PORTS                        ROLLOUT   AGE
shop/web  replicated  5/6      web:1  8080->80,127.0.0.1:8080->80  updating
";
    assert_eq!(render(object::Object::Service(Box::new(service.clone())), false), expected);
    let expected = "\
NAME      MODE        RUNNING  UPDATED  IMAGE  PORTS                        ROLLOUT   USED CPUS  USED MEMORY  VERSION  ID  AGE  MESSAGE
shop/web  replicated  5/6      4        web:1  8080->80,127.0.0.1:8080->80  updating                          2        a        1 of 1 nodes: not enough memory
";
    assert_eq!(render(object::Object::Service(Box::new(service)), true), expected);
}

#[test]
fn stacks_are_formatted_as_rows() {
    let stack = Stack { name: "shop".to_owned(), version: 3, running: 6, desired: 6, ..Stack::default() };
    let expected = "\
NAME  SERVICES  RUNNING  VERSION  AGE
shop  0         6/6      3
";
    assert_eq!(render(object::Object::Stack(stack), false), expected);
}

#[test]
fn digests_are_stripped_from_image_names() {
    assert_eq!(strip_digest("nginx"), "nginx");
    assert_eq!(strip_digest("nginx:1@sha256:ab"), "nginx:1");
    assert_eq!(strip_digest("r.io:5000/nginx@sha256:ab"), "r.io:5000/nginx");
    let shared = "r.io:5000/docker/docker.io/library/nginx:1.27@sha256:ab";
    assert_eq!(format_image(shared), "nginx:1.27");
    assert_eq!(format_image("r.io:5000/docker/10.0.0.1_5000/a/b:2"), "10.0.0.1:5000/a/b:2");
    assert_eq!(format_image("r.io:5000/nginx@sha256:ab"), "r.io:5000/nginx");
}

#[test]
fn a_state_of_a_newer_controller_is_shown_unchanged() {
    let task = Task { state: "migrating".to_owned(), desired: "shutdown".to_owned(), ..a_task() };
    assert_eq!(task_state(&task), "migrating");
}

fn a_task() -> Task {
    Task {
        id: "k3".to_owned(),
        name: "shop/web.1".to_owned(),
        node: "a1".to_owned(),
        node_state: "ready".to_owned(),
        state: "failed".to_owned(),
        desired: "running".to_owned(),
        image: "web:1@sha256:00ff".to_owned(),
        restarts: 4,
        template: 2,
        pid: Some(17),
        message: "image web:1\nnot found".to_owned(),
        ports: vec![PublishedPort { published: 32768, target: 80, ..PublishedPort::default() }],
        addresses: vec![TaskAddress { network: "shop_back".to_owned(), address: "10.64.4.7".to_owned() }],
        ..Task::default()
    }
}

#[test]
fn tasks_are_formatted_as_rows() {
    let task = || object::Object::Task(a_task());
    let expected = "\
NAME        NODE  STATE   RESTARTS  AGE  MESSAGE
shop/web.1  a1    failed  4              image web:1 not found
";
    assert_eq!(render(task(), false), expected);
    let expected = "\
NAME        NODE  STATE   RESTARTS  DESIRED  AGE  ADDRESSES  PORTS      IMAGE  USED CPUS  USED MEMORY  VERSION  PID  ID  MESSAGE
shop/web.1  a1    failed  4         running       10.64.4.7  32768->80  web:1                          2        17   k3  image web:1 not found
";
    assert_eq!(render(task(), true), expected);
}

#[test]
fn the_state_of_a_running_task_is_unknown_if_its_node_is_down() {
    let task = Task { state: "running".to_owned(), node_state: "down".to_owned(), ..a_task() };
    let json = to_json(&Object { object: Some(object::Object::Task(task.clone())) }).unwrap();
    assert_eq!([&json["state"], &json["reported_state"]], ["unknown", "running"]);
    assert!(render(object::Object::Task(task), false).contains("unknown"));
}

#[test]
fn a_task_with_a_restart_delay_is_waiting() {
    let delayed =
        Task { state: "ready".to_owned(), desired: "ready".to_owned(), hold_until: Some(5), ..a_task() };
    assert_eq!(task_state(&delayed), "waiting");
    for (ended_with_machine, shown) in [(false, "failed"), (true, "interrupted")] {
        assert_eq!(
            task_state(&Task { state: "failed".to_owned(), ended_with_machine, ..delayed.clone() }),
            shown
        );
    }
    // A task that an update has prepared is not delayed.
    assert_eq!(task_state(&Task { hold_until: None, ..delayed.clone() }), "ready");
    assert_eq!(
        task_state(&Task { state: "running".to_owned(), desired: "running".to_owned(), ..delayed.clone() }),
        "running"
    );
    let stopping = Task { state: "running".to_owned(), desired: "shutdown".to_owned(), ..delayed };
    assert_eq!(task_state(&stopping), "stopping");
}

#[test]
fn nodes_and_controllers_are_formatted_as_rows() {
    let description = NodeDescription {
        address: "10.0.0.1".to_owned(),
        platform: Some(Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() }),
        nano_cpus: 2_000_000_000,
        memory: 4 << 30,
        ..NodeDescription::default()
    };
    let node = Node {
        id: "1".to_owned(),
        name: "a1".to_owned(),
        state: "ready".to_owned(),
        availability: "active".to_owned(),
        tasks: 3,
        labels: [("disk".to_owned(), "ssd".to_owned())].into(),
        description: Some(description),
        ..Node::default()
    };
    let expected = "\
NAME  STATE  AVAILABILITY  TASKS  ADDRESS   AGE  MESSAGE
a1    ready  active        3      10.0.0.1
";
    assert_eq!(render(object::Object::Node(node.clone()), false), expected);
    let wide = render(object::Object::Node(node), true);
    let words = Vec::from_iter(wide.split_whitespace()).join(" ");
    assert!(words.contains(" 2 4GiB 0 (0%) ") && words.contains(" (0%) linux/amd64 "), "{wide}");
    assert!(wide.contains("disk=ssd"), "{wide}");
    let with_trouble = |trouble: &str, shutting_down| {
        let description =
            NodeDescription { trouble: trouble.to_owned(), shutting_down, ..Default::default() };
        Node { state: "ready".to_owned(), description: Some(description), ..Node::default() }
    };
    assert_eq!(node_state(&with_trouble("its disk is full", false)), "troubled");
    assert_eq!(node_state(&with_trouble("its machine shuts down", true)), "shutting down");
    assert_eq!(node_state(&with_trouble("", false)), "ready");

    let controller = Controller {
        name: "c1".to_owned(),
        address: "10.0.0.1:7400".to_owned(),
        role: "leader".to_owned(),
        reachable: true,
        version: "0.1.0".to_owned(),
        level: 2,
        cluster_level: 1,
        message: "its disk is nearly full".to_owned(),
        ..Controller::default()
    };
    let expected = "\
NAME  ROLE    VOTES  REACHABLE  BEHIND  VERSION  LEVEL   ADDRESS        AGE  MESSAGE
c1    leader  yes    yes        0       0.1.0    1 of 2  10.0.0.1:7400       its disk is nearly full
";
    assert_eq!(render(object::Object::Controller(controller), false), expected);
}

#[test]
fn amounts_are_rounded_for_display() {
    assert_eq!(format_cpus(250_000_000), "0.25");
    assert_eq!(format_bytes(512 << 20), "512MiB");
    assert_eq!(format_bytes(3 << 30), "3GiB");
}

#[test]
fn no_output_contains_the_password_of_a_volume() {
    let options = [
        ("o".to_owned(), "username=a,password=hunter2".to_owned()),
        ("s3-secret-access-key".to_owned(), "hunter2".to_owned()),
        ("remote".to_owned(), ":s3,secret_access_key=hunter2:b".to_owned()),
        ("url".to_owned(), "https://a:hunter2@nas".to_owned()),
    ]
    .into();
    let csi = CsiSpec { mount_flags: vec!["password=hunter2".to_owned()], ..CsiSpec::default() };
    let spec = VolumeSpec { options, csi: Some(csi), ..VolumeSpec::default() };
    let volumes = [("media".to_owned(), spec.clone())].into();
    let volume = Volume { spec: Some(spec), ..Volume::default() };
    for object in
        [object::Object::Volume(volume), object::Object::Stack(Stack { volumes, ..Stack::default() })]
    {
        let object = Object { object: Some(object) };
        let json = to_json(&object).unwrap().to_string();
        assert!(json.contains("username=a,password=********") && !json.contains("hunter2"), "{json}");
        assert!(!object_table(&[object], true).render().contains("hunter2"));
    }
}

#[test]
fn long_messages_are_wrapped_between_words() {
    let message = "3 of 3 nodes: constraint node.labels.disk==ssd";
    let name = "shop/web.1".to_owned();
    let message_text = message.to_owned();
    let event = Event { at: 1000, name, message: message_text, ..Event::default() };
    let objects = [Object { object: Some(object::Object::Event(event)) }];
    let text = build_table(&objects, false, Some(64)).render();
    let expected = "\
TIME                      NAME        MESSAGE
1970-01-01T00:00:01.000Z  shop/web.1  3 of 3 nodes: constraint
                                      node.labels.disk==ssd
";
    assert_eq!(text, expected);
    assert!(build_table(&objects, false, None).render().contains(message));
}

#[test]
fn events_are_formatted_as_rows() {
    let event = Event {
        at: 1000,
        kind: "node".to_owned(),
        name: "a1".to_owned(),
        action: "down".to_owned(),
        message: "no heartbeat".to_owned(),
        ..Event::default()
    };
    let expected = "\
TIME                      KIND  NAME  ACTION  MESSAGE
1970-01-01T00:00:01.000Z  node  a1    down    no heartbeat
";
    assert_eq!(render(object::Object::Event(event.clone()), false), expected);
    let repeated = render(object::Object::Event(Event { count: 3, first_at: 500, ..event }), false);
    assert!(repeated.contains("no heartbeat (3 times since 1970-01-01T00:00:00.500Z)"), "{repeated}");
}
