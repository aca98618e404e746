//! Fake `docker build` client. In a BuildKit session, the client serves gRPC: the engine calls it for files,
//! credentials, secrets and SSH agents.

use std::{future::ready, io, pin::Pin, sync::Arc};

use futures::{Stream, StreamExt, stream};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Request, Response, Status, Streaming,
    metadata::MetadataMap,
    transport::{Channel, Endpoint, Server, Uri},
};
use tower::service_fn;

use crate::api::{
    control::{self, control_client::ControlClient},
    files::{
        BytesMessage, CredentialsRequest, CredentialsResponse, Packet, Stat,
        auth_server::{Auth, AuthServer},
        file_send_server::{FileSend, FileSendServer},
        file_sync_server::{FileSync, FileSyncServer},
        packet::Kind,
    },
    secrets::{
        GetSecretRequest, GetSecretResponse,
        secrets_server::{Secrets, SecretsServer},
    },
    ssh::{
        self, CheckAgentRequest, CheckAgentResponse,
        ssh_server::{Ssh, SshServer},
    },
};
use wharf_engine::{Engine, serve_connection};

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
/// Files of a directory with their contents, in the order of their names.
type Files = Vec<(String, String)>;

#[derive(Clone, Default)]
pub(super) struct Client {
    /// Directories that the client offers, by name.
    directories: Arc<Vec<(String, Files)>>,
    /// Patterns in the last request for the whole build context.
    excluded: Arc<Mutex<Vec<String>>>,
    /// Result that the build has exported to the client.
    received: Arc<Mutex<Vec<u8>>>,
}

/// Sends a request to the engine that turns its connection into an HTTP/2 connection, and returns this
/// connection.
async fn upgrade(engine: &Arc<Engine>, path: &str, headers: &str) -> DuplexStream {
    let (mut near, far) = tokio::io::duplex(64 << 10);
    tokio::spawn(serve_connection(engine.clone(), far));
    let request =
        format!("POST {path} HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n{headers}\r\n");
    near.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(near.read_u8().await.unwrap());
    }
    assert!(response.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&response));
    near
}

/// Sends a request, and returns the body of the response.
pub(super) async fn post(engine: &Arc<Engine>, uri: &str, body: &str) -> String {
    let (mut near, far) = tokio::io::duplex(64 << 10);
    tokio::spawn(serve_connection(engine.clone(), far));
    // With this version, the body is not encoded and ends with the connection.
    let length = body.len();
    let request = format!("POST {uri} HTTP/1.0\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
    near.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    near.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(" 200 "), "{response}");
    body.to_owned()
}

/// Connects to the engine's services for builds.
pub(super) async fn connect(engine: &Arc<Engine>) -> Channel {
    // The connector is called when `tonic` needs a connection. It can provide only this one.
    let mut connection = Some(upgrade(engine, "/grpc", "").await);
    let connector = service_fn(move |_: Uri| {
        let connection = connection.take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected));
        ready(connection.map(TokioIo::new))
    });
    Endpoint::from_static("http://localhost").connect_with_connector(connector).await.unwrap()
}

impl Client {
    pub(super) fn new(directories: &[(&str, &[(&str, &str)])]) -> Self {
        let copy = |files: &[(&str, &str)]| {
            files.iter().map(|(name, content)| ((*name).to_owned(), (*content).to_owned())).collect()
        };
        let directories = directories.iter().map(|(name, files)| ((*name).to_owned(), copy(files)));
        Client { directories: Arc::new(directories.collect()), ..Client::default() }
    }

    /// Returns the patterns that the engine has sent with the last request for the context.
    pub(super) fn excluded(&self) -> Vec<String> {
        self.excluded.lock().clone()
    }

    /// Returns the received result.
    pub(super) fn received(&self) -> String {
        String::from_utf8(self.received.lock().clone()).unwrap()
    }

    /// Opens a session on a connection of its own.
    pub(super) async fn open_session(&self, engine: &Arc<Engine>, id: &str) {
        let header =
            format!("X-Docker-Expose-Session-Uuid: {id}\r\nX-Docker-Expose-Session-Sharedkey: {id}\r\n");
        self.serve(upgrade(engine, "/session", &header).await);
    }

    /// Opens a session inside a gRPC call: the messages of the call carry the bytes of the session's
    /// connection.
    pub(super) async fn open_session_in_call(&self, connection: Channel, id: &'static str) {
        let (near, far) = tokio::io::duplex(64 << 10);
        self.serve(near);
        let (mut reader, mut writer) = tokio::io::split(far);
        let (sender, messages) = mpsc::channel(8);
        tokio::spawn(async move {
            let mut buffer = vec![0; 4096];
            while let Ok(count @ 1..) = reader.read(&mut buffer).await {
                let message = control::BytesMessage { data: buffer[..count].to_vec().into() };
                if sender.send(message).await.is_err() {
                    return;
                }
            }
        });
        let mut request = Request::new(ReceiverStream::new(messages));
        request.metadata_mut().insert("x-docker-expose-session-uuid", id.parse().unwrap());
        let mut replies = ControlClient::new(connection).session(request).await.unwrap().into_inner();
        tokio::spawn(async move {
            while let Ok(Some(message)) = replies.message().await {
                writer.write_all(&message.data).await.unwrap();
            }
        });
    }

    fn serve(&self, connection: DuplexStream) {
        let server = Server::builder()
            .add_service(FileSyncServer::new(self.clone()))
            .add_service(FileSendServer::new(self.clone()))
            .add_service(AuthServer::new(self.clone()))
            .add_service(SecretsServer::new(self.clone()))
            .add_service(SshServer::new(self.clone()));
        // `tonic` takes a stream of new connections. After the only one, the server waits for others, as with
        // a real socket.
        let connections = stream::iter([Ok::<_, io::Error>(connection)]).chain(stream::pending());
        tokio::spawn(server.serve_with_incoming(connections));
    }

    /// Returns the files that the engine requests: a whole directory, or only the files in `followpaths`.
    fn select(&self, options: &MetadataMap) -> Files {
        let values = |key: &str| -> Vec<String> {
            options.get_all(key).iter().map(|value| value.to_str().unwrap().to_owned()).collect()
        };
        let name = values("dir-name").remove(0);
        let only = values("followpaths");
        // Requests for single files, such as `.dockerignore`, have no patterns.
        if name == "context" && only.is_empty() {
            *self.excluded.lock() = values("exclude-patterns");
        }
        let (_, files) = self.directories.iter().find(|(directory, _)| *directory == name).unwrap();
        let is_selected = |(path, _): &&(String, String)| only.is_empty() || only.contains(path);
        files.iter().filter(is_selected).cloned().collect()
    }
}

async fn send(sender: &mpsc::Sender<Result<Packet, Status>>, packet: Packet) {
    sender.send(Ok(packet)).await.unwrap();
}

#[tonic::async_trait]
impl FileSync for Client {
    type DiffCopyStream = ResponseStream<Packet>;

    async fn diff_copy(
        &self,
        request: Request<Streaming<Packet>>,
    ) -> Result<Response<Self::DiffCopyStream>, Status> {
        let files = self.select(request.metadata());
        let mut requests = request.into_inner();
        let (sender, packets) = mpsc::channel(8);
        tokio::spawn(async move {
            let packet = |kind: Kind, id| Packet { kind: kind.into(), id, ..Packet::default() };
            // Protocol: one packet `Stat` for each file, then an empty `Stat`.
            for (path, content) in &files {
                let size = i64::try_from(content.len()).unwrap();
                let stat =
                    Some(Stat { path: path.clone(), mode: 0o644, size, modified: 1, ..Stat::default() });
                send(&sender, Packet { stat, ..packet(Kind::Stat, 0) }).await;
            }
            send(&sender, packet(Kind::Stat, 0)).await;
            while let Ok(Some(request)) = requests.message().await {
                if request.kind() == Kind::Finish {
                    send(&sender, packet(Kind::Finish, 0)).await;
                    return;
                }
                assert_eq!(request.kind(), Kind::Request);
                // Protocol: the id is the position in the list. Packets with the content follow, then an
                // empty packet.
                let (_, content) = &files[request.id as usize];
                for part in content.as_bytes().chunks(32 << 10) {
                    send(&sender, Packet { data: part.to_vec().into(), ..packet(Kind::Data, request.id) })
                        .await;
                }
                send(&sender, packet(Kind::Data, request.id)).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(packets))))
    }
}

#[tonic::async_trait]
impl FileSend for Client {
    type DiffCopyStream = ResponseStream<BytesMessage>;

    async fn diff_copy(
        &self,
        request: Request<Streaming<BytesMessage>>,
    ) -> Result<Response<Self::DiffCopyStream>, Status> {
        let mut parts = request.into_inner();
        while let Some(part) = parts.message().await? {
            self.received.lock().extend_from_slice(&part.data);
        }
        Ok(Response::new(Box::pin(stream::empty())))
    }
}

#[tonic::async_trait]
impl Auth for Client {
    async fn credentials(
        &self,
        request: Request<CredentialsRequest>,
    ) -> Result<Response<CredentialsResponse>, Status> {
        assert_eq!(request.into_inner().host, "r.io");
        let username = "ann".to_owned();
        let secret = "secret".to_owned();
        Ok(Response::new(CredentialsResponse { username, secret }))
    }
}

#[tonic::async_trait]
impl Secrets for Client {
    async fn get_secret(
        &self,
        request: Request<GetSecretRequest>,
    ) -> Result<Response<GetSecretResponse>, Status> {
        match request.into_inner().id.as_str() {
            "token" => Ok(Response::new(GetSecretResponse { data: "hunter2".into() })),
            id => Err(Status::not_found(id)),
        }
    }
}

#[tonic::async_trait]
impl Ssh for Client {
    type ForwardAgentStream = ResponseStream<ssh::BytesMessage>;

    async fn check_agent(
        &self,
        _request: Request<CheckAgentRequest>,
    ) -> Result<Response<CheckAgentResponse>, Status> {
        Ok(Response::new(CheckAgentResponse {}))
    }

    async fn forward_agent(
        &self,
        request: Request<Streaming<ssh::BytesMessage>>,
    ) -> Result<Response<Self::ForwardAgentStream>, Status> {
        assert_eq!(request.metadata().get("buildkit.ssh.id").unwrap(), "default");
        let replies = request.into_inner().map(|question| {
            let reply = [&b"reply to "[..], &question?.data].concat();
            Ok(ssh::BytesMessage { data: reply.into() })
        });
        Ok(Response::new(Box::pin(replies)))
    }
}
