//! Controller for tests of the agent's session. It listens on a port with TLS, and sends the messages that
//! the test chooses.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::net::TcpListener;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use wharf_identity::{
    Authority, Credentials, CredentialsCell, Identity, KeyAndRequest, Protocols, Role, grpc_server,
    server_config, tls_incoming,
};
use wharf_proto::v1::agent_api_server::{AgentApi, AgentApiServer};
use wharf_proto::v1::controller_message::Message;
use wharf_proto::v1::{
    AgentMessage, AssignedTask, AssignmentDifference, AssignmentFull, ControllerMessage, Generation, Hello,
    NextLeaderRequest, NodeDescription, OwnedCommands, Redirect, ReportsTaken, StreamData, TaskReport,
    Welcome, agent_message,
};

use super::with_deadline;

type Outgoing<T> = mpsc::Sender<Result<T, Status>>;

/// Creates the certificate authority of a cluster.
pub fn create_authority() -> Arc<Authority> {
    Arc::new(Authority::create("c1", SystemTime::now()).unwrap())
}

pub fn create_credentials(authority: &Authority, role: Role, id: &str) -> Credentials {
    let key = KeyAndRequest::generate().unwrap();
    let identity = Identity::new(authority.cluster(), role, id).unwrap();
    let lifetime = Duration::from_secs(3600);
    let cert = authority.issue(&key.csr_pem, &identity, &[], SystemTime::now(), lifetime).unwrap();
    Credentials::from_pem(authority.certificate_pem(), &cert, &key.key_pem).unwrap()
}

/// A controller. It stops when it is dropped.
pub struct Controller {
    pub address: String,
    /// Sessions that the agent has started and the test has not taken yet.
    sessions: Mutex<mpsc::Receiver<Session>>,
    /// Streams that the agent has opened and the test has not taken yet.
    streams: Mutex<mpsc::Receiver<OpenedStream>>,
    task: JoinHandle<()>,
}

/// A stream that the agent has opened.
pub struct OpenedStream {
    pub inbound: Streaming<StreamData>,
    pub outbound: Outgoing<StreamData>,
}

/// A session of an agent.
pub struct Session {
    pub hello: Hello,
    inbound: Streaming<AgentMessage>,
    out: Outgoing<ControllerMessage>,
    generation: Generation,
}

struct Service {
    sessions: mpsc::Sender<Session>,
    streams: mpsc::Sender<OpenedStream>,
}

#[tonic::async_trait]
impl AgentApi for Service {
    type SessionStream = ReceiverStream<Result<ControllerMessage, Status>>;
    type AnswerStream = ReceiverStream<Result<StreamData, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let mut inbound = request.into_inner();
        let (out, queue) = mpsc::channel(16);
        let sessions = self.sessions.clone();
        tokio::spawn(async move {
            let first = inbound.message().await.unwrap().unwrap().message;
            let Some(agent_message::Message::Hello(hello)) = first else { panic!("no hello: {first:?}") };
            let _ = sessions.send(Session { hello, inbound, out, generation: Generation::default() }).await;
        });
        Ok(Response::new(ReceiverStream::new(queue)))
    }

    async fn check_commands(&self, _: Request<OwnedCommands>) -> Result<Response<OwnedCommands>, Status> {
        Err(Status::unimplemented("this controller has no accounts"))
    }

    async fn wait_for_next_leader(
        &self,
        _: Request<NextLeaderRequest>,
    ) -> Result<Response<Redirect>, Status> {
        Err(Status::unimplemented("this controller has no elections"))
    }

    /// Accepts a stream that the agent opens to answer a request, such as the request for a log.
    async fn answer(
        &self,
        request: Request<Streaming<StreamData>>,
    ) -> Result<Response<Self::AnswerStream>, Status> {
        let (outbound, queue) = mpsc::channel(1);
        let _ = self.streams.send(OpenedStream { inbound: request.into_inner(), outbound }).await;
        Ok(Response::new(ReceiverStream::new(queue)))
    }
}

impl Controller {
    pub async fn start(authority: &Authority) -> Self {
        let cell = CredentialsCell::new(create_credentials(authority, Role::Controller, "1"));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let incoming = tls_incoming(listener, server_config(&cell, Protocols::Http2).unwrap());
        let (sessions, sessions_queue) = mpsc::channel(16);
        let (streams, streams_queue) = mpsc::channel(16);
        let service = AgentApiServer::new(Service { sessions, streams });
        let task = tokio::spawn(async move {
            grpc_server().add_service(service).serve_with_incoming(incoming).await.unwrap();
        });
        let sessions = Mutex::new(sessions_queue);
        let streams = Mutex::new(streams_queue);
        Controller { address, sessions, streams, task }
    }

    /// Waits for the agent's next session.
    pub async fn next_session(&self) -> Session {
        with_deadline("a session", async { self.sessions.lock().await.recv().await }).await.unwrap()
    }

    /// Waits for the next stream that the agent opens.
    pub async fn next_stream(&self) -> OpenedStream {
        with_deadline("a stream", async { self.streams.lock().await.recv().await }).await.unwrap()
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Session {
    pub async fn send(&self, message: Message) {
        self.out.send(Ok(ControllerMessage { message: Some(message) })).await.unwrap();
    }

    /// Ends the session with an error.
    pub async fn refuse(self, status: Status) {
        self.out.send(Err(status)).await.unwrap();
    }

    /// Accepts the session, as the leader of a term. `session` is the number of the session. Times are in
    /// milliseconds.
    pub async fn send_welcome(&mut self, term: u64, session: u64) {
        self.generation = Generation { term, session, sequence: 0 };
        let welcome = Welcome {
            term,
            session,
            heartbeat: 50,
            ttl: 60_000,
            node_id: "2".into(),
            node_name: "node-1".into(),
        };
        self.send(Message::Welcome(welcome)).await;
    }

    /// Returns the generation of the next assignment in this session.
    pub fn next_generation(&mut self) -> Generation {
        self.generation.sequence += 1;
        self.generation
    }

    pub async fn send_full_assignment(&mut self, tasks: Vec<AssignedTask>) {
        let generation = Some(self.next_generation());
        self.send(Message::Full(AssignmentFull { generation, tasks })).await;
    }

    pub async fn send_difference(&mut self, tasks: Vec<AssignedTask>, removed: &[&str]) {
        let generation = Some(self.next_generation());
        let removed = removed.iter().map(ToString::to_string).collect();
        self.send(Message::Difference(AssignmentDifference { generation, tasks, removed })).await;
    }

    /// Receives the agent's next message. Ignores the empty list of conflicts with which each session begins.
    async fn receive(&mut self) -> Option<agent_message::Message> {
        loop {
            let received = with_deadline("a message of the agent", self.inbound.message()).await;
            match received.ok().flatten()?.message? {
                agent_message::Message::DirectoryConflicts(conflicts) if conflicts.volumes.is_empty() => {}
                message => return Some(message),
            }
        }
    }

    /// Receives the agent's next reports with their number. Ignores heartbeats.
    pub async fn receive_reports(&mut self) -> (u64, Vec<TaskReport>) {
        loop {
            match self.receive().await.expect("the session continues") {
                agent_message::Message::Reports(reports) => return (reports.sequence, reports.reports),
                agent_message::Message::Heartbeat(_) => {}
                other => panic!("unexpected: {other:?}"),
            }
        }
    }

    /// Acknowledges the reports with this sequence number.
    pub async fn acknowledge_reports(&self, sequence: u64) {
        self.send(Message::ReportsTaken(ReportsTaken { sequence })).await;
    }

    /// Acknowledges reports until a task reaches a state.
    pub async fn wait_for_state(&mut self, task: &str, state: &str) -> TaskReport {
        loop {
            let (sequence, reports) = self.receive_reports().await;
            self.acknowledge_reports(sequence).await;
            if let Some(found) =
                reports.into_iter().find(|report| report.task == task && report.state == state)
            {
                return found;
            }
        }
    }

    /// Receives the agent's next heartbeat, and returns the sequence number of the assignment that the agent
    /// has applied.
    pub async fn receive_heartbeat(&mut self) -> u64 {
        loop {
            if let agent_message::Message::Heartbeat(heartbeat) =
                self.receive().await.expect("the session continues")
            {
                return heartbeat.sequence;
            }
        }
    }

    /// Receives the agent's next description of its node. Ignores heartbeats.
    pub async fn receive_description(&mut self) -> NodeDescription {
        loop {
            match self.receive().await.expect("the session continues") {
                agent_message::Message::Description(description) => return description,
                agent_message::Message::Heartbeat(_) => {}
                other => panic!("unexpected: {other:?}"),
            }
        }
    }

    /// Waits until the agent has ended the session.
    pub async fn wait_until_ended(mut self) {
        while self.receive().await.is_some() {}
    }
}
