//! Conversion of standalone containers (the containers of `docker run`) to messages and to entries of the
//! Raft log.

use wharf_codec::{decode_command, encode_command};
use wharf_model::{
    ContainerHealth, ContainerPhase, ContainerRestart, ContainerSpec, ContainerState, Exit, Lifecycle,
    PortBinding, Protocol, PublishedPort, ServiceSpec, TaskState, TaskTemplate,
    ids::{NodeId, TaskId, Timestamp},
    level::Level,
};
use wharf_proto::{convert::check_container_name, v1};
use wharf_replicated::command::{Command, Envelope, TaskReport};

fn create_report() -> TaskReport {
    let port = |published, protocol, host_ip: Option<&str>| PublishedPort {
        published,
        target: 53,
        binding: PortBinding { protocol, host_ip: host_ip.map(|address| address.parse().unwrap()) },
    };
    let container = ContainerState {
        phase: ContainerPhase::Restarting,
        finished: Some(Timestamp(7)),
        restarts: 3,
        health: Some(ContainerHealth::Unhealthy),
        error: "no such file".to_owned(),
    };
    TaskReport {
        task: TaskId(1),
        node: NodeId(2),
        state: TaskState::Running,
        at: Timestamp(5),
        message: "".into(),
        exit: Some(Exit { code: 137, oom_killed: false, signal: Some(9) }),
        pid: None,
        ports: vec![
            port(80, Protocol::Tcp, None),
            port(81, Protocol::Tcp, Some("127.0.0.1")),
            port(82, Protocol::Udp, None),
            port(83, Protocol::Udp, Some("::1")),
        ],
        addresses: Vec::new(),
        paused: false,
        container: Some(container.into()),
        node_trouble: true,
        unhealthy: false,
        hindrances: wharf_model::Hindrances::default(),
        data: std::collections::BTreeMap::new(),
        never_started: false,
        exposed_port: None,
        image_volumes: None,
    }
}

#[test]
fn reports_about_containers_are_converted_and_stored() {
    let report = create_report();
    assert_eq!(v1::TaskReport::from(&report).into_report(report.node).unwrap(), report);
    let command = Command::ReportTasks { reports: vec![report.clone()] };
    let envelope = Envelope { at: Timestamp(9), request: None, command, audit: None };
    assert_eq!(decode_command(&encode_command(&envelope), Level::FIFTH).unwrap(), envelope);
}

#[test]
fn invalid_reports_are_rejected() {
    let find_invalid_field = |change: fn(&mut v1::TaskReport)| {
        let mut message = v1::TaskReport::from(&create_report());
        change(&mut message);
        message.into_report(NodeId(2)).unwrap_err().field
    };
    assert_eq!(
        find_invalid_field(|report| report.container.as_mut().unwrap().phase.clear()),
        "container.phase"
    );
    assert_eq!(
        find_invalid_field(|report| report.container.as_mut().unwrap().health = "ill".into()),
        "container.health"
    );
    assert_eq!(find_invalid_field(|report| report.ports[0].host_ip = "here".into()), "ports.host_ip");
    assert_eq!(find_invalid_field(|report| report.ports[0].published = 70_000), "ports");
}

fn create_template(lifecycle: Lifecycle) -> TaskTemplate {
    let container =
        ContainerSpec { image: "web:1".to_owned(), lifecycle: Some(lifecycle), ..ContainerSpec::default() };
    TaskTemplate { container, ..TaskTemplate::default() }
}

#[test]
fn settings_of_a_container_are_converted_but_not_for_services() {
    let lifecycle = Lifecycle {
        restart: ContainerRestart::OnFailure,
        max_retries: 5,
        request: b"{\"Image\":\"web:1\"}".to_vec().into(),
        summary: b"{}".to_vec().into(),
        image_name: "web:1".to_owned(),
    };
    let template = create_template(lifecycle);
    let message = v1::TaskTemplate::from(&template);
    assert_eq!(TaskTemplate::try_from(message.clone()).unwrap(), template);
    let service = v1::ServiceSpec { template: Some(message), ..v1::ServiceSpec::default() };
    assert_eq!(ServiceSpec::try_from(service).unwrap_err().field, "template.container.lifecycle");
}

#[test]
fn a_stored_request_has_a_limited_size() {
    let convert = |size: usize| {
        let request = vec![b' '; size].into();
        let message = v1::Lifecycle { request, ..v1::Lifecycle::default() };
        Lifecycle::try_from(message)
    };
    assert!(convert(1 << 20).is_ok());
    assert_eq!(convert((1 << 20) + 1).unwrap_err().field, "lifecycle.request");
}

#[test]
fn container_names_are_those_of_docker() {
    for name in ["web", "a1b2c3d4e5f6_my-long-project.name_with-more-than-63-characters-web-1", "0"] {
        assert!(check_container_name(name).is_ok(), "{name}");
    }
    for name in ["", "-web", "_web", "we b", "we/b", &"x".repeat(201)] {
        assert!(check_container_name(name).is_err(), "{name}");
    }
}
