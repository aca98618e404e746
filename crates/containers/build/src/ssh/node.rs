//! Node side of `RUN --mount=type=ssh`: creates sockets for the commands of a build, and forwards each
//! connection to an SSH agent of the client.
//!
//! All connections are multiplexed over the build's stream. The node gives each connection a number, and
//! sends `SshOpen`. Then both sides send `SshData` until one of them sends `SshClose`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;
use wharf_image::TempDirectory;

use super::{MAX_CONNECTIONS, MAX_WAITING};
use crate::wire::Message;

/// Largest amount of data in a message, in bytes.
const CHUNK_SIZE: usize = 16 << 10;
/// Delay after a connection could not be accepted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Name of a socket in its directory.
const SOCKET: &str = "agent";

/// SSH agents that the client forwards to a build. The default value contains none.
#[derive(Clone, Default)]
pub struct SshAgents(Option<Arc<Shared>>);

struct Shared {
    ids: BTreeSet<String>,
    /// Messages for the client.
    outgoing: mpsc::Sender<Message>,
    connections: Mutex<Connections>,
}

/// Open connections by number, with the senders for the data that the client sends.
#[derive(Default)]
struct Connections {
    last_number: u32,
    open: BTreeMap<u32, mpsc::Sender<Vec<u8>>>,
}

impl SshAgents {
    /// Creates the agents with these IDs. The caller sends the messages of the receiver to the client, and
    /// passes the messages of the client to [`SshAgents::receive`].
    pub fn new(ids: impl IntoIterator<Item = String>) -> (Self, mpsc::Receiver<Message>) {
        let (outgoing, messages) = mpsc::channel(MAX_WAITING);
        let shared = Shared { ids: ids.into_iter().collect(), outgoing, connections: Mutex::default() };
        (SshAgents(Some(Arc::new(shared))), messages)
    }

    /// Handles a message from the client. Messages of closed connections are ignored.
    pub fn receive(&self, message: Message) {
        let Some(shared) = &self.0 else { return };
        let mut connections = shared.connections.lock();
        match message {
            Message::SshData(number, bytes) => {
                // A connection that does not read its data is closed, because this function must not wait for
                // it.
                if let Some(replies) = connections.open.get(&number)
                    && replies.try_send(bytes).is_err()
                {
                    connections.open.remove(&number);
                }
            }
            Message::SshClose(number) => drop(connections.open.remove(&number)),
            _ => {}
        }
    }

    /// Creates a socket that forwards to the client's SSH agent with this ID. The socket is in a new
    /// directory in `parent`, and has the owner `uid:gid` and the permissions `mode`. Returns `None` if the
    /// client does not forward this SSH agent.
    pub(crate) fn listen(
        &self,
        id: &str,
        parent: &Path,
        (uid, gid): (u32, u32),
        mode: u32,
    ) -> io::Result<Option<SshAgentSocket>> {
        let Some(shared) = self.0.as_ref().filter(|shared| shared.ids.contains(id)) else { return Ok(None) };
        let directory = TempDirectory::new_in(parent)?;
        let path = directory.path().join(SOCKET);
        // A socket address has at most 107 bytes, so the socket is bound through the short path of the
        // directory's file descriptor.
        let opened = File::open(directory.path())?;
        let listener = UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET}", opened.as_raw_fd()))?;
        chown(&path, Some(uid), Some(gid))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(mode & 0o777))?;
        let accepting = tokio::spawn(accept_connections(listener, shared.clone(), id.to_owned()));
        Ok(Some(SshAgentSocket {
            path,
            _accepting: AbortOnDropHandle::new(accepting),
            _directory: directory,
        }))
    }
}

/// Socket of an SSH agent. Dropping it closes its connections.
pub(crate) struct SshAgentSocket {
    path: PathBuf,
    _accepting: AbortOnDropHandle<()>,
    _directory: TempDirectory,
}

impl SshAgentSocket {
    /// Returns the path of the socket on this node.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

async fn accept_connections(listener: UnixListener, shared: Arc<Shared>, id: String) {
    // Dropping the set stops its tasks.
    let mut forwarding = JoinSet::new();
    loop {
        // Accepting can fail temporarily, if other connections use all file descriptors, so it is retried.
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        // Removes the tasks that have ended.
        while forwarding.try_join_next().is_some() {}
        if let Some((connection, replies)) = Connection::open(&shared) {
            forwarding.spawn(connection.forward(id.clone(), stream, replies));
        }
    }
}

/// Connection to an agent of the client. Dropping it closes the connection on the client.
struct Connection {
    shared: Arc<Shared>,
    number: u32,
}

impl Connection {
    /// Registers a new connection. Returns `None` if there are too many; the caller then closes the
    /// connection.
    fn open(shared: &Arc<Shared>) -> Option<(Self, mpsc::Receiver<Vec<u8>>)> {
        let mut connections = shared.connections.lock();
        if connections.open.len() >= MAX_CONNECTIONS {
            return None;
        }
        connections.last_number = connections.last_number.wrapping_add(1);
        let number = connections.last_number;
        let (sender, replies) = mpsc::channel(MAX_WAITING);
        connections.open.insert(number, sender);
        Some((Connection { shared: shared.clone(), number }, replies))
    }

    async fn forward(self, id: String, mut stream: UnixStream, mut replies: mpsc::Receiver<Vec<u8>>) {
        let outgoing = &self.shared.outgoing;
        let mut sent = outgoing.send(Message::SshOpen(self.number, id)).await;
        let (mut reader, mut writer) = stream.split();
        let mut buffer = vec![0; CHUNK_SIZE];
        // Sending fails after the client has disconnected.
        while sent.is_ok() {
            tokio::select! {
                read = reader.read(&mut buffer) => {
                    // A length of 0 means that the command has closed the connection.
                    let Ok(length @ 1..) = read else { return };
                    let data = buffer[..length].to_vec();
                    sent = outgoing.send(Message::SshData(self.number, data)).await;
                }
                reply = replies.recv() => {
                    let Some(bytes) = reply else { return };
                    if writer.write_all(&bytes).await.is_err() {
                        return;
                    }
                }
            }
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.connections.lock().open.remove(&self.number);
        let outgoing = self.shared.outgoing.clone();
        let number = self.number;
        // Without a runtime, the process is exiting, and the client notices the end of the build.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                let _ = outgoing.send(Message::SshClose(number)).await;
            });
        }
    }
}
