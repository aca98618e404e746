//! Tests of the agent's session, with controllers of the test.
//!
//! `send_welcome(term, number)` accepts a session with this number, as the leader of this term. Assignments
//! have sequence numbers from 1 in each session. Term, session and sequence number are the generation of an
//! assignment.

use std::convert::Infallible;
use std::io::Write;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use wharf_agent::controllers::session::Session;
use wharf_agent::controllers::streams::Streams;
use wharf_identity::{Authority, CredentialsCell, Dialer, Role};
use wharf_model::TaskState;
use wharf_proto::v1::controller_message::Message;
use wharf_proto::v1::open_stream::What;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{
    ContainerSpec, Controllers, Ended, Interaction, Kill, LogsRequest, NodeDescription, OpenStream, Redirect,
    TaskInteraction, TaskLogs, interaction,
};

use crate::support::controller::{self, Controller, OpenedStream, create_authority, create_credentials};
use crate::support::fakes::Node;
use crate::support::real_node::{task, with_desired_state};
use crate::support::{wait_until, with_deadline};

/// An agent with fakes that has a session with these controllers.
struct Agent {
    node: Node,
    dialer: Dialer,
    description_sender: watch::Sender<NodeDescription>,
    session: JoinHandle<Infallible>,
}

impl Agent {
    async fn start(authority: &Arc<Authority>, controllers: &[&Controller]) -> Self {
        let node = Node::new().await;
        let addresses: Vec<String> =
            controllers.iter().map(|controller| controller.address.clone()).collect();
        let cell = CredentialsCell::new(create_credentials(authority, Role::Agent, "2"));
        let dialer = Dialer::new(addresses.clone(), cell);
        let description = NodeDescription { hostname: "node-1".into(), ..NodeDescription::default() };
        let (description_sender, description) = watch::channel(description);
        let session = Session {
            worker: node.worker.clone(),
            reports: node.reports.clone(),
            dialer: dialer.clone(),
            store: node.store.clone(),
            join_addresses: addresses,
            description,
            seen_address: watch::Sender::default(),
            // The tests build no images.
            streams: Streams::new(node.worker.clone(), None, None),
            proxy: None,
            floating_address: Arc::new(wharf_agent::network::floating::FloatingAddress::load(
                node.dir.path(),
            )),
        };
        Agent { node, dialer, description_sender, session: tokio::spawn(session.run()) }
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.session.abort();
    }
}

fn web(id: u64) -> wharf_proto::v1::AssignedTask {
    task(id, ContainerSpec { image: "web:1".into(), ..ContainerSpec::default() })
}

#[tokio::test]
async fn tasks_are_assigned_run_and_reported() {
    let authority = create_authority();
    let controller = Controller::start(&authority).await;
    let agent = Agent::start(&authority, &[&controller]).await;
    let mut session = controller.next_session().await;
    assert_eq!(session.hello.description.as_ref().unwrap().hostname, "node-1");
    assert_eq!(session.hello.held, None);
    session.send_welcome(3, 1).await;
    session.send_full_assignment(vec![web(1)]).await;
    let report = session.wait_for_state("1", "running").await;
    // The first process id of the fake runtime.
    assert_eq!(report.pid, Some(1000));
    // A heartbeat contains the sequence number of the assignment that the agent has.
    assert_eq!(session.receive_heartbeat().await, 1);
    session.send_difference(vec![web(2), with_desired_state(&web(1), "shutdown")], &[]).await;
    session.wait_for_state("1", "shutdown").await;
    assert_eq!(agent.node.worker.generation(), session_generation(3, 1, 2));
    session.send_difference(Vec::new(), &["1"]).await;
    wait_until("the first task to be removed", || {
        !agent.node.worker.states().contains_key(&wharf_model::ids::TaskId(1))
    })
    .await;
}

#[tokio::test]
async fn changes_of_the_description_are_sent() {
    let authority = create_authority();
    let controller = Controller::start(&authority).await;
    let agent = Agent::start(&authority, &[&controller]).await;
    let mut session = controller.next_session().await;
    session.send_welcome(1, 1).await;
    agent.description_sender.send_modify(|description| description.wireguard_key = "new".to_owned());
    assert_eq!(session.receive_description().await.wireguard_key, "new");
    drop(session);
    assert_eq!(controller.next_session().await.hello.description.unwrap().wireguard_key, "new");
}

fn session_generation(term: u64, session: u64, sequence: u64) -> wharf_proto::v1::Generation {
    wharf_proto::v1::Generation { term, session, sequence }
}

#[tokio::test]
async fn reports_without_acknowledgement_are_sent_again_in_the_next_session() {
    let authority = create_authority();
    let controller = Controller::start(&authority).await;
    let agent = Agent::start(&authority, &[&controller]).await;
    let mut session = controller.next_session().await;
    session.send_welcome(1, 1).await;
    session.send_full_assignment(vec![web(1)]).await;
    // Without an acknowledgement, no more reports are sent.
    let (sequence, reports) = session.receive_reports().await;
    assert_eq!((sequence, reports[0].task.as_str()), (1, "1"));
    agent.node.wait_for_state(1, TaskState::Running).await;
    drop(session);
    let mut session = controller.next_session().await;
    assert_eq!(session.hello.held, Some(session_generation(1, 1, 1)));
    session.send_welcome(1, 2).await;
    let (sequence, reports) = session.receive_reports().await;
    assert_eq!((sequence, reports.len(), reports[0].state.as_str()), (1, 1, "running"));
    session.acknowledge_reports(1).await;
    session.send_full_assignment(vec![web(1)]).await;
    assert_eq!(agent.node.runtime.created.lock().len(), 1, "the task was not started again");
}

#[tokio::test]
async fn a_gap_starts_a_new_session_and_a_deposed_leader_changes_nothing() {
    let authority = create_authority();
    let controller = Controller::start(&authority).await;
    let agent = Agent::start(&authority, &[&controller]).await;
    let mut session = controller.next_session().await;
    session.send_welcome(5, 1).await;
    session.send_full_assignment(vec![web(1)]).await;
    session.wait_for_state("1", "running").await;
    // Skips a sequence number, so that the agent detects a missing assignment.
    session.next_generation();
    session.send_difference(Vec::new(), &["1"]).await;
    session.wait_until_ended().await;

    let mut deposed = controller.next_session().await;
    // The term of this leader is lower than term 5, which the agent has seen.
    deposed.send_welcome(4, 9).await;
    deposed.send_full_assignment(Vec::new()).await;
    deposed.wait_until_ended().await;

    let mut session = controller.next_session().await;
    session.send_welcome(6, 1).await;
    // An assignment of another session is rejected.
    let stray =
        wharf_proto::v1::AssignmentFull { generation: Some(session_generation(5, 1, 99)), tasks: Vec::new() };
    session.send(Message::Full(stray)).await;
    session.wait_until_ended().await;
    assert_eq!(agent.node.status(1).unwrap().state, TaskState::Running);
    assert_eq!(agent.node.worker.generation(), session_generation(5, 1, 1));
}

#[tokio::test]
async fn redirects_are_followed_and_another_controller_is_used_when_one_fails() {
    let authority = create_authority();
    let first = Controller::start(&authority).await;
    let second = Controller::start(&authority).await;
    let agent = Agent::start(&authority, &[&first]).await;
    let session = first.next_session().await;
    session.send(Message::Redirect(Redirect { leader: second.address.clone() })).await;
    let mut session = second.next_session().await;
    session.send_welcome(1, 1).await;
    let addresses = vec![first.address.clone(), second.address.clone()];
    session.send(Message::Controllers(Controllers { addresses: addresses.clone() })).await;
    session.send_full_assignment(vec![web(1)]).await;
    session.wait_for_state("1", "running").await;
    assert_eq!(agent.node.store.controllers().unwrap(), addresses);
    drop((session, second));
    let mut session = first.next_session().await;
    session.send_welcome(2, 1).await;
    session.send_full_assignment(vec![web(1)]).await;
    session.wait_for_state("1", "running").await;
    assert_eq!(agent.dialer.addresses()[0], first.address);
}

#[tokio::test]
async fn controllers_given_with_join_are_tried_again_when_no_other_is_reachable() {
    let authority = create_authority();
    let first = Controller::start(&authority).await;
    let given = Controller::start(&authority).await;
    // This controller is dropped, and thereby stopped, at the end of the line.
    let unreachable = Controller::start(&authority).await.address.clone();
    let agent = Agent::start(&authority, &[&first, &given]).await;
    let mut session = first.next_session().await;
    session.send_welcome(1, 1).await;
    session.send(Message::Controllers(Controllers { addresses: vec![unreachable.clone()] })).await;
    wait_until("the agent to have only that address", || agent.dialer.addresses() == [unreachable.as_str()])
        .await;
    drop((session, first));
    given.next_session().await.send_welcome(2, 1).await;
}

#[tokio::test]
async fn an_agent_whose_identity_is_in_use_keeps_its_containers() {
    let (controller, agent, session) = start_web().await;
    drop(session);
    // The controller refuses the session as long as another agent seems to use the identity. The agent
    // retries.
    for _ in 0..2 {
        controller.next_session().await.refuse(tonic::Status::already_exists("in use")).await;
    }
    let mut session = controller.next_session().await;
    session.send_welcome(1, 2).await;
    session.send_full_assignment(vec![web(1)]).await;
    session.wait_for_state("1", "running").await;
    assert_eq!(agent.node.runtime.created.lock().len(), 1);
}

#[tokio::test]
async fn tasks_continue_without_controllers_and_their_end_is_reported_later() {
    let authority = create_authority();
    let controller = Controller::start(&authority).await;
    let agent = Agent::start(&authority, &[&controller]).await;
    let mut session = controller.next_session().await;
    session.send_welcome(1, 1).await;
    session.send_full_assignment(vec![web(1), web(2)]).await;
    session.wait_for_state("1", "running").await;
    agent.node.wait_for_state(2, TaskState::Running).await;
    drop((session, controller));
    // The container of task 2 exits with code 4.
    agent.node.runtime.end(2, 4);
    agent.node.wait_for_state(2, TaskState::Failed).await;
    assert_eq!(agent.node.runtime.running(), ["1"]);
    let controller = Controller::start(&authority).await;
    agent.dialer.set_addresses(vec![controller.address.clone()]);
    let mut session = controller.next_session().await;
    session.send_welcome(2, 1).await;
    let (_, reports) = session.receive_reports().await;
    let states: Vec<_> = reports.iter().map(|r| (r.task.as_str(), r.state.as_str(), r.exit_code)).collect();
    assert_eq!(states, [("1", "running", None), ("2", "failed", Some(4))]);
}

fn write_log(node: &Node, task: &str, lines: std::ops::Range<u32>) {
    let directory = node.dir.path().join("logs").join(task);
    std::fs::create_dir_all(&directory).unwrap();
    let mut file =
        std::fs::File::options().append(true).create(true).open(directory.join("json.log")).unwrap();
    for n in lines {
        let time = format!("2026-01-02T03:04:{:02}.5Z", n % 60);
        writeln!(file, "{{\"log\":\"line {n}\\n\",\"stream\":\"stderr\",\"time\":\"{time}\"}}").unwrap();
    }
}

/// Starts an agent that runs the task `web(1)`, and returns it with its controller and their session.
async fn start_web() -> (Controller, Agent, controller::Session) {
    let authority = create_authority();
    let controller = Controller::start(&authority).await;
    let agent = Agent::start(&authority, &[&controller]).await;
    let mut session = controller.next_session().await;
    session.send_welcome(1, 1).await;
    session.send_full_assignment(vec![web(1)]).await;
    session.wait_for_state("1", "running").await;
    (controller, agent, session)
}

/// Returns a request of a controller for a stream with the id `s`.
fn open_stream(what: What) -> Message {
    Message::OpenStream(OpenStream { stream_id: "s".into(), what: Some(what), ..Default::default() })
}

async fn lines(answer: &mut OpenedStream, count: usize) -> Vec<String> {
    let mut all = Vec::new();
    while all.len() < count {
        match with_deadline("a line", answer.inbound.message()).await.unwrap().unwrap().data.unwrap() {
            Data::Log(log) => {
                assert_eq!((log.node.as_str(), log.stream.as_str()), ("node-1", "stderr"));
                all.push(format!("{} {}", log.task, String::from_utf8_lossy(&log.line)));
            }
            other => panic!("unexpected: {other:?}"),
        }
    }
    all
}

#[tokio::test]
async fn logs_are_sent_on_request() {
    let (controller, agent, session) = start_web().await;
    write_log(&agent.node, "1", 0..30);
    let request_logs = |task: &str, options: LogsRequest| {
        open_stream(What::Logs(TaskLogs { task: task.into(), options: Some(options) }))
    };
    let check_stream_id = |answer: Option<Data>| assert_eq!(answer, Some(Data::StreamId("s".into())));

    session.send(request_logs("1", LogsRequest { tail: Some(2), ..LogsRequest::default() })).await;
    let mut answer = controller.next_stream().await;
    check_stream_id(answer.inbound.message().await.unwrap().unwrap().data);
    assert_eq!(lines(&mut answer, 2).await, ["shop/web.1 line 28", "shop/web.1 line 29"]);
    assert!(with_deadline("the end", answer.inbound.message()).await.unwrap().is_none());

    session.send(request_logs("1", LogsRequest { accepts_batches: true, ..LogsRequest::default() })).await;
    let mut answer = controller.next_stream().await;
    check_stream_id(answer.inbound.message().await.unwrap().unwrap().data);
    let data = with_deadline("a batch", answer.inbound.message()).await.unwrap().unwrap().data;
    let Some(Data::Log(batch)) = data else { panic!("unexpected: {data:?}") };
    assert_eq!((batch.lines.len(), batch.origins.len()), (30, 1));
    assert_eq!((&*batch.origins[0].stream, &*batch.lines[29].text), ("stderr", &b"line 29"[..]));
    assert!(with_deadline("the end", answer.inbound.message()).await.unwrap().is_none());

    // Line 27 was written at 2026-01-02T03:04:27.5Z. The first number is 03:04:05 of that day, in
    // milliseconds since 1970.
    let since = 1_767_323_045_000 + 27_000 - 5_000 + 500;
    session
        .send(request_logs("shop/web.1", LogsRequest { since, follow: true, ..LogsRequest::default() }))
        .await;
    let mut answer = controller.next_stream().await;
    check_stream_id(answer.inbound.message().await.unwrap().unwrap().data);
    assert_eq!(lines(&mut answer, 3).await.len(), 3);
    write_log(&agent.node, "1", 30..31);
    assert_eq!(lines(&mut answer, 1).await, ["shop/web.1 line 30"]);
    // The stream ends with the task.
    agent.node.runtime.end(1, 0);
    assert!(with_deadline("the end", answer.inbound.message()).await.unwrap().is_none());

    session.send(request_logs("99", LogsRequest::default())).await;
    let mut answer = controller.next_stream().await;
    check_stream_id(answer.inbound.message().await.unwrap().unwrap().data);
    let error = with_deadline("an error", answer.inbound.message()).await.unwrap().unwrap().data;
    assert_eq!(error, Some(Data::Error("task 99 is not on this node".into())));
}

#[tokio::test]
async fn a_stream_ends_when_its_reader_closes_it() {
    let (controller, agent, session) = start_web().await;
    write_log(&agent.node, "1", 0..5);
    let logs =
        TaskLogs { task: "1".into(), options: Some(LogsRequest { follow: true, ..LogsRequest::default() }) };
    session.send(open_stream(What::Logs(logs))).await;
    let mut answer = controller.next_stream().await;
    answer.inbound.message().await.unwrap();
    lines(&mut answer, 5).await;
    // The controller closes its side of the stream.
    drop(answer.outbound);
    let end = async { while let Ok(Some(_)) = answer.inbound.message().await {} };
    with_deadline("the stream's end", end).await;
}

#[tokio::test]
async fn a_hundred_short_logs_can_be_requested_at_once() {
    let (controller, agent, session) = start_web().await;
    write_log(&agent.node, "1", 0..1);
    let mut answers = Vec::new();
    for _ in 0..100 {
        session.send(open_stream(What::Logs(TaskLogs { task: "1".into(), options: None }))).await;
        answers.push(controller.next_stream().await);
    }
    for answer in &mut answers {
        answer.inbound.message().await.unwrap();
        assert_eq!(lines(answer, 1).await, ["shop/web.1 line 0"]);
    }
}

#[tokio::test]
async fn tasks_can_be_controlled_while_many_clients_read_logs() {
    let (controller, agent, session) = start_web().await;
    write_log(&agent.node, "1", 0..1);
    let options = Some(LogsRequest { follow: true, ..LogsRequest::default() });
    let logs = What::Logs(TaskLogs { task: "1".into(), options });
    let mut readers = Vec::new();
    // The first answer is the id of the stream. The second one is a line of the log, or an error when too
    // many read.
    loop {
        session.send(open_stream(logs.clone())).await;
        let mut answer = controller.next_stream().await;
        answer.inbound.message().await.unwrap();
        let second = with_deadline("an answer", answer.inbound.message()).await.unwrap().unwrap().data;
        readers.push(answer);
        if matches!(second, Some(Data::Error(_))) {
            break;
        }
    }
    assert_eq!(readers.len(), wharf_proto::interact::MAX_NODE_STREAMS + 1);
    let kill = Interaction {
        what: Some(interaction::What::Kill(Kill { signal: 9, stop: None })),
        ..Default::default()
    };
    session
        .send(open_stream(What::Interaction(TaskInteraction {
            task: "1".into(),
            interaction: Some(kill),
            ..TaskInteraction::default()
        })))
        .await;
    let mut answer = controller.next_stream().await;
    answer.inbound.message().await.unwrap();
    let result = with_deadline("the result", answer.inbound.message()).await.unwrap().unwrap().data;
    assert_eq!(result, Some(Data::Server(Frame::Ended(Ended::default()).into())));
}
