//! Scripted agent: it joins, keeps a session open, and reports that every assigned task has reached its
//! desired state.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc, watch},
    task::JoinHandle,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::harness::{Cluster, list_nodes, wait_for};
use wharf_identity::{CredentialsCell, Dialer, IdentityDirectory, JoinDetails, Role, connect, join};
use wharf_model::level::Level;
use wharf_proto::v1::{
    AgentMessage, AssignedTask, ControllerMessage, Ended, Generation, Heartbeat, Hello, LoadReport, LogEntry,
    NetworkNewsFollowed, NodeDescription, NodeImagesReply, OpenStream, Platform, ServerFrame, ServiceTraffic,
    StreamData, TaskInteraction, TaskReport, TaskReports, agent_api_client::AgentApiClient,
    agent_message::Message as Outgoing, controller_message::Message as Incoming, interaction,
    node_images_reply, open_stream::What, server_frame, stream_data::Data,
};

/// State of a scripted agent.
#[derive(Default)]
pub struct AgentState {
    /// Assigned tasks.
    pub assigned: BTreeMap<String, AssignedTask>,
    /// Generation of the assignment: the leader's term, the session, and the number of the assignment in the
    /// session.
    pub generation: Option<Generation>,
    /// Number of sessions that were accepted.
    pub sessions: u32,
    /// Number of received full assignments. Each session starts with one.
    pub full_assignments: u32,
    /// Number of received changes of the assignment.
    pub differences: u32,
    /// Highest acknowledged sequence number of reports.
    pub acknowledged_reports: u64,
    /// Received addresses of controllers.
    pub controllers: Vec<String>,
    /// Status with which the last session ended.
    pub end_status: Option<Status>,
    /// Address of a controller that the agent cannot reach.
    pub unreachable_controller: Option<String>,
    /// Digest that the agent reports for every image. With `None`, it does not answer.
    pub digest: Option<String>,
    /// Thousandths of a request per second that the agent reports for every counted service.
    pub milli_requests: Option<u64>,
    /// Messages that the agent sends after its next heartbeat.
    pub outbox: Vec<Outgoing>,
    /// Replies with which the agent begins each stream, whatever was requested.
    pub first_replies: Vec<Data>,
    /// Number of reports of requests that the agent has sent.
    pub load_reports: u32,
    /// Number of requested interactions.
    pub interactions: u32,
    /// True if the agent was told to run a proxy.
    pub has_proxy: bool,
    /// Services whose requests the leader wants counted.
    counted: Vec<u64>,
    /// True from the acceptance of a session until its end.
    has_session: bool,
    /// Number of messages with reports that the agent has sent.
    sent_reports: u64,
    /// Tasks whose state the agent has not reported yet.
    unreported: Vec<AssignedTask>,
}

/// Behavior of a scripted agent.
#[derive(Clone, Copy, PartialEq)]
pub enum Behavior {
    /// The agent works normally.
    Normal,
    /// The agent keeps its session, but starts new tasks only when it works normally again.
    StartsNoTasks,
    /// The agent keeps its session, but sends no heartbeats and reports. It reports tasks that it receives
    /// meanwhile only after the next full assignment.
    Silent,
    /// The agent is disconnected.
    Disconnected,
}

pub struct Agent {
    pub cell: CredentialsCell,
    pub state: Arc<Mutex<AgentState>>,
    behavior: watch::Sender<Behavior>,
    task: JoinHandle<()>,
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub fn describe_node(name: &str) -> NodeDescription {
    NodeDescription {
        hostname: name.to_owned(),
        platform: Some(Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() }),
        nano_cpus: 4_000_000_000,
        memory: 8 << 30,
        cgroups: "v2".to_owned(),
        runtimes: vec!["wharf".to_owned()],
        ..NodeDescription::default()
    }
}

impl Agent {
    /// Joins the cluster, and keeps a session with the leader open.
    pub async fn start(cluster: &Cluster, name: &str) -> Self {
        let token = cluster.token("agent").await.parse().unwrap();
        let identity_directory = IdentityDirectory::new(cluster.directory().join(name));
        let details = JoinDetails {
            role: Role::Agent,
            name: name.to_owned(),
            advertise_address: String::new(),
            names: Vec::new(),
            description: Some(describe_node(name)),
            level: Level::NEWEST.0.into(),
        };
        let joined = join(&cluster.addresses(), &token, details, &identity_directory).await.unwrap();
        let agent = Self::with_identity(cluster, name, CredentialsCell::new(joined.credentials));
        agent.wait("a session", |state| state.full_assignments > 0).await;
        wait_for("a ready node", || async {
            let nodes = list_nodes(&mut cluster.any_client().await).await.ok()?;
            nodes.iter().any(|node| node.name == name && node.state == "ready").then_some(())
        })
        .await;
        agent
    }

    /// Keeps a session open as the node with these credentials.
    pub fn with_identity(cluster: &Cluster, name: &str, cell: CredentialsCell) -> Self {
        // Controllers reject a second agent with the same identity, which they recognize by the id of its
        // process.
        static PROCESSES: AtomicU32 = AtomicU32::new(0);
        let process = PROCESSES.fetch_add(1, Ordering::Relaxed).to_string();
        let dialer = Dialer::new(cluster.addresses(), cell.clone());
        let state = Arc::new(Mutex::new(AgentState::default()));
        let (behavior, behaviors) = watch::channel(Behavior::Normal);
        let hello = Hello {
            description: Some(describe_node(name)),
            process,
            level: Level::NEWEST.0.into(),
            ..Hello::default()
        };
        let task = tokio::spawn(keep_session(hello, dialer, cell.clone(), state.clone(), behaviors));
        Agent { cell, state, behavior, task }
    }

    /// Sends any report after the next heartbeat. Returns the sequence number of its message.
    pub fn queue_report(&self, report: TaskReport) -> u64 {
        let mut state = self.state.lock();
        state.sent_reports += 1;
        let sequence = state.sent_reports;
        state.outbox.push(Outgoing::Reports(TaskReports { sequence, reports: vec![report] }));
        sequence
    }

    pub fn set_behavior(&self, behavior: Behavior) {
        self.behavior.send_replace(behavior);
    }

    /// Ends the session, and waits for that: the agent sees only its latest behavior, so it could miss a
    /// short one.
    pub async fn disconnect(&self) {
        self.set_behavior(Behavior::Disconnected);
        self.wait("the end of the session", |state| !state.has_session).await;
    }

    pub async fn wait(&self, what: &str, ready: impl Fn(&AgentState) -> bool) {
        wait_for(what, || async { ready(&self.state.lock()).then_some(()) }).await;
    }
}

/// Opens one session after another while the agent is not disconnected.
async fn keep_session(
    hello: Hello,
    dialer: Dialer,
    cell: CredentialsCell,
    state: Arc<Mutex<AgentState>>,
    mut behaviors: watch::Receiver<Behavior>,
) {
    loop {
        if behaviors.wait_for(|behavior| *behavior != Behavior::Disconnected).await.is_err() {
            return;
        }
        let result = tokio::select! {
            result = run_session(&hello, &dialer, &cell, &state, behaviors.clone()) => result,
            _ = async { behaviors.clone().wait_for(|behavior| *behavior == Behavior::Disconnected).await.map(drop) } => Ok(()),
        };
        state.lock().has_session = false;
        if let Err(status) = result {
            state.lock().end_status = Some(status);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Opens a session, and answers the controller's messages until the session ends. Each session uses one
/// controller, which redirects the agent if it is not the leader.
async fn run_session(
    hello: &Hello,
    dialer: &Dialer,
    cell: &CredentialsCell,
    state: &Arc<Mutex<AgentState>>,
    behaviors: watch::Receiver<Behavior>,
) -> Result<(), Status> {
    let connected = dialer.connect().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let is_cut_off = || state.lock().unreachable_controller.as_ref() == Some(&connected.address);
    if is_cut_off() {
        dialer.demote(&connected.address);
        return Err(Status::unavailable("cut off"));
    }
    let (sender, stream) = mpsc::channel(16);
    let held = state.lock().generation;
    let hello = Hello { held, ..hello.clone() };
    send(&sender, Outgoing::Hello(hello)).await?;
    let mut client = AgentApiClient::new(connected.channel.clone());
    let mut incoming = client.session(ReceiverStream::new(stream)).await?.into_inner();
    let mut heartbeat = tokio::time::interval(Duration::from_millis(200));
    loop {
        tokio::select! {
            _ = heartbeat.tick() => if *behaviors.borrow() != Behavior::Silent {
                if is_cut_off() {
                    return Err(Status::unavailable("cut off"));
                }
                let sequence = state.lock().generation.map_or(0, |generation| generation.sequence);
                send(&sender, Outgoing::Heartbeat(Heartbeat { sequence, interval: 200 })).await?;
                let scripted = take_scripted_messages(&mut state.lock());
                for message in scripted {
                    send(&sender, message).await?;
                }
                if *behaviors.borrow() == Behavior::Normal {
                    let reports = report_tasks(&mut state.lock());
                    if let Some(reports) = reports {
                        send(&sender, Outgoing::Reports(reports)).await?;
                    }
                }
            },
            message = incoming.message() => {
                let Some(ControllerMessage { message: Some(message) }) = message? else { return Ok(()) };
                let is_redirect = matches!(message, Incoming::Redirect(_));
                match &message {
                    // The controller knows no leader, so the next session tries another controller first.
                    Incoming::Redirect(to) if to.leader.is_empty() => dialer.demote(&connected.address),
                    Incoming::Redirect(to) => dialer.prefer(&to.leader),
                    Incoming::OpenStream(request) => {
                        let digest = state.lock().digest.clone();
                        let first = state.lock().first_replies.clone();
                        tokio::spawn(answer_request(connected.address.clone(), cell.clone(), request.clone(), digest, first));
                    }
                    Incoming::Controllers(all) => dialer.set_addresses(all.addresses.clone()),
                    Incoming::NetworkNews(news) => {
                        let followed = NetworkNewsFollowed { sequence: news.sequence };
                        send(&sender, Outgoing::NetworkNewsFollowed(followed)).await?;
                    }
                    _ => {}
                }
                let reports = apply_message(&mut state.lock(), message, *behaviors.borrow());
                if let Some(reports) = reports {
                    send(&sender, Outgoing::Reports(reports)).await?;
                }
                if is_redirect {
                    return Ok(());
                }
            }
        }
    }
}

async fn send(sender: &mpsc::Sender<AgentMessage>, message: Outgoing) -> Result<(), Status> {
    sender
        .send(AgentMessage { message: Some(message) })
        .await
        .map_err(|_| Status::unavailable("the stream ended"))
}

/// Returns the messages that a test has asked for.
fn take_scripted_messages(state: &mut AgentState) -> Vec<Outgoing> {
    let mut messages = Vec::new();
    if let Some(milli_requests) = state.milli_requests
        && !state.counted.is_empty()
    {
        let count =
            |service: &u64| ServiceTraffic { service: *service, milli_requests, ..ServiceTraffic::default() };
        let services = state.counted.iter().map(count).collect();
        messages.push(Outgoing::LoadReport(LoadReport {
            services,
            counts_requests: true,
            ..LoadReport::default()
        }));
        state.load_reports += 1;
    }
    messages.append(&mut state.outbox);
    messages
}

/// Applies a message of the controller. Returns the reports to send.
fn apply_message(state: &mut AgentState, message: Incoming, behavior: Behavior) -> Option<TaskReports> {
    let mut changed_tasks = Vec::new();
    match message {
        Incoming::Welcome(_) => {
            state.sessions += 1;
            state.has_session = true;
        }
        Incoming::Full(full) => {
            state.full_assignments += 1;
            assert!(is_newer(full.generation, state.generation), "an older assignment");
            state.generation = full.generation;
            state.assigned = full.tasks.iter().map(|task| (task.id.clone(), task.clone())).collect();
            changed_tasks = full.tasks;
        }
        Incoming::Difference(difference) => {
            state.differences += 1;
            let now = difference.generation.unwrap();
            let before = state.generation.unwrap();
            assert_eq!(
                (now.term, now.session, now.sequence),
                (before.term, before.session, before.sequence + 1)
            );
            state.generation = Some(now);
            for id in difference.removed {
                state.assigned.remove(&id);
            }
            state.assigned.extend(difference.tasks.iter().map(|task| (task.id.clone(), task.clone())));
            changed_tasks = difference.tasks;
        }
        Incoming::ReportsTaken(taken) => state.acknowledged_reports = taken.sequence,
        Incoming::Controllers(all) => state.controllers = all.addresses,
        Incoming::ProxyNews(news) => state.has_proxy = news.https_port != 0,
        Incoming::LoadQuery(query) => state.counted = query.counted,
        Incoming::OpenStream(OpenStream { what: Some(What::Interaction(_)), .. }) => state.interactions += 1,
        // Scripted agents have no files, volumes and images.
        Incoming::File(_) | Incoming::RemoveVolumes(_) | Incoming::Registries(_) => {}
        // Scripted agents have no networks, and stop tasks at once.
        Incoming::NetworkNews(_) | Incoming::TasksReleased(_) | Incoming::FloatingAddress(_) => {}
        Incoming::Redirect(_) | Incoming::OpenStream(_) | Incoming::HeartbeatTaken(_) | Incoming::Pace(_) => {
        }
    }
    match behavior {
        Behavior::Silent | Behavior::Disconnected => None,
        Behavior::StartsNoTasks => {
            state.unreported.extend(changed_tasks);
            None
        }
        Behavior::Normal => {
            state.unreported.extend(changed_tasks);
            report_tasks(state)
        }
    }
}

fn report_tasks(state: &mut AgentState) -> Option<TaskReports> {
    let tasks = std::mem::take(&mut state.unreported);
    if tasks.is_empty() {
        return None;
    }
    state.sent_reports += 1;
    Some(TaskReports { sequence: state.sent_reports, reports: tasks.iter().map(report).collect() })
}

fn is_newer(now: Option<Generation>, before: Option<Generation>) -> bool {
    let key = |generation: Option<Generation>| generation.map(|g| (g.term, g.session, g.sequence));
    key(now) > key(before)
}

pub fn report(task: &AssignedTask) -> TaskReport {
    let state = match task.desired.as_str() {
        "ready" => "ready",
        "running" => "running",
        _ => "shutdown",
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    TaskReport {
        task: task.id.clone(),
        state: state.to_owned(),
        at: now.as_millis() as u64,
        pid: (state == "running").then_some(1),
        ..TaskReport::default()
    }
}

/// Word in the names of tasks for which the agent closes the stream of an interaction before it starts.
pub const UNREACHABLE: &str = "unreachable";

/// Ends an interaction that waits for a container.
pub static END_OF_WAIT: Notify = Notify::const_new();

/// Opens the requested stream. Every task has two log lines, one second apart, and every other interaction
/// ends at once with exit code 7. For builds, no stream is opened.
async fn answer_request(
    address: String,
    cell: CredentialsCell,
    request: OpenStream,
    digest: Option<String>,
    first: Vec<Data>,
) {
    let is_wait = matches!(&request.what, Some(What::Interaction(TaskInteraction { interaction: Some(interaction), .. }))
        if matches!(interaction.what, Some(interaction::What::Wait(_))));
    let data = match request.what {
        Some(What::Logs(logs)) => {
            // The times of different tasks differ by nanoseconds, so merging their logs has to interleave the
            // lines.
            let base: u64 = logs.task.bytes().map(u64::from).sum();
            let line = |at: u64| LogEntry {
                stream: "stdout".to_owned(),
                at: base + at * 1_000_000_000,
                line: format!("line {at} of {}", logs.task).into_bytes().into(),
                ..LogEntry::default()
            };
            vec![Data::Log(line(1)), Data::Log(line(2))]
        }
        Some(What::Interaction(TaskInteraction { interaction: Some(interaction), .. }))
            if interaction.target.contains(UNREACHABLE) =>
        {
            Vec::new()
        }
        Some(What::Interaction(TaskInteraction { interaction: Some(interaction), .. }))
            if matches!(interaction.what, Some(interaction::What::Build(_))) =>
        {
            return;
        }
        Some(What::Interaction(_)) => {
            let ended = Ended { code: 7, ..Ended::default() };
            vec![Data::Server(ServerFrame { frame: Some(server_frame::Frame::Ended(ended)) })]
        }
        Some(What::Images(_)) if digest.is_some() => {
            let reply = digest.map(node_images_reply::Reply::Resolved);
            vec![Data::Images(NodeImagesReply { reply, ..NodeImagesReply::default() })]
        }
        _ if first.is_empty() => return,
        _ => Vec::new(),
    };
    let channel = connect(&address, &cell).await.unwrap();
    let (sender, stream) = mpsc::channel(4);
    // Protocol: the id of the stream comes first, then the data.
    sender.send(StreamData { data: Some(Data::StreamId(request.stream_id)) }).await.unwrap();
    tokio::spawn(async move {
        if is_wait {
            END_OF_WAIT.notified().await;
        }
        for data in first.into_iter().chain(data) {
            // Fails only if the controller has closed the stream.
            let _ = sender.send(StreamData { data: Some(data) }).await;
        }
    });
    let response = AgentApiClient::new(channel).answer(ReceiverStream::new(stream)).await;
    if let Ok(response) = response {
        let mut inbound = response.into_inner();
        while let Ok(Some(_)) = inbound.message().await {}
    }
}
