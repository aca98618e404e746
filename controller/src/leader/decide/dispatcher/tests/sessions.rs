//! Tests of sessions, the connections between agents and the leader: which messages agents are sent, how
//! their reports are acknowledged, and which agents get no session.

use super::*;
use wharf_model::TaskState;
use wharf_proto::v1::{OpenStream, ReportsTaken};

fn list_kinds(messages: &[Message]) -> Vec<&'static str> {
    let kind = |message: &Message| match message {
        Message::Welcome(_) => "welcome",
        Message::Controllers(_) => "controllers",
        Message::Full(_) => "full",
        Message::Difference(_) => "difference",
        Message::ReportsTaken(_) => "taken",
        Message::HeartbeatTaken(_) => "heartbeat",
        Message::OpenStream(_) => "open",
        Message::File(_) => "file",
        Message::RemoveVolumes(_) => "remove volumes",
        Message::Redirect(_) => "redirect",
        Message::Pace(_) => "pace",
        Message::NetworkNews(_) => "networks",
        Message::TasksReleased(_) => "released",
        Message::Registries(_) => "registries",
        Message::LoadQuery(_) => "load query",
        Message::ProxyNews(_) => "proxy",
        Message::FloatingAddress(_) => "floating address",
    };
    messages.iter().map(kind).collect()
}

#[test]
fn a_session_starts_with_the_full_assignment_and_continues_with_differences() {
    let (mut cluster, nodes) = TestCluster::new(2);
    let first = cluster.take_messages(nodes[0]);
    assert_eq!(list_kinds(&first), ["welcome", "controllers", "networks", "registries", "full"]);
    let Message::Welcome(welcome) = &first[0] else { panic!("{first:?}") };
    assert_eq!((welcome.term, welcome.session, welcome.node_name.as_str()), (1, 1, "n0"));
    // Heartbeat intervals differ by up to 20 %, so that agents do not all send at the same moment.
    assert!(welcome.heartbeat >= 800 && welcome.heartbeat <= 1000 && welcome.ttl == 5000);
    assert_eq!(cluster.take_messages(nodes[0]), []);

    cluster.dispatcher.take_effects();
    let task = cluster.place(nodes[0]);
    let effects = cluster.dispatcher.take_effects();
    assert_eq!((effects.ready_sessions, effects.has_commands), (vec![cluster.key(nodes[0])], false));
    assert_eq!(list_kinds(&cluster.take_messages(nodes[0])), ["difference"]);
    cluster.send_heartbeat(nodes[0]);
    assert_eq!(list_kinds(&cluster.take_messages(nodes[0])), ["heartbeat"]);

    // An agent's own reports are not sent back to it.
    cluster.report(nodes[0], 1, task, "running");
    cluster.apply_proposals();
    assert_eq!(list_kinds(&cluster.take_messages(nodes[0])), ["taken"]);
    assert_eq!(cluster.state.task(task).unwrap().status.state, TaskState::Running);

    // The leader calls this if the dispatcher may have missed events.
    cluster.dispatcher.resync(&cluster.state);
    assert_eq!(list_kinds(&cluster.take_messages(nodes[0])), ["networks", "registries", "full"]);
}

#[test]
fn reports_are_acknowledged_only_when_they_are_committed() {
    let (mut cluster, nodes) = TestCluster::new(2);
    let tasks = [cluster.place(nodes[0]), cluster.place(nodes[1])];
    nodes.iter().for_each(|node| drop(cluster.take_messages(*node)));
    cluster.report(nodes[0], 7, tasks[0], "running");
    assert!(cluster.dispatcher.take_effects().has_commands);
    let first = cluster.dispatcher.take_proposals(&cluster.state, cluster.now);
    assert_eq!(first.len(), 1);
    // While one batch is being committed, the next one fills.
    cluster.report(nodes[0], 8, tasks[0], "failed");
    cluster.report(nodes[1], 3, tasks[1], "running");
    assert!(!cluster.dispatcher.take_effects().has_commands);
    assert_eq!(cluster.dispatcher.take_proposals(&cluster.state, cluster.now), []);
    assert_eq!(cluster.take_messages(nodes[0]), []);

    for command in first[0].commands.clone() {
        cluster.execute(command);
    }
    cluster.dispatcher.mark_applied(first[0].kind);
    assert_eq!(cluster.take_messages(nodes[0]), [Message::ReportsTaken(ReportsTaken { sequence: 7 })]);
    let second = cluster.dispatcher.take_proposals(&cluster.state, cluster.now);
    let [Proposal { kind: ProposalKind::Reports, commands }] = &second[..] else { panic!("{second:?}") };
    assert!(matches!(&commands[..], [Command::ReportTasks { reports }] if reports.len() == 2));
    // An agent repeats its reports in a new session, so the reports of the old session are not acknowledged
    // there.
    cluster.open_session(nodes[1]).unwrap();
    cluster.take_messages(nodes[1]);
    cluster.dispatcher.mark_applied(ProposalKind::Reports);
    assert_eq!(cluster.take_messages(nodes[1]), []);
    assert_eq!(list_kinds(&cluster.take_messages(nodes[0])), ["taken"]);
}

#[test]
fn a_node_has_one_session_and_messages_of_an_ended_one_are_ignored() {
    let (mut cluster, nodes) = TestCluster::new(2);
    let old_session = cluster.key(nodes[0]);
    cluster.dispatcher.take_effects();
    let new_session = cluster.open_session(nodes[0]).unwrap();
    assert!(new_session.number > old_session.number);
    assert_eq!(cluster.dispatcher.take_effects().ended_sessions, [(old_session, EndReason::Replaced)]);
    let task = cluster.place(nodes[0]);
    let report = v1::TaskReport { task: task.to_string(), state: "failed".to_owned(), ..Default::default() };
    let reports = TaskReports { sequence: 1, reports: vec![report] };
    cluster
        .dispatcher
        .handle_message(old_session, agent_message::Message::Reports(reports), cluster.now)
        .unwrap();
    cluster.apply_proposals();
    assert_eq!(cluster.state.task(task).unwrap().status.state, TaskState::Assigned);
    assert_eq!(cluster.dispatcher.take_messages(old_session, &cluster.state), []);
    cluster.dispatcher.close_session(old_session);
    assert!(cluster.dispatcher.is_open(new_session) && !cluster.dispatcher.is_open(old_session));
}

#[test]
fn an_agent_that_gets_no_session_is_told_the_reason() {
    let (mut cluster, nodes) = TestCluster::new(1);
    // The agent has an assignment of term 9, so there is a newer leader than this one.
    let newer = Hello { held: generation_of(9), ..cluster.hello(nodes[0], "") };
    assert_eq!(cluster.open_session_with(nodes[0], newer), Err(SessionRefusal::Deposed));
    assert!(matches!(cluster.open_session_with(nodes[0], Hello::default()), Err(SessionRefusal::Invalid(_))));
    let key = cluster.key(nodes[0]);
    let again = agent_message::Message::Hello(Hello::default());
    assert!(matches!(
        cluster.dispatcher.handle_message(key, again, cluster.now),
        Err(SessionRefusal::Invalid(_))
    ));
    assert_eq!(cluster.open_session(NodeId(77)), Err(SessionRefusal::Removed(NodeId(77))));

    // The node may have joined through another leader. Only a state that includes every acknowledged change
    // counts. `None` means that the controller cannot get one.
    let refusal = SessionRefusal::Removed(nodes[0]);
    assert_eq!(refusal.clone().confirm(None), SessionRefusal::Deposed);
    assert_eq!(refusal.clone().confirm(Some(&cluster.state)), SessionRefusal::Deposed);
    assert_eq!(refusal.clone().confirm(Some(&State::default())), refusal);

    cluster.remove_node(nodes[0]);
    assert_eq!(cluster.dispatcher.take_effects().ended_sessions, [(key, EndReason::Removed)]);
    assert!(matches!(cluster.open_session(nodes[0]), Err(SessionRefusal::Removed(_))));
}

#[test]
fn a_deposed_leader_ends_its_sessions_and_accepts_no_more() {
    let (mut cluster, nodes) = TestCluster::new(2);
    cluster.dispatcher.take_effects();
    // The result is the number of the latest session.
    assert_eq!(cluster.dispatcher.end_all_sessions(), 2);
    let ended = cluster.dispatcher.take_effects().ended_sessions;
    assert_eq!(ended.iter().map(|(_, reason)| *reason).collect::<Vec<_>>(), [EndReason::Deposed; 2]);
    assert_eq!(cluster.open_session(nodes[0]), Err(SessionRefusal::Deposed));
    // When the loops of the same term (1) are restarted, no session number is used twice: the latest was 2.
    cluster.dispatcher = DispatcherState::new(1, 2, TIMINGS, &cluster.state, cluster.now);
    assert_eq!(cluster.open_session(nodes[0]).unwrap().number, 3);
}

#[test]
fn the_number_of_waiting_stream_requests_is_limited() {
    let (mut cluster, nodes) = TestCluster::new(1);
    let stream = OpenStream { stream_id: "s".to_owned(), ..OpenStream::default() };
    assert_eq!(
        cluster.dispatcher.request_stream(NodeId(77), stream.clone()),
        Err(StreamRequestError::NoSession)
    );
    let accepted =
        (0..1000).take_while(|_| cluster.dispatcher.request_stream(nodes[0], stream.clone()).is_ok()).count();
    assert!(accepted > 0 && accepted < 1000);
    assert_eq!(
        cluster.dispatcher.request_stream(nodes[0], stream.clone()),
        Err(StreamRequestError::TooManyRequests)
    );
    cluster.take_messages(nodes[0]);
    assert!(cluster.dispatcher.request_stream(nodes[0], stream).is_ok());
}

#[test]
fn agents_wait_when_too_many_reports_are_waiting() {
    let (mut cluster, nodes) = TestCluster::new(1);
    let report = v1::TaskReport { task: "1".to_owned(), state: "running".to_owned(), ..Default::default() };
    let mut sequence = 0;
    while cluster.dispatcher.has_capacity() {
        sequence += 1;
        let reports = TaskReports { sequence, reports: vec![report.clone(); 1000] };
        cluster.send(nodes[0], agent_message::Message::Reports(reports));
    }
    assert!(sequence > 10 && sequence < 1000);
    cluster.apply_proposals();
    assert!(cluster.dispatcher.has_capacity());
}

#[test]
fn a_changed_description_is_recorded() {
    let (mut cluster, nodes) = TestCluster::new(1);
    assert!(!cluster.dispatcher.take_effects().has_commands);
    let description = v1::NodeDescription { memory: 5, ..cluster.describe(nodes[0]) };
    cluster.send(nodes[0], agent_message::Message::Description(description));
    assert!(cluster.dispatcher.take_effects().has_commands);
    cluster.apply_proposals();
    assert_eq!(cluster.state.node(nodes[0]).unwrap().description.memory, 5);
}

#[test]
fn a_new_leader_answers_before_the_assignment_and_proposes_no_known_reports() {
    let (mut cluster, nodes) = TestCluster::new(1);
    cluster.execute(Command::RaiseLevel { to: wharf_model::level::Level::NEWEST });
    let task = cluster.place(nodes[0]);
    cluster.report(nodes[0], 1, task, "running");
    cluster.apply_proposals();
    cluster.replace_leader(2);
    let key = cluster.open_session(nodes[0]).unwrap();
    cluster.apply_proposals();
    cluster.report(nodes[0], 1, task, "running");
    assert_eq!(cluster.dispatcher.take_proposals(&cluster.state, cluster.now), []);
    let answers = cluster.dispatcher.take_answers(key, &cluster.state);
    assert!(matches!(answers[..], [Message::Welcome(_), Message::ReportsTaken(_)]), "{answers:?}");
    assert!(cluster.dispatcher.has_messages(key));
    assert!(cluster.take_messages(nodes[0]).iter().any(|message| matches!(message, Message::Full(_))));
    assert!(!cluster.dispatcher.has_messages(key));

    // The second report equals the state, but takes the first one back.
    cluster.send_report(nodes[0], 2, v1::TaskReport { paused: true, ..create_report(task, "running") });
    cluster.report(nodes[0], 3, task, "running");
    cluster.apply_proposals();
    assert!(!cluster.state.task(task).unwrap().status.paused);
}
